package main

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes/nodestest"
)

var itself string // the program of the nodes

func TestMain(m *testing.M) {
	itself = nodestest.Itself(main)
	m.Run()
}

// Three real nodes lose their leader to SIGKILL while publishes are in progress. Every message is
// confirmed, and is delivered once and in order, with the ID of its confirm.
func TestKilledLeaderLosesNothing(t *testing.T) {
	t.Parallel()
	const queue, messages = "orders", 600
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	cluster := nodestest.Start(t, nodes.Options{Binary: itself})
	conn := nodestest.Dial(t, cluster.URL(0), client.WithRequestTimeout(time.Minute))
	require.NoError(t, conn.CreateQueue(ctx, queue, client.QueueSettings{}))
	require.NoError(t, cluster.Settled(ctx, conn))

	ids := make([]client.MessageID, messages)
	outcomes := make(chan error, messages)
	publish := func(from, to int) {
		for i := from; i < to; i++ {
			require.NoError(t, conn.PublishAsync(ctx, queue, client.Message{Body: fmt.Append(nil, i)}, func(r client.Receipt, err error) {
				ids[i] = r.ID
				outcomes <- err
			}))
		}
	}
	awaitConfirms := func(n int) {
		for range n {
			require.NoError(t, <-outcomes)
		}
	}
	publish(0, messages/3)
	awaitConfirms(messages / 3)
	leader, _ := cluster.AwaitLeader(t, conn)
	publish(messages/3, 2*messages/3)
	require.NoError(t, leader.Kill())
	publish(2*messages/3, messages)
	awaitConfirms(2 * messages / 3)

	cluster.Rejoin(t, conn, leader)
	q, err := conn.Queue(ctx, queue)
	require.NoError(t, err)
	require.EqualValues(t, messages, q.Ready)

	next := 0
	for d, err := range conn.Messages(ctx, queue, client.WithPrefetch(messages)) {
		require.NoError(t, err)
		require.Equal(t, fmt.Sprint(next), string(d.Body))
		require.Equal(t, ids[next], d.ID)
		d.AckAsync(func(err error) { outcomes <- err })
		if next++; next == messages {
			break
		}
	}
	require.Equal(t, messages, next)
	awaitConfirms(messages)
	require.NoError(t, conn.Close())
	require.NoError(t, cluster.Stop(ctx))
}
