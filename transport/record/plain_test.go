package record

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/transport/table"
)

func TestPlainHidesThePiecesAndAnEditKeepsThem(t *testing.T) {
	p := table.Properties{Headers: table.Append(nil, PiecesHeader, table.Text("pieces")).With("a", table.Text("1"))}
	stored := Message{Body: []byte("old"), Envelope: &Envelope{Properties: p.AppendTo(nil)}}
	shown := stored.Plain(MessageMax)
	require.Equal(t, []Header{{"a", "1"}}, shown.Headers)

	b, err := Append(nil, &stored)
	require.NoError(t, err)
	require.NotContains(t, string(Plain(b, MessageMax)), PiecesHeader)

	edit := shown
	edit.Headers = []Header{{"a", "2"}}
	edited, err := edit.Enclose(*stored.Envelope, shown)
	require.NoError(t, err)
	pieces, _ := table.HeadersOf(edited.Envelope.Properties).Get(PiecesHeader)
	require.Equal(t, table.Text("pieces"), pieces)
}
