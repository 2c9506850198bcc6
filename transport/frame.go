package transport

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"

	"github.com/ferrymq/ferrymq/transport/api"
)

// A frame, big endian:
//
//	 0        4     6       8        12       16
//	+--------+-----+-------+--------+--------+----------------+
//	| length | op  | flags | stream | CRC32C | payload        |
//	+--------+-----+-------+--------+--------+----------------+
//
// length is the length of the payload. The checksum covers the first 12 bytes and the
// payload. No flags are defined yet; unknown flags are ignored.

// HeaderSize is the size of a frame's header.
const HeaderSize = 16

// readStep is the memory that is allocated for a payload before any of it has arrived.
// So connections that announce large frames and send no data cannot exhaust the memory.
// A connection that has sent more than that gets as much at once, up to readStepMax.
const (
	readStep    = 64 << 10
	readStepMax = FrameMax
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Frame is one message of the protocol.
type Frame struct {
	Op      Op
	Flags   uint16
	Stream  uint32
	Payload []byte
}

// Size returns the size of the frame in bytes, including the header.
func (f Frame) Size() int { return HeaderSize + len(f.Payload) }

// AppendFrame appends the frame to dst.
func AppendFrame(dst []byte, f Frame) []byte {
	start := len(dst)
	dst = append(append(dst, make([]byte, HeaderSize)...), f.Payload...)
	putHeader(dst[start:], f.Op, f.Flags, f.Stream)
	putChecksum(dst[start:])
	return dst
}

// BeginFrame returns a FrameBuffer with an empty header. The caller appends a payload of about size bytes, and passes
// the result to Conn.SendBuilt.
func BeginFrame(size int) []byte { return append(FrameBuffer(size), make([]byte, HeaderSize)...) }

// putHeader writes the header of a frame, without the checksum.
func putHeader(frame []byte, op Op, flags uint16, stream uint32) {
	binary.BigEndian.PutUint32(frame, uint32(len(frame)-HeaderSize))
	binary.BigEndian.PutUint16(frame[4:], uint16(op))
	binary.BigEndian.PutUint16(frame[6:], flags)
	binary.BigEndian.PutUint32(frame[8:], stream)
}

func putChecksum(frame []byte) {
	binary.BigEndian.PutUint32(frame[12:], checksum(frame, frame[HeaderSize:]))
}

func checksum(header, payload []byte) uint32 {
	sum := crc32.Update(0, castagnoli, header[:12])
	return crc32.Update(sum, castagnoli, payload)
}

// ReadFrame reads one frame whose payload has at most limit bytes. It stores the
// payload in buf if that is large enough, and otherwise in new memory. The error is
// io.EOF if the stream ends between two frames, a *FrameError for invalid data, and
// otherwise the error of r.
func ReadFrame(r io.Reader, buf []byte, limit uint32) (Frame, error) {
	if cap(buf) < HeaderSize {
		return readFrame(r, make([]byte, HeaderSize), buf, limit, readStep, true)
	}
	return readFrame(r, buf[:HeaderSize], buf, limit, readStep, true)
}

// readFrame implements ReadFrame. h is the memory for the header, which may be part of
// buf. first is the most memory that is allocated before any of the payload has arrived.
func readFrame(r io.Reader, h, buf []byte, limit uint32, first int, verify bool) (Frame, error) {
	if _, err := io.ReadFull(r, h); err != nil {
		if err == io.ErrUnexpectedEOF {
			err = frameError(ErrTruncated, 0, "stream ends inside a header")
		}
		return Frame{}, err
	}
	f, length, want, err := parseHeader(h, limit)
	if err != nil {
		return Frame{}, err
	}
	sum := crc32.Update(0, castagnoli, h[:12])
	if f.Payload, err = readPayload(r, buf, length, first); err != nil {
		return Frame{}, err
	}
	if verify && crc32.Update(sum, castagnoli, f.Payload) != want {
		return Frame{}, frameError(ErrChecksum, 12, "of a frame with "+f.Op.String())
	}
	return f, nil
}

// DecodeFrame decodes the frame at the beginning of b and returns its size. The payload
// aliases b.
func DecodeFrame(b []byte, limit uint32) (f Frame, size int, err error) {
	if len(b) < HeaderSize {
		return Frame{}, 0, frameError(ErrTruncated, len(b), "inside a header")
	}
	f, length, want, err := parseHeader(b, limit)
	if err != nil {
		return Frame{}, 0, err
	}
	size = HeaderSize + length
	if len(b) < size {
		return Frame{}, 0, frameError(ErrTruncated, len(b), "inside a payload")
	}
	f.Payload = b[HeaderSize:size:size]
	if checksum(b, f.Payload) != want {
		return Frame{}, 0, frameError(ErrChecksum, 12, "of a frame with "+f.Op.String())
	}
	return f, size, nil
}

func parseHeader(h []byte, limit uint32) (f Frame, length int, sum uint32, err error) {
	n := binary.BigEndian.Uint32(h)
	if n > limit {
		return f, 0, 0, frameError(ErrFrameTooLarge, 0, fmt.Sprintf("%d bytes claimed, at most %d are taken", n, limit))
	}
	f.Op = Op(binary.BigEndian.Uint16(h[4:]))
	f.Flags = binary.BigEndian.Uint16(h[6:])
	f.Stream = binary.BigEndian.Uint32(h[8:])
	return f, int(n), binary.BigEndian.Uint32(h[12:]), nil
}

// readPayload reads n bytes, into buf if it is large enough.
func readPayload(r io.Reader, buf []byte, n, first int) ([]byte, error) {
	if n <= cap(buf) || n <= first {
		if n > cap(buf) {
			buf = make([]byte, n)
		}
		return buf[:n], readInto(r, buf[:n], 0)
	}
	have := 0
	for have < n {
		step := min(n, max(first, 2*have))
		if step > cap(buf) {
			buf = append(make([]byte, 0, step), buf[:have]...)
		}
		step = min(n, cap(buf))
		if err := readInto(r, buf[have:step], have); err != nil {
			return nil, err
		}
		have = step
	}
	return buf[:n], nil
}

func readInto(r io.Reader, b []byte, before int) error {
	n, err := io.ReadFull(r, b)
	if (err == io.EOF && len(b) > 0) || err == io.ErrUnexpectedEOF {
		return frameError(ErrTruncated, HeaderSize+before+n, "stream ends inside a payload")
	}
	return err
}

// Errors in received data. They are wrapped in a *FrameError, which has the offset;
// test them with errors.Is.
var (
	ErrTruncated     = errors.New("truncated")
	ErrFrameTooLarge = errors.New("frame too large")
	ErrChecksum      = errors.New("wrong checksum")
	ErrMalformed     = errors.New("malformed")
	ErrMagic         = errors.New("not the FerryMQ protocol")
	ErrVersion       = errors.New("unknown protocol version")
	ErrProof         = errors.New("cluster key not proven")
)

// Errors of a connection or the port.
var (
	ErrClosed     = errors.New("transport: connection closed")
	ErrOutboxFull = errors.New("transport: outbox full")
	ErrMuxClosed  = errors.New("transport: port closed")
)

// FrameError describes an error in received data and its position.
type FrameError struct {
	Err    error  // one of the errors above
	Offset int64  // in the frame, the payload or, for a Conn, the stream; see Of
	Of     string // the data that Offset refers to: "frame", "preface", "stream", or the name of a body
	Detail string
	Cause  error // the *wire.Error of a body, or nil
}

func (e *FrameError) Error() string {
	text := fmt.Sprintf("transport: %v at offset %d of the %s", e.Err, e.Offset, e.Of)
	if e.Detail != "" {
		text += ": " + e.Detail
	}
	return text
}

// Unwrap returns Err and, if there is one, Cause.
func (e *FrameError) Unwrap() []error {
	if e.Cause == nil {
		return []error{e.Err}
	}
	return []error{e.Err, e.Cause}
}

// Code returns the protocol's code for the error.
func (e *FrameError) Code() api.Code {
	switch e.Err {
	case ErrFrameTooLarge:
		return api.CodeTooLarge
	case ErrVersion:
		return api.CodeVersion
	case ErrMagic, ErrProof:
		return api.CodeHandshake
	}
	return api.CodeMalformed
}

func frameError(err error, offset int, detail string) error {
	return &FrameError{Err: err, Offset: int64(offset), Of: "frame", Detail: detail}
}
