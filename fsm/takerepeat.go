package fsm

import (
	"fmt"
	"slices"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

// A client whose take got no answer can repeat it in any session, if it gave the take an attempt ID
// (ReceiveRequestAttemptId in SQS). The rules are Amazon's:
//
//  1. A Take of the same user, queue and ID gets the same leases with the same tokens, and they begin again.
//     Only as many are sent as its MaxBytes allow, because its node has reserved no more memory.
//  2. A take has its ID for api.AttemptIDMillis, and loses it when one of its leases ends or is extended.
//     Then a Take with that ID is a new one.
//
// A request whose caller has left gives its messages back as unstarted. A repeated take refuses that, because
// the caller of the other request may be working on them.

// attemptID names a take in its queue.
type attemptID struct{ user, id string }

// takeAttempt is the attempt ID of a take. It is never changed, so snapshots share it.
type takeAttempt struct {
	id    string
	until int64 // on the lease clock
}

func (t *consumer) attemptID() attemptID { return attemptID{t.taker.User, t.attempt.id} }

// takeToRepeat returns the take that a Take with an attempt ID would repeat at a time of the lease clock, or nil.
func (s *view) takeToRepeat(q *queue, id attemptID, now int64) *consumer {
	serial, ok := q.attemptIDs[id]
	if !ok {
		return nil
	}
	if t, _ := s.consumers.Get(serial); now < t.attempt.until && t.armedAt != endNow { // endNow: it is revoked
		return t
	}
	return nil
}

func (s *view) CanRepeatTake(queueID uint64, user, id string, leaseMillis int64) bool {
	q, ok := s.queues.Get(queueID)
	return ok && s.takeToRepeat(q, attemptID{user, id}, max(leaseMillis, s.clock.LeaseMillis)) != nil
}

func (s *view) RepeatableTakes(queueID uint64, user string, leaseMillis int64, most int) (ids []string) {
	q, ok := s.queues.Get(queueID)
	if !ok {
		return nil
	}
	for id := range q.attemptIDs {
		if len(ids) == most {
			break
		}
		if id.user == user && s.takeToRepeat(q, id, max(leaseMillis, s.clock.LeaseMillis)) != nil {
			ids = append(ids, id.id)
		}
	}
	slices.Sort(ids)
	return ids
}

// repeatTake lets the leases of a take begin again with a new length, and sends them to a session.
func repeatTake(s *state, x *session, q *queue, t *consumer, c *command.Take) Result {
	t.wasRepeated = true
	millis := takenLease(q, c)
	deadline := max(1, s.clock.LeaseMillis+int64(millis)) // 0 would be none
	t.leased.Scan(func(_, sequence uint64) bool {
		l, _ := q.leased.Get(sequence)
		l.millis, l.at = millis, millisOf(deadline)
		q.leased.Set(sequence, l)
		s.trace.message(api.TraceExtended, q, l.index, l.position, t, l.token, "the take was repeated")
		return true
	})
	sendLeases(s, x, q, t, c)
	s.timers.move(timerLease, t.serial, &t.armedAt, deadline)
	s.work.budget.spent[workLeased] += t.leased.Len()
	s.work.takenFrom = append(s.work.takenFrom, q.id)
	return Result{Value: t.serial}
}

// setAttemptID gives a new take its attempt ID. An older take that can no longer be repeated loses that ID.
func setAttemptID(s *state, q *queue, t *consumer, id string) {
	if id == "" || !s.version.RepeatsTakes() {
		return
	}
	t.attempt = &takeAttempt{id, s.clock.LeaseMillis + api.AttemptIDMillis}
	if older, ok := q.attemptIDs[t.attemptID()]; ok {
		s.removeAttemptID(q, s.consumer(older))
	}
}

// indexAttemptID lists a take under its attempt ID, if it has one.
func (s *view) indexAttemptID(q *queue, t *consumer) {
	if t.attempt == nil {
		return
	}
	if q.attemptIDs == nil {
		q.attemptIDs = map[attemptID]uint64{}
	}
	q.attemptIDs[t.attemptID()] = t.serial
	s.attemptIDs++
}

// removeAttemptID removes the attempt ID of a take, if it has one.
func (s *view) removeAttemptID(q *queue, t *consumer) {
	if t.attempt == nil {
		return
	}
	delete(q.attemptIDs, t.attemptID())
	if len(q.attemptIDs) == 0 {
		q.attemptIDs = nil // a map never shrinks
	}
	t.attempt = nil
	s.attemptIDs--
}

// checkAttemptID checks that a take with an attempt ID is listed under it.
func checkAttemptID(q *queue, t *consumer) error {
	if t.attempt != nil && q.attemptIDs[t.attemptID()] != t.serial {
		return fmt.Errorf("a take is not listed under its attempt ID %q", t.attempt.id)
	}
	return nil
}
