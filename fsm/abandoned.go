package fsm

import (
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

// A message is abandoned if its worker has closed in order before it finished any job (api.ReasonAbandoned).
// Two ordinary programs look alike here: a handler that has raised an exception, and a worker that holds a
// delayed job unacked and is restarted. So the queue's declaration decides whether that is a failure.
//
// If it is none, no limit and no breaker sees it. The message still waits for the queue's backoff, which grows
// with each such close, so that other messages pass a poison message.
//
// A worker with several queues also abandons the first message of each other queue in which it has finished no job
// (api.ReasonLeft). It may never have begun that message, so this is a failure in no queue.

// causeAbandoned is the value of message.lastEnd after such a close without a failure. Clients get
// api.CauseSettled in its place. The value is part of the snapshot format.
const causeAbandoned api.Cause = 254

// reasonOfClose returns the reason that applies when a leased message is abandoned. ReasonAbandoned is a failure
// where the program has asked for RabbitMQ's count of deliveries, or for an order in which no message could pass.
func (q *queue) reasonOfClose(sequence uint64, reason api.Reason) api.Reason {
	l, _ := q.leased.Get(sequence)
	labels := q.options.labels()
	ordered := q.settings.Exclusive || q.isGroup(l.subqueue.get())
	switch {
	case reason == api.ReasonLeft && ordered:
		return api.ReasonShutdown
	case reason == api.ReasonAbandoned && (ordered || labels.isQuorum() || labels.hasDeliveryLimit()):
		return api.ReasonMessage
	}
	return reason
}

// abandonsAtBack reports whether an abandoned message goes behind all others. Backoff alone would not do: it has a
// maximum, so enough poison messages would take turns at the front for ever. A classic queue without backoff or a
// failure limit keeps its order.
func (q *queue) abandonsAtBack(v command.Version, m *message, delay int64) bool {
	if m.failedAttempts() < endlessFailures || q.deadLetter == 0 {
		return false
	}
	protected := q.settings.RetryDelay(1) > 0 || q.settings.FailureLimit > 0 || q.options.labels().isQuorum()
	return delay > 0 || (protected && v.PassesAbandoned())
}

const (
	shortLifeMillis = 60 * 60 * 1000 // a message with less time left stays before those without a TTL
	promptAttempts  = 2              // of a message that is left: so many restarts delay nothing
	firstWaitMillis = 4000
)

// growingWait returns a wait that is four times the one before. So a few restarts hardly delay a healthy message,
// and poison soon waits longer than its worker needs for a restart.
func growingWait(earlier uint32) int64 { return firstWaitMillis << (2 * min(earlier, 10)) }

// placeOfLeft returns the place of a message that was left. If it is poison and never goes to the back, its TTL ends it.
func (s *view) placeOfLeft(q *queue, sequence uint64, m *message, delay int64) retryPlace {
	atBack := q.abandonsAtBack(s.version, m, delay)
	if !atBack || m.expires.zero() {
		return retryPlace{delay: delay, atBack: atBack}
	}
	switch life := m.expires.int64() - s.steadyNow(); {
	case life < s.clock.WallMillis-m.wall.int64(): // it would expire if it waited as long again
		return retryPlace{delay: delay}
	case s.version.SparesLeft() && life < shortLifeMillis && q.nextLasts(sequence, m):
		return retryPlace{delay: max(delay, min(growingWait(m.failedAttempts()-endlessFailures), life/4))}
	}
	return retryPlace{delay: delay, atBack: true}
}

// nextLasts reports whether a message without a TTL follows. It may still be leased,
// because a closing worker returns its messages in order.
func (q *queue) nextLasts(sequence uint64, m *message) bool {
	at, next, ready := q.readyListOf(m.subqueue.get()).front()
	if later := q.leased.Iter(); later.Seek(sequence) && (!ready || later.Key() < at) {
		return later.Value().expires.zero()
	}
	return ready && next.expires.zero()
}

// abandoned adds the abandoned messages that wait for their backoff, are next in order, or have just gone to the
// back. It names the one with the most deliveries.
func (e *explainer) abandoned() {
	y := ExplainedCause{Kind: api.ExplainAbandoned}
	count := func(m message) {
		if m.lastEnd != causeAbandoned {
			return
		}
		y.Count++
		if uint64(m.attempts) > y.Of {
			y.Of, y.ID = uint64(m.attempts), api.MessageID{Group: e.s.group, Index: m.index, Position: m.position}
		}
	}
	if next, ok := e.q.nextInOrder(); ok {
		count(next.message)
		if last, m, _ := e.q.readyListOf(next.subqueue).returned.Max(); last > next.sequence {
			count(m)
		}
	}
	if t := e.q.timed; t != nil {
		looked := 0
		t.lease.Scan(func(d due) bool {
			m, _ := e.q.waiting.Get(d.sequence)
			count(m)
			looked++
			return looked < explainMax
		})
		y.AtLeast = looked < t.lease.Len()
	}
	e.add(y.Count > 0, y)
}
