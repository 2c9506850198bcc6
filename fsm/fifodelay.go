package fsm

import "strings"

// A FIFO queue of SQS has one delay for all its messages. If that is lowered, a new message would be ready before
// the earlier ones of its group. So it is delayed as long as they are: the timers then end in the order of the
// sequence numbers. Nothing else changes, and a constant delay never gets longer.
//
// In other queues each message has its own time, and a message for tomorrow must not stall its group.

const (
	// fifoDelayMax is the longest delay of SQS, in milliseconds. A message that is further away was scheduled in
	// another way, and holds back no other.
	fifoDelayMax = 15 * 60 * 1000
	// fifoSearchMax bounds the waiting messages of a group that a publish looks at.
	fifoSearchMax = 16
)

// isFIFO reports whether a queue is a FIFO queue that SQS has created or changed.
func (q *queue) isFIFO() bool {
	return strings.HasSuffix(q.name, ".fifo") && q.options.labels().isOfSQS()
}

// groupDelay returns how long a new message of subqueue n must wait at least, and whether that is until a time of
// the wall clock.
func (s *view) groupDelay(q *queue, n uint32) (millis int64, forWall bool) {
	if n == 0 || !s.version.DelaysFIFOGroups() {
		return 0, false
	}
	l, _ := q.subqueues.all.Get(n)
	if l.waits == nil || l.group == "" || !q.isFIFO() {
		return 0, false
	}
	looked := 0
	l.waits.Reverse(func(sequence uint64, _ struct{}) bool {
		m, _ := q.waiting.Get(sequence)
		left := m.at.int64() - s.clock.SteadyMillis
		if m.flags.awaitsWall() {
			left = m.at.int64() - s.clock.WallMillis
		}
		if m.flags&flagScheduled != 0 && !m.flags.isSuccessor() && left <= fifoDelayMax {
			millis, forWall = max(left, 1), m.flags.awaitsWall() // a message that is due may wait for a later entry
		}
		looked++
		return millis == 0 && looked < fifoSearchMax
	})
	return millis, forWall
}
