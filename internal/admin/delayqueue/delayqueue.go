// Package delayqueue recognizes the queues whose messages only wait to expire and be forwarded, as in a retry
// loop. The console and the metrics use it, so that findings and alerts agree.
package delayqueue

import "time"

// shortTTL is the longest TTL that shows a delay queue before a message has expired in it.
const shortTTL = 10 * time.Minute

// Signs are the settings and counts of a queue that show a delay queue. All are replicated state, so they
// outlast a restart and a change of leader.
type Signs struct {
	ForwardsExpired bool // to a dead-letter exchange or target
	TTL             time.Duration
	Consumers       int // including detached ones

	Delivered, Taken, Acked, Expired uint64
}

// Possible reports whether the queue may be a delay queue. A work queue can have the same settings, so a queue
// that has ever had a worker is none.
func (s Signs) Possible() bool {
	hadWorker := s.Consumers > 0 || s.Acked > 0 || s.Delivered > s.Taken
	return s.ForwardsExpired && !hadWorker
}

// Recognized reports whether the queue counts as a delay queue.
func (s Signs) Recognized() bool {
	return s.Possible() && (s.Expired > 0 || (s.TTL > 0 && s.TTL <= shortTTL))
}
