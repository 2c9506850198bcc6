package console_test

import (
	"html"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
	"github.com/ferrymq/ferrymq/transport/access"
)

func TestAFindingOfUnroutableMessagesEndsWithItsRepair(t *testing.T) {
	t.Parallel()
	conn, ctx := doortest.Start(t).Conn, t.Context()
	require.NoError(t, conn.CreateQueue(ctx, "jobs", client.QueueSettings{}))
	for name, kind := range map[string]client.ExchangeType{"half": client.ExchangeTopic, "whole": client.ExchangeTopic, "fan": client.ExchangeFanout, "gone": client.ExchangeFanout} {
		_, err := conn.CreateExchange(ctx, name, client.Exchange{Type: kind})
		require.NoError(t, err)
		for _, key := range []string{"order.paid", "user.new"} {
			_, err = conn.Route(ctx, client.Route{Exchange: name, Keys: []string{key}})
			require.ErrorIs(t, err, client.ErrUnroutable)
		}
	}
	c := console.New(console.Options{Conn: conn})
	defer c.Close()
	awaitPage(t, c, "", "“fan” has dropped 2", "/console/exchanges/gone", "“order.paid”, “user.new”")

	require.NoError(t, conn.DeleteExchange(ctx, "gone"))
	for _, b := range [][2]string{{"half", "order.*"}, {"whole", "*.*"}, {"fan", ""}} {
		require.NoError(t, conn.Bind(ctx, client.Binding{Source: b[0], Destination: "jobs", Key: b[1]}))
	}
	require.Eventually(t, func() bool {
		page := html.UnescapeString(request(c, "", nil).Body.String())
		return !strings.Contains(page, "“fan”") && !strings.Contains(page, "“whole”")
	}, time.Minute, 100*time.Millisecond)
	require.NotContains(t, awaitPage(t, c, "", "“half” has dropped 2", "“gone” has dropped 2", "It does not exist"), "/console/exchanges/gone")
}

func TestNoLinkLeadsToAMissingExchange(t *testing.T) {
	t.Parallel()
	conn, ctx := doortest.Start(t).Conn, t.Context()
	_, err := conn.CreateQueueWithOptions(ctx, "jobs", client.QueueSettings{}, client.QueueOptions{DeadLetterRoute: &client.DeadLetterRoute{Exchange: "later"}})
	require.NoError(t, err)
	_, err = conn.CreateExchange(ctx, "events", client.Exchange{Alternate: "later"})
	require.NoError(t, err)
	c := console.New(console.Options{Conn: conn})
	defer c.Close()
	const link = `href="/console/exchanges/later"`
	pages := []string{"queues/jobs", "exchanges/events"}
	for _, path := range pages {
		require.NotContains(t, awaitPage(t, c, path, "“later”, which does not exist"), link)
	}
	_, err = conn.CreateExchange(ctx, "later", client.Exchange{})
	require.NoError(t, err)
	for _, path := range pages {
		awaitPage(t, c, path, link)
	}
}

func TestAFindingOfUnroutableMessagesEndsOnlyOnEvidence(t *testing.T) {
	t.Parallel()
	node, ctx := doortest.StartSecure(t), t.Context()
	require.NoError(t, node.Conn.CreateQueue(ctx, "bills", client.QueueSettings{}))
	bind := func(exchange, key string) {
		require.NoError(t, node.Conn.Bind(ctx, client.Binding{Source: exchange, Destination: "bills", Key: key}))
	}
	for name, kind := range map[string]client.ExchangeType{"keyed": client.ExchangeDirect, "fan": client.ExchangeFanout, "all": client.ExchangeTopic, "last": client.ExchangeFanout} {
		_, err := node.Conn.CreateExchange(ctx, name, client.Exchange{Type: kind})
		require.NoError(t, err)
		_, err = node.Conn.Route(ctx, client.Route{Exchange: name, Keys: []string{"a"}})
		require.ErrorIs(t, err, client.ErrUnroutable)
	}
	bind("fan", "")
	bind("all", "#")
	all := []string{access.All}
	blind := node.Connect(client.WithCredentials(node.Credentials(node.AddUser(&access.User{Name: "blind", Consume: all, Manage: all, Publish: all}))))
	c := console.New(console.Options{Conn: blind})
	defer c.Close()
	var page string
	require.EventuallyWithT(t, func(t *assert.CollectT) { // a sample that runs out of time cannot see the repairs
		page = html.UnescapeString(request(c, "", nil).Body.String())
		assert.Contains(t, page, "“keyed” has dropped 1")
		assert.Contains(t, page, "“last” has dropped 1")
		assert.NotRegexp(t, "“(fan|all)”", page, "they were repaired before the console began")
	}, time.Minute, 100*time.Millisecond)

	bind("keyed", "wrong")
	bind("last", "")
	require.Eventually(t, func() bool {
		page = html.UnescapeString(request(c, "", nil).Body.String())
		return !strings.Contains(page, "“last”")
	}, time.Minute, 100*time.Millisecond)
	require.Contains(t, page, "“keyed” has dropped 1")
	require.Contains(t, page, "cannot tell")
	awaitPage(t, c, "exchanges/keyed", "cannot tell")
}
