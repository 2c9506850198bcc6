package record

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestHomeFitsBesideAllAttributesAndIsIgnoredIfMalformed(t *testing.T) {
	text, name := strings.Repeat("t", KeyMax), strings.Repeat("n", EnvelopeNameMax)
	read := func(home string) Home {
		b, err := Append(nil, &Message{ContentType: text, CorrelationID: text, GroupKey: text, ReplyTo: text, Tenant: text, Subject: text,
			Priority: new(uint8), Exchange: name, RoutingKey: name, Trail: strings.Repeat("t", TrailMax), Home: home}) // a letter has no ID or times
		require.NoError(t, err)
		require.NoError(t, Check(b))
		return HomeOf(b)
	}
	h := Home{Queue: name, Exchange: name, Key: name, Copied: true}
	require.Equal(t, h, read(h.Encode()))
	for n := range homeMax {
		require.Zero(t, read(h.Encode()[:n]))
	}
	require.Zero(t, read(Home{Queue: "q", Key: text}.Encode()))
}
