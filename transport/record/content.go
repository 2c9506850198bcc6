package record

import (
	"bytes"
	"iter"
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
