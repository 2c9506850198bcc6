package record

import (
	"bytes"
	"slices"
	"testing"
)

// FuzzUntraced: the pieces of a valid record are the content of the same message without its
// trace headers. Any other record that Peek accepts gives no more than its content.
func FuzzUntraced(f *testing.F) {
	for _, headers := range [][]Header{nil, {{Key: "traceparent", Value: "a"}}, {{Key: "a"}, {Key: "TraceState", Value: "b"}, {Key: "z"}}} {
		b, err := Append(nil, &Message{DedupID: "id", Headers: headers, Body: []byte("traceparent")})
		if err != nil {
			f.Fatal(err)
		}
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		got := bytes.Join(slices.Collect(Untraced(b)), nil)
		var info Info
		if info.Peek(b) == nil && len(got) > info.Logical {
			t.Fatalf("%d bytes of %d", len(got), info.Logical)
		}
		v, err := Parse(b)
		if err != nil {
			return
		}
		m := v.Message()
		m.Headers = slices.DeleteFunc(m.Headers, func(h Header) bool { return isTraceHeader([]byte(h.Key)) })
		plain, err := Append(nil, &m)
		if err != nil {
			t.Fatal(err)
		}
		if want := plain[len(plain)-LogicalSize(&m):]; !bytes.Equal(got, want) {
			t.Fatalf("%q, want %q", got, want)
		}
	})
}
