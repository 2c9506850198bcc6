package httpapi_test

import (
	"fmt"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Cases of TestRoutes for what a worker does beside publish, take and ack.

func deliverAtAndCancel(c caller, q string) {
	c.want(201, "PUT queues/"+q)
	path, due := "queues/"+q+"/messages?", time.Now().Add(time.Hour).UTC().Format(time.RFC3339)
	c.want(400, "POST "+path+"deliver_at=noon").says("invalid", `deliver_at: "noon" is no time`)
	c.want(400, "POST "+path+"delay_ms=5&deliver_at="+due).says("invalid", "either delay_ms or deliver_at")
	c.want(400, "PUT schedules/"+q+"/s", `{"cron":"@daily","deliver_at":"`+due+`"}`).says("invalid", "unknown field")
	c.want(200, "POST queues/"+q+"/batch", `{"messages":[{"deliver_at":"`+due+`"}]}`)
	id := c.want(200, "POST "+path+"deliver_at="+due).str("id")
	c.want(200, "GET "+path+"id="+id).has("messages.0.id", id, "messages.0.ready_at", due, "messages.1", nil)

	c.want(400, "DELETE "+path).says("invalid", "either id or dedup_id")
	c.want(400, "DELETE "+path+"id=7").says("invalid", "no message ID")
	c.want(400, "DELETE "+path+"dedup_id=k").says("invalid", "no unique jobs")
	c.want(204, "DELETE "+path+"id="+id)
	c.want(404, "DELETE "+path+"id="+id)
	c.want(200, "GET queues/"+q).has("scheduled", 1, "ready", 0)
}

func jobByKey(c caller, q string) {
	c.want(201, "PUT queues/"+q, `{"unique_replace":true}`)
	path := "queues/" + q + "/messages"
	publish := func(key string) string { return c.with("Idempotency-Key", key).want(200, "POST "+path).str("id") }
	first, other := publish("a"), publish("b")
	handle := c.takeOne(q, "").str("handle")
	publish("a")
	successor := publish("a")
	c.want(200, "GET "+path+"?dedup_id=a").has("messages.0.id", first, "messages.1.id", successor, "messages.2", nil)
	c.want(400, "GET "+path+"?dedup_id=").says("invalid", "empty")

	c.want(204, "DELETE "+path+"?dedup_id=a")
	c.want(409, "DELETE "+path+"?dedup_id=a").says("in_use", "ferry message requeue "+q+" "+first)
	c.want(204, "POST leases/"+handle+"/reject")
	c.want(404, "DELETE "+path+"?dedup_id=a").says("not_found", "no job")
	c.want(200, "GET "+path).has("messages.0.id", other, "messages.1", nil)
	c.want(200, "GET queues/"+q+".dlq/messages?dedup_id=a").has("messages.0.id", first)
	c.want(200, "GET queues/"+q+".dlq/messages?dedup_id=b").has("messages.0", nil)
}

func reasonsAndPause(c caller, q string) {
	c.want(201, "PUT queues/"+q, `{"breaker":true,"retry":"immediate"}`)
	c.want(204, "POST queues/"+q+"/pause")
	c.want(200, "POST queues/"+q+"/messages")
	c.want(200, "POST queues/"+q+"/take").has("messages.0", nil)
	c.want(204, "POST queues/"+q+"/resume")

	c.want(200, "POST settle", `{"items":[{"action":"nack","reason":"unstarted","handle":"`, c.takeOne(q, "").str("handle"), `"}]}`)
	nack := "POST leases/" + c.takeOne(q, "").has("failures", 0).str("handle") + "/nack?reason="
	c.want(400, nack+"tired").says("invalid", "none of message, downstream")
	c.want(204, nack+"downstream")
	c.want(200, "GET queues/"+q).has("breaker.downstream", 1)
}

func commitToExchange(c caller, q string) {
	c.want(201, "PUT queues/"+q)
	c.want(201, "PUT exchanges/"+q)
	c.want(204, "PUT exchanges/"+q+"/bindings?key=paid&destination="+q)
	keyed, publish := c.with("Idempotency-Key", "k"), "POST exchanges/"+q+"/messages?key=paid"
	keyed.want(200, publish).warns("warning", "deduplication ID was ignored")
	handle := c.takeOne(q, "").str("handle")
	commit := func(status int, messages string) answer {
		return c.want(status, "POST commit", fmt.Sprintf(`{"settle":[{"handle":%q,"action":"ack"}],"publish":[%s]}`, handle, strings.ReplaceAll(messages, "$Q", q)))
	}
	commit(400, `{"to":"$Q","exchange":"$Q"}`).says("invalid", "either to")
	commit(400, `{"to":"$Q","key":"paid"}`).says("invalid", "either to")
	commit(404, `{"exchange":"missing"}`)
	commit(200, `{"exchange":"$Q","key":"paid","body":"7"},{"exchange":"$Q"},{"exchange":"$Q","key":"paid","dedup_id":"k"}`).
		has("results.0.warning", nil).warns("results.1.warning", "reached no queue").warns("results.2.warning", "was ignored")
	c.want(200, "GET queues/"+q).has("acked", 1, "ready", 2)
	c.takeOne(q, "").has("body", "7")

	c.want(200, "PATCH queues/"+q, `{"dedup_window_ms":60000,"dedup_capacity":10}`)
	keyed.want(200, publish).has("warning", nil)
}

func traceContext(c caller, q string) {
	const parent = "00-0123456789abcdef0123456789abcdef-0123456789abcdef-01"
	c.want(201, "PUT queues/"+q)
	traced, publish := c.with("Traceparent", parent).with("Tracestate", "a=1").with("Tracestate", "b=2"), "POST queues/"+q+"/messages"
	traced.want(200, publish)
	traced.want(200, "POST queues/"+q+"/batch", `{"messages":[{}]}`)
	traced.want(200, "POST commit", `{"publish":[{"to":"`+q+`"}]}`)
	for range 3 {
		c.takeOne(q, "").has("header.traceparent.0", parent, "header.tracestate.0", "a=1,b=2")
	}
	traced.want(200, publish+"?header=traceparent=own")
	c.takeOne(q, "").has("header.traceparent", []any{"own"}, "header.tracestate", nil)

	later, zeros := "01"+parent[2:]+"-more", strings.Repeat("0", 16)
	c.with("Traceparent", later).want(200, publish)
	c.takeOne(q, "").has("header.traceparent.0", later)
	for _, forbidden := range []string{parent + "-more", "ff" + parent[2:], "00-" + zeros + zeros + parent[35:], parent[:36] + zeros + "-01"} {
		c.with("Traceparent", forbidden).want(200, publish)
		c.takeOne(q, "").has("header.traceparent", nil)
	}

	c.with("Traceparent", "junk").want(200, publish)
	traced.want(200, publish+"?"+strings.Repeat("header=a=b&", client.MaxHeaders))
	traced.want(200, publish, strings.Repeat("x", api.MaxMessageBytes))
	for range 3 {
		c.takeOne(q, "").has("header.traceparent", nil)
	}
}

func unmatchedMessage(c caller, q string) {
	const warning = "reached no queue"
	c.want(201, "PUT topics/"+q)
	c.want(201, "PUT topics/"+q+"/subscriptions/"+q+".s", `{"filter":"paid"}`)
	c.want(201, "PUT queues/"+q+".q")
	c.want(200, "POST topics/"+q+"/messages").warns("warning", warning)
	c.want(200, "POST queues/"+q+"/messages?subject=sent").warns("warning", warning)
	c.want(200, "POST topics/"+q+"/batch", `{"messages":[{},{}]}`).warns("results.1.warning", warning)
	c.want(200, "POST commit", `{"publish":[{"to":"`+q+`","subject":"sent"}]}`).warns("results.0.warning", warning)
	c.want(200, "POST topics/"+q+"/batch", `{"messages":[{"subject":"paid"},{"subject":"sent"},{}]}`).
		has("results.0.warning", nil).warns("results.1.warning", warning).warns("results.2.warning", warning)
	c.want(200, "POST commit", `{"publish":[{"to":"`+q+`","subject":"paid"},{"to":"`+q+`","subject":"sent"},{"to":"`+q+`.q"}]}`).
		has("results.0.warning", nil, "results.2.warning", nil).warns("results.1.warning", warning)
	c.want(200, "POST topics/"+q+"/messages?subject=paid").has("warning", nil)
	c.want(200, "POST queues/"+q+".q/messages?subject=sent").has("warning", nil)
}
