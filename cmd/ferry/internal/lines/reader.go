// Package lines reads an input line by line, and keeps sets of line numbers, for
// `ferry publish --lines`. The length of a line and the size of a set are bounded.
//
// It neither opens files nor publishes. Start reading at Reader in reader.go, then Set in set.go.
package lines

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/ferrymq/ferrymq/internal/text/bom"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	// readAhead is the number of bytes that are read at a time.
	readAhead = 256 << 10
	// MaxBytes is the longest message or line that is read: longer than any valid
	// message, so that the cluster reports its own limit.
	MaxBytes = 16 * api.MaxMessageBytes
)

var (
	errTooLong = fmt.Errorf("longer than %d bytes", MaxBytes)
	errUTF16   = fmt.Errorf("%w: --raw publishes the bytes unchanged", bom.ErrNotUTF16)
)

// Reader reads the lines of an input.
type Reader struct{ in *bufio.Reader }

// NewReader returns a reader that ends with the error of ctx, also while its input has nothing to
// read. Unless raw is set, it removes a byte-order mark and converts UTF-16 to UTF-8. For that it
// waits for the first bytes.
func NewReader(ctx context.Context, in io.Reader, raw bool) *Reader {
	r := &Reader{bufio.NewReaderSize(readUntil(ctx, in), readAhead)}
	if !raw {
		r.in = bom.Decode(r.in)
	}
	return r
}

// Next returns the next line, copied and without its line end, or io.EOF. The last line needs no
// line end.
func (r *Reader) Next() ([]byte, error) {
	var line []byte
	for {
		part, err := r.in.ReadSlice('\n')
		line = append(line, part...)
		switch {
		case errors.Is(err, bufio.ErrBufferFull) && len(line) <= MaxBytes:
			continue
		case errors.Is(err, bufio.ErrBufferFull):
			return nil, errTooLong
		case errors.Is(err, io.EOF) && len(line) > 0:
			return line, nil
		case errors.Is(err, bom.ErrNotUTF16):
			return nil, errUTF16
		case err != nil:
			return nil, err
		}
		line = line[:len(line)-1]
		if n := len(line); n > 0 && line[n-1] == '\r' {
			line = line[:n-1]
		}
		return line, nil
	}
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
