package body

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"

	"github.com/ferrymq/ferrymq/internal/sys/shortage"
)

// A disk may damage a file long after it was written. This file notices such damage and works around it:
//
//   - Every record that is read is verified by its checksum (loadOwn). "Own" means from this node's
//     file.
//   - A segment remembers its first damage, and reports it once to the Repairer, so that the file is
//     written again.
//   - Until then a damaged record is fetched from other nodes by its ID (fetch). If none has it, the
//     result is a LostError.
//   - An error that says nothing about the content, such as too many open files, is not damage.
//   - If a file is missing or its directory is lost, a stand-in takes the place of the segment (salvage.go). It
//     knows the IDs of the records, but must fetch all of them.
//
// Check, CheckDirectory and Unreadable look for damage before a delivery meets it. Store.Copy and Finder
// are the other side of fetch: they find this node's record for another node.

// ErrSegment means that a segment is damaged or missing. It never means that the process lacks
// memory, open files or rights.
var ErrSegment = errors.New("damaged segment")

// asDamage wraps an error of a file in ErrSegment, unless it says nothing about the file's content.
func asDamage(err error) error {
	if errors.Is(err, ErrSegment) || shortage.Is(err) || errors.Is(err, fs.ErrPermission) || errors.Is(err, fs.ErrClosed) {
		return err
	}
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%w: the file is missing", ErrSegment)
	}
	return fmt.Errorf("%w: %w", ErrSegment, err)
}

// Repairer is implemented by Files that can get records from other nodes.
type Repairer interface {
	// Fetch returns the records of the first IDs, with nil for those that it did not get. It returns
	// an error if it did not get the first one.
	Fetch(ids []ID) ([][]byte, error)
	// Damaged is called when a segment is found damaged for the first time. It must return at once.
	Damaged(g *Segment)
}

// useRepairer lets a segment get damaged records from other nodes, if files is a Repairer. An index file
// gets no repairer, because its IDs are not those of messages.
func (g *Segment) useRepairer(files Files) {
	if g.magic == segmentMagic {
		g.repairer, _ = files.(Repairer)
	}
}

// LostError means that a record can be read neither here nor on another node.
type LostError struct {
	ID    ID
	Own   error // why the record cannot be read here
	Other error // why it did not come from another node; nil: there is none
}

func (e *LostError) Error() string {
	if e.Other == nil {
		return fmt.Sprintf("body %v: %v", e.ID, e.Own)
	}
	return fmt.Sprintf("body %v: %v; other nodes: %v", e.ID, e.Own, e.Other)
}

func (e *LostError) Unwrap() error { return e.Own }

// Damage returns the first damage that was found in the file, or nil.
func (g *Segment) Damage() error {
	if err := g.damage.Load(); err != nil {
		return *err
	}
	return nil
}

// found returns err unchanged. If err is the first damage of the segment, found remembers it and tells
// the repairer.
func (g *Segment) found(err error) error {
	if errors.Is(err, ErrSegment) && g.damage.CompareAndSwap(nil, &err) && g.repairer != nil {
		g.repairer.Damaged(g)
	}
	return err
}

// loadOwn reads a record from the file, and verifies its checksum. offset is that of the checksum, and length
// that of the record alone. If ahead does not supply the bytes, loadOwn reads them directly.
func (g *Segment) loadOwn(ahead readAhead, offset uint64, length uint32) ([]byte, error) {
	if g.standIn != nil { // a stand-in does not know where its records are (salvage.go)
		return nil, g.Damage()
	}
	b := ahead.read(g, offset, int(sumBytes+length)) // in the file, each record follows its checksum
	if b == nil {
		b = make([]byte, sumBytes+length)
		if err := g.read(b, int64(offset)); err != nil {
			return nil, g.found(fmt.Errorf("segment %s: %w", g.name, err))
		}
	}
	data := b[sumBytes:]
	if crc32.Checksum(data, castagnoli) != binary.BigEndian.Uint32(b) {
		return nil, g.found(fmt.Errorf("%w %s: wrong checksum of the record at %d", ErrSegment, g.name, offset))
	}
	return data, nil
}

// fetch gets the record e from other nodes, and in the same request the records with the IDs more. own
// is the error with which reading e has failed here. The first result is the record of e.
func (g *Segment) fetch(e *entry, own error, more []ID) ([][]byte, error) {
	if g.repairer == nil {
		return nil, &LostError{ID: e.id(), Own: own}
	}
	records, err := g.repairer.Fetch(append([]ID{e.id()}, more...))
	if err == nil && !g.fits(e, records[0]) {
		err = fmt.Errorf("their record has %d bytes, not %d", len(records[0]), e.length)
	}
	if err != nil {
		return nil, &LostError{ID: e.id(), Own: own, Other: err}
	}
	return records, nil
}

// fits reports whether a record from another node has the length of e. A stand-in (salvage.go) only
// guesses lengths, so it accepts any record.
func (g *Segment) fits(e *entry, data []byte) bool {
	return data != nil && (g.standIn != nil || len(data) == int(e.length))
}

// checkAhead is how much of a file Check drops from the page cache at a time. Check must read from the
// disk, because a cached copy would hide damage. It drops only a little ahead of its reads, which bring
// that part back. So deliveries find nearly all of the file cached. The value is a multiple of the
// largest page size.
const checkAhead = 2 << 20

// DropCache makes the next reads of the file go to the disk, whose damage a cached copy would hide.
func (g *Segment) DropCache() { g.dropCache(0, g.size) }

func (g *Segment) dropCache(from, bytes int64) {
	if f, ok := g.file.(Cached); ok && bytes > 0 {
		f.DropCache(from, bytes)
	}
}

// Check reads all records from the disk and calls visit for each one, with an error if the record cannot be
// read or has a wrong checksum. It stops when visit returns false.
func (g *Segment) Check(visit func(id ID, length int, err error) bool) {
	ahead, dropped := newReadAhead(), int64(0)
	for c := g.marks[0]; c.ordinal < g.count; { // marks[0] is the directory's cursor before the first record
		e := g.next(&c)
		// dropped is the offset up to which the cache was dropped. It stays checkAhead in front of the reads.
		for ; dropped < int64(e.offset)+int64(e.length)+checkAhead; dropped += checkAhead {
			g.dropCache(dropped, checkAhead)
		}
		_, err := g.loadOwn(ahead, e.offset, e.length)
		if !visit(e.id(), int(e.length), err) {
			return
		}
	}
	g.dropCache(dropped, g.size-dropped) // so that the next CheckDirectory reads from the disk too
}

// CheckDirectory reads the directory from the file again, and returns an error if the next start could
// not do so.
func (g *Segment) CheckDirectory(files Files) error {
	_, err := OpenSegment(files, g.name)
	return g.found(err)
}

// Unreadable reads all bodies that are in files, and returns the IDs of the damaged ones. It asks
// no other node. It calls progress after each record, and stops if that returns an error.
func (v *View) Unreadable(progress func(bytes int) error) (ids []ID, err error) {
	s := v.scan(0, AllEntries) // s.segments[0] is the segment of the current record
	for e, ok := s.next(); ok && err == nil; e, ok = s.next() {
		if _, err = s.segments[0].loadOwn(s.ahead, e.offset, e.length); errors.Is(err, ErrSegment) {
			ids, err = append(ids, e.id()), nil
		}
		if err == nil {
			err = progress(int(e.length))
		}
	}
	return ids, err
}

// Copy returns this node's record of an ID for another node. A file may still have the record of a
// removed body, and a node that is behind needs it.
func (s *Store) Copy(id ID) (Ref, error) {
	if x := s.segment(id.Index); x != nil {
		if e, ok := s.find(x, id.Index, id.Position); ok {
			return Ref{segment: x.Segment, offset: e.offset, length: e.length}, nil
		}
	}
	return s.Get(id.Index, id.Position) // in no file, but perhaps in memory
}

// Fits reports whether a record from another node can be this one, which is in a file.
func (r Ref) Fits(data []byte) bool {
	return r.segment != nil && r.segment.fits(&entry{length: r.length}, data)
}

// Finder finds records in files that do not change, without a state that names the files.
type Finder struct {
	files Files
	names []foundFile // nil until they are read
	ahead readAhead
}

type foundFile struct {
	fileName
	name    string
	segment *Segment // nil until it is needed
}

// NewFinder returns a Finder for files, which may be nil.
func NewFinder(files Files) *Finder { return &Finder{files: files} }

// Find returns the verified record of an ID, or nil if no file has it intact.
func (f *Finder) Find(id ID) ([]byte, error) {
	if f.names == nil && f.files != nil {
		names, err := f.files.Names()
		if err != nil {
			return nil, err
		}
		f.names, f.ahead = make([]foundFile, len(names)), newReadAhead()
		// An invalid name leaves its element zero, which findIn skips.
		for i, name := range names {
			if n, valid := parseName(name); valid {
				f.names[i] = foundFile{fileName: n, name: name}
			}
		}
	}
	for i := range f.names {
		data, err := f.findIn(&f.names[i], id)
		failed := err != nil && !errors.Is(err, ErrSegment) // after mere damage, another file may have the record
		if data != nil || failed {
			return data, err
		}
	}
	return nil, nil
}

// findIn returns the record of an ID from one file, or nil if the file does not have it.
func (f *Finder) findIn(x *foundFile, id ID) (_ []byte, err error) {
	if x.first == 0 || id.Index < x.first || id.Index > x.last { // 0: an index file, or an invalid name
		return nil, nil
	}
	if x.segment == nil {
		if x.segment, err = OpenDamaged(f.files, x.name); err != nil {
			return nil, err
		}
	}
	if x.segment.standIn != nil { // its directory is lost, so no record can be found
		return nil, nil
	}
	e, _, ok := x.segment.find(id.Index, id.Position)
	if !ok {
		return nil, nil
	}
	return x.segment.loadOwn(f.ahead, e.offset, e.length)
}
