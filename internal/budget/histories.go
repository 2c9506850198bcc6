package budget

import "cmp"

// Failures enlarge messages that are stored already, so stopping the publishers of other queues would not end that
// growth. The histories of failed attempts therefore count for no alarm, and take room only until the large queues
// are held. The state machine bounds them, and the measured heap has them in full.

// historiesLeavePart is the part of a Reserve that histories leave free, besides the Reserve itself. So they hold only
// queues above an eighth of the limit.
const historiesLeavePart = 8

// LessHistories returns the room in memory that histories of so many bytes leave. Used stays without them, because
// nodes compare it, also with older builds.
func (r Room) LessHistories(bytes int64) Room {
	if r.Free < plenty {
		r.Free = max(r.Free-bytes, min(r.Free, r.Reserve+r.Reserve/historiesLeavePart))
	}
	return r
}

// HeapCapacity returns the memory of the replica's messages and histories at which the heap's alarm would begin,
// or 0 if the heap is not measured. Unlike the free heap, it hardly changes while messages fail.
func (s *Share) HeapCapacity() int64 { return s.decided().heapCapacity }

// SetOthersHeap records the least HeapCapacity of the other replicas, or 0.
func (s *Share) SetOthersHeap(capacity int64) { s.othersHeap.Store(capacity) }

// ForFailures limits a room to the fullest heap of any replica, and returns what that has left. It is often
// a follower's, because the node of a worker also keeps its unacked messages. Holds do not use this, or the clients
// of one node could stop the publishers of all. r.Used must include Usage.Histories. s may be nil.
func (s *Share) ForFailures(r Room) (Room, int64) {
	if s == nil || !s.of.weighsOnHeap(s.Usage().Messages) {
		return r, plenty
	}
	left := min(cmp.Or(s.decided().heapCapacity, plenty), cmp.Or(s.othersHeap.Load(), plenty)) - r.Used
	now := left + s.Usage().Ahead
	r.Free = min(r.Free, s.of.usableHeap(now))
	return r.LessHistories(max(0, r.Free-s.of.usableHeap(left))), now
}
