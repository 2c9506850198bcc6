package fsm

import "github.com/ferrymq/ferrymq/transport/api"

// A message grows when it becomes a dead letter. Neither a hold nor pacing stops that if it is taken or being
// retried already, or if it follows its group without a delivery. After a bad deploy, all of these die within
// minutes. So the leader keeps that room free in advance.

func (s *view) DeathsAhead() uint64 {
	saved := s.usable(s.saved)
	return s.deathsAhead - saved.ahead - saved.retriesAhead
}

// deathsAhead returns the part of s.deathsAhead that a queue has.
func (q *queue) deathsAhead() uint64 {
	return q.groupDeathsAhead() + q.taken*takenGrowth + q.mortalRetries()*retryGrowth
}

// mortalRetries returns the number of retries that a failure limit can turn into dead letters.
func (q *queue) mortalRetries() uint64 {
	if q.settings.FailureLimit <= 0 {
		return 0
	}
	return uint64(q.history.retried)
}

const retryGrowth = deathBytes - moreBytes

// takenGrowth is the memory that a taken message adds if it is never acked. No prefetch bounds such messages.
const takenGrowth = deathBytes + attemptBytes

const groupDeathBytes = messageBytes + deathBytes + moreBytes

// groupDeathsAhead returns the memory that ready messages add if they follow the heads of their groups.
func (q *queue) groupDeathsAhead() uint64 {
	if q.subqueues == nil || q.settings.GroupFailure != api.GroupDead {
		return 0
	}
	return uint64(q.subqueues.where.Len()) * groupDeathBytes
}

// countDeathsAhead sets the part of s.deathsAhead that a queue has.
func (s *view) countDeathsAhead(q *queue, now uint64) {
	s.deathsAhead += now - q.aheadCounted
	q.aheadCounted = now
}
