package message

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/record"
	"github.com/ferrymq/ferrymq/transport/table"
)

func propertiesWith(headers ...string) []byte {
	p := table.Properties{MessageID: "m"}
	for _, name := range headers {
		p.Headers = p.Headers.With(name, table.Array())
	}
	return p.AppendTo(nil)
}

func TestOnlyAMQP10GetsThePieces(t *testing.T) {
	for _, others := range [][]string{nil, {"a"}} {
		stored := propertiesWith(append(others, record.PiecesHeader)...)
		m := &client.Message{Envelope: &client.Envelope{Keys: []string{"k"}, Properties: stored}}
		assert.Equal(t, propertiesWith(others...), ContentOf(m, "q", "q", CountsNothing, 1, 0).Properties)
		assert.NotContains(t, string(ContentOf(m, "q", "q", CountsAsQuorum, 2, 1).Properties), record.PiecesHeader)
		assert.Equal(t, stored, ContentWithPieces(m, "q", "q", CountsNothing, 1, 0).Properties)
	}
}

func TestOnlyAMQP10PublishesPieces(t *testing.T) {
	for _, sent := range [][]byte{propertiesWith("a", record.PiecesHeader), propertiesWith("BCC", "a", record.PiecesHeader)} {
		for hasPieces, want := range map[bool][]byte{false: propertiesWith("a"), true: propertiesWith("a", record.PiecesHeader)} {
			c := Composer{Sender: Sender{HasPieces: hasPieces}}
			route, err := c.Compose("", "q", sent, nil)
			require.NoError(t, err)
			assert.Equal(t, want, route.Message.Envelope.Properties)
		}
	}
}
