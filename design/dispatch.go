package design

import (
	"cmp"
	"math"
	"time"
)

// dispatchRate returns how many deliveries a second the queue allows. Without a limit, that is infinite.
func (s *Setup) dispatchRate() float64 {
	if r := s.queue(s.Settings).Rate(); r.Count > 0 {
		return float64(r.Count) / float64(r.Seconds)
	}
	return math.Inf(1)
}

func (s *Setup) hasDispatchRate() bool { return !math.IsInf(s.dispatchRate(), 1) }

// unlimited returns the setup without its dispatch rate.
func (s *Setup) unlimited() *Setup {
	u := *s
	u.Settings.DispatchRate, u.DispatchQuota.Count = 0, 0
	return &u
}

// bucket is the token bucket of a dispatch rate. Each delivery takes a token.
type bucket struct {
	gap   time.Duration // between two tokens; 0: no limit
	saved time.Duration // in which the rest of a burst is gained
	next  time.Duration // from when there is a token
}

func (s *Setup) fullBucket() bucket {
	rate := s.queue(s.Settings).Rate()
	burst := cmp.Or(s.Settings.DispatchBurst, max(1, int(rate.RoundedUp()/10)))
	saved := seconds(float64(burst-1) / s.dispatchRate())
	return bucket{gap: seconds(1 / s.dispatchRate()), saved: saved, next: -saved}
}

func (b *bucket) empty(now time.Duration) bool { return b.gap > 0 && now < b.next }

func (b *bucket) take(now time.Duration) { b.next = max(b.next, now-b.saved) + b.gap }
