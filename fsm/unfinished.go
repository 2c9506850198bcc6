package fsm

import (
	"github.com/ferrymq/ferrymq/fsm/pages"
	"github.com/ferrymq/ferrymq/transport/api"
)

// The leader decides on pacing by the figures in this file. They differ between replicas, so Apply must never read them.

// A queue fails if more than one attempt in ten has failed lately.
const (
	acksPerFailure = 9
	LackingLeast   = 128 // acks that a healthy queue may lack by chance
	lackingSpare   = 64  // acks that are remembered beyond that, so a few lucky attempts end no pacing
)

// trend has the recent failures, leases and trims of a queue. It is in no snapshot. Its times are on the lease clock.
type trend struct {
	lacking             uint64 // the acks that would outweigh the failures
	peak                int    // of its leases, but at most a batch above their present number
	rising              uint64 // the acks that would outweigh the new peaks
	failedAt, trimmedAt int64
	newLimit            bool // it has not been within its length limit since that was set; other trims are routine
}

func (q *queue) noteFailure(now int64) {
	if q.trend.lacking < uint64(q.leased.Len())+LackingLeast+lackingSpare {
		q.trend.lacking += acksPerFailure
	}
	q.trend.failedAt = now
}

// forgive forgets the failures if a pacing has outlasted them. The next ones may be those of other workers.
func (t *trend) forgive(now int64) {
	if now-t.failedAt > paceMillis/2 {
		t.lacking = 0
	}
}

func (q *queue) noteLease() {
	t, leased := &q.trend, q.leased.Len()
	if leased > t.peak {
		t.rising = min(t.rising+acksPerFailure, lackingSpare)
	}
	t.peak = min(max(t.peak, leased), leased+api.MaxItems)
}

func (q *queue) noteTrim(trimmed bool, now int64) {
	if trimmed && q.trend.newLimit && !q.dropsDead(api.DeathOverflow) {
		q.trend.trimmedAt = now
	}
	q.trend.newLimit = q.trend.newLimit && q.readyCause(load{}) != api.CauseNone
}

func (q *queue) noteAck(now int64) {
	q.trend.lacking, q.trend.rising, q.ackedAt = less(q.trend.lacking, 1), less(q.trend.rising, 1), now
}

// Unfinished describes the messages of a queue that were tried or trimmed, and are not done.
type Unfinished struct {
	Queue string
	ID    uint64

	Ready, Leased uint64 // dead letters do not count as ready
	Tried         uint64 // memory of its leases and retries
	Letters       uint64 // memory of the dead letters that it holds, also of those from other queues

	// The memory that its retries and taken messages add to MessageMemory if they die.
	RetriesAhead, TakenAhead uint64

	Kept    uint64 // its retries, snoozed jobs and dead letters, also the forwarded ones
	Lacking uint64 // the acks that would outweigh its recent failures, beyond those that its leases may bring
	Fails   bool   // Lacking is more than chance, or than the window of the brake allows
	Rises   bool   // its leases become more, and acks do not outweigh that

	AckedAt, FailedAt, TrimmedAt int64 // on the lease clock; 0: never. A trim that waits counts as made now.

	Slowed
	Renewable bool // it is not paced, or half an interval and a second have passed since the last command.Pace
}

// Slowed says how a queue is kept from growing.
type Slowed struct {
	PacedMillis uint32 // the time between two tokens; 0: it is not paced
	WaitsToTrim bool   // it is above its length limit

	// CollectsSince is when it began to wait at the window of the brake, on the lease clock. It is 0 if it does not
	// wait there, or if more than a few of its messages have failed.
	CollectsSince int64
}

func (s *view) Slowed(queueID uint64) Slowed {
	q, ok := s.queues.Get(queueID)
	if !ok {
		return Slowed{}
	}
	return s.slowed(q)
}

func (s *view) SlowedQueues() (all []HeldQueue) {
	if !s.brake.on() && s.timers.count[timerPace] == 0 {
		return nil
	}
	s.queues.Scan(func(id uint64, q *queue) bool {
		if s.slowed(q) != (Slowed{}) {
			all = append(all, HeldQueue{ID: id, Name: q.name, Cause: api.CauseMemory, Backlog: s.backlogOf(q)})
		}
		return true
	})
	return all
}

func (s *view) slowed(q *queue) Slowed {
	slowed := Slowed{WaitsToTrim: s.waitsToTrim(q)}
	if q.pace != nil {
		slowed.PacedMillis = max(q.pace.every, s.brake.every)
		if leased := uint64(q.leased.Len()); s.atWindow(q) && q.trend.lacking <= leased && acksPerFailure*q.retries() <= leased {
			slowed.CollectsSince = q.pace.until
		}
	}
	return slowed
}

func (s *view) Unfinished(all []Unfinished) []Unfinished {
	if !s.version.PacesFailures() {
		return all
	}
	var forwarded uint64
	s.queues.Scan(func(_ uint64, q *queue) bool {
		forwarded += q.forwarded
		return true
	})
	s.queues.Scan(func(_ uint64, q *queue) bool {
		if q.messageCount() > 0 || q.pace != nil || q.trend.lacking > 0 || q.trend.trimmedAt != 0 {
			all = append(all, s.unfinishedOf(q, forwarded))
		}
		return true
	})
	return all
}

// unfinishedOf returns the figures of a queue. forwarded is the number of letters in all targets.
func (s *view) unfinishedOf(q *queue, forwarded uint64) Unfinished {
	u := Unfinished{Queue: q.name, ID: q.id, Ready: q.ready(), Leased: uint64(q.leased.Len()), Slowed: s.slowed(q),
		Rises: q.trend.rising > 0, AckedAt: q.ackedAt, FailedAt: q.trend.failedAt, TrimmedAt: q.trend.trimmedAt}
	if u.WaitsToTrim && q.trend.newLimit {
		u.TrimmedAt = s.clock.LeaseMillis
	}
	u.Renewable = q.pace == nil || q.pace.until-s.clock.LeaseMillis <= lastsFor(q.pace.every)-int64(max(brakeLookMillis, q.pace.every/2))
	size := s.ownBacklog(q)
	u.Tried = q.triedCount()*messageBytes + takeMemory(q.takes.Len(), len(q.attemptIDs))
	switch {
	case q.source != 0 && !s.version.PacksPages(): // unpacked letters hardly grow, and are not paced
		return Unfinished{Letters: size.Memory}
	case q.source != 0 || q.forwarded > 0:
		u.Letters, u.Ready = less(size.Memory, u.Tried), 0
	default:
		u.Letters = size.Dead.Memory
		u.Tried += less(uint64(q.history.memory), s.usable(q.memoryCounted.saved).histories)
	}
	u.RetriesAhead, u.TakenAhead = s.unpackedLetters(uint64(q.history.retried)), s.unpackedLetters(q.taken)
	// A message that fails again and again, or whose letter is deleted, leaves nothing that could fill the memory.
	u.Kept = q.retries() + uint64(q.parked.Len())
	if letters, ok := s.queues.Get(q.deadLetter); ok {
		u.Kept += letters.messageCount()
	}
	if q.options.forwards() {
		u.Kept += min(q.dead, forwarded)
	}
	u.Lacking = min(less(q.trend.lacking, u.Leased), acksPerFailure*u.Kept) // a worker may reject at once, and ack in batches
	u.Fails = u.Lacking > LackingLeast || (s.hasWindow(q) && u.Lacking >= acksPerFailure*uint64(s.brake.window))
	return u
}

// retries returns the number of messages that have failed or were put off, and are not done.
func (q *queue) retries() uint64 {
	return max(uint64(q.history.retried), q.triedCount()-uint64(q.leased.Len()))
}

// unpackedLetters returns what so many leases or retries of one queue add to MessageMemory as dead letters.
func (s *view) unpackedLetters(n uint64) uint64 {
	if !s.version.PacksPages() {
		return n * deathBytes
	}
	return min(n, pages.PackFrom) * (deathBytes + triedBytes)
}
