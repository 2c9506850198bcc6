package body

import (
	"fmt"
	"slices"

	"github.com/tidwall/btree"
)

// Ref is a reference to a record in memory or in a file. It keeps both available, also when
// the body is removed from the store.
type Ref struct {
	data    []byte
	segment *Segment // nil: it is in memory
	offset  uint64
	length  uint32
}

// Len returns the number of bytes.
func (r Ref) Len() int { return len(r.data) + int(r.length) }

// Load returns the bytes, which must not be changed. If they are in a file, it reads them
// and verifies their checksum. A damaged record comes from another node.
func (r Ref) Load() ([]byte, error) {
	if r.segment == nil {
		return r.data, nil
	}
	return r.segment.load(r.offset, r.length)
}

// LoadOwn is like Load, but never asks another node.
func (r Ref) LoadOwn() ([]byte, error) {
	if r.segment == nil {
		return r.data, nil
	}
	return r.segment.loadOwn(r.offset, r.length)
}

// View is an immutable copy of the bodies. One goroutine at a time may use it, while the
// store's goroutine changes the store.
type View struct {
	segments *btree.Map[uint64, *stored]
	blocks   *btree.Map[uint64, *block]
	count    uint64
}

// View returns the current bodies, without copying them.
func (s *Store) View() *View {
	for s.Move(moveAll) {
	}
	s.gen++
	return &View{segments: s.segments.Copy(), blocks: s.blocks.Copy(), count: s.count}
}

// Len returns the number of bodies.
func (v *View) Len() uint64 { return v.count }

// Each visits all bodies in order.
func (v *View) Each(visit func(index uint64, position uint32, data []byte) error) error {
	return v.each(0, moveAll, visit)
}

// each visits the bodies of the entries from..until in order.
func (v *View) each(from, until uint64, visit func(index uint64, position uint32, data []byte) error) (err error) {
	v.segments.Ascend(from, func(last uint64, x *stored) bool {
		if x.first < from || last > until {
			return last <= until
		}
		x.each(x.marks[0], func(e *entry) bool {
			var data []byte
			if data, err = x.load(e.offset, e.length); err == nil {
				err = visit(e.index, e.position, data)
			}
			return err == nil
		})
		return err == nil
	})
	if err != nil {
		return err
	}
	v.blocks.Ascend(from, func(index uint64, b *block) bool {
		for _, r := range b.slots {
			if index > until || err != nil {
				return false
			}
			if r.offset != dead {
				err = visit(index, r.position, b.bytes(r))
			}
		}
		return err == nil
	})
	return err
}

// mergeMax is the size up to which segments are merged with new bodies. Larger ones would be
// written too often.
const mergeMax = 32 << 20

// Unstored returns a range of entries after an index whose bodies should be written to one
// segment: those in memory, up to SegmentMax bytes, and those of small segments before them.
// It returns false if no bodies after the index are in memory.
func (v *View) Unstored(after uint64) (from, until uint64, ok bool) {
	var sum uint64
	v.blocks.Ascend(after+1, func(index uint64, b *block) bool {
		if sum > 0 && sum+b.liveBytes > SegmentMax {
			return false
		}
		if !ok {
			from = index
		}
		until, ok = index, true
		sum += b.liveBytes
		return true
	})
	if !ok || after > 0 {
		return from, until, ok
	}
	v.segments.Reverse(func(_ uint64, x *stored) bool {
		if x.liveBytes > sum || x.liveBytes+sum > mergeMax || x.damaged.Load() {
			return false
		}
		from = x.first
		sum += x.liveBytes
		return true
	})
	return from, until, true
}

// wasteMin is the size of removed bodies in segments that is not worth to be freed.
const wasteMin = 64 << 20

// Damaged returns the range of the first segment behind an entry with a record that could not be
// read. Writing the range again mends it, if another node has the record.
func (v *View) Damaged(after uint64) (from, until uint64, ok bool) {
	v.segments.Ascend(after+1, func(last uint64, x *stored) bool {
		if x.damaged.Load() {
			from, until, ok = x.first, last, true
		}
		return !ok
	})
	return from, until, ok
}

// Wasted returns the range of the segment with the most removed bodies, if all together
// have more than a quarter of the size of the live ones. Writing the range again frees them.
func (v *View) Wasted() (from, until uint64, ok bool) {
	var live, waste, most uint64
	v.segments.Scan(func(last uint64, x *stored) bool {
		n := x.directory.bytes - x.liveBytes
		live, waste = live+x.liveBytes, waste+n
		if n > most {
			most, from, until = n, x.first, last
		}
		return true
	})
	return from, until, waste > max(wasteMin, live/4)
}

// Write writes the bodies of the entries from..until to a new segment. It returns nil if there
// are none.
func (v *View) Write(files Files, from, until uint64) (*Segment, error) {
	f, err := files.Create()
	if err != nil {
		return nil, err
	}
	defer f.Cancel()
	w, err := newSegmentWriter(f, segmentMagic)
	if err != nil {
		return nil, err
	}
	if err := v.each(from, until, w.add); err != nil {
		return nil, fmt.Errorf("write bodies of %d to %d: %w", from, until, err)
	}
	if w.directory.count == 0 {
		return nil, nil
	}
	g, err := w.finish()
	if err != nil {
		return nil, err
	}
	g.lost, _ = files.(Fetcher)
	g.file, err = f.Close(g.name)
	return g, err
}

// Save writes the bodies that are in memory to segments, and calls adopt for each of them. It
// returns the segments that have all bodies of the view.
func (v *View) Save(files Files, adopt func(g *Segment, from, until uint64) error) (all []*Segment, err error) {
	v.segments.Scan(func(_ uint64, x *stored) bool {
		all = append(all, x.Segment)
		return true
	})
	for after := uint64(0); ; {
		from, until, ok := v.Unstored(after)
		if !ok {
			return all, nil
		}
		g, err := v.Write(files, from, until)
		if err == nil && g != nil {
			err = adopt(g, from, until)
		}
		if err != nil {
			return nil, err
		}
		all = slices.DeleteFunc(all, func(old *Segment) bool { return old.first >= from })
		if after = until; g != nil {
			all = append(all, g)
		}
	}
}
