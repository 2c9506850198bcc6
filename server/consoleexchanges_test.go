package server_test

import (
	"net/http"
	"net/url"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/server/config"
	"github.com/ferrymq/ferrymq/transport/table"
)

func TestConsoleShowsExchangesBindingsAndOriginalNames(t *testing.T) {
	t.Parallel()
	n := startConsoleNode(t, config.ConsoleRead)
	ctx, shop := t.Context(), vhost.Name("shop")
	queue, exchange := shop.Map("celery@a"), shop.Map("<orders>")
	_, err := n.conn.CreateQueueWithOptions(ctx, queue, client.QueueSettings{}, client.QueueOptions{Labels: map[string]string{vhost.NameLabel: "celery@a"}})
	require.NoError(t, err)
	_, err = n.conn.CreateExchange(ctx, exchange, client.Exchange{Type: client.ExchangeTopic, Alternate: "rest", Labels: map[string]string{vhost.NameLabel: "<orders>"}})
	require.NoError(t, err)
	require.NoError(t, n.conn.Bind(ctx, client.Binding{Source: exchange, Destination: queue, Key: "eu.#\x1b"}))
	require.NoError(t, n.conn.Bind(ctx, client.Binding{Source: "amq.match", Destination: exchange, ToExchange: true, Arguments: table.Append(nil, "region", table.Text("eu"))}))
	receipt, err := n.conn.Route(ctx, client.Route{Exchange: "amq.match", Keys: []string{"eu.#\x1b"}, Message: client.Message{Header: client.Header{"region": {"eu"}}}})
	require.NoError(t, err)

	for path, all := range map[string][]string{
		"/console/exchanges":                       {`>&lt;orders&gt;</a></th><td class="vhost">shop<`, "amq.fanout", "<td>topic</td>"},
		"/console/exchanges?prefix=nothing":        {"No exchange is listed"},
		"/console/exchanges/" + exchange:           {`eu.#\x1b`, "/console/queues/" + queue, "Bindings to it", "region", "match no binding"},
		"/console/exchanges/amq.fanout":            {"It has none"},
		"/console/queues":                          {">celery@a<", `"vhost">shop<`},
		"/console/queues/" + queue:                 {"/console/exchanges/" + exchange, "“celery@a” in vhost “shop”"},
		"/console/messages/" + receipt.ID.String(): {"through exchange amq.match with key"},
	} {
		page := n.waitFor(path, all[0])
		for _, want := range all[1:] {
			require.Contains(t, page, want, path)
		}
	}
	status, _ := n.get("/console/exchanges/missing")
	require.Equal(t, http.StatusNotFound, status)
}

func TestConsoleCreatesAMemoryExchange(t *testing.T) {
	t.Parallel()
	n := startConsoleNode(t, config.ConsoleWrite)
	status, page := n.post("/console/do/exchange-create", url.Values{"exchange": {"site"}, "type": {"fanout"}, "memory": {"true"}})
	require.Less(t, status, http.StatusBadRequest, page)
	n.waitFor("/console/exchanges", "in memory")
	n.waitFor("/console/exchanges/site", "in memory")
}
