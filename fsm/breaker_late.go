package fsm

import "github.com/ferrymq/ferrymq/transport/api"

// This file keeps a circuit breaker (breaker.go) from stopping a healthy worker that acks in batches. Such
// a worker nacks at once, so ten poison messages can fail before its first ack. An open breaker would then
// send too few messages to fill the batch, and the ack would never come.
//
// Such a worker shows itself by keeping messages while later ones fail. A first attempt that is kept like
// this is "passed". For example, a consumer with one handler gets messages 1 to 4, and nacks 4 while it
// holds the others. Then 1, 2 and 3 are passed.
//
// A passed message has probably succeeded. But that is not certain: Celery also keeps tasks that are due
// later (with an ETA) during an outage. So the breaker weighs passed messages against failures, in
// lateAcks.doubt:
//
//  1. While at least three messages have been passed since the last ack, only the failures of first
//     attempts vote, that is, help to open the breaker.
//  2. They then open it only if there is more than one of them for every two passed messages.
//  3. If there are no more than that, an open breaker closes.

const (
	passedMin = 3                       // rule 1
	doubtMax  = 2 * api.BreakerFailures // the doubt of as many failures as open a breaker
)

// lateAcks is the part of a breaker for these rules. An ack resets it.
type lateAcks struct {
	passed      int32  // messages that were passed, and have not failed since
	doubt       int32  // two for each first attempt that failed, less one for each passed one; within ±doubtMax
	passedToken uint64 // only of a consumer: its newest lease that has failed
}

// acksLate reports whether the workers seem to ack in batches (rule 1).
func (x *lateAcks) acksLate() bool { return x.passed >= passedMin }

// pass returns how many messages are newly passed by a failed lease: the first attempts that the consumer
// got before it and still holds. It looks at no more than doubtMax leases.
//
// It returns -1 if the failed lease was itself counted as passed, which takes that back. This happens with
// an AMQP worker that has several threads, because their number is not known.
func (c *consumer) pass(q *queue, failed *lease) (passed int32) {
	// Tokens rise with each lease. The leases up to the token after were dealt with by an earlier call.
	after, left := c.breaker.passedToken, doubtMax
	if failed.token <= after && failed.attempts == 1 {
		return -1
	}
	c.breaker.passedToken = max(after, failed.token)
	// The consumer's leases are numbered in the order of delivery. This goes back from the failed one.
	c.leased.Descend(uint64(failed.number), func(_, sequence uint64) bool {
		l, _ := q.leased.Get(sequence)
		if l.token > after && l.attempts == 1 {
			passed++
		}
		left--
		return l.token > after && left > 0
	})
	return max(0, passed-int32(c.concurrency-1)) // each of its other handlers may still be working on one of them
}

// recordPassed adds the result of pass to a breaker. The kind of its timer and the ID name its owner.
func (s *state) recordPassed(b *breaker, kind timerKind, id uint64, passed int32) {
	b.passed = max(0, min(b.passed+passed, api.MaxCreditMessages)) // bounded by the most that a consumer can hold
	// A result of -1 adds no doubt here: vote does that for the failure.
	b.doubt = max(b.doubt-max(0, passed), -doubtMax)
	// Rule 3: the breaker closes and loses its timer. Unlike after an ack, it keeps these counts.
	if !b.isClosed() && b.acksLate() && b.doubt <= 0 {
		s.timers.move(kind, id, &b.until, 0)
		*b = breaker{state: api.BreakerClosed, pauseMillis: api.MinProbePauseMillis, ackToken: s.tokens, spareUntil: b.spareUntil, lateAcks: b.lateAcks}
	}
}
