package body

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"io"
)

// scan reads the live records of a range of log entries from segments, in order. next moves to a
// record by the directory alone, and load reads it. If a record is damaged, load gets it from other
// nodes, together with some of the following ones.
type scan struct {
	segments    []*stored // the first one is being read
	from, until uint64    // indexes of the first and the last log entry of the range
	at          cursor    // behind the record that next has returned; zero at the start of a segment

	ahead   readAhead     // the scan's own cache of file parts, apart from that of deliveries
	fetched map[ID][]byte // following records that other nodes sent with the last damaged one
	batch   int           // how many following records are requested with the next damaged one
}

// fetchMax is the number of records that are requested from other nodes at once.
const fetchMax = 4096

func newScan(segments []*stored, from, until uint64) *scan {
	return &scan{segments: segments, from: from, until: until, ahead: newReadAhead()}
}

// overlapping returns the segments that have entries of a range.
func (v *View) overlapping(from, until uint64) (all []*stored) {
	v.segments.Ascend(from, func(_ uint64, x *stored) bool {
		if x.first <= until {
			all = append(all, x)
		}
		return x.last < until // segments are in order and do not overlap, so later ones are behind the range
	})
	return all
}

func (v *View) scan(from, until uint64) *scan {
	return newScan(v.overlapping(from, until), from, until)
}

// next returns the directory entry of the next live record, without reading the record. Afterwards
// segments[0] is the segment that has it. ok is false at the end of the range.
func (s *scan) next() (e entry, ok bool) {
	for ; len(s.segments) > 0; s.segments, s.at = s.segments[1:], (cursor{}) {
		x := s.segments[0]
		if s.at.ordinal == 0 {
			s.at = x.marks[0] // the cursor before the first record, which unlike the zero cursor has its file offset
		}
		s.at = x.each(s.at, func(e *entry) bool { return e.index < s.from }) // skips dead records, and those before the range
		if s.at.ordinal < x.count {
			e = x.next(&s.at)
			return e, e.index <= s.until
		}
	}
	return e, false
}

// load returns the verified bytes of the record that next has returned.
func (s *scan) load(e *entry) ([]byte, error) {
	x := s.segments[0]
	// The record may have come with an earlier damaged one. fits is false for nil and for a wrong length.
	if data := s.fetched[e.id()]; x.fits(e, data) {
		return data, nil
	}
	data, err := x.loadOwn(s.ahead, e.offset, e.length) // from this node's file
	if err == nil {
		return data, nil
	}
	// Damage mostly hits one record or a whole file. So the first request is for one record, and each
	// further request is twice as large, up to fetchMax.
	var more []ID
	x.each(s.at, func(e *entry) bool {
		if len(more) < s.batch {
			more = append(more, e.id())
		}
		return len(more) < s.batch
	})
	s.batch = min(2*s.batch+1, fetchMax-1) // 0, 1, 3, 7: with the damaged record itself, that is 1, 2, 4, 8
	records, err := x.fetch(e, err, more)
	if err != nil {
		return nil, err
	}
	// records[0] is the record of e. The others belong to the IDs in more, in the same order.
	s.fetched = make(map[ID][]byte, len(records))
	for i, data := range records[1:] {
		s.fetched[more[i]] = data
	}
	return records[0], nil
}

// pieces is an io.Reader of the slices that the function next returns, call after call. next returns
// io.EOF at the end, with or without last slices.
type pieces struct {
	next func() ([][]byte, error)
	rest [][]byte // slices that are not completely read yet
	err  error    // of the last call of next; Read returns it when rest is used up
}

func (r *pieces) Read(p []byte) (n int, _ error) {
	for n < len(p) {
		if len(r.rest) == 0 {
			if r.err != nil {
				return n, r.err
			}
			r.rest, r.err = r.next()
			continue
		}
		k := copy(p[n:], r.rest[0])
		n, r.rest[0] = n+k, r.rest[0][k:]
		if len(r.rest[0]) == 0 {
			r.rest[0], r.rest = nil, r.rest[1:] // an empty slice would keep its record in memory
		}
	}
	return n, nil
}

// Reader returns a reader of the file as it was written, so that a copy does not inherit damage on this
// node's disk. The directory comes from memory, each record is verified, and damaged records come from
// other nodes.
func (g *Segment) Reader() io.Reader {
	return g.reader(func() *stored { return allLive(g) }, func() *Segment { return g })
}

// reader returns a reader of a file that has the live records of from, and the tail of as. It calls both only
// when it needs them.
func (g *Segment) reader(from func() *stored, as func() *Segment) io.Reader {
	var s *scan // made with the first read, because a transfer has the readers of all files
	var sum [sumBytes]byte
	var two [2][]byte // checksum and record; used again for each record
	// The first call returns the head, each further call one record, and the last call the tail of the file.
	return &pieces{next: func() ([][]byte, error) {
		switch {
		case g.standIn != nil: // the file's directory is lost, so its bytes cannot be reproduced
			return nil, fmt.Errorf("copy of a file that is not repaired yet: %w", g.Damage())
		case s == nil:
			s = newScan([]*stored{from()}, 0, AllEntries)
			return [][]byte{appendHead(nil, g.magic)}, nil
		}
		e, ok := s.next()
		if !ok {
			s = &scan{} // frees the buffers of the scan
			return as().tail(), io.EOF
		}
		data, err := s.load(&e)
		if err != nil {
			return nil, err
		}
		binary.BigEndian.PutUint32(sum[:], crc32.Checksum(data, castagnoli))
		two = [2][]byte{sum[:], data}
		return two[:], nil
	}}
}
