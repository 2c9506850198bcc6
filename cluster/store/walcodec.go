//go:build !wasip1

package store

import (
	"bytes"
	"errors"
	"io"
	"io/fs"
	"reflect"
	"slices"

	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
	"github.com/hashicorp/raft-wal/types"
)

// This file reduces the memory that raft-wal uses for writing. The bytes on the disk stay the same.
//
//   - walCodec encodes all entries into one buffer. raft-wal accepts a codec only under an ID of its own,
//     and would write that ID to the files. So withCodec and codecFiler swap the ID on the way to and from
//     the disk.
//   - leanWriter frees the write buffer that raft-wal keeps for each segment, which is one file of the log.

const (
	// walCodecID is the ID under which raft-wal accepts walCodec. Files contain the ID
	// of the format, wal.CodecBinaryV1: withCodec and codecFiler replace it.
	walCodecID = wal.FirstExternalCodecID

	// entryOverhead is more than the encoded size of an entry's numbers.
	entryOverhead = 128

	// codecBufferMax is the largest buffer that is used again.
	codecBufferMax = 4 << 20
)

// walCodec encodes entries in the format of raft-wal, into a buffer that all calls of
// StoreLogs use. raft-wal allocates and clears a new buffer for each entry, which took an
// eighth of a node's processor time under load.
type walCodec struct {
	wal.BinaryCodec
	buffer []byte
	used   int // bytes of buffer that the current call of StoreLogs has given out
}

// ID implements wal.Codec.
func (*walCodec) ID() uint64 { return walCodecID }

// Encode implements wal.Codec. raft-wal passes an empty bytes.Buffer for each entry. Encode replaces its memory
// by the next free part of the shared buffer, and lets the library's codec write into that.
func (c *walCodec) Encode(l *raft.Log, w io.Writer) error {
	if to, ok := w.(*bytes.Buffer); ok {
		size := len(l.Data) + len(l.Extensions) + entryOverhead
		if c.used+size > len(c.buffer) {
			// The earlier entries of this call keep the old buffer, so nothing is copied.
			c.buffer, c.used = make([]byte, max(size, min(2*len(c.buffer), codecBufferMax))), 0
		}
		*to = *bytes.NewBuffer(c.buffer[c.used : c.used : c.used+size])
		c.used += size
	}
	return c.BinaryCodec.Encode(l, w)
}

// walLog is a log of raft-wal with a walCodec. Calls of StoreLogs do not overlap.
type walLog struct {
	*wal.WAL
	codec *walCodec
}

// GetLog hides the deleted entries that raft-wal still finds in its newest segment. A leader sends a
// snapshot only if its log lacks an entry. A follower that is paused because its disk is full takes no entries,
// so it depends on that snapshot.
//
// raft-wal may close a deleted segment while it is read. That is no damage, so the read is repeated.
func (l walLog) GetLog(index uint64, entry *raft.Log) (err error) {
	for range 3 {
		if first, err := l.FirstIndex(); err == nil && index < first {
			return raft.ErrLogNotFound
		}
		if err = l.WAL.GetLog(index, entry); !errors.Is(err, fs.ErrClosed) {
			break
		}
	}
	return err
}

// StoreLog implements raft.LogStore.
func (l walLog) StoreLog(log *raft.Log) error { return l.StoreLogs([]*raft.Log{log}) }

// StoreLogs implements raft.LogStore. raft-wal copies the encoded entries before it
// returns, so the next call overwrites them.
func (l walLog) StoreLogs(logs []*raft.Log) error {
	err := l.WAL.StoreLogs(logs)
	l.codec.used = 0
	if len(l.codec.buffer) > codecBufferMax { // made for one very large entry
		l.codec.buffer = nil
	}
	return err
}

// withCodec returns a copy of the list of segments in which each has this ID of a codec.
func withCodec(s types.PersistentState, id uint64) types.PersistentState {
	s.Segments = slices.Clone(s.Segments)
	for i := range s.Segments {
		s.Segments[i].Codec = id
	}
	return s
}

// codecFiler creates and opens segments whose files contain the ID of the format.
type codecFiler struct{ walFiler }

// Create implements types.SegmentFiler.
func (f codecFiler) Create(info types.SegmentInfo) (types.SegmentWriter, error) {
	info.Codec = wal.CodecBinaryV1
	return lean(f.walFiler.Create(info))
}

// RecoverTail implements types.SegmentFiler.
func (f codecFiler) RecoverTail(info types.SegmentInfo) (types.SegmentWriter, error) {
	info.Codec = wal.CodecBinaryV1
	return lean(f.walFiler.RecoverTail(info))
}

// Open implements types.SegmentFiler.
func (f codecFiler) Open(info types.SegmentInfo) (types.SegmentReader, error) {
	info.Codec = wal.CodecBinaryV1
	return f.walFiler.Open(info)
}

// leanWriter frees the write buffer of a segment after a large write, and after the last one.
// raft-wal keeps it until the segment is deleted: 32 MiB for each segment with an entry of 16 MiB.
type leanWriter struct {
	types.SegmentWriter
	buffer *[]byte // raft-wal's own field; empty between two writes, but has the header before the first
}

// lean wraps a segment.Writer. The library has no method for its buffer. If it renames the field,
// every test that opens a log fails.
func lean(w types.SegmentWriter, err error) (types.SegmentWriter, error) {
	if err != nil {
		return nil, err
	}
	field := reflect.ValueOf(w).Elem().FieldByName("writer").FieldByName("commitBuf")
	return leanWriter{w, reflect.NewAt(field.Type(), field.Addr().UnsafePointer()).Interface().(*[]byte)}, nil
}

// Append implements types.SegmentWriter.
func (w leanWriter) Append(entries []types.LogEntry) error {
	size := 0
	for _, e := range entries {
		size += len(e.Data) + entryOverhead
	}
	large := size > codecBufferMax
	// raft-wal would round its buffer up to a power of two, so it is grown here. The extra 64th is for the index
	// that raft-wal appends when the segment is full.
	if large {
		*w.buffer = slices.Grow(*w.buffer, size+size/64)
	}
	err := w.SegmentWriter.Append(entries)
	if sealed, _, _ := w.Sealed(); sealed || large { // a sealed segment is full, and gets no more writes
		*w.buffer = append([]byte(nil), *w.buffer...) // a copy without the spare capacity
	}
	return err
}
