package fsm

import (
	"strings"
	"unicode/utf8"

	"github.com/ferrymq/ferrymq/fsm/command"
)

// errorGap stands for the parts that a short error lacks. Package letters recognises short errors by it.
const errorGap = "…"

// shortError returns what a short history keeps of an error. Of a long stack trace that is the line by which
// letters.Summary groups dead letters, and from version 9 on also the start, where PHP and Java name the exception.
// A line that is too long loses its middle.
func shortError(v command.Version, text string) string {
	if len(text) <= shortErrorBytes {
		return text
	}
	before, line := splitAtSummary(text)
	short := line + "\n" + errorGap
	if len(short) > shortErrorBytes {
		const half = (shortErrorBytes - len(errorGap)) / 2
		return strings.ToValidUTF8(line[:half], "") + errorGap + strings.ToValidUTF8(line[len(line)-half:], "")
	}
	const joint = "\n" + errorGap + "\n"
	if start := errorStart(before, shortErrorBytes-len(joint)-len(short)); start != "" && v.KeepsErrorStarts() {
		return start + joint + short
	}
	return short
}

// splitAtSummary returns the last line that is no frame of a stack trace, and the text before it.
func splitAtSummary(text string) (before, summary string) {
	text, _, _ = strings.Cut(text, "\ngoroutine ") // Go does not indent its frames
	// Package unicode would not do, because it changes with the version of Go.
	isLetter := func(r rune) bool {
		return ('a' <= r && r <= 'z') || ('A' <= r && r <= 'Z') || (r >= utf8.RuneSelf && r != '…')
	}
	summary, at := text, 0
	for line := range strings.Lines(text) {
		if line[0] != ' ' && line[0] != '\t' && strings.ContainsFunc(line, isLetter) && !strings.HasPrefix(line, "Node.js v") {
			before, summary = text[:at], strings.TrimRight(line, "\r\n")
		}
		at += len(line)
	}
	return before, summary
}

// errorStart returns at most room bytes from the start of an error. It saves memory by ending at the first frame.
func errorStart(text string, room int) string {
	for _, frame := range []string{"\n  File \"", "\n\tat ", "\n    at ", "\n#0 "} {
		text, _, _ = strings.Cut(text, frame)
	}
	text = text[:min(len(text), max(0, room))]
	return strings.Trim(strings.ToValidUTF8(text, ""), "\r\n")
}
