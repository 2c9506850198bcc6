package check

import (
	"time"

	"github.com/ferrymq/ferrymq/jepsen/history"
)

// Crashed is the Error of a client's end if the client crashed.
const Crashed = "crashed"

// Poison checks a queue with messages that crash their consumers, which have
// prefetched other messages, too: in the end the poison messages are dead letters,
// and no others are. Another message may be in two crashes, or in fewer if the next
// failure would dead-letter it. From then on it is delivered alone, so it fails again
// only if a fault disconnected its consumer.
type Poison struct {
	Workload     string
	Queue        string
	Poison       func(history.Key) bool
	FailureLimit int           // of the queue
	Grace        time.Duration // of a session that lost its connection; 0: 5 s

	Floors PoisonFloors
}

// sharedCrashes is the number of crashes after which a message is delivered alone.
const sharedCrashes = 2

// PoisonFloors is how many confirmed messages the run must have.
type PoisonFloors struct{ Poison, Bystanders int64 }

func (p Poison) Name() string { return "poison" }

// Check takes time linear in the operations, except for sorting.
func (p Poison) Check(run *history.Run) Verdict {
	v := NewVerdict(p.Name(), p.Workload)
	l := newLedger(run, p.Workload, []string{p.Queue})
	x := &crashes{leases: newLeases(l, 0, p.Grace), at: map[uint32]int64{}}
	for _, o := range l.ops {
		if o.Kind == history.Gone && o.Error == Crashed {
			x.at[o.Client] = o.Call
		}
	}
	poison, bystanders := int64(0), int64(0)
	for _, m := range l.messages {
		if m.publish == nil || m.publish.Outcome != history.OK {
			continue
		}
		dead := len(m.dead.deliveries) > 0
		if p.Poison(m.key) {
			poison++
			if !dead && run.Drained != 0 {
				v.Add(KindLost, m.publish.Call, "poison, and no dead letter: %s", m.publish)
			}
			continue
		}
		bystanders++
		if dead {
			p.bystander(v, x, m)
		}
	}
	v.Saw("poison", poison, p.Floors.Poison)
	v.Saw("bystanders", bystanders, p.Floors.Bystanders)
	return v.Done()
}

// crashes has the clients that crashed, and the times.
type crashes struct {
	*leases
	at map[uint32]int64
}

// bystander checks the death of a message that is not poison.
func (p Poison) bystander(v *Verdict, x *crashes, m *message) {
	d := m.dead.deliveries[0]
	from, crashedWith := m.publish.Call, map[uint32]bool{}
	for i, s := range m.source.deliveries {
		if i == 0 {
			from = x.grants.earliest(s)
		}
		if at, crashed := x.at[s.Client]; crashed && s.Call <= at {
			crashedWith[s.Client] = true
		}
	}
	blamed := len(crashedWith)
	if blamed <= min(sharedCrashes, p.FailureLimit-1) && x.disconnected(from, d.Call) {
		v.Notes["kept away by a fault"]++
		return
	}
	v.Add(KindBystander, d.Call, "in the hands of %d that crashed: %s", blamed, d)
}

// Backoff checks that a nacked message is not delivered again before its delay is
// over: that of the nack, which is its Value in milliseconds, or that of the
// queue's policy.
type Backoff struct {
	Workload string
	Queues   []string // none: all of the workload

	// Least returns the shortest delay by the policy before the attempt after the
	// given number of failures.
	Least func(failures int) time.Duration

	Floors BackoffFloors
}

// BackoffFloors is how many delays the run must have.
type BackoffFloors struct{ ByPolicy, ByNack int64 }

func (b Backoff) Name() string { return "backoff" }

// Check takes time linear in the operations, except for sorting.
func (b Backoff) Check(run *history.Run) Verdict {
	v := NewVerdict(b.Name(), b.Workload)
	policy, own := int64(0), int64(0)
	for _, m := range newLedger(run, b.Workload, b.Queues).messages {
		for i, d := range m.source.deliveries {
			n := nackOf(&m.source, d)
			if n == nil || i+1 == len(m.source.deliveries) {
				continue
			}
			least := time.Duration(n.Value) * time.Millisecond
			if n.Value > 0 {
				own++
			} else {
				policy++
				least = b.Least(d.Failures + 1)
			}
			next := m.source.deliveries[i+1]
			if waited := time.Duration(next.Call - n.Call); waited < least-leaseSlack {
				v.Add(KindTooSoon, next.Call, "%v after a nack that has it wait %v: %s", waited, least, next)
			}
		}
	}
	v.Saw("delays by policy", policy, b.Floors.ByPolicy)
	v.Saw("delays by nack", own, b.Floors.ByNack)
	return v.Done()
}

// nackOf returns the nack that ended the lease of a delivery, nil if that is not
// certain.
func nackOf(x *life, d *history.Op) *history.Op {
	for _, s := range x.settles {
		if s.Kind == history.Nack && s.Token == d.Token && s.Outcome == history.OK {
			return s
		}
	}
	return nil
}
