package management_test

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"path"
	"strconv"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
	"github.com/ferrymq/ferrymq/protocols/management"
	"github.com/ferrymq/ferrymq/transport/api"
)

// tool sends requests with a login, unless user is empty.
type tool struct {
	*testing.T
	node           *doortest.Node
	user, password string
}

func start(t *testing.T) (tool, *amqptest.Node) {
	t.Parallel()
	n := amqptest.Start(t)
	return tool{t, n.Node, "guest", "guest"}, n
}

type answer struct {
	*http.Response
	t    *testing.T
	text string
}

// send sends a request such as "PUT vhosts/a {}", with pairs of further headers.
func (c tool) send(request string, headers ...string) answer {
	c.Helper()
	parts := append(strings.SplitN(request, " ", 3), "")
	if !strings.HasPrefix(parts[1], "/") {
		parts[1] = "/api/" + parts[1]
	}
	r, err := http.NewRequestWithContext(c.Context(), parts[0], c.node.URL+parts[1], strings.NewReader(parts[2]))
	require.NoError(c, err)
	if c.user != "" {
		r.SetBasicAuth(c.user, c.password)
	}
	for i := 0; i < len(headers); i += 2 {
		r.Header.Set(headers[i], headers[i+1])
	}
	r.Host = r.Header.Get("Host")
	response, err := c.node.Client.Do(r)
	require.NoError(c, err)
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	require.NoError(c, err)
	return answer{response, c.T, string(text)}
}

func (c tool) want(status int, request string, headers ...string) answer {
	c.Helper()
	a := c.send(request, headers...)
	require.Equal(c, status, a.StatusCode, "%.200s: %s", request, a.text)
	return a
}

func (c tool) get(route string) answer {
	c.Helper()
	return c.want(200, "GET "+route)
}

// at returns the value at a place such as "items.0.name". # is the length of a list.
func (a answer) at(place string) (v any) {
	require.NoError(a.t, json.Unmarshal([]byte(a.text), &v), a.text)
	for step := range strings.SplitSeq(place, ".") {
		switch of := v.(type) {
		case map[string]any:
			v = of[step]
		case []any:
			if i, err := strconv.Atoi(step); err == nil && i < len(of) {
				v = of[i]
			} else {
				v = len(of)
			}
		}
	}
	return v
}

// has checks the values of a JSON object whose names are places.
func (a answer) has(places string) {
	a.t.Helper()
	var want map[string]json.RawMessage
	require.NoError(a.t, json.Unmarshal([]byte(places), &want))
	for place, value := range want {
		got, err := json.Marshal(a.at(place))
		require.NoError(a.t, err)
		require.JSONEq(a.t, string(value), string(got), "%s in %.2000s", place, a.text)
	}
}

func TestKEDAAndFlowerSeeTheWorkOfQueuesUnderTheirOwnNames(t *testing.T) {
	c, n := start(t)
	ch := amqptest.Channel(t, n.DialAs("guest", "guest", "/shop"))
	for _, name := range []string{"jobs", "jobs.dlq", "celery@a"} {
		_, err := ch.QueueDeclare(name, true, false, false, false, nil)
		require.NoError(t, err)
	}
	c.want(201, "PUT queues/%2F/jobs")
	c.get("queues/%2Fshop/jobs").has(`{"messages": 0, "message_stats.publish_details.rate": 0}`)
	for range 3 {
		require.NoError(t, ch.Publish("", "jobs", false, false, amqp.Publishing{}))
	}
	_, err := ch.QueueDeclarePassive("jobs", true, false, false, false, nil) // waits for the publishes
	require.NoError(t, err)
	require.NoError(t, ch.Qos(1, 0, false))
	deliveries, err := ch.Consume("jobs", "", false, false, false, false, nil)
	require.NoError(t, err)
	amqptest.Receive(t, deliveries)

	page := c.get("queues/%2Fshop?page=1&use_regex=true&pagination=false&page_size=100&name=" + url.QueryEscape(`^JOBS(?!\.dlq)`))
	page.has(`{"page_count": 1, "total_count": 3, "items.#": 1, "items.0.messages": 3}`)
	require.Positive(t, page.at("items.0.message_stats.publish_details.rate"))
	require.Positive(t, page.at("items.0.message_stats.deliver_get_details.rate"))
	c.get("queues/%2Fshop/jobs").has(`{"messages": 3, "messages_ready": 2, "messages_unacknowledged": 1, "consumers": 1, "node": "n1"}`)
	c.get("queues/%2Fshop/").has(`{"#": 3, "0.name": "celery@a", "1.name": "jobs", "2.name": "jobs.dlq"}`)
	c.get("queues/%2f").has(`{"#": 1, "0.messages": 0}`)
	c.get("queues//").has(`{"#": 4, "0.vhost": "/", "1.vhost": "/shop"}`)
	c.get("queues?sort=messages&sort_reverse=true&columns=name,message_stats.publish&page=1&page_size=1").
		has(`{"page_count": 4, "items": [{"name": "jobs", "message_stats": {"publish": 3}}]}`)
	c.want(404, "GET queues/%2F/jobs.dlq").has(`{"error": "Object Not Found", "reason": "Not Found"}`)

	c.want(400, "DELETE queues/%2Fshop/jobs?if-empty=true")
	c.want(204, "DELETE queues/%2Fshop/jobs/contents")
	c.want(400, "DELETE queues/%2Fshop/jobs?if-unused=true")
	c.get("vhosts/%2Fshop").has(`{"messages": 1, "messages_ready": 0}`)
}

func TestTelegrafFindsAllItsObjectsWithShards(t *testing.T) {
	c, n := start(t)
	c.get("overview").has(`{"queue_totals.messages": 0, "object_totals.queues": 0, "message_stats.publish": 0, "listeners.0.protocol": "amqp"}`)
	n.Dial()
	c.want(201, "PUT queues/shop/a")
	require.NoError(t, n.Conn.CreateQueue(t.Context(), "native", client.QueueSettings{Durability: client.DurabilityMemory}))
	_, err := n.Conn.Publish(t.Context(), "native", client.Message{})
	require.NoError(t, err)
	c.get("overview").has(`{"queue_totals.messages": 1, "message_stats.publish": 1,
		"object_totals": {"queues": 2, "exchanges": 12, "consumers": 0, "connections": 1, "channels": 0}}`)
	c.get("nodes").has(`{"#": 1, "0.name": "n1", "0.running": true, "0.mem_alarm": false, "0.partitions": []}`)
	require.IsType(t, 0.0, c.get("nodes/n1/memory").at("memory.total"))
	c.want(404, "GET nodes/n2")
	c.get("queues").has(`{"#": 2, "0.name": "native", "0.durable": true, "0.arguments": {}}`)
	c.get("exchanges").has(`{"#": 12, "0.name": "", "0.type": "direct", "11.name": "amq.topic", "11.vhost": "shop"}`)
	c.get("connections").has(`{"#": 1, "0.peer_host": "127.0.0.1", "0.vhost": "/"}`)
	c.get("federation-links").has(`{"#": 0}`)
	c.get("aliveness-test/%2F").has(`{"status": "ok"}`)
}

func TestAnswersHaveTheFieldsThatRabbitmqadmin2Requires(t *testing.T) {
	c, _ := start(t)
	c.get("overview").has(`{"erlang_version": "", "erlang_full_version": "", "statistics_db_event_queue": 0, "queue_totals.messages_details.rate": 0,
		"churn_rates": {"connection_created": 0, "connection_closed": 0, "channel_created": 0, "channel_closed": 0,
			"queue_declared": 0, "queue_created": 0, "queue_deleted": 0}}`)
	c.get("nodes/n1").has(`{"run_queue": 0, "processors": 0, "os_pid": "0", "proc_total": 0, "disk_free_limit": 0, "rates_mode": "basic",
		"enabled_plugins": [], "being_drained": false}`)
	c.get("feature-flags").has(`{"0.desc": "", "0.doc_url": "", "0.stability": "stable", "0.provided_by": ""}`)

	c.want(201, "PUT users/app"+userBody("monitoring"))
	const described = `{"name": "app", "tags": ["monitoring"], "limits": {}, "password_hash": ""}`
	c.get("users/app").has(described)
	c.want(204, "PUT users/app "+described)
	c.want(400, `PUT users/app {"tags": [], "password_hash": ""}`)
	require.Contains(t, c.want(400, `PUT users/app {"tags": 7}`).text, "body.tags cannot be a JSON number")
}

func TestNServiceBusLiftsTheDeliveryLimitAtItsStart(t *testing.T) {
	c, n := start(t)
	_, err := n.Channel().QueueDeclare("Sales", true, false, false, false, amqp.Table{"x-queue-type": "quorum"})
	require.NoError(t, err)
	c.get("overview").has(`{"rabbitmq_version": "4.0.0", "product_name": "FerryMQ", "product_version": "test", "disable_stats": false}`)
	c.get("feature-flags").has(`{"1.name": "stream_queue", "1.state": "enabled"}`)
	c.get("queues/%2F/Sales").has(`{"type": "quorum", "delivery_limit": 20, "policy": null, "effective_policy_definition": {}}`)
	const put = `PUT policies/%2F/nsb.Sales.delivery-limit {"pattern": "^Sales$", "apply-to": "quorum_queues", "definition": {"delivery-limit": 100000}}`
	c.want(201, put)
	c.get("queues/%2F/?page=1&page_size=500").has(`{"page": 1, "items.0.policy": "nsb.Sales.delivery-limit"}`)
	c.get("queues/%2F/Sales").has(`{"delivery_limit": 100000, "effective_policy_definition": {"delivery-limit": 100000}, "arguments": {"x-queue-type": "quorum"}}`)
	c.want(204, strings.Replace(put, "100000", "-1", 1))
	c.get("queues/%2F/Sales").has(`{"delivery_limit": "unlimited"}`)
}

// Terraform replaces a queue, and so deletes its messages, if it reads back anything else than it has written.
func TestOnlyTheKeysInForceAreEffective(t *testing.T) {
	c, n := start(t)
	c.want(201, `PUT policies/%2F/p {"pattern": "", "definition": {"max-length": 3, "message-ttl": 0, "dead-letter-exchange": "x"}}`)
	c.want(201, `PUT queues/%2F/q {"arguments": {"x-max-length": 2}}`)
	c.get("queues/%2F/q").has(`{"effective_policy_definition": {"max-length": 3, "message-ttl": 0, "dead-letter-exchange": "x"}}`)
	require.NoError(t, n.Conn.ChangeQueue(t.Context(), "q", client.QueueChange{OptionsChange: client.OptionsChange{RemoveRules: api.RuleMaxReady | api.RuleDeadLetterRoute}}))
	c.get("queues/%2F/q").has(`{"effective_policy_definition": {"message-ttl": 0}}`)
}

func TestTerraformReadsBackWhatItHasWritten(t *testing.T) {
	c, _ := start(t)
	long := strings.Repeat("x", 250)
	resources := [][2]string{
		{"vhosts/a.b", `{"description": "the shop", "tags": ["eu"], "tracing": false, "default_queue_type": "quorum"}`},
		{"policies/a.b/p", `{"pattern": "^q", "priority": 2, "apply-to": "queues", "definition": {"max-length": 5}}`},
		{"operator-policies/a.b/p", `{"pattern": "^q", "priority": 0, "apply-to": "queues", "definition": {"max-length": 4, "consumer-timeout": 9000}}`},
		{"exchanges/a.b/x:1", `{"type": "topic", "durable": false, "auto_delete": false, "arguments": {"alternate-exchange": "y", "team": "a"}}`},
		{"queues/a.b/q:1", `{"durable": true, "auto_delete": false, "arguments": {}}`},
		{"queues/a.b/r", `{"durable": false, "auto_delete": true, "arguments": {"x-queue-type": "classic", "x-consumer-timeout": 5, "x-message-ttl": 9}}`},
		{"queues/a.b/s", `{"arguments": {"x-dead-letter-exchange": "` + long + `", "team": "` + long + long + long + `"}}`},
	}
	for _, r := range resources {
		c.want(404, "GET "+r[0])
		c.want(201, "PUT "+r[0]+" "+r[1])
		c.want(204, "PUT "+r[0]+" "+r[1])
		c.get(r[0]).has(r[1])
	}
	c.get("vhost-limits/a.b").has(`{"#": 0}`)
	c.get("queues/a.b").has(`{"0.type": "quorum", "0.effective_policy_definition": {"max-length": 4, "consumer-timeout": 9000}, "1.type": "classic",
		"2.arguments.x-dead-letter-exchange": "` + long + `"}`)
	for _, between := range []string{"bindings/a.b/e/x:1/q/q:1", "bindings/a.b/e/amq.topic/e/x:1"} {
		var keys []string
		for _, body := range []string{`{"routing_key": ""}`, `{"routing_key": "~"}`, `{"routing_key": "a/b +.#"}`, `{"arguments": {"b": 1, "a": "x"}}`} {
			key, err := url.PathUnescape(path.Base(c.want(201, "POST "+between+" "+body).Header.Get("Location")))
			require.NoError(t, err)
			require.Contains(t, c.get(between).text, `"properties_key":"`+key+`"`)
			c.get(between + "/" + url.PathEscape(key)).has(body)
			keys = append(keys, url.PathEscape(key))
		}
		c.get(between).has(`{"0.destination": "` + path.Base(between) + `", "0.source": "` + strings.Split(between, "/")[3] + `"}`)
		for i, key := range keys {
			c.get("bindings").has(fmt.Sprintf(`{"#": %d, "0.source": "", "0.routing_key": "q:1"}`, 3+len(keys)-i))
			c.want(204, "DELETE "+between+"/"+key)
			c.want(404, "DELETE "+between+"/"+key)
		}
	}
	for i := range resources {
		c.want(204, "DELETE "+resources[len(resources)-1-i][0])
		c.want(404, "DELETE "+resources[len(resources)-1-i][0])
	}
}

func TestDeletingAVhostDeletesAllInItAndNothingElse(t *testing.T) {
	c, _ := start(t)
	kept := "shop." + strings.Repeat("long", 20)
	for _, v := range []string{"shop", kept} {
		for _, request := range []string{"PUT vhosts/V", `PUT queues/V/q {"durable": "true"}`, "PUT exchanges/V/x", "POST bindings/V/e/amq.topic/e/amq.direct",
			`PUT policies/V/p {"pattern": "", "definition": {"max-length": 1}}`} {
			c.want(201, strings.Replace(request, "V", v, 1))
		}
	}
	limits := client.HistorySettings{For: time.Hour, MaxBytes: 1 << 20, MaxMemory: 1 << 20}
	require.NoError(t, c.node.Conn.CreateQueue(t.Context(), "vhost.unlisted.q", client.QueueSettings{}))
	for _, v := range []vhost.Name{"shop", "unlisted", vhost.Name(kept)} {
		require.NoError(t, c.node.Conn.Keep(t.Context(), v.Map("q"), limits))
	}
	require.NoError(t, c.node.Conn.DeleteQueue(t.Context(), "vhost.unlisted.q"))
	c.want(204, "DELETE vhosts/unlisted")
	c.want(204, "DELETE vhosts/shop")
	var sources []string
	for h, err := range c.node.Conn.Histories(t.Context(), "") {
		require.NoError(t, err)
		sources = append(sources, h.Source)
	}
	assert.Equal(t, []string{vhost.Name(kept).Map("q")}, sources)
	c.get("vhosts").has(`{"#": 2, "0.name": "/", "1.name": "` + kept + `"}`)
	for list, length := range map[string]int{"queues": 1, "policies": 1, "bindings": 2, "exchanges": 13} {
		c.get(list).has(fmt.Sprintf(`{"#": %d, "%d.vhost": %q}`, length, length-1, kept))
	}
}

func TestListsAreWholeBeyondPagesAndBuffers(t *testing.T) {
	c, n := start(t)
	var creating errgroup.Group
	creating.SetLimit(100)
	for i := range 1100 {
		creating.Go(func() error { return n.Conn.CreateQueue(t.Context(), fmt.Sprintf("q%04d", i), client.QueueSettings{}) })
	}
	require.NoError(t, creating.Wait())
	c.get("queues").has(`{"#": 1100, "1099.name": "q1099"}`)
	c.get("queues?sort=name&sort_reverse=true").has(`{"#": 1100, "0.name": "q1099"}`)
	c.get("queues?page=3&page_size=500").has(`{"page_count": 3, "item_count": 100, "items.0.name": "q1000"}`)
	c.get("queues?page=1&name=q.").has(`{"page_count": 0, "items": []}`)
}

func TestARefusalNamesItsCauseOrTheCommandToUse(t *testing.T) {
	c, _ := start(t)
	c.want(201, "PUT queues/%2F/q")
	for _, r := range [][2]string{
		{"POST users/bulk-delete", "ferry user add"},
		{"DELETE topic-permissions/%2F/a", "ferry user grant"},
		{"GET channels", "ferry connection list"},
		{"PUT parameters/shovel/%2F/s", "no shovels"},
		{"POST definitions", "ferry apply"},
		{"GET nothing", "ferry help"},
		{"DELETE vhosts/%2F", "ferry queue delete"},
		{`PUT vhosts/a {"default_queue_type": "stream"}`, "stream"},
		{`PUT queues/%2F/q {"durable": false}`, "inequivalent arg 'durable'"},
		{`PUT queues/%2F/r {"durable": "yes"}`, "neither true nor false"},
		{`PUT queues/%2F/r {"arguments": {"x-queue-type": "stream"}}`, "not supported"},
		{`PUT queues/%2F/r {`, "JSON object"},
		{"PUT queues/%2F/amq.r", "begin with amq."},
		{"PUT queues/%2F/%0A", "name"},
		{"PUT exchanges/%2F/amq.default", "begin with amq."},
		{"DELETE exchanges/%2F/amq.topic", "system exchange"},
		{"POST bindings/%2F/e/amq.default/q/q", "default exchange"},
		{"DELETE bindings/%2F/e/%0A/q/%0A/~", "name"},
		{`PUT policies/%2F/p {"definition": {"max-length": 0}}`, "needs a pattern"},
		{`PUT policies/%2F/p {"pattern": "(", "definition": {"max-length": 0}}`, "pattern"},
		{`PUT policies/%2F/p {"priority": "high"}`, "priority"},
		{"GET queues?page=0", "from 1"},
		{"GET queues?page=1&page_size=501", "to 500"},
		{"GET queues?page=99999999999999999999&sort=name", "last page is 1"},
		{"GET queues?page=1&use_regex=true&name=(", "parameter name"},
	} {
		require.Contains(t, c.want(400, r[0]).at("reason"), r[1])
	}
	c.want(413, "PUT queues/%2F/r "+strings.Repeat(" ", 20<<10))
}

func TestAWebsiteCanNeitherChangeNorReadThroughABrowser(t *testing.T) {
	c, _ := start(t)
	c.want(403, "POST bindings/%2F/e/amq.topic/e/amq.direct", "Origin", "https://site.example")
	c.want(403, "GET queues", "Host", "site.example")
	c.get("bindings").has(`{"#": 0}`)
}

func TestTheRootLeadsToTheConsoleAndSQSKeepsItsPaths(t *testing.T) {
	c, _ := start(t)
	c.user = ""
	require.Contains(t, c.get("/").text, `url=/console/"`)
	c.want(201, "PUT queues/%2F/orders")
	require.Contains(t, c.get("/console/queues/orders").text, "orders")
	c.want(403, "GET /console/", "Host", "site.example")
	c.want(403, "POST /console/login", "Origin", "https://site.example")
	c.want(400, "POST /console/login", "Origin", c.node.URL)
	c.want(200, "POST /console/sqs {}", "X-Amz-Target", "AmazonSQS.ListQueues", "Content-Type", "application/x-amz-json-1.0")
	require.Contains(t, c.want(200, "POST / Action=ListQueues", "Content-Type", "application/x-www-form-urlencoded").text, "ListQueuesResponse")
	c.want(200, "POST /api/sqs {}", "X-Amz-Target", "AmazonSQS.ListQueues", "Content-Type", "application/x-amz-json-1.0")
}

func TestToolsDeclareInAVhostInMemory(t *testing.T) {
	c, n := start(t)
	require.NoError(t, n.Conn.CreateQueue(t.Context(), "clicks", client.QueueSettings{Durability: client.DurabilityMemory}))
	require.Contains(t, c.want(501, "POST bindings/%2F/e/amq.fanout/q/clicks {}").text, "in a new vhost, after `ferry shard assign")
	_, err := n.Conn.AssignNames(t.Context(), "memory", "vhost.fast.>")
	require.NoError(t, err)
	for _, request := range []string{"PUT queues/fast/clicks", `PUT exchanges/fast/site {"type": "fanout"}`,
		"POST bindings/fast/e/site/q/clicks {}", "POST bindings/fast/e/amq.fanout/q/clicks {}"} {
		c.want(201, request)
	}
	q, err := n.Conn.Queue(t.Context(), "vhost.fast.clicks")
	require.NoError(t, err)
	require.Equal(t, client.DurabilityMemory, q.Durability)
}

func TestLargeRequestsTakeNoMemoryBeforeTheirTurn(t *testing.T) {
	_, n := start(t)
	for _, path := range []string{"/api/overview", "/api/queues", "/api/bindings"} {
		require.ErrorContains(t, management.RunWithoutLimiter(t, n.Conn, path), "too many requests for this path")
	}
}

func TestAnEmptyListOfPHPCountsAsAnEmptyObject(t *testing.T) {
	c, _ := start(t)
	const publish = `POST exchanges/shop/amq.default/publish {"routing_key": "q", "payload": "", `
	for _, request := range []string{
		`PUT vhosts/php %s`,
		`PUT queues/shop/plain %s`,
		`PUT queues/shop/q {"arguments": %s}`,
		`PUT exchanges/shop/plain %s`,
		`PUT exchanges/shop/x {"arguments": %s}`,
		`POST bindings/shop/e/x/q/plain %s`,
		`POST bindings/shop/e/x/q/q {"arguments": %s}`,
		`POST bindings/shop/e/x/e/plain {"arguments": %s}`,
		`PUT policies/shop/p {"pattern": "", "definition": %s}`,
		`PUT operator-policies/shop/p {"pattern": "", "definition": %s}`,
		publish + `"properties": %s}`,
		publish + `"properties": {"headers": %s}}`,
	} {
		for _, empty := range []string{"{}", "[]", " [\n ] "} {
			a := c.send(fmt.Sprintf(request, empty))
			assert.Less(t, a.StatusCode, 300, "%s with %q: %s", request, empty, a.text)
		}
		c.want(400, fmt.Sprintf(request, "[[]]"))
	}
	c.get("bindings/shop/e/x/q/q").has(`{"#": 1, "0.arguments": {}}`)
	c.get("policies/shop/p").has(`{"definition": {}}`)

	c.want(201, `POST bindings/shop/e/plain/q/q {"arguments": {"list": []}}`)
	c.get("bindings/shop/e/plain/q/q").has(`{"0.arguments.list": []}`)
}
