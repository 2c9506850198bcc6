//go:build e2e

package main

import (
	"context"
	"slices"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
	"github.com/ferrymq/ferrymq/transport/api"
)

// The clients of a killed node get their exclusive queue, their turn and their unacked messages at another
// node, long before the 30 s of a silent one. The killed node has no replica of the second shard.
func TestAMQPClientsOfAKilledNodeGoOnAtOnce(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	cluster, conn, channelAfter := startAMQPCluster(t, ctx)
	_, err := conn.CreateShard(ctx, "far", client.ShardSettings{Names: []string{"far.>"}, Replicas: 1})
	require.NoError(t, err)
	layout, err := conn.Shards(ctx)
	require.NoError(t, err)
	victim := cluster.Nodes()[slices.IndexFunc(cluster.Nodes(), func(n *nodes.Node) bool { return n.Name != layout.Shards[1].Nodes[0] })]

	receive := func(ch *amqp.Channel, first bool) {
		for _, shard := range []string{"far.", "main."} {
			for _, kind := range []string{"exclusive", "single", "unacked"} {
				_, err := ch.QueueDeclare(shard+kind, false, false, kind == "exclusive", false, amqp.Table{"x-single-active-consumer": kind == "single"})
				require.NoError(t, err)
				if first || kind == "exclusive" {
					require.NoError(t, ch.Publish("", shard+kind, true, false, amqp.Publishing{}))
				}
				deliveries, err := ch.Consume(shard+kind, "", false, false, false, false, nil)
				require.NoError(t, err)
				amqptest.Receive(t, deliveries)
			}
		}
	}
	// The new shard raises its machine version a moment after it opens, and reports that to the victim.
	require.Eventually(t, func() bool {
		info, err := conn.Cluster(ctx)
		return err == nil && len(info.Groups) == 2 && info.Groups[1].MachineVersion == int(command.VersionCurrent)
	}, time.Minute, 20*time.Millisecond)
	time.Sleep(2 * time.Second)
	receive(channelAfter(victim, 0), true)
	require.NoError(t, victim.Kill())
	killed := time.Now()
	receive(channelAfter(victim, 1), false)
	require.Less(t, time.Since(killed), 25*time.Second)
}

func TestALargeCommitOfAcksThatFailsHalfwayDeliversTheRestAgain(t *testing.T) {
	t.Parallel()
	for tries := 1; !killLeaderDuringCommit(t); tries++ {
		require.Less(t, tries, 4, "each commit has ended before the kill")
	}
}

// killLeaderDuringCommit kills the leader, which has the client's connection, after the first part of a commit.
// It reports whether parts were left then.
func killLeaderDuringCommit(t *testing.T) (halfway bool) {
	const queue, messages = "clicks", 30_000
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	cluster, conn, channelAfter := startAMQPCluster(t, ctx)
	leader, _ := cluster.AwaitLeader(t, conn)
	require.NoError(t, conn.CreateQueue(ctx, queue, client.QueueSettings{}))
	for range messages / api.MaxItems {
		_, err := conn.PublishBatch(ctx, queue, make([]client.Message, api.MaxItems))
		require.NoError(t, err)
	}
	acked := func() int {
		q, err := conn.Queue(ctx, queue)
		require.NoError(t, err)
		return int(q.Acked)
	}
	// ack receives so many messages, and acks them in a transaction that it does not commit.
	ack := func(ch *amqp.Channel, n int) {
		require.NoError(t, ch.Tx())
		require.NoError(t, ch.Qos(messages, 0, false))
		deliveries, err := ch.Consume(queue, "", false, false, false, false, nil)
		require.NoError(t, err)
		for range n {
			require.NoError(t, amqptest.Receive(t, deliveries).Ack(false))
		}
	}

	ch := channelAfter(leader, 0)
	ack(ch, messages)
	committed := make(chan error, 1)
	go func() { committed <- ch.TxCommit() }()
	for acked() == 0 && len(committed) == 0 {
		time.Sleep(time.Millisecond)
	}
	require.NoError(t, leader.Kill())
	err := <-committed

	cluster.AwaitLeader(t, conn)
	first := acked()
	require.True(t, first > 0 && first%api.MaxItems == 0 && (err != nil || first == messages), "%d acks, %v", first, err)
	ch = channelAfter(leader, 1)
	ack(ch, messages-first)
	require.NoError(t, ch.TxCommit())
	require.Equal(t, messages, acked())
	return first < messages
}
