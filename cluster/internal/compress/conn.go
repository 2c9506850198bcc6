// Package compress compresses the bytes of a connection between two nodes with zstd.
//
// One zstd stream spans all writes of a connection. So a single small message shrinks too, because
// it resembles the ones before it. The package knows nothing of what it carries, and never decides
// whether a connection is compressed: package link does.
//
// Compressed log entries would be a new format for every reader of the log. The price of compressing connections
// is that a leader compresses each entry once for each follower.
//
// Each write becomes one or more chunks, big endian:
//
//	stored:       | length u16 | 0 u16 | the bytes |
//	compressed:   | length u16 | compressed length u16 | CRC32C of the bytes | zstd blocks |
//	end:          | 0 u16 | 0 u16 |
//
// Stored chunks are not part of the zstd stream. Like the bytes of a plain connection, they rely on
// the checksums of frames, entries and snapshots.
//
// A zstd stream needs megabytes, and most connections carry only heartbeats. So the stream begins
// with the first large write for which there is memory. It ends after many small writes in a row,
// and both sides free its memory.
package compress

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"net"
	"slices"

	"github.com/klauspost/compress/zstd"

	"github.com/ferrymq/ferrymq/internal/budget"
)

// The memory of a zstd stream at its two ends. The buffers of the connection are counted separately.
const (
	encoderBytes = 1408 << 10
	decoderBytes = 960 << 10

	encoderQuarters = 3 // encoders may use so many quarters of the memory pool; the rest is for decoders
)

const (
	window = 256 << 10 // how far back the stream can refer

	storedHeader     = 4
	compressedHeader = 8
	chunkMax         = 63 << 10  // with zstd's headers, the compressed length still fits in a u16
	chunkMin         = 32        // a shorter write cannot shrink
	flushBytes       = 128 << 10 // chunks are collected up to about this size for one system call

	readBufferBytes = compressedHeader + 1<<16 // the largest chunk

	largeWrite     = 512 // more than a heartbeat
	smallWritesMax = 500 // in a row; about a minute of heartbeats
)

// ErrDamaged means that the other node sent an invalid chunk. The connection must be closed.
var ErrDamaged = errors.New("the compressed stream is damaged")

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Options says which directions of a connection are compressed.
type Options struct {
	Writes, Reads bool

	Memory *budget.Pool // limits the memory of all zstd streams

	// These are required with Writes.
	OnWrite    func(before, after int) // is called with the bytes of each write
	OnNoMemory func()                  // is called when a large write is not compressed for lack of memory
}

// Conn is a compressed connection. One goroutine may read while another one writes.
type Conn struct {
	net.Conn
	memory *budget.Account
	in     io.Reader
	out    *writer // nil: writes are not compressed

	outBuffer int // the size of the writer's buffer that memory has counted
}

// NewConn returns a connection that compresses all further bytes of nc.
func NewConn(nc net.Conn, o Options) *Conn {
	c := &Conn{Conn: nc, memory: o.Memory.Open(nil), in: nc} // nil: the pool cannot close this connection to free memory
	if o.Reads {
		c.memory.Force(readBufferBytes)
		c.in = newReader(nc, c.memory)
	}
	if o.Writes {
		c.out = &writer{to: nc, memory: c.memory, onWrite: o.OnWrite, onNoMemory: o.OnNoMemory}
	}
	return c
}

// Read implements net.Conn. It can be called again after a timeout.
func (c *Conn) Read(p []byte) (int, error) { return c.in.Read(p) }

// Write implements net.Conn. It keeps nothing back.
func (c *Conn) Write(p []byte) (int, error) {
	if c.out == nil {
		return c.Conn.Write(p)
	}
	if err := c.WriteAll(p); err != nil {
		return 0, err
	}
	return len(p), nil
}

// WriteAll writes several buffers with few system calls. It needs Options.Writes.
func (c *Conn) WriteAll(buffers ...[]byte) error {
	err := c.out.writeAll(buffers...)
	// The buffer stays tiny on a connection for heartbeats, so it is counted as it grows. flushBytes bounds it.
	if size := c.out.chunks.Cap(); size > c.outBuffer {
		c.memory.Force(size - c.outBuffer)
		c.outBuffer = size
	}
	return err
}

// Close implements net.Conn.
func (c *Conn) Close() error {
	c.memory.Close()
	return c.Conn.Close()
}

// writer encodes chunks.
type writer struct {
	to         io.Writer
	memory     *budget.Account
	onWrite    func(before, after int)
	onNoMemory func()

	encoder     *zstd.Encoder // writes to chunks; nil while there is no zstd stream
	smallWrites int           // since the last large one
	bypass      bypass        // pauses the compression of data that does not shrink
	chunks      bytes.Buffer  // not sent yet
	before      int           // length of the data in chunks
	err         error         // the first error; it is final, because no chunk can follow a partial one
}

func (w *writer) writeAll(buffers ...[]byte) error {
	for _, b := range buffers {
		if w.err == nil {
			w.err = w.beginOrEndStream(len(b))
		}
		for data := range slices.Chunk(b, chunkMax) {
			if w.chunks.Len()+len(data) > flushBytes {
				w.flush()
			}
			if w.err != nil {
				return w.err
			}
			w.before += len(data)
			if w.encoder == nil || len(data) < chunkMin || w.bypass.skips(len(data)) {
				w.store(data)
			} else {
				w.err = w.compress(data)
			}
		}
	}
	w.flush()
	return w.err
}

// beginOrEndStream is called before each write of n bytes.
func (w *writer) beginOrEndStream(n int) (err error) {
	if n < largeWrite {
		w.smallWrites++
		if w.encoder != nil && w.smallWrites > smallWritesMax {
			w.encoder = nil
			w.memory.Give(encoderBytes)
			w.store(nil) // an empty chunk is the end of the stream
		}
		return nil
	}
	w.smallWrites = 0
	if w.encoder != nil {
		return nil
	}
	if !w.memory.TakeSpare(encoderBytes, encoderQuarters) { // the write is stored, and the next large one tries again
		w.onNoMemory()
		return nil
	}
	// zstd's own checksum comes only at the end of a stream, so each chunk has one instead.
	w.encoder, err = zstd.NewWriter(&w.chunks,
		zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithWindowSize(window),
		zstd.WithEncoderConcurrency(1), zstd.WithLowerEncoderMem(true), zstd.WithEncoderCRC(false))
	return err
}

func (w *writer) flush() {
	if w.err != nil || w.chunks.Len() == 0 {
		return
	}
	w.onWrite(w.before, w.chunks.Len())
	_, w.err = w.chunks.WriteTo(w.to)
	w.before = 0
}

func (w *writer) store(data []byte) {
	var header [storedHeader]byte
	binary.BigEndian.PutUint16(header[:], uint16(len(data)))
	w.chunks.Write(header[:])
	w.chunks.Write(data)
}

func (w *writer) compress(data []byte) error {
	start := w.chunks.Len()
	// Leave room for the header. The encoder appends to chunks, and the compressed length is known only afterwards.
	w.chunks.Write(make([]byte, compressedHeader))
	if _, err := w.encoder.Write(data); err != nil {
		return err
	}
	if err := w.encoder.Flush(); err != nil {
		return err
	}
	chunk := w.chunks.Bytes()[start:]
	binary.BigEndian.PutUint16(chunk, uint16(len(data)))
	binary.BigEndian.PutUint16(chunk[2:], uint16(len(chunk)-compressedHeader))
	binary.BigEndian.PutUint32(chunk[4:], crc32.Checksum(data, castagnoli))
	w.bypass.compressed(len(data), len(chunk))
	return nil
}

const (
	sampleBytes = 64 << 10
	pauseMax    = 8 << 20
)

// bypass saves the CPU time for data that does not shrink, such as encrypted bodies. After two samples
// in a row that have not shrunk by a third, the writer stores the next bytes as they are. That pause doubles
// with each further such sample, so one picture among JSON costs little.
type bypass struct {
	before, after int // bytes of the current sample
	pause         int // bytes of the next pause; 0 after a sample that has shrunk
	left          int // bytes until the end of the pause
}

// skips reports whether the next n bytes are to be stored.
func (b *bypass) skips(n int) bool {
	if b.left <= 0 {
		return false
	}
	b.left -= n
	return true
}

// compressed adds a chunk to the sample.
func (b *bypass) compressed(before, after int) {
	b.before += before
	b.after += after
	if b.before < sampleBytes {
		return
	}
	if 3*b.after <= 2*b.before { // it has shrunk by a third or more
		b.pause = 0
	} else {
		b.left = b.pause
		b.pause = min(max(2*b.pause, sampleBytes), pauseMax)
	}
	b.before, b.after = 0, 0
}

// reader decodes chunks. It takes a header or a compressed chunk from its buffer only when all of
// it has arrived, so a timeout loses nothing.
type reader struct {
	from    *bufio.Reader
	memory  *budget.Account
	stored  int           // bytes of a stored chunk that are still in from
	decoder *zstd.Decoder // reads from blocks; nil while there is no zstd stream
	blocks  bytes.Reader  // the zstd blocks of the current chunk
	buffer  []byte        // the decompressed bytes of the current chunk
	unread  []byte        // part of buffer
	damage  error         // once set, no further chunk is read
}

func newReader(from io.Reader, memory *budget.Account) *reader {
	return &reader{from: bufio.NewReaderSize(from, readBufferBytes), memory: memory}
}

func (r *reader) Read(p []byte) (int, error) {
	for r.stored == 0 && len(r.unread) == 0 {
		if err := r.nextChunk(); err != nil {
			return 0, err
		}
	}
	if r.stored > 0 {
		n, err := r.from.Read(p[:min(len(p), r.stored)])
		r.stored -= n
		return n, err
	}
	n := copy(p, r.unread)
	r.unread = r.unread[n:]
	return n, nil
}

func (r *reader) nextChunk() error {
	if r.damage != nil {
		return r.damage
	}
	header, err := r.from.Peek(storedHeader)
	if err != nil {
		return err
	}
	length, compressed := int(binary.BigEndian.Uint16(header)), int(binary.BigEndian.Uint16(header[2:]))
	if length > chunkMax || (length == 0 && compressed > 0) {
		r.damage = fmt.Errorf("%w: a chunk of %d bytes", ErrDamaged, length)
		return r.damage
	}
	if length == 0 && r.decoder != nil { // the end of the zstd stream
		r.decoder, r.buffer, r.unread = nil, nil, nil
		r.memory.Give(decoderBytes)
	}
	if compressed == 0 { // a stored chunk, or the end
		r.stored = length
		_, err = r.from.Discard(storedHeader)
		return err
	}
	chunk, err := r.from.Peek(compressedHeader + compressed)
	if err != nil {
		return err
	}
	if r.unread, err = r.decompress(chunk, length); err != nil {
		// Not %w: an EOF of the decoder does not mean that the other node has closed the connection.
		r.damage = fmt.Errorf("%w: %v", ErrDamaged, err)
		return r.damage
	}
	_, err = r.from.Discard(len(chunk))
	return err
}

// decompress returns the bytes of a compressed chunk. The decoder stops after the block that has the
// last of them, so a chunk that claims less than it has cannot use more memory.
func (r *reader) decompress(chunk []byte, length int) (_ []byte, err error) {
	if r.decoder == nil {
		// Force takes the memory even from a full pool, because a refusal would stop replication.
		// That is bounded: each decoder has an encoder at the other node, whose own pool limits those.
		// And this node begins no stream of its own while its pool is full.
		r.memory.Force(decoderBytes)
		r.decoder, err = zstd.NewReader(&r.blocks, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(window))
		if err != nil {
			return nil, err
		}
		r.buffer = make([]byte, chunkMax)
	}
	r.blocks.Reset(chunk[compressedHeader:])
	data := r.buffer[:length]
	if _, err := io.ReadFull(r.decoder, data); err != nil {
		return nil, err
	}
	if r.blocks.Len() > 0 {
		return nil, fmt.Errorf("a chunk has more than its %d bytes", length)
	}
	if crc32.Checksum(data, castagnoli) != binary.BigEndian.Uint32(chunk[4:]) {
		return nil, errors.New("wrong checksum")
	}
	return data, nil
}
