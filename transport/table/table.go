// Package table reads and writes the field tables and the message properties
// of AMQP 0-9-1. Records, the state machine and the AMQP door all use it.
//
// A [Table] stays in its encoded form, so order, types and repeated names
// survive, and reading one allocates nothing. Bytes from outside go through
// [Table.Check] or [ReadProperties] first. The other functions never panic on
// unchecked bytes: they stop at the first entry that is damaged.
//
//	table = { length(1) name type(1) value }
//	array = { type(1) value }
//
// Numbers are big-endian. Text, bytes, arrays and nested tables begin with a
// length of four bytes. The types are RabbitMQ's, which differ from those of
// the specification: 's' is an integer of 16 bits.
package table

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"iter"
	"slices"
)

const (
	// MaxDepth is how deep tables and arrays may be nested. The outermost
	// table counts.
	MaxDepth = 32
	// MaxName is the longest name of an entry, in bytes.
	MaxName = 255
)

// ErrMalformed is wrapped by every error about bytes or JSON that are no
// table or no properties.
var ErrMalformed = errors.New("malformed")

var (
	errCut  = fmt.Errorf("%w field table: it ends inside an entry", ErrMalformed)
	errDeep = fmt.Errorf("%w field table: it is nested more than %d deep", ErrMalformed, MaxDepth)
)

// Table is the entries of a field table, without the length in front. The
// nil Table is empty. No method changes its receiver.
type Table []byte

// Check returns an error if t is cut short, has a value of an unknown type or
// is nested more than [MaxDepth] deep.
func (t Table) Check() error { return check(t, true, 1) }

// check checks the entries of a table (named) or the items of an array.
func check(b []byte, named bool, depth int) error {
	if depth > MaxDepth {
		return errDeep
	}
	for len(b) > 0 {
		var v Value
		var err error
		if named {
			_, v, b, err = cutEntry(b)
		} else {
			v, b, err = cutValue(b)
		}
		if err == nil && (v.Type == TypeTable || v.Type == TypeArray) {
			err = check(v.Raw, v.Type == TypeTable, depth+1)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// cutEntry splits off the first entry of b, which must not be empty.
func cutEntry(b []byte) (name []byte, v Value, rest []byte, err error) {
	end := 1 + int(b[0])
	if end > len(b) {
		return nil, Value{}, nil, errCut
	}
	v, rest, err = cutValue(b[end:])
	return b[1:end:end], v, rest, err
}

// cutValue splits off the type and value that b begins with.
func cutValue(b []byte) (v Value, rest []byte, err error) {
	if len(b) == 0 {
		return Value{}, nil, errCut
	}
	typ, b := b[0], b[1:]
	size := sizeOf(typ)
	switch size {
	case sizeUnknown:
		return Value{}, nil, fmt.Errorf("%w field table: a value has the unknown type %q", ErrMalformed, typ)
	case sizeInFront:
		if len(b) < 4 || uint64(binary.BigEndian.Uint32(b)) > uint64(len(b)-4) {
			return Value{}, nil, errCut
		}
		size, b = int(binary.BigEndian.Uint32(b)), b[4:]
	}
	if size > len(b) {
		return Value{}, nil, errCut
	}
	return Value{typ, b[:size:size]}, b[size:], nil
}

// All yields the name and value of each entry in order. Both point into t.
func (t Table) All() iter.Seq2[[]byte, Value] {
	return func(yield func([]byte, Value) bool) {
		for b := []byte(t); len(b) > 0; {
			name, v, rest, err := cutEntry(b)
			if err != nil || !yield(name, v) {
				return
			}
			b = rest
		}
	}
}

// Get returns the value of the first entry with this name.
func (t Table) Get(name string) (Value, bool) {
	for b := []byte(t); len(b) > 0; {
		n, v, rest, err := cutEntry(b)
		if err != nil {
			break
		}
		if string(n) == name {
			return v, true
		}
		b = rest
	}
	return Value{}, false
}

// Without returns t without the entries that have one of these names. It
// returns t itself if there are none.
func (t Table) Without(names ...string) Table {
	if !slices.ContainsFunc(names, t.has) {
		return t
	}
	kept := make(Table, 0, len(t))
	for name, v := range t.All() {
		if !slices.Contains(names, string(name)) {
			kept = Append(kept, string(name), v)
		}
	}
	return kept
}

func (t Table) has(name string) bool {
	_, ok := t.Get(name)
	return ok
}

// Sorted returns a copy of t that is ordered by name. Entries with the same name keep their order.
func (t Table) Sorted() (sorted Table) {
	type field struct {
		name  []byte
		value Value
	}
	var fields []field
	for name, value := range t.All() {
		fields = append(fields, field{name, value})
	}
	slices.SortStableFunc(fields, func(a, b field) int { return bytes.Compare(a.name, b.name) })
	for _, f := range fields {
		sorted = Append(sorted, string(f.name), f.value)
	}
	return sorted
}

// With returns a copy of t with one more entry at its end. To replace an
// entry, call [Table.Without] first.
func (t Table) With(name string, v Value) Table {
	return Append(slices.Clip(t), name, v)
}

// Append adds an entry to t in place, like the built-in append, so t must not
// point into a message. A name is cut at [MaxName] bytes.
func Append(t Table, name string, v Value) Table {
	t = slices.Grow(t, 1+len(name)+5+len(v.Raw))
	return v.appendTo(appendShort(t, name))
}

// appendShort appends a text of at most 255 bytes with its length.
func appendShort(b []byte, s string) []byte {
	s = s[:min(len(s), MaxName)]
	return append(append(b, byte(len(s))), s...)
}
