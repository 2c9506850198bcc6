package table

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"math"
	"strconv"
	"time"
	"unicode/utf8"
)

// String returns v as text for readers that know no types: a text as it is,
// bytes and text that is not UTF-8 as base64, a timestamp in RFC 3339, void
// as "", and everything else as JSON.
func (v Value) String() string {
	if s, ok := v.asString(); ok || v.Type == TypeVoid {
		return s
	}
	return string(v.appendJSON(nil, 1))
}

// asString returns the values that are strings in JSON.
func (v Value) asString() (string, bool) {
	if v.Type == TypeText && utf8.Valid(v.Raw) {
		return string(v.Raw), true
	}
	if v.isText() {
		return base64.StdEncoding.EncodeToString(v.Raw), true
	}
	if t, ok := v.Time(); ok {
		return t.Format(time.RFC3339), true
	}
	if f, ok := v.Float(); ok && (math.IsNaN(f) || math.IsInf(f, 0)) {
		return strconv.FormatFloat(f, 'g', -1, 64), true
	}
	return "", false
}

// String returns t as a JSON object.
func (t Table) String() string { return Nested(t).String() }

// MarshalJSON returns t as an object with the entries in order. Values that
// JSON lacks become strings, as in [Value.String], so their types are lost.
func (t Table) MarshalJSON() ([]byte, error) { return Nested(t).appendJSON(nil, 1), nil }

func (v Value) appendJSON(b []byte, depth int) []byte {
	if s, ok := v.asString(); ok {
		return appendQuoted(b, s)
	}
	if n, ok := v.Int(); ok {
		return strconv.AppendInt(b, n, 10)
	}
	if f, ok := v.Float(); ok {
		if v.Type == TypeFloat32 {
			return strconv.AppendFloat(b, f, 'g', -1, 32)
		}
		return strconv.AppendFloat(b, f, 'g', -1, 64)
	}
	if t, ok := v.Bool(); ok {
		return strconv.AppendBool(b, t)
	}
	switch {
	case v.Type == TypeArray && depth <= MaxDepth:
		b = append(b, '[')
		for item := range v.Items() {
			b = append(item.appendJSON(b, depth+1), ',')
		}
		return append(bytes.TrimSuffix(b, []byte{','}), ']')
	case v.Type == TypeTable && depth <= MaxDepth:
		b = append(b, '{')
		for name, item := range Table(v.Raw).All() {
			b = append(appendQuoted(b, string(name)), ':')
			b = append(item.appendJSON(b, depth+1), ',')
		}
		return append(bytes.TrimSuffix(b, []byte{','}), '}')
	}
	return append(b, "null"...)
}

// appendQuoted appends a JSON string. Stored labels and bindings have this text, and are compared with it. So it must
// not change, and jsontext.AppendQuote does not fit: that writes \t, \r, \b and \f.
func appendQuoted(b []byte, s string) []byte {
	b = append(b, '"')
	for _, r := range s {
		switch {
		case r == '"' || r == '\\':
			b = append(b, '\\', byte(r))
		case r == '\n':
			b = append(b, `\n`...)
		case r < ' ':
			b = fmt.Appendf(b, `\u%04x`, r)
		default:
			b = utf8.AppendRune(b, r)
		}
	}
	return append(b, '"')
}

// FromJSON returns the table for a JSON object, with the entries in order.
// Whole numbers become integers of 64 bits, and null becomes void. JSON's null
// in place of the object is the empty table.
func FromJSON(data []byte) (Table, error) {
	d := json.NewDecoder(bytes.NewReader(data))
	d.UseNumber()
	v, err := readJSON(d, 1)
	if err != nil {
		return nil, err
	}
	if _, err := d.Token(); err != io.EOF || (v.Type != TypeTable && v.Type != TypeVoid) {
		return nil, fmt.Errorf("%w field table: it must be one JSON object", ErrMalformed)
	}
	return v.Raw, nil
}

// UnmarshalJSON sets t to the result of [FromJSON].
func (t *Table) UnmarshalJSON(data []byte) (err error) {
	*t, err = FromJSON(data)
	return err
}

func readJSON(d *json.Decoder, depth int) (Value, error) {
	token, err := d.Token()
	if err != nil {
		return Value{}, notJSON(err)
	}
	switch token := token.(type) {
	case string:
		return Text(token), nil
	case bool:
		return Bool(token), nil
	case json.Number:
		if n, err := token.Int64(); err == nil {
			return Int(n), nil
		}
		f, err := token.Float64()
		if err != nil {
			return Value{}, notJSON(err)
		}
		return Float(f), nil
	case json.Delim:
		return readJSONList(d, token == '{', depth)
	}
	return Value{Type: TypeVoid}, nil
}

// readJSONList reads the rest of an object (named) or of an array.
func readJSONList(d *json.Decoder, named bool, depth int) (Value, error) {
	if depth > MaxDepth {
		return Value{}, errDeep
	}
	var b []byte
	for d.More() {
		if named {
			token, err := d.Token()
			if err != nil {
				return Value{}, notJSON(err)
			}
			name, _ := token.(string)
			if len(name) > MaxName {
				return Value{}, fmt.Errorf("%w field table: a name is longer than %d bytes", ErrMalformed, MaxName)
			}
			b = appendShort(b, name)
		}
		item, err := readJSON(d, depth+1)
		if err != nil {
			return Value{}, err
		}
		b = item.appendTo(b)
	}
	if _, err := d.Token(); err != nil {
		return Value{}, notJSON(err)
	}
	if named {
		return Nested(b), nil
	}
	return Value{TypeArray, b}, nil
}

func notJSON(err error) error { return fmt.Errorf("%w field table: %v", ErrMalformed, err) }
