package body

import (
	"fmt"
	"math"
)

// When View.Write has written the bodies of a range of log entries to a new segment, the store still
// finds them at their old place: in blocks in memory, or in older segments. A move hands their reference
// counts over to the new segment. It copies no bytes, but there may be very many bodies, so it goes in
// small steps between which the store is used as usual:
//
//  1. Adopt begins the move. The new segment has no live body yet.
//  2. Each call of Move hands over some whole entries, in order. A body that was dropped since
//     View.Write is skipped, and stays dead in the new segment.
//  3. The last call replaces the old segments of the range by the new one.
//
// For example, with the range 10..20 and moved at 14, the entries 10 to 14 are looked up in the new
// segment, and 15 to 20 at their old place.

// move is the state of the move that is under way. There is at most one.
type move struct {
	to          *stored // the new segment with its reference counts; nil: no move is under way
	from, until uint64  // the range
	moved       uint64  // entries up to here were moved
	source      cursor  // in the segment that is being moved
	target      cursor  // in the new segment
}

// has reports whether the bodies of an entry were moved already.
func (m *move) has(index uint64) bool { return m.to != nil && index >= m.from && index <= m.moved }

// Adopt begins to move the bodies of the entries from..until to a segment that View.Write has
// made of them. The caller continues with Move.
func (s *Store) Adopt(g *Segment, from, until uint64) error {
	if s.move.to != nil || g.first < from || g.last > until {
		return fmt.Errorf("segment %s with %d to %d cannot replace %d to %d", g.name, g.first, g.last, from, until)
	}
	// Nothing is moved yet, and marks[0] is the cursor before the first record of a segment.
	s.move = move{to: newStored(g, s.gen), from: from, until: until, moved: from - 1, target: g.marks[0]}
	return nil
}

// moveAll is the argument of Move for all bodies.
const moveAll = math.MaxInt

// Move moves about n bodies to the segment of Adopt. It returns false when none is left.
func (s *Store) Move(n int) bool {
	m := &s.move
	for m.to != nil && n > 0 {
		// Segments have older entries than blocks, so they come first. A moved block is removed, so the first
		// block is always the next one. It costs 1 besides its bodies.
		if x := s.sourceSegment(); x != nil {
			n -= s.moveStored(x, n)
		} else if index, b, ok := s.blocks.Min(); ok && index <= m.until {
			n -= 1 + s.moveBlock(index, b)
		} else {
			s.endMove()
		}
	}
	return m.to != nil
}

// sourceSegment returns the next segment of the range that is not completely moved.
func (s *Store) sourceSegment() (found *stored) {
	m := &s.move
	// The key of a segment is its last entry. Only the first one that ends after moved is looked at.
	s.segments.Ascend(m.moved+1, func(_ uint64, x *stored) bool {
		if x.last <= m.until {
			found = x
		}
		return false
	})
	return found
}

// moveStored moves n bodies of an old segment, or fewer if it ends. It stops only between two entries,
// so it may also move more. It returns their number, and at least 1 so that Move makes progress.
func (s *Store) moveStored(x *stored, n int) (done int) {
	m := &s.move
	if m.source.index < x.first { // the cursor is not in x yet
		m.source = x.marks[0]
	}
	at := m.moved // the entry of the last moved body
	m.source = x.each(m.source, func(e *entry) bool {
		if done >= n && e.index != at {
			return false
		}
		at = e.index
		done++
		length := m.take(e.index, e.position, x.references(e.ordinal))
		s.live += uint64(length) - uint64(e.length) // they differ if x is a stand-in, which guesses lengths (salvage.go)
		return true
	})
	m.moved = at
	if m.source.ordinal == x.count { // x is done, also if its last entries have no live body
		m.moved = x.last
	}
	return max(done, 1)
}

// moveBlock moves the live bodies of a block, frees its memory, and returns their number.
func (s *Store) moveBlock(index uint64, b *block) int {
	for _, r := range b.slots {
		if r.offset != dead {
			s.move.take(index, r.position, b.references(r.position))
		}
	}
	s.move.moved = index
	s.free(index, b)
	return b.live
}

// take gives the references of a body to the new segment. That segment has every body which
// is still live, in the same order. take returns the length of the record.
func (m *move) take(index uint64, position uint32, references uint64) uint32 {
	for {
		if e := m.to.next(&m.target); e.index == index && e.position == position { // skips the bodies dropped since View.Write
			m.to.retain(&e, references)
			return e.length
		}
	}
}

// endMove replaces the segments of the range by the new one. It also removes those that
// became empty during the move.
func (s *Store) endMove() {
	m := s.move
	// near caches cursors of the last lookups, which may point into the replaced segments.
	s.move, s.near = move{}, [len(s.near)]near{}
	s.removeSegments(func(x *stored) bool { return x.liveCount == 0 || (x.first >= m.from && x.last <= m.until) })
	if m.to.liveCount > 0 { // all its bodies may have been dropped meanwhile
		s.segments.Set(m.to.last, m.to)
	}
	s.storedTo, _, _ = s.segments.Max() // the last entry that is in a segment
}
