package fsm

import (
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

// A circuit breaker opens and stops deliveries when many of them fail. Later it is half open, and lets
// a few test deliveries through, its probes. This file chooses their messages.
//
// The breaker may have opened because of poison messages, which always fail. They return to the front of
// the queue, so probes from the front would keep it open although the consumers are healthy. Therefore:
//
//  1. A probe is a message with the fewest attempts.
//  2. While probes fail, they alternate between the oldest and the newest such message (breaker.newest),
//     because a burst of poison is at one end of the queue. The newest may have any priority and tenant.
//  3. A probe breaks no promised order: a message group offers only its first message, and so does an
//     exclusive queue.

// probeSearchMax bounds the messages among which a probe is chosen.
const probeSearchMax = 1000

// next chooses the message to deliver.
func (q *queue) next(v command.Version) (c choice, ok bool) {
	c, ok = q.nextInOrder()
	// reorders says whether probes are chosen by these rules, which depends on the machine version: from 6 on
	// always, in 5 unless the queue retries at once, and before that never.
	reorders := v.ProbesWithoutResults() || (v.ProbesFreshMessages() && q.settings.Retry != api.RetryImmediate)
	if ok && reorders && q.breaker.isHalfOpen() {
		c = q.probe(v, q.breaker, c)
	}
	return c, ok
}

// probesNewest reports whether the next delivery is a probe with the newest message.
func (q *queue) probesNewest() bool { return q.breaker.isHalfOpen() && q.breaker.newest }

// probeFor handles the breaker that each consumer has besides that of the queue. If only the consumer's
// is half open, it replaces next by a probe, provided that the consumer can get this message and neither
// of the two belongs to a message group.
func (s *view) probeFor(q *queue, c *consumer, next *choice) {
	if !c.breaker.isHalfOpen() || !q.breaker.isClosed() || q.isGroup(next.subqueue) {
		return
	}
	p := q.probe(s.version, c.breaker, *next)
	// The consumer cannot get a message that must be delivered alone (isolates), has expired, or exceeds its
	// credit.
	if m := &p.message; !q.isGroup(p.subqueue) && !q.isolates(m) && !m.isExpired(s.clock) && c.hasRoom(m.size) {
		*next = p
	}
}

// probe returns the probe of a half-open breaker, in place of the message that is next in order.
func (q *queue) probe(v command.Version, b *breaker, next choice) choice {
	x := probeSearch{best: next, newest: b.newest, left: probeSearchMax}
	switch {
	case q.settings.Exclusive: // rule 3: next stays
	case b.newest && q.subqueues != nil && q.settings.Fair && v.ProbesAllTenants():
		x.searchTenants(q)
	case b.newest && q.subqueues != nil: // the newest message may be in any subqueue of the tenant
		x.searchTenant(q, next.tenant)
	case !q.isGroup(next.subqueue): // in a message group, next stays (rule 3)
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

// searchTenants looks at the tenants that can deliver, from the last to join the ring. They share the search
// equally, so that the many failed messages of one tenant hide no other.
func (x *probeSearch) searchTenants(q *queue) {
	ring, left := &q.subqueues.ring, x.left
	share := max(1, left/ring.Len())
	ring.Reverse(func(_ uint64, name string) bool {
		x.left = share
		x.searchTenant(q, name)
		left -= share
		return left > 0
	})
}

// searchTenant looks at all priorities and groups of a tenant, so that poison of a high priority hides no others.
func (x *probeSearch) searchTenant(q *queue, name string) {
	t, _ := q.subqueues.tenants.Get(name)
	// t.ready has the subqueues that can deliver, by rank. The bits from rankShift up have the priority, with the
	// highest first, and the others the age. So Reverse begins with the lowest priority and the newest front.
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
			// The starvation guard counts the deliveries that pass over lower priorities, and serves one of those
			// after too many. A probe of a lower priority has served one too, so guarded resets that count.
			x.best.guarded = rank>>rankShift != highest>>rankShift
			x.best.tenant, x.best.passed = name, q.settings.StarvationGuard > 0 && t.levels()
		}
		return x.left > 0
	})
}

// search looks at one end of a subqueue. Of its packed messages, which have no attempts, only the last or
// first matters. The others are read until one has no attempts: a message with a delay or a TTL is among
// them even if it was never delivered.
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

// consider makes a message of subqueue n the best one if it has fewer attempts, or as many and is nearer
// to the wanted end.
func (x *probeSearch) consider(n uint32, sequence uint64, m message) {
	x.left--
	best := &x.best
	// The last comparison is true for a later message if the newest is wanted, and otherwise for an earlier one.
	if m.attempts < best.message.attempts || (m.attempts == best.message.attempts && x.newest == (sequence > best.sequence)) {
		m.subqueue = uint24Of(n)
		best.subqueue, best.sequence, best.message = n, sequence, m
	}
}
