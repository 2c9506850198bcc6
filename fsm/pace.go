package fsm

import (
	"fmt"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/wire"
)

// A failed message takes many times the memory of an untried one, so failing workers enlarge a queue whose
// publishers wait already. The leader then paces the queue (command.Pace):
//
//  1. The first delivery of a message needs a token. Retries and the probes of the queue's breaker need none.
//  2. Each ack gives a token. In each interval, a queue without tokens gets one. So the number of messages that
//     are tried and not done grows by at most one in an interval, whatever share of them fails.
//  3. Messages keep their order: those behind a first delivery wait with it.
//  4. The pacing ends unless the leader repeats its command. So no leader or restore can leave it behind.

// pace is the state of a paced queue. Its times are on the lease clock.
type pace struct {
	every  uint32 // the interval in milliseconds
	tokens uint64
	due    int64 // the end of this interval
	until  int64 // the first interval that ends at this time or later is the last
}

// paceMillis is how long a command lasts beyond two intervals, in which a failing worker gets messages to fail.
const paceMillis = 10_000

func lastsFor(every uint32) int64 { return 2*int64(every) + paceMillis }

// paceEndWork is the work of timers that the end of a pacing counts for. Each may deliver a whole prefetch, and the
// leader must see that before a thousand more end.
const paceEndWork = 256

func (p *pace) clone() *pace {
	if p == nil {
		return nil
	}
	return new(*p)
}

// setPace begins or prolongs the pacing of a queue.
func (s *state) setPace(c *command.Pace) Result {
	switch {
	case !s.version.PacesFailures():
		return Result{Code: api.CodeUnsupported, Detail: "pacing needs machine version 8"}
	case c.EveryMillis == 0 || c.EveryMillis > api.MaxLeaseMillis:
		return Result{Code: api.CodeInvalid, Detail: "the interval must be from 1 ms to 24 h"}
	}
	q := s.queueNamed(c.Queue)
	if q == nil {
		return Result{Code: api.CodeNotFound}
	}
	now, every := s.clock.LeaseMillis, int64(c.EveryMillis)
	if q.pace == nil {
		q.pace = &pace{}
		s.timers.move(timerPace, q.id, &q.pace.due, now+every)
	}
	q.pace.every, q.pace.until = c.EveryMillis, now+lastsFor(c.EveryMillis)
	return Result{}
}

// endInterval gives a paced queue a token, or ends the pacing. It returns false if the entry's budget is used up.
func (s *state) endInterval(q *queue) bool {
	p, now, work := q.pace, s.clock.LeaseMillis, 1
	ends := now >= p.until && !s.atWindow(q)
	if ends && s.version.Brakes() {
		work = paceEndWork
	}
	if !s.work.budget.take(workTimed, work) {
		return false
	}
	if ends {
		s.endPace(q)
		q.trend.forgive(now)
	} else {
		if s.brake.hasTurn(q, now) {
			p.tokens = max(p.tokens, 1)
		}
		s.timers.move(timerPace, q.id, &p.due, now+int64(p.every))
	}
	s.deliverLater(q)
	return true
}

func (s *state) endPace(q *queue) {
	if q.pace != nil {
		s.timers.move(timerPace, q.id, &q.pace.due, 0)
		q.pace = nil
	}
}

// paces reports whether the delivery of a message needs a token.
func (q *queue) paces(m *message) bool {
	return q.pace != nil && m.attempts == 0 && !q.breaker.isHalfOpen()
}

// awaitsPace reports whether a message needs a token, and the queue has none.
func (q *queue) awaitsPace(m *message) bool { return q.paces(m) && q.pace.tokens == 0 }

// delivered takes the token of a first delivery. A probe goes without, if there is none.
func (p *pace) delivered(m *message) {
	if p != nil && m.attempts == 0 && p.tokens > 0 {
		p.tokens--
	}
}

func (p *pace) acked() {
	if p != nil {
		p.tokens++
	}
}

// pacedOffer limits an offer to the tokens, if the next message needs one.
func (s *view) pacedOffer(q *queue, limit uint64) uint64 {
	if q.pace != nil {
		if n, ok := q.next(s.version); ok && q.paces(&n.message) {
			return min(limit, q.pace.tokens+q.reservedCount())
		}
	}
	return limit
}

// pacing adds that the queue is paced, also while it has a token.
func (e *explainer) pacing() {
	if e.q.pace != nil {
		e.add(e.q.ready() > 0, ExplainedCause{Kind: api.ExplainPaced, Of: uint64(e.s.slowed(e.q).PacedMillis)})
	}
}

// append writes the pace to a snapshot, and restorer.pace reads it.
func (p *pace) append(b []byte, v command.Version) []byte {
	switch {
	case !v.PacesFailures():
		return b
	case p == nil:
		return wire.AppendNil(b)
	}
	b = wire.AppendUint(wire.AppendUint(b, uint64(p.every)), p.tokens)
	return wire.AppendInt(wire.AppendInt(b, p.until), p.due)
}

func (x *restorer) pace(c *wire.Cursor, q *queue) {
	if x.s.version.PacesFailures() && !c.Nil() {
		q.pace = &pace{every: c.Uint32(), tokens: readCounter(c), until: readDeadline(c)}
		x.s.timers.move(timerPace, q.id, &q.pace.due, readDeadline(c))
		q.trend.lacking = LackingLeast + lackingSpare // so that this replica prolongs the pacing if it leads
	}
}

// checkPace checks that a pacing has its timer, and will end.
func (s *checker) checkPace(p *pace) error {
	if p != nil && (p.every == 0 || p.due <= 0 || p.until > s.clock.LeaseMillis+lastsFor(p.every)) {
		return fmt.Errorf("pace %+v", *p)
	}
	return nil
}
