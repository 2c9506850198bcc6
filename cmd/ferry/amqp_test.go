package main

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes/nodestest"
)

// startAMQPCluster starts three nodes. channelAfter connects to the node that comes so many steps after n.
func startAMQPCluster(t *testing.T, ctx context.Context) (_ nodestest.Cluster, _ *client.Conn, channelAfter func(n *nodes.Node, steps int) *amqp.Channel) {
	cluster := nodestest.Start(t, nodes.Options{Binary: itself, Addresses: nodes.LoopbackWithAMQP})
	all, conn := cluster.Nodes(), nodestest.Dial(t, cluster.URL(0), client.WithRequestTimeout(time.Minute))
	require.NoError(t, cluster.Settled(ctx, conn))
	return cluster, conn, func(n *nodes.Node, steps int) *amqp.Channel {
		c, err := amqp.Dial("amqp://guest:guest@" + all[(slices.Index(all, n)+steps)%len(all)].AMQP())
		require.NoError(t, err)
		t.Cleanup(func() { _ = c.CloseDeadline(time.Now().Add(time.Second)) })
		return amqptest.Channel(t, c)
	}
}

// A publisher and a consumer use the two followers, and the leader gets SIGKILL while messages, confirms
// and acks are under way. Both keep their channels. Every message arrives once and in order, and tags from
// before the kill can be acked after it.
func TestAMQPClientsOfSurvivorsDoNotNoticeAKilledLeader(t *testing.T) {
	t.Parallel()
	const queue, messages, kept = "orders", 3000, 10
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	cluster, conn, channelAfter := startAMQPCluster(t, ctx)
	leader, _ := cluster.AwaitLeader(t, conn)
	publisher, consumer := channelAfter(leader, 1), channelAfter(leader, 2)

	_, err := publisher.QueueDeclare(queue, true, false, false, false, nil)
	require.NoError(t, err)
	require.NoError(t, publisher.Confirm(false))
	confirms := publisher.NotifyPublish(make(chan amqp.Confirmation, messages+1))
	publish := func(from, to int) {
		for i := from; i < to; i++ {
			require.NoError(t, publisher.Publish("", queue, true, false, amqp.Publishing{Body: fmt.Append(nil, i)}))
		}
	}
	publish(0, 1)
	require.True(t, amqptest.Receive(t, confirms).Ack)
	got, ok, err := consumer.Get(queue, false)
	require.NoError(t, err)
	require.True(t, ok)

	require.NoError(t, consumer.Qos(200, 0, false))
	deliveries, err := consumer.Consume(queue, "", false, false, false, false, nil)
	require.NoError(t, err)
	receive := func(from, to int) {
		for i := from; i < to; i++ {
			d := amqptest.Receive(t, deliveries)
			require.Equal(t, fmt.Sprint(i), string(d.Body))
			require.EqualValues(t, i+1, d.DeliveryTag)
			require.False(t, d.Redelivered, "message %d", i)
			if i > kept {
				require.NoError(t, d.Ack(false))
			}
		}
	}
	publish(1, messages/3)
	receive(1, messages/6)
	publish(messages/3, 2*messages/3)
	require.NoError(t, leader.Kill())
	publish(2*messages/3, messages)
	receive(messages/6, messages)
	for tag := 2; tag <= messages; tag++ {
		require.Equal(t, amqp.Confirmation{DeliveryTag: uint64(tag), Ack: true}, amqptest.Receive(t, confirms))
	}

	require.NoError(t, got.Ack(false))
	require.NoError(t, consumer.Ack(kept+1, true))
	require.NoError(t, consumer.Close())
	require.NoError(t, publisher.Close())
	q, err := conn.Queue(ctx, queue)
	require.NoError(t, err)
	require.Equal(t, [4]uint64{messages, messages, 0, 0}, [4]uint64{q.Published, q.Acked, q.Ready, q.Leased})
}
