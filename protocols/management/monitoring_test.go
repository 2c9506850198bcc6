package management_test

import (
	"fmt"
	"net/http"
	"testing"
	"time"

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

	c.want(201, "PUT users/other"+userBody("management"))
	tool{t, c.node, "other", "secret"}.get("overview").has(`{"object_totals.queues": 0, "object_totals.exchanges": 0, "queue_totals.messages": 0}`)
	tool{t, metrics, "other", "secret"}.want(403, "GET /metrics")
}

func TestTelegrafSeesTheTrafficOfExchanges(t *testing.T) {
	c, _ := start(t)
	c.want(201, "PUT vhosts/%2Fshop")
	c.want(201, `PUT exchanges/%2Fshop/events {"type": "fanout"}`)
	c.want(201, `PUT exchanges/%2Fshop/failed {"type": "fanout"}`)
	c.want(201, "PUT queues/%2Fshop/a")
	c.want(201, `PUT queues/%2Fshop/b {"arguments": {"x-max-length": 0, "x-dead-letter-exchange": "failed"}}`)
	for _, ends := range []string{"events/q/a", "events/q/b", "failed/q/a"} {
		c.want(201, "POST bindings/%2Fshop/e/"+ends+" {}")
	}
	c.get("exchanges").has(`{"0.message_stats": {"publish_in": 0, "publish_in_details": {"rate": 0}, "publish_out": 0, "publish_out_details": {"rate": 0}}}`)
	for _, exchange := range []string{"events", "amq.default", "amq.default", "amq.topic"} {
		c.want(200, "POST exchanges/%2Fshop/"+exchange+`/publish {"routing_key": "a", "payload": ""}`)
	}
	require.Eventually(t, func() bool {
		failed := c.get("exchanges/%2Fshop/failed")
		return failed.at("message_stats.publish_out") == 1.0 && failed.at("message_stats.publish_in_details.rate") != 0.0
	}, time.Minute, 100*time.Millisecond, "the dead letter")
	c.want(204, "DELETE queues/%2Fshop/a")

	all := c.get("exchanges/%2Fshop")
	for i, want := range map[int][]any{0: {"", 2.0, 2.0}, 5: {"amq.topic", 1.0, 0.0}, 6: {"events", 1.0, 2.0}, 7: {"failed", 1.0, 1.0}} {
		at := func(place string) any { return all.at(fmt.Sprint(i, ".", place)) }
		require.Equal(t, want, []any{at("name"), at("message_stats.publish_in"), at("message_stats.publish_out")})
	}
	require.Positive(t, all.at("6.message_stats.publish_out_details.rate"))
	c.get("exchanges/%2Fshop/amq.default").has(`{"message_stats.publish_in": 2}`)
	c.get("exchanges/%2F/amq.default").has(`{"message_stats.publish_in": 0}`)
}
