// Package textfile reads text as other systems save it: with a byte-order mark, in UTF-16, or with lines
// that end in CR alone. It guesses no encoding: without the mark of UTF-16, all bytes stay as they are.
package textfile

import (
	"bytes"
	"io"
	"unicode/utf8"

	"golang.org/x/text/encoding/unicode"
	"golang.org/x/text/transform"
)

// NewReader returns a reader that removes a byte-order mark, and converts UTF-16 to UTF-8. It waits for the
// first three bytes.
func NewReader(in io.Reader) io.Reader {
	return transform.NewReader(in, unicode.BOMOverride(transform.Nop))
}

// Decode returns a copy of a file as NewReader reads it, with LF in place of each CR that no LF follows.
func Decode(data []byte) []byte {
	text, _, _ := transform.Bytes(unicode.BOMOverride(transform.Nop), data) // broken UTF-16 becomes U+FFFD, not an error
	for i, c := range text {
		if c == '\r' && (i+1 == len(text) || text[i+1] != '\n') {
			text[i] = '\n'
		}
	}
	return text
}

// DecodeJoined is like Decode for several files that were joined, as is usual with PEM. Each may have a mark.
func DecodeJoined(data []byte) []byte { return bytes.ReplaceAll(Decode(data), []byte("\ufeff"), nil) }

// InvalidLine returns the number of the first line that is not UTF-8, or 0.
func InvalidLine(text []byte) (number int) {
	for line := range bytes.Lines(text) {
		number++
		if !utf8.Valid(line) {
			return number
		}
	}
	return 0
}
