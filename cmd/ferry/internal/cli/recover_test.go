//go:build e2e

package cli

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/cluster"
	"github.com/ferrymq/ferrymq/internal/admin/view"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
)

// member is a node of a cluster of processes.
type member struct{ *nodes.Node }

func startMembers(t *testing.T, args ...string) (all []*member) {
	t.Helper()
	_, c := threeNodes(t, args...)
	for _, n := range c.Nodes() {
		all = append(all, &member{n})
	}
	return all
}

// kill fails the test if the node has ended by itself.
func (m *member) kill(t *testing.T) {
	t.Helper()
	require.True(t, m.Running())
	require.NoError(t, m.Kill())
}

func (m *member) ferry(t *testing.T, in string, args ...string) ran {
	t.Helper()
	return ferry(t, map[string]string{"FERRY_URL": m.URL(), "FERRY_DATA": m.Data}, in, args...)
}

func (m *member) ok(t *testing.T, args ...string) string {
	t.Helper()
	r := m.ferry(t, "", args...)
	require.Equal(t, ExitOK, r.code, "%v: %s", args, r.err)
	return r.out
}

// voters waits until a cluster has healthy voters whose logs are equally long.
func (m *member) voters(t *testing.T, n int) {
	t.Helper()
	require.Eventually(t, func() bool {
		r := m.ferry(t, "", "cluster", "status", "-o", "json")
		var v view.Cluster
		if r.code != ExitOK || json.Unmarshal([]byte(r.out), &v) != nil || len(v.Groups[0].Members) != n {
			return false
		}
		for _, x := range v.Groups[0].Members {
			if !x.Voter || !x.Healthy || x.LastIndex != v.Groups[0].Members[0].LastIndex {
				return false
			}
		}
		return true
	}, time.Minute, 50*time.Millisecond)
}

// browsed returns the messages of a queue by ID.
func (m *member) browsed(t *testing.T, queue string) map[string]map[string]any {
	t.Helper()
	all := map[string]map[string]any{}
	for line := range strings.Lines(m.ok(t, "message", "browse", queue, "--limit", "0", "--body", "-o", "json")) {
		var v map[string]any
		require.NoError(t, json.Unmarshal([]byte(line), &v))
		all[v["id"].(string)] = v
	}
	return all
}

func TestRecoverLostMajority(t *testing.T) {
	t.Parallel()
	all := startMembers(t)
	a, b, c := all[0], all[1], all[2]
	a.voters(t, 3)
	a.ok(t, "queue", "create", "q", "--dedup-window", "1h", "--dedup-capacity", "1000")
	a.ok(t, "publish", "q", "fails", "--group", "g1")
	a.ok(t, "consume", "q", "--count", "1", "--nack", "broken", "--delay", "1h")
	a.ok(t, "publish", "q", "leased", "--group", "g2")
	conn, err := client.Dial(t.Context(), a.URL())
	require.NoError(t, err)
	leased := make(chan uint64, 1)
	_, err = conn.Consume(t.Context(), "q", func(ctx context.Context, d *client.Delivery) error {
		leased <- d.Token
		<-ctx.Done()
		return ctx.Err()
	}, client.WithPrefetch(1))
	require.NoError(t, err)
	token := <-leased
	a.ok(t, "publish", "q", "waits", "--delay", "1h", "--ttl", "2h")
	a.ok(t, "publish", "q", "once", "--dedup-id", "d")
	a.ok(t, "publish", "q", "grouped", "--group", "g2", "--priority", "7")
	before := a.browsed(t, "q")
	require.Len(t, before, 5)
	a.voters(t, 3)
	for _, m := range all {
		m.kill(t)
	}
	conn.Close() // it cannot end its session
	require.NoError(t, os.RemoveAll(a.Data))
	require.Equal(t, ExitNotFound, a.ferry(t, "", "cluster", "recover").code)

	require.NoError(t, c.Start())
	require.Eventually(t, func() bool { return c.ferry(t, "", "cluster", "status", "--stale").code == ExitOK }, time.Minute, 50*time.Millisecond)
	var v view.Cluster
	status := c.ferry(t, "", "cluster", "status", "--stale", "-o", "json")
	require.NoError(t, json.Unmarshal([]byte(status.out), &v))
	require.Greater(t, v.Unapplied, uint64(5))
	list := c.ferry(t, "", "queue", "list", "--stale")
	require.Contains(t, list.err, fmt.Sprintf("has not applied yet: %d.", v.Unapplied))
	missing := c.ferry(t, "", "queue", "show", "q", "--stale")
	require.Equal(t, ExitNotFound, missing.code)
	require.Contains(t, missing.err, fmt.Sprintf("node n3 has not applied yet: %d)", v.Unapplied))
	running := c.ferry(t, "yes\n", "cluster", "recover")
	require.Equal(t, ExitLocked, running.code)
	require.Contains(t, running.err, "stop node n3 first")
	c.kill(t)

	declined := c.ferry(t, "no\n", "cluster", "recover")
	require.Equal(t, ExitFailed, declined.code)
	require.Contains(t, declined.err, "5 messages")
	recovered := c.ferry(t, "yes\n", "cluster", "recover")
	require.Equal(t, ExitOK, recovered.code, recovered.err)

	require.NoError(t, c.Start())
	c.voters(t, 1)
	requireSameMessages(t, before, c.browsed(t, "q"))
	require.Contains(t, c.ok(t, "publish", "q", "once", "--dedup-id", "d"), "duplicate")
	require.Regexp(t, `0-\d{16}-`, c.ok(t, "publish", "q", "new"))
	var tokens []float64
	for line := range strings.Lines(c.ok(t, "consume", "q", "--count", "4", "-o", "json")) {
		var v map[string]any
		require.NoError(t, json.Unmarshal([]byte(line), &v))
		tokens = append(tokens, v["token"].(float64))
	}
	require.Greater(t, slices.Min(tokens), float64(token+1<<32))

	// A node of the old cluster stays out. With an empty directory it joins.
	require.NoError(t, b.Start())
	require.Eventually(t, func() bool {
		r := b.ferry(t, "", "cluster", "status", "--stale")
		return r.code == ExitOK && strings.Contains(r.out, "0 of 3 voters healthy")
	}, time.Minute, 50*time.Millisecond)
	c.voters(t, 1)
	b.kill(t)
	require.NoError(t, os.RemoveAll(b.Data))
	require.NoError(t, a.Start())
	require.NoError(t, b.Start())
	c.voters(t, 3)
}

func TestRecoveryUsesTheOtherSurvivors(t *testing.T) {
	t.Parallel()
	all := startMembers(t, "--snapshot-bytes", "1MiB", "--log-file-bytes", "2MiB")
	stale, newest := all[0], all[1]
	require.Eventually(t, func() bool { return strings.Contains(newest.ferry(t, "", "cluster", "status").out, newestVersion) },
		time.Minute, 50*time.Millisecond)
	newest.ok(t, "queue", "create", "q")
	old := strings.Repeat("old"+strings.Repeat("x", 1<<19)+"\n", 3)
	require.Equal(t, ExitOK, newest.ferry(t, old, "publish", "q", "--lines").code)
	files := func(pattern string) []string {
		found, _ := filepath.Glob(filepath.Join(newest.Data, "group-0", pattern)) // the patterns are valid
		return found
	}
	require.Eventually(t, func() bool { return len(files("snapshots/*[0-9]/meta.sum")) > 0 }, time.Minute, 20*time.Millisecond)
	newest.voters(t, 3)
	stale.kill(t)
	newest.ok(t, "publish", "q", "new")
	all[2].kill(t)

	refused := stale.ferry(t, "", "cluster", "recover", "--force")
	require.Equal(t, ExitFailed, refused.code, refused.err)
	require.Contains(t, refused.err, "node n2 runs")
	unasked := ferry(t, map[string]string{urlVariable: "ferrys://" + newest.Addr}, "no\n", "cluster", "recover", "--data", stale.Data)
	require.Contains(t, unasked.err, "Node n2 could not be asked")
	require.Contains(t, unasked.err, "node n2 runs")
	require.Contains(t, stale.ferry(t, "no\n", "cluster", "recover", "--lost", "n2").err, "the answer is not yes")
	require.Equal(t, ExitUsage, stale.ferry(t, "", "cluster", "recover", "--lost", "x").code)
	newest.kill(t)
	require.Contains(t, stale.ferry(t, "", "cluster", "recover", "--force", "--also", newest.Data).err, "node n2 has newer data")
	require.Contains(t, stale.ferry(t, "", "cluster", "recover", "--also", stale.Data+"/.").err, "this is the directory of --data")
	require.Contains(t, newest.ferry(t, "", "cluster", "recover", "--also", stale.Data, "--also", stale.Data).err, "named twice")

	shrinkReserve(t, newest.Data)
	noLog := t.TempDir()
	require.NoError(t, os.CopyFS(noLog, os.DirFS(newest.Data)))
	require.NoError(t, os.RemoveAll(filepath.Join(noLog, "group-0", "wal")))
	for _, path := range files("bodies/*") {
		content, err := os.ReadFile(path)
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(path, bytes.ReplaceAll(content, []byte("oldx"), []byte("bad!")), 0o600))
	}
	onlyBodies := newest.ferry(t, "no\n", "cluster", "recover", "--also", noLog).err
	require.Contains(t, onlyBodies, "gives only message bodies")
	require.Contains(t, onlyBodies, "The other directories replace")
	recovered := newest.ferry(t, "", "cluster", "recover", "--force", "--also", stale.Data)
	require.Equal(t, ExitOK, recovered.code, recovered.err)
	require.Contains(t, recovered.err, "The other directories replace")
	require.NoError(t, newest.Start())
	require.True(t, newest.ok(t, "consume", "q", "--count", "4") == old+"new\n")
}

// A recovery that was killed has either changed nothing or is completed by the next start.
func TestKilledRecovery(t *testing.T) {
	t.Parallel()
	o := newOneNode(t)
	o.args = append(o.args, "--log-store", "boltdb", "--snapshot-bytes", "1MiB") // boltdb has small files
	p := o.start(t)
	require.Eventually(t, func() bool { return strings.Contains(o.ferry(t, "", "cluster", "status").out, newestVersion) },
		time.Minute, 50*time.Millisecond)
	require.Equal(t, ExitOK, o.ferry(t, "", "queue", "create", "q").code)
	long := strings.Repeat("x", 1<<19) + "\n"
	require.Equal(t, ExitOK, o.ferry(t, strings.Repeat(long, 3), "publish", "q", "--lines").code)
	require.Eventually(t, func() bool { // a snapshot, with files for the message bodies
		found, err := filepath.Glob(filepath.Join(o.args[4], "group-0", "snapshots", "*", "meta.sum"))
		return err == nil && len(found) > 0
	}, time.Minute, 20*time.Millisecond)
	require.Equal(t, ExitOK, o.ferry(t, "last\n", "publish", "q", "--lines").code)
	require.NoError(t, p.cmd.Process.Kill())
	require.Equal(t, -1, p.exit(t))
	stopped := o.args[4]
	shrinkReserve(t, stopped)
	identity := func(data string) cluster.Identity {
		id, ok, err := cluster.FileMeta{Path: filepath.Join(data, "identity.json")}.Load()
		require.NoError(t, err)
		require.True(t, ok)
		return id
	}
	old := identity(stopped)
	copied := func() string {
		data := filepath.Join(t.TempDir(), "data")
		require.NoError(t, os.CopyFS(data, os.DirFS(stopped)))
		return data
	}
	// look returns the cluster that the directory has, with all messages.
	look := func(data string) cluster.Identity {
		r := ferry(t, nil, "no\n", "cluster", "recover", "--data", data)
		require.Equal(t, ExitFailed, r.code, r.err)
		require.Contains(t, r.err, "has 4 messages")
		id := identity(data)
		require.False(t, id.Recovered)
		require.NoDirExists(t, filepath.Join(data, "group-0.new"))
		return id
	}

	// Kills at any moment.
	began := time.Now()
	whole := startProgram(t, "cluster", "recover", "--force", "--data", copied())
	require.Equal(t, ExitOK, whole.exit(t), whole.err.String())
	takes := time.Since(began)
	const kills = 20
	for i := range kills {
		data := copied()
		p := startProgram(t, "cluster", "recover", "--force", "--data", data)
		time.Sleep(takes * time.Duration(i) / kills)
		_ = p.cmd.Process.Kill() // it may have ended
		p.exit(t)
		look(data)
		require.NoError(t, os.RemoveAll(data))
	}

	// Kills between the last steps, which are too short for that.
	group := func(data, suffix string) string { return filepath.Join(data, "group-0"+suffix) }
	for _, c := range []struct {
		name string
		undo func(data string)
	}{
		{"the identity was saved", func(data string) {
			require.NoError(t, os.Rename(group(data, ""), group(data, ".new")))
			require.NoError(t, os.Rename(group(data, ".old-1"), group(data, "")))
		}},
		{"the old stores were moved", func(data string) {
			require.NoError(t, os.Rename(group(data, ""), group(data, ".new")))
		}},
		{"the new stores were moved", func(string) {}},
	} {
		data := copied()
		require.Equal(t, ExitOK, ferry(t, nil, "", "cluster", "recover", "--force", "--data", data).code)
		id := identity(data)
		require.NotEqual(t, old.ClusterID, id.ClusterID)
		require.NotEqual(t, old.ServerID, id.ServerID)
		c.undo(data)
		id.Recovered = true
		require.NoError(t, cluster.FileMeta{Path: filepath.Join(data, "identity.json")}.Save(id))

		o.args[4] = data
		p := o.start(t)
		require.Equal(t, strings.Repeat(long, 3)+"last\n", o.ferry(t, "", "consume", "q", "--count", "4", "--ack=false").out, c.name)
		require.NoError(t, p.cmd.Process.Kill())
		require.Equal(t, -1, p.exit(t))
		require.Equal(t, id.ClusterID, look(data).ClusterID, c.name)
		require.DirExists(t, group(data, ".old-1"), c.name)
	}
}

// requireSameMessages compares messages before and after a recovery. Leased ones are ready
// again. The clock of delays may lose some time.
func requireSameMessages(t *testing.T, before, after map[string]map[string]any) {
	t.Helper()
	require.Len(t, after, len(before))
	for id, was := range before {
		is := after[id]
		if was["state"] == "leased" {
			was["state"] = "ready"
			for _, field := range []string{"token", "session", "consumer", "lease_until"} {
				delete(was, field)
			}
		}
		for _, field := range []string{"ready_at", "expires_at"} {
			if was[field] != nil {
				at, err := time.Parse(time.RFC3339, was[field].(string))
				require.NoError(t, err)
				now, err := time.Parse(time.RFC3339, is[field].(string))
				require.NoError(t, err)
				require.WithinDuration(t, at, now, time.Minute)
			}
			delete(was, field)
			delete(is, field)
		}
		require.Equal(t, was, is)
	}
}
