package console_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/console"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
)

func TestDesignerWarnsByTheFigureOfThreeZonesUnlessOneIsGiven(t *testing.T) {
	t.Parallel()
	c := console.New(console.Options{Conn: doortest.Start(t).Conn})
	defer c.Close()
	page := func(load string) string { return request(c, "design?handler=1ms&"+load, nil).Body.String() }

	assumed := page("rate=20000&throughput=")
	require.Contains(t, assumed, "about 11,800 through AMQP in three zones")
	require.Regexp(t, `id="throughput">.*11,800 messages`, assumed)
	require.Contains(t, assumed, `name="throughput" value=""`, "the form must not send a figure that nobody gave")
	given := page("rate=20000&throughput=66600")
	require.Regexp(t, `id="throughput">.*66,600 messages`, given)
	require.NotContains(t, given, "more than half")

	require.Contains(t, page("rate=1000&dedup-window=10m"), "--dedup-capacity 900000")
}
