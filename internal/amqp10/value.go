// Package amqp10 reads and writes the types and frames of AMQP 1.0. It knows nothing of sessions, links or queues.
//
// A Value stays in its encoded form, so a message can be passed on byte for byte. Only the items of an array are
// copied when they are read. Bytes from outside go through Cut, and through Value.Check if their items are used. No
// function panics on unchecked items: each stops at the first one that is damaged.
//
// value.go reads values, encode.go writes them, and frame.go has the frames and their fields.
package amqp10

import (
	"encoding/binary"
	"errors"
	"fmt"
	"iter"
	"math"
	"slices"
)

// MaxDepth is how deep lists, maps, arrays and described values may be nested.
const MaxDepth = 64

// ErrMalformed is wrapped by every error about bytes that are not AMQP 1.0.
var ErrMalformed = errors.New("malformed AMQP 1.0")

// Malformed returns an error that Is ErrMalformed.
func Malformed(format string, args ...any) error {
	return fmt.Errorf("%w: %s", ErrMalformed, fmt.Sprintf(format, args...))
}

// Type is the type of a value, whichever of its encodings it has. Its number is the code of the widest encoding.
type Type byte

// The types.
const (
	TypeDescribed Type = 0x00
	TypeNull      Type = 0x40
	TypeUbyte     Type = 0x50
	TypeByte      Type = 0x51
	TypeBoolean   Type = 0x56
	TypeUshort    Type = 0x60
	TypeShort     Type = 0x61
	TypeUint      Type = 0x70
	TypeInt       Type = 0x71
	TypeFloat     Type = 0x72
	TypeChar      Type = 0x73
	TypeUlong     Type = 0x80
	TypeLong      Type = 0x81
	TypeDouble    Type = 0x82
	TypeTimestamp Type = 0x83
	TypeDecimal   Type = 0x94
	TypeUUID      Type = 0x98
	TypeBinary    Type = 0xb0
	TypeString    Type = 0xb1
	TypeSymbol    Type = 0xb3
	TypeList      Type = 0xd0
	TypeMap       Type = 0xd1
	TypeArray     Type = 0xf0
)

// The codes of the shorter encodings. A type with a size has one that is shortSize below its own number.
const (
	codeTrue, codeFalse                = 0x41, 0x42
	codeUint0, codeUlong0              = 0x43, 0x44
	codeList0                          = 0x45
	codeSmallUint, codeSmallUlong      = 0x52, 0x53
	codeSmallInt, codeSmallLong        = 0x54, 0x55
	codeDecimal32, codeDecimal64       = 0x74, 0x84
	shortSize                          = 0x10
	firstWithSize, firstWithItems      = 0xa0, 0xc0
	emptyItemsMax                 uint = 8 // in an array whose items have no bytes
)

// types has the type of each code but the one that begins a described value. 0 is an unknown code.
var types = func() (all [256]Type) {
	for _, t := range []Type{TypeNull, TypeUbyte, TypeByte, TypeBoolean, TypeUshort, TypeShort, TypeUint, TypeInt, TypeFloat,
		TypeChar, TypeUlong, TypeLong, TypeDouble, TypeTimestamp, TypeDecimal, TypeUUID} {
		all[t] = t
	}
	for _, t := range []Type{TypeBinary, TypeString, TypeSymbol, TypeList, TypeMap, TypeArray} {
		all[t], all[t-shortSize] = t, t
	}
	all[codeTrue], all[codeFalse], all[codeList0] = TypeBoolean, TypeBoolean, TypeList
	all[codeUint0], all[codeSmallUint], all[codeUlong0], all[codeSmallUlong] = TypeUint, TypeUint, TypeUlong, TypeUlong
	all[codeSmallInt], all[codeSmallLong], all[codeDecimal32], all[codeDecimal64] = TypeInt, TypeLong, TypeDecimal, TypeDecimal
	return all
}()

// widths has, for the upper half of a code, the bytes of its value or else those of its size.
var widths = [16]int{0x5: 1, 0x6: 2, 0x7: 4, 0x8: 8, 0x9: 16, 0xa: 1, 0xb: 4, 0xc: 1, 0xd: 4, 0xe: 1, 0xf: 4}

// Value is one encoded value. The nil Value is null.
type Value []byte

func number(b []byte) (n uint64) {
	for _, x := range b {
		n = n<<8 | uint64(x)
	}
	return n
}

// Measure returns the bytes of the first value of b up to its data, and those of the data, which b need not have.
// For a described value, the data are those of the value that is described. ok is false if b begins with no value.
func Measure(b []byte) (head, data int, ok bool) {
	for values := 1; head < len(b); {
		code := b[head]
		head++
		if code == byte(TypeDescribed) {
			values++
			continue
		}
		if data, head, ok = dataAt(b, head, code); !ok {
			break
		}
		if values--; values == 0 {
			return head, data, true
		}
		head += data
	}
	return 0, 0, false
}

// dataAt returns the length and the start of the data of a value whose code ends at b[at].
func dataAt(b []byte, at int, code byte) (length, start int, ok bool) {
	width := widths[code>>4]
	switch {
	case types[code] == 0:
		return 0, 0, false
	case code < firstWithSize:
		return width, at, true
	case at+width > len(b):
		return 0, 0, false
	}
	return int(min(number(b[at:at+width]), math.MaxInt32/2)), at + width, true
}

// Cut returns the first value of b, and the bytes behind it. It does not look at the items of the value.
func Cut(b []byte) (v Value, rest []byte, ok bool) {
	head, data, ok := Measure(b)
	if end := head + data; ok && end <= len(b) {
		return b[:end:end], b[end:], true
	}
	return nil, b, false
}

// Type returns the type.
func (v Value) Type() Type {
	if len(v) == 0 {
		return TypeNull
	}
	return types[v[0]]
}

// IsNull reports whether the value is null or missing.
func (v Value) IsNull() bool { return v.Type() == TypeNull }

// IsText reports whether the value is a string or a symbol.
func (v Value) IsText() bool { return v.Type() == TypeString || v.Type() == TypeSymbol }

// Data returns the value without its code and size: the bytes of a string, for example.
func (v Value) Data() []byte {
	head, _, _ := Measure(v)
	return v[head:]
}

// Text returns a string or a symbol, and "" for another value.
func (v Value) Text() string {
	if !v.IsText() {
		return ""
	}
	return string(v.Data())
}

// Bool reports whether the value is true.
func (v Value) Bool() bool {
	return v.Type() == TypeBoolean && (v[0] == codeTrue || number(v[1:]) != 0)
}

// Uint returns an unsigned integer of any width.
func (v Value) Uint() (n uint64, ok bool) {
	switch v.Type() {
	case TypeUbyte, TypeUshort, TypeUint, TypeUlong:
		return number(v[1:]), true
	}
	return 0, false
}

// Int returns an integer that fits, or the milliseconds of a timestamp.
func (v Value) Int() (n int64, ok bool) {
	switch v.Type() {
	case TypeByte, TypeShort, TypeInt, TypeLong, TypeTimestamp:
		unused := 64 - 8*len(v[1:])
		return int64(number(v[1:])<<unused) >> unused, true
	}
	u, ok := v.Uint()
	return int64(u), ok && u <= math.MaxInt64
}

// Described returns the code of a described value, and the value without it. The code is Unknown for a value that is
// not described, or whose descriptor this package does not know.
func (v Value) Described() (Code, Value) {
	if len(v) == 0 || v[0] != byte(TypeDescribed) {
		return Unknown, v
	}
	descriptor, inner, _ := Cut(v[1:])
	if n, ok := descriptor.Uint(); ok && n <= math.MaxUint8 && names[n] != "" {
		return Code(n), inner
	}
	if i := slices.Index(names[:], descriptor.Text()); descriptor.Type() == TypeSymbol && i > 0 {
		return Code(i), inner
	}
	return Unknown, inner
}

// counted returns the number of items of a list, map or array, and their bytes.
func (v Value) counted() (count uint, items []byte, ok bool) {
	if len(v) == 0 || v[0] < firstWithItems {
		return 0, nil, true
	}
	data, width := v.Data(), widths[v[0]>>4]
	if len(data) < width {
		return 0, nil, false
	}
	return uint(number(data[:width])), data[width:], true
}

// ItemBytes returns the items of a list, or the keys and values of a map, without what precedes them.
func (v Value) ItemBytes() []byte {
	_, items, _ := v.counted()
	return items
}

// each visits the items of a list, map or array. It reports whether they have the count and the size that v says.
func (v Value) each(visit func(Value) bool) (whole bool) {
	count, rest, ok := v.counted()
	next := Cut
	if v.Type() == TypeArray && len(rest) > 0 {
		next, rest, ok = arrayItems(rest)
	}
	if !ok || count > uint(len(rest))+emptyItemsMax {
		return false
	}
	for range count {
		var item Value
		if item, rest, ok = next(rest); !ok || !visit(item) {
			return false
		}
	}
	return len(rest) == 0
}

// arrayItems reads the code that the items of an array share. cut is like Cut for them, and drops their descriptor.
func arrayItems(b []byte) (cut func([]byte) (Value, []byte, bool), items []byte, ok bool) {
	for ok = true; ok && len(b) > 0 && b[0] == byte(TypeDescribed); {
		_, b, ok = Cut(b[1:])
	}
	if !ok || len(b) == 0 {
		return nil, nil, false
	}
	return func(items []byte) (Value, []byte, bool) {
		length, start, ok := dataAt(items, 0, b[0])
		if !ok || start+length > len(items) {
			return nil, nil, false
		}
		return slices.Concat(b[:1], items[:start+length]), items[start+length:], true
	}, b[1:], true
}

// Items yields the items of a list or array. Like a field that may have several values, any other value but null is
// its only item.
func (v Value) Items() iter.Seq[Value] {
	return func(yield func(Value) bool) {
		if t := v.Type(); t == TypeList || t == TypeArray {
			v.each(yield)
		} else if t != TypeNull {
			yield(v)
		}
	}
}

// Has reports whether one of the items is this text.
func (v Value) Has(text string) bool {
	for item := range v.Items() {
		if item.Text() == text {
			return true
		}
	}
	return false
}

// Entries yields the keys and values of a map, and nothing for another value.
func (v Value) Entries() iter.Seq2[Value, Value] {
	return func(yield func(Value, Value) bool) {
		var key Value
		_ = v.Type() == TypeMap && v.each(func(item Value) bool {
			if key == nil {
				key = item
				return true
			}
			more := yield(key, item)
			key = nil
			return more
		})
	}
}

// Get returns the value of a map whose key is this string or symbol, or nil.
func (v Value) Get(key string) Value {
	for k, value := range v.Entries() {
		if k.IsText() && string(k.Data()) == key {
			return value
		}
	}
	return nil
}

// Check returns an error if an item of the value is damaged, or nested more than MaxDepth deep.
func (v Value) Check() error { return v.check(MaxDepth) }

// CheckInside is Check for a value that will be put inside so many others.
func (v Value) CheckInside(levels int) error { return v.check(MaxDepth - levels) }

func (v Value) check(depth int) (err error) {
	if depth <= 0 {
		return Malformed("values are nested more than %d deep", MaxDepth)
	}
	if v.Type() == TypeDescribed {
		descriptor, inner, _ := Cut(v[1:])
		if err := descriptor.check(depth - 1); err != nil {
			return err
		}
		return Value(inner).check(depth - 1)
	}
	whole := v.each(func(item Value) bool {
		err = item.check(depth - 1)
		return err == nil
	})
	if count, _, _ := v.counted(); err == nil && (!whole || (v.Type() == TypeMap && count%2 != 0)) {
		return Malformed("the items of a list, map or array do not fit its count and size")
	}
	return err
}

var bigEndian = binary.BigEndian
