package fsm

import (
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/wire"
)

// An AMQP consumer without a prefetch takes every message. But credit needs memory at its node, so it starts with
// little, and doubles that when it is used up. Such a consumer is growing.
//
// A queue with a growing consumer drops nothing for its limits of ready messages until it has been above them for
// api.AwaitConsumerMillis without more credit. Then the wait has lapsed, and the limits are exact, so a stuck
// consumer does not lift them. The queue waits again once a growing consumer starts, changes its credit of
// messages, or has caught up.

// creditWait is the state of a queue that waits for more credit.
type creditWait struct {
	until  int64 // its timer, on the lease clock; 0: none
	lapsed bool
}

// awaitsCredit reports whether a queue would keep messages above its limits.
func (q *queue) awaitsCredit() bool { return q.growing > 0 && !q.creditWait.lapsed && !q.paused }

// reviewCreditWait runs the timer while a queue keeps messages above its limits. It follows an entry's deliveries.
func (s *state) reviewCreditWait(q *queue) {
	switch w := &q.creditWait; {
	case !q.awaitsCredit() || !q.aboveLimits():
		s.stopCreditWait(q)
	case w.until == 0:
		s.timers.move(timerCredit, q.id, &w.until, s.clock.LeaseMillis+api.AwaitConsumerMillis)
	}
}

func (s *state) stopCreditWait(q *queue) { s.timers.move(timerCredit, q.id, &q.creditWait.until, 0) }

// lapseCreditWait ends a wait that has brought no credit. It returns false if the entry's budget is used up.
func (s *state) lapseCreditWait(q *queue) bool {
	if !s.work.budget.take(workTimed, 1) {
		return false
	}
	s.stopCreditWait(q)
	q.creditWait.lapsed = true
	return true
}

// noteCaughtUp lets a queue wait again if its last ready message goes to a growing consumer that holds nothing.
func (q *queue) noteCaughtUp(c *consumer) {
	if q.creditWait.lapsed && c.grows && c.outstanding() == 0 && q.ready() == 0 {
		q.creditWait.lapsed = false
	}
}

func (w creditWait) append(b []byte) []byte {
	return wire.AppendBool(wire.AppendInt(b, w.until), w.lapsed)
}

func (x *restorer) creditWait(c *wire.Cursor, q *queue) {
	x.s.timers.move(timerCredit, q.id, &q.creditWait.until, readDeadline(c))
	q.creditWait.lapsed = c.Bool()
}
