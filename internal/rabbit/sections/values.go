package sections

import (
	"bytes"
	"encoding/binary"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/ferrymq/ferrymq/internal/amqp10"
	"github.com/ferrymq/ferrymq/transport/table"
)

// sameBytes has the types whose bytes are the same in both protocols.
var sameBytes = []struct {
	v1 amqp10.Type
	v0 byte
}{
	{amqp10.TypeByte, table.TypeInt8}, {amqp10.TypeUbyte, table.TypeUint8}, {amqp10.TypeShort, table.TypeInt16},
	{amqp10.TypeUshort, table.TypeUint16}, {amqp10.TypeFloat, table.TypeFloat32}, {amqp10.TypeDouble, table.TypeFloat64},
}

// ToTable converts a checked map, and reports whether a table can have all of it.
func ToTable(v amqp10.Value) (table.Table, bool) {
	t, ok := toValue(v, table.MaxDepth)
	return t.Raw, v.IsNull() || (ok && t.Type == table.TypeTable)
}

// Text returns a checked value for a reader that knows no types.
func Text(v amqp10.Value) string {
	converted, _ := toValue(v, table.MaxDepth)
	return converted.String()
}

// toValue converts a checked value, which may have so many levels. It reports whether a table can have it.
func toValue(v amqp10.Value, depth int) (_ table.Value, ok bool) {
	n, fits := v.Int()
	switch v.Type() {
	case amqp10.TypeNull:
		return table.Value{Type: table.TypeVoid}, true
	case amqp10.TypeBoolean:
		return table.Bool(v.Bool()), true
	case amqp10.TypeInt:
		return table.Value{Type: table.TypeInt32, Raw: binary.BigEndian.AppendUint32(nil, uint32(n))}, true
	case amqp10.TypeUint:
		return table.Value{Type: table.TypeUint32, Raw: binary.BigEndian.AppendUint32(nil, uint32(n))}, true
	case amqp10.TypeLong, amqp10.TypeUlong:
		if !fits {
			return table.Text(strconv.FormatUint(uint64(n), 10)), true
		}
		return table.Int(n), true
	case amqp10.TypeTimestamp:
		return table.Value{Type: table.TypeTime, Raw: binary.BigEndian.AppendUint64(nil, uint64(n/1000))}, true
	case amqp10.TypeString, amqp10.TypeSymbol, amqp10.TypeBinary:
		return table.Value{Type: table.TypeText, Raw: v.Data()}, true
	case amqp10.TypeUUID:
		return table.Text(idText(v)), true
	case amqp10.TypeMap:
		return toNested(v, depth)
	case amqp10.TypeList, amqp10.TypeArray:
		return toArray(v, depth)
	}
	for _, x := range sameBytes {
		if x.v1 == v.Type() {
			return table.Value{Type: x.v0, Raw: v.Data()}, true
		}
	}
	return table.Value{}, false
}

func toNested(v amqp10.Value, depth int) (table.Value, bool) {
	var t table.Table
	for key, item := range v.Entries() {
		converted, ok := toValue(item, depth-1)
		if !ok || !isName(key) {
			return table.Value{}, false
		}
		t = table.Append(t, key.Text(), converted)
	}
	return table.Nested(t), depth > 0
}

func toArray(v amqp10.Value, depth int) (table.Value, bool) {
	var items []table.Value
	for item := range v.Items() {
		converted, ok := toValue(item, depth-1)
		if !ok {
			return table.Value{}, false
		}
		items = append(items, converted)
	}
	return table.Array(items...), depth > 0
}

func isName(key amqp10.Value) bool { return key.IsText() && len(key.Data()) <= table.MaxName }

// FromTable converts a table to a map whose keys are strings.
func FromTable(t table.Table) amqp10.Value { return fromTable(t, amqp10.String) }

func fromTable(t table.Table, key func(string) amqp10.Value) amqp10.Value {
	var entries []amqp10.Value
	for name, v := range t.All() {
		entries = append(entries, key(validText(name)), fromValue(v))
	}
	return amqp10.Map(entries...)
}

func fromValue(v table.Value) amqp10.Value {
	n, _ := v.Int()
	switch v.Type {
	case table.TypeBool:
		b, _ := v.Bool()
		return amqp10.Bool(b)
	case table.TypeInt32:
		return amqp10.Int(int32(n))
	case table.TypeUint32:
		return amqp10.Uint(uint32(n))
	case table.TypeInt64, table.TypeLong:
		return amqp10.Long(n)
	case table.TypeTime:
		t, _ := v.Time()
		return amqp10.Timestamp(t.UnixMilli())
	case table.TypeDecimal:
		f, _ := v.Float()
		return fromValue(table.Float(f))
	case table.TypeText:
		return textOrBinary(v.Raw)
	case table.TypeBytes:
		return amqp10.Binary(v.Raw)
	case table.TypeTable:
		return fromTable(v.Raw, amqp10.Symbol)
	case table.TypeArray:
		var items []amqp10.Value
		for item := range v.Items() {
			items = append(items, fromValue(item))
		}
		return amqp10.List(items...)
	}
	for _, x := range sameBytes {
		if x.v0 == v.Type {
			return amqp10.Fixed(x.v1, v.Raw...)
		}
	}
	return amqp10.Fixed(amqp10.TypeNull)
}

// textOrBinary returns a string if it can. Libraries cannot decode a message with a string that is not UTF-8.
func textOrBinary(b []byte) amqp10.Value {
	if utf8.Valid(b) && bytes.IndexByte(b, 0) < 0 {
		return amqp10.String(b)
	}
	return amqp10.Binary(b)
}

func validText[S string | []byte](s S) string { return strings.ToValidUTF8(string(s), "?") }

// deathsOf converts the header x-death to the annotation x-opt-deaths. A death has only the time of its first occurrence.
func deathsOf(history table.Value) amqp10.Value {
	var deaths []amqp10.Value
	for death := range history.Items() {
		fields, _ := death.Table()
		var entries []amqp10.Value
		add := func(name string, v amqp10.Value) { entries = append(entries, amqp10.Symbol(name), v) }
		for name, v := range fields.All() {
			n, _ := v.Int()
			switch string(name) {
			case "reason":
				add("reason", amqp10.Symbol(validText(v.Raw)))
			case "count":
				add("count", amqp10.Ulong(uint64(n)))
			case "time":
				add("first-time", fromValue(v))
				add("last-time", fromValue(v))
			case "original-expiration":
				add("ttl", ttlOf(v.String()))
			case "routing-keys":
				var keys []amqp10.Value
				for key := range v.Items() {
					keys = append(keys, amqp10.String(validText(key.Raw)))
				}
				add("routing-keys", amqp10.Array(amqp10.TypeString, keys...))
			default:
				add(validText(name), fromValue(v))
			}
		}
		deaths = append(deaths, amqp10.Map(entries...))
	}
	return amqp10.Array(amqp10.TypeMap, deaths...)
}
