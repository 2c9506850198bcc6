package dispatch

import (
	"math"
	"time"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/transport/api"
)

// A hold stops only publishes, but failures enlarge the messages that are stored already. So the leader paces a
// queue (fsm/pace.go) while all of this is true:
//
//  1. The queue is held for memory, or is paced and nearly held: the measured heap varies. Here the heap of
//     any replica counts like the leader's.
//  2. Since then it has grown, and so have its dead letters and histories. Letters that are routed to another queue
//     count once that is held too, because they then wait at their source.
//  3. More than one attempt in ten fails, or pollers take ever more messages without an ack. SQS workers fail so.
//  4. At this rate, the remaining messages of such queues would raise an alarm. Otherwise pacing would only keep
//     healthy jobs waiting behind a few bad ones.
//
// The leader looks only after an entry with failures, or with takes of a queue that is not paced. So without failures
// the pacing runs out.

const (
	paceAgain    = time.Second // the least time between two commands for a queue
	growthPart   = 8           // of the reserve: less is no growth
	nearlyHeld   = 8           // reserves
	failingFor   = 10 * time.Minute
	forgiveAfter = 10 * time.Second // without a failure: these may be other workers

	assumedGrowth = 1 << 10 // bytes for each attempt, until it is measured

	acksPerFailure = 9
	lackingLeast   = 128 // acks that a healthy queue may lack by chance
	lackingSpare   = 64  // acks that are remembered beyond that, so a few lucky attempts end no pacing
)

// paceMillis has the intervals by the kind of publisher for which a queue is held. So the less room is left, the
// more slowly it fills.
var paceMillis = [...]uint32{budget.Producer: 100, budget.Colleague: 1000, budget.Worker: 10_000}

// failing is the leader's record of a held queue. It is kept for failingFor after the last failure.
type failing struct {
	leastMemory, leastFailed uint64 // of all its messages, and of the failed ones
	failed, acked            uint64 // its counters at the last look
	lacking                  int64  // the acks that would outweigh its recent failures
	mayTake                  uint64 // more taken messages count as failing
	seen, nextCommand        int64  // by Options.Now

	markMemory, markAttempts uint64  // where the measurement of growth began
	growth                   uint64  // bytes for each attempt
	ahead                    amounts // what an attempt of each remaining message will add
}

// amounts has bytes for each of the two alarms. Histories count only for the heap's.
type amounts struct{ backlog, heap int64 }

func (a *amounts) add(n int64, b amounts) {
	a.backlog += n * b.backlog
	a.heap += n * b.heap
}

func newFailing(f *fsm.Failures, now int64) *failing {
	q := &failing{failed: f.Failed, acked: f.Acked, mayTake: math.MaxUint64, seen: now,
		markMemory: f.Backlog.Memory, markAttempts: attemptsOf(f), growth: assumedGrowth}
	if f.PacedMillis != 0 { // an earlier leader has seen it grow
		q.lacking = lackingLeast + int64(f.Leased) + lackingSpare
	} else {
		q.leastMemory, q.leastFailed = f.Backlog.Memory, f.Memory
	}
	return q
}

func attemptsOf(f *fsm.Failures) uint64 { return f.Failed + f.Acked + f.Taken }

// estimate updates ahead. It measures the growth again whenever the queue has grown by the given bytes.
func (q *failing) estimate(f *fsm.Failures, by uint64, hoards bool) {
	memory, attempts := f.Backlog.Memory, attemptsOf(f)
	grown := memory > q.markMemory+by
	if grown {
		q.growth = (memory - q.markMemory) / uint64(max(1, int64(attempts-q.markAttempts)))
	}
	if grown || memory < q.markMemory {
		q.markMemory, q.markAttempts = memory, attempts
	}
	each := q.growth
	if hoards {
		each += fsm.TakenGrowth
	}
	all := int64(each * f.Remaining)
	q.ahead = amounts{all, all}
	if f.Blameless {
		q.ahead.backlog = min(all, int64(f.Unpacking))
	}
}

// hoards reports whether pollers hold more messages than before. They may always take again what they have settled,
// up to a batch that the room allows.
func (q *failing) hoards(f *fsm.Failures, room budget.Room) bool {
	more := f.Taken > q.mayTake
	batch := uint64(max(api.MaxItems, room.Free/assumedGrowth))
	q.mayTake = min(max(q.mayTake, f.Taken), f.Taken+batch)
	return more
}

// grows records a look at the queue, and reports whether the rules 2 and 3 hold.
func (q *failing) grows(f *fsm.Failures, by uint64, hoards bool) bool {
	excused := lackingLeast + int64(f.Leased) // a worker may reject at once, and ack in batches
	q.lacking += acksPerFailure*int64(f.Failed-q.failed) - int64(f.Acked-q.acked)
	q.lacking = min(max(q.lacking, 0), excused+lackingSpare)
	if hoards {
		q.lacking = excused + lackingSpare
	}
	q.failed, q.acked = f.Failed, f.Acked
	q.leastMemory, q.leastFailed = min(q.leastMemory, f.Backlog.Memory), min(q.leastFailed, f.Memory)
	return q.lacking > excused && f.Backlog.Memory > q.leastMemory+by && f.Memory > q.leastFailed+by
}

// pacer decides which queues are paced. Only the collector uses it.
type pacer struct {
	limit  int64 // Options.BacklogLimit
	queues map[uint64]*failing
	ahead  amounts // the sum over queues
	swept  int64
}

// nearly returns the room in which the queues that are nearly held are held.
func nearly(room budget.Room) budget.Room {
	room.Free = max(0, room.Free-nearlyHeld*room.Reserve)
	return room
}

// look returns the interval for a command that a queue needs now, or 0. spare is the memory left before an alarm.
func (p *pacer) look(id uint64, f *fsm.Failures, room budget.Room, spare amounts, now int64) uint32 {
	size, idle := int64(f.Backlog.Memory), int64(f.Backlog.Dead.Memory)
	if !room.Holds(size, idle, budget.Producer) && (f.PacedMillis == 0 || !nearly(room).Holds(size, idle, budget.Producer)) {
		return 0
	}
	millis := paceMillis[budget.Producer]
	room.Free = min(room.Free, budget.MemoryRoom(p.limit, room.Used).Free) // a hold counts histories only in part
	for who, interval := range paceMillis {
		if room.Holds(size, idle, budget.Publisher(who)) {
			millis = interval
		}
	}
	if now-p.swept > int64(time.Minute) {
		p.sweep(now)
	}
	q := p.queues[id]
	if q == nil {
		q = newFailing(f, now)
		p.queues[id] = q
	}
	hoards := q.hoards(f, room)
	if f.PacedMillis == 0 && !hoards && f.Failed == q.failed { // a healthy take
		return 0
	}
	if f.PacedMillis == 0 && now-q.seen > int64(forgiveAfter) {
		q.lacking = 0
	}
	q.seen = now
	step := uint64(room.Reserve / growthPart)
	p.ahead.add(-1, q.ahead)
	fails := q.grows(f, step, hoards)
	q.estimate(f, step, hoards)
	if !fails {
		q.ahead = amounts{}
	}
	p.ahead.add(1, q.ahead)
	fits := p.ahead.backlog < spare.backlog-room.Reserve/2 && p.ahead.heap < spare.heap-room.Reserve/2
	if !fails || fits || now < q.nextCommand {
		return 0
	}
	q.nextCommand = now + int64(paceAgain)
	return millis
}

// sweep forgets the queues that no longer fail.
func (p *pacer) sweep(now int64) {
	p.swept = now
	for id, q := range p.queues {
		if now-q.seen > int64(failingFor) {
			p.ahead.add(-1, q.ahead)
			delete(p.queues, id)
		}
	}
}

// paceFailing looks at the queues in which an entry had failures or takes. It does so during an alarm too.
func (d *Dispatcher) paceFailing(queues []uint64) {
	if len(queues) == 0 {
		return
	}
	r, _ := d.rooms()
	room, heap := d.share().ForFailures(r.memory)
	if !nearly(room).Tight() {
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
		millis := d.pacer.look(id, f, room, amounts{r.spare, heap}, d.node.o.Now())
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
