package amqp_test

import (
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
)

// Programs choose a handler by the routing key, and bind their dead-letter queues with the same keys.
func TestNativeMessageKeepsItsExchangeAndKeyAlsoAsADeadLetter(t *testing.T) {
	t.Parallel()
	const key = "order.paid"
	node := amqptest.Start(t)
	ch := node.Channel()
	consume := func(queue, exchange string, arguments amqp.Table) <-chan amqp.Delivery {
		_, err := ch.QueueDeclare(queue, true, false, false, false, arguments)
		require.NoError(t, err)
		require.NoError(t, ch.QueueBind(queue, key, exchange, false, nil))
		deliveries, err := ch.Consume(queue, "", false, false, false, false, nil)
		require.NoError(t, err)
		return deliveries
	}
	work := consume("work", "amq.topic", amqp.Table{"x-dead-letter-exchange": "amq.direct"})
	dead := consume("dead", "amq.direct", nil)

	r := client.Route{Exchange: "amq.topic", Keys: []string{key, "other"}, Message: client.Message{
		Header: client.Header{"h": {"v"}}, Origin: &client.Origin{Exchange: "earlier", Key: "earlier"},
	}}
	ctx, conn := t.Context(), node.Conn
	for name, route := range map[string]func() error{
		"Route":      func() error { _, err := conn.Route(ctx, r); return err },
		"RouteAsync": func() error { return conn.RouteAsync(ctx, r, nil) },
		"Tx.Route": func() error {
			tx := conn.NewTx()
			tx.Route(r)
			_, err := tx.Commit(ctx)
			return err
		},
	} {
		require.NoError(t, route(), name)
		d := amqptest.Receive(t, work)
		require.Equal(t, []any{"amq.topic", key, amqp.Table{"h": "v"}}, []any{d.Exchange, d.RoutingKey, d.Headers}, name)
		require.NoError(t, d.Reject(false))
		d = amqptest.Receive(t, dead)
		require.Equal(t, []any{"amq.direct", key, "amq.topic"}, []any{d.Exchange, d.RoutingKey, d.Headers["x-first-death-exchange"]}, name)
	}

	r.Exchange, r.Keys = "", []string{"work"}
	_, err := conn.Route(ctx, r)
	require.NoError(t, err)
	d := amqptest.Receive(t, work)
	require.Equal(t, []string{"", "work"}, []string{d.Exchange, d.RoutingKey})
}
