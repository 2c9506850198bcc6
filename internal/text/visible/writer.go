package visible

import (
	"bytes"
	"fmt"
	"io"
	"regexp"
	"sync"
	"unicode"
	"unicode/utf8"
)

// Writer writes to a terminal. It replaces control characters, changes of direction and bytes that are not UTF-8
// by escapes, and keeps line breaks and tabs. JSON stays valid. Any goroutine may use it.
type Writer struct {
	mu      sync.Mutex
	to      io.Writer
	colors  bool
	returns bool
	rest    []byte // the beginning of a character, line break or color, which the next write may complete
}

// NewWriter returns a Writer. Call Flush after the last write.
func NewWriter(to io.Writer) *Writer { return &Writer{to: to} }

// AllowColors lets the sequences for a simple color or style pass from now on.
func (w *Writer) AllowColors() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.colors = true
}

// AllowReturns lets CR pass from now on, with which a program redraws its progress line.
func (w *Writer) AllowReturns() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.returns = true
}

// style matches a parameter that sets or ends a color or a style. It leaves out blinking, hidden text and fonts.
const style = `(0?[0-479]?|2[1-9]|[34][0-79]|(9|10)[0-7]|[34]8;(5|2;\d{1,3};\d{1,3});\d{1,3})`

var (
	color      = regexp.MustCompile(`^\x1b\[` + style + `(;` + style + `){0,5}m`)
	colorStart = regexp.MustCompile(`^\x1b(\[[\d;]{0,101})?$`) // six parameters of 16 bytes
)

func (w *Writer) Write(p []byte) (int, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	var out []byte
	text := append(w.rest, p...)
	for len(text) > 0 && !w.isIncomplete(text) {
		out, text = w.appendNext(out, text)
	}
	w.rest = bytes.Clone(text)
	if _, err := w.to.Write(out); err != nil {
		return 0, err
	}
	return len(p), nil
}

// Flush writes the bytes that no write has completed.
func (w *Writer) Flush() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	var out []byte
	for len(w.rest) > 0 {
		out, w.rest = w.appendNext(out, w.rest)
	}
	_, err := w.to.Write(out)
	return err
}

func (w *Writer) isIncomplete(text []byte) bool {
	return !utf8.FullRune(text) || (!w.returns && string(text) == "\r") || (w.colors && text[0] == 0x1b && colorStart.Match(text))
}

// appendNext appends the first character of a text or its escape, and returns the rest.
func (w *Writer) appendNext(out, text []byte) (_, rest []byte) {
	r, size := utf8.DecodeRune(text)
	switch {
	case r == '\n', r == '\t':
	case r == '\r' && (w.returns || bytes.HasPrefix(text, []byte("\r\n"))):
	case r == 0x1b && w.colors && color.Match(text):
	case r < ' ', r == utf8.RuneError && size == 1: // JSON has neither
		return fmt.Appendf(out, `\x%02x`, text[0]), text[1:]
	case unicode.In(r, unicode.Cc, unicode.Bidi_Control):
		return fmt.Appendf(out, `\u%04x`, r), text[size:]
	}
	return append(out, text[:size]...), text[size:]
}
