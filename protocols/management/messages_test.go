package management_test

import (
	"strings"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
)

func TestAScriptGetsWhatItHasPublished(t *testing.T) {
	c, n := start(t)
	c.want(201, `PUT queues/shop/q:1 {"arguments": {"x-queue-type": "quorum", "x-delivery-limit": 0}}`)
	const (
		publish = `POST exchanges/shop/amq.default/publish {"routing_key": "q:1", `
		get     = `POST queues/shop/q:1/get `
		text    = `"é\"\\\n\u0000"`
		given   = `{"delivery_mode": 2, "priority": 5, "timestamp": 0, "user_id": "guest", "reply_to": "r", "headers": {"n": 1, "list": ["a"]}}`
	)
	c.want(200, publish+`"payload": `+text+`, "properties": `+given+`}`).has(`{"routed": true}`)
	c.want(200, publish+`"payload": "/wA=", "payload_encoding": "base64", "properties": []}`)
	c.want(200, `POST exchanges/shop/amq.topic/publish {"routing_key": "", "payload": ""}`).has(`{"routed": false}`)

	c.want(200, get+`{"count": 0, "ackmode": "ack_requeue_false"}`).has(`{"#": 0}`)
	c.want(200, get+`{"count": "5000", "ackmode": "ack_requeue_true"}`).has(`{"#": 2, "1.payload": "/wA=", "1.payload_encoding": "base64",
		"0": {"exchange": "", "routing_key": "q:1", "redelivered": false, "message_count": 1, "properties": ` + given + `,
			"payload": ` + text + `, "payload_bytes": 6, "payload_encoding": "string"}}`)
	c.want(200, get+`{"ackmode": "ack_requeue_false", "encoding": "base64", "truncate": 2}`).
		has(`{"#": 1, "0.redelivered": true, "0.payload": "w6k=", "0.payload_bytes": 6}`)
	c.get("queues/shop").has(`{"0.messages": 1, "0.messages_ready": 1}`)
	d, _, err := amqptest.Channel(t, n.DialAs("guest", "guest", "shop")).Get("q:1", false)
	require.NoError(t, err)
	require.Equal(t, []byte{255, 0}, d.Body)
	c.want(200, get+`{"ackmode": "ack_requeue_true"}`).has(`{"#": 0}`)

	c.want(200, `POST exchanges/shop//publish {"routing_key": "q:1", "payload": "no name"}`).has(`{"routed": true}`)
	c.want(200, get+`{"ackmode": "ack_requeue_true"}`).has(`{"0.payload": "no name"}`)
}

func TestAScriptPublishesToAMessageGroup(t *testing.T) {
	c, _ := start(t)
	c.want(201, `PUT queues/%2F/q {"arguments": {"x-message-deduplication": true}}`)
	c.get("queues/%2F/q").has(`{"arguments.x-message-deduplication": true}`)
	publish := func(status int, headers string) {
		c.want(status, `POST exchanges/%2F/amq.default/publish {"routing_key": "q", "payload": "", "properties": {"headers": {`+headers+`}}}`)
	}
	publish(200, `"ferry-group": 7, "x-deduplication-header": "a"`)
	publish(200, `"ferry-group": "7"`)
	publish(200, `"x-deduplication-header": "a"`)
	publish(400, `"ferry-group": ["7"]`)
	c.want(200, `POST queues/%2F/q/get {"count": 3, "ackmode": "ack_requeue_true"}`).has(`{"#": 1, "0.message_count": 1}`)
}

func TestAWrongPublishOrGetNamesItsCause(t *testing.T) {
	c, n := start(t)
	c.want(201, `PUT queues/%2F/q {"arguments": {"x-max-length": 1, "x-overflow": "reject-publish"}}`)
	const publish, get = `POST exchanges/%2F/amq.default/publish {"routing_key": "q", "payload": "!"`, "POST queues/%2F/q/get "
	long := strings.Repeat("x", 256)
	for cause, request := range map[string]string{
		"needs routing_key": "POST exchanges/%2F/amq.topic/publish {}",
		"illegal base64":    publish + `, "payload_encoding": "base64"}`,
		"payload_encoding":  publish + `, "payload_encoding": "hex"}`,
		"JSON object":       publish + `, "properties": 1}`,
		"priority":          publish + `, "properties": {"priority": 256}}`,
		"message_id":        publish + `, "properties": {"message_id": "` + long + `"}}`,
		"expiration":        publish + `, "properties": {"expiration": "soon"}}`,
		"user_id":           publish + `, "properties": {"user_id": "other"}}`,
		"ackmode":           get + `{}`,
		"whole number":      get + `{"ackmode": "ack_requeue_true", "truncate": -1}`,
		"auto or base64":    get + `{"ackmode": "ack_requeue_true", "encoding": "hex"}`,
	} {
		require.Contains(t, c.want(400, request).at("reason"), cause)
	}
	c.want(413, publish+`, "routing_key": "`+long+`"}`)
	c.want(404, `POST exchanges/%2F/none/publish {"routing_key": "", "payload": ""}`)
	c.want(404, `POST queues/%2F/none/get {"ackmode": "ack_requeue_true"}`)
	c.want(200, publish+"}")
	c.want(400, publish+"}") // the queue is full
	_, err := n.Channel().QueueDeclare("private", false, false, true, false, nil)
	require.NoError(t, err)
	c.want(400, `POST queues/%2F/private/get {"ackmode": "ack_requeue_true"}`)
}

func TestMonitorsCountEachPublishOnceAndEachDeliveryByItsKind(t *testing.T) {
	c, n := start(t)
	c.want(201, "PUT queues/%2F/failed")
	for _, q := range []string{"a", "b", "c"} {
		c.want(201, "PUT queues/%2F/"+q+` {"arguments": {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": "failed"}}`)
		c.want(201, "POST bindings/%2F/e/amq.fanout/q/"+q)
	}
	c.want(200, `POST exchanges/%2F/amq.fanout/publish {"routing_key": "", "payload": ""}`)
	receive := func(queue string) amqp.Delivery {
		deliveries, err := n.Channel().Consume(queue, "", false, false, false, false, nil)
		require.NoError(t, err)
		return amqptest.Receive(t, deliveries)
	}
	c.want(200, `POST queues/%2F/a/get {"ackmode": "reject_requeue_true"}`)
	require.True(t, receive("a").Redelivered)
	c.want(200, `POST queues/%2F/b/get {"ackmode": "ack_requeue_false"}`)
	c.want(200, `POST queues/%2F/c/get {"ackmode": "reject_requeue_false"}`)
	require.Equal(t, "rejected", receive("failed").Headers["x-first-death-reason"])
	c.get("queues").has(`{"0.message_stats.deliver": 1, "0.message_stats.redeliver": 1, "2.message_stats.publish": 1}`)
	for _, sum := range []string{"overview", "vhosts/%2F"} {
		c.get(sum).has(`{"message_stats.publish": 1, "message_stats.deliver": 2, "message_stats.get": 3, "message_stats.deliver_get": 5,
			"message_stats.redeliver": 1, "message_stats.ack": 1}`)
	}
}

func TestMonitorsSeeChannelsAndReadyBytes(t *testing.T) {
	c, n := start(t)
	c.want(201, "PUT queues/%2F/q")
	require.NoError(t, n.Conn.CreateQueue(t.Context(), "elsewhere", client.QueueSettings{Durability: client.DurabilityMemory}))
	for range 3 {
		c.want(200, `POST exchanges/%2F/amq.default/publish {"routing_key": "q", "payload": "x"}`)
	}
	conn := n.Dial()
	for _, queue := range []string{"q", "elsewhere"} { // in two shards
		ch, err := conn.Channel()
		require.NoError(t, err)
		_, _, err = ch.Get(queue, false)
		require.NoError(t, err)
	}
	c.get("overview").has(`{"object_totals.connections": 1, "object_totals.channels": 2}`)
	c.get("connections").has(`{"#": 1, "0.channels": 2}`)
	q := c.get("queues/%2F/q")
	each := q.at("message_bytes").(float64) / 3
	require.Positive(t, each)
	require.Equal(t, 2*each, q.at("message_bytes_ready"))
}

func TestTheTagMonitoringShowsAllConnectionsAndNoFurtherQueue(t *testing.T) {
	c, n := start(t)
	c.want(201, "PUT vhosts/shop")
	c.want(201, "PUT queues/%2F/secret")
	n.Dial()
	for tag, count := range map[string]string{"monitoring": "1", "management": "0"} {
		c.want(201, "PUT users/"+tag+userBody(tag))
		monitor := tool{t, c.node, tag, "secret"}
		monitor.get("connections").has(`{"#": ` + count + `}`)
		c.want(201, "PUT permissions/shop/"+tag+permits("^$", "^$", "^$"))
		monitor.get("connections").has(`{"#": ` + count + `}`)
		monitor.get("queues").has(`{"#": 0}`)
		monitor.get("overview").has(`{"object_totals.queues": ` + count + `, "object_totals.connections": ` + count + `}`)
	}
}
