//go:build console

package console_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/snstopic"
	"github.com/ferrymq/ferrymq/transport/routed"
	"github.com/ferrymq/ferrymq/transport/table"
)

func TestSNSInABrowser(t *testing.T) {
	t.Parallel()
	c, conn := startCluster(t)
	const markup = `{"a":["</text><img src=x>"]}`
	ctx := t.Context()
	_, err := conn.CreateExchange(ctx, "events", client.Exchange{Labels: map[string]string{snstopic.Label: "true"}})
	require.NoError(t, err)
	var keys []string
	for i, x := range [][2]string{{"audit", ""}, {"markup", markup}, {"paid", `{"kind":["old"]}`}, {"paid", `{"kind": ["paid"], "total": [{"numeric": [">", 100, "<=", 100000]}]}`}} {
		require.NoError(t, conn.CreateQueue(ctx, x[0], client.QueueSettings{}))
		arguments := table.Append(nil, snstopic.Revision, table.Int(int64(i))).With(snstopic.FilterPolicy, table.Text(x[1]))
		keys = append(keys, snstopic.Key("events", x[0]))
		require.NoError(t, conn.Bind(ctx, client.Binding{Source: "events", Destination: x[0], Key: keys[i], Arguments: arguments}))
	}
	b := startBrowser(t)
	for _, page := range [][2]string{{"exchanges/events", "sns-topic"}, {"flow", "sns-flow"}} {
		b.open(c.Nodes()[0], page[0])
		b.waitFor("main", markup)
		require.Empty(t, b.eval(`every("main img").map(nameOf)`))
		require.NotRegexp(t, `[0-9a-f]{8}-`, b.eval(`[document.querySelector("main").innerText]`)[0])
		b.checkLooks(page[1], func(string) {})
	}
	notification := client.Route{Exchange: "events", Keys: keys}
	client.Internal{}.MarkRoute(&notification, routed.First)
	_, err = dial(t, c, "shop").Route(ctx, notification)
	require.NoError(t, err)
	b.waitFor("#flow", "shop\n1 replica")
	b.waitFor("#flow", markup)
	b.checkLooks("sns-flow-used", func(string) {})
}
