package management_test

import (
	"encoding/json"
	"fmt"
	"math"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/client/definitions"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
)

// importQueues declares the queues q0, q1 and so on in a vhost.
func (c tool) importQueues(vhost string, n int) {
	queues := make([]string, n)
	for i := range queues {
		queues[i] = fmt.Sprintf(`{"name": "q%d", "vhost": %q, "durable": true}`, i, vhost)
	}
	c.apply(fmt.Sprintf(`"vhosts": [{"name": %q}], "queues": [%s]`, vhost, strings.Join(queues, ",")))
}

// apply imports the lists of an export of RabbitMQ.
func (c tool) apply(lists string) {
	d, err := definitions.Read("export.json", []byte(`{"rabbit_version": "4.1.0", `+lists+"}"))
	require.NoError(c, err)
	_, err = definitions.Apply(c.Context(), c.node.Conn, d, definitions.Options{})
	require.NoError(c, err)
}

// allocated returns the fewest bytes that the process has allocated in a few calls. The node's background work only
// adds to them, so it makes further calls while they are not below a limit.
func allocated(limit float64, f func()) float64 {
	least := uint64(math.MaxUint64)
	for i := 0; i < 3 || (i < 30 && float64(least) >= limit); i++ {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		f()
		runtime.ReadMemStats(&after)
		least = min(least, after.TotalAlloc-before.TotalAlloc)
	}
	return float64(least)
}

// The test counts the allocations of the process, so it runs alone.
func TestRequestsDoNotReadTheQueuesThatTheyLeaveOut(t *testing.T) {
	n := amqptest.Start(t)
	c, conn := tool{t, n.Node, "guest", "guest"}, n.Connect()
	c.importQueues("/", 3000)
	c.want(201, `PUT policies/%2F/all {"pattern": "^q1", "definition": {"max-length": 9}}`)
	list := allocated(math.Inf(1), func() {
		for _, err := range conn.Queues(t.Context(), "") {
			require.NoError(t, err)
		}
	})
	const policy = `"pattern": "^q7$", "priority": 1, "definition": {"max-length": 5}`
	check := func(what string, lists float64, f func()) {
		cost := allocated(lists*list, f) / list
		t.Logf("%s: %.2f", what, cost)
		assert.Less(t, cost, lists, "the cost of %s, in lists of all queues", what)
	}
	check("exchanges", 0.1, func() { c.get("exchanges") })
	check("the overview", 0.4, func() { c.get("overview") })
	check("a page", 0.4, func() { c.get("queues?page=3&page_size=10") })
	check("a sorted page", 1, func() { c.get("queues?page=3&page_size=10&sort=messages") })
	check("a policy", 3.5, func() {
		c.want(201, "PUT policies/%2F/one {"+policy+"}")
		c.want(204, "DELETE policies/%2F/one")
	})
	check("an import", 6.5, func() {
		c.apply(`"policies": [{"vhost": "/", "name": "one", ` + policy + "}]")
		c.want(204, "DELETE policies/%2F/one")
	})
}

// A list without pages is sorted by the JSON of its items.
func TestSortedPagesArePartsOfTheSortedList(t *testing.T) {
	c, _ := start(t)
	c.importQueues("/", 7)
	c.importQueues("shop", 5)
	c.want(201, "PUT queues/shop/a@b")
	inOtherShard := client.QueueSettings{Durability: client.DurabilityMemory}
	require.NoError(t, c.node.Conn.CreateQueue(t.Context(), "q2a", inOtherShard))
	c.get("queues?page=1&page_size=5").has(`{"total_count": 14, "items.3.name": "q2a", "items.4.name": "q3"}`)
	for _, to := range []string{"q3", "q1", "q3", "a@b"} {
		c.want(200, `POST exchanges/shop/amq.default/publish {"payload": "", "routing_key": "`+to+`"}`)
	}
	for _, sort := range []string{"name", "vhost", "messages", "messages_ready&sort_reverse=true", "consumers", "message_stats.publish", "type", "name&name=q"} {
		route := "queues?columns=name,vhost,messages,durable&sort=" + sort
		var paged []any
		for page := 1; page <= 3; page++ {
			paged = append(paged, c.get(fmt.Sprint(route, "&page_size=5&page=", page)).at("items").([]any)...)
		}
		got, err := json.Marshal(paged)
		require.NoError(t, err)
		require.JSONEq(t, c.get(route).text, string(got), sort)
	}
	c.want(400, "GET queues?sort=name&page_size=5&page=4")
}

func TestExchangesHaveTheVhostsBehindLargeOnes(t *testing.T) {
	c, n := start(t)
	conn := n.Connect()
	c.importQueues("/", 510)
	c.importQueues("b", 510)
	for _, name := range []string{"vhost.a.q", "vhost.b-.q", "vhost.b0.q", "vhost.c.q", "w"} { // of vhosts that are not listed
		require.NoError(t, conn.CreateQueue(t.Context(), name, client.QueueSettings{}))
	}
	var exchanges []struct{ Vhost string }
	require.NoError(t, json.Unmarshal([]byte(c.get("exchanges").text), &exchanges))
	var vhosts []string
	for _, e := range exchanges {
		vhosts = append(vhosts, e.Vhost)
	}
	require.Subset(t, slices.Compact(vhosts), []string{"/", "a", "b", "b-", "b0", "c"})
}
