package table

import (
	"bytes"
	"encoding/binary"
	"iter"
	"math"
	"time"
)

// The types of values.
const (
	TypeBool    = 't'
	TypeInt8    = 'b'
	TypeUint8   = 'B'
	TypeInt16   = 's'
	TypeUint16  = 'u'
	TypeInt32   = 'I'
	TypeUint32  = 'i'
	TypeInt64   = 'l'
	TypeLong    = 'L' // the same as TypeInt64; py-amqp sends it
	TypeFloat32 = 'f'
	TypeFloat64 = 'd'
	TypeDecimal = 'D' // the number of decimal places, then 32 bits
	TypeText    = 'S'
	TypeBytes   = 'x'
	TypeArray   = 'A'
	TypeTime    = 'T' // seconds since 1970
	TypeTable   = 'F'
	TypeVoid    = 'V'
)

// What sizeOf returns for a type without a fixed size.
const (
	sizeInFront = -1
	sizeUnknown = -2
)

func sizeOf(typ byte) int {
	switch typ {
	case TypeVoid:
		return 0
	case TypeBool, TypeInt8, TypeUint8:
		return 1
	case TypeInt16, TypeUint16:
		return 2
	case TypeInt32, TypeUint32, TypeFloat32:
		return 4
	case TypeDecimal:
		return 5
	case TypeInt64, TypeLong, TypeFloat64, TypeTime:
		return 8
	case TypeText, TypeBytes, TypeArray, TypeTable:
		return sizeInFront
	}
	return sizeUnknown
}

// Value is one value of a table or array. Each method that reads it reports
// whether the value has a fitting type, so all of them report false for the
// zero Value, which [Table.Get] returns for a missing name.
type Value struct {
	Type byte
	Raw  []byte // without the type and without a length
}

// Int returns an integer of 64 bits.
func Int(n int64) Value { return Value{TypeInt64, binary.BigEndian.AppendUint64(nil, uint64(n))} }

// Float returns a floating-point number of 64 bits.
func Float(f float64) Value {
	return Value{TypeFloat64, binary.BigEndian.AppendUint64(nil, math.Float64bits(f))}
}

// Text returns a text.
func Text(s string) Value { return Value{TypeText, []byte(s)} }

// Bool returns a boolean.
func Bool(b bool) Value {
	if b {
		return Value{TypeBool, []byte{1}}
	}
	return Value{TypeBool, []byte{0}}
}

// Time returns a timestamp, which has whole seconds.
func Time(t time.Time) Value { return Value{TypeTime, Int(t.Unix()).Raw} }

// Nested returns t as a value.
func Nested(t Table) Value { return Value{TypeTable, t} }

// Array returns an array of these items.
func Array(items ...Value) Value {
	var b []byte
	for _, v := range items {
		b = v.appendTo(b)
	}
	return Value{TypeArray, b}
}

func (v Value) appendTo(b []byte) []byte {
	b = append(b, v.Type)
	if sizeOf(v.Type) == sizeInFront {
		b = binary.BigEndian.AppendUint32(b, uint32(len(v.Raw)))
	}
	return append(b, v.Raw...)
}

// whole reports whether v has a type of a fixed size, and that size.
func (v Value) whole() bool { return len(v.Raw) == sizeOf(v.Type) }

// Int returns an integer of any width.
func (v Value) Int() (int64, bool) {
	if !v.whole() {
		return 0, false
	}
	switch v.Type {
	case TypeInt8:
		return int64(int8(v.Raw[0])), true
	case TypeUint8:
		return int64(v.Raw[0]), true
	case TypeInt16:
		return int64(int16(binary.BigEndian.Uint16(v.Raw))), true
	case TypeUint16:
		return int64(binary.BigEndian.Uint16(v.Raw)), true
	case TypeInt32:
		return int64(int32(binary.BigEndian.Uint32(v.Raw))), true
	case TypeUint32:
		return int64(binary.BigEndian.Uint32(v.Raw)), true
	case TypeInt64, TypeLong:
		return int64(binary.BigEndian.Uint64(v.Raw)), true
	}
	return 0, false
}

// Float returns a floating-point or decimal number, but no integer.
func (v Value) Float() (float64, bool) {
	if !v.whole() {
		return 0, false
	}
	switch v.Type {
	case TypeFloat32:
		return float64(math.Float32frombits(binary.BigEndian.Uint32(v.Raw))), true
	case TypeFloat64:
		return math.Float64frombits(binary.BigEndian.Uint64(v.Raw)), true
	case TypeDecimal:
		return float64(int32(binary.BigEndian.Uint32(v.Raw[1:]))) / math.Pow10(int(v.Raw[0])), true
	}
	return 0, false
}

// Text returns a copy of a text or of bytes. It need not be UTF-8.
func (v Value) Text() (string, bool) {
	if !v.isText() {
		return "", false
	}
	return string(v.Raw), true
}

func (v Value) isText() bool { return v.Type == TypeText || v.Type == TypeBytes }

// Bool returns a boolean.
func (v Value) Bool() (value, ok bool) {
	ok = v.Type == TypeBool && v.whole()
	return ok && v.Raw[0] != 0, ok
}

// Time returns a timestamp, in UTC.
func (v Value) Time() (time.Time, bool) {
	if v.Type != TypeTime || !v.whole() {
		return time.Time{}, false
	}
	return time.Unix(int64(binary.BigEndian.Uint64(v.Raw)), 0).UTC(), true
}

// Table returns a nested table.
func (v Value) Table() (Table, bool) {
	if v.Type != TypeTable {
		return nil, false
	}
	return v.Raw, true
}

// Items yields the items of an array, and nothing for another value.
func (v Value) Items() iter.Seq[Value] {
	return func(yield func(Value) bool) {
		for b := v.Raw; v.Type == TypeArray && len(b) > 0; {
			item, rest, err := cutValue(b)
			if err != nil || !yield(item) {
				return
			}
			b = rest
		}
	}
}

// Equal reports whether two values mean the same. Numbers are compared by
// value whatever their types, texts and bytes by their bytes, arrays item by
// item, and tables by what [Table.Get] returns, so in any order.
//
// Comparing two tables takes time that grows with the square of their number
// of entries. Other values take linear time.
func Equal(a, b Value) bool {
	if a.Type == b.Type && bytes.Equal(a.Raw, b.Raw) {
		return true
	}
	switch a.Type {
	case TypeText, TypeBytes:
		return b.isText() && bytes.Equal(a.Raw, b.Raw)
	case TypeBool:
		x, _ := a.Bool()
		y, ok := b.Bool()
		return ok && x == y
	case TypeArray:
		return b.Type == TypeArray && equalArrays(a.Raw, b.Raw)
	case TypeTable:
		return b.Type == TypeTable && equalTables(a.Raw, b.Raw)
	}
	if x, ok := a.integer(); ok {
		y, ok := b.integer()
		return ok && x == y
	}
	x, okA := a.Float()
	y, okB := b.Float()
	return okA && okB && x == y
}

// integer returns a number of any type that has no fraction.
func (v Value) integer() (int64, bool) {
	if f, ok := v.Float(); ok && f == math.Trunc(f) && f >= -(1<<63) && f < 1<<63 {
		return int64(f), true
	}
	return v.Int()
}

func equalArrays(a, b []byte) bool {
	for len(a) > 0 && len(b) > 0 {
		x, restA, errA := cutValue(a)
		y, restB, errB := cutValue(b)
		if errA != nil || errB != nil || !Equal(x, y) {
			return false
		}
		a, b = restA, restB
	}
	return len(a) == 0 && len(b) == 0
}

func equalTables(a, b Table) bool {
	for name := range b.All() {
		if !a.has(string(name)) {
			return false
		}
	}
	for rest := []byte(a); len(rest) > 0; {
		earlier := a[:len(a)-len(rest)]
		name, x, next, err := cutEntry(rest)
		if err != nil {
			return false
		}
		rest = next
		if earlier.has(string(name)) {
			continue
		}
		if y, ok := b.Get(string(name)); !ok || !Equal(x, y) {
			return false
		}
	}
	return true
}
