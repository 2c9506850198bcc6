// Package body stores the records of messages, by message ID: new ones in memory, and those
// that wait for longer in files.
//
// In memory, a record stays in the slice of its log entry. The store has one block for each
// entry with the offsets of the records, and removes it with the last live record. When less
// than a quarter of a block's bytes are live, it copies the live records, so that one old
// message does not keep a whole entry in memory.
//
// The oldest bodies are written to segments: immutable files, of which only a small directory
// stays in memory. A segment has all live bodies of a range of entries, so the entry of a body
// shows where it is. It takes three steps, so that the owner of the store never waits for a
// disk: another goroutine writes a View's bodies with View.Write, the owner calls Adopt, and
// then Move in small steps. The same steps replace several segments with few live records by
// one.
//
// A body can have several references: a message that was published to a topic is in many
// queues. The body is removed with the last reference. A View has no counts, as they follow
// from the messages of the queues.
//
// One goroutine owns the store. Another goroutine can read a View meanwhile: blocks and
// references have the generation in which they were made, and are copied before a change if
// a View shares them.
//
// Damage costs only the damaged records. They come from other nodes by their ID, and the file is
// then written again in the same three steps. Every byte that is read from a file is verified.
//
// A body is live while it has a reference. Its ID is the index of its log entry and its position
// there. A stand-in replaces a segment whose directory is lost, see salvage.go.
//
// The package must not know of queues or logs, and of records only their length and attributes.
// Start reading at store.go. segment.go has the format of the files, compact.go chooses those to
// write again, damage.go and salvage.go deal with damaged ones, and transfer.go and patch.go send the records
// that another node lacks.
//
// The package is part of the server and no library for users: its names may change.
package body

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/tidwall/btree"

	"github.com/ferrymq/ferrymq/transport/record"
)

// ErrMissing means that there is no body with an ID.
var ErrMissing = errors.New("body missing")

// ID is the ID of a body: the index of its entry, and its position there.
type ID struct {
	Index    uint64
	Position uint32
}

// Compare orders IDs like the log.
func (id ID) Compare(other ID) int {
	return cmp.Or(cmp.Compare(id.Index, other.Index), cmp.Compare(id.Position, other.Position))
}

func (id ID) String() string { return fmt.Sprintf("%d-%d", id.Index, id.Position) }

// liveShare decides when live records are copied: when they are less than 1/liveShare of
// the block's bytes.
const liveShare = 4

// Store has the bodies of one Raft group. The zero Store is empty and ready for use.
type Store struct {
	gen      uint64                     // rises with each View
	segments btree.Map[uint64, *stored] // by the index of their last entry; all are before the blocks
	blocks   btree.Map[uint64, *block]  // by entry index
	count    uint64                     // live bodies, in memory and in files
	live     uint64                     // bytes of live records
	held     uint64                     // bytes of all slices in memory
	last     *block                     // newest block, which is written and often read
	lastAt   uint64                     // entry index of last
	sparse   []uint64                   // indexes of the blocks that became sparse since Settled

	storedTo uint64  // index of the last entry in a segment
	standIns int     // at least the number of segments that are stand-ins
	move     move    // hands bodies over to a new segment in steps (move.go)
	near     [2]near // where the latest lookups in segments have ended
	nextNear int     // which near is replaced next
}

// near remembers where in a segment a lookup has ended. Most lookups are for one of the next records,
// and can go on from there without a search. The store has two, because deliveries and acks each move
// through a segment at their own place.
type near struct {
	of    *Segment
	after cursor // behind the record that was found
}

// nearSteps is how many records a lookup may skip behind a near. The consumers of a queue get its
// messages alternately, so the acks of one consumer skip the messages of the others.
const nearSteps = markEvery / 2

// find returns a record of a segment, live or not. It tries both nears before it searches the directory.
func (s *Store) find(x *stored, index uint64, position uint32) (entry, bool) {
	for i := range s.near {
		n := &s.near[i]
		// A near is of no use if it is in another segment, or at the end of this one.
		if n.of != x.Segment || n.after.ordinal == x.count {
			continue
		}
		after := n.after
		e := x.next(&after)
		// Skip records only within the wanted log entry, and only if the wanted position is close.
		for e.index == index && e.position < position && position-e.position <= nearSteps && after.ordinal < x.count {
			e = x.next(&after)
		}
		if e.index == index && e.position == position {
			n.after = after
			return e, true
		}
	}
	e, after, ok := x.directory.find(index, position)
	if ok {
		s.near[s.nextNear] = near{x.Segment, after}
		s.nextNear = 1 - s.nextNear
	}
	return e, ok
}

// findLive returns a record that was not removed.
func (s *Store) findLive(x *stored, index uint64, position uint32) (entry, error) {
	e, ok := s.find(x, index, position)
	if !ok || !x.lives(e.ordinal) {
		return e, fmt.Errorf("body %d-%d: %w", index, position, ErrMissing)
	}
	return e, nil
}

// Add stores the record at entry[offset:offset+length] with the ID (index, position) and
// one reference. Indexes must not descend, and positions within an index must ascend. The
// store keeps the slice, so the caller must not change it. It may append to it between two records.
func (s *Store) Add(index uint64, position uint32, entry []byte, offset, length int) error {
	if offset < 0 || length < 0 || offset+length > len(entry) || uint64(len(entry)) > math.MaxUint32 {
		return fmt.Errorf("body %d-%d: %d+%d outside of %d bytes", index, position, offset, length, len(entry))
	}
	b := s.block(index)
	if b == nil {
		b = &block{gen: s.gen, data: entry}
		s.blocks.Set(index, b)
		s.held += uint64(len(entry))
		s.last, s.lastAt = b, index
	}
	// The caller has appended to the slice since the previous record.
	if len(entry) > len(b.data) {
		s.held += uint64(len(entry) - len(b.data))
		b.data = entry
	}
	if n := len(b.slots); n > 0 && b.slots[n-1].position >= position {
		return fmt.Errorf("body %d-%d: added out of order", index, position)
	}
	b.slots = append(b.slots, slot{position: position, offset: uint32(offset), length: uint32(length)})
	b.live++
	b.liveBytes += uint64(length)
	s.count++
	s.live += uint64(length)
	return nil
}

// Settled tells the store that the entry at index is completely applied. If that entry or an earlier one
// is sparse now, which means that few of its bytes are live, the store copies those and frees the entry.
// Drop does not copy, because mostly the next acks remove the other records too.
func (s *Store) Settled(index uint64) {
	if s.last != nil && s.lastAt == index {
		s.shrink(s.last)
	}
	for _, earlier := range s.sparse {
		s.shrink(s.block(earlier)) // the block is nil if it was freed meanwhile
	}
	s.sparse = s.sparse[:0]
}

// Get returns the body of an ID.
func (s *Store) Get(index uint64, position uint32) (Ref, error) {
	if x := s.segment(index); x != nil {
		e, err := s.findLive(x, index, position)
		if err != nil {
			return Ref{}, err
		}
		return Ref{segment: x.Segment, offset: e.offset, length: e.length}, nil
	}
	return s.peek(index).get(index, position)
}

// Attributes reads the attributes of a body that a queue may need after the publish. It
// never reads a file.
func (s *Store) Attributes(index uint64, position uint32, info *record.Info) error {
	if x := s.segment(index); x != nil {
		e, err := s.findLive(x, index, position)
		if err != nil {
			return err
		}
		if x.standIn == nil {
			return info.PeekAttributes(x.attributesAt(e))
		}
		// The directory of a stand-in has no attributes. It knows only those that other nodes have sent.
		attributes, known := x.standIn.attributes[e.id()]
		if !known {
			return fmt.Errorf("body %v: %w", e.id(), ErrAttributes)
		}
		return info.PeekAttributes(attributes)
	}
	r, err := s.peek(index).get(index, position)
	if err != nil {
		return err
	}
	return info.Peek(r.data)
}

// Retain adds a reference to a body.
func (s *Store) Retain(index uint64, position uint32) error {
	if x := s.segment(index); x != nil {
		e, err := s.findLive(x, index, position)
		if err != nil {
			return err
		}
		s.own(x).retain(&e, 1)
		return nil
	}
	b := s.block(index)
	if b.find(position) < 0 {
		return fmt.Errorf("retain %d-%d: %w", index, position, ErrMissing)
	}
	b.retain(position, 1)
	return nil
}

// Drop removes a reference, and with the last one the body. A Ref that was returned before
// stays valid.
func (s *Store) Drop(index uint64, position uint32) error {
	if x := s.segment(index); x != nil {
		return s.dropStored(x, index, position)
	}
	b := s.block(index)
	i := b.find(position)
	if i < 0 {
		return fmt.Errorf("drop %d-%d: %w", index, position, ErrMissing)
	}
	// A body with several references has an element in b.shared, which counts those after the first. Such a body
	// stays.
	if at, ok := b.share(position); ok {
		if b.shared[at].more--; b.shared[at].more == 0 {
			b.shared = slices.Delete(b.shared, at, at+1)
		}
		return nil
	}
	// This was the last reference. The bytes stay in the block until it is freed or shrunk.
	n, wasSparse := uint64(b.slots[i].length), b.sparse()
	b.slots[i].offset = dead
	b.live--
	b.liveBytes -= n
	s.count--
	s.live -= n
	if b.live == 0 {
		s.free(index, b)
		return nil
	}
	// Note the block only once, for Settled to shrink.
	if b.sparse() && !wasSparse {
		s.sparse = append(s.sparse, index)
	}
	return nil
}

// free removes a block.
func (s *Store) free(index uint64, b *block) {
	s.held -= uint64(len(b.data))
	s.blocks.Delete(index)
	if s.lastAt == index {
		s.last = nil
	}
}

// Frees returns how many bytes Drop would remove from memory: none if the body has other
// references, or is in a file.
func (s *Store) Frees(index uint64, position uint32) uint64 {
	if s.segment(index) != nil {
		return 0
	}
	b := s.peek(index)
	i := b.find(position)
	if i < 0 || b.references(position) > 1 {
		return 0
	}
	return uint64(b.slots[i].length)
}

// Shared reports whether a body has several references.
func (s *Store) Shared(index uint64, position uint32) bool {
	if x := s.segment(index); x != nil {
		e, err := s.findLive(x, index, position)
		return err == nil && x.references(e.ordinal) > 1
	}
	b := s.peek(index)
	return b.find(position) >= 0 && b.references(position) > 1
}

// Each visits the IDs of all bodies in order, with their numbers of references.
func (s *Store) Each(visit func(index uint64, position uint32, references uint64)) {
	// Finish a move that is under way, because its new segment is not in s.segments yet.
	for s.Move(moveAll) {
	}
	s.segments.Scan(func(_ uint64, x *stored) bool {
		x.each(x.marks[0], func(e *entry) bool {
			visit(e.index, e.position, x.references(e.ordinal))
			return true
		})
		return true
	})
	s.blocks.Scan(func(index uint64, b *block) bool {
		for _, slot := range b.slots {
			if slot.offset != dead {
				visit(index, slot.position, b.references(slot.position))
			}
		}
		return true
	})
}

// peek returns the block of an index for reading, or nil if there is none.
func (s *Store) peek(index uint64) *block {
	if s.last != nil && s.lastAt == index {
		return s.last
	}
	b, _ := s.blocks.Get(index)
	return b
}

// block returns the block of an index for a change, or nil if there is none. It first copies a block
// that a View shares.
func (s *Store) block(index uint64) *block {
	b := s.peek(index)
	if b == nil || b.gen == s.gen {
		return b
	}
	b = b.clone(s.gen)
	s.blocks.Set(index, b)
	if s.lastAt == index {
		s.last = b
	}
	return b
}

// shrink copies the live records of a sparse block to a smaller slice. b may be nil.
func (s *Store) shrink(b *block) {
	if b != nil && b.sparse() {
		s.held -= uint64(len(b.data))
		b.compact()
		s.held += uint64(len(b.data))
	}
}

// segment returns the segment that has the bodies of an entry, or nil if they are in memory.
func (s *Store) segment(index uint64) *stored {
	if s.move.has(index) { // the move that is under way has already handed this entry over
		return s.move.to
	}
	if index > s.storedTo {
		return nil
	}
	// The key of a segment is its last entry, so only the first segment from index on can have the entry.
	var found *stored
	s.segments.Ascend(index, func(_ uint64, x *stored) bool {
		found = x
		return false
	})
	return found
}

// own returns a segment for changing its references. It first copies one that a View shares.
func (s *Store) own(x *stored) *stored {
	if x.gen != s.gen { // never the target of a move, because View finishes the move before it raises gen
		x = x.clone(s.gen)
		s.segments.Set(x.last, x)
	}
	return x
}

// dropStored is Drop for a body in a segment.
func (s *Store) dropStored(x *stored, index uint64, position uint32) error {
	e, err := s.findLive(x, index, position)
	if err != nil {
		return err
	}
	x = s.own(x)
	if !x.drop(&e) {
		return nil
	}
	s.count--
	s.live -= uint64(e.length)
	// During a move an empty segment stays, and endMove removes it.
	if x.liveCount == 0 && s.move.to == nil {
		s.removeSegment(x.last)
	}
	return nil
}

// removeSegments removes the segments for which which is true, and counts the stand-ins that remain.
func (s *Store) removeSegments(which func(*stored) bool) {
	var gone []uint64
	s.standIns = 0
	s.segments.Scan(func(last uint64, x *stored) bool {
		if which(x) {
			gone = append(gone, last)
		} else if x.standIn != nil {
			s.standIns++
		}
		return true
	})
	for _, last := range gone {
		s.removeSegment(last)
	}
}

// removeSegment removes the segment with a last entry. It also clears the nears: the file keeps its disk
// space as long as anything points to the segment.
func (s *Store) removeSegment(last uint64) {
	s.segments.Delete(last)
	s.storedTo, _, _ = s.segments.Max()
	s.near = [len(s.near)]near{}
}

// Segments returns the segments that have live bodies.
func (s *Store) Segments() (all []*Segment) {
	s.segments.Scan(func(_ uint64, x *stored) bool {
		all = append(all, x.Segment)
		return true
	})
	if s.move.to != nil {
		all = append(all, s.move.to.Segment)
	}
	return all
}

// StoredTo returns the last entry that has a record in a segment, or 0.
func (s *Store) StoredTo() uint64 { return s.storedTo }

// SegmentAfter returns the first segment that ends behind an entry, or nil.
func (s *Store) SegmentAfter(index uint64) (g *Segment) {
	s.segments.Ascend(index+1, func(_ uint64, x *stored) bool {
		g = x.Segment
		return false
	})
	return g
}

// Len returns the number of bodies.
func (s *Store) Len() uint64 { return s.count }

// Bytes returns the sum of the bodies' lengths.
func (s *Store) Bytes() uint64 { return s.live }

// Held returns how many bytes of records the store keeps in memory.
func (s *Store) Held() uint64 { return s.held }

// blockBytes is about the memory of a block besides its records.
const blockBytes = 160

// Unsaved returns about how much memory Save would free.
func (s *Store) Unsaved() uint64 { return s.held + blockBytes*uint64(s.blocks.Len()) }
