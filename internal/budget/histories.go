package budget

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
