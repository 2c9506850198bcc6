package api

import (
	"strings"
	"unicode/utf8"
)

const (
	errorGap       = "…"
	errorHeadBytes = MaxErrorBytes / 4
	errorLineBytes = MaxErrorBytes / 8 // that are given up to cut between two lines
)

// ShortenError returns what a message keeps of an error. A text above MaxErrorBytes loses its middle,
// because a stack trace has the exception at its end in Python, and at its beginning in Java. The state
// machine uses it, so a change needs a new machine version.
func ShortenError(text string) string {
	if len(text) <= MaxErrorBytes {
		return text
	}
	head, tail := errorHeadBytes, len(text)-(MaxErrorBytes-errorHeadBytes-len(errorGap))
	for range utf8.UTFMax - 1 {
		if !utf8.RuneStart(text[head]) {
			head--
		}
		if !utf8.RuneStart(text[tail]) {
			tail++
		}
	}
	if i := strings.LastIndexByte(text[:head], '\n'); i >= head-errorLineBytes {
		head = i + 1
	}
	tail += max(0, strings.IndexByte(text[tail:tail+errorLineBytes], '\n'))
	return text[:head] + errorGap + text[tail:]
}
