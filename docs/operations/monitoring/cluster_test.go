//go:build e2e || console

// Package monitoring has tests of the metrics, alerts and dashboard for operators.
package monitoring

import (
	"bufio"
	"context"
	"errors"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes/nodestest"
	"github.com/ferrymq/ferrymq/transport/api"
)

// startCluster starts three nodes, and a client.
func startCluster(t *testing.T) (*nodes.Cluster, *client.Conn) {
	t.Helper()
	c := nodestest.Start(t, nodes.Options{})
	conn := c.Dial(t)
	c.SettledLeader(t, conn)
	return c.Cluster, conn
}

// work publishes messages to two queues. Of those for "orders", some are acked, some fail once,
// some are rejected, and some stay in the queue.
func work(t *testing.T, conn *client.Conn, messages int) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for _, name := range []string{"orders", "mail"} {
		_, err := conn.CreateQueueIfMissing(ctx, name, client.QueueSettings{MaxMessages: 100_000, Breaker: true, Retry: client.RetryPolicy{Kind: client.RetryImmediate}})
		require.NoError(t, err)
		for range messages {
			_, err := conn.Publish(ctx, name, client.Message{Body: []byte("work")})
			require.NoError(t, err)
		}
	}
	handled, enough := 0, make(chan struct{})
	consumer, err := conn.Consume(ctx, "orders", func(_ context.Context, d *client.Delivery) error {
		if handled++; handled == messages/2 { // one handler runs at a time
			close(enough)
		}
		switch {
		case handled%10 == 1:
			return client.Permanent(errors.New("unknown customer"))
		case handled%10 == 2 && d.Attempt == 1:
			return errors.New("no answer")
		}
		return nil
	}, client.WithConcurrency(1))
	require.NoError(t, err)
	select {
	case <-enough:
	case <-ctx.Done():
		require.FailNow(t, "the messages were not handled")
	}
	require.NoError(t, consumer.Stop(ctx))
}

// listed returns what ferry queue list adds up to.
func listed(t *testing.T, conn *client.Conn) (messages, published, acked, dead uint64) {
	t.Helper()
	for q, err := range conn.Queues(t.Context(), "") {
		require.NoError(t, err)
		messages += q.Ready + q.Leased + q.Parked + q.Scheduled + q.Retrying
		published += q.Published
		acked += q.Acked
		dead += q.Dead
	}
	return messages, published, acked, dead
}

// sums returns the sum over all nodes of each metric, without its labels.
func sums(t *testing.T, c *nodes.Cluster) map[string]uint64 {
	t.Helper()
	all := map[string]uint64{}
	for _, n := range c.Nodes() {
		r, err := http.Get("http://" + n.HTTP() + "/metrics")
		require.NoError(t, err)
		lines := bufio.NewScanner(r.Body)
		for lines.Scan() {
			series, value, _ := strings.Cut(lines.Text(), "} ")
			if name, _, ok := strings.Cut(series, "{"); ok && strings.HasPrefix(name, "ferry_queue_") {
				v, err := strconv.ParseFloat(value, 64)
				require.NoError(t, err, lines.Text())
				all[name] += uint64(v)
			}
		}
		require.NoError(t, lines.Err())
		require.NoError(t, r.Body.Close())
	}
	return all
}

// The metrics of all nodes together have the numbers of ferry queue list, also after a change of
// leader: the counters do not start again.
func TestSumsOverAllNodes(t *testing.T) {
	c, conn := startCluster(t)
	work(t, conn, 40)
	check := func() {
		t.Helper()
		messages, published, acked, dead := listed(t, conn)
		require.Positive(t, acked)
		require.Positive(t, dead)
		got := sums(t, c)
		require.Equal(t, messages, got["ferry_queue_messages"])
		require.Equal(t, published, got["ferry_queue_published_messages_total"])
		require.Equal(t, acked, got["ferry_queue_acked_messages_total"])
		require.Equal(t, dead, got["ferry_queue_dead_messages_total"])
		require.GreaterOrEqual(t, got["ferry_queue_delivered_messages_total"], acked+dead)
		require.Positive(t, got["ferry_queue_redelivered_messages_total"])
	}
	check()
	changeLeader(t, c, conn)
	check()
}

func changeLeader(t *testing.T, c *nodes.Cluster, conn *client.Conn) {
	t.Helper()
	before, _, err := c.Leader(t.Context(), conn)
	require.NoError(t, err)
	if err := conn.TransferShardLeader(t.Context(), api.MainShard, ""); !errors.Is(err, client.ErrUnknownOutcome) {
		require.NoError(t, err)
	}
	require.Eventually(t, func() bool {
		now, _, err := c.Leader(t.Context(), conn)
		return err == nil && now != before
	}, time.Minute, 10*time.Millisecond)
	require.NoError(t, c.Settled(t.Context(), conn))
}
