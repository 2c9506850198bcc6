package modeltest

import (
	"slices"

	"github.com/ferrymq/ferrymq/transport/api"
)

// From version 3 on, suspects are set aside and wait for an idle consumer. One consumer at most is
// reserved for them, for a limited time.

// reservation is the consumer of a queue that is reserved for its suspects.
type reservation struct {
	consumer *consumer
	until    int64
	lapsed   bool // it ended by its time
}

// mustIsolate reports whether a message is a suspect, or was in a crash and has one attempt left.
func (q *queue) mustIsolate(msg *message) bool {
	failedAgain := message{failures: msg.failures + 1}
	return msg.suspect || (msg.crashed && q.failureLimitReached(&failedAgain))
}

func (msg *message) waitsForConsumer() bool { return msg.aside || msg.reservedFor != nil }

func (c *consumer) isReserved() bool {
	return c.queue.reservation.consumer == c || c.reservedMessage() != nil
}

// setAside returns the suspects that are set aside, the oldest first.
func (q *queue) setAside() []*message {
	return slices.DeleteFunc(slices.Clone(q.messages), func(msg *message) bool { return !msg.aside })
}

// nextAroundSuspects returns the next message that has to be delivered and its consumer, or nil.
func (m *Model) nextAroundSuspects(q *queue) (*message, *consumer) {
	for !q.paused && !q.awaitsRetry() && q.breaker.allows() && q.hasToken() {
		idle := q.idleConsumer()
		if idle != nil && m.hasExpired(q.setAside()[0]) {
			idle = nil
		}
		if !slices.ContainsFunc(q.messages, func(msg *message) bool { return msg.suspect && msg.status == leased }) {
			if idle != nil && !(q.breaker.probing() && q.breaker.newest) {
				return m.takeSuspect(q), idle
			}
			m.reserveForSuspects(q)
		}
		switch msg := m.preferTakenGroup(q, q.nextMessage()); {
		case msg == nil, len(q.available) == 0, m.hasExpired(msg), q.awaitsPace(msg):
		case !q.mustIsolate(msg):
			if c := q.nextConsumer(msg); c != nil && !m.stopsAtWindow(q, msg) {
				if c.isTake() && m.version >= 4 {
					q.taking = msg.subqueue
				}
				return m.ownProbe(c, msg), c
			}
		case !msg.suspect:
			msg.suspect = true
			q.updateTurns()
			continue
		case q.keepsOrder():
			if c := q.consumerForSuspect(msg.size()); c != nil && len(c.leased) == 0 {
				return msg, c
			}
		case len(q.setAside()) < m.bounds.Suspects:
			msg.aside = true
			q.updateTurns()
			continue
		}
		q.taking = nil
		if idle == nil {
			break
		}
		return m.takeSuspect(q), idle
	}
	q.taking = nil
	return nil, nil
}

// idleConsumer returns the consumer that can get the oldest suspect now, or nil.
func (q *queue) idleConsumer() *consumer {
	aside := q.setAside()
	if len(aside) == 0 {
		return nil
	}
	for _, c := range []*consumer{q.reservation.consumer, q.consumerForSuspect(aside[0].size())} {
		if c != nil && len(c.leased) == 0 {
			return c
		}
	}
	return nil
}

// takeSuspect returns the oldest suspect for a delivery, which ends the reservation.
func (m *Model) takeSuspect(q *queue) *message {
	m.endReservation(q)
	return q.setAside()[0]
}

// reserveForSuspects reserves the available consumer whose oldest lease is the youngest, if suspects
// wait and there was no reservation for them.
func (m *Model) reserveForSuspects(q *queue) {
	if aside := q.setAside(); len(aside) == 0 || m.hasExpired(aside[0]) || q.reservation != (reservation{}) {
		return
	}
	busy := slices.DeleteFunc(slices.Clone(q.available), func(c *consumer) bool { return len(c.leased) == 0 || !q.mayReceive(c) || c.isTake() })
	if len(busy) == 0 {
		return
	}
	c := slices.MaxFunc(busy, func(a, b *consumer) int { return int(a.leased[0].token) - int(b.leased[0].token) })
	q.reservation = reservation{consumer: c, until: m.clock.LeaseMillis + api.ReservationMillis}
	m.updateAvailable(c)
}

func (m *Model) endReservation(q *queue) {
	c := q.reservation.consumer
	q.reservation = (reservation{})
	if c != nil {
		m.updateAvailable(c)
	}
}

// lapse ends a reservation by its time.
func (m *Model) lapse(q *queue) {
	m.endReservation(q)
	q.reservation.lapsed = true
}

// putBack returns a suspect to the other ready messages, if it is set aside.
func (m *Model) putBack(q *queue, msg *message) {
	if !msg.aside {
		return
	}
	msg.aside = false
	q.updateTurns()
	if len(q.setAside()) == 0 {
		m.endReservation(q)
	}
}

// limitIsolation follows the raise to version 3, which ends the reservations for single messages.
func (m *Model) limitIsolation() {
	for _, q := range m.queueList() {
		q.limitsIsolation = true
		q.updateTurns()
		for _, c := range q.consumers {
			m.unreserve(c)
		}
	}
}
