package fsm

import (
	"slices"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

// A client may have several publishes in flight, and repeats those that are refused as busy. If publish 1
// is refused and publish 2 is stored, the repeated 1 ends up behind 2. Chains prevent that.
//
// A chained publish names the operation number of its predecessor, and with an api.Stop the kinds of
// refusal that stop the chain. From the first such refusal on, the later messages of that publish and all
// publishes that follow it are refused as out of order. In the example, 2 is refused too, and the client
// repeats both.
//
// A session can have any number of chains. They need no state of their own, because the session stores the
// result of each operation until its client has received it.
//
// Ordered operations do not solve this. They are all or nothing, so a batch above the limit of its queue would
// never pass. They also have one order for a whole session, so one full queue would disturb every other.

// checkChain returns why a publish cannot continue its chain, or an empty result if it can. A predecessor
// of 0 begins a chain. A predecessor without a stored result stops the chain: a node has refused that
// operation before it reached the log, or the client has let the session forget it.
func (x *session) checkChain(stop api.Stop, predecessor uint64, v command.Version) Result {
	switch {
	case stop == api.StopNever: // the publish is not chained
		return Result{}
	case !v.ChainsPublishes():
		return Result{Code: api.CodeUnsupported, Detail: "chained publishes need machine version 3"}
	case predecessor == 0:
		return Result{}
	}
	previous := x.resultAt(predecessor)
	// The predecessor may have been refused as a whole (code), or in one of its messages (verdicts). stop.At
	// reports whether such a refusal stops the chain.
	stopped := previous == nil || stop.At(api.Verdict{Code: previous.code, Cause: previous.cause}) ||
		slices.ContainsFunc(previous.verdicts, stop.At)
	if stopped {
		return Result{Code: api.CodeOutOfOrder}
	}
	return Result{}
}
