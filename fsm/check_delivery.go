package fsm

import (
	"cmp"
	"fmt"
	"iter"

	"github.com/ferrymq/ferrymq/transport/api"
)

// This file has the part of Check (check.go) for the rules by which a queue delivers. A suspect is a message that
// may crash its consumer, and is delivered alone (isolation.go).

// checkSuspect checks that a message suspected of a crash is the only lease of its
// consumer, and that a consumer is reserved only for a message that it can get.
func checkSuspect(q *queue, c *consumer) error {
	suspect := false
	c.leased.Scan(func(_, sequence uint64) bool {
		l, _ := q.leased.Get(sequence)
		suspect = suspect || l.flags&flagSuspect != 0
		return true
	})
	if suspect != c.holdsSuspect || (suspect && c.leased.Len() > 1) {
		return fmt.Errorf("has %d messages, one of them suspect: %v, noted: %v", c.leased.Len(), suspect, c.holdsSuspect)
	}
	if c.reservedFor == 0 { // else it is the sequence number of the suspect that the consumer waits for
		return nil
	}
	m, ok := q.waiting.Get(c.reservedFor)
	// The suspect must wait for this very consumer, which must be attached, use acks, and hold no other suspect.
	if serial, _ := q.reservedFor(c.reservedFor); !ok || m.flags&flagReserved == 0 || serial != c.serial || !c.present() || c.holdsSuspect || c.noAck {
		return fmt.Errorf("reserved for message %d, which is reserved for consumer %d, live %v", c.reservedFor, serial, c.live)
	}
	if q.subqueues != nil {
		if l, grouped := q.subqueues.all.Get(m.subqueue.get()); grouped && l.group != "" && (l.parked || l.blocked(q)) {
			return fmt.Errorf("reserved for message %d, whose group %q is blocked, parked: %v", c.reservedFor, l.group, l.parked)
		}
	}
	return nil
}

// checkIsolation checks that a consumer is reserved only for a limited time, while suspects wait and
// none is leased. A suspect is set aside while it waits for an idle consumer (q.reservations). It must be
// deliverable as soon as there is one, so its message group must have no leases, and be neither parked nor
// blocked by a retry.
func (s *checker) checkIsolation(q *queue) (err error) {
	// With limits, the queue reserves one consumer (x.consumer) until x.until. x.lapsed means that this time ran
	// out. Older machine versions reserve a consumer for each suspect (reservedFor), without an end.
	// q.reservations has the suspects that wait, and is nil if there are none.
	x, limits, leased := q.isolation, s.version.LimitsIsolation(), uint32(0)
	for c := range s.holdersOf(q) {
		if c.holdsSuspect {
			leased++
		} else if c.reservedFor != 0 && limits {
			return fmt.Errorf("consumer %d is reserved without an end", c.serial)
		}
	}
	c, found := s.consumers.Get(x.consumer)
	reserved := x.consumer != 0
	badEnd := reserved != (x.until != 0) || x.until < 0 || x.until > s.clock.LeaseMillis+api.ReservationMillis
	withoutSuspects := (reserved || x.lapsed) && q.reservations == nil
	badConsumer := reserved && (!found || c.queue != q.id || !c.present() || c.noAck)
	needless := reserved && (x.lapsed || leased > 0)
	switch {
	case leased != x.leased, badEnd, withoutSuspects, badConsumer, needless:
		return fmt.Errorf("%d suspects are leased and %d wait: %+v", leased, q.reservedCount(), x)
	case q.reservations == nil:
		return nil
	}
	q.reservations.Scan(func(sequence, serial uint64) bool {
		m, waits := q.waiting.Get(sequence)
		if !waits || limits != (serial == 0) { // only without limits does a suspect name its consumer
			err = fmt.Errorf("suspect %d: waits %v, for consumer %d", sequence, waits, serial)
		} else if limits && m.subqueue.get() != 0 {
			if l, _ := q.subqueues.all.Get(m.subqueue.get()); l.group != "" && (l.leased > 0 || l.parked || l.blocked(q)) {
				err = fmt.Errorf("suspect %d is set aside, and its group %q has leases, or is parked or blocked", sequence, l.group)
			}
		}
		return err == nil
	})
	return err
}

// checkThrottling checks that a queue has a breaker and a rate limit if its settings ask
// for them, each in a valid state.
func (s *checker) checkThrottling(q *queue) error {
	if q.settings.Breaker != (q.breaker != nil) || (q.settings.DispatchRate != 0) != (q.bucket != nil) {
		return fmt.Errorf("settings have breaker %v, rate %d, the queue has not", q.settings.Breaker, q.settings.DispatchRate)
	}
	if b := q.breaker; b != nil {
		if err := q.checkProbes(); err != nil || !s.isValidBreaker(b) {
			return fmt.Errorf("breaker %+v: %w", *b, cmp.Or(err, ErrBroken))
		}
	}
	// The token bucket of the rate limit holds at most one burst. It counts in fractions of a token.
	if b := q.bucket; b != nil && (b.tokens < 0 || b.tokens > q.fullBucket() ||
		b.at > s.clock.LeaseMillis || b.due < 0) {
		return fmt.Errorf("bucket %+v", *b)
	}
	return s.checkPace(q.pace)
}

// checkNothingDeliverable checks that no consumer could get a message that waits.
func (s *checker) checkNothingDeliverable(q *queue) error {
	if q.paused || q.awaitsRetry() || !q.breaker.allows() {
		return nil
	}
	serial, found := s.nextConsumer(q)
	if !found {
		return nil
	}
	// A message may still wait for the rate limit. Then the timer must be set for the next token.
	if b := q.bucket; b != nil && b.due != 0 {
		if at := q.nextToken(b.at); b.due != at {
			return fmt.Errorf("the next token is there at %d, its timer is at %d", at, b.due)
		}
		return nil
	}
	return fmt.Errorf("a message waits, and consumer %d could get it", serial)
}

// holdersOf returns the consumers of a queue, and then its takes.
func (s *checker) holdersOf(q *queue) iter.Seq[*consumer] {
	return func(yield func(*consumer) bool) {
		for _, serial := range append(q.members.Keys(), q.takes.Keys()...) {
			if c, _ := s.consumers.Get(serial); !yield(c) {
				return
			}
		}
	}
}
