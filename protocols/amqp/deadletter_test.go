package amqp_test

import (
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
)

// The usual retry with a delay: a rejected message waits in a queue with a time to live, and returns.
func TestRejectedMessageReturnsThroughAWaitingQueueWithItsHistory(t *testing.T) {
	t.Parallel()
	const work, wait, retry = "work@1", "wait@1", "retry exchange" // their native names differ
	ch := amqptest.Start(t).Channel()
	require.NoError(t, ch.ExchangeDeclare(retry, "fanout", false, false, false, false, nil))
	for name, arguments := range map[string]amqp.Table{
		work: {"x-dead-letter-exchange": retry},
		wait: {"x-dead-letter-exchange": "", "x-dead-letter-routing-key": work, "x-message-ttl": 1},
	} {
		_, err := ch.QueueDeclare(name, false, false, true, false, arguments)
		require.NoError(t, err)
	}
	require.NoError(t, ch.QueueBind(wait, "", retry, false, nil))
	deliveries, err := ch.Consume(work, "", false, false, false, false, nil)
	require.NoError(t, err)
	require.NoError(t, ch.Publish("", work, false, false, amqp.Publishing{
		Body: []byte("job"), Expiration: "600000", MessageId: "id", Headers: amqp.Table{"CC": []any{"cc"}, "BCC": []any{"bcc"}},
	}))
	for range 2 {
		require.NoError(t, amqptest.Receive(t, deliveries).Reject(false))
	}

	d := amqptest.Receive(t, deliveries)
	require.Equal(t, []any{"job", "id", "", "", work, false}, []any{string(d.Body), d.MessageId, d.Expiration, d.Exchange, d.RoutingKey, d.Redelivered})
	for _, death := range d.Headers["x-death"].([]any) {
		require.WithinDuration(t, time.Now(), death.(amqp.Table)["time"].(time.Time), time.Hour)
		delete(death.(amqp.Table), "time")
	}
	keys := []any{work, "cc"}
	require.Equal(t, amqp.Table{
		"x-death": []any{
			amqp.Table{"count": int64(2), "reason": "expired", "queue": wait, "exchange": retry, "routing-keys": keys},
			amqp.Table{"count": int64(2), "reason": "rejected", "queue": work, "exchange": "", "routing-keys": keys, "original-expiration": "600000"},
		},
		"x-first-death-exchange": "", "x-first-death-queue": work, "x-first-death-reason": "rejected",
		"x-last-death-exchange": retry, "x-last-death-queue": wait, "x-last-death-reason": "expired",
	}, d.Headers)
}

func TestOnlyARedrivenLetterHasItsFormerExchangeAndKey(t *testing.T) {
	t.Parallel()
	node := amqptest.Start(t)
	ch := node.Channel()
	for name, arguments := range map[string]amqp.Table{"failed": nil, "work": {"x-dead-letter-exchange": "amq.direct", "x-dead-letter-routing-key": "dead"}} {
		_, err := ch.QueueDeclare(name, true, false, false, false, arguments)
		require.NoError(t, err)
	}
	require.NoError(t, ch.QueueBind("work", "#", "amq.topic", false, nil))
	require.NoError(t, ch.QueueBind("failed", "dead", "amq.direct", false, nil))
	get := func(queue, exchange, key string) (d amqp.Delivery) {
		t.Helper()
		require.Eventually(t, func() (ok bool) { d, ok, _ = ch.Get(queue, false); return ok }, time.Minute, time.Millisecond)
		require.Equal(t, []string{exchange, key}, []string{d.Exchange, d.RoutingKey})
		return d
	}
	redrive := func() {
		t.Helper()
		require.Eventually(t, func() bool {
			r, _ := node.Conn.Redrive(t.Context(), client.RedriveOptions{From: "failed", Reset: true})
			return r.Moved == 1
		}, time.Minute, time.Millisecond)
	}
	require.NoError(t, ch.Publish("amq.topic", "paid", false, false, amqp.Publishing{}))
	for range 2 {
		require.NoError(t, get("work", "amq.topic", "paid").Reject(false))
		require.NoError(t, get("failed", "amq.direct", "dead").Reject(true))
		redrive()
	}
	deliveries, err := ch.Consume("work", "", false, false, false, false, nil)
	require.NoError(t, err)
	d := amqptest.Receive(t, deliveries)
	require.Equal(t, []string{"amq.topic", "paid"}, []string{d.Exchange, d.RoutingKey})

	require.NoError(t, ch.Publish("amq.topic", "again", false, false, amqp.Publishing{Headers: d.Headers}))
	require.Equal(t, "again", amqptest.Receive(t, deliveries).RoutingKey, "a program has published it")
	require.NoError(t, ch.QueueBind("work", "dead", "amq.direct", false, nil))
	require.NoError(t, d.Reject(false))
	require.Equal(t, "dead", amqptest.Receive(t, deliveries).RoutingKey, "the exchange has brought it back")
}
