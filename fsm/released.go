package fsm

import "github.com/ferrymq/ferrymq/transport/api"

// A message is released if an AMQP 1.0 worker returns it without a failure (api.ReasonReleased). Spring does so after
// an exception, and RabbitMQ's Java client while it closes. So no limit and no breaker sees it. If it keeps returning,
// a queue with backoff delays it just enough to slow a loop. The full backoff would hit the healthy messages that a
// broken worker keeps catching, because no breaker stops that worker.

// A released message waits at most one step for each of its attempts.
const releaseStepMillis, releaseWaitMaxMillis = 10, 1000

func releaseWait(m *message) int64 {
	return min(releaseStepMillis*int64(m.failedAttempts()), releaseWaitMaxMillis)
}

// release completes the ending of a leased message that is released.
func (q *queue) release(l *lease, e *ending) {
	labels := q.options.labels()
	switch {
	case e.delay > 0: // the worker has named it
	case labels.isQuorum() && labels.delaysReturns():
		e.delay = uint32(q.settings.RetryDelay(max(l.failures, 1)))
	case q.settings.Exclusive && !q.keepsOrder(): // later messages would overtake it during a backoff
		e.reason = api.ReasonShutdown
	}
}

// placeOfReleased returns the place of a message that was released.
func (s *view) placeOfReleased(q *queue, sequence uint64, m *message, delay int64) retryPlace {
	if q.settings.Exclusive || q.isGroup(m.subqueue.get()) {
		return retryPlace{delay: delay}
	}
	return s.placeOfLeft(q, sequence, m, delay)
}
