package fsm

import (
	"math"

	"github.com/ferrymq/ferrymq/transport/record"
)

// RabbitMQ's max-length-bytes counts only bodies. So does MaxReadyBytes in a queue whose declaration has that
// argument or policy key, also after an operator has changed the number. In other queues it counts headers too.
//
// Each message remembers the size of its headers, in all queues, because a policy may come later or the message
// may move. A message from before machine version 11 has 0 there, and counts whole until it leaves.

// load is an amount of messages, with the part of its bytes that headers have.
type load struct {
	amount
	headers uint64
}

// loadOf returns the load of one message.
func loadOf(size uint32, headers uint16) load { return load{amount{1, uint64(size)}, uint64(headers)} }

func (a *arrival) load() load { return loadOf(a.size, a.headers) }

func (l load) plus(more load) load {
	return load{amount{l.messages + more.messages, l.bytes + more.bytes}, l.headers + more.headers}
}

// headersOf returns the size of the headers that a new message remembers. Beyond 64 KiB they count as body.
func (s *view) headersOf(info *record.Info) uint16 {
	if !s.version.KeepsHeaderSizes() {
		return 0
	}
	return uint16(min(info.Headers, math.MaxUint16))
}

func (q *queue) limitsBodies() bool { return q.options != nil && q.options.limitsBodies }

// limitedBytes returns the bytes of a load that count against MaxReadyBytes.
func (q *queue) limitedBytes(l load) uint64 {
	if q.limitsBodies() {
		return l.bytes - l.headers
	}
	return l.bytes
}

func (q *queue) readyLoad() load { return load{amount{q.ready(), q.readyBytes()}, q.readyHeaders} }

// headersPerBodyMax is how many times larger than the bodies their headers can be under a limit that bounds a backlog.
const headersPerBodyMax = 256

// boundsBytes reports whether MaxReadyBytes keeps a backlog from growing. Messages without a body pass any limit
// of bodies, so their publishers must be held like those of a queue without a limit.
func (q *queue) boundsBytes() bool {
	return !q.limitsBodies() || q.readyHeaders <= headersPerBodyMax*q.limitedBytes(q.readyLoad())
}

// addBytes counts a message that enters a queue, as ready.
func (q *queue) addBytes(m *message) {
	q.bytes += uint64(m.size)
	q.readyHeaders += uint64(m.headers)
}

// removeBytes undoes addBytes.
func (q *queue) removeBytes(m *message) {
	q.bytes -= uint64(m.size)
	q.readyHeaders -= uint64(m.headers)
}

// addUnready counts a message of the queue as leased or aside: sum is q.leasedBytes or q.asideBytes.
func (q *queue) addUnready(sum *uint64, m *message) {
	*sum += uint64(m.size)
	q.readyHeaders -= uint64(m.headers)
}

// removeUnready undoes addUnready.
func (q *queue) removeUnready(sum *uint64, m *message) {
	*sum -= uint64(m.size)
	q.readyHeaders += uint64(m.headers)
}

// countReadyHeaders derives q.readyHeaders.
func (h *messages) countReadyHeaders() (bytes uint64) {
	h.eachReturned(func(_ uint64, m message) bool {
		bytes += uint64(m.headers)
		return true
	})
	h.eachPackedList(func(_ uint32, l *packedList) bool {
		l.each(func(_ uint64, m packed) bool {
			bytes += uint64(m.headers)
			return true
		})
		return true
	})
	return bytes
}
