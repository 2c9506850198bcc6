package main

import (
	"context"
	"fmt"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
)

const isProgram = "FERRY_TEST_IS_PROGRAM"

// The nodes are this program again, so they need no build and have the race detector too.
func TestMain(m *testing.M) {
	if os.Getenv(isProgram) != "" {
		main()
	}
	os.Exit(m.Run())
}

// Three real nodes lose their leader to SIGKILL while publishes are in progress. Every message is
// confirmed, and is delivered once and in order, with the ID of its confirm.
func TestKilledLeaderLosesNothing(t *testing.T) {
	const queue, messages = "orders", 600
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	cluster := startCluster(t, ctx, nil)
	conn, err := client.Dial(ctx, cluster.URL(0), client.WithRequestTimeout(time.Minute))
	require.NoError(t, err)
	defer conn.Close()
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
	leader, _, err := cluster.Leader(ctx, conn)
	require.NoError(t, err)
	publish(messages/3, 2*messages/3)
	require.NoError(t, leader.Kill())
	publish(2*messages/3, messages)
	awaitConfirms(2 * messages / 3)

	require.NoError(t, leader.Start())
	require.NoError(t, cluster.Ready(ctx))
	require.NoError(t, cluster.Settled(ctx, conn))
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

// startCluster starts three nodes. At the end of the test it requires that none has reported a
// data race, because a killed node cannot say so with its exit code.
func startCluster(t *testing.T, ctx context.Context, argsOf func(i int) []string) *nodes.Cluster {
	t.Setenv(isProgram, "1")
	self, err := os.Executable()
	require.NoError(t, err)
	cluster, err := nodes.NewCluster(nodes.Options{Binary: self, Dir: t.TempDir(), ArgsOf: argsOf})
	require.NoError(t, err)
	t.Cleanup(func() {
		require.NoError(t, cluster.Close())
		for _, n := range cluster.Nodes() {
			log, err := os.ReadFile(n.Log)
			require.NoError(t, err)
			require.NotContains(t, string(log), "DATA RACE")
			if t.Failed() {
				t.Logf("end of the log of %s:\n%s", n.Name, n.Tail())
			}
		}
	})
	require.NoError(t, cluster.Start(ctx))
	return cluster
}
