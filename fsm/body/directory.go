package body

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/maphash"
	"math"
	"sort"
)

// directory finds a record in the file of a segment by its ID, which is the index of its log entry and
// its position there. It stays in memory, so it must be small. data has about four bytes for each
// record, in the order of their IDs:
//
//	| index uvarint | position uvarint | length and bit uvarint | attributes uvarint |
//
// The index is the difference to the previous record's. The position is a difference too if the index is
// the same. For example, the IDs 7-0, 7-1 and 9-4 are stored as (7, 0), (0, 1) and (2, 4). Offsets in
// the file are not stored: they are the sum of the lengths and checksums before.
//
// So data can only be decoded in order, with a cursor. To keep lookups fast, marks has a ready cursor
// before every 32nd record. find searches the marks, and decodes from the nearest one.
//
// The third field is the length times two. Its lowest bit is 1 if the record has attributes that a queue
// may need again, such as its priority (see ruled). The last field is only there with this bit. It is an
// offset in attributes, which has each distinct set of attributes only once:
//
//	| length uvarint | attributes as in a record |
type directory struct {
	count      uint32
	bytes      uint64 // of all records
	data       []byte
	attributes []byte
	marks      []cursor // before every markEvery-th record
}

const markEvery = 32

// Memory returns the size of the directory, without its marks.
func (d *directory) Memory() uint64 { return uint64(len(d.data) + len(d.attributes)) }

// cursor is a position between two records.
type cursor struct {
	index    uint64 // of the record before it
	end      uint64 // of the record before it, in the file
	position uint32 // of the record before it
	ordinal  uint32 // number of records before it
	at       uint32 // in data
}

// entry is a record in a directory, decoded. It is not an entry of the log: index names that.
type entry struct {
	index      uint64
	offset     uint64 // of its checksum in the file
	position   uint32
	ordinal    uint32 // number of records before it
	length     uint32
	attributes uint32 // offset of its attributes, plus 1; 0: none
}

func (e *entry) id() ID { return ID{e.index, e.position} }

// next returns the record after the cursor, and moves the cursor behind it.
func (d *directory) next(c *cursor) (e entry) {
	b := d.data[c.at:]
	index, n := binary.Uvarint(b)
	position, k := binary.Uvarint(b[n:])
	n += k
	length, k := binary.Uvarint(b[n:])
	n += k
	if length&1 != 0 { // the record has attributes
		at, k := binary.Uvarint(b[n:])
		n += k
		e.attributes = uint32(at) + 1
	}
	if index == 0 { // the same log entry as before, so the position is a difference
		position += uint64(c.position)
	}
	e.index, e.position, e.length = c.index+index, uint32(position), uint32(length>>1)
	e.offset, e.ordinal = c.end, c.ordinal
	*c = cursor{index: e.index, end: e.offset + sumBytes + uint64(e.length), position: e.position, ordinal: c.ordinal + 1, at: c.at + uint32(n)}
	return e
}

// find returns the record with an ID, and the cursor behind it.
func (d *directory) find(index uint64, position uint32) (e entry, after cursor, ok bool) {
	// A mark has the ID of the record before it. Mark i is the first that is behind the wanted record, so
	// decoding begins at mark i-1.
	i := sort.Search(len(d.marks), func(i int) bool {
		m := &d.marks[i]
		return m.index > index || (m.index == index && m.position >= position)
	})
	if i == 0 { // the first mark is before the first record, whose ID is above 0-0
		return e, after, false
	}
	for c := d.marks[i-1]; c.ordinal < d.count; {
		e = d.next(&c)
		if e.index > index || (e.index == index && e.position >= position) {
			return e, c, e.index == index && e.position == position
		}
	}
	return e, after, false
}

// entryAt returns the record at an offset in the file.
func (d *directory) entryAt(offset uint64) (e entry) {
	i := sort.Search(len(d.marks), func(i int) bool { return d.marks[i].end > offset })
	// Log indexes begin at 1, so e.index is 0 only before the first record is decoded.
	for c := d.marks[i-1]; c.ordinal < d.count && (e.index == 0 || e.offset < offset); {
		e = d.next(&c)
	}
	return e
}

// attributesAt returns the attributes of a record.
func (d *directory) attributesAt(e entry) []byte {
	if e.attributes == 0 {
		return nil
	}
	b := d.attributes[e.attributes-1:]
	length, n := binary.Uvarint(b)
	return b[n : n+int(length)]
}

// directoryWriter makes a directory.
type directoryWriter struct {
	directory
	end cursor // behind the last record that was added
	// seen is a hash table of the offsets in attributes, plus 1. It is at most half full. A map would take ten times
	// the memory, and in a history each of a million records may have its own group.
	seen []uint32
	sets int
}

// newDirectoryWriter returns a writer for a file, whose first record follows its head.
func newDirectoryWriter() directoryWriter { return directoryWriter{end: cursor{end: segmentHead}} }

// add appends a record. IDs must ascend.
func (w *directoryWriter) add(index uint64, position uint32, length int, attributes []byte) {
	if w.count%markEvery == 0 {
		w.marks = append(w.marks, w.end)
	}
	p := uint64(position)
	if index == w.end.index {
		p -= uint64(w.end.position)
	}
	w.data = binary.AppendUvarint(w.data, index-w.end.index)
	w.data = binary.AppendUvarint(w.data, p)
	if len(attributes) == 0 {
		w.data = binary.AppendUvarint(w.data, uint64(length)<<1)
	} else {
		w.data = binary.AppendUvarint(w.data, uint64(length)<<1|1)
		w.data = binary.AppendUvarint(w.data, uint64(w.offsetOf(attributes)))
	}
	w.count++
	w.bytes += uint64(length)
	w.end = cursor{index: index, end: w.end.end + sumBytes + uint64(length), position: position, ordinal: w.count, at: uint32(len(w.data))}
}

// offsetOf returns where a set of attributes is in directory.attributes. It adds the set if it is new.
func (w *directoryWriter) offsetOf(attributes []byte) uint32 {
	if 2*w.sets >= len(w.seen) {
		w.growSeen()
	}
	slot := w.slotOf(attributes)
	if *slot == 0 {
		*slot = uint32(len(w.attributes)) + 1
		w.sets++
		w.attributes = binary.AppendUvarint(w.attributes, uint64(len(attributes)))
		w.attributes = append(w.attributes, attributes...)
	}
	return *slot - 1
}

// seenSeed decides only the order of directoryWriter.seen, and nothing in a file.
var seenSeed = maphash.MakeSeed()

// slotOf returns the slot of seen that has a set of attributes, or the empty one that would get it.
func (w *directoryWriter) slotOf(attributes []byte) *uint32 {
	mask := uint64(len(w.seen) - 1)
	for i := maphash.Bytes(seenSeed, attributes); ; i++ {
		slot := &w.seen[i&mask]
		if *slot == 0 || bytes.Equal(w.attributesAt(entry{attributes: *slot}), attributes) {
			return slot
		}
	}
}

// growSeen doubles seen, whose length is a power of two.
func (w *directoryWriter) growSeen() {
	old := w.seen
	w.seen = make([]uint32, max(16, 2*len(old)))
	for _, at := range old {
		if at != 0 {
			*w.slotOf(w.attributesAt(entry{attributes: at})) = at
		}
	}
}

var errDirectory = errors.New("invalid directory")

// readDirectory checks a directory, whose records begin at from in the file, and makes its
// marks.
func readDirectory(data, attributes []byte, count uint32, from uint64) (*directory, error) {
	d := &directory{data: data, attributes: attributes}
	c := cursor{end: from}
	fault := func(what string) error {
		return fmt.Errorf("%w: record %d of %d: %s", errDirectory, c.ordinal, count, what)
	}
	for c.ordinal < count {
		b := data[c.at:]
		// next trusts its bytes. So the four fields are first decoded and checked here.
		var fields [4]uint64
		for i := range fields {
			if i == 3 && fields[2]&1 == 0 { // the record has no attributes
				break
			}
			v, n := binary.Uvarint(b)
			if n <= 0 {
				return nil, fault("it is cut off")
			}
			fields[i], b = v, b[n:]
		}
		index, position, length, at := fields[0], fields[1], fields[2]>>1, fields[3]
		sameEntry := index == 0 // then position is a difference, and there must be a record before this one
		notAscending := sameEntry && (c.ordinal == 0 || position == 0)
		overflows := index > math.MaxUint64-c.index || position > math.MaxUint32 ||
			(sameEntry && position+uint64(c.position) > math.MaxUint32)
		switch {
		case notAscending || overflows:
			return nil, fault("its ID is out of order")
		case length > math.MaxUint32 || c.end+length+sumBytes < c.end: // the second test finds an overflow
			return nil, fault("its length is invalid")
		case fields[2]&1 != 0 && !attributesGood(attributes, at):
			return nil, fault("its attributes are missing")
		}
		if c.ordinal%markEvery == 0 {
			d.marks = append(d.marks, c)
		}
		d.bytes += length
		d.next(&c)
		d.count++
	}
	if int(c.at) != len(data) {
		return nil, fault("bytes are left")
	}
	return d, nil
}

// attributesGood reports whether a length and as many bytes are at the offset at.
func attributesGood(attributes []byte, at uint64) bool {
	if at >= uint64(len(attributes)) {
		return false
	}
	length, n := binary.Uvarint(attributes[at:])
	return n > 0 && length <= uint64(len(attributes))-at-uint64(n)
}
