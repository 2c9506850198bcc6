package amqp10

import "math"

// Each function of this file returns the shortest encoding, except for an empty list and the items of an array.

// Bool returns a boolean.
func Bool(b bool) Value {
	if b {
		return Value{codeTrue}
	}
	return Value{codeFalse}
}

// Fixed returns a value of a type without a size, from its big-endian bytes.
func Fixed(t Type, data ...byte) Value { return append(Value{byte(t)}, data...) }

// Ushort returns an unsigned integer of 16 bits.
func Ushort(n uint16) Value { return bigEndian.AppendUint16(Value{byte(TypeUshort)}, n) }

// Uint returns an unsigned integer of 32 bits.
func Uint(n uint32) Value {
	switch {
	case n == 0:
		return Value{codeUint0}
	case n <= math.MaxUint8:
		return Value{codeSmallUint, byte(n)}
	}
	return bigEndian.AppendUint32(Value{byte(TypeUint)}, n)
}

// Ulong returns an unsigned integer of 64 bits.
func Ulong(n uint64) Value {
	switch {
	case n == 0:
		return Value{codeUlong0}
	case n <= math.MaxUint8:
		return Value{codeSmallUlong, byte(n)}
	}
	return bigEndian.AppendUint64(Value{byte(TypeUlong)}, n)
}

// Int returns an integer of 32 bits.
func Int(n int32) Value {
	if n == int32(int8(n)) {
		return Value{codeSmallInt, byte(n)}
	}
	return bigEndian.AppendUint32(Value{byte(TypeInt)}, uint32(n))
}

// Long returns an integer of 64 bits.
func Long(n int64) Value {
	if n == int64(int8(n)) {
		return Value{codeSmallLong, byte(n)}
	}
	return bigEndian.AppendUint64(Value{byte(TypeLong)}, uint64(n))
}

// Timestamp returns a time in milliseconds since 1970.
func Timestamp(millis int64) Value {
	return bigEndian.AppendUint64(Value{byte(TypeTimestamp)}, uint64(millis))
}

// String returns a string, which must be UTF-8.
func String[S string | []byte](s S) Value { return sized(TypeString, s) }

// Symbol returns a symbol.
func Symbol[S string | []byte](s S) Value { return sized(TypeSymbol, s) }

// Binary returns bytes.
func Binary[S string | []byte](s S) Value { return sized(TypeBinary, s) }

func sized[S string | []byte](t Type, s S) Value {
	return append(AppendHead(make(Value, 0, len(s)+5), t, len(s)), s...)
}

// AppendHead appends what precedes the data of a string, a symbol or a binary with so many bytes.
func AppendHead(b []byte, t Type, size int) []byte {
	if size <= math.MaxUint8 {
		return append(b, byte(t-shortSize), byte(size))
	}
	return bigEndian.AppendUint32(append(b, byte(t)), uint32(size))
}

// List returns a list.
func List(items ...Value) Value { return appendItems(nil, TypeList, items) }

// Map returns a map. Keys and values alternate.
func Map(entries ...Value) Value { return appendItems(nil, TypeMap, entries) }

// Array returns an array of strings, symbols or maps.
func Array(t Type, items ...Value) Value {
	data := []byte{byte(t)}
	for _, item := range items {
		if count, entries, _ := item.counted(); t == TypeMap {
			data = bigEndian.AppendUint32(data, uint32(4+len(entries)))
			data = append(bigEndian.AppendUint32(data, uint32(count)), entries...)
		} else {
			data = append(bigEndian.AppendUint32(data, uint32(len(item.Data()))), item.Data()...)
		}
	}
	return append(AppendCount(nil, TypeArray, len(items), len(data)), data...)
}

// AppendCount appends what precedes the items of a list, map or array, which have so many bytes.
func AppendCount(b []byte, t Type, count, size int) []byte {
	if max(count, size+1) <= math.MaxUint8 {
		return append(b, byte(t-shortSize), byte(size+1), byte(count))
	}
	return bigEndian.AppendUint32(bigEndian.AppendUint32(append(b, byte(t)), uint32(size+4)), uint32(count))
}

func appendItems(b []byte, t Type, items []Value) []byte {
	size := 0
	for _, item := range items {
		size += max(len(item), 1)
	}
	b = AppendCount(b, t, len(items), size)
	for _, item := range items {
		b = item.AppendTo(b)
	}
	return b
}

// AppendTo appends the value, also if it is nil.
func (v Value) AppendTo(b []byte) []byte {
	if len(v) == 0 {
		return append(b, byte(TypeNull))
	}
	return append(b, v...)
}

// AppendDescriptor appends what precedes the value of a section, a performative or another described type.
func (c Code) AppendDescriptor(b []byte) []byte {
	return append(b, byte(TypeDescribed), codeSmallUlong, byte(c))
}

// Append appends a described list. It leaves out the missing fields at its end.
func (c Code) Append(b []byte, fields ...Value) []byte {
	for len(fields) > 0 && fields[len(fields)-1].IsNull() {
		fields = fields[:len(fields)-1]
	}
	return appendItems(c.AppendDescriptor(b), TypeList, fields)
}

// With returns a described list.
func (c Code) With(fields ...Value) Value { return c.Append(nil, fields...) }
