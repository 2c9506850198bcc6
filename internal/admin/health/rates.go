package health

import (
	"time"

	"github.com/ferrymq/ferrymq/client"
)

// The indexes of Counters and Rates.
const (
	Published = iota
	Delivered // to consumers and takes
	Consumed
	Taken
	Redelivered
	Acked
	Originals // published, without the messages that another queue got first
	Failed    // attempts
	Dead
	Left // in any way: acked, dead, expired or deleted

	NumCounters
)

// Counters count the messages of a queue or exchange since it was created.
type Counters [NumCounters]uint64

// Rates say by how much Counters grow in a second.
type Rates [NumCounters]float64

// CountersOf returns the counters of a queue.
func CountersOf(q *client.QueueInfo) Counters {
	return Counters{
		Published: q.Published, Delivered: q.Delivered, Consumed: q.Delivered - q.Taken, Taken: q.Taken,
		Redelivered: q.Redelivered, Acked: q.Acked, Originals: q.Published - q.Copies, Failed: q.Failed, Dead: q.Dead,
		// A message can be in several of these counters, so Left comes from the backlog. It may wrap around.
		Left: q.Published - Queue{QueueInfo: q}.Backlog(),
	}
}

// ExchangeCounters returns the messages that were published to an exchange, and as Delivered their copies in queues.
func ExchangeCounters(e *client.ExchangeInfo) Counters {
	return Counters{Published: e.PublishedIn, Delivered: e.PublishedOut}
}

// WentBack reports whether the counters are behind earlier ones, as after a restore or the recovery of a shard.
func (c Counters) WentBack(before Counters) bool {
	return c[Published] < before[Published] || c[Acked] < before[Acked] || c[Dead] < before[Dead]
}

// Since returns the rates since earlier counters of the same queue or exchange. They are unknown, and all 0, if
// no time has passed or the counters went back.
func (c Counters) Since(before Counters, took time.Duration) (r Rates, known bool) {
	if took <= 0 || c.WentBack(before) {
		return r, false
	}
	for i := range c {
		r[i] = float64(max(0, int64(c[i]-before[i]))) / took.Seconds()
	}
	r[Left] = max(r[Left], r[Acked])
	return r, true
}
