// Package lines reads an input line by line, and keeps sets of line numbers, for
// `ferry publish --lines`. The length of a line and the size of a set are bounded.
//
// It neither opens files nor publishes. Start reading at Reader in reader.go, then Set in set.go.
package lines

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/ferrymq/ferrymq/internal/text/textfile"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	// readAhead is the number of bytes that are read at a time.
	readAhead = 256 << 10
	// MaxBytes is the longest message or line that is read. No node accepts more, and one with a
	// lower limit reports that itself.
	MaxBytes = api.MaxMessageBytesV4
)

// ErrTooLong is the error for more than MaxBytes.
var ErrTooLong = fmt.Errorf("longer than %d bytes, the highest --message-max", api.MaxBodyBytesV4)

// Reader reads the lines of an input. They end in LF or CRLF. In an input without LF they end in CR.
// Otherwise a CR is a part of its line, as in HL7.
type Reader struct {
	in     *bufio.Reader
	raw    bool
	end    byte   // of lines
	read   uint64 // number of lines
	withCR uint64 // number of the first line that has a CR in it
}

// NewReader returns a reader that ends with the error of ctx, also while its input has nothing to
// read. Unless raw is set, it removes a byte-order mark and converts UTF-16 to UTF-8. For that it
// waits for the first three bytes. With raw, CR alone never ends a line.
func NewReader(ctx context.Context, in io.Reader, raw bool) *Reader {
	in = readUntil(ctx, in)
	if !raw {
		in = textfile.NewReader(in)
	}
	return &Reader{in: bufio.NewReaderSize(in, readAhead), raw: raw, end: '\n'}
}

// Next returns the next line, copied and without its line end, or io.EOF. The last line needs no
// line end.
func (r *Reader) Next() ([]byte, error) {
	line, err := r.untilEnd()
	tooLong, last := errors.Is(err, bufio.ErrBufferFull), errors.Is(err, io.EOF) && len(line) > 0
	switch {
	case (tooLong || last) && r.read == 0 && r.hasCR(line):
		r.in, r.end = bufio.NewReaderSize(io.MultiReader(bytes.NewReader(line), r.in), readAhead), '\r'
		return r.Next()
	case tooLong:
		return nil, ErrTooLong
	case err == nil:
		line = bytes.TrimSuffix(line[:len(line)-1], []byte("\r"))
	case !last:
		return nil, err
	}
	r.read++
	if r.withCR == 0 && r.hasCR(line) {
		r.withCR = r.read
	}
	return line, nil
}

func (r *Reader) hasCR(line []byte) bool { return !r.raw && bytes.IndexByte(line, '\r') >= 0 }

// untilEnd returns a line with its end, or the part of it that came before an error.
func (r *Reader) untilEnd() (line []byte, _ error) {
	for {
		part, err := r.in.ReadSlice(r.end)
		if line = append(line, part...); !errors.Is(err, bufio.ErrBufferFull) || len(line) > MaxBytes {
			return line, err
		}
	}
}

// Note tells the user how a CR without LF was read. It returns "" if there was none.
func (r *Reader) Note() string {
	switch {
	case r.end == '\r':
		return "The input has no LF, so each CR ended a line. --raw keeps CR in the message."
	case r.withCR > 0:
		return fmt.Sprintf("Line %d is the first with a CR in it, which did not end the line. If it should, convert the line ends to LF; if not, --raw turns this note off.", r.withCR)
	}
	return ""
}

// endingReader reads ahead in a goroutine, so that Read can return when the context
// ends. A read from a terminal or pipe cannot be interrupted.
type endingReader struct {
	ctx    context.Context
	chunks chan chunk
	free   chan []byte
	now    chunk
	rest   []byte
}

type chunk struct {
	data []byte
	err  error
}

func readUntil(ctx context.Context, in io.Reader) *endingReader {
	r := &endingReader{ctx: ctx, chunks: make(chan chunk), free: make(chan []byte, 2)}
	r.free <- make([]byte, readAhead)
	r.free <- make([]byte, readAhead)
	go r.read(in) // ends with the input, or after the first read that returns after the end of ctx
	return r
}

func (r *endingReader) read(in io.Reader) {
	for {
		var buffer []byte
		select {
		case buffer = <-r.free:
		case <-r.ctx.Done():
			return
		}
		n, err := in.Read(buffer)
		select {
		case r.chunks <- chunk{buffer[:n], err}:
		case <-r.ctx.Done():
			return
		}
		if err != nil {
			return
		}
	}
}

// Read returns the error of the context after its end.
func (r *endingReader) Read(p []byte) (int, error) {
	for len(r.rest) == 0 {
		if r.now.err != nil {
			return 0, r.now.err
		}
		if r.now.data != nil {
			r.free <- r.now.data[:readAhead]
		}
		select {
		case r.now = <-r.chunks:
			r.rest = r.now.data
		case <-r.ctx.Done():
			r.now = chunk{err: r.ctx.Err()}
		}
	}
	n := copy(p, r.rest)
	r.rest = r.rest[n:]
	return n, nil
}
