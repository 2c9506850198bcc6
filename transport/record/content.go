package record

import (
	"bytes"
	"iter"
	"slices"

	"github.com/ferrymq/ferrymq/transport/table"
)

// traceHeaders are the headers of W3C Trace Context. Their keys match in any case, because
// libraries for HTTP change it.
var traceHeaders = [...][]byte{[]byte("traceparent"), []byte("tracestate")}

func isTraceHeader(key []byte) bool {
	for _, name := range traceHeaders {
		if len(key) == len(name) && bytes.EqualFold(key, name) { // equal lengths leave only ASCII
			return true
		}
	}
	return false
}

// Untraced returns the encoded headers and the body of record b in pieces, without the headers
// traceparent and tracestate. A record without them, or with an envelope, is one piece.
// Like Peek, which must have accepted b, it gives the same result on every replica: malformed
// headers count as body.
func Untraced(b []byte) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		h, err := scanHead(b)
		if err != nil {
			return
		}
		from := HeadSize + h.attributes
		for off := from; off < h.body() && !h.envelope; {
			key, _, next, err := nextHeader(b, off, h.body())
			if err != nil {
				break
			}
			if isTraceHeader(key) {
				if !yield(b[from:off]) {
					return
				}
				from = next
			}
			off = next
		}
		yield(b[from:])
	}
}

// Canonical is Untraced for a record with an envelope. It also sorts the headers and the tables in them, because
// many AMQP libraries encode them in the order of a hash map. A malformed envelope stays as it is.
func Canonical(b []byte) iter.Seq[[]byte] {
	encoded := peekEnvelope(b).properties
	p, err := table.ReadProperties(encoded) // which limits the depth of tables
	if err != nil {
		return Untraced(b)
	}
	var headers table.Table
	for name, v := range p.Headers.Sorted().All() {
		if !isTraceHeader(name) {
			headers = table.Append(headers, string(name), sortedValue(v))
		}
	}
	p.Headers, p.Flags = headers, p.Flags&^table.HasHeaders // an empty table is like none
	h, _ := scanHead(b)                                     // peekEnvelope has read it
	return slices.Values([][]byte{b[HeadSize+h.attributes : h.body()-len(encoded)], p.AppendTo(nil), b[h.body():]})
}

// sortedValue returns v with all tables in it sorted by name.
func sortedValue(v table.Value) table.Value {
	switch v.Type {
	case table.TypeTable:
		var t table.Table
		for name, field := range table.Table(v.Raw).Sorted().All() {
			t = table.Append(t, string(name), sortedValue(field))
		}
		return table.Nested(t)
	case table.TypeArray:
		var items []table.Value
		for item := range v.Items() {
			items = append(items, sortedValue(item))
		}
		return table.Array(items...)
	}
	return v
}
