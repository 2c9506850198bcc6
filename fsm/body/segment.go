package body

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"hash/crc64"
	"io"
	"io/fs"
	"math"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/ferrymq/ferrymq/transport/record"
)

// A segment is an immutable file of records, in the order of their IDs. Numbers are big
// endian:
//
//	| magic "FERRYMSG" | format u16 = 1 | CRC32C u32, record | … | directory | attributes | foot |
//
//	foot: | directory u32, attributes u32, records u32: lengths and number | CRC64 u64 | CRC32C u32 |
//
// The CRC64 is that of all checksums of records. The last checksum covers the directory, the
// attributes and the rest of the foot.
const (
	segmentMagic  = "FERRYMSG"
	segmentFormat = 1
	segmentHead   = 10
	segmentFoot   = 24
	sumBytes      = 4

	// SegmentMax limits the size of a segment's records, except for a single entry.
	SegmentMax = 256 << 20
)

// ruled are the attributes that a queue may need after the publish, for example when a dead
// letter returns to its queue. They are in memory for every message, because the state
// machine does not read from a disk.
const ruled = record.Set(1<<record.TagGroupKey | 1<<record.TagPriority | 1<<record.TagTTL |
	1<<record.TagTenant | 1<<record.TagDeadline)

// ErrSegment means that a segment is damaged.
var ErrSegment = errors.New("damaged segment")

// Segment reads the records of a file. It may be used by several goroutines. The file is
// closed when nothing refers to the segment any more.
//
// The name of the file is made of its entries and its checksums. So files with the same name have
// the same content, on every node.
type Segment struct {
	id      uint64 // of this object, in this process
	name    string
	magic   string // segmentMagic or indexMagic
	file    io.ReaderAt
	damaged atomic.Bool // a record could not be read
	lost    Fetcher     // nil: there is no other copy
	size    int64
	first   uint64 // index of the first record's entry
	last    uint64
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

// Files has the files of the segments. Its methods may be called from any goroutine.
type Files interface {
	// Create creates a file that has no name yet.
	Create() (File, error)
	// Open opens a file, and returns its size.
	Open(name string) (io.ReaderAt, int64, error)
	// Names returns the names of all files.
	Names() ([]string, error)
	// Remove removes a file. Readers that are open can still read it.
	Remove(name string) error
}

// Fetcher is implemented by Files that can get a record from another node when it cannot be
// read here.
type Fetcher interface {
	Fetch(index uint64, position uint32) ([]byte, error)
}

// File is a new file.
type File interface {
	io.Writer
	// Close makes the file durable, gives it its name, and opens it for reading. It replaces
	// a file with this name.
	Close(name string) (io.ReaderAt, error)
	// Cancel removes the file. It has no effect after Close.
	Cancel()
}

// Copy writes a file that comes from elsewhere.
func Copy(to Files, in io.Reader, name string, size int64) error {
	f, err := to.Create()
	if err != nil {
		return err
	}
	defer f.Cancel()
	if _, err := io.CopyN(f, in, size); err != nil {
		return err
	}
	_, err = f.Close(name)
	return err
}

// segmentWriter writes a segment.
type segmentWriter struct {
	w         *bufio.Writer
	magic     string
	directory directoryWriter
	kept      []byte // attributes of the current record
	sum       [sumBytes]byte
	sums      uint64 // CRC64 of the checksums of the records
}

const writeBuffer = 256 << 10

// writeBuffers has the buffers of finished segments.
var writeBuffers = sync.Pool{New: func() any { return bufio.NewWriterSize(nil, writeBuffer) }}

func newSegmentWriter(w io.Writer, magic string) (*segmentWriter, error) {
	s := &segmentWriter{w: writeBuffers.Get().(*bufio.Writer), magic: magic}
	s.w.Reset(w)
	s.directory.end.end = segmentHead
	_, err := s.w.Write(binary.BigEndian.AppendUint16([]byte(magic), segmentFormat))
	return s, err
}

func (s *segmentWriter) add(index uint64, position uint32, data []byte) (err error) {
	if s.kept, err = record.AppendAttributes(s.kept[:0], data, ruled); err != nil {
		return fmt.Errorf("body %d-%d: %w", index, position, err)
	}
	return s.write(index, position, data, s.kept)
}

func (s *segmentWriter) write(index uint64, position uint32, data, attributes []byte) (err error) {
	s.directory.add(index, position, len(data), attributes)
	binary.BigEndian.PutUint32(s.sum[:], crc32.Checksum(data, castagnoli))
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
	foot := make([]byte, 0, segmentFoot)
	for _, n := range [...]int{len(d.data), len(d.attributes), int(d.count)} {
		if n > math.MaxUint32 {
			return nil, fmt.Errorf("%w: directory of %d bytes", ErrSegment, n)
		}
		foot = binary.BigEndian.AppendUint32(foot, uint32(n))
	}
	foot = binary.BigEndian.AppendUint64(foot, s.sums)
	foot = binary.BigEndian.AppendUint32(foot, directorySum(d.data, d.attributes, foot))
	for _, b := range [...][]byte{d.data, d.attributes, foot} {
		if _, err := s.w.Write(b); err != nil {
			return nil, err
		}
	}
	g := &Segment{magic: s.magic, size: int64(d.end.end) + int64(len(d.data)+len(d.attributes)+len(foot))}
	g.setDirectory(d.directory, foot)
	err := s.w.Flush()
	s.w.Reset(nil)
	writeBuffers.Put(s.w)
	return g, err
}

// directorySum returns the last checksum of the file. foot is the foot before it.
func directorySum(data, attributes, foot []byte) uint32 {
	sum := crc32.Checksum(data, castagnoli)
	sum = crc32.Update(sum, castagnoli, attributes)
	return crc32.Update(sum, castagnoli, foot)
}

// CheckName returns an error if no segment can have the name. Names may come from another node
// or a backup, and must not lead to other folders.
func CheckName(name string) error {
	if name == "" || strings.Trim(strings.TrimPrefix(name, indexPrefix), "0123456789abcdef-") != "" {
		return fmt.Errorf("%w: invalid name %q", ErrSegment, name)
	}
	return nil
}

// OpenSegment reads the directory of a segment.
func OpenSegment(files Files, name string) (*Segment, error) {
	if err := CheckName(name); err != nil {
		return nil, err
	}
	file, size, err := files.Open(name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("%w %s: the file is missing", ErrSegment, name)
	}
	if err != nil {
		return nil, err
	}
	g := &Segment{file: file, size: size}
	g.lost, _ = files.(Fetcher)
	err = g.open()
	if err == nil && g.name != name {
		err = fmt.Errorf("%w: it should be named %s", ErrSegment, g.name)
	}
	if err != nil {
		return nil, fmt.Errorf("segment %s: %w", name, err)
	}
	return g, nil
}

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
	if format := binary.BigEndian.Uint16(head[len(segmentMagic):]); g.magic != segmentMagic && g.magic != indexMagic || format != segmentFormat {
		return fmt.Errorf("%w: no segment of format %d", ErrSegment, segmentFormat)
	}
	end := g.size - segmentFoot
	if err := g.read(foot[:], end); err != nil {
		return err
	}
	data, attributes := int64(binary.BigEndian.Uint32(foot[:])), int64(binary.BigEndian.Uint32(foot[4:]))
	count := binary.BigEndian.Uint32(foot[8:])
	from := end - data - attributes
	if from < segmentHead || count == 0 {
		return fmt.Errorf("%w: directory of %d bytes for %d records", ErrSegment, data+attributes, count)
	}
	b := make([]byte, data+attributes)
	if err := g.read(b, from); err != nil {
		return err
	}
	if directorySum(b[:data], b[data:], foot[:segmentFoot-sumBytes]) != binary.BigEndian.Uint32(foot[segmentFoot-sumBytes:]) {
		return fmt.Errorf("%w: wrong checksum of its directory", ErrSegment)
	}
	d, err := readDirectory(b[:data:data], b[data:], count, segmentHead)
	if err != nil {
		return fmt.Errorf("%w: %w", ErrSegment, err)
	}
	if want := segmentHead + int64(d.bytes) + sumBytes*int64(count); want != from {
		return fmt.Errorf("%w: records up to %d, want %d", ErrSegment, from, want)
	}
	g.setDirectory(*d, foot[:])
	return nil
}

func (g *Segment) setDirectory(d directory, foot []byte) {
	g.id, g.directory = lastSegment.Add(1), d
	c := d.marks[0]
	g.first = d.next(&c).index
	for c = d.marks[len(d.marks)-1]; c.ordinal < d.count; {
		g.last = d.next(&c).index
	}
	sums := foot[segmentFoot-sumBytes-8:] // both checksums
	g.name = fmt.Sprintf("%d-%d-%x", g.first, g.last, sums)
	if g.magic == indexMagic {
		g.name = fmt.Sprintf("%s%x", indexPrefix, sums)
	}
}

func (g *Segment) read(b []byte, from int64) error {
	n, err := g.file.ReadAt(b, from)
	if n == len(b) {
		return nil
	}
	if err == nil || errors.Is(err, io.EOF) {
		return fmt.Errorf("%w: it ends at %d", ErrSegment, from+int64(n))
	}
	return err
}

// load reads a record. If it cannot be read, load gets it from another node.
func (g *Segment) load(offset uint64, length uint32) ([]byte, error) {
	data, err := g.loadOwn(offset, length)
	if err == nil {
		return data, nil
	}
	g.damaged.Store(true)
	if g.lost == nil {
		return nil, err
	}
	e := g.entryAt(offset)
	if data, failed := g.lost.Fetch(e.index, e.position); failed == nil {
		return data, nil
	} else if !errors.Is(err, ErrSegment) {
		return nil, fmt.Errorf("%w: %w; other nodes: %w", ErrSegment, err, failed)
	} else {
		return nil, fmt.Errorf("%w; other nodes: %w", err, failed)
	}
}

// loadOwn reads a record from the file.
func (g *Segment) loadOwn(offset uint64, length uint32) ([]byte, error) {
	b := g.readAhead(offset, int(sumBytes+length))
	if b == nil {
		b = make([]byte, sumBytes+length)
		if err := g.read(b, int64(offset)); err != nil {
			return nil, fmt.Errorf("segment %s: %w", g.name, err)
		}
	}
	data := b[sumBytes:]
	if crc32.Checksum(data, castagnoli) != binary.BigEndian.Uint32(b) {
		return nil, fmt.Errorf("%w %s: wrong checksum of the record at %d", ErrSegment, g.name, offset)
	}
	return data, nil
}

// Check reads all records and calls visit for each one, with an error if the record cannot be
// read or has a wrong checksum. It stops when visit returns false.
func (g *Segment) Check(visit func(index uint64, position uint32, length int, err error) bool) {
	for c := g.marks[0]; c.ordinal < g.count; {
		e := g.next(&c)
		_, err := g.loadOwn(e.offset, e.length)
		if !visit(e.index, e.position, int(e.length), err) {
			return
		}
	}
}
