//go:build e2e

package cli

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes/nodestest"
)

// threeNodes starts a new cluster of three processes.
func threeNodes(t *testing.T, args ...string) (url string, c nodestest.Cluster) {
	t.Helper()
	c = nodestest.Start(t, nodes.Options{Binary: itself, Args: args})
	return c.URL(0), c
}

func endAll(t *testing.T, all []*program, how os.Signal) {
	t.Helper()
	for _, p := range all {
		require.NoError(t, p.cmd.Process.Signal(how))
	}
	for _, p := range all {
		p.exit(t)
	}
}

// asked runs a command against a cluster, and returns its output.
func asked(t *testing.T, url, in string, args ...string) string {
	t.Helper()
	r := ferry(t, map[string]string{"FERRY_URL": url}, in, args...)
	require.Equal(t, ExitOK, r.code, "%v: %s", args, r.err)
	return r.out
}

// browsed returns the messages of a queue, without what a restore changes.
func browsed(t *testing.T, url, queue string) (all []map[string]any) {
	t.Helper()
	for line := range strings.Lines(asked(t, url, "", "message", "browse", queue, "--limit", "0", "--body", "-o", "json")) {
		var m map[string]any
		require.NoError(t, json.Unmarshal([]byte(line), &m))
		if m["state"] == "leased" { // its consumer is gone
			m["state"] = "ready"
		}
		if at, ok := m["ready_at"].(string); ok { // the time without a cluster does not count for retries
			when, err := time.Parse(time.RFC3339Nano, at)
			require.NoError(t, err)
			require.WithinDuration(t, time.Now().Add(50*time.Minute), when, 15*time.Minute, "retries are up to a quarter earlier")
			delete(m, "ready_at")
		}
		for _, passing := range []string{"token", "session", "consumer", "lease_until"} {
			delete(m, passing)
		}
		all = append(all, m)
	}
	return all
}

// publishLoad publishes numbers to a queue until it is stopped. confirmed
// returns how many the cluster has confirmed.
func publishLoad(t *testing.T, url, queue string) (confirmed func() int, stop func()) {
	t.Helper()
	conn, err := client.Dial(t.Context(), url)
	require.NoError(t, err)
	var n atomic.Int64
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		for ctx.Err() == nil {
			if _, err := conn.Publish(ctx, queue, client.Message{Body: strconv.AppendInt(nil, n.Load(), 10)}); err == nil {
				n.Add(1)
			}
		}
	}()
	return func() int { return int(n.Load()) }, func() {
		cancel()
		<-ended
		conn.Close()
	}
}

// A backup that is taken under load has every message that was confirmed before. After all nodes
// are lost, new clusters of three nodes and of one begin with it.
func TestBackupOfALostCluster(t *testing.T) {
	t.Parallel()
	url, lost := threeNodes(t)
	asked(t, url, "", "queue", "create", "orders", "--dedup-window", "1h", "--dedup-capacity", "100", "--retry", "fixed", "--retry-base", "1h", "--retry-max", "1h")
	asked(t, url, "", "queue", "create", "load")
	asked(t, url, "", "topic", "create", "events")
	asked(t, url, "", "topic", "subscribe", "events", "audit", "--filter", "order.>")
	asked(t, url, "", "publish", "events", "paid", "--subject", "order.paid")
	asked(t, url, "", "publish", "orders", "fails", "--header", "customer=7")
	asked(t, url, "", "consume", "orders", "--count", "1", "--nack", "broken")
	asked(t, url, "", "publish", "orders", "rejected")
	asked(t, url, "", "consume", "orders", "--count", "1", "--reject", "bad")
	for _, group := range []string{"a", "b"} {
		asked(t, url, strings.Repeat("grouped "+group+"\n", 1500), "publish", "orders", "--lines", "--group", group)
	}
	asked(t, url, "", "publish", "orders", "later", "--delay", "1h")
	first := asked(t, url, "", "publish", "orders", "once", "--dedup-id", "x", "--priority", "9")
	conn, err := client.Dial(t.Context(), url)
	require.NoError(t, err)
	defer conn.Close()
	leased := make(chan struct{}, 1)
	_, err = conn.Consume(t.Context(), "orders", func(ctx context.Context, _ *client.Delivery) error {
		leased <- struct{}{}
		<-ctx.Done()
		return ctx.Err()
	}, client.WithPrefetch(1))
	require.NoError(t, err)
	<-leased

	queues := []string{"orders", "orders.dlq", "audit"}
	before := map[string][]map[string]any{}
	for _, queue := range queues {
		before[queue] = browsed(t, url, queue)
	}
	confirmed, stop := publishLoad(t, url, "load")
	require.Eventually(t, func() bool { return confirmed() > 100 }, time.Minute, time.Millisecond)
	file := filepath.Join(t.TempDir(), "backup")
	published := confirmed()
	asked(t, url, "", "backup", "create", file)
	require.Greater(t, confirmed(), published, "the backup stopped the traffic")
	var made struct{ Node string }
	require.NoError(t, json.Unmarshal([]byte(asked(t, url, "", "backup", "show", file, "-o", "json")), &made))
	var cluster struct{ Groups []struct{ Leader string } }
	require.NoError(t, json.Unmarshal([]byte(asked(t, url, "", "cluster", "status", "-o", "json")), &cluster))
	require.NotEqual(t, cluster.Groups[0].Leader, made.Node, "the leader made the backup")
	stop()
	nodestest.Kill(t, lost.Nodes()...)

	check := func(t *testing.T, url string) {
		for _, queue := range queues {
			now := browsed(t, url, queue)
			require.Equal(t, len(before[queue]), len(now), queue)
			for i, m := range before[queue] {
				require.Equal(t, m, now[i])
			}
		}
		load := browsed(t, url, "load")
		require.GreaterOrEqual(t, len(load), published)
		for i, m := range load {
			require.Equal(t, strconv.Itoa(i), m["body"])
		}
	}
	restored := func(t *testing.T, url string) {
		asked(t, url, "", "backup", "restore", file)
		check(t, url)
		again := asked(t, url, "", "publish", "orders", "once", "--dedup-id", "x", "--priority", "9")
		require.Contains(t, again, "a duplicate of "+strings.Fields(first)[1])
	}
	t.Run("three nodes", func(t *testing.T) {
		url, all := threeNodes(t)
		restored(t, url)
		nodestest.Kill(t, all.Nodes()[0])
		check(t, url)
		require.NoError(t, all.Stop(nodestest.Step(t)))
	})
	for _, store := range []string{"wal", "boltdb"} {
		t.Run("one node with "+store, func(t *testing.T) {
			o := newOneNode(t)
			o.args = append(o.args, "--log-store", store)
			p := o.start(t)
			restored(t, o.url)
			for _, how := range []os.Signal{syscall.SIGTERM, os.Kill} {
				endAll(t, []*program{p}, how)
				p = o.start(t)
				check(t, o.url)
			}
			require.Equal(t, ExitRefused, o.ferry(t, "", "backup", "restore", file).code, "it is not empty any more")
		})
	}
}

// A backup that is cut off, or has one changed bit, is refused before anything in the cluster
// changes.
func TestDamagedBackup(t *testing.T) {
	t.Parallel()
	o := newOneNode(t)
	o.start(t)
	asked(t, o.url, "", "queue", "create", "q")
	asked(t, o.url, strings.Repeat("message\n", 1000), "publish", "q", "--lines")
	directory := t.TempDir()
	file := filepath.Join(directory, "backup")
	asked(t, o.url, "", "backup", "create", file)
	require.Equal(t, ExitUsage, o.ferry(t, "", "backup", "create", file).code, "the file exists")
	asked(t, o.url, "", "backup", "create", file, "--force")
	whole, err := os.ReadFile(file)
	require.NoError(t, err)
	require.Contains(t, asked(t, o.url, "", "backup", "show", file), "correct")
	piped := asked(t, o.url, "", "backup", "create", "-")
	require.Equal(t, "FERRYBAK", piped[:8])
	left, err := os.ReadDir(directory)
	require.NoError(t, err)
	require.Len(t, left, 1, "temporary files are left")

	asked(t, o.url, "", "queue", "delete", "q")
	refused := func(what string, data []byte) {
		t.Helper()
		damaged := filepath.Join(directory, "damaged")
		require.NoError(t, os.WriteFile(damaged, data, 0o600))
		for _, command := range []string{"show", "restore"} {
			r := o.ferry(t, "", "backup", command, damaged)
			require.Equal(t, ExitRefused, r.code, "%s %s: %s", command, what, r.err)
			require.Contains(t, r.err, damaged+": not a valid backup")
		}
	}
	for _, at := range []int{0, 8, 12, 20, 60, len(whole) / 3, len(whole) / 2, len(whole) - 40, len(whole) - 1} {
		changed := bytes.Clone(whole)
		changed[at] ^= 1
		refused(fmt.Sprintf("changed at %d", at), changed)
		refused(fmt.Sprintf("cut off at %d", at), whole[:at])
	}
	refused("with one more byte", append(bytes.Clone(whole), 0))
	require.Equal(t, "[]\n", asked(t, o.url, "", "queue", "list", "-o", "json"))
	asked(t, o.url, "", "backup", "restore", file)
	require.Len(t, browsed(t, o.url, "q"), 1000)
}
