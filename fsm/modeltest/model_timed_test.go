package modeltest

import (
	"cmp"
	"slices"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

// now returns the clock of delays, TTLs and deadlines.
func (m *Model) now() int64 {
	if m.version >= 2 {
		return m.clock.SteadyMillis
	}
	return m.clock.WallMillis
}

// wait returns the delay that a message's attributes ask for, and whether it ends at a time
// of the wall clock.
func (d Draft) wait(wall int64) (millis int64, forWall bool) {
	switch {
	case d.Delay != 0:
		return int64(d.Delay), false
	case d.DeliverAt != 0:
		return max(0, int64(d.DeliverAt)-wall), true
	}
	return 0, false
}

// ttlOf returns how long a message may wait after it is ready; 0: without limit.
func ttlOf(s api.QueueSettings, d Draft) int64 {
	if ttl := int64(d.TTL); ttl != 0 && (s.TTLMs == 0 || ttl < int64(s.TTLMs)) {
		return ttl
	}
	return int64(s.TTLMs)
}

// setTimes sets the state and the times of a message: it is ready after wait, and expires
// after its TTL or at the deadline, whichever is first.
func (m *Model) setTimes(msg *message, wait int64, forWall bool, life, deadline int64) {
	m.release(msg)
	ready := m.now() + wait
	msg.status, msg.at, msg.expires, msg.delayed, msg.steady = status(api.MessageReady), 0, deadline, false, false
	if life != 0 && (deadline == 0 || ready+life < deadline) {
		msg.expires = ready + life
	}
	if wait > 0 {
		msg.status, msg.at = scheduled, ready
	}
	if m.version < 2 {
		return
	}
	msg.delayed, msg.steady = wait > 0 && !forWall, msg.expires != 0
	if wait > 0 && forWall {
		msg.at = m.clock.WallMillis + wait
		msg.expires = max(0, msg.expires-ready)
	}
}

// release notes the end of a message's delay. It is called before the state of a message changes.
func (m *Model) release(msg *message) {
	if msg.status == scheduled && m.version >= 3 {
		msg.released, msg.successor = m.clock.WallMillis, false
	}
}

// timesGood reports whether the attributes with times are valid.
func timesGood(d Draft, wall int64) bool {
	return (d.Delay == 0 || d.DeliverAt == 0) && d.TTL <= api.TenYearsMillis && d.Delay <= api.TenYearsMillis &&
		d.DeliverAt <= uint64(wall+api.TenYearsMillis)
}

// nextOn returns the message that is due next on a clock, because its delay ends or it
// expires. Retries are not included.
func (q *queue) nextOn(wall bool) (first *message, at int64) {
	for _, msg := range q.messages {
		due, byWall := int64(0), true
		switch msg.status {
		case scheduled:
			due, byWall = onlyIf(!msg.successor, msg.at), !msg.delayed
		case ready, retrying:
			due, byWall = msg.expires, !msg.steady
		}
		if due != 0 && byWall == wall && (first == nil || due < at) {
			first, at = msg, due
		}
	}
	return first, at
}

// runTimers ends the requests, delays and TTLs that are due on the wall clock, or on the
// steady clock if wall is false. The messages of a queue are in order of time, then of
// their sequence numbers.
func (m *Model) runTimers(wall bool) {
	now := m.clock.SteadyMillis
	if wall {
		now = m.clock.WallMillis
	}
	m.expireRequests(!wall, now)
	for _, q := range m.queueList() {
		m.runQueueTimers(q, wall, now)
	}
}

// runQueueTimers ends the delays and TTLs of a queue's messages.
func (m *Model) runQueueTimers(q *queue, wall bool, now int64) {
	for msg, at := q.nextOn(wall); msg != nil && at <= now; msg, at = q.nextOn(wall) {
		if msg.status != scheduled {
			m.expire(q, msg)
			continue
		}
		m.endDelay(q, msg)
	}
}

// endDelay makes a scheduled message ready.
func (m *Model) endDelay(q *queue, msg *message) {
	if msg.steady && !msg.delayed {
		msg.expires += m.clock.SteadyMillis
	}
	m.release(msg)
	msg.status, msg.at, msg.delayed = ready, 0, false
	q.updateTurns()
}

// hasExpired reports whether the TTL of a ready message has ended. Timers fire after the commands, so a
// command that delivers can find such a message. It is not delivered.
func (m *Model) hasExpired(msg *message) bool {
	now := m.clock.WallMillis
	if msg.steady {
		now = m.clock.SteadyMillis
	}
	return msg.expires != 0 && msg.expires <= now
}

// oldEnoughAt returns the wall clock from which the minimum age lets a message expire, 0 without one.
func (q *queue) oldEnoughAt(msg *message, now command.Clock) int64 {
	born := min(now.WallMillis, max(cmp.Or(msg.released, msg.enqueued), msg.moved))
	if msg.status == scheduled {
		born = max(now.WallMillis, msg.at+onlyIf(msg.delayed, now.WallMillis-now.SteadyMillis))
	}
	age := int64(q.options.rules.MinAgeMs)
	return onlyIf(age != 0 && msg.expires != 0 && !msg.request, born+age)
}

// expire ends a message whose TTL has passed, or keeps it until it has the minimum age.
func (m *Model) expire(q *queue, msg *message) {
	if at := q.oldEnoughAt(msg, m.clock); at > m.clock.WallMillis {
		msg.expires, msg.steady = at-m.clock.WallMillis+m.clock.SteadyMillis, true
		return
	}
	q.expired++
	m.answerRequest(msg, api.CodeExpired)
	if q.settings.ExpiredDead && !msg.request {
		m.deadLetter(q, msg, api.DeathExpired, "")
		return
	}
	m.drop(q, api.DropExpired, 1)
	m.takeAway(q, msg)
}

// Errors in a message's history for leases that timers ended.
const (
	noteExpired = "lease expired"
	noteLost    = "session lost"
)

// runLeaseTimers does what is due on the lease clock, in the order of the deadlines:
// leases, grace periods, sessions, retries and breakers. The leases of one consumer end
// together, and so do the retries of one queue.
func (m *Model) runLeaseTimers() {
	// Sessions that end in one entry have equal deadlines, so the older one is first.
	slices.SortFunc(m.endedSessions, func(a, b *session) int { return cmp.Compare(a.serial, b.serial) })
	for _, s := range m.endedSessions {
		m.endConsumers(s)
		m.removeSession(s)
	}
	for {
		first := m.earliest()
		if first == nil {
			return
		}
		first()
	}
}

// earliest returns the action of the first deadline that has passed, or nil. Of equal
// deadlines leases are first, then grace periods, sessions, retries and breakers, and older
// ones before younger ones.
func (m *Model) earliest() (do func()) {
	best := [3]int64{m.clock.LeaseMillis, 99}
	consider := func(deadline int64, kind, serial int64, f func()) {
		at := [3]int64{deadline, kind, serial}
		if deadline != 0 && slices.Compare(at[:], best[:]) < 0 {
			best, do = at, f
		}
	}
	for _, s := range m.sessionList() {
		if !s.attached() {
			consider(s.graceEnd, 2, int64(s.serial), func() { m.endGrace(s) })
			consider(s.idleEnd, 3, int64(s.serial), func() {
				m.endConsumers(s)
				m.removeSession(s)
			})
			continue
		}
		for _, c := range s.consumerList() {
			consider(c.timerAt, 1, int64(c.serial), func() { m.expireLeases(c) })
		}
	}
	for _, c := range m.takeList() {
		consider(c.timerAt, 1, int64(c.serial), func() { m.expireLeases(c) })
	}
	for _, q := range m.queueList() {
		consider(q.firstRetry(), 4, int64(q.id), func() { m.retryNow(q) })
		consider(q.creditUntil, 18, int64(q.id), func() { q.creditUntil, q.creditLapsed = 0, true })
		consider(q.pace.due, 17, int64(q.id), func() { m.endInterval(q) })
		if b := q.breaker; b != nil {
			consider(b.until, 6, int64(q.id), func() { m.endPause(b) })
		}
		for _, c := range q.consumers {
			consider(c.awaitedUntil, 16, int64(c.serial), func() { c.awaitedUntil = 0 })
			if b := c.breaker; b != nil {
				consider(b.until, 15, int64(c.serial), func() {
					m.endPause(b)
					m.updateAvailable(c)
				})
			}
		}
		consider(q.lifetime.endsAt, 13, int64(q.id), func() { m.endUnused(q) })
		consider(q.reservation.until, 12, int64(q.id), func() { m.lapse(q) })
	}
	return do
}

func (m *Model) endConsumers(s *session) {
	for _, c := range s.consumerList() {
		m.endConsumer(c, api.CauseSessionEnded)
	}
}

// expireLeases ends the expired leases of a consumer. It checks first which of the messages
// were started, as the end of one changes that of the others.
func (m *Model) expireLeases(c *consumer) {
	c.timerAt = 0
	started := map[*message]bool{}
	var due []*message
	for _, msg := range c.leased {
		if msg.deadline <= m.clock.LeaseMillis {
			due = append(due, msg)
			started[msg] = c.started(msg)
		} else {
			c.setTimer(msg.deadline)
		}
	}
	for _, msg := range due {
		e := ending{cause: api.CauseExpired, responderLost: true, recorded: true, text: noteExpired}
		if started[msg] {
			e.failed, e.retryDelay, e.outcome = true, true, failed
		}
		m.endLease(msg, e)
	}
}

// setTimer makes sure that the consumer's leases are checked at this time or earlier.
func (c *consumer) setTimer(deadline int64) {
	if c.timerAt == 0 || deadline < c.timerAt {
		c.timerAt = deadline
	}
}

// endGrace ends the leases of a session that did not attach again in time. Its consumers
// are regarded as crashed.
func (m *Model) endGrace(s *session) {
	s.graceEnd = 0
	for _, c := range s.consumerList() {
		started := map[*message]bool{}
		for _, msg := range c.leased {
			started[msg] = c.started(msg)
		}
		for _, msg := range slices.Clone(c.leased) {
			e := ending{cause: api.CauseSessionEnded, responderLost: true, recorded: true, text: noteLost}
			if started[msg] {
				e.failed, e.retryDelay, e.crash = true, true, true
			}
			m.endLease(msg, e)
		}
	}
}
