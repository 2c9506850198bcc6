package dispatch

import (
	"math"
	"slices"

	"github.com/ferrymq/ferrymq/broker/internal/frames"
	"github.com/ferrymq/ferrymq/fsm/body"
	"github.com/ferrymq/ferrymq/transport"
)

// A broadcast has many deliveries of one record. They share it in two places:
//
//   - A frame between nodes has the record once. A later delivery of the message in that frame, a repeat, has none.
//   - A protocol server in this process gets the record itself, not a copy in a frame. It counts only the record's
//     size, so the record must not keep a much larger buffer in memory, such as its log entry. Such a record is
//     copied, and once for all deliveries of an entry.

const (
	// repeatBytesMin is the size from which a record is worth looking for repeats.
	repeatBytesMin = 256
	// repeatFrameBytes replaces relayFrameBytes for output with repeats, because each frame needs the records again.
	repeatFrameBytes = 4 << 20
	// A shared record may keep one part in slackPart of its size in addition.
	slackPart = 8
)

func idOf(x *transport.Delivery) body.ID { return body.ID{Index: x.Index, Position: x.Position} }

// mayRepeat reports whether a further delivery of a record may leave it out. A node that has not announced
// transport.PeerSubmit.Repeats understands that only for an oversized record without acks, which begins its frame.
func mayRepeat(d *Delivery, announced bool) bool {
	if announced {
		return d.ref.Len() >= repeatBytesMin
	}
	return d.Delivery.Token == 0 && frames.Oversized(d.ref.Len())
}

// fillRepeats gives each delivery without a record that of an earlier delivery of its message.
func fillRepeats(all []transport.PeerDelivery) {
	if !slices.ContainsFunc(all, func(x transport.PeerDelivery) bool { return len(x.Delivery.Record) == 0 }) {
		return
	}
	records := map[body.ID][]byte{}
	for i := range all {
		if x := &all[i].Delivery; len(x.Record) > 0 {
			records[idOf(x)] = x.Record
		} else {
			x.Record = records[idOf(x)]
		}
	}
}

// isolated reports whether a record keeps little else in memory. pins is as in a Delivery.
func isolated(size, pins int) bool { return pins <= size+size/slackPart }

// isolate returns a copy of a record, unless it is isolated.
func isolate(record []byte, pins int) []byte {
	if isolated(len(record), pins) {
		return record
	}
	return slices.Clip(slices.Clone(record))
}

// Isolate copies a loaded record, unless it keeps little else in memory.
func (d *Delivery) Isolate() { d.Delivery.Record, d.pins = isolate(d.Delivery.Record, d.pins), 0 }

// shareRecords finds the records that several clients of this node get. It sets their Sharers, and makes one isolated
// copy of those in memory, unless Hold is about to drop them.
func (g *grouping) shareRecords() {
	type shared struct {
		deliveries int
		record     []byte
	}
	all := map[body.ID]shared{}
	for d := range g.largeDeliveries {
		id := idOf(&d.Delivery)
		all[id] = shared{deliveries: all[id].deliveries + 1}
	}
	if len(all) == 0 {
		return
	}
	spare := g.dispatcher.node.o.Outputs.Spare()
	for d := range g.largeDeliveries {
		id, size := idOf(&d.Delivery), len(d.Delivery.Record)+d.ref.InMemory()
		s := all[id]
		if s.deliveries == 1 { // its receiver isolates it if necessary
			continue
		}
		d.Delivery.Sharers = uint16(min(s.deliveries, math.MaxUint16))
		droppable := d.allowDrop() // while ref has the size
		if size == 0 || isolated(size, d.pins) || (droppable && frames.Oversized(size)) || (s.record == nil && size > spare) {
			continue
		}
		if s.record == nil {
			spare -= size
			d.load(g.dispatcher) // cannot fail in memory
			d.Isolate()
			s.record = d.Delivery.Record
			all[id] = s
		}
		d.Delivery.Record, d.ref, d.pins = s.record, body.Ref{}, size
	}
}

// largeDeliveries yields the deliveries for this node whose records are worth sharing.
func (g *grouping) largeDeliveries(yield func(*Delivery) bool) {
	for _, item := range g.receivers {
		for i := range item.Deliveries {
			if d := &item.Deliveries[i]; d.recordSize() >= dropBytesMin && !yield(d) {
				return
			}
		}
	}
}
