package amqp_test

import (
	"fmt"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
	"github.com/ferrymq/ferrymq/transport/api"
)

func TestOperatorHearsOfLeakedChannelsAndOfAConsumerThatGetsNoMore(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	conn, err := n.TryDial(amqp.Config{ChannelMax: 100, Properties: amqp.Table{"connection_name": "mailer"}})
	require.NoError(t, err)
	consume := func(queue string, prefetch int) {
		ch := amqptest.Channel(t, conn)
		_, err := ch.QueueDeclare(queue, true, false, false, false, nil)
		require.NoError(t, err)
		require.NoError(t, ch.Qos(prefetch, 0, false))
		_, err = ch.Consume(queue, "", false, false, false, false, nil)
		require.NoError(t, err)
	}
	for range 80 { // they use up the connection's credit, so that a few messages reach the limit
		consume("idle", 1000)
	}
	consume("tasks", 0)
	ch := n.Channel()
	for range 100 {
		require.NoError(t, ch.Publish("", "tasks", false, false, amqp.Publishing{}))
	}
	ctx := t.Context()
	require.EventuallyWithT(t, func(t *assert.CollectT) {
		e, err := n.Conn.Explain(ctx, "tasks")
		require.NoError(t, err)
		require.Len(t, e.Reasons, 2)
		require.Equal(t, api.ExplainUnackedLimit, e.Reasons[0].Kind)
		require.Contains(t, e.Reasons[0].Text, "mailer at 127.0.0.1")
		status, err := n.Conn.Cluster(ctx)
		require.NoError(t, err)
		require.Contains(t, fmt.Sprint(status.Warnings), "81 of 100 channels of one AMQP connection and 64 of 64 unacked messages")
	}, time.Minute, 100*time.Millisecond)
	e, err := n.Conn.Explain(ctx, "idle")
	require.NoError(t, err)
	require.NotContains(t, fmt.Sprint(e.Reasons), api.ExplainUnackedLimit)
}
