package fsm

import "github.com/ferrymq/ferrymq/transport/api"

// A new leader detaches all sessions, and a lost node its own. Most of their clients are healthy, and attach again
// in a moment. So their consumers are awaited for api.AwaitConsumerMillis, or until their sessions end. An awaited
// consumer gets no messages, but its queue does not act as if it were gone:
//
//   - The queue drops nothing for its limits of ready messages. If it refuses at these limits, it does not count
//     the messages for which the consumer had credit.
//   - An exclusive queue keeps its active consumer.
//   - The queue accepts requests, and counts as in use.
//
// Messages still expire, and the other consumers of a shared queue do not wait.

// absence is the state of an awaited consumer. It is zero for any other.
type absence struct {
	until           int64  // its timer, on the lease clock
	messages, bytes uint32 // its free credit when it was detached
}

// expected reports whether a consumer is attached or awaited, and not cancelled.
func (c *consumer) expected() bool { return (c.live || c.absence.until != 0) && !c.closing }

// awaitConsumers begins the wait for the consumers of a session that the cluster has just detached.
func (s *state) awaitConsumers(x *session) {
	if !s.version.AwaitsConsumers() {
		return
	}
	for _, m := range x.consumers {
		c := s.consumer(m.serial)
		q := s.queue(c.queue)
		q.countConsumer(c, -1)
		s.timers.move(timerAwaited, c.serial, &c.absence.until, s.clock.LeaseMillis+api.AwaitConsumerMillis)
		if free := int(c.creditMessages) - c.outstanding(); free > 0 && (!q.settings.Exclusive || q.active == c.serial) {
			c.absence.messages, c.absence.bytes = uint32(free), uint32(less(uint64(c.creditBytes), c.leasedBytes))
		}
		q.countConsumer(c, 1)
	}
}

// clearAbsence ends the wait for a consumer, which must be out of the counts of its queue (countConsumer).
func (s *state) clearAbsence(c *consumer) {
	s.timers.move(timerAwaited, c.serial, &c.absence.until, 0)
	c.absence = absence{}
}

// stopAwaiting ends the wait for a consumer that did not return in time. It returns false if the entry's budget
// is used up.
func (s *state) stopAwaiting(c *consumer) bool {
	if !s.work.budget.take(workTimed, 1) {
		return false
	}
	q := s.queue(c.queue)
	q.countConsumer(c, -1)
	s.clearAbsence(c)
	q.countConsumer(c, 1)
	s.deliverLater(q) // another consumer may be active now
	return true
}

// awaited is the number of a queue's awaited consumers that are not cancelled, and the sum of their free credit.
type awaited struct{ consumers, messages, bytes int64 }

// count adds a consumer, or removes it: n is 1 or -1.
func (w *awaited) count(a absence, n int64) {
	w.consumers += n
	w.messages += n * int64(a.messages)
	w.bytes += n * int64(a.bytes)
}
