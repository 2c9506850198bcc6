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
	mu     sync.Mutex
	to     io.Writer
	colors bool
	rest   []byte // the beginning of a character, line break or color, which the next write may complete
}

// NewWriter returns a Writer. Call Flush after the last write.
func NewWriter(to io.Writer) *Writer { return &Writer{to: to} }

// AllowColors lets the sequences for a simple color or style pass from now on.
func (w *Writer) AllowColors() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.colors = true
}

var (
	color      = regexp.MustCompile(`^\x1b\[\d\d?m`)
	colorStart = regexp.MustCompile(`^\x1b(\[\d{0,2})?$`)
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
	return !utf8.FullRune(text) || string(text) == "\r" || (w.colors && text[0] == 0x1b && colorStart.Match(text))
}

// appendNext appends the first character of a text or its escape, and returns the rest.
func (w *Writer) appendNext(out, text []byte) (_, rest []byte) {
	r, size := utf8.DecodeRune(text)
	switch {
	case r == '\n', r == '\t', bytes.HasPrefix(text, []byte("\r\n")), w.colors && r == 0x1b && color.Match(text):
	case r < ' ', r == utf8.RuneError && size == 1: // JSON has neither
		return fmt.Appendf(out, `\x%02x`, text[0]), text[1:]
	case unicode.In(r, unicode.Cc, unicode.Bidi_Control):
		return fmt.Appendf(out, `\u%04x`, r), text[size:]
	}
	return append(out, text[:size]...), text[size:]
}
