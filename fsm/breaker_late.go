package fsm

import "github.com/ferrymq/ferrymq/transport/api"

// A worker that acks in batches nacks at once, so ten poison messages can fail before its first ack. An open
// breaker would then send too few messages to fill the batch. Such a worker shows itself by keeping messages
// while later ones fail. A first attempt that is kept like this is "passed".
//
// A passed message has probably succeeded. But Celery also keeps tasks with an ETA in an outage. So the rules are:
//
//  1. While at least three messages have been passed since the last ack, only first attempts vote.
//  2. They then open the breaker only if they fail more than half as often as they are passed.
//  3. If they fail less often, they close it.

const (
	passedMin = 3
	doubtMax  = 2 * api.BreakerFailures
)

// lateAcks is the part of a breaker for these rules. An ack resets it.
type lateAcks struct {
	passed      int32  // messages that were passed, and have not failed since
	doubt       int32  // two for each first attempt that failed, less one for each passed one; within ±doubtMax
	passedToken uint64 // only of a consumer: its newest lease that has failed
}

func (x *lateAcks) acksLate() bool { return x.passed >= passedMin }

// pass returns how many messages of a consumer a failed lease passes, at most doubtMax. It returns -1 if the lease
// was passed itself, as happens to the threads of an AMQP worker, whose number is not known.
func (c *consumer) pass(q *queue, failed *lease) (passed int32) {
	after, left := c.breaker.passedToken, doubtMax
	if failed.token <= after && failed.attempts == 1 {
		return -1
	}
	c.breaker.passedToken = max(after, failed.token)
	c.held.Descend(uint64(failed.number), func(_, sequence uint64) bool {
		l, _ := q.leased.Get(sequence)
		if l.token > after && l.attempts == 1 {
			passed++
		}
		left--
		return l.token > after && left > 0
	})
	return max(0, passed-int32(c.concurrency-1)) // its other handlers may still work on these
}

// recordPassed adds the result of pass to a breaker. The kind of its timer and the ID name its owner.
func (s *state) recordPassed(b *breaker, kind timerKind, id uint64, passed int32) {
	b.passed = max(0, min(b.passed+passed, api.MaxCreditMessages))
	b.doubt = max(b.doubt-max(0, passed), -doubtMax)
	if !b.isClosed() && b.acksLate() && b.doubt <= 0 {
		s.timers.move(kind, id, &b.until, 0)
		*b = breaker{state: api.BreakerClosed, pauseMillis: api.MinProbePauseMillis, ackToken: s.tokens, spareUntil: b.spareUntil, lateAcks: b.lateAcks}
	}
}
