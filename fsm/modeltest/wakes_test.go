package modeltest

import (
	"fmt"

	"github.com/ferrymq/ferrymq/fsm"
)

// checkDeadlines checks that the state asks for an entry in time for the next deadline of the model,
// and for none if the model has no deadline.
func checkDeadlines(m *Model, s fsm.State) error {
	lease, needs := m.waitsForLease()
	at, ok := s.NextDeadline()
	if wall := m.waitsFor(true); !inTime(at.WallMillis, wall, m.clock.WallMillis) {
		return fmt.Errorf("the next deadline is %+v, want %d on the wall clock", at, wall)
	}
	steady := m.waitsFor(false)
	if !inTime(at.SteadyMillis, steady, m.clock.SteadyMillis) {
		return fmt.Errorf("the next deadline is %+v, want %d on the steady clock", at, steady)
	}
	if !inTime(at.LeaseMillis, lease, m.clock.LeaseMillis) {
		return fmt.Errorf("the next deadline is %+v, want %d on the lease clock", at, lease)
	}
	if !ok && at != (fsm.Deadline{}) {
		return fmt.Errorf("no deadline, but %+v", at)
	}
	if (needs || steady != 0) && !s.NeedsClock() {
		return fmt.Errorf("something waits, and the clock is not needed")
	}
	return nil
}

// inTime reports whether a deadline is not later than the expected one, except for
// rounding.
func inTime(at, due, now int64) bool {
	return due == 0 || (at != 0 && at <= max(now, (due+9)/10*10))
}

// earlier returns the earlier of two times; 0 is none.
func earlier(a, b int64) int64 {
	if a == 0 || (b != 0 && b < a) {
		return b
	}
	return a
}

// waitsForLease returns the first deadline on the lease clock, and whether the clock must
// go on because there are leases.
func (m *Model) waitsForLease() (due int64, needs bool) {
	if len(m.discarded) > 0 {
		due = max(1, m.clock.LeaseMillis)
	}
	if m.brake.on() {
		due = earlier(due, m.clock.LeaseMillis+1000)
	}
	for _, x := range m.sessions {
		if !x.attached() {
			due = earlier(due, x.idleEnd)
		}
		for _, c := range x.consumers {
			for _, msg := range c.leased {
				needs = true
				if x.attached() {
					due = earlier(due, msg.deadline)
				} else {
					due = earlier(due, x.graceEnd)
				}
			}
		}
	}
	await := func(at int64) {
		if at != 0 {
			due, needs = earlier(due, at), true
		}
	}
	for _, q := range m.queues {
		for _, msg := range q.messages {
			if msg.status == retrying {
				await(msg.at)
			}
			if msg.status == leased && msg.holder.isTake() {
				await(msg.deadline)
			}
		}
		for _, e := range q.window.entries {
			await(e.until)
		}
		if q.breaker != nil {
			await(q.breaker.until)
		}
		for _, c := range q.consumers {
			await(c.awaitedUntil)
			if c.breaker != nil {
				await(c.breaker.until)
			}
		}
		await(q.nextToken(m.clock.LeaseMillis))
		await(q.reservation.until)
		await(q.pace.due)
		await(q.creditUntil)
		due = earlier(due, q.lifetime.endsAt)
		if q.overfull() && !m.limitsTrims(q) {
			due = max(1, m.clock.LeaseMillis)
		}
	}
	for _, t := range m.topics {
		for _, e := range t.window.entries {
			await(e.until)
		}
	}
	for _, ids := range m.topicIDs {
		for _, e := range ids {
			await(e.until)
		}
	}
	return due, needs
}

// nextToken returns when the next token of the rate limit is there, if a message waits only
// for that; 0: none does.
func (q *queue) nextToken(now int64) int64 {
	if q.paused || q.awaitsRetry() || q.hasToken() || !q.breaker.allows() {
		return 0
	}
	if msg := q.nextMessage(); msg == nil || msg.suspect || q.nextConsumer(msg) == nil {
		return 0
	}
	for has := q.bucket.tokens; has < q.tokenWhole(); has += q.partsPerMilli() {
		now++
	}
	return now
}

// waitsFor returns the first deadline on the wall clock, or on the steady clock.
func (m *Model) waitsFor(wall bool) (due int64) {
	for _, q := range m.queues {
		if msg, at := q.nextOn(wall); msg != nil {
			due = earlier(due, at)
		}
		if _, at := q.nextLetter(); !wall {
			due = earlier(due, at)
		}
	}
	for _, k := range m.kept {
		if !wall {
			due = earlier(due, k.due())
		}
	}
	for _, s := range m.sessions {
		for _, r := range s.requests {
			if r.steady != wall {
				due = earlier(due, r.deadline)
			}
		}
	}
	return due
}
