package body

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"slices"

	"github.com/ferrymq/ferrymq/transport/record"
)

// Each node cuts its files at other entries, so two nodes share records, but seldom a file. A sender
// therefore plans the files that the receiver will have: those of the receiver that have all live
// records of their range, and new ones for the ranges in between. A record counts as present only if
// the receiver has verified it, and its ID and checksum equal the sender's.
//
// A new file is sent whole, or as a patch. A patch is a sequence of records, of which those with
// the length 0 are taken from a file of the receiver, the base:
//
//	| index uvarint | position uvarint | length uvarint | record |
//
// The index is the difference to the previous record's. The receiver lists the intact records of a
// file in the same way, with a CRC32C u32 in place of length and record.

// Shipment is a file that a receiver needs for a snapshot.
type Shipment struct {
	Name  string
	Size  int64  // of the file
	Sent  int64  // bytes of Content; 0: the receiver has the file
	Patch bool   // Content is a patch
	Base  string // of the patch, or ""

	Content io.Reader
}

// Whole returns the shipment of the whole file.
func (g *Segment) Whole() Shipment {
	return Shipment{Name: g.name, Size: g.size, Sent: g.size, Content: g.Reader()}
}

// theirFile is a file of the receiver.
type theirFile struct {
	name string
	fileName
}

// sortTheirs returns the files with bodies by their first entry, and long ones before short ones.
func sortTheirs(names []string) (files []theirFile) {
	for _, name := range names {
		if n, ok := parseName(name); ok && !IsIndexFile(name) {
			files = append(files, theirFile{name, n})
		}
	}
	slices.SortStableFunc(files, func(a, b theirFile) int { return cmp.Or(cmp.Compare(a.first, b.first), cmp.Compare(b.last, a.last)) })
	return files
}

// Estimate compares the bodies in segments with the names of a receiver's files, and reads no file. It
// returns the files that may have some of the bodies, and the bytes of the bodies that none can have.
func (v *View) Estimate(theirs []string) (useful []string, lacking uint64) {
	files := slices.DeleteFunc(sortTheirs(theirs), func(f theirFile) bool {
		_, needed := v.scan(f.first, f.last).next()
		return !needed
	})
	for _, f := range files {
		useful = append(useful, f.name)
	}
	s := v.scan(0, moveAll)
	for e, ok := s.next(); ok; e, ok = s.next() {
		for len(files) > 0 && files[0].last < e.index {
			files = files[1:]
		}
		if len(files) == 0 || e.index < files[0].first {
			lacking += uint64(e.length)
		}
	}
	return useful, lacking
}

// Plan returns the files with all bodies in segments for a receiver, in order. theirs are the names of
// the receiver's files, and list returns the results of ListIntact for one of them.
func (v *View) Plan(ctx context.Context, theirs []string, list func(name string) ([][]byte, error)) (plan []Shipment, _ error) {
	var planned uint64 // the plan has the entries up to here
	// The receiver may have been ahead of the view. Its later entries come again with the log, and
	// must not be in a file then.
	end, _, _ := v.segments.Max()
	for _, f := range sortTheirs(theirs) {
		from := max(f.first, planned+1)
		if _, needed := v.scan(from, f.last).next(); !needed {
			continue
		}
		lists, err := list(f.name)
		if err != nil {
			return nil, err
		}
		intact, err := readLists(lists)
		if err != nil {
			return nil, fmt.Errorf("list of %s: %w", f.name, err)
		}
		p, has, lacks, err := v.patch(ctx, from, f.last, intact)
		if err != nil {
			return nil, err
		}
		if has == 0 {
			continue
		}
		if p.Base = f.name; lacks == 0 && from == f.first && f.last <= end && intact.whole {
			p = Shipment{Name: f.name}
		}
		if plan, err = v.planNew(ctx, plan, planned+1, from-1); err != nil {
			return nil, err
		}
		plan, planned = append(plan, p), f.last
	}
	return v.planNew(ctx, plan, planned+1, moveAll)
}

// planNew adds the files for a range of entries of which the receiver has nothing.
func (v *View) planNew(ctx context.Context, plan []Shipment, from, until uint64) ([]Shipment, error) {
	for _, x := range v.overlapping(from, until) {
		if x.first >= from && x.last <= until && x.Damage() == nil && x.waste() <= x.kept()/8 {
			plan = append(plan, x.Whole())
			continue
		}
		p, _, lacks, err := v.patch(ctx, max(from, x.first), min(until, x.last), listing{})
		if err != nil {
			return nil, err
		}
		if lacks > 0 {
			plan = append(plan, p)
		}
	}
	return plan, nil
}

// patch reads the live records of a range, and returns the patch for a receiver that has the listed
// ones. It also counts the records that the receiver has and lacks.
func (v *View) patch(ctx context.Context, from, until uint64, theirs listing) (p Shipment, has, lacks int, _ error) {
	w, err := newSegmentWriter(io.Discard, segmentMagic)
	if err = cmp.Or(err, ctx.Err()); err != nil {
		return p, 0, 0, err
	}
	var present []bool
	var encoder patchEncoder
	s := v.scan(from, until)
	for e, ok := s.next(); ok; e, ok = s.next() {
		data, err := s.load(&e)
		if err == nil {
			err = w.add(e.index, e.position, data)
		}
		if err != nil {
			return p, 0, 0, err
		}
		found := theirs.has(e.id(), binary.BigEndian.Uint32(w.sum[:]))
		if present = append(present, found); found {
			has, data = has+1, nil
		}
		p.Sent += int64(len(encoder.head(e.id(), len(data))) + len(data))
	}
	if len(present) == 0 {
		return p, 0, 0, nil
	}
	g, err := w.finish()
	if err != nil {
		return p, 0, 0, err
	}
	p.Name, p.Size, p.Patch, p.Content = g.name, g.size, true, patchReader(v.scan(from, until), present)
	return p, has, len(present) - has, nil
}

// patchEncoder encodes the IDs of a patch or a list.
type patchEncoder struct {
	index uint64
	b     []byte
}

func (p *patchEncoder) id(dst []byte, id ID) []byte {
	dst = binary.AppendUvarint(binary.AppendUvarint(dst, id.Index-p.index), uint64(id.Position))
	p.index = id.Index
	return dst
}

// head returns the bytes before a record. They are valid until the next call.
func (p *patchEncoder) head(id ID, length int) []byte {
	p.b = binary.AppendUvarint(p.id(p.b[:0], id), uint64(length))
	return p.b
}

// patchReader returns a patch with the records of a scan, except those that are present.
func patchReader(s *scan, present []bool) io.Reader {
	var encoder patchEncoder
	return &pieces{next: func() (_ [][]byte, err error) {
		e, ok := s.next()
		if !ok {
			s = &scan{} // frees its buffers while the other files are sent
			return nil, io.EOF
		}
		var data []byte
		if !present[0] {
			if data, err = s.load(&e); err != nil {
				return nil, err
			}
		}
		present = present[1:]
		return [][]byte{encoder.head(e.id(), len(data)), data}, nil
	}}
}

var errPatch = errors.New("invalid list of records")

// readID reads the ID that follows another one.
func readID(in io.ByteReader, before ID) (ID, error) {
	index, err := binary.ReadUvarint(in)
	if err != nil {
		return ID{}, err
	}
	position, err := binary.ReadUvarint(in)
	id := ID{before.Index + index, uint32(position)}
	if err != nil || index >= moveAll || id.Index >= moveAll || uint64(id.Position) != position || id.Index == 0 || id.Compare(before) <= 0 {
		return id, fmt.Errorf("%w: after %v", errPatch, before)
	}
	return id, nil
}

// ApplyPatch writes the file that a patch describes. It gives the file its name only if the content
// is that of the name.
func ApplyPatch(files Files, patch io.Reader, name, base string) error {
	var old *Segment
	var err error
	if base != "" {
		if old, err = OpenDamaged(files, base); err != nil {
			return err
		}
		old.mender = nil // it may not belong to the state
	}
	in, ahead := bufio.NewReader(patch), newReadAhead()
	_, err = writeSegment(files, segmentMagic, name, func(w *segmentWriter) error {
		var buffer []byte
		for id := (ID{}); ; {
			if id, err = readID(in, id); errors.Is(err, io.EOF) {
				return nil
			} else if err != nil {
				return err
			}
			length, err := binary.ReadUvarint(in)
			if err != nil || length > record.Max || length == 0 && old == nil {
				return fmt.Errorf("%w: length of %v", errPatch, id)
			}
			buffer = slices.Grow(buffer[:0], int(length))[:length]
			data := buffer
			if length > 0 {
				_, err = io.ReadFull(in, data)
			} else if e, _, ok := old.find(id.Index, id.Position); ok {
				data, err = old.loadOwn(ahead, e.offset, e.length)
			} else {
				err = fmt.Errorf("body %v is not in %s: %w", id, base, ErrMissing)
			}
			if err == nil {
				err = w.add(id.Index, id.Position, data)
			}
			if err != nil {
				return err
			}
		}
	})
	return err
}

// Limits of one call of ListIntact.
const (
	listRecordsMax = 1 << 17
	listReadMax    = 16 << 20
)

// ListIntact reads records of a file, beginning with the number first, and lists those that are intact.
// next is the first number for the next call, or 0 at the end of the file. A list begins with a
// byte, which is 1 if it has found no damage.
func ListIntact(files Files, name string, first uint32) (list []byte, next uint32, _ error) {
	g, err := OpenDamaged(files, name)
	if errors.Is(err, ErrSegment) || err == nil && (g.standIn != nil || first >= g.count) {
		return []byte{0}, 0, nil
	}
	if err != nil {
		return nil, 0, err
	}
	g.mender = nil // it may not belong to the state
	list = []byte{0}
	var encoder patchEncoder
	ahead, c := newReadAhead(), g.cursorAt(first)
	for begin := c.end; c.ordinal < g.count && c.ordinal-first < listRecordsMax && c.end-begin < listReadMax; {
		e := g.next(&c)
		data, err := g.loadOwn(ahead, e.offset, e.length)
		if err == nil {
			list = binary.BigEndian.AppendUint32(encoder.id(list, e.id()), crc32.Checksum(data, castagnoli))
		} else if !errors.Is(err, ErrSegment) {
			return nil, 0, err
		}
	}
	if g.Damage() == nil {
		list[0] = 1
	}
	return list, c.ordinal % g.count, nil
}

// listing has the intact records of a file of the receiver.
type listing struct {
	records []listed
	whole   bool // the file has no damage
}

type listed struct {
	ID
	sum uint32
}

func readLists(lists [][]byte) (l listing, _ error) {
	l.whole = true
	for _, list := range lists {
		if len(list) == 0 {
			return l, errPatch
		}
		l.whole = l.whole && list[0] == 1
		in := bytes.NewReader(list[1:])
		for id := (ID{}); in.Len() > 0; {
			var err error
			var sum [sumBytes]byte
			if id, err = readID(in, id); err == nil {
				_, err = io.ReadFull(in, sum[:])
			}
			if err != nil {
				return l, fmt.Errorf("%w: after %v", errPatch, id)
			}
			l.records = append(l.records, listed{id, binary.BigEndian.Uint32(sum[:])})
		}
	}
	return l, nil
}

// has reports whether a record is listed. The IDs of the calls must ascend.
func (l *listing) has(id ID, sum uint32) bool {
	for len(l.records) > 0 && l.records[0].Compare(id) < 0 {
		l.records = l.records[1:]
	}
	return len(l.records) > 0 && l.records[0] == listed{id, sum}
}
