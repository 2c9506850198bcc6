package broker

import (
	"slices"
	"sync/atomic"

	"github.com/ferrymq/ferrymq/broker/internal/dispatch"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

// pairs predicts when an AMQP connection sends two commands back to back. An idle shard would give each its own
// entry and sync, so the first waits for the second. A wrong prediction costs dispatch.FollowMax. The pairs are:
//
//   - Open and Attach;
//   - the ack of a get and the next get, if the last get has followed its ack like that;
//   - End and Detach, if the session holds nothing, because the door then closes without waiting.
//
// The connection's reader owns it.
type pairs struct {
	last     command.Kind
	lastAt   int64
	polls    bool        // the last settle was followed by a take at once
	holds    bool        // the session may have messages or queues
	settling atomic.Bool // the last settle has no result yet; cleared by the sender
}

// begins notes a command, and reports whether it is the first of a pair.
func (p *pairs) begins(q *dispatch.Request, x command.Command) (first bool) {
	if p.last == command.KindSettle {
		p.polls = q.Kind == command.KindTake && p.settling.Load() && q.Since-p.lastAt < int64(dispatch.FollowMax)
	}
	switch x := x.(type) {
	case *command.Open:
		first = true
	case *command.Settle:
		p.settling.Store(true)
		first = p.polls && p.last == command.KindTake &&
			!slices.ContainsFunc(x.Items, func(i api.SettleItem) bool { return i.Action != api.ActionAck })
	case *command.End:
		first = !p.holds
	case *command.Take, *command.Consume, *command.QueueCreate:
		p.holds = true
	}
	p.last, p.lastAt = q.Kind, q.Since
	return first
}
