package httpapi_test

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
	"github.com/ferrymq/ferrymq/transport/table"
)

// The cases share a node. Each has the names that begin with q.
func TestRoutes(t *testing.T) {
	t.Parallel()
	node := doortest.Start(t, "--message-max", "1MiB")
	for i, test := range []struct {
		name string
		run  func(c caller, q string)
	}{
		{"a queue is created, changed and deleted", queueLife},
		{"a memory queue and a topic have their durability", memoryQueue},
		{"dead letters go to the target", deadLetterTarget},
		{"options are set and removed", queueOptions},
		{"options outlive requests that do not name them", optionsOutliveRequestsThatDoNotNameThem},
		{"dead letters expire", expiringDeadLetters},
		{"a take collects messages", collectingTake},
		{"an owned queue is locked, and ends with its session", ownedQueue},
		{"a queue expires after its letters have left", expiringQueue},
		{"lists have pages", listPages},
		{"unknown routes and misplaced input are refused", misplacedInput},
		{"every field of a message reaches the Go client", messageFields},
		{"bodies and headers survive in both directions", contentSurvives},
		{"a large body is refused", largeBodies},
		{"a batch has a result for each message", batchResults},
		{"only the stored messages of a batch are confirmed", partlyRefusedBatch},
		{"a deduplication ID needs a window", deduplication},
		{"leases are settled one by one", singleSettles},
		{"a settle has a result for each item", settleResults},
		{"a commit is all or nothing", commitIsAtomic},
		{"a message from AMQP has its headers as text", amqpMessage},
		{"browsing has pages", browsePages},
		{"a redrive says when more is left", redriveInSteps},
		{"topics reach their subscriptions", topics},
		{"a message is delivered at a time, unless it is cancelled", deliverAtAndCancel},
		{"a unique job is found and cancelled by its key", jobByKey},
		{"a nack has a reason, and a paused queue delivers nothing", reasonsAndPause},
		{"a commit publishes to an exchange", commitToExchange},
		{"messages carry the trace context of their request", traceContext},
		{"a message that reaches no subscription has a warning", unmatchedMessage},
	} {
		t.Run(test.name, func(t *testing.T) { test.run(caller{T: t, node: node}, fmt.Sprintf("q%02d", i)) })
	}
}

func queueLife(c caller, q string) {
	c.want(201, "PUT queues/"+q, `{"failure_limit":3,"fair":true,"breaker":true,"dispatch_rate":100}`).has("done", "created")
	c.want(200, "PUT queues/"+q, `{"failure_limit":3,"fair":true,"breaker":true,"dispatch_rate":100}`).has("done", "exists", "other_settings", nil)
	c.want(409, "PUT queues/"+q).says("conflict", "if_missing").has("error.cause", "settings")
	c.want(200, "PUT queues/"+q+"?if_missing=true").has("other_settings", true)
	c.want(200, "PATCH queues/"+q, `{"lease_ms":5000,"dispatch_rate":1000}`)
	c.want(400, "PATCH queues/"+q, `{}`).says("invalid", "no setting")
	c.want(400, "PATCH queues/"+q, `{"dedup_window_ms":5000}`).says("invalid", "dedup_window_ms: it needs dedup_capacity")
	c.want(409, "PATCH queues/"+q, `{"durability":"memory"}`).has("error.cause", "durability")
	require.NoError(c, c.node.Conn.SetTenantWeight(c.Context(), q, "big", 5))
	c.want(200, "GET queues/"+q).has("failure_limit", 3, "lease_ms", 5000, "dispatch_burst", 100, "breaker.state", "closed", "tenant_weights.big", 5)

	c.want(200, "POST queues/"+q+"/messages", "x")
	c.want(200, "GET queues/"+q+"/explain").has("reasons.0.kind", "no_consumer")
	c.want(409, "DELETE queues/"+q+"?if_empty=true").has("error.code", "in_use")
	c.want(200, "POST queues/"+q+"/purge").has("purged", 1)
	c.want(200, "POST queues/"+q+"/messages", "x")
	c.takeOne(q, "lease_ms=600000")
	c.want(200, "GET queues/"+q+"/messages").has("messages.0.taker.user", "anonymous")
	c.want(200, "POST queues/"+q+"/purge").has("purged", 0)
	c.want(200, "POST queues/"+q+"/purge?taken=true").has("purged", 1)
	c.want(204, "DELETE queues/"+q+"?if_empty=true&if_unused=true")
	c.want(404, "GET queues/"+q).says("not_found", q)
}

func memoryQueue(c caller, q string) {
	c.want(201, "PUT queues/"+q, `{"durability":"memory"}`)
	c.want(200, "PATCH queues/"+q, `{"max_messages":5}`)
	c.want(200, "GET queues/"+q).has("durability", "memory", "max_messages", 5)
	c.want(201, "PUT topics/"+q+"-t", `{"durability":"memory"}`)
	c.want(200, "GET topics/"+q+"-t").has("durability", "memory")
	c.want(501, "PUT exchanges/amq.fanout/bindings?destination="+q).says("unsupported", "create a new one with durability memory")
	c.want(400, "PUT exchanges/"+q+"-x", `{"durability":"tape"}`)
	c.want(201, "PUT exchanges/"+q+"-x", `{"durability":"memory"}`)
	c.want(200, "GET exchanges/"+q+"-x").has("durability", "memory")
	c.want(204, "PUT exchanges/"+q+"-x/bindings?destination="+q)

	c.want(201, "PUT queues/"+q+"-disk")
	var items []string
	for _, queue := range []string{q, q + "-disk"} {
		c.want(200, "POST queues/"+queue+"/messages", "x")
		items = append(items, item(c.takeOne(queue, "").str("handle"), "ack"))
	}
	both := strings.Join(items, ",")
	c.want(501, "POST commit", `{"settle":[`, both, `]}`).has("error.cause", "other_shard")
	c.want(200, "POST settle", `{"items":[`, both, `]}`).has("results.0.error", nil, "results.1.error", nil)
}

func item(handle, action string, more ...string) string {
	return fmt.Sprintf(`{"handle":%q,"action":%q%s}`, handle, action, strings.Join(more, ""))
}

func deadLetterTarget(c caller, q string) {
	c.want(201, "PUT queues/"+q+".dead")
	c.want(201, "PUT queues/"+q, `{"dead_letter_target":"`+q+`.other"}`)
	c.want(409, "PUT queues/"+q, `{"dead_letter_target":"`+q+`.dead"}`)
	c.want(200, "PATCH queues/"+q, `{"dead_letter_target":"`+q+`.dead","failure_limit":1}`)
	c.want(200, "GET queues/"+q).has("dead_letter_target", q+".dead", "failure_limit", 1)
	id := c.want(200, "POST queues/"+q+"/messages", "x").get("id")
	c.want(204, "POST leases/"+c.takeOne(q, "").str("handle")+"/nack")
	c.takeOne(q+".dead", "").has("id", id)

	c.want(200, "POST queues/"+q+"/messages", "x")
	c.want(409, "PATCH queues/"+q, `{"dead_letter_target":"","fair":true}`).says("conflict", "fairness")
	c.want(200, "GET queues/"+q).has("dead_letter_target", q+".dead", "fair", false)
	c.want(200, "PATCH queues/"+q, `{"dead_letter_target":""}`)
	c.want(200, "GET queues/"+q).has("dead_letter_target", nil, "fair", false)
}

func listPages(c caller, q string) {
	for _, name := range []string{"a", "b"} {
		c.want(201, "PUT queues/"+q+name)
		c.want(201, "PUT topics/"+q+"t"+name)
	}
	c.want(200, "GET queues?limit=3&prefix="+q).has("queues.2.name", q+"b", "queues.3", nil, "more", true)
	c.want(200, "GET queues?limit=1&prefix="+q+"&after="+q+"b").has("queues.0.name", q+"b.dlq", "more", false)
	c.want(200, "GET topics?limit=1&prefix="+q).has("topics.0.name", q+"ta", "more", true)
	c.want(200, "GET topics?prefix="+q+"&after="+q+"ta").has("topics.0.name", q+"tb", "more", false)
	c.want(200, "GET queues?prefix="+q+"none").has("queues", []any{})
}

func misplacedInput(c caller, q string) {
	c.want(201, "PUT queues/"+q)
	c.want(404, "GET queue/"+q).says("not_found", "/v1/openapi.json")
	assert.Equal(c, "POST", c.want(405, "GET queues/"+q+"/take").Header.Get("Allow"))
	c.want(400, "PUT queues/a%2Fb").says("invalid", "a name is made of")
	c.want(400, "POST queues/"+q+"/take", `{"max":10}`).says("invalid", `unknown field "max"; this route takes none`)
	c.want(200, "POST queues/"+q+"/take", `{}`).has("messages", []any{})
	c.want(400, "PUT queues/"+q+"?lease_ms=5000").says("invalid", `unknown parameter "lease_ms"`)
	c.with("Content-Encoding", "gzip").want(400, "POST queues/"+q+"/messages", "x").says("invalid", "Content-Encoding")
	c.with("Content-Type", "a/\xff").want(400, "POST queues/"+q+"/messages", "x").says("invalid", "Content-Type")
	c.with("Origin", "http://other.invalid").want(403, "POST queues/"+q+"/messages", "x").says("denied", "Origin")
	assert.Equal(c, "Bearer", c.with("Authorization", "Bearer nonsense").want(401, "GET queues").Header.Get("WWW-Authenticate"))
	c.want(200, "GET queues/"+q).has("published", 0)
}

func messageFields(c caller, q string) {
	c.want(201, "PUT queues/"+q, `{"dedup_window_ms":60000,"dedup_capacity":10}`)
	c.with("Content-Type", "text/plain").with("Idempotency-Key", "k0").want(200, "POST queues/"+q+"/messages?"+
		"delay_ms=60000&ttl_ms=70000&group=g&tenant=t&priority=0&subject=a.b&correlation_id=c&reply_to=r&header=h=1=2&header=h=", "x")
	c.want(200, "POST queues/"+q+"/batch", `{"messages":[{"delay_ms":60000,"ttl_ms":70000,"group":"g","tenant":"t","priority":0,"subject":"a.b",`,
		`"correlation_id":"c","reply_to":"r","header":{"h":["1=2",""]},"body":"x","content_type":"text/plain","dedup_id":"k1"}]}`)
	n := 0
	for m, err := range c.node.Conn.BrowseMessages(c.Context(), q, client.Filter{}) {
		require.NoError(c, err)
		assert.Equal(c, &client.Message{
			Body: []byte("x"), Header: client.Header{"h": {"1=2", ""}}, ContentType: "text/plain", CorrelationID: "c", DedupID: fmt.Sprint("k", n),
			GroupKey: "g", Priority: client.Priority(0), TTL: 70 * time.Second, Delay: time.Minute, ReplyTo: "r", Tenant: "t", Subject: "a.b",
		}, m.Message)
		n++
	}
	assert.Equal(c, 2, n)
}

func contentSurvives(c caller, q string) {
	c.want(201, "PUT queues/"+q)
	const value = "\x00\x01\r\n\"\\ <&>+%=\u2028\ufffd😀"
	quoted, err := json.Marshal(value)
	require.NoError(c, err)
	for _, body := range []string{"", value, "\xff\x00", "\xed\xa0\xbd", "cut \xf0\x9f"} {
		want := client.Message{Body: []byte(body), Header: client.Header{"k": {value}}}
		encoded := base64.StdEncoding.EncodeToString(want.Body)
		c.want(200, "POST queues/"+q+"/messages?header=k="+url.QueryEscape(value), body)
		c.want(200, "POST queues/"+q+"/batch", `{"messages":[{"body_base64":"`, encoded, `","header":{"k":[`, string(quoted), `]}}]}`)
		taken, err := c.node.Conn.Take(c.Context(), q, client.TakeOptions{Max: 2})
		require.NoError(c, err)
		require.Len(c, taken, 2)
		assert.Equal(c, want, taken[0].Message)
		assert.Equal(c, want, taken[1].Message)

		_, err = c.node.Conn.Publish(c.Context(), q, want)
		require.NoError(c, err)
		if got := c.takeOne(q, "").has("header.k.0", value); body == "" || body == value {
			got.has("body", body, "body_base64", nil)
		} else {
			got.has("body", nil, "body_base64", encoded)
		}
	}
}

func amqpMessage(c caller, q string) {
	c.want(201, "PUT queues/"+q)
	p := table.Properties{ContentType: "text/plain", Headers: table.Table(nil).With("n", table.Int(7))}
	_, err := c.node.Conn.Publish(c.Context(), q, client.Message{Envelope: &client.Envelope{Exchange: "x", Keys: []string{"k"}, Properties: p.AppendTo(nil)}})
	require.NoError(c, err)
	c.want(200, "GET queues/"+q+"/messages").has("messages.0.exchange", "x", "messages.0.routing_key", "k")
	c.takeOne(q, "").has("header.n.0", "7", "content_type", "text/plain")
}

func largeBodies(c caller, q string) {
	c.want(201, "PUT queues/"+q)
	largest := strings.Repeat("\x01", 1<<20) // six times as large in JSON
	c.want(200, "POST queues/"+q+"/batch", `{"messages":[{"body":"`, strings.Repeat(`\u0001`, 1<<20), `"},{"body":"x`, strings.Repeat("x", 1<<20), `"}]}`).
		has("results.0.error", nil, "results.1.error.code", "too_large")
	assert.True(c, c.takeOne(q, "").get("body") == largest)

	unknownLength := func(s string) io.Reader { return io.MultiReader(strings.NewReader(s)) }
	c.send("POST queues/"+q+"/messages", unknownLength(largest)).has("queue", q)
	c.send("POST queues/"+q+"/messages", unknownLength(largest+"x")).says("too_large", "1048576 bytes")
	c.with("Expect", "100-continue").want(413, "POST queues/"+q+"/messages", largest, "x").says("too_large", "1048576 bytes")
	c.want(413, "PUT queues/"+q, strings.Repeat(" ", 64<<10), "{}")
	c.want(200, "GET queues/"+q).has("published", 2)
}

func partlyRefusedBatch(c caller, q string) {
	c.want(201, "PUT queues/"+q, `{"max_messages":3}`)
	batch := c.want(200, "POST queues/"+q+"/batch", `{"messages":[{}`, strings.Repeat(",{}", 9), `]}`)
	stored := c.want(200, "GET queues/"+q+"/messages")
	require.Len(c, stored.get("messages"), 3)
	for i := range 10 {
		if result := fmt.Sprint("results.", i); i < 3 {
			batch.has(result+".id", stored.str(fmt.Sprintf("messages.%d.id", i)), result+".error", nil)
		} else {
			batch.has(result+".id", nil, result+".error.cause", "messages")
		}
	}
}

func batchResults(c caller, q string) {
	c.want(404, "POST queues/"+q+"/batch", `{"messages":[{},{}]}`)
	c.want(201, "PUT queues/"+q, `{"max_messages":2}`)
	c.want(400, "POST queues/"+q+"/batch", `{"messages":[{},{"body":"","body_base64":""}]}`).says("invalid", "messages[1]: give either")
	c.want(200, "POST queues/"+q+"/batch", `{"messages":[]}`).has("results", []any{})
	c.want(200, "POST queues/"+q+"/batch", `{"messages":[{"body":"a"},{"body":"b"},{"body":"c"}]}`).
		has("results.1.queue", q, "results.1.error", nil, "results.2.id", nil, "results.2.error.code", "busy")
	full := c.want(429, "POST queues/"+q+"/messages", "d").has("error.cause", "messages")
	assert.Equal(c, "1", full.Header.Get("Retry-After"))
	c.want(200, "POST queues/"+q+"/take?max=10").has("messages.0.body", "a", "messages.1.body", "b", "messages.2", nil)
}

func deduplication(c caller, q string) {
	keyed := c.with("Idempotency-Key", "k")
	for _, kind := range []string{"queues/", "topics/"} {
		name := q + kind[:1]
		keyed.want(404, "POST "+kind+name+"/messages")
		c.want(201, "PUT "+kind+name+".plain")
		keyed.want(400, "POST "+kind+name+".plain/messages").says("invalid", "dedup_window_ms")
		c.want(400, "POST "+kind+name+".plain/batch", `{"messages":[{},{"dedup_id":"k"}]}`).says("invalid", "dedup_window_ms")
		c.want(400, "POST commit", `{"publish":[{"to":"`, name, `.plain","dedup_id":"k"}]}`).says("invalid", "dedup_window_ms")

		c.want(201, "PUT "+kind+name, `{"dedup_window_ms":60000,"dedup_capacity":10}`)
		id := keyed.want(200, "POST "+kind+name+"/messages", "x").has("duplicate", false).str("id")
		keyed.want(200, "POST "+kind+name+"/messages", "x").has("duplicate", true, "first", id)
		keyed.want(409, "POST "+kind+name+"/messages", "y").says("conflict", id)
		keyed.want(400, "POST "+kind+name+"/batch", `{"messages":[{}]}`).says("invalid", "dedup_id")
		keyed.with("Idempotency-Key", "l").want(400, "POST "+kind+name+"/messages").says("invalid", "twice")
		c.with("Idempotency-Key", "").want(400, "POST "+kind+name+"/messages").says("invalid", "empty")
	}

	c.want(201, "PUT queues/"+q, `{"unique":true}`)
	id := keyed.want(200, "POST queues/"+q+"/messages", "x").str("id")
	keyed.want(200, "POST queues/"+q+"/messages", "y").has("duplicate", true, "first", id)
	c.want(200, "PATCH queues/"+q, `{"unique_replace":true}`)
	keyed.want(200, "POST queues/"+q+"/messages", "z").has("duplicate", false, "replaced", true, "first", id)
	c.want(200, "GET queues/"+q).has("ready", 1, "replaced", 1, "unique_ids", 1)
}

func singleSettles(c caller, q string) {
	c.want(201, "PUT queues/"+q, `{"retry":"fixed","retry_base_ms":300000}`)
	c.want(200, "POST queues/"+q+"/messages", "x")
	first := c.takeOne(q, "lease_ms=600000").has("attempt", 1, "redelivered", false)
	until, err := time.Parse(time.RFC3339, first.str("lease_until"))
	require.NoError(c, err)
	assert.WithinDuration(c, time.Now().Add(10*time.Minute), until, time.Minute)

	c.want(204, "POST leases/"+first.str("handle")+"/nack?delay_ms=0&error=smtp+421") // at once, not by the policy
	second := c.takeOne(q, "").has("attempt", 2, "failures", 1, "redelivered", true).str("handle")
	c.want(409, "POST leases/"+first.str("handle")+"/ack").has("error.code", "lease_lost")
	c.want(204, "POST leases/"+second+"/extend")
	c.want(204, "POST leases/"+second+"/reject?error=bad")
	dead := c.takeOne(q+".dlq", "").has("death.error", "bad", "death.history.0.error", "smtp 421").str("handle")

	c.want(204, "POST leases/"+dead+"/extend?lease_ms=0")
	c.takeOne(q+".dlq", "lease_ms=0")
	c.want(204, "POST leases/"+c.takeOne(q+".dlq", "").str("handle")+"/ack")
	c.want(400, "POST leases/invented/ack").says("invalid", "handle")
}

func settleResults(c caller, q string) {
	c.want(201, "PUT queues/"+q)
	c.want(200, "POST queues/"+q+"/batch", `{"messages":[{},{},{},{}]}`)
	taken := c.want(200, "POST queues/"+q+"/take?max=4")
	h := func(i int) string { return taken.str(fmt.Sprintf("messages.%d.handle", i)) }
	c.want(400, "POST settle", `{"items":[`, item(h(0), "ack"), ",", item(h(1), "delete"), `]}`).says("invalid", `items[1]: the action "delete"`)
	c.want(400, "POST settle", `{"items":[`, item(h(0), "ack", `,"delay_ms":5`), `]}`).says("invalid", "ack takes no delay_ms")
	c.want(400, "POST settle", `{"items":[{"action":"ack"}]}`).says("invalid", "items[0]: the field handle is missing")
	c.want(200, "POST settle", `{"items":[]}`).has("results", []any{})
	c.want(200, "POST settle", `{"items":[`, strings.Join([]string{item(h(0), "ack"), item("invented", "ack"), item(h(1), "nack", `,"delay_ms":600000`),
		item(h(2), "reject", `,"error":"bad"`), item(h(3), "extend", `,"lease_ms":600000`)}, ","), `]}`).
		has("results.0", map[string]any{}, "results.1.error.code", "invalid", "results.4", map[string]any{})
	c.want(200, "GET queues/"+q).has("acked", 1, "retrying", 1, "dead", 1, "leased", 1)
}

func TestACommitMayExceedOneMiB(t *testing.T) {
	t.Parallel()
	c, q := caller{T: t, node: doortest.Start(t)}, "q"
	const parent = "00-0123456789abcdef0123456789abcdef-0123456789abcdef-01"
	c.want(201, "PUT queues/"+q)
	item := func(size int) string { return `{"to":"` + q + `","body":"` + strings.Repeat("x", size) + `"}` }
	c.with("Traceparent", parent).want(200, "POST commit", `{"publish":[`, item(400_000), ",", item(1<<20), ",", item(400_000), `]}`)
	c.takeOne(q, "").has("header.traceparent.0", parent)
	c.takeOne(q, "").has("header.traceparent", nil) // it would have become a large message
	require.Len(c, c.takeOne(q, "").str("body"), 400_000)
}

func commitIsAtomic(c caller, q string) {
	c.want(201, "PUT queues/"+q)
	c.want(201, "PUT queues/"+q+".out", `{"max_messages":1}`)
	c.want(200, "POST queues/"+q+"/messages", "x")
	begin := `{"settle":[` + item(c.takeOne(q, "").str("handle"), "ack") + `],"publish":[{"to":"` + q + `.out","body":"y"}`
	c.want(404, "POST commit", begin, `,{"to":"missing"}]}`)
	c.want(400, "POST commit", begin, `,{"body":"z"}]}`).says("invalid", "publish[1]: the field to is missing")
	c.want(200, "POST queues/"+q+".out/messages", "full")
	c.want(429, "POST commit", begin, `]}`)
	c.want(200, "POST queues/"+q+".out/purge")
	c.want(200, "GET queues/"+q).has("leased", 1)
	id := c.want(200, "POST commit", begin, `]}`).has("results.0.queue", q+".out").get("results.0.id")
	c.want(204, "POST leases/"+c.takeOne(q+".out", "").has("id", id, "body", "y").str("handle")+"/ack")
	c.want(409, "POST commit", begin, `]}`).has("error.code", "lease_lost")
	c.want(200, "POST commit").has("results", []any{})
}

func browsePages(c caller, q string) {
	c.want(201, "PUT queues/"+q)
	for range 5 {
		_, err := c.node.Conn.Publish(c.Context(), q, client.Message{Body: bytes.Repeat([]byte("x"), 1<<20)})
		require.NoError(c, err)
	}
	c.want(200, "GET queues/"+q+"/messages").has("messages.4.state", "ready", "messages.4.body", nil, "more", false)
	c.want(200, "GET queues/"+q+"/messages?limit=2").has("messages.2", nil, "more", true)
	last := c.want(200, "GET queues/"+q+"/messages?bodies=true").has("messages.4", nil, "more", true).str("messages.3.place")
	rest := c.want(200, "GET queues/"+q+"/messages?bodies=true&after="+last).has("messages.1", nil, "more", false)
	assert.Equal(c, 1<<20, len(rest.str("messages.0.body")))
	c.want(200, "GET queues/"+q).has("ready", 5)
}

func redriveInSteps(c caller, q string) {
	c.want(201, "PUT queues/"+q)
	c.want(201, "PUT queues/"+q+".other")
	for range 3 {
		c.want(200, "POST queues/"+q+"/messages", "x")
		c.want(204, "POST leases/"+c.takeOne(q, "").str("handle")+"/reject")
	}
	c.want(404, "POST queues/"+q+"/redrive?to=missing")
	c.want(200, "POST queues/"+q+"/redrive?limit=2").has("moved", 2, "more", true, "from", q+".dlq")
	c.want(200, "POST queues/"+q+".dlq/redrive?reset=true&to="+q+".other").has("moved", 1, "more", false)
	c.takeOne(q+".other", "").has("attempt", 1)
	c.want(200, "GET queues/"+q).has("ready", 2)
	c.want(200, "POST queues/"+q+"/redrive?forwarded=true").has("moved", 0, "refused", 2) // they are no dead letters
	c.want(200, "POST queues/"+q+"/redrive?forwarded=true&to="+q+".other").has("moved", 2, "from", q)
}

func topics(c caller, q string) {
	eu := "PUT topics/" + q + "/subscriptions/" + q + ".eu"
	c.want(404, eu)
	c.want(400, "PUT topics/"+q, `{"lease_ms":5000}`).says("invalid", "known are durability, dedup_window_ms, dedup_capacity")
	c.want(201, "PUT topics/"+q)
	c.want(200, "PUT topics/"+q)
	c.want(400, eu, `{"overflow":"reject"}`).says("invalid", "needs required")
	c.want(201, eu, `{"filter":"eu.>","required":true,"lease_ms":5000}`)
	c.want(200, eu, `{"filter":"eu.>","required":true,"lease_ms":5000}`)
	c.want(409, eu, `{"filter":"eu.>","required":true}`).has("error.cause", "settings")
	c.want(200, eu+"?if_missing=true", `{"filter":"eu.>","required":true}`).has("other_settings", true)
	c.want(409, eu+"?if_missing=true").has("error.cause", "filter")
	c.want(201, "PUT topics/"+q+"/subscriptions/"+q+".all")
	c.want(200, "GET queues/"+q+".eu").has("subscription.filter", "eu.>", "subscription.required", true, "lease_ms", 5000)

	c.want(200, "POST topics/"+q+"/messages?subject=eu.new", "a").has("queues", 2)
	c.want(200, "POST topics/"+q+"/batch", `{"messages":[{"subject":"us.new"}]}`)
	c.want(200, "POST queues/"+q+".eu/take?max=10").has("messages.0.subject", "eu.new", "messages.1", nil)
	c.want(200, "GET topics/"+q).has("published", 2, "subscriptions", 2)
	c.want(409, "DELETE topics/"+q+"?if_unused=true").has("error.code", "in_use")
	c.want(204, "DELETE topics/"+q)
	c.want(404, "GET queues/"+q+".all")
}
