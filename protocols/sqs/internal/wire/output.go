package wire

import (
	"bufio"
	"bytes"
	"encoding/base64"
	"encoding/binary"
	"net/http"
	"reflect"
	"strconv"
	"sync"
	"unicode/utf8"

	"github.com/ferrymq/ferrymq/internal/text/escape"
)

// outputBytes is the memory that an answer needs while it is written. A larger one is sent in chunks.
const outputBytes = 32 << 10

var buffers = sync.Pool{New: func() any { return bufio.NewWriterSize(nil, outputBytes) }}

// output is the body of an answer. The Writer keeps its first error until close.
type output struct {
	*bufio.Writer
	response response
}

// response sends the status before the first bytes.
type response struct {
	http.ResponseWriter
	status int
	begun  bool
}

func (r *response) Write(b []byte) (int, error) {
	if !r.begun {
		r.begun = true
		r.WriteHeader(r.status)
	}
	return r.ResponseWriter.Write(b)
}

func newOutput(w http.ResponseWriter, status int) *output {
	o := &output{Writer: buffers.Get().(*bufio.Writer), response: response{ResponseWriter: w, status: status}}
	o.Reset(&o.response)
	return o
}

func (o *output) close() error {
	if !o.response.begun {
		o.response.Header().Set("Content-Length", strconv.Itoa(o.Buffered()))
	}
	err := o.Flush()
	o.Reset(nil)
	buffers.Put(o.Writer)
	return err
}

func (o *output) put(parts ...string) {
	for _, part := range parts {
		o.WriteString(part)
	}
}

// single writes a value that is no struct or slice. Characters for which IsText is false become U+FFFD.
func (o *output) single(s *shape, v reflect.Value, e *escape.Table) {
	v = reflect.Indirect(v)
	switch s.kind {
	case kindString:
		o.escaped([]byte(v.String()), e)
	case kindText:
		o.escaped(v.Bytes(), e)
	case kindBinary:
		o.Write(base64.StdEncoding.AppendEncode(o.AvailableBuffer(), v.Bytes()))
	case kindInt:
		o.WriteString(strconv.FormatInt(v.Int(), 10))
	case kindBool:
		o.WriteString(strconv.FormatBool(v.Bool()))
	}
}

func (o *output) escaped(text []byte, e *escape.Table) {
	if !IsText(text) {
		text = bytes.Map(func(r rune) rune { // it also replaces each byte that is not UTF-8
			if isCarried(r) {
				return r
			}
			return utf8.RuneError
		}, text)
	}
	for {
		var part []byte
		part, text = e.Fill(o.AvailableBuffer(), text)
		o.Write(part)
		if len(text) == 0 || o.Flush() != nil {
			return
		}
	}
}

// IsText reports whether b is UTF-8 with only characters that XML can carry. SQS allows no others in
// either form.
func IsText(b []byte) bool {
	const each = 0x0101010101010101
	for len(b) > 0 {
		// Eight bytes at once are printable ASCII if none has its high bit, also after subtracting a space.
		if len(b) >= 8 {
			if word := binary.LittleEndian.Uint64(b); (word|(word-each*' '))&(each*utf8.RuneSelf) == 0 {
				b = b[8:]
				continue
			}
		}
		r, size := utf8.DecodeRune(b)
		if !isCarried(r) || (r == utf8.RuneError && size == 1) {
			return false
		}
		b = b[size:]
	}
	return true
}

// isCarried reports whether XML can carry a character.
func isCarried(r rune) bool {
	return (r >= ' ' || r == '\t' || r == '\n' || r == '\r') && r != 0xFFFE && r != 0xFFFF
}
