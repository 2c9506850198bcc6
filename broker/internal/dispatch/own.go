package dispatch

import (
	"slices"

	"github.com/ferrymq/ferrymq/broker/internal/frames"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Some commands come from the broker itself, not from a client: for example the Detach of a session whose client is
// gone. No client would repeat them after a failure. They are of two kinds:
//
//   - With Propose and ProposeInOrder, the caller gets the result and decides what to do. These commands work only
//     on the leader, and are never repeated.
//   - With submitOwn, nobody waits. The dispatcher keeps the command in d.own while there is no leader or after it
//     has failed, and the runner queues it again.

// ownMax limits the commands in d.own. Further ones are dropped. The first entry of a new leader detaches all
// sessions, and so makes them unnecessary anyway.
const ownMax = 1 << 14

// ownCommand is a command of the broker itself.
type ownCommand struct {
	kind    command.Kind
	session api.SessionID         // the session that it concerns; empty for a node
	command []byte                // encoded
	local   bool                  // only valid while this node leads, so it is never forwarded
	result  chan transport.Result // capacity 1; if it is set, the command is not repeated
	copies  int32                 // see op.copies
}

func newOwn(session api.SessionID, x command.Command) ownCommand {
	return ownCommand{kind: x.Kind(), session: session, command: command.Append(nil, x)}
}

func (o *ownCommand) op() op { return op{Request: Request{Kind: o.kind}, own: o, copies: o.copies} }

// Propose proposes commands of the broker itself in one entry, before all others, if this node leads. It does
// not repeat them. The channel gets the result of the last one, which the caller may ignore.
func (d *Dispatcher) Propose(commands ...command.Command) <-chan transport.Result {
	all := make([]*ownCommand, len(commands))
	for i, x := range commands {
		all[i] = new(newOwn(api.SessionID{}, x))
		all[i].result = make(chan transport.Result, 1)
	}
	result := all[len(all)-1].result
	d.mu.Lock()
	if d.route == Leads {
		d.queue.push(all...)
	} else {
		result <- frames.Refusal(api.CodeNoLeader, "the leader has changed")
	}
	d.mu.Unlock()
	d.signal()
	return result
}

// ProposeInOrder is like Propose, but for the commands of a session. They keep their order, and wait
// in the queue like those of a client. If an alarm or a lack of room for copies refuses one of them, it refuses all.
func (d *Dispatcher) ProposeInOrder(session api.SessionID, commands ...command.Command) (results []<-chan transport.Result) {
	growsBacklog := slices.ContainsFunc(commands, d.growsBacklog)
	fanOuts := make([]fanOut, len(commands))
	for i, x := range commands {
		fanOuts[i] = d.fanOutOf(x, 0)
	}
	defer d.signal()
	d.mu.Lock()
	defer d.mu.Unlock()
	refusal, refused := d.alarmRefusal()
	refused = refused && growsBacklog
	for i := 0; i < len(commands) && !refused; i++ {
		refusal, refused = d.copiesRefusal(fanOuts[i])
	}
	for i, x := range commands {
		o := newOwn(session, x)
		o.result, o.copies = make(chan transport.Result, 1), int32(fanOuts[i].memory)
		results = append(results, o.result)
		switch {
		case d.route != Leads:
			o.result <- frames.Refusal(api.CodeNoLeader, "the leader has changed")
		case refused:
			o.result <- refusal
		default:
			d.addOwn(o)
		}
	}
	return results
}

// submitOwn queues a command of the broker itself. It is never refused, and is repeated
// until the state machine has answered it.
func (d *Dispatcher) submitOwn(o ownCommand) {
	d.mu.Lock()
	d.addOwn(o)
	d.mu.Unlock()
	d.signal()
}

// addOwn queues o, or keeps it until there is a leader. The caller holds d.mu.
func (d *Dispatcher) addOwn(o ownCommand) {
	switch {
	case d.closed: // the command is dropped, because no runner would take it
	case d.route == NoLeader:
		if len(d.own) < ownMax {
			d.own = append(d.own, o)
		}
	case d.route != Leads && (o.local || !d.node.o.MayForward(o.kind)):
		// It cannot be forwarded, and need not be: the first entry of the new leader has had the same effect.
	case o.kind == command.KindDetachNode: // it goes first, or it would detach the sessions of the node's new link
		d.queue.push(&o)
	default:
		// The command waits behind the earlier ones of its session.
		d.queue.add(flowKey{session: o.session}, o.op(),
			func(b []byte) []byte { return append(b, o.command...) })
	}
}

// requeueOwn queues the waiting commands of the broker itself. The caller holds d.mu.
func (d *Dispatcher) requeueOwn() {
	owed := d.own
	d.own = nil // addOwn may put commands back
	for _, o := range owed {
		d.addOwn(o)
	}
}

// keepOwn keeps the broker's own commands for another attempt. A DetachNode goes first,
// because it must be applied before the commands of the node's new link. The caller holds
// d.mu.
func (d *Dispatcher) keepOwn(ops []op) {
	for i := range ops {
		again := ops[i].own
		switch {
		case again == nil, again.result != nil: // a client's command, or one whose caller gets the failure
		case again.kind == command.KindDetachNode:
			if d.route == Leads { // otherwise the first entry of the next leader detaches all sessions anyway
				d.queue.push(again)
			}
		case len(d.own) < ownMax:
			d.own = append(d.own, *again)
		}
	}
}
