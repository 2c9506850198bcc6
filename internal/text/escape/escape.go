// Package escape replaces the characters that JSON or XML cannot have in a text.
//
// It is for message bodies, which are often JSON themselves. The standard library takes a branch for each of their
// quotes, and is several times slower. This package checks nothing: bytes above ASCII stay as they are.
package escape

import (
	"encoding/binary"
	"fmt"
	"slices"
)

// Longest is the most bytes that one byte becomes.
const Longest = 6

// wordBytes are stored for each byte, of which the next one overwrites the unused ones.
const wordBytes = 8

// Table has the replacement of each byte.
type Table struct {
	words [256]uint64
	sizes [256]uint8
}

// NewTable returns a table that leaves all other bytes as they are. A replacement has at most Longest bytes.
func NewTable(replacements map[byte]string) *Table {
	t := new(Table)
	for c := range t.words {
		t.words[c], t.sizes[c] = uint64(c), 1
	}
	for c, text := range replacements {
		var word [wordBytes]byte
		t.sizes[c] = uint8(copy(word[:Longest], text))
		t.words[c] = binary.LittleEndian.Uint64(word[:])
	}
	return t
}

// JSON is for the text between the quotes of a string.
var JSON = func() *Table {
	all := map[byte]string{'"': `\"`, '\\': `\\`, '\b': `\b`, '\f': `\f`, '\n': `\n`, '\r': `\r`, '\t': `\t`}
	for c := range byte(' ') {
		if all[c] == "" {
			all[c] = fmt.Sprintf(`\u%04x`, c)
		}
	}
	return NewTable(all)
}()

// Size returns the size of the escaped text.
func (t *Table) Size(text []byte) (n int) {
	for _, c := range text {
		n += int(t.sizes[c])
	}
	return n
}

// Fill appends as much of the escaped text as the capacity of dst has room for, and returns the rest of the text.
// It may leave a few bytes of that capacity unused.
func (t *Table) Fill(dst, text []byte) (filled, rest []byte) {
	n, room := len(dst), dst[:cap(dst)]
	for i, c := range text {
		if n > len(room)-wordBytes {
			return room[:n], text[i:]
		}
		binary.LittleEndian.PutUint64(room[n:n+wordBytes], t.words[c])
		n += int(t.sizes[c])
	}
	return room[:n], nil
}

// Append appends the escaped text.
func (t *Table) Append(dst, text []byte) []byte {
	for dst, text = t.Fill(dst, text); len(text) > 0; {
		dst, text = t.Fill(slices.Grow(dst, len(text)+wordBytes), text)
	}
	return dst
}
