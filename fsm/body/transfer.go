package body

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"slices"
)

// A follower that is far behind gets a snapshot, and needs the files with its bodies. It often has most
// of the records already, and these should not be sent again. But each node cuts its files at other log
// entries, so two nodes share records, but seldom a file. Only live records are needed: those that were not
// removed from the store. A file keeps removed records until it is written again.
//
// The sender therefore plans the files that the receiver will have. Each is a Shipment:
//
//   - A file of the receiver that is intact and has all live records of its range stays as it is.
//   - If a file of the receiver has only some of them, it becomes the base of a patch (patch.go).
//   - The ranges in between get new files: a file of the sender as it is, or a patch without a base.
//
// For example, the snapshot needs the entries 1 to 300, and the receiver has an intact file with 101 to
// 200. The plan is then: new files for 1 to 100, the receiver's file, new files for 201 to 300.
//
// A record counts as present only if the receiver has verified it, and its ID and checksum equal the
// sender's. ListIntact lists such records of a file like this, with the index as in a patch:
//
//	| index uvarint | position uvarint | CRC32C u32 |
//
// A record that no node can send does not keep the receiver from following. It is sent as lost, and the
// receiver's file is damaged there until it is repaired. A sender may leave out the records after some
// entry (through) in the same way, if the receiver has no disk space for them yet.

// AllEntries makes Estimate and Plan leave out no record.
const AllEntries = 1 << 62

// Shipment is a file that a receiver needs for a snapshot.
type Shipment struct {
	Name  string
	Size  int64  // of the file
	Sent  int64  // bytes of Content; 0: the receiver has the file
	Patch bool   // Content is a patch
	Base  string // of the patch, or ""
	Lost  bool   // it lacks records that no node could send. Without Content, it lacks all, and there is no file

	Content io.Reader
}

// Whole returns the shipment of the whole file.
func (g *Segment) Whole() Shipment {
	return Shipment{Name: g.name, Size: g.size, Sent: g.size, Content: g.Reader()}
}

// theirFile is a file of the receiver.
type theirFile struct {
	name     string
	fileName // its first and last entry, from the name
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

// Estimate compares the bodies in segments with the names of a receiver's files, and reads no file.
// useful has the receiver's files whose range of entries has a live body. lacking is the bytes of the
// bodies up to the entry through that are in the range of none of these files.
func (v *View) Estimate(theirs []string, through uint64) (useful []string, lacking uint64) {
	files := slices.DeleteFunc(sortTheirs(theirs), func(f theirFile) bool {
		_, needed := v.scan(f.first, f.last).next()
		return !needed
	})
	for _, f := range files {
		useful = append(useful, f.name)
	}
	s := v.scan(0, through)
	for e, ok := s.next(); ok; e, ok = s.next() {
		// Records and files are both in order, so a file that ends before this record is needed no more.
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
// the receiver's files, and list returns the results of ListIntact for one of them. New files with entries
// after through are left out.
//
// verified has the receiver's files that the plan for this view, or for an earlier one of the same log, has left
// as they are. A range of entries only loses records, so they still have all, and neither side reads them again.
func (v *View) Plan(ctx context.Context, theirs []string, verified map[string]bool, through uint64, list func(name string) ([][]byte, error)) (plan []Shipment, err error) {
	var planned uint64 // the plan has the entries up to here
	// The receiver may have been ahead of the view. Its later entries come again with the log, and
	// must not be in a file then.
	end, _, _ := v.segments.Max() // the last entry that the view has in a file
	for _, f := range sortTheirs(theirs) {
		from := max(f.first, planned+1) // the receiver's files may overlap, but those of the plan must not
		if _, needed := v.scan(from, f.last).next(); !needed {
			continue
		}
		// The file can stay if it fits, lacks no record and has no damage. It fits if it overlaps no planned file,
		// and has no entry behind the view's segments.
		p, fits := Shipment{Name: f.name}, from == f.first && f.last <= end
		if !fits || !verified[f.name] {
			lists, err := list(f.name)
			if err != nil {
				return nil, err
			}
			intact, err := readLists(lists)
			if err != nil {
				return nil, fmt.Errorf("list of %s: %w", f.name, err)
			}
			// has counts the live records that the receiver's file has, and lacks those that must be sent.
			patch, has, lacks, err := v.patch(ctx, from, f.last, intact)
			if err != nil {
				return nil, err
			}
			if has == 0 { // the file is of no use, and a later planNew covers its range
				continue
			}
			if !fits || lacks > 0 || !intact.whole {
				p = patch
				p.Base = f.name
			}
		}
		// Fill the gap before this file first, so that the plan stays in order.
		if plan, err = v.planNew(ctx, plan, planned+1, from-1, through); err != nil {
			return nil, err
		}
		plan, planned = append(plan, p), f.last
	}
	return v.planNew(ctx, plan, planned+1, AllEntries, through)
}

// planNew adds the files for the entries from..until, of which the receiver has nothing. Entries after
// through get only the name of a stand-in, and no content. A stand-in takes the place of a missing file
// until its records are fetched from other nodes (salvage.go).
func (v *View) planNew(ctx context.Context, plan []Shipment, from, until, through uint64) ([]Shipment, error) {
	var leftOut []Shipment
	for _, x := range v.overlapping(max(from, through+1), until) {
		if first, last := max(from, through+1, x.first), min(until, x.last); first <= last {
			leftOut = append(leftOut, Shipment{Name: standInName(first, last), Lost: true})
		}
	}
	until = min(until, through)
	for _, x := range v.overlapping(from, until) {
		insideRange := x.first >= from && x.last <= until
		// A file is sent as it is only if its waste, the bytes of removed bodies, is at most an eighth of the
		// rest. Otherwise a patch without a base (the empty listing) sends only the live records.
		if insideRange && x.Damage() == nil && x.waste() <= x.kept()/8 {
			plan = append(plan, x.Whole())
			continue
		}
		p, _, lacks, err := v.patch(ctx, max(from, x.first), min(until, x.last), listing{})
		// If this node has only a stand-in and no other node has a record, the receiver gets a stand-in
		// too. lacks becomes 1 so that the shipment is added below.
		if lost := (*LostError)(nil); errors.As(err, &lost) && x.standIn != nil {
			p, lacks, err = Shipment{Name: standInName(max(from, x.first), min(until, x.last)), Lost: true}, 1, nil
		}
		if err != nil {
			return nil, err
		}
		if lacks > 0 { // 0: this part of the segment has no live record
			plan = append(plan, p)
		}
	}
	return append(plan, leftOut...), nil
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
	// The file is unreadable, has lost its directory, or has no such record. The list is then empty, and its first
	// byte reports damage.
	if errors.Is(err, ErrSegment) || (err == nil && (g.standIn != nil || first >= g.count)) {
		return []byte{0}, 0, nil
	}
	if err != nil {
		return nil, 0, err
	}
	g.repairer = nil // the file might not belong to the state, so its damage must not start a repair
	list = []byte{0} // becomes 1 below if no damage was found
	var encoder patchEncoder
	ahead, c := newReadAhead(), g.cursorAt(first)
	// c.ordinal is the number of the next record, and c.end its offset in the file. A damaged record is left out
	// of the list.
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
	return list, c.ordinal % g.count, nil // the remainder is 0 behind the last record
}

// listing has the intact records of a file of the receiver.
type listing struct {
	records []listed
	whole   bool // the file has no damage
}

// listed is a record that the receiver has verified, with its checksum.
type listed struct {
	ID
	sum uint32
}

// readLists decodes and joins the results of all calls of ListIntact for one file.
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
			if id, err = readID(in, id); err == nil { // an index is encoded relative to the previous ID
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

// sum returns the checksum of a record, if it is listed. The IDs of the calls must ascend.
func (l *listing) sum(id ID) (_ uint32, listed bool) {
	for len(l.records) > 0 && l.records[0].Compare(id) < 0 {
		l.records = l.records[1:]
	}
	if len(l.records) == 0 || l.records[0].ID != id {
		return 0, false
	}
	return l.records[0].sum, true
}
