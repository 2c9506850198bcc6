package body

import (
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/tidwall/btree"
)

// Only one goroutine may use a Store, and it must never wait for a disk. This file has the two things
// that it hands to other goroutines, which may wait: a Ref to read one body, and a View to read or save
// all bodies as they were at one moment. Both stay valid however the store changes afterwards.

// Ref is a reference to a record in memory or in a file. It keeps both available, also when
// the body is removed from the store.
type Ref struct {
	data    []byte   // the record, if it is in memory
	segment *Segment // nil: it is in memory
	offset  uint64   // in the segment's file
	length  uint32   // of the record in the file; 0 if it is in memory
	block   uint32   // size of the slice that data is a part of
}

// Len returns the number of bytes; only one of data and length is set. It is an estimate while the file of
// the body is lost.
func (r Ref) Len() int { return len(r.data) + int(r.length) }

// InMemory returns the number of bytes that the reference keeps in memory.
func (r Ref) InMemory() int { return len(r.data) }

// Pins returns the most memory that the loaded record keeps from being freed: its log entry, or a part of its file
// that was read ahead.
func (r Ref) Pins() int {
	if r.segment != nil {
		return max(int(sumBytes+r.length), partBytes)
	}
	return int(r.block)
}

// InFile reports whether Load has to read a file.
func (r Ref) InFile() bool { return r.segment != nil }

// Load returns the bytes, which must not be changed. If they are in a file, it reads them
// and verifies their checksum. A damaged record comes from another node.
func (r Ref) Load() ([]byte, error) {
	if r.segment == nil {
		return r.data, nil
	}
	data, err := r.LoadOwn()
	if err == nil {
		return data, nil
	}
	// Other nodes know the record by its ID, which the directory has. nil asks for no further records.
	e := r.segment.entryAt(r.offset)
	records, err := r.segment.fetch(&e, err, nil)
	if err != nil {
		return nil, err
	}
	return records[0], nil
}

// LoadOwn is like Load, but never asks another node.
func (r Ref) LoadOwn() ([]byte, error) {
	if r.segment == nil {
		return r.data, nil
	}
	if data := r.recent(); data != nil {
		return data, nil
	}
	data, err := r.segment.loadOwn(deliveriesAhead, r.offset, r.length) // all Refs share one read-ahead cache
	if err == nil {
		r.remember(data)
	}
	return data, err
}

// View is an immutable copy of the bodies. One goroutine at a time may use it, while the
// store's goroutine changes the store.
type View struct {
	segments *btree.Map[uint64, *stored] // bodies in files, by the index of the file's last entry
	blocks   *btree.Map[uint64, *block]  // bodies in memory, by entry index; all come after the segments
	count    uint64                      // of live bodies
}

// View returns the current bodies, without copying them. It first finishes a move that is under way
// (move.go). Raising the generation makes the store copy each block or segment before it changes it.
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
	return v.each(0, AllEntries, visit)
}

// each visits the bodies of the entries from..until in order.
func (v *View) each(from, until uint64, visit func(index uint64, position uint32, data []byte) error) (err error) {
	s := v.scan(from, until)
	for e, ok := s.next(); ok; e, ok = s.next() {
		data, err := s.load(&e)
		if err == nil {
			err = visit(e.index, e.position, data)
		}
		if err != nil {
			return err
		}
	}
	v.blocks.Ascend(from, func(index uint64, b *block) bool {
		for _, r := range b.slots {
			if index > until || err != nil {
				return false
			}
			if r.offset != dead { // the slot of a removed body stays in its block
				err = visit(index, r.position, b.bytes(r))
			}
		}
		return err == nil
	})
	return err
}

// Write writes the bodies of the entries from..until to a new segment. It returns nil if there
// are none.
func (v *View) Write(files Files, from, until uint64) (*Segment, error) {
	g, _, err := v.write(files, from, until, math.MaxUint64)
	return g, err
}

var errDirectoryFull = errors.New("the directory is full")

// write is like Write, but ends the segment before an entry in memory once its directory is above directoryMax. It
// returns the end of the range that it has written.
func (v *View) write(files Files, from, until, directoryMax uint64) (g *Segment, end uint64, err error) {
	inMemory, _, _ := v.blocks.Min()
	// The name is "", because it is not known before the content is written.
	g, err = writeSegment(files, segmentMagic, "", func(w *segmentWriter) error {
		err := v.each(from, until, func(index uint64, position uint32, data []byte) error {
			if d := &w.directory; index > max(inMemory, d.end.index) && d.Memory() > directoryMax {
				until = index - 1
				return errDirectoryFull
			}
			return w.add(index, position, data)
		})
		if err != nil && !errors.Is(err, errDirectoryFull) {
			return fmt.Errorf("write bodies of %d to %d: %w", from, until, err)
		}
		return nil
	})
	return g, until, err
}

// Segments returns the segments that have live bodies.
func (v *View) Segments() (all []*Segment) {
	v.segments.Scan(func(_ uint64, x *stored) bool {
		all = append(all, x.Segment)
		return true
	})
	return all
}

// Saved returns a view with the same bodies, which are all in the segments that Save has returned.
// Several goroutines may use it at once.
func (v *View) Saved(segments []*Segment) *View {
	saved := &View{segments: new(btree.Map[uint64, *stored]), blocks: new(btree.Map[uint64, *block]), count: v.count}
	for _, g := range segments {
		x, ok := v.segments.Get(g.last)
		// A segment of the view keeps its live records. Any other was just written by Save, from live bodies only.
		if !ok || x.Segment != g {
			x = allLive(g)
		}
		saved.segments.Set(g.last, x)
	}
	return saved
}

// Save writes the bodies that are in memory to segments, and calls adopt for each of them. It returns
// the segments that have all bodies of the view. diskSpace limits how much of the small existing
// segments is merged into the first new one, and fileMax the size of each, see Unstored.
func (v *View) Save(files Files, diskSpace, fileMax uint64, adopt func(g *Segment, from, until uint64) error) (all []*Segment, err error) {
	all = v.Segments()
	// Each round writes one segment, with the next range of entries behind after.
	for after := uint64(0); ; {
		from, until, ok := v.Unstored(after, diskSpace, fileMax)
		if !ok {
			return all, nil
		}
		g, until, err := v.write(files, from, until, 2*v.directoryMax()) // merged files may take half of that
		if err == nil && g != nil {
			err = adopt(g, from, until)
		}
		if err != nil {
			return nil, err
		}
		all = slices.DeleteFunc(all, func(old *Segment) bool { return old.first >= from }) // these were merged into g
		after = until
		if g != nil {
			all = append(all, g)
		}
	}
}
