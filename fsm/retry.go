package fsm

import (
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

// This file decides when a message is tried again after its lease, and whether it keeps its position.

// retryPlace says where a message waits for its next attempt.
type retryPlace struct {
	delay  int64 // 0: it is ready at once
	atBack bool  // behind all others
}

// retryPlace returns the place of a message whose backoff is delay. A message keeps its position, unless it has
// returned so often that it would keep the others from their turn.
func (s *view) retryPlace(q *queue, c *consumer, sequence uint64, m *message, e *ending, delay int64) retryPlace {
	v := s.version
	endless := delay == 0 && e.reason == api.ReasonMessage && q.retriesEndlessly(m)
	switch {
	case e.reason == api.ReasonLeft:
		return s.placeOfLeft(q, sequence, m, delay)
	case e.reason == api.ReasonReleased:
		return s.placeOfReleased(q, sequence, m, delay)
	case e.abandoned():
		return retryPlace{delay: delay, atBack: q.abandonsAtBack(v, m, delay)}
	case endless && c.taker.Door == sqsDoor && v.SlowsEndlessRetries():
		return retryPlace{delay: endlessRetryMillis}
	}
	return retryPlace{delay: delay, atBack: endless && v.RequeuesEndlessRetries() && q.requeuesAtBack(m)}
}

// putRetry returns a message to its queue, with its attempts and failures.
func (s *state) putRetry(q *queue, sequence uint64, m message, p retryPlace) {
	if p.delay > 0 {
		m.at = millisOf(s.clock.LeaseMillis + p.delay)
	}
	switch {
	case p.delay > 0 && p.atBack:
		q.ids.remove(m.id(), sequence)
		s.putWaiting(q, q.nextSequence(m.id()), m)
		renumberJob(s, q, sequence, q.sequences)
	case p.delay > 0:
		s.putWaiting(q, sequence, m)
	case p.atBack:
		s.requeue(q, sequence, m, false)
	default:
		s.putReady(q, sequence, m)
	}
}

// backsOff reports whether the message gets the queue's backoff.
func (e *ending) backsOff(v command.Version, m *message) bool {
	if e.probablyHealthy() { // it must not expire while it waits
		return m.expires.zero() && (m.failedAttempts() > promptAttempts || !v.SparesLeft())
	}
	return e.failed || e.downstream || e.abandoned()
}

// retryDelay returns how long a message waits for its next attempt, which may be zero. Normally the delay
// grows with the message's failures. A downstream failure does not raise those, so its delay grows with
// the failed attempts instead, if grows is set. It is not set before machine version 6, or if a breaker slows the
// attempts already. The delay of an abandoned message always grows in this way.
func (e *ending) retryDelay(v command.Version, q *queue, m *message, grows bool) int64 {
	switch {
	case e.delay != 0 || !e.backsOff(v, m):
		return int64(e.delay)
	case e.reason == api.ReasonReleased:
		return min(retryDelay(&q.settings, m, m.failedAttempts()), releaseWait(m))
	case e.reason == api.ReasonLeft && v.SparesLeft() && m.failedAttempts() < endlessFailures:
		return min(retryDelay(&q.settings, m, m.failedAttempts()), growingWait(m.failedAttempts()-promptAttempts-1))
	case e.downstream && grows, e.abandoned():
		return retryDelay(&q.settings, m, m.failedAttempts())
	}
	return retryDelay(&q.settings, m, m.failures)
}

const (
	// A message retries endlessly from this number of failures on, see retriesEndlessly.
	endlessFailures    = 10
	endlessRetryMillis = 1000
	// sqsDoor is the protocol that promises no order between groups, so its endless retries can be
	// delayed. Clients of the other protocols rely on getting the message again at once.
	sqsDoor = "sqs"
)

// retriesEndlessly reports whether a message has failed often in a queue without a failure limit. If it
// returned to the front at once, it would be first in each take, and a single worker would never get
// another message. An exclusive queue is left out, because it keeps its order.
func (q *queue) retriesEndlessly(m *message) bool {
	return m.failures >= endlessFailures && q.deadLetter != 0 && q.settings.FailureLimit == api.FailureLimitUnlimited && !q.settings.Exclusive
}

// requeuesAtBack reports whether a message that retries endlessly goes behind the others, as in RabbitMQ's
// quorum queues. A delay would not do: two such messages would keep a slow worker busy. A group keeps its order.
func (q *queue) requeuesAtBack(m *message) bool {
	return !q.isGroup(m.subqueue.get()) && q.options.labels().isQuorum()
}
