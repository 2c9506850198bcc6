package body

import (
	"bufio"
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

// A node that receives a snapshot often has most of its records already, but in files with other borders
// (transfer.go). A patch lets it build a new file without getting these records again. It may refer to
// one file of the receiver, the base. For each record of the new file, the patch has the ID and the
// source of its bytes:
//
//	| index uvarint | position uvarint | source u8 | …
//
//	fromBase:   nothing more
//	fromPatch:  | length uvarint | record |
//	fromNobody: | length uvarint | attributes | length of the record uvarint |
//
// The index is stored as the difference to that of the previous record: 100, 100, 103 become 100, 0, 3.
//
// The name of a file has its checksums, and the sender must announce name and size first. So it goes
// through the records twice. View.patch chooses their sources, and writes the file to nowhere to learn
// its name. patchReader then produces the bytes. The receiver calls ApplyPatch, which keeps the file
// only if it comes out with that name.

// source is where a record of a patch comes from.
type source byte

const (
	fromBase   source = iota // the receiver copies it from the base
	fromPatch                // the patch has it
	fromNobody               // no node could read it, so the receiver writes a damaged placeholder
)

// patch reads the live records of the entries from..until, and returns the patch for a receiver whose
// base has the records in theirs. has is the number of records that come from the base, and lacks that
// of the others.
func (v *View) patch(ctx context.Context, from, until uint64, theirs listing) (p Shipment, has, lacks int, _ error) {
	w, err := newSegmentWriter(io.Discard, segmentMagic)
	if err = cmp.Or(err, ctx.Err()); err != nil {
		return p, 0, 0, err
	}
	// sources has one element for each record of the scan. The second scan reads the same View, so it finds
	// the same records in the same order.
	var sources []source
	var encoder patchEncoder
	s := v.scan(from, until)
	for e, ok := s.next(); ok; e, ok = s.next() {
		origin, data, err := choose(s, &e, &theirs, w)
		if err != nil {
			return p, 0, 0, err
		}
		sources = append(sources, origin)
		if origin == fromBase {
			has++
		}
		p.Lost = p.Lost || origin == fromNobody
		p.Sent += int64(len(encoder.head(s, &e, origin, len(data))) + len(data)) // the size of the patch
	}
	if len(sources) == 0 { // the range has no live record, so there is no file
		return p, 0, 0, nil
	}
	g, err := w.finish()
	if err != nil {
		return p, 0, 0, err
	}
	p.Name, p.Size, p.Patch, p.Content = g.name, g.size, true, patchReader(v.scan(from, until), sources)
	return p, has, len(sources) - has, nil
}

// choose adds the current record of a scan to w, as the receiver will write it. It returns the source,
// and the record if the patch must have it.
func choose(s *scan, e *entry, theirs *listing, w *segmentWriter) (source, []byte, error) {
	x := s.segments[0]                // the segment that the scan is reading
	sum, listed := theirs.sum(e.id()) // the checksum of the receiver's record, if its base has one
	data, err := s.load(e)            // asks other nodes if the record is damaged here
	if err == nil {
		if listed && sum == crc32.Checksum(data, castagnoli) {
			return fromBase, nil, w.add(e.index, e.position, data)
		}
		return fromPatch, data, w.add(e.index, e.position, data)
	}
	// Only damage allows a placeholder. That needs the true length and attributes of the record, which a
	// stand-in (salvage.go) does not know.
	if !errors.Is(err, ErrSegment) || x.standIn != nil {
		return 0, nil, err
	}
	if !listed {
		return fromNobody, nil, w.addLost(e.id(), e.length, x.attributesAt(*e))
	}
	// The record is damaged here, but the receiver lists it. That may be the last intact copy, which
	// must not be replaced by a placeholder. Damage seldom hits both a record and its stored checksum.
	// If either agrees with the receiver's checksum, the receiver has the right record.
	b := make([]byte, sumBytes+e.length) // as in the file: the stored checksum, then the record
	if x.read(b, int64(e.offset)) != nil || (sum != binary.BigEndian.Uint32(b) && sum != crc32.Checksum(b[sumBytes:], castagnoli)) {
		return 0, nil, err
	}
	return fromBase, nil, w.writeSummed(e.index, e.position, b[sumBytes:], x.attributesAt(*e), sum)
}

// patchEncoder encodes the IDs of a patch, or of the list of records that a receiver has (transfer.go).
type patchEncoder struct {
	index uint64 // of the previous ID
	b     []byte // the result of head
}

func (p *patchEncoder) id(dst []byte, id ID) []byte {
	dst = binary.AppendUvarint(binary.AppendUvarint(dst, id.Index-p.index), uint64(id.Position))
	p.index = id.Index
	return dst
}

// head returns the bytes for the current record of a scan, without the record itself. They are valid
// until the next call.
func (p *patchEncoder) head(s *scan, e *entry, from source, length int) []byte {
	p.b = append(p.id(p.b[:0], e.id()), byte(from))
	switch from {
	case fromPatch:
		p.b = binary.AppendUvarint(p.b, uint64(length))
	case fromNobody:
		attributes := s.segments[0].attributesAt(*e)
		p.b = append(binary.AppendUvarint(p.b, uint64(len(attributes))), attributes...)
		p.b = binary.AppendUvarint(p.b, uint64(e.length))
	}
	return p.b
}

// patchReader returns a patch with the records of a scan.
func patchReader(s *scan, sources []source) io.Reader {
	var encoder patchEncoder
	// pieces is a reader of the slices that next returns, call after call.
	return &pieces{next: func() (_ [][]byte, err error) {
		e, ok := s.next()
		if !ok {
			s = &scan{} // frees its buffers while the other files are sent
			return nil, io.EOF
		}
		var data []byte
		from := sources[0]
		sources = sources[1:]
		if from == fromPatch {
			if data, err = s.load(&e); err != nil {
				return nil, err
			}
		}
		return [][]byte{encoder.head(s, &e, from, len(data)), data}, nil
	}}
}

var errPatch = errors.New("invalid list of records")

// readID reads the ID that follows another one.
func readID(in io.ByteReader, before ID) (ID, error) {
	index, err := binary.ReadUvarint(in)
	if err != nil {
		return ID{}, err // io.EOF here is the regular end of the list
	}
	position, err := binary.ReadUvarint(in)
	id := ID{before.Index + index, uint32(position)}
	// Log indexes begin at 1 and are below AllEntries (2^62). Testing the difference too rules out an overflow of the
	// sum. A position must fit in 32 bits, and the IDs must ascend.
	outOfRange := index >= AllEntries || id.Index >= AllEntries || uint64(id.Position) != position || id.Index == 0
	if err != nil || outOfRange || id.Compare(before) <= 0 {
		return id, fmt.Errorf("%w: after %v", errPatch, before)
	}
	return id, nil
}

// ApplyPatch writes the file that a patch describes. It gives the file its name only if the content
// is that of the name.
func ApplyPatch(files Files, patch io.Reader, name, base string) (err error) {
	d := patchDecoder{in: bufio.NewReader(patch), ahead: newReadAhead()}
	if base != "" {
		if d.base, err = OpenDamaged(files, base); err != nil {
			return err
		}
		d.base.repairer = nil // the file might not belong to the state, so its damage must not start a repair
	}
	_, err = writeSegment(files, segmentMagic, name, func(w *segmentWriter) (err error) {
		for id := (ID{}); ; {
			if id, err = readID(d.in, id); errors.Is(err, io.EOF) {
				return nil
			}
			if err == nil {
				err = d.copy(w, id)
			}
			if err != nil {
				return fmt.Errorf("record %v of the patch: %w", id, err)
			}
		}
	})
	return err
}

type patchDecoder struct {
	in     *bufio.Reader
	base   *Segment // nil: there is none
	ahead  readAhead
	buffer []byte
}

// copy reads the rest of a record, and writes it.
func (d *patchDecoder) copy(w *segmentWriter, id ID) error {
	from, err := d.in.ReadByte()
	if err != nil {
		return err
	}
	var data []byte
	switch {
	case source(from) == fromPatch:
		data, err = d.bytes(record.Max)
	case source(from) == fromNobody:
		if data, err = d.bytes(record.AttributesMax); err != nil {
			return err
		}
		length, err := binary.ReadUvarint(d.in)
		if err != nil || length > record.Max {
			return errPatch
		}
		// data has the attributes here. addLost writes zeros with a wrong checksum, so that a repair finds
		// them.
		return w.addLost(id, uint32(length), data)
	case source(from) == fromBase && d.base != nil: // without a base, the patch is invalid
		e, _, ok := d.base.find(id.Index, id.Position)
		if !ok {
			return ErrMissing
		}
		data, err = d.base.loadOwn(d.ahead, e.offset, e.length)
	default:
		return errPatch
	}
	if err != nil {
		return err
	}
	return w.add(id.Index, id.Position, data)
}

// bytes reads a length and as many bytes. They are valid until the next call.
func (d *patchDecoder) bytes(most uint64) ([]byte, error) {
	length, err := binary.ReadUvarint(d.in)
	if err != nil || length > most {
		return nil, errPatch
	}
	d.buffer = slices.Grow(d.buffer[:0], int(length))[:length]
	_, err = io.ReadFull(d.in, d.buffer)
	return d.buffer, err
}
