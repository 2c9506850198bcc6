package management_test

import (
	"fmt"
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
)

func TestTheTagMonitoringShowsTotalsWithoutForeignNames(t *testing.T) {
	c, n := start(t)
	c.furnish("secret")
	c.furnish("shop")
	for i := range 130 { // more than a page
		c.want(201, fmt.Sprint("PUT exchanges/secret/secret", i))
	}
	c.want(201, "PUT queues/%2F/secret")
	for _, v := range []string{"secret", "secret", "shop"} {
		c.want(200, "POST exchanges/"+v+`/S/publish {"routing_key": "K", "payload": ""}`)
	}
	_, err := n.Channel().Consume("secret", "", false, false, false, false, nil)
	require.NoError(t, err)
	all := c.get("overview")
	all.has(`{"object_totals.queues": 3, "object_totals.consumers": 1, "queue_totals.messages": 3, "message_stats.publish": 3}`)

	metrics := &doortest.Node{URL: "http://" + n.Config.HTTP, Client: http.DefaultClient}
	c.want(201, `PUT users/monitor {"password": "p", "tags": "monitoring"}`)
	monitor, scraper := tool{t, c.node, "monitor", "p"}, tool{t, metrics, "monitor", "p"}
	check := func() {
		got := monitor.get("overview")
		for _, place := range []string{"object_totals", "queue_totals", "message_stats.publish"} {
			require.Equal(t, all.at(place), got.at(place), place)
		}
		for _, route := range []string{"overview", "queues", "exchanges", "bindings", "vhosts", "policies"} {
			require.NotContains(t, monitor.get(route).text, "secret")
		}
		require.Contains(t, scraper.get("/metrics").text, "ferry_broker_body_bytes")
		require.NotContains(t, scraper.get("/metrics").text+scraper.get("/metrics/queues").text, "secret")
	}
	check()
	c.want(201, "PUT permissions/shop/monitor"+permits("^$", "^$", "^$"))
	check()

	c.want(201, `PUT users/other {"password": "p", "tags": "management"}`)
	tool{t, c.node, "other", "p"}.get("overview").has(`{"object_totals.queues": 0, "object_totals.exchanges": 0, "queue_totals.messages": 0}`)
	tool{t, metrics, "other", "p"}.want(403, "GET /metrics")
}
