package record

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/transport/table"
)

var traceID = strings.Repeat("a", 32)

func recordsWithIDs(t testing.TB) (all [][]byte) {
	parent := "00-" + traceID + "-bbbbbbbbbbbbbbbb-01"
	p := table.Properties{MessageID: "m", CorrelationID: "c", Type: "other",
		Headers: table.Append(table.Append(nil, "correlation-id", table.Int(17)), "traceparent", table.Text(parent))}
	for _, m := range []Message{
		{CorrelationID: "c", DedupID: "d", Headers: []Header{{"Correlation-Id", "17"}, {DedupHeaderSQS, "m"}, {"x", "other"}, {"Traceparent", parent}}},
		{DedupID: "d", Envelope: &Envelope{Properties: p.AppendTo(nil)}},
	} {
		b, err := Append(nil, &m)
		require.NoError(t, err)
		all = append(all, b)
	}
	return all
}

func TestSenderIDs(t *testing.T) {
	for _, b := range recordsWithIDs(t) {
		for id, want := range map[string]bool{"m": true, "c": true, "d": true, "17": true, traceID: true, "": false, "other": false, "C": false} {
			require.Equal(t, want, HasSenderID(b, id), id)
		}
	}
}

func FuzzSenderIDs(f *testing.F) {
	for _, b := range recordsWithIDs(f) {
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		var ids SenderIDs
		ids.Peek(b)
		for _, id := range ids {
			require.LessOrEqual(t, len(id), KeyMax)
		}
	})
}
