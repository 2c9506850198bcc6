package record

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/transport/table"
)

func envelopeWith(p table.Properties) *Envelope {
	return &Envelope{Exchange: "x", Keys: []string{"k"}, Properties: p.AppendTo(nil)}
}

func encoded(t testing.TB, m Message) []byte {
	t.Helper()
	b, err := Append(nil, &m)
	require.NoError(t, err)
	return b
}

func plainOf(t *testing.T, m Message, messageMax int) Message {
	t.Helper()
	b := Plain(encoded(t, m), messageMax)
	require.False(t, HasEnvelope(b))
	v, err := Parse(b)
	require.NoError(t, err)
	require.LessOrEqual(t, v.LogicalSize(), messageMax)
	return v.Message()
}

// withEnvelope returns a record of version 2 whose envelope has these bytes.
func withEnvelope(envelope string) []byte {
	b := build("", envelope, "body")
	b[offVersion] = VersionEnvelope
	sum := checksum(b)
	copy(b[offCRC:], []byte{byte(sum >> 24), byte(sum >> 16), byte(sum >> 8), byte(sum)})
	return b
}

func TestEnvelopeCountsAsSizeOfTheMessage(t *testing.T) {
	trace := table.Table(nil).With("trace", table.Text(strings.Repeat("x", 100<<10)))
	m := Message{Body: []byte("body"), Envelope: envelopeWith(table.Properties{Headers: trace})}
	b := encoded(t, m)
	var info Info
	require.NoError(t, info.Peek(b))
	require.Equal(t, m.Envelope.Size()+4, info.Logical)
	require.Equal(t, LogicalSize(&m), info.Logical)
	headers, ok := EnvelopeHeaders(b)
	require.True(t, ok)
	require.Equal(t, trace, headers)
	require.Equal(t, [][]byte{b[HeadSize:]}, slices.Collect(Untraced(b)))

	m.Body = make([]byte, MessageMax-m.Envelope.Size()+1)
	_, err := Append(nil, &m)
	require.ErrorIs(t, err, ErrTooLarge)
}

func TestEmptyEnvelopeHasOneKeyAndNoProperties(t *testing.T) {
	v, err := Parse(encoded(t, Message{Envelope: &Envelope{}}))
	require.NoError(t, err)
	require.Equal(t, &Envelope{Keys: []string{""}, Properties: []byte{0, 0}}, v.Envelope())
}

func TestBadEnvelopesAreRefused(t *testing.T) {
	long := strings.Repeat("n", EnvelopeNameMax+1)
	for _, c := range []struct {
		m    Message
		want error
	}{
		{Message{Envelope: &Envelope{Exchange: long}}, ErrTooLarge},
		{Message{Envelope: &Envelope{Keys: []string{long}}}, ErrTooLarge},
		{Message{Envelope: &Envelope{Keys: make([]string, EnvelopeKeysMax+1)}}, ErrTooMany},
		{Message{Envelope: &Envelope{Properties: make([]byte, EnvelopeMax)}}, ErrTooLarge},
		{Message{Envelope: &Envelope{Properties: []byte{0x80, 0}}}, ErrValue},
		{Message{Envelope: &Envelope{}, Headers: []Header{{"k", "v"}}}, ErrValue},
	} {
		_, err := Append(nil, &c.m)
		require.ErrorIs(t, err, c.want)
	}
	for envelope, want := range map[string]error{
		"":                       ErrVarint,
		"\x05x":                  ErrTruncated,
		"\x00\x00\x00\x00\x00":   ErrValue, // no key
		"\x00\x02\x01k\x09":      ErrTruncated,
		"\x00\x01\x01k":          ErrValue, // no properties
		"\x00\x01\x01k\x00\x00!": ErrValue,
		"\x00\x01\x00" + strings.Repeat("\x00", EnvelopeMax): ErrTooLarge,
	} {
		b := withEnvelope(envelope)
		require.ErrorIs(t, Check(b), want, "%.20q", envelope)
		require.Equal(t, b, Plain(b, MessageMax), "the client finds the fault")
		headers, _ := EnvelopeHeaders(b)
		require.Empty(t, headers)
	}
}

func TestRefusalOfAnEnvelopeHasTheTextOfTheReleases(t *testing.T) {
	require.EqualError(t, RefuseEnvelope(encoded(t, Message{Envelope: &Envelope{}})), "record: head: unknown version at offset 4: 2")
	require.NoError(t, RefuseEnvelope(encoded(t, Message{})))
}

func TestPlainRecordHasThePropertiesAsText(t *testing.T) {
	headers := table.Table(nil).With("n", table.Int(7)).With("", table.Int(1)).With("\xff", table.Int(2)).
		With("list", table.Array(table.Text("a"))).With("bytes", table.Value{Type: table.TypeBytes, Raw: []byte{1}})
	m := Message{Body: []byte("body"), TTLMillis: 5, Envelope: envelopeWith(table.Properties{
		ContentType: "text/plain", CorrelationID: "\xff", ReplyTo: "any text", AppID: "app", Headers: headers,
	})}
	require.Equal(t, Message{
		Body: m.Body, TTLMillis: 5, ContentType: "text/plain",
		Headers: []Header{{"reply-to", "any text"}, {"n", "7"}, {"list", `["a"]`}, {"bytes", "AQ=="}},
	}, plainOf(t, m, MessageMax))
}

func TestPlainRecordHasAsManyHeadersAsFit(t *testing.T) {
	headers := table.Table(nil).With("trace", table.Text(strings.Repeat("x", HeaderBytesMax)))
	for i := range 100 {
		headers = table.Append(headers, fmt.Sprintf("h%02d", i), table.Text("v"))
	}
	m := Message{Body: []byte("body"), Envelope: envelopeWith(table.Properties{Headers: headers})}
	got := plainOf(t, m, MessageMax).Headers
	require.Len(t, got, HeadersMax)
	require.Equal(t, Header{"h00", "v"}, got[0])
	require.Len(t, plainOf(t, m, len(m.Body)+12).Headers, 2)
}

func TestEncloseChangesOnlyWhatTheEditChanged(t *testing.T) {
	hidden := table.Text(strings.Repeat("x", HeaderBytesMax))
	kept := table.Table(nil).With("hidden", hidden).With("kept", table.Int(1))
	p := table.Properties{ContentType: "a", CorrelationID: "c", ReplyTo: "r", Timestamp: 9, Headers: kept.With("gone", table.Int(2)).With("changed", table.Int(3))}
	stored := Message{Envelope: envelopeWith(p)}
	shown := stored.Plain(MessageMax)

	same, err := shown.Enclose(*stored.Envelope, shown)
	require.NoError(t, err)
	require.Equal(t, stored, same)

	edit := Message{Body: []byte("new"), ContentType: "b", Headers: []Header{{"changed", "4"}, {"kept", "1"}, {"new", "5"}, {"reply-to", "s"}}}
	got, err := edit.Enclose(*stored.Envelope, shown)
	require.NoError(t, err)
	p = table.Properties{ContentType: "b", ReplyTo: "s", Timestamp: 9, Headers: kept.With("changed", table.Text("4")).With("new", table.Text("5"))}
	require.Equal(t, Message{Body: edit.Body, Envelope: envelopeWith(p)}, got)

	again, err := edit.Enclose(*got.Envelope, got.Plain(MessageMax))
	require.NoError(t, err)
	require.Equal(t, got, again, "a repeated edit must have the same record")

	_, err = Message{Headers: []Header{{strings.Repeat("k", KeyMax), ""}}}.Enclose(Envelope{}, Message{})
	require.ErrorIs(t, err, ErrTooLarge)
}
