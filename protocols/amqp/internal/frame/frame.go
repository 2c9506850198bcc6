package frame

import (
	"encoding/binary"
	"io"
	"sync"
)

// Protocol is the header that a client sends first, and a server's answer to any other protocol.
const Protocol = "AMQP\x00\x00\x09\x01"

// Type is the type of a frame.
type Type uint8

// The types of frames. A message is a method, a content header, and as many body frames as its size needs.
const (
	TypeMethod    Type = 1
	TypeHeader    Type = 2
	TypeBody      Type = 3
	TypeHeartbeat Type = 8
)

// A frame on the wire:
//
//	type (1) | channel (2) | size of the payload (4) | payload | 0xCE
const (
	// Overhead is the number of bytes that a frame adds to its payload. The limits of frames include it.
	Overhead = headBytes + 1
	// MinLimit and MaxLimit are the smallest and the largest limit of frames that a peer may ask for.
	MinLimit = 4096
	MaxLimit = 128 << 10

	largeBytes = MaxLimit + Overhead
	headBytes  = 7
	endMark    = 0xCE
)

// Frame is a frame that was read.
type Frame struct {
	Type    Type
	Channel uint16
	Payload []byte // valid until the next call of the Reader
}

// Memory decides what a Reader may use beside its small buffer.
type Memory interface {
	// Borrow takes the memory of a buffer for the largest frame, if there is some to spare. Return gives it back.
	Borrow(bytes int) bool
	Return(bytes int)
	// MayReadAhead reports whether that buffer may be filled beyond the current frame.
	MayReadAhead() bool
	// Reserve waits for the memory of a large frame that has found no buffer to borrow. The frame has no payload
	// yet, and the Reader keeps nothing of it once Next has returned it.
	Reserve(f Frame, bytes int) error
}

// Reader reads frames. It has a small buffer, and borrows a large one only while frames are large or arrive
// faster than they are read.
type Reader struct {
	// Limit is the size of the largest frame that is accepted.
	Limit int
	// Memory may be nil: each large frame is then allocated without asking. Otherwise Limit is at most MaxLimit.
	Memory Memory

	from       io.Reader
	small      []byte
	large      *[largeBytes]byte // from largeBuffers, or nil
	buffer     []byte            // one of the two, or that of a single frame
	start, end int               // of the unread bytes
}

var largeBuffers = sync.Pool{New: func() any { return new([largeBytes]byte) }}

// NewReader returns a reader of frames of at most limit bytes.
func NewReader(from io.Reader, limit int) *Reader {
	small := make([]byte, MinLimit)
	return &Reader{Limit: limit, from: from, small: small, buffer: small}
}

// Next returns the next frame. After an *Error the start of the following frame is unknown. After an
// error of the source, such as a timeout, Next may be called again.
func (r *Reader) Next() (Frame, error) {
	if err := r.fill(Frame{}, headBytes); err != nil {
		return Frame{}, err
	}
	head := r.buffer[r.start:]
	f := Frame{Type: Type(head[0]), Channel: binary.BigEndian.Uint16(head[1:])}
	size := int64(binary.BigEndian.Uint32(head[3:]))
	if f.Type != TypeHeartbeat && (f.Type < TypeMethod || f.Type > TypeBody) {
		return Frame{}, Errorf(FrameError, "the frame type %d is unknown", f.Type)
	}
	// Like RabbitMQ, this tolerates clients that leave the overhead out when they split a body.
	if size > int64(r.Limit) {
		return Frame{}, Errorf(FrameError, "frame_too_large: a frame has %d bytes, and the limit is %d", size+Overhead, r.Limit)
	}
	whole, err := r.take(f, int(size)+Overhead)
	if err != nil {
		return Frame{}, err
	}
	last := len(whole) - 1
	if whole[last] != endMark {
		return Frame{}, Errorf(FrameError, "a frame ends with the byte %d instead of %d", whole[last], endMark)
	}
	f.Payload = whole[headBytes:last:last]
	return f, nil
}

// Peek waits for the next n bytes, for a caller that reads the frames of another protocol.
func (r *Reader) Peek(n int) ([]byte, error) {
	if err := r.fill(Frame{}, n); err != nil {
		return nil, err
	}
	return r.buffer[r.start : r.start+n], nil
}

// Take is like Peek, and removes the bytes. n is at most Limit.
func (r *Reader) Take(n int) ([]byte, error) { return r.take(Frame{}, n) }

func (r *Reader) take(f Frame, n int) ([]byte, error) {
	if err := r.fill(f, n); err != nil {
		return nil, err
	}
	whole := r.buffer[r.start : r.start+n : r.start+n]
	r.start += n
	if r.large == nil && len(r.buffer) > len(r.small) {
		r.buffer, r.start, r.end = r.small, 0, 0
	}
	return whole, nil
}

// fill reads until n bytes of a frame are unread.
func (r *Reader) fill(f Frame, n int) error {
	if r.end-r.start >= n {
		return nil
	}
	unread, isLarge := r.buffer[r.start:r.end], n > len(r.small)
	// Without unread bytes, the next ones may not come for hours.
	ahead := len(unread) > 0 && (r.end == len(r.buffer) || isLarge) && r.Memory != nil && r.Memory.MayReadAhead()
	borrows := (ahead || isLarge) && r.borrow()
	switch {
	case borrows && ahead:
		r.buffer = r.large[:r.Limit+Overhead]
	case borrows:
		r.buffer = r.large[:n]
	case isLarge:
		if r.Memory != nil {
			if err := r.Memory.Reserve(f, n-Overhead); err != nil {
				return err
			}
		}
		r.buffer = make([]byte, n)
	default:
		r.buffer = r.small
	}
	r.start, r.end = 0, copy(r.buffer, unread)
	if !borrows && r.large != nil {
		largeBuffers.Put(r.large)
		r.large = nil
		r.Memory.Return(largeBytes)
	}
	read, err := io.ReadAtLeast(r.from, r.buffer[r.end:], n-r.end)
	r.end += read
	return err
}

// borrow reports whether the reader has a large buffer, and tries to get one if not.
func (r *Reader) borrow() bool {
	if r.large == nil && r.Memory != nil && r.Memory.Borrow(largeBytes) {
		r.large = largeBuffers.Get().(*[largeBytes]byte)
	}
	return r.large != nil
}

// Header is a content header.
type Header struct {
	BodySize   uint64
	Properties []byte // from the flags on; part of the payload, and not checked
}

// ReadHeader decodes the payload of a content header.
func ReadHeader(payload []byte) (h Header, err error) {
	var class uint16
	c := codec{b: payload, reading: true}.short(&class).unused(2).longLong(&h.BodySize)
	switch {
	case c.err != nil || len(c.b) < 2:
		return Header{}, Errorf(FrameError, "cannot decode a content header: %v", errShort)
	case class != ClassBasic:
		return Header{}, Errorf(UnexpectedFrame, "expected content header for class %d, got one for class %d instead", ClassBasic, class)
	}
	h.Properties = c.b
	return h, nil
}

// AppendHeader appends the frame of a content header. Empty properties stand for none.
func AppendHeader(b []byte, channel uint16, h Header) []byte {
	start, class := len(b), uint16(ClassBasic)
	c := codec{b: begin(b, TypeHeader, channel)}.short(&class).unused(2).longLong(&h.BodySize)
	if len(h.Properties) == 0 {
		c = c.unused(2)
	}
	return finish(append(c.b, h.Properties...), start)
}

// AppendContent appends a content header, and the body in frames of at most limit bytes. The protocol
// cannot split a header.
func AppendContent(b []byte, channel uint16, properties, body []byte, limit int) []byte {
	b = AppendHeader(b, channel, Header{BodySize: uint64(len(body)), Properties: properties})
	for len(body) > 0 {
		n := min(len(body), limit-Overhead)
		b, body = Append(b, Frame{TypeBody, channel, body[:n]}), body[n:]
	}
	return b
}

// Append appends a frame.
func Append(b []byte, f Frame) []byte {
	return finish(append(begin(b, f.Type, f.Channel), f.Payload...), len(b))
}

func begin(b []byte, t Type, channel uint16) []byte {
	return append(b, byte(t), byte(channel>>8), byte(channel), 0, 0, 0, 0)
}

// finish completes the frame that begins at start.
func finish(b []byte, start int) []byte {
	binary.BigEndian.PutUint32(b[start+3:], uint32(len(b)-start-headBytes))
	return append(b, endMark)
}
