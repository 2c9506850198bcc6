package fsm

// A message that is being retried grows once more when it becomes a dead letter, and neither a hold nor pacing stops
// that. After a bad deploy, all of them do so within minutes. So the leader keeps that room free in advance.

func (s *view) DeathsAhead() uint64 { return s.mayDie * (deathBytes - moreBytes) }

// mayDie returns the number of messages that are on their way to the failure limit.
func (q *queue) mayDie() uint64 {
	if q.settings.FailureLimit <= 0 {
		return 0
	}
	return uint64(q.history.retried)
}

// countMayDie sets the part of s.mayDie that a queue has.
func (s *view) countMayDie(q *queue, now uint64) {
	s.mayDie += now - q.mayDieCounted
	q.mayDieCounted = now
}
