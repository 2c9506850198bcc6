package fsm

import (
	"slices"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Chained publishes keep the order of a client that has several in flight and repeats refused
// messages. A chain stops at the first such refusal: the later messages of that publish, and all
// publishes that follow it, are refused as out of order. A session can have any number of chains.
// They need no state of their own, because the session has the results of unanswered operations.

// checkChain returns why a publish cannot continue its chain. The result of its predecessor is
// missing if a node refused that operation, or if the client has let the session forget it.
func (x *session) checkChain(stop api.Stop, predecessor uint64, v command.Version) Result {
	switch {
	case stop == api.StopNever:
		return Result{}
	case !v.ChainsPublishes():
		return Result{Code: api.CodeUnsupported, Detail: "chained publishes need machine version 3"}
	case predecessor == 0:
		return Result{}
	}
	k := x.resultAt(predecessor)
	if k == nil || stop.At(api.Verdict{Code: k.code, Cause: k.cause}) || slices.ContainsFunc(k.verdicts, stop.At) {
		return Result{Code: api.CodeOutOfOrder}
	}
	return Result{}
}
