package dispatch

import (
	"maps"
	"time"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/transport/api"
)

// A hold stops only publishes, but failures enlarge the messages that are stored already. So the leader paces a
// queue (fsm/pace.go) while all of this is true:
//
//  1. The queue is held for memory.
//  2. Since then it has grown, and so have its dead letters and histories. Letters that are routed to another queue
//     count once that is held too, because they then wait at their source.
//  3. More than one attempt in ten fails.
//
// The leader looks only after an entry with failures. Without them the pacing runs out.

const (
	paceAgain    = time.Second // the least time between two commands for a queue
	growthPart   = 8           // of the reserve: less is no growth
	failingFor   = 10 * time.Minute
	forgiveAfter = 10 * time.Second // without a failure: these may be other workers

	acksPerFailure = 9
	lackingLeast   = 128 // acks that a healthy queue may lack by chance
	lackingSpare   = 64  // acks that are remembered beyond that, so a few lucky attempts end no pacing
)

// paceMillis has the intervals by the kind of publisher for which a queue is held. So the less room is left, the
// more slowly it fills.
var paceMillis = [...]uint32{budget.Producer: 100, budget.Colleague: 1000, budget.Worker: 10_000}

// failing is what the leader remembers of a held queue, until failingFor after its last failure.
type failing struct {
	leastMemory, leastFailed uint64 // of all its messages, and of the failed ones
	failed, acked            uint64 // its counters at the last look
	lacking                  int64  // the acks that would outweigh its recent failures
	seen, nextCommand        int64  // by Options.Now
}

func newFailing(f *fsm.Failures) *failing {
	if f.PacedMillis != 0 { // an earlier leader has seen it grow
		return &failing{failed: f.Failed, acked: f.Acked, lacking: lackingLeast + int64(f.Leased) + lackingSpare}
	}
	return &failing{failed: f.Failed, acked: f.Acked, leastMemory: f.Backlog.Memory, leastFailed: f.Memory}
}

// grows records a look at the queue, and reports whether the rules 2 and 3 hold.
func (q *failing) grows(f *fsm.Failures, by uint64) bool {
	excused := lackingLeast + int64(f.Leased) // a worker may reject at once, and ack in batches
	q.lacking += acksPerFailure*int64(f.Failed-q.failed) - int64(f.Acked-q.acked)
	q.lacking = min(max(q.lacking, 0), excused+lackingSpare)
	q.failed, q.acked = f.Failed, f.Acked
	q.leastMemory, q.leastFailed = min(q.leastMemory, f.Backlog.Memory), min(q.leastFailed, f.Memory)
	return q.lacking > excused && f.Backlog.Memory > q.leastMemory+by && f.Memory > q.leastFailed+by
}

// pacer decides which queues are paced. Only the collector uses it.
type pacer struct {
	limit  int64 // Options.BacklogLimit
	queues map[uint64]*failing
	swept  int64
}

// look returns the interval for a command that a queue needs now, or 0.
func (p *pacer) look(id uint64, f *fsm.Failures, room budget.Room, now int64) (millis uint32) {
	size, idle := int64(f.Backlog.Memory), int64(f.Backlog.Dead.Memory)
	if !room.Holds(size, idle, budget.Producer) {
		return 0
	}
	room.Free = min(room.Free, budget.MemoryRoom(p.limit, room.Used).Free) // a hold counts histories only in part
	for who, interval := range paceMillis {
		if room.Holds(size, idle, budget.Publisher(who)) {
			millis = interval
		}
	}
	if now-p.swept > int64(time.Minute) {
		p.swept = now
		maps.DeleteFunc(p.queues, func(_ uint64, q *failing) bool { return now-q.seen > int64(failingFor) })
	}
	q := p.queues[id]
	if q == nil {
		q = newFailing(f)
		p.queues[id] = q
	}
	if f.PacedMillis == 0 && now-q.seen > int64(forgiveAfter) {
		q.lacking = 0
	}
	q.seen = now
	if !q.grows(f, uint64(room.Reserve/growthPart)) || now < q.nextCommand {
		return 0
	}
	q.nextCommand = now + int64(paceAgain)
	return millis
}

// paceFailing looks at the queues in which an entry had failures. It does so during an alarm too.
func (d *Dispatcher) paceFailing(queues []uint64) {
	if len(queues) == 0 {
		return
	}
	_, room := d.Rooms()
	if !room.Tight() {
		return
	}
	all := make([]fsm.Failures, len(queues))
	d.group.View(func(s fsm.View) {
		for i, id := range queues {
			all[i] = s.Failures(id)
		}
	})
	for i, id := range queues {
		f := &all[i]
		millis := d.pacer.look(id, f, room, d.node.o.Now())
		if millis == 0 {
			continue
		}
		d.Propose(&command.Pace{Queue: f.Queue, EveryMillis: millis}) // if it is lost, a later failure repeats it
		d.group.View(func(s fsm.View) {
			d.noteHeld(s, fsm.HeldQueue{ID: id, Name: f.Queue, Cause: api.CauseMemory, Backlog: f.Backlog}, false)
		})
		if f.PacedMillis == 0 {
			d.node.o.Logger.Warn("a queue is paced, because its failures fill the memory: repair its workers, or see ferry explain",
				"group", d.id, "queue", f.Queue, "message_memory", f.Backlog.Memory)
		}
	}
}
