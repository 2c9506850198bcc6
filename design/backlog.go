package design

import (
	"math"
	"slices"
	"time"
)

// Backlog is the number of waiting messages over time, if an outage and the peak begin
// together.
type Backlog struct {
	Outage  time.Duration
	Points  []Point
	Most    uint64
	Gone    time.Duration // time from the end of the outage until the backlog is gone
	Grows   bool          // the handlers cannot keep up: it is never gone
	Refused uint64        // messages that exceed the limits of the queue
	Expired uint64        // messages whose time to live ends
}

// Point is the backlog at one time.
type Point struct {
	At       time.Duration
	Messages uint64
}

const backlogPoints = 240

// outage returns the longest time for which nothing is processed. After a service has come
// back, an open circuit breaker or a retry delay can still hold up the queue.
func (s *Setup) outage() time.Duration {
	away := s.Needs.complete().DownstreamAway
	switch {
	case away > 0 && s.Settings.Breaker:
		away += probePause(away)
	case away > 0:
		away += min(away, retryDelay(s.Settings.Retry, failureLimit(s.Settings)))
	}
	return max(s.Needs.ConsumersAway, away)
}

// published returns the number of messages published until t, if a peak begins at 0.
func (n *Needs) published(t time.Duration) float64 {
	high := min(t, n.Peak.For)
	return n.Rate*t.Seconds() + (n.Peak.Rate-n.Rate)*high.Seconds()
}

// expired returns how many of the messages published until t have expired by then, if none
// was delivered.
func (n *Needs) expired(t time.Duration) float64 {
	if n.TTL == 0 || n.TTL >= t {
		return 0
	}
	return n.published(t - n.TTL)
}

// capacity returns how many messages a second the handlers process.
func (s *Setup) capacity(n *Needs) float64 {
	t := s.station(n)
	perMessage := attempts(n.Failures, failureLimit(s.Settings))
	handlers := s.handlers()
	if n.Groups > 0 {
		handlers = min(handlers, n.Groups*max(1, s.Settings.GroupBatch))
	}
	return min(float64(handlers)/t.service, s.dispatchRate()) / perMessage
}

// backlog calculates the backlog as a flow of messages. limit is the largest number of messages
// in the queue; 0: none.
func (s *Setup) backlog(n *Needs, limit uint64) Backlog {
	b := Backlog{Outage: s.outage()}
	capacity := s.capacity(n)
	var left, refused, expired float64
	last := time.Duration(0)
	for _, at := range n.times(b.Outage, capacity) {
		added := n.published(at) - n.published(last)
		done := capacity * (max(at, b.Outage) - max(last, b.Outage)).Seconds()
		left = max(0, left+added-done)
		if n.TTL > 0 {
			if alive := n.published(at) - n.published(max(0, at-n.TTL)); left > alive {
				expired += left - alive
				left = alive
			}
		}
		if limit > 0 && left > float64(limit) {
			refused += left - float64(limit)
			left = float64(limit)
		}
		last = at
		b.Points = append(b.Points, Point{at, whole(left)})
		b.Most = max(b.Most, whole(left))
		if left < 1 && at > b.Outage && at >= n.Peak.For {
			break
		}
	}
	b.Refused, b.Expired = whole(refused), whole(expired)
	b.Grows = left >= 1
	if !b.Grows {
		b.Gone = last - b.Outage
	}
	return b
}

func whole(v float64) uint64 { return uint64(math.Round(min(v, 1<<62))) }

// times returns the times at which the backlog is calculated: equal steps until it is gone, and
// the ends of outage and peak.
func (n *Needs) times(outage time.Duration, capacity float64) []time.Duration {
	ends := max(outage, n.Peak.For)
	last := ends + n.Drain
	if capacity > n.Rate {
		// Everything published until then is processed between the end of the outage and then.
		gone := (n.published(ends) - n.Rate*ends.Seconds() + capacity*outage.Seconds()) / (capacity - n.Rate)
		last = min(max(seconds(gone), ends+time.Second), ends+awayMax)
	}
	all := []time.Duration{0, outage, n.Peak.For, last + last/100}
	for i := range time.Duration(backlogPoints) {
		all = append(all, last/backlogPoints*(i+1))
	}
	slices.Sort(all)
	return slices.Compact(all)
}
