//go:build e2e

package cli

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/view"
)

// backedUp returns a backup of a node after f has filled it.
func backedUp(t *testing.T, f func(url string)) (file string) {
	t.Helper()
	o := newOneNode(t)
	p := o.start(t)
	f(o.url)
	file = filepath.Join(t.TempDir(), "backup")
	asked(t, o.url, "", "backup", "create", file)
	endAll(t, []*program{p}, os.Kill)
	return file
}

// restoredView is the JSON of a restore of some queues.
type restoredView struct{ Queues []view.RestoredQueue }

func restored(t *testing.T, url string, args ...string) (all []view.RestoredQueue) {
	t.Helper()
	var v restoredView
	require.NoError(t, json.Unmarshal([]byte(asked(t, url, "", append([]string{"backup", "restore", "-o", "json"}, args...)...)), &v))
	return v.Queues
}

// published returns the messages of a queue, without what a restore of some queues changes.
func published(t *testing.T, url, queue string) []map[string]any {
	t.Helper()
	all := browsed(t, url, queue)
	for _, m := range all {
		if m["state"] == "retrying" {
			m["state"] = "ready"
		}
		if at, ok := m["expires_at"].(string); ok {
			when, err := time.Parse(time.RFC3339Nano, at)
			require.NoError(t, err)
			m["expires_at"] = time.Until(when).Round(time.Hour).String()
		}
		for _, changed := range []string{"id", "place", "enqueued_at", "attempts", "failures", "history"} {
			delete(m, changed)
		}
	}
	return all
}

// The messages of some queues are published again, with everything that a publish can have. Queues
// that exist keep their settings and messages.
func TestSomeQueuesAreRestored(t *testing.T) {
	t.Parallel()
	before := map[string][]map[string]any{}
	file := backedUp(t, func(url string) {
		asked(t, url, "", "queue", "create", "orders", "--retry", "fixed", "--retry-base", "1h", "--retry-max", "1h", "--dedup-window", "1h", "--dedup-capacity", "100")
		asked(t, url, "", "queue", "create", "orders.eu", "--max-messages", "77")
		asked(t, url, "", "queue", "pause", "orders.eu")
		asked(t, url, "", "queue", "create", "other")
		asked(t, url, "", "topic", "create", "events")
		asked(t, url, "", "topic", "subscribe", "events", "orders.audit", "--filter", "order.>")
		asked(t, url, "", "publish", "orders", "fails", "--header", "customer=7", "--header", "customer=8", "--content-type", "text/plain", "--correlation-id", "c", "--reply-to", "other")
		asked(t, url, "", "consume", "orders", "--count", "1", "--nack", "broken")
		asked(t, url, "", "publish", "orders", "rejected")
		asked(t, url, "", "consume", "orders", "--count", "1", "--reject", "bad")
		asked(t, url, "", "publish", "orders", "grouped", "--group", "g", "--priority", "9", "--dedup-id", "x", "--ttl", "2h")
		asked(t, url, "", "publish", "orders", "later", "--delay", "1h", "--ttl", "1h")
		asked(t, url, "", "publish", "orders", "at a time", "--deliver-at", time.Now().Add(time.Hour).Format(time.RFC3339))
		asked(t, url, "1\n2\n3\n", "publish", "orders.eu", "--lines")
		asked(t, url, "", "publish", "events", "paid", "--subject", "order.paid")
		asked(t, url, "", "publish", "other", "stays away")
		for _, queue := range []string{"orders", "orders.eu", "orders.audit"} {
			before[queue] = published(t, url, queue)
		}
		require.Contains(t, fmt.Sprint(before["orders"]), "expires_at:2h0m0s")
		before["orders-dead"] = published(t, url, "orders.dlq")
	})
	shown := asked(t, "", "", "backup", "show", file, "--queues", "orders.*")
	require.Contains(t, shown, "orders.eu")
	require.NotContains(t, shown, "other")

	o := newOneNode(t)
	o.start(t)
	asked(t, o.url, "", "queue", "create", "orders", "--max-messages", "1000")
	asked(t, o.url, "", "publish", "orders", "was there")
	there := published(t, o.url, "orders")

	r := o.ferry(t, "", "backup", "restore", file, "--queues", "invoices.*")
	require.Equal(t, ExitNotFound, r.code)
	require.Contains(t, r.err, `no queue of the backup matches "invoices.*"; it has orders, orders.audit, orders.eu, other`)
	require.Equal(t, ExitUsage, o.ferry(t, "", "backup", "restore", file, "--queues", "orders*").code)
	require.Equal(t, ExitUsage, o.ferry(t, "", "backup", "restore", file, "--queues", "").code)
	require.Equal(t, ExitUsage, o.ferry(t, "", "backup", "restore", file, "--to", "x").code)
	r = o.ferry(t, "", "backup", "restore", file, "--queues", "orders.dlq")
	require.Equal(t, ExitUsage, r.code)
	require.Contains(t, r.err, "--to QUEUE")

	r = o.ferry(t, "", "backup", "restore", file, "--queues", "orders")
	require.Equal(t, ExitOK, r.code, r.err)
	require.Contains(t, r.err, "keeps its other settings")
	require.Contains(t, r.err, "Dead letters that stay in the backup: 1")
	require.Equal(t, append(there, before["orders"]...), published(t, o.url, "orders"))
	require.Contains(t, asked(t, o.url, "", "queue", "show", "orders"), "1000")

	for _, q := range restored(t, o.url, file, "--queues", "orders.*") {
		require.True(t, q.Created)
		require.Equal(t, q.Messages, q.Published)
		require.Equal(t, before[q.Name], published(t, o.url, q.Name))
	}
	require.Contains(t, asked(t, o.url, "", "queue", "show", "orders.eu"), "77")
	require.Contains(t, asked(t, o.url, "", "explain", "orders.eu"), "paused")
	asked(t, o.url, "", "publish", "events", "again", "--subject", "order.paid")
	require.Len(t, published(t, o.url, "orders.audit"), 2, "the subscription gets new messages")

	restored(t, o.url, file, "--queues", "orders.dlq", "--to", "orders-dead")
	dead := before["orders-dead"]
	for _, m := range dead {
		delete(m, "death")
	}
	require.Equal(t, dead, published(t, o.url, "orders-dead"))
	names := asked(t, o.url, "", "queue", "list")
	require.NotContains(t, names, "other")
	require.NotContains(t, names, "restore.", "the progress queue is left")
}

// A restore that was killed or interrupted continues, and publishes each message once, in order.
func TestInterruptedRestoreContinues(t *testing.T) {
	t.Parallel()
	const messages = 60_000
	file := backedUp(t, func(url string) {
		asked(t, url, "", "queue", "create", "first")
		asked(t, url, "", "queue", "create", "second")
		var lines strings.Builder
		for i := range messages / 2 {
			fmt.Fprintln(&lines, i)
		}
		asked(t, url, lines.String(), "publish", "first", "--lines")
		asked(t, url, lines.String(), "publish", "second", "--lines")
	})
	o := newOneNode(t)
	o.start(t)
	conn, err := client.Dial(t.Context(), o.url, client.WithRequestTimeout(time.Minute))
	require.NoError(t, err)
	defer conn.Close()
	progress, leased := "", 0 // its name, and the messages that consumers hold
	ready := func() (n int) {
		for q, err := range conn.Queues(t.Context(), "") {
			require.NoError(t, err)
			switch {
			case !strings.HasPrefix(q.Name, "restore."):
				n += int(q.Ready)
			case !strings.HasSuffix(q.Name, ".dlq"):
				progress, leased = q.Name, int(q.Leased)
			}
		}
		return n
	}
	for _, how := range []os.Signal{os.Kill, os.Kill, syscall.SIGINT} {
		had := ready()
		p := startProgram(t, "backup", "restore", file, "--queues", "*", "--url", o.url, "--timeout", patience)
		require.Eventually(t, func() bool { return ready() > had }, time.Minute, 5*time.Millisecond)
		require.NoError(t, p.cmd.Process.Signal(how))
		p.exit(t)
	}
	require.Less(t, ready(), messages, "the test is too slow to interrupt a restore")

	other := startProgram(t, "consume", progress, "--ack=false", "--follow", "--url", o.url)
	require.Eventually(t, func() bool { ready(); return leased == 1 }, time.Minute, 20*time.Millisecond)
	refusedUntilTimeout(t, o.url, "another command restores these queues", "", "backup", "restore", file, "--queues", "*", "--timeout", "1s")
	endAll(t, []*program{other}, syscall.SIGTERM)

	left := uint64(0)
	for _, q := range restored(t, o.url, file, "--queues", "*") {
		left += q.Published
		require.Equal(t, q.Messages, q.Published+q.Earlier)
	}
	require.Less(t, left, uint64(messages))
	for _, queue := range []string{"first", "second"} {
		n := 0
		for m, err := range conn.BrowseMessages(t.Context(), queue, client.Filter{}) {
			require.NoError(t, err)
			require.Equal(t, strconv.Itoa(n), string(m.Message.Body))
			n++
		}
		require.Equal(t, messages/2, n)
	}
}

// A restore waits while a queue is full, and leaves out messages that the queue can never take.
func TestRestoreToASmallQueue(t *testing.T) {
	t.Parallel()
	file := backedUp(t, func(url string) {
		asked(t, url, "", "queue", "create", "q", "--dedup-window", "1h", "--dedup-capacity", "100")
		asked(t, url, strings.Repeat("message\n", 300), "publish", "q", "--lines")
		asked(t, url, "", "publish", "q", strings.Repeat("large", 1000))
		asked(t, url, "", "publish", "q", "one", "--dedup-id", "same")
		asked(t, url, "", "publish", "q", "two", "--dedup-id", "conflict")
	})
	o := newOneNode(t)
	o.start(t)
	asked(t, o.url, "", "queue", "create", "q", "--max-messages", "20", "--max-bytes", "1KiB", "--dedup-window", "1h", "--dedup-capacity", "100")
	asked(t, o.url, "", "publish", "q", "one", "--dedup-id", "same")
	asked(t, o.url, "", "publish", "q", "three", "--dedup-id", "conflict")

	r := refusedUntilTimeout(t, o.url, "message limit", "", "backup", "restore", file, "--queues", "q", "--timeout", "1s")
	require.Contains(t, r.err, "run the same command again")
	consumer := startProgram(t, "consume", "q", "--follow", "--url", o.url)
	r = o.ferry(t, "", "backup", "restore", file, "--queues", "q", "-o", "json")
	require.Equal(t, ExitRefused, r.code, r.err)
	var v restoredView
	require.NoError(t, json.Unmarshal([]byte(r.out), &v))
	q := v.Queues[0]
	require.Equal(t, uint64(300), q.Earlier+q.Published)
	require.Equal(t, uint64(1), q.Duplicates)
	require.Equal(t, uint64(2), q.Refused)
	endAll(t, []*program{consumer}, syscall.SIGTERM)
}
