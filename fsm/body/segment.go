package body

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"hash/crc64"
	"io"
	"math"
	"sync"
	"sync/atomic"

	"github.com/ferrymq/ferrymq/transport/record"
)

// A segment is an immutable file of records, in the order of their IDs. It lets the bodies of a backlog
// leave memory: only the directory (directory.go) stays there. This file writes and opens segments.
// Numbers are big endian:
//
//	| magic "FERRYMSG" | format u16 = 1 | CRC32C u32, record | … | directory | attributes | foot |
//
//	foot: | directory length u32 | attributes length u32 | records u32 | CRC64 u64 | CRC32C u32 |
//
// Each record has its own checksum, so damage costs only that record. The CRC64 is that of all these
// checksums, except in an extract (live.go). The last checksum covers the directory, the attributes and the rest
// of the foot. Opening a segment reads only the head and the tail, which is everything behind the records.
const (
	segmentMagic  = "FERRYMSG"
	segmentFormat = 1
	segmentHead   = 10
	segmentFoot   = 24
	sumBytes      = 4

	// SegmentMax limits the size of a new segment's records, except for a single entry. A file is
	// written again beside the old one, so this much free space is enough to repair or shrink it.
	SegmentMax = 40 << 20
)

// ruled is the set of attributes that the rules of a queue may need after the publish, for example when a
// dead letter returns to its queue. They are in memory for every message, because the state machine
// does not read from a disk.
const ruled = record.Set(1<<record.TagGroupKey | 1<<record.TagPriority | 1<<record.TagTTL |
	1<<record.TagTenant | 1<<record.TagDeadline)

// Segment reads the records of a file. It may be used by several goroutines.
//
// The name of the file is made of its entries and its checksums. So files with the same name have
// the same content, on every node.
type Segment struct {
	id       uint64 // unique in this process; identifies the segment in the read-ahead caches
	name     string
	magic    string // segmentMagic, or indexMagic for an index file, which has no bodies (index.go)
	file     io.ReaderAt
	damage   atomic.Pointer[error] // the first damage that was found in the file
	repairer Repairer              // gets damaged records from other nodes; nil: there is no other copy
	standIn  *standIn              // set if the file's directory is lost and was guessed (salvage.go)
	credit   readCredit            // how many bytes of the file may be read ahead (ahead.go)
	size     int64                 // of the file
	first    uint64                // index of the first record's entry
	last     uint64                // index of the last record's entry
	foot     []byte                // as in the file, so that Reader need not read it
	directory
}

// Name returns the name of the file.
func (g *Segment) Name() string { return g.name }

// Size returns the size of the file.
func (g *Segment) Size() int64 { return g.size }

var (
	castagnoli = crc32.MakeTable(crc32.Castagnoli)
	crc64Table = crc64.MakeTable(crc64.ECMA)
)

// segmentWriter writes a segment.
type segmentWriter struct {
	w         *bufio.Writer
	magic     string
	directory directoryWriter
	kept      []byte         // attributes of the current record
	sum       [sumBytes]byte // buffer for the checksum of the current record
	sums      uint64         // CRC64 of the checksums of the records
}

const writeBuffer = 256 << 10

// writeBuffers has the buffers of finished segments.
var writeBuffers = sync.Pool{New: func() any { return bufio.NewWriterSize(nil, writeBuffer) }}

func newSegmentWriter(w io.Writer, magic string) (*segmentWriter, error) {
	s := &segmentWriter{w: writeBuffers.Get().(*bufio.Writer), magic: magic, directory: newDirectoryWriter()}
	s.w.Reset(w)
	_, err := s.w.Write(appendHead(nil, magic))
	return s, err
}

func appendHead(b []byte, magic string) []byte {
	return binary.BigEndian.AppendUint16(append(b, magic...), segmentFormat)
}

// writeSegment writes a file with the records that fill adds. A caller that expects a certain content
// passes its name, and gets an error if the result has another name. With the name "" any content is
// accepted, and the segment is nil if there are no records.
func writeSegment(files Files, magic, name string, fill func(*segmentWriter) error) (*Segment, error) {
	f, err := files.Create()
	if err != nil {
		return nil, err
	}
	defer f.Cancel() // discards the file unless Close has succeeded
	w, err := newSegmentWriter(f, magic)
	if err == nil {
		err = fill(w)
	}
	if err != nil || (w.directory.count == 0 && name == "") {
		return nil, err
	}
	if w.directory.count == 0 {
		return nil, fmt.Errorf("%w %s: it has no records", ErrSegment, name)
	}
	g, err := w.finish()
	if err != nil {
		return nil, err
	}
	if name != "" && g.name != name {
		return nil, fmt.Errorf("%w %s: its content is that of %s", ErrSegment, name, g.name)
	}
	g.useRepairer(files)
	g.file, err = f.Close(g.name)
	return g, err
}

// add writes the record of a message, and puts its attributes into the directory.
func (s *segmentWriter) add(index uint64, position uint32, data []byte) (err error) {
	if s.kept, err = record.AppendAttributes(s.kept[:0], data, ruled); err != nil {
		return fmt.Errorf("body %d-%d: %w", index, position, err)
	}
	return s.write(index, position, data, s.kept)
}

// write writes a record with its correct checksum, and with attributes that the caller supplies.
func (s *segmentWriter) write(index uint64, position uint32, data, attributes []byte) error {
	return s.writeSummed(index, position, data, attributes, crc32.Checksum(data, castagnoli))
}

// addLost adds a record that is damaged on purpose: zeros with a wrong checksum. It keeps the place of a
// record that no node could send, so that a later repair can fetch it.
func (s *segmentWriter) addLost(id ID, length uint32, attributes []byte) error {
	zeros := make([]byte, length)
	return s.writeSummed(id.Index, id.Position, zeros, attributes, ^crc32.Checksum(zeros, castagnoli))
}

// writeSummed writes a record with a given checksum, and adds it to the directory. add, write and addLost all end
// here.
func (s *segmentWriter) writeSummed(index uint64, position uint32, data, attributes []byte, sum uint32) (err error) {
	s.directory.add(index, position, len(data), attributes)
	binary.BigEndian.PutUint32(s.sum[:], sum)
	s.sums = crc64.Update(s.sums, crc64Table, s.sum[:])
	if _, err = s.w.Write(s.sum[:]); err == nil {
		_, err = s.w.Write(data)
	}
	return err
}

// finish writes the rest of the file, and returns the segment without its file. Do not use s
// afterwards.
func (s *segmentWriter) finish() (*Segment, error) {
	d := &s.directory
	if n := max(len(d.data), len(d.attributes)); uint64(n) > math.MaxUint32 {
		return nil, fmt.Errorf("%w: directory of %d bytes", ErrSegment, n)
	}
	d.data, d.attributes = bytes.Clone(d.data), bytes.Clone(d.attributes) // append has left up to a quarter unused
	g := d.segment(s.magic, s.sums)
	for _, b := range g.tail() {
		if _, err := s.w.Write(b); err != nil {
			return nil, err
		}
	}
	err := s.w.Flush()
	s.w.Reset(nil) // so that the pool does not keep the file
	writeBuffers.Put(s.w)
	return g, err
}

// segment returns the segment that has the directory, without its file. sums is the CRC64 in its foot.
func (d *directoryWriter) segment(magic string, sums uint64) *Segment {
	foot := make([]byte, 0, segmentFoot)
	for _, n := range [...]int{len(d.data), len(d.attributes), int(d.count)} {
		foot = binary.BigEndian.AppendUint32(foot, uint32(n))
	}
	foot = binary.BigEndian.AppendUint64(foot, sums)
	foot = binary.BigEndian.AppendUint32(foot, directorySum(d.data, d.attributes, foot))
	// d.end.end is the file offset behind the last record.
	g := &Segment{magic: magic, size: int64(d.end.end) + int64(len(d.data)+len(d.attributes)+len(foot))}
	g.setDirectory(d.directory, foot)
	return g
}

// tail returns the bytes of the file behind the records.
func (g *Segment) tail() [][]byte { return [][]byte{g.data, g.attributes, g.foot} }

// directorySum returns the last checksum of the file. foot is the foot before it.
func directorySum(data, attributes, foot []byte) uint32 {
	sum := crc32.Checksum(data, castagnoli)
	sum = crc32.Update(sum, castagnoli, attributes)
	return crc32.Update(sum, castagnoli, foot)
}

// OpenSegment reads the directory of a segment.
func OpenSegment(files Files, name string) (*Segment, error) {
	if err := CheckName(name); err != nil {
		return nil, err
	}
	g := new(Segment)
	var err error
	if g.file, g.size, err = files.Open(name); err != nil {
		err = asDamage(err)
	} else if err = g.open(); err == nil && g.name != name {
		err = fmt.Errorf("%w: it should be named %s", ErrSegment, g.name)
	}
	if err != nil {
		return nil, fmt.Errorf("segment %s: %w", name, err)
	}
	g.useRepairer(files)
	return g, nil
}

// open verifies the head of the file, and reads its tail. The foot says where the tail begins.
func (g *Segment) open() error {
	var head [segmentHead]byte
	var foot [segmentFoot]byte
	if g.size < segmentHead+segmentFoot {
		return fmt.Errorf("%w: only %d bytes", ErrSegment, g.size)
	}
	if err := g.read(head[:], 0); err != nil {
		return err
	}
	g.magic = string(head[:len(segmentMagic)])
	format := binary.BigEndian.Uint16(head[len(segmentMagic):])
	knownMagic := g.magic == segmentMagic || g.magic == indexMagic
	if !knownMagic || format != segmentFormat {
		return fmt.Errorf("%w: no segment of format %d", ErrSegment, segmentFormat)
	}
	if err := g.read(foot[:], g.size-segmentFoot); err != nil {
		return err
	}
	from := g.size - segmentFoot - directoryBytes(foot[:])
	if from < segmentHead {
		return fmt.Errorf("%w: directory of %d bytes", ErrSegment, directoryBytes(foot[:]))
	}
	tail := make([]byte, g.size-from)
	if err := g.read(tail, from); err != nil {
		return err
	}
	return g.readTail(tail)
}

// directoryBytes returns the length of the directory with its attributes.
func directoryBytes(foot []byte) int64 {
	return int64(binary.BigEndian.Uint32(foot)) + int64(binary.BigEndian.Uint32(foot[4:]))
}

// readTail decodes and keeps the bytes behind the records.
func (g *Segment) readTail(tail []byte) error {
	b, foot := tail[:len(tail)-segmentFoot], tail[len(tail)-segmentFoot:]
	// data is the length of the directory, so b[:data] is the directory and b[data:] the attributes.
	data, count := binary.BigEndian.Uint32(foot), binary.BigEndian.Uint32(foot[8:])
	if directoryBytes(foot) != int64(len(b)) || count == 0 {
		return fmt.Errorf("%w: directory of %d bytes for %d records", ErrSegment, directoryBytes(foot), count)
	}
	if directorySum(b[:data], b[data:], foot[:segmentFoot-sumBytes]) != binary.BigEndian.Uint32(foot[segmentFoot-sumBytes:]) {
		return fmt.Errorf("%w: wrong checksum of its directory", ErrSegment)
	}
	d, err := readDirectory(b[:data:data], b[data:], count, segmentHead)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrSegment, err)
	}
	// The records that the directory lists must fill the file exactly from the head to the tail.
	from := g.size - int64(len(tail))
	if want := segmentHead + int64(d.bytes) + sumBytes*int64(count); want != from {
		return fmt.Errorf("%w: records up to %d, want %d", ErrSegment, from, want)
	}
	g.setDirectory(*d, foot)
	return nil
}

// setDirectory gives the segment its directory, and derives its range of entries and its name.
func (g *Segment) setDirectory(d directory, foot []byte) {
	g.id, g.directory, g.foot = lastSegment.Add(1), d, foot
	// The directory can only be decoded forwards from a mark, which is a stored cursor. So the last record is
	// found by decoding from the last mark to the end.
	c := d.marks[0]
	g.first = d.next(&c).index
	for c = d.marks[len(d.marks)-1]; c.ordinal < d.count; {
		g.last = d.next(&c).index
	}
	sums := foot[segmentFoot-sumBytes-8:] // the CRC64 (8 bytes) and the CRC32C
	g.name = fmt.Sprintf("%d-%d-%x", g.first, g.last, sums)
	if g.magic == indexMagic {
		g.name = fmt.Sprintf("%s%x", indexPrefix, sums)
	}
}

// read fills b from an offset of the file. A file that is too short counts as damaged. So does any other failure,
// unless it says nothing about the content, such as too many open files (asDamage).
func (g *Segment) read(b []byte, from int64) error {
	n, err := g.file.ReadAt(b, from)
	if n == len(b) {
		return nil
	}
	if err == nil || errors.Is(err, io.EOF) {
		return fmt.Errorf("%w: it ends at %d", ErrSegment, from+int64(n))
	}
	return asDamage(err)
}
