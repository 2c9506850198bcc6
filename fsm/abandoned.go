package fsm

import "github.com/ferrymq/ferrymq/transport/api"

// A message is abandoned if its worker has closed in order before it finished any job (api.ReasonAbandoned).
// Two ordinary programs look alike here: a handler that has raised an exception, and a worker that holds a
// delayed job unacked and is restarted. So the queue's declaration decides whether that is a failure.
//
// If it is none, no limit and no breaker sees it. The message still waits for the queue's backoff, which grows
// with each such close, so that other messages pass a poison message.

// causeAbandoned is the value of message.lastEnd after such a close without a failure. Clients get
// api.CauseSettled in its place. The value is part of the snapshot format.
const causeAbandoned api.Cause = 254

// failsAbandoned reports whether abandoning a leased message counts as its failure. It does where the program
// has asked for RabbitMQ's count of deliveries, or for an order in which no message could pass this one.
func (q *queue) failsAbandoned(sequence uint64) bool {
	l, _ := q.leased.Get(sequence)
	labels := q.options.labels()
	return labels.isQuorum() || labels.hasDeliveryLimit() || q.settings.Exclusive || q.isGroup(l.subqueue)
}

// waitAtBack lets a message that was often abandoned wait for its backoff behind all others. The backoff has a
// maximum, so at the front enough poison messages would take turns for ever.
func (s *state) waitAtBack(q *queue, sequence uint64, m message, delay int64) {
	m.at = millisOf(s.clock.LeaseMillis + delay)
	q.ids.remove(m.id(), sequence)
	s.putWaiting(q, q.nextSequence(m.id()), m)
	renumberJob(s, q, sequence, q.sequences)
}

// abandoned adds the abandoned messages that wait for their backoff or are next in order. It names the one with
// the most deliveries.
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
