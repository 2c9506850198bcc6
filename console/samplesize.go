package console

import (
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/status"
	"github.com/ferrymq/ferrymq/transport/api"
)

// A full copy of all queues takes as much memory as the queues themselves, and each user has one or two. With
// leaked queues that would raise the node's memory alarm. This file keeps a sample small.

const (
	completeMax = 1000 // beyond so many queues, a sample has no unused dead-letter queues

	// Of the small queues without consumers, a sample has one that is empty and one that is not for each
	// memoryPerQueue of the node.
	memoryPerQueue = 32 << 10
	smallMessages  = 1000
	smallBytes     = 1 << 20
)

// queueCounts counts the queues and dead-letter queues that were read for a sample.
type queueCounts struct {
	listed       int
	empty, small int64  // without consumers
	leftOut      uint64 // of those
}

// keep adds the next queue of a list, unless it is to be left out. An unchanged queue is shared with the earlier
// samples. memory is Options.Memory.
func (s *sample) keep(q client.QueueInfo, earlier []*sample, memory int64) {
	s.counts.listed++
	if backlog := (status.Queue{QueueInfo: &q}).Backlog(); q.Consumers == 0 && !q.Polled && backlog < smallMessages && q.Bytes < smallBytes {
		count := &s.counts.small
		if backlog == 0 {
			if len(s.queues) >= completeMax && s.neverHadLetters(&q) {
				return
			}
			count = &s.counts.empty
		}
		if *count++; memory > 0 && *count > memory/memoryPerQueue {
			s.counts.leftOut++
			s.totals.add(status.Queue{QueueInfo: &q})
			return
		}
	}
	for _, e := range earlier {
		if was := e.queue(q.Name); was != nil && *was.QueueInfo == q {
			s.queues = append(s.queues, status.Queue{QueueInfo: was.QueueInfo})
			return
		}
	}
	s.queues = append(s.queues, status.Queue{QueueInfo: new(q)})
}

// neverHadLetters reports whether q is an unused dead-letter queue, as far as the sample knows.
func (s *sample) neverHadLetters(q *client.QueueInfo) bool {
	source := s.queue(strings.TrimSuffix(q.Name, api.DeadLetterSuffix))
	return q.DeadLetter == "" && q.Published+q.Delivered == 0 && (source == nil || source.Dead == 0)
}
