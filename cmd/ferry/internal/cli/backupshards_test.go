//go:build e2e

package cli

import (
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/view"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
)

// A backup of four nodes with several shards and a memory queue is made under load, and restored on one
// node: first everything, then some queues once more.
func TestBackupOfShards(t *testing.T) {
	t.Parallel()
	r := startShardRig(t, 3, nodes.Options{Nodes: 4})
	r.ok("shard create billing invoices", "shard create web --count 2")
	r.start(r.Nodes()[3]) // has no replica
	filled := []string{"orders", "billing.in", "invoices", "web.a", "web.b"}
	for _, queue := range filled {
		r.ok("queue create "+queue, "publish "+queue+" first", "publish "+queue+" second --header of="+queue)
	}
	r.ok("queue create clicks --durability memory --max-messages 77", "publish clicks lost", "queue create billing.load")
	load := r.startLoad("billing.load")
	load.continues()

	file := filepath.Join(t.TempDir(), "backup")
	r.fails(ExitRefused, `no shard "biling"`, "backup create --without biling "+file)
	r.ok("backup create --without web " + file)
	require.Regexp(t, `Left out: +web-0, web-1`, r.ok("backup show "+file))
	r.ok("backup create --force " + file)
	load.continues()
	load.finish()
	require.Regexp(t, `(?s)memory +memory +\S+ \S+ +no messages.*invoices +2 .* billing`, r.ok("backup show "+file))
	var shown view.Backup
	require.NoError(t, json.Unmarshal([]byte(r.ok("backup show -o json "+file)), &shown))
	require.Len(t, shown.Shards, 5)
	before := map[string][]client.BrowsedMessage{}
	browse := func(conn *client.Conn, queue string) (all []client.BrowsedMessage) {
		for m, err := range conn.BrowseMessages(t.Context(), queue, client.Filter{}) {
			require.NoError(t, err)
			all = append(all, m)
		}
		return all
	}
	for _, queue := range filled {
		before[queue] = browse(r.admin, queue)
	}
	r.kill(r.Nodes()...)

	one := startShardRig(t, 1, nodes.Options{Nodes: 1})
	one.ok("backup restore " + file)
	l, err := one.admin.Shards(t.Context())
	require.NoError(t, err)
	for i, s := range l.Shards {
		require.Equal(t, []any{shown.Shards[i].Name, shown.Shards[i].Group, client.ShardOpen}, []any{s.Name, s.Group, s.State})
	}
	check := func() {
		for _, queue := range filled {
			require.Equal(t, before[queue], browse(one.admin, queue))
		}
		clicks, err := one.admin.Queue(t.Context(), "clicks")
		require.NoError(t, err)
		require.Equal(t, client.DurabilityMemory, clicks.Durability)
		require.EqualValues(t, 77, clicks.Settings.MaxMessages)
		require.Zero(t, clicks.Ready)
	}
	check()
	one.kill(one.Nodes()...)
	one.start(one.Nodes()...)
	check()
	one.fails(ExitRefused, "not empty", "backup restore "+file)

	one.ok("queue delete clicks", "backup restore "+file+" --queues >", "backup restore "+file+" --queues invoices --to clicks")
	for _, queue := range filled {
		require.Len(t, browse(one.admin, queue), 4, queue)
	}
	require.Len(t, browse(one.admin, "clicks"), 2)
	require.NotContains(t, one.ok("queue list"), "restore.")
	require.NotContains(t, one.ok("shard show billing"), "restore.")
}

// A cluster without shards is split, and goes on as one of three nodes with three shards.
func TestSplitBackupIsRestored(t *testing.T) {
	t.Parallel()
	r := startShardRig(t, 1, nodes.Options{Nodes: 1})
	r.ok("queue create stays", "queue create orders --dedup-window 1h --dedup-capacity 10", "queue create billing.in", "queue create web.jobs --unique",
		"publish stays one", "publish orders bad", "consume orders --count 1 --reject wrong", "publish orders one --dedup-id a --group g",
		"publish orders later --delay 1h", "publish web.jobs job --dedup-id j", "cron add daily --every 24h --to billing.in tick",
		"topic create web.news", "topic subscribe web.news web.a", "topic subscribe web.news web.b", "publish web.news --subject s shared",
		"exchange create billing.x --type fanout", "exchange bind billing.x billing.in")
	directory := t.TempDir()
	all, parts := filepath.Join(directory, "all"), filepath.Join(directory, "parts")
	split := "backup split " + all + " " + parts
	r.ok("backup create " + all)
	r.fails(ExitUsage, "at least one new shard", split)
	r.fails(ExitUsage, `"a.\*" is no name`, split+" --shard a=a.*")
	r.fails(ExitUsage, "exists already", "backup split --shard a --force "+all+" "+all)
	r.fails(ExitRefused, `web.a \(shard a\) subscribes to web.news \(shard main\)`, split+" --shard a=web.a")
	require.Regexp(t, `(?s)main +disk +1 +1 .*billing +disk +2 +3 .*web +disk +3 +3 `,
		r.ok(split+" --shard billing=billing.>,orders --shard web"))
	files, err := os.ReadDir(directory)
	require.NoError(t, err)
	require.Len(t, files, 2)
	info, err := os.Stat(parts)
	require.NoError(t, err)
	require.EqualValues(t, 0o600, info.Mode().Perm())

	three := startShardRig(t, 3, nodes.Options{})
	three.ok("backup restore " + parts)
	three.awaitHealthy(3)
	require.Len(t, three.nodesOf("billing"), 3)
	require.Contains(t, three.ok("exchange bindings"), "billing.in")
	three.ok("publish orders one --dedup-id a --group g", "publish orders two --group g", "publish web.jobs repeated --dedup-id j",
		"publish web.news --subject s new", "cron run daily")
	for queue, want := range map[string][]string{
		"stays": {"one"}, "orders": {"one", "later", "two"}, "orders.dlq": {"bad"}, "billing.in": {"tick"},
		"web.jobs": {"job"}, "web.a": {"shared", "new"}, "web.b": {"shared", "new"},
	} {
		var bodies []string
		for m, err := range three.admin.BrowseMessages(t.Context(), queue, client.Filter{}) {
			require.NoError(t, err)
			bodies = append(bodies, string(m.Message.Body))
		}
		require.Equal(t, want, bodies, queue)
	}
	require.Equal(t, "one\ntwo\n", three.ok("consume orders --count 2"))
}

// With the users of the backup, the connection of the command loses its rights before the shards are open.
func TestRestoreOfShardsWithTheirUsers(t *testing.T) {
	t.Parallel()
	r := startShardRig(t, 1, nodes.Options{Nodes: 1, Secure: true})
	file := filepath.Join(t.TempDir(), "backup")
	r.ok("shard create billing", "queue create billing.in", "publish billing.in kept", "backup create "+file)
	other := startShardRig(t, 1, nodes.Options{Nodes: 1, Secure: true})
	env := map[string]string{"FERRY_URL": other.URL(0), "FERRY_CREDENTIALS": other.addUser("stranger", "--admin"), "FERRY_TIMEOUT": patience}
	restored := ferry(t, env, "", "backup", "restore", "--access", file)
	require.Equal(t, ExitOK, restored.code, restored.err)
	require.Contains(t, restored.err, "The shards are starting")
	require.NotContains(t, other.ok("user list"), "stranger")
	require.Contains(t, other.ok("consume billing.in --count 1"), "kept")
}

// The other shards are saved while main has no majority.
func TestBackupWithoutMain(t *testing.T) {
	t.Parallel()
	r := startShardRig(t, 3, nodes.Options{})
	r.ok("shard create lone --replicas 1", "shard create billing", "queue create lone.in", "publish lone.in kept")
	left := r.nodesOf("lone")[0]
	r.kill(slices.DeleteFunc(slices.Clone(r.Nodes()), func(n *nodes.Node) bool { return n == left })...)
	file := filepath.Join(t.TempDir(), "backup")
	r.fails(ExitUnavailable, "shard billing has no leader.*--without billing", "backup create --without main "+file)
	r.ok("backup create --without main,billing " + file)
	require.Regexp(t, `(?s)Left out: +main, billing.*lone.in +1`, r.ok("backup show "+file))
}
