package httpapi_test

import (
	"net/url"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/snstopic"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
	"github.com/ferrymq/ferrymq/transport/table"
)

func TestExchangesRouteToTheQueuesThatAreBound(t *testing.T) {
	t.Parallel()
	c := caller{T: t, node: doortest.Start(t)}
	c.want(201, "PUT queues/paid")
	c.want(201, "PUT exchanges/orders", `{"type":"topic","alternate":"rest"}`)
	c.want(200, "PUT exchanges/orders", `{"type":"topic","alternate":"rest"}`)
	c.want(409, "PUT exchanges/orders", `{"type":"fanout"}`).says("conflict", "other settings")
	c.want(400, "PUT exchanges/other", `{"type":"random"}`).says("invalid", "none of direct")
	c.want(400, "PUT exchanges/orders/bindings").says("invalid", "destination is missing")
	c.want(400, "PUT exchanges/orders/bindings?destination=paid&arguments=7").says("invalid", "arguments")
	c.want(404, "PUT exchanges/orders/bindings?destination=missing")
	c.want(204, "PUT exchanges/orders/bindings?destination=paid&key=*.paid")
	c.want(200, "GET exchanges/orders").has("type", "topic", "bindings", 1, "alternate", "rest")
	c.want(200, "GET exchanges?after=amq.topic").has("exchanges.0.name", "orders", "more", false)

	c.want(200, "POST exchanges/orders/messages?key=order.paid", "7").has("queues", 1)
	c.want(409, "POST exchanges/orders/messages?key=order.sent", "8").has("error.code", "unroutable")
	c.want(404, "POST exchanges/missing/messages", "9")
	c.want(200, "POST queues/paid/take?max=5").has("messages.0.body", "7", "messages.1", nil)

	c.want(409, "DELETE exchanges/orders?if_unused=true")
	c.want(204, "DELETE exchanges/orders")
	c.want(200, "GET queues/paid/bindings").has("bindings.0", nil)
}

func TestBindingsAreListedInPagesAndRemovedAsTheyAreListed(t *testing.T) {
	t.Parallel()
	c := caller{T: t, node: doortest.Start(t)}
	c.want(201, "PUT queues/q")
	for _, key := range []string{"a", "b"} { // the argument is an integer of 8 bits
		require.NoError(t, c.node.Conn.Bind(t.Context(), client.Binding{Source: "amq.match", Destination: "q", Key: key, Arguments: []byte("\x01nb\x07")}))
	}
	first := c.want(200, "GET exchanges/amq.match/bindings?limit=1").has("bindings.0.key", "a", "bindings.0.arguments.n", 7, "more", true)
	c.want(200, "GET queues/q/bindings?after="+first.str("next")).has("bindings.0.key", "b", "more", false)
	c.want(400, "GET queues/q/bindings?after=x").says("invalid", "field next")

	remove := "DELETE exchanges/amq.match/bindings?destination=q&key=a&arguments=" + url.QueryEscape(`{"n":7}`)
	c.want(204, remove)
	c.want(404, remove)
}

func TestPagesGoOnBehindALargeSubscriptionOfSNS(t *testing.T) {
	t.Parallel()
	c := caller{T: t, node: doortest.Start(t)}
	_, err := c.node.Conn.CreateExchange(t.Context(), "topic", client.Exchange{Labels: map[string]string{snstopic.Label: "true"}})
	require.NoError(t, err)
	c.want(201, "PUT queues/q")
	revision := func(n int64) client.Binding {
		arguments := table.Append(nil, "DeliveryPolicy", table.Text(`{"a":"`+strings.Repeat("x", 32_000)+`"}`))
		return client.Binding{Source: "topic", Destination: "q", Key: snstopic.Key("topic", "q"), Arguments: arguments.With(snstopic.Revision, table.Int(n))}
	}
	require.NoError(t, c.node.Conn.Bind(t.Context(), revision(1)))
	require.NoError(t, c.node.Conn.Bind(t.Context(), revision(2)))
	next := c.want(200, "GET exchanges/topic/bindings?limit=1").has("bindings.0.arguments.revision", 1, "more", true).str("next")
	c.want(200, "GET exchanges/topic/bindings?after="+next).has("bindings.0.arguments.revision", 2, "bindings.1", nil)
	require.NoError(t, c.node.Conn.Unbind(t.Context(), revision(1)))
	c.want(200, "GET queues/q/bindings?after="+next).has("bindings.0.arguments.revision", 2, "bindings.1", nil)
}

func TestPublishThatIsNotMandatorySucceedsWhenNobodyListens(t *testing.T) {
	t.Parallel()
	c := caller{T: t, node: doortest.Start(t)}
	const publish = "POST exchanges/amq.direct/messages?key=paid&mandatory="
	c.want(409, publish+"true", "1").has("error.code", "unroutable",
		"error.message", `route "amq.direct": unroutable: bind a queue, or add mandatory=false to drop the message`)
	c.want(200, publish+"false", "2").has("queues", 0, "id", nil, "warning", "the message reached no queue: no binding of the exchange matches it")
	c.want(404, "POST exchanges/missing/messages?mandatory=false", "3")
	c.want(201, "PUT queues/q")
	c.want(204, "PUT exchanges/amq.direct/bindings?destination=q&key=paid")
	c.want(200, publish+"false", "4").has("queues", 1, "warning", nil)
	c.want(200, "POST queues/q/take?max=5").has("messages.0.body", "4", "messages.1", nil)
}
