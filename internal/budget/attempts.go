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

// HeapLeft returns how far the fullest heap of any replica is from the alarm that stops all shards. Unlike Spare, it
// keeps nothing free for later dead letters. s may be nil.
func (s *Share) HeapLeft() int64 {
	_, left := s.IDs()
	if s == nil {
		return left
	}
	own := s.HeapCapacity()
	return left - max(0, own-cmp.Or(s.othersHeap.Load(), own))
}

// heapHoldsAll is the number of reserves before the heap's alarm from which small queues are held too, see usableHeap.
const heapHoldsAll = 3

// Spare returns what stored messages can still add before small queues are held: on the heap, and to the backlog
// without its histories. Either may be negative. limit is that of the backlog, and s may be nil.
//
// The fullest heap of any replica counts. It is often a follower's, because the node of a worker also keeps its
// unacked messages. Holds do not use it, or the clients of one node could stop the publishers of all.
func (s *Share) Spare(limit, used, histories int64) (heap, backlog int64) {
	_, backlog = BacklogAlarm(limit)
	if s != nil {
		own, others := s.decided().room.memory, s.othersRoom.Load().memory
		backlog = min(backlog, own.Free+own.Used, others.Free+others.Used)
		heap = min(cmp.Or(s.HeapCapacity(), plenty), cmp.Or(s.othersHeap.Load(), plenty))
	}
	reserve := limit / reservePart
	if heap == 0 || heap == plenty { // it is not measured, so messages may have all of it
		heap = limit + limit/2
	}
	return heap - used - histories - heapHoldsAll*reserve, backlog - used - reserve
}
