package fsm

import (
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

// A half-open breaker must find a healthy message among the poison messages that may have opened it. So it prefers
// the messages with the fewest attempts. While probes fail, it takes the oldest and the newest of them in turn: a
// burst of poison is at one end of the queue. A message group offers only its first message, and so does an
// exclusive queue.

// probeSearchMax bounds the messages among which a probe is chosen.
const probeSearchMax = 1000

// next chooses the message to deliver.
func (q *queue) next(v command.Version) (c choice, ok bool) {
	c, ok = q.nextInOrder()
	reorders := v.ProbesWithoutResults() || (v.ProbesFreshMessages() && q.settings.Retry != api.RetryImmediate)
	if ok && reorders && q.breaker.isHalfOpen() {
		c = q.probe(q.breaker, c)
	}
	return c, ok
}

// probesNewest reports whether the next delivery is a probe with the newest message.
func (q *queue) probesNewest() bool { return q.breaker.isHalfOpen() && q.breaker.newest }

// probeFor replaces the next message by the probe of a consumer's own breaker, if the consumer can get that.
func (s *view) probeFor(q *queue, c *consumer, next *choice) {
	if !c.breaker.isHalfOpen() || !q.breaker.isClosed() || q.isGroup(next.subqueue) {
		return
	}
	p := q.probe(c.breaker, *next)
	if m := &p.message; !q.isGroup(p.subqueue) && !q.isolates(m) && !m.isExpired(s.clock) && c.hasRoom(m.size) {
		*next = p
	}
}

// probe returns the probe of a half-open breaker, in place of the message that is next in order.
func (q *queue) probe(b *breaker, next choice) choice {
	x := probeSearch{best: next, newest: b.newest, left: probeSearchMax}
	switch {
	case q.settings.Exclusive:
	case b.newest && q.subqueues != nil:
		x.searchTenant(q, next.tenant)
	case !q.isGroup(next.subqueue):
		x.search(q.readyListOf(next.subqueue), next.subqueue)
	}
	return x.best
}

// probeSearch finds the newest or the oldest of the messages with the fewest attempts.
type probeSearch struct {
	best   choice
	newest bool
	left   int // messages that it may still look at
}

// searchTenant looks at all priorities and groups of a tenant, so that poison of a high priority hides no others.
func (x *probeSearch) searchTenant(q *queue, name string) {
	t, _ := q.subqueues.tenants.Get(name)
	highest, _, _ := t.ready.Min()
	t.ready.Reverse(func(rank uint64, n uint32) bool {
		was := x.best.sequence
		if q.isGroup(n) {
			sequence, m, _ := q.readyListOf(n).front()
			x.consider(n, sequence, m)
		} else {
			x.search(q.readyListOf(n), n)
		}
		if x.best.sequence != was {
			x.best.guarded = rank>>rankShift != highest>>rankShift
		}
		return x.left > 0
	})
}

// search looks at one end of a subqueue. Messages with a delay or a TTL are not packed, even if they are untried.
func (x *probeSearch) search(list *readyList, n uint32) {
	visit := func(sequence uint64, m message) bool {
		x.consider(n, sequence, m)
		return x.left > 0 && m.attempts > 0
	}
	end := list.packed.front
	if x.newest {
		list.returned.Descend(maxSequence, visit)
		end = list.packed.back
	} else {
		list.returned.Scan(visit)
	}
	if sequence, p, ok := end(); ok {
		x.consider(n, sequence, p.message())
	}
}

func (x *probeSearch) consider(n uint32, sequence uint64, m message) {
	x.left--
	best := &x.best
	if m.attempts < best.message.attempts || (m.attempts == best.message.attempts && x.newest == (sequence > best.sequence)) {
		m.subqueue = n
		best.subqueue, best.sequence, best.message = n, sequence, m
	}
}
