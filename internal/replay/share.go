package replay

import (
	"sync"
	"sync/atomic"
	"time"
)

// A replay always has full pages in line, so a client that waits for its answers would get a fraction of its rate.
// While other clients use the node, all its replays therefore take short turns, and rest between them.

const (
	sharedTurnTime = 100 * time.Millisecond
	// restTimes is the length of a rest as a multiple of the turn before it. So the others have the node for themselves
	// for two thirds of the time.
	restTimes = 2
	// A node is in use if others send more than usedLeast commands, and usedRate for each second. The start of a
	// replay and the node's timers send fewer.
	usedLeast, usedRate = 3, 1
)

// share is the common state of all replays on a node.
type share struct {
	steps atomic.Int64 // that they have sent

	mu        sync.Mutex
	restUntil time.Time
}

// use is a reading of the commands that are not steps of replays.
type use struct {
	at       time.Time
	commands int64
}

// usedSince reports whether other clients have used the node since an earlier reading.
func (u use) usedSince(before use) bool {
	return float64(u.commands-before.commands) > usedLeast+usedRate*u.at.Sub(before.at).Seconds()
}

// restAfter begins the rest that follows a turn.
func (s *share) restAfter(began, ended time.Time) {
	until := ended.Add(restTimes * min(ended.Sub(began), turnTime))
	s.mu.Lock()
	defer s.mu.Unlock()
	if until.After(s.restUntil) {
		s.restUntil = until
	}
}

// restLeft returns for how long no turn may begin.
func (s *share) restLeft(now time.Time) time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	return max(0, s.restUntil.Sub(now))
}
