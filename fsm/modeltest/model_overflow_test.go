package modeltest

import (
	"slices"

	"github.com/ferrymq/ferrymq/transport/api"
)

// makeRoom evicts the oldest messages if the queue is full and its policy is to drop them.
// If that does not make enough room it evicts none, and returns the cause.
func (m *Model) makeRoom(q *queue, size uint64) api.Cause {
	victims, cause := m.victims(q, size, 0)
	if cause != api.CauseNone {
		m.addShortfall(q, size, cause)
		return cause
	}
	*m.evictionCount(q) += len(victims) - 1
	for _, msg := range victims {
		m.evict(q, msg)
	}
	return api.CauseNone
}

// evict evicts one message.
func (m *Model) evict(q *queue, msg *message) {
	q.overflowed++
	m.release(msg)
	m.unreserveMessage(q, msg)
	m.answerRequest(msg, api.CodeDeadLettered)
	if q.dropsDead(api.DeathOverflow) {
		q.dead++
		m.drop(q, api.DropOverflow, 1)
		q.remove(msg)
		return
	}
	msg.death = &api.Death{
		Queue: q.name, Reason: api.DeathOverflow, Attempts: msg.attempts, Failures: msg.failures,
		AtMs: m.clock.WallMillis, History: msg.history, Forgotten: msg.forgotten,
	}
	m.moveToDLQ(q, msg)
}

// victims returns the oldest evictable messages whose eviction makes room for a message of
// this size, or why they cannot be evicted. reserved is the part of the entry's remaining
// evictions that other queues need.
func (m *Model) victims(q *queue, size uint64, reserved int) (all []*message, cause api.Cause) {
	full := q.fits(size)
	if full == api.CauseNone || q.settings.Overflow != api.OverflowDropOldest {
		return nil, full
	}
	use, dead := q.use(), q.dlq.use()
	use.messages, use.bytes = use.messages+1, use.bytes+size
	over := use.over(q)
	if !q.holds(amount{q.unevictable() + 1, q.leasedBytes() + size}) || !q.mayPushOut(amount{dead.messages + max(1, over.messages), dead.bytes + over.bytes}) {
		return nil, full
	}
	most := uint64(m.bounds.Evictions - *m.evictionCount(q) - reserved + 1)
	room := api.CauseRoom
	if !q.canEvict(m.attempting) {
		room = full // evictions in the next entries would not help either
	}
	if q.hasShortfall || over.messages > most {
		return nil, room
	}
	for _, msg := range q.messages {
		if q.holds(use) || uint64(len(all)) == most {
			break
		}
		if !msg.isEvictable() {
			continue
		}
		use = amount{use.messages - 1, use.bytes - msg.size()}
		dead = amount{dead.messages + 1, dead.bytes + msg.size()}
		if !q.mayPushOut(dead) {
			return nil, full
		}
		all = append(all, msg)
	}
	switch {
	case q.holds(use):
		return all, api.CauseNone
	case uint64(len(all)) == most:
		return nil, room
	}
	return nil, full
}

// mayPushOut reports whether a queue can evict messages with which its dead-letter queue would have an amount.
func (q *queue) mayPushOut(dead amount) bool {
	return q.dropsDead(api.DeathOverflow) || q.dlq.holds(dead)
}

// isEvictable reports whether the message can be evicted. A consumer may be reserved for
// it.
func (msg *message) isEvictable() bool { return msg.status != leased && msg.status != parked }

type amount struct{ messages, bytes uint64 }

func (q *queue) use() amount { return amount{uint64(len(q.messages)), q.bytes()} }

// holds reports whether the queue's limits allow this amount.
func (q *queue) holds(a amount) bool {
	s := q.settings
	return (s.MaxMessages == 0 || a.messages <= s.MaxMessages) && (s.MaxBytes == 0 || a.bytes <= s.MaxBytes)
}

// neverHolds reports whether a message is larger than the limit of the queue.
func (q *queue) neverHolds(size uint64) bool { return !q.holds(amount{0, size}) }

// over returns the part of the amount that exceeds the limits of the queue.
func (a amount) over(q *queue) (b amount) {
	if limit := q.settings.MaxMessages; limit > 0 && a.messages > limit {
		b.messages = a.messages - limit
	}
	if limit := q.settings.MaxBytes; limit > 0 && a.bytes > limit {
		b.bytes = a.bytes - limit
	}
	return b
}

func (q *queue) unevictable() (n uint64) {
	for _, msg := range q.messages {
		if !msg.isEvictable() {
			n++
		}
	}
	return n
}

func (q *queue) leasedBytes() (n uint64) {
	for _, msg := range q.messages {
		if msg.status == leased {
			n += msg.size()
		}
	}
	return n
}

// shortfall is what a queue still has to evict because the entry may not evict more: it needs
// space for an amount, after another amount is removed.
type shortfall struct {
	queue         uint64 // ID of the queue, as an attempt replaces the struct
	lossy         bool
	needed, freed amount
}

// lossy reports whether the queue is a subscription that never refuses messages.
func (q *queue) lossy() bool { return q.subscription != nil && !q.subscription.required }

// evictionCount returns the entry's count of evictions, without one for each stored
// message. Lossy subscriptions have their own.
func (m *Model) evictionCount(q *queue) *int {
	if m.toTopic && q.lossy() {
		return &m.evictionsLossy
	}
	return &m.evictions
}

// addShortfall notes a queue that refused a message because the entry may not evict more. For
// an operation that is all or nothing, the queue needs space for all of its messages up to
// this one.
func (m *Model) addShortfall(q *queue, size uint64, cause api.Cause) {
	if cause != api.CauseRoom {
		return
	}
	c := shortfall{queue: q.id, lossy: m.toTopic && q.lossy(), needed: amount{1, size}}
	if m.attempting {
		c.needed = amount{q.stored.messages + 1, q.stored.bytes + size}
		c.freed = q.freed
		if !c.lossy {
			m.refusedShortfall = &c
		}
	}
	m.listShortfall(q, c)
}

func (m *Model) listShortfall(q *queue, c shortfall) {
	if !q.hasShortfall {
		q.hasShortfall = true
		m.shortfalls = append(m.shortfalls, c)
	}
}

// evictForShortfalls uses the entry's remaining evictions for the queues with a shortfall, in the
// order in which they were found.
func (m *Model) evictForShortfalls() {
	for _, c := range m.shortfalls {
		q, left := m.queuesByID[c.queue], &m.evictions
		if q.gone {
			continue
		}
		if c.lossy {
			left = &m.evictionsLossy
		}
		for *left = max(0, *left); *left < m.bounds.Evictions; *left++ {
			msg := q.mustEvict(c)
			if msg == nil {
				break
			}
			m.evict(q, msg)
		}
	}
}

// mustEvict returns the next message to evict for a shortfall, or nil if there is enough
// space or none can be evicted.
func (q *queue) mustEvict(c shortfall) *message {
	use := q.use()
	use = amount{less(use.messages+c.needed.messages, c.freed.messages), less(use.bytes+c.needed.bytes, c.freed.bytes)}
	if q.holds(use) || q.settings.Overflow != api.OverflowDropOldest {
		return nil
	}
	return q.oldest()
}

// oldest returns the oldest evictable message if it fits into the dead-letter queue, or
// nil.
func (q *queue) oldest() *message {
	i := slices.IndexFunc(q.messages, (*message).isEvictable)
	if dead := q.dlq.use(); i < 0 || !q.mayPushOut(amount{dead.messages + 1, dead.bytes + q.messages[i].size()}) {
		return nil
	}
	return q.messages[i]
}

// canEvict reports whether a message can be evicted; in an operation that is all or
// nothing, whether one could be before it.
func (q *queue) canEvict(attempting bool) bool {
	if attempting {
		return q.couldEvict
	}
	return q.oldest() != nil
}

func less(n, by uint64) uint64 { return n - min(n, by) }
