package fsm

import (
	"github.com/ferrymq/ferrymq/transport/api"
)

// An exclusive queue delivers to one active consumer, to keep its messages in order. But a message that has
// failed waits for its retry, and later ones would overtake it. The option WaitForRetry prevents that:
//
//  1. The queue delivers nothing while a message waits for a retry. If message 1 of 1, 2, 3 fails, a
//     consumer that takes one at a time gets 1, 1, 2, 3.
//  2. A suspect, a message that may crash its consumer, is not set aside as in isolation.go. It stays at
//     the front until the active consumer holds nothing, and is then delivered alone.
//
// The queue stores nothing for this. Whatever ends the wait of a message must call deliverLater, which
// makes the queue deliver at the end of the entry.

// keepsOrder reports whether these rules apply to a queue.
func (q *queue) keepsOrder() bool { return q.settings.Exclusive && q.rules().WaitForRetry }

// awaitsRetry reports whether a queue delivers nothing now, because a message waits for a retry.
func (q *queue) awaitsRetry() bool {
	// q.timed has the messages that wait for a time, by clock. Only the delay of a retry runs on the lease clock.
	return q.keepsOrder() && q.timed != nil && q.timed.lease.Len() > 0
}

// waitForRetryChanged applies a change of the option. Suspects that were set aside return to their places.
func (s *state) waitForRetryChanged(q *queue) {
	// q.reservations has the suspects that were set aside. putBack sets it to nil when it removes the last one.
	for q.keepsOrder() && q.reservations != nil {
		sequence, _, _ := q.reservations.Min()
		s.putBack(q, sequence)
	}
	s.deliverLater(q)
}

// orderQueuesOfPolicies runs once, when the machine version begins to know WaitForRetry. It sets the option
// for the exclusive queues that have their backoff from a policy. It also adds a field to the JSON in their
// declaration label, so that the option ends with the policy.
func (s *state) orderQueuesOfPolicies() {
	for _, q := range s.queues.Values() {
		if !q.settings.Exclusive || !q.options.labels().parse(q.name).HasBackoffKey() {
			continue
		}
		label := q.options.labels().waitingDeclaration()
		change := api.OptionsChange{Set: api.QueueOptions{Rules: api.QueueRules{WaitForRetry: true}, Labels: []api.Label{label}}}
		// No session asks for this change (nil). If the labels would be too large, the queue stays as it is.
		if next, r := planOptions(&s.view, nil, q.name, q.options, &change); r.Code == api.CodeOK {
			setOptions(s, s.queue(q.id), next)
		}
	}
}

// idleFor returns a consumer that holds nothing and can get the chosen message.
func (s *view) idleFor(q *queue, n *choice) (serial uint64, ok bool) {
	// pickForSuspect prefers an idle consumer, but returns a busy one if there is none.
	serial, ok = s.pickForSuspect(q, n.message.size)
	c, _ := s.consumers.Get(serial)
	return serial, ok && c.leased.Len() == 0
}

// deliverAlone delivers the chosen suspect to an idle consumer, and reports whether it could.
func (s *state) deliverAlone(q *queue, n *choice) bool {
	serial, ok := s.idleFor(q, n)
	if ok {
		// The message leaves its ready list and is leased. count and counted, before and after that, keep the
		// turns of priorities and tenants (turns.go).
		q.count(n)
		s.takeNext(q, n)
		s.assign(q, s.consumer(serial), n.sequence, n.message)
		q.counted(n)
	}
	return ok
}

// order adds to an explanation (see Explain) why a queue holds back ready messages to keep their order.
func (e *explainer) order() {
	q := e.q
	if !q.keepsOrder() || q.ready() == 0 {
		return
	}
	if q.awaitsRetry() {
		last, _ := q.timed.lease.Max()
		// The wait ends when the last retry is due.
		e.add(true, ExplainedCause{Kind: api.ExplainAwaitsRetry, Count: q.ready(), LeaseMillis: last.at})
	}
	// A suspect at the front waits while the active consumer holds messages. add does nothing if its first
	// argument is false.
	n, ok := q.next(e.s.version)
	if c, active := e.s.consumers.Get(q.active); active && ok && n.message.flags&flagSuspect != 0 {
		e.add(c.leased.Len() > 0, ExplainedCause{Kind: api.ExplainAloneWaits, Count: 1, Held: uint64(c.leased.Len())})
	}
}
