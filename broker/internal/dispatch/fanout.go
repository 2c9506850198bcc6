package dispatch

import (
	"fmt"
	"time"

	"github.com/ferrymq/ferrymq/broker/internal/frames"
	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/internal/text/bytesize"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/wire"
)

// A message for a topic or an exchange becomes a copy in each of its queues, so a few small commands can fill a node
// before a hold sees them. The leader therefore counts the copies of a command from its admission until it is applied:
//
//  1. All such pending copies may take half of the room (rooms.admits). A further command is refused as if the entry
//     were full, so every client repeats it by itself.
//  2. A batch that is too large for that is sent again in parts.
//  3. A transaction has no parts. It may take all of the room and half of the reserve, and waits like the publishers of a held queue until
//     there is enough. If an empty node would not have enough, the refusal is final.
//
// No copy has to wait for consumers here: that is left to the holds of its queues.

// guessedPart is the part of the room that pending copies may take by their upper bound. Beyond it they are counted
// with a look at the state, which has to wait for the entry that is being applied.
const guessedPart = 4

// fanOut is the memory that a command needs for those messages that reach several queues.
type fanOut struct {
	memory   int64
	messages int64
	whole    bool // it is a transaction

	first fsm.HeldQueue // one of the queues, unless memory is only an upper bound
}

// admits reports whether there is room for the copies of a command beside the pending ones.
func (r rooms) admits(f fanOut) bool {
	alone, sum := r.copies == 0, r.copies+f.memory
	switch {
	case f.memory == 0, alone && f.messages == 1: // a single message cannot be made smaller
		return true
	case f.whole:
		return sum <= r.forTransaction()
	case alone:
		return sum <= r.forCopies
	}
	return sum <= r.forCopies/2
}

// forTransaction returns the room for pending copies with those of a transaction. Like a worker, it may use half of
// the reserve, because it cannot pass a held queue in parts.
func (r rooms) forTransaction() int64 { return r.forCopies + r.memory.Reserve/2 }

// fanOutOf returns the fan-out of a command if this node leads. earlier is the memory of copies that will be queued
// before it. The caller must not hold d.mu.
func (d *Dispatcher) fanOutOf(x command.Command, earlier int64) (f fanOut) {
	widths := d.widths.Load()
	if widths == nil || !storesMessages(x.Kind()) {
		return f
	}
	c, copies := asCommit(x), 0
	for _, p := range c.Publishes {
		f.messages += int64(p.Count)
		if copies < api.MaxFanOut {
			copies += widths.MostCopies(p)
		}
	}
	f.memory, f.whole = int64(copies)*fsm.CopyBytesMax, x.Kind() == command.KindCommit
	if f.memory == 0 {
		return f
	}
	if r, _ := d.rooms(); r.copies+earlier+f.memory <= r.forCopies/guessedPart {
		return f
	}
	d.group.View(func(s fsm.View) {
		var memory uint64
		if _, _, isNew := s.Sender(&c.OpHeader, holdsNone); isNew { // otherwise only the state knows its result
			memory, f.first = s.CopiesMemory(c)
		}
		f.memory = int64(memory)
	})
	return f
}

func holdsNone(fsm.Backlog) api.Cause { return api.CauseNone }

// sizeRefusal returns the refusal of a client's command that is too large by rule 2 or 3, or nil. The caller must not
// hold d.mu.
func (d *Dispatcher) sizeRefusal(f fanOut) *transport.Result {
	if f.first.ID == 0 || f.messages == 1 {
		return nil
	}
	r, _ := d.rooms()
	refusal := frames.Refusal(api.CodeBusy, "")
	refusal.Cause, refusal.Value = api.CauseMemory, f.first.ID
	need := fmt.Sprintf("the copies of these %d messages in their queues need %s of memory", f.messages, bytesize.Bytes(f.memory).Rounded())
	// The heap of an empty node can leave less than its limit does. But if that is less than half, something else
	// fills it, and may go.
	most := r.memory.Most()
	switch {
	case r.admits(f), f.memory <= r.forCopies/2, f.whole && f.memory <= r.forTransaction():
		return nil
	case !f.whole:
		refusal.Detail = need + ": publish fewer at once"
		refusal.Position, refusal.RetryAfterMs = uint32(max(1, f.messages*(r.forCopies/guessedPart)/f.memory)), 0
	case f.memory > most, f.memory > most/2 && d.longEmpty(r):
		refusal = frames.Refusal(api.CodeTooLarge, need+", which is more than the node has for them: commit fewer at once, or raise --memory-limit")
	default:
		refusal.Detail = need + ", which is more than is left: commit fewer at once, or consume the large queues that ferry cluster status names"
		if d.held.note(f.first, false, d.node.o.Now()) {
			d.node.o.Logger.Warn("a transaction waits: "+refusal.Detail, "group", d.id)
		}
	}
	return &refusal
}

// settleTime is how long the measured heap may still have the messages that a shard has lost.
const settleTime = 30 * time.Second

// longEmpty reports whether the node has had hardly any messages for settleTime.
func (d *Dispatcher) longEmpty(r rooms) bool {
	share := d.share()
	d.mu.Lock()
	defer d.mu.Unlock()
	return r.memory.Used < r.memory.Reserve && (share == nil || share.Alone()) && d.node.o.Now() >= d.settledAt
}

// copiesRefusal returns the refusal of a command by rule 1. The caller holds d.mu, and queues the command before it
// unlocks.
func (d *Dispatcher) copiesRefusal(f fanOut) (_ transport.Result, refused bool) {
	if f.memory == 0 {
		return transport.Result{}, false
	}
	if r, _ := d.lockedRooms(); r.admits(f) {
		return transport.Result{}, false
	}
	return transport.Result{Code: api.CodeBusy, Cause: api.CauseEntry, RetryAfterMs: api.RetryEntryMillis}, true
}

// ScheduleHolds returns a function for the message of a schedule. That returns the most memory that its copies take,
// and why it must wait now, or "". Only a message for a topic with several subscriptions has either. copiesMax is the
// memory for the copies of one command.
func (d *Dispatcher) ScheduleHolds() (_ func(s fsm.View, target string, record []byte) (copies int64, held string), copiesMax int64) {
	r, tight := d.rooms()
	widths := d.widths.Load()
	return func(s fsm.View, target string, record []byte) (copies int64, held string) {
		if widths == nil {
			return 0, ""
		}
		copies = int64(widths.OfTopic(target)) * fsm.CopyBytesMax
		if copies == 0 || !tight {
			return copies, ""
		}
		publish := command.CommitPublish{Queue: target, Count: 1, Records: wire.AppendBytes(nil, record)}
		q, _ := s.HeldTarget([]command.CommitPublish{publish}, r.rule(budget.Producer))
		if q.Cause == api.CauseNone {
			return copies, ""
		}
		d.noteHeld(s, q, false)
		return copies, "a subscription of its topic is held: ferry cluster status names it"
	}, r.forCopies / guessedPart
}
