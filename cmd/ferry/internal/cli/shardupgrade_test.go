//go:build e2e && upgrade

package cli

import (
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	machine "github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes/nodestest"
)

// versionWithoutShards is the machine version of 0.2.0, the last release without shards.
const versionWithoutShards = 2

// withReleases runs a test with the program of each release, from the one with a machine version on.
func withReleases(t *testing.T, from int, test func(t *testing.T, program string, version machine.Version)) {
	for version := nodestest.LastReleasedVersion(t); version >= from; version-- {
		t.Run(fmt.Sprint("version ", version), func(t *testing.T) { test(t, nodestest.Release(t, version), machine.Version(version)) })
	}
}

// withOldClients runs a test with the program of each release but the first.
func withOldClients(t *testing.T, test func(t *testing.T, program string)) {
	withReleases(t, versionWithoutShards, func(t *testing.T, program string, _ machine.Version) { test(t, program) })
}

// A cluster of a release with shards goes to this build, back, and forth again under load. Its
// features work under old and new leaders, no replica is rebuilt, and every shard gets the newest version.
func TestShardsOfReleasesAreUpgraded(t *testing.T) {
	t.Parallel()
	withReleases(t, int(machine.VersionShards), upgradeShards)
}

func upgradeShards(t *testing.T, old string, version machine.Version) {
	r := startShardRig(t, 3, nodes.Options{Binary: old})
	r.ok("shard create billing", "queue create orders", "queue create billing.in", "queue create clicks --durability memory",
		"exchange create shop --type topic", "queue create failed", "exchange bind shop failed --key dead.#",
		"queue create billing.reports --unique", "cron add often --every 1s --to billing.reports totals")
	_, err := r.admin.CreateQueueWithOptions(r.step(), "tasks", client.QueueSettings{}, client.QueueOptions{
		MaxReady: new(uint64(1)), DeadLetterRoute: &client.DeadLetterRoute{Exchange: "shop", Key: new("dead.task")},
	})
	require.NoError(t, err)
	r.ok("exchange bind shop tasks --key order.*")
	r.awaitHealthy(3)
	serversAt := func(v machine.Version) (ids []string) {
		for _, g := range awaitVersion(t, v, func() ran { return r.run("cluster status -o json") }).Groups {
			for _, m := range g.Members {
				ids = append(ids, m.ServerID)
			}
		}
		return ids
	}
	servers, load := serversAt(version), r.startLoad("orders", "billing.in", "clicks")
	useFeatures := func() {
		r.ok("exchange publish shop task --key order.paid", "consume tasks --count 1 --idle 1m --reject bad")
		for queue, body := range map[string]string{"failed": "task", "billing.reports": "totals"} {
			taken, err := r.admin.Take(r.step(), queue, client.TakeOptions{Wait: time.Minute})
			require.NoError(t, err)
			require.Len(t, taken, 1, queue)
			require.Equal(t, body, string(taken[0].Body))
			errs, err := r.admin.Settle(r.step(), taken[0].Handle.Ack())
			require.NoError(t, errors.Join(append(errs, err)...))
		}
		if version >= machine.VersionExtras {
			r.ok(`policy set short ^jobs {"max-length":5} --operator`, "policy delete short --operator")
			large := strings.Repeat("x", 2<<20)
			_, err := r.admin.Publish(r.step(), "failed", client.Message{Body: []byte(large)})
			require.NoError(t, err)
			require.True(t, r.ok("consume failed --count 1 --idle 1m") == large+"\n", "the large message")
		}
		load.continues()
	}
	replaceAll := func(binary string, args ...string) {
		for _, n := range r.Nodes() {
			require.NoError(t, n.Stop(r.step()))
			n.Use(binary, args)
			r.start(n)
			r.awaitHealthy(3)
			useFeatures()
			r.ok("cluster transfer-leader " + n.Name)
			useFeatures()
		}
	}
	replaceAll(r.Program, "--machine-version", fmt.Sprint(version))
	require.ElementsMatch(t, servers, serversAt(version))
	replaceAll(old)
	replaceAll(r.Program)
	require.ElementsMatch(t, servers, serversAt(machine.VersionCurrent))
	useFeatures()
	load.finish()
	r.ok("shard create later")
	serversAt(machine.VersionCurrent)
}

// Shards and memory queues are refused while a node is old or the machine version is held, and the way
// back stays open until then.
func TestShardsWaitForTheEndOfAnUpgrade(t *testing.T) {
	t.Parallel()
	old := nodestest.Release(t, versionWithoutShards)
	r := startShardRig(t, 3, nodes.Options{Binary: old})
	all, held := r.Nodes(), []string{"--machine-version", "2"}
	r.ok("queue create orders")
	load := r.startLoad("orders")
	replace := func(n *nodes.Node, binary string, args []string) {
		require.NoError(t, r.Settled(r.step(), r.admin))
		require.NoError(t, n.Stop(r.step()))
		n.Use(binary, args)
		r.start(n)
		require.NoError(t, r.Settled(r.step(), r.admin))
		load.continues()
	}
	refused := func() {
		for i, line := range []string{"shard create billing", "queue create clicks --durability memory", "cluster rebalance"} {
			r.fails(ExitRefused, "unsupported.*version", line+" --url "+all[i].URL())
		}
		r.fails(ExitNotFound, "", "queue show clicks")
	}
	refused()
	replace(all[0], r.Program, held)
	r.ok("cluster transfer-leader n1")
	refused()
	replace(all[1], r.Program, nil)
	replace(all[2], r.Program, nil)
	refused()
	replace(all[2], old, nil)
	replace(all[0], r.Program, nil)
	refused()
	replace(all[2], r.Program, nil)

	r.awaitOutput("cluster status", newestVersion)
	r.ok("shard create billing", "queue create billing.in", "queue create clicks --durability memory", "publish billing.in a", "publish clicks b")
	load.continues()
	load.finish()
}

// A program that knows no shards works in the shard of its user through any node, and is refused by name in others.
func TestShardsServeOldClients(t *testing.T) {
	t.Parallel()
	r, _, _ := startTwoShards(t)
	credentials := r.addUser("legacy", "--publish > --consume > --manage > --look >")
	old := func(n *nodes.Node, line string) (string, int) {
		c := exec.CommandContext(r.step(), nodestest.Release(t, versionWithoutShards), strings.Fields(line)...)
		c.Env = []string{"FERRY_URL=" + n.URL(), "FERRY_CREDENTIALS=" + credentials, "FERRY_TIMEOUT=" + patience}
		out, _ := c.CombinedOutput() // the exit code says how it ended
		return string(out), c.ProcessState.ExitCode()
	}
	check := func(own, foreign, owner string) {
		r.ok("publish " + foreign + " foreign")
		for _, n := range r.Nodes() {
			for _, line := range []string{"publish " + own + " mine", "message browse " + own, "consume " + own + " --count 1 --idle 1m", "queue show " + own, "queue list", "cluster status"} {
				out, code := old(n, line)
				require.Equal(t, ExitOK, code, "%s through %s: %s", line, n.Name, out)
			}
			for _, line := range []string{"publish " + foreign + " x", "consume " + foreign, "message browse " + foreign, "queue create " + foreign + ".new"} {
				out, code := old(n, line)
				require.Equal(t, ExitRefused, code, "%s through %s: %s", line, n.Name, out)
				require.Contains(t, out, owner, line)
			}
		}
		require.Equal(t, "foreign\n", r.ok("consume "+foreign+" --count 1"))
	}
	check("orders", "billing.in", "billing")
	r.ok("shard assign billing --user legacy")
	check("billing.in", "orders", "main")
	r.ok("publish orders new --credentials " + credentials)
}

// A memory queue breaks no nightly backup by such a program. A second disk shard does, and says why.
func TestShardsAndBackupsOfOldClients(t *testing.T) {
	t.Parallel()
	r := startShardRig(t, 3, nodes.Options{})
	file := filepath.Join(t.TempDir(), "backup")
	old := func(line string) (string, int) {
		c := exec.CommandContext(r.step(), nodestest.Release(t, versionWithoutShards), strings.Fields(line)...)
		c.Env = []string{"FERRY_URL=" + r.URL(0), "FERRY_TIMEOUT=" + patience}
		out, _ := c.CombinedOutput() // the exit code says how it ended
		return string(out), c.ProcessState.ExitCode()
	}
	r.ok("queue create orders", "publish orders kept", "queue create clicks --durability memory")
	out, code := old("backup create " + file)
	require.Equal(t, ExitOK, code, out)
	r.ok("shard create billing")
	out, code = old("backup create --force " + file)
	require.Equal(t, ExitRefused, code, out)
	require.Regexp(t, "shard billing.*newer ferry", out)

	r = startShardRig(t, 1, nodes.Options{Nodes: 1})
	r.ok("backup restore "+file, "queue create clicks --durability memory")
	require.Contains(t, r.ok("consume orders --count 1"), "kept")
}
