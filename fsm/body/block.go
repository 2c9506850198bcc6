package body

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"sort"
)

// New records are not copied out of their log entry. A block keeps the bytes of one entry, and a slot
// for each record says where it is in them. A record is live until its last reference is dropped. Its
// slot then stays, marked as dead.
//
// One live record would keep the whole entry in memory. So a block is sparse when less than a quarter of
// its bytes are live, and compact then copies the live records to a smaller slice.

// dead is the offset of a removed record.
const dead = math.MaxUint32

// slot locates a record in block.data. A record's ID is the index of its log entry and its position in that entry.
type slot struct {
	position uint32
	offset   uint32
	length   uint32
}

// share counts the references to a record after the first one. Only a record with several references,
// such as a message in several queues, has a share.
type share struct {
	position uint32
	more     uint32
}

// block has the records of one entry. A block of an older generation than the store's is
// shared with a View, and must be copied before a change.
type block struct {
	gen       uint64
	data      []byte  // the entry, or a copy of its live records; never written to
	slots     []slot  // by position
	shared    []share // records with more than one reference, by position
	claimed   []bool  // only during a restore: whether a message has claimed the record, for each of slots
	live      int     // number of live records
	liveBytes uint64
}

func (b *block) clone(gen uint64) *block {
	c := *b
	c.gen = gen
	c.slots = slices.Clone(b.slots)
	c.shared = slices.Clone(b.shared)
	return &c
}

// find returns the index of a live record in slots, or -1.
func (b *block) find(position uint32) int {
	if b == nil { // the entry has no block, so none of its records is live
		return -1
	}
	// Mostly the positions have no gaps, so the index can be calculated. A search is needed only if that slot
	// is another record's. A block always has at least one slot.
	i := int(position - b.slots[0].position)
	if i < 0 || i >= len(b.slots) || b.slots[i].position != position {
		i = sort.Search(len(b.slots), func(i int) bool { return b.slots[i].position >= position })
	}
	if i == len(b.slots) || b.slots[i].position != position || b.slots[i].offset == dead {
		return -1
	}
	return i
}

// share returns the index of a record's further references in shared, or where to insert
// them.
func (b *block) share(position uint32) (i int, ok bool) {
	return slices.BinarySearchFunc(b.shared, position, func(s share, p uint32) int { return cmp.Compare(s.position, p) })
}

// references returns the number of references to a live record.
func (b *block) references(position uint32) uint64 {
	if i, ok := b.share(position); ok {
		return 1 + uint64(b.shared[i].more)
	}
	return 1
}

// retain adds references to a live record.
func (b *block) retain(position uint32, references uint32) {
	i, ok := b.share(position)
	if !ok {
		b.shared = slices.Insert(b.shared, i, share{position: position})
	}
	b.shared[i].more += references
}

func (b *block) get(index uint64, position uint32) (Ref, error) {
	i := b.find(position)
	if i < 0 {
		return Ref{}, fmt.Errorf("get %d-%d: %w", index, position, ErrMissing)
	}
	return Ref{data: b.bytes(b.slots[i]), block: uint32(len(b.data))}, nil
}

func (b *block) bytes(s slot) []byte {
	end := s.offset + s.length
	return b.data[s.offset:end:end] // without spare capacity, so that an append cannot overwrite the next record
}

// sparse reports whether less than 1/liveShare of the bytes are live, so that compact should be called.
func (b *block) sparse() bool { return b.liveBytes*liveShare < uint64(len(b.data)) }

// compact copies the live records, so that the entry can be freed.
func (b *block) compact() {
	data := make([]byte, 0, b.liveBytes)
	slots := make([]slot, 0, b.live)
	for _, s := range b.slots {
		if s.offset == dead {
			continue
		}
		at := len(data)
		data = append(data, b.bytes(s)...)
		slots = append(slots, slot{position: s.position, offset: uint32(at), length: s.length})
	}
	b.data, b.slots = data, slots
}
