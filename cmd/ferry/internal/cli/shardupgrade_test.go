//go:build e2e && upgrade

package cli

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	machine "github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes/nodestest"
)

// releasedProgram returns the program of the last release.
func releasedProgram(t *testing.T) string {
	return nodestest.Release(t, nodestest.LastReleasedVersion(t))
}

// A cluster of the last release goes to this build, back, and forth again under load. Its features
// work under old and new leaders, no replica is rebuilt, and every shard gets the newest version.
func TestShardsOfTheLastReleaseAreUpgraded(t *testing.T) {
	t.Parallel()
	const version = machine.VersionServed
	old := releasedProgram(t)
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
		r.ok(`policy set short ^jobs {"max-length":5} --operator`, "policy delete short --operator")
		large := strings.Repeat("x", 2<<20)
		_, err := r.admin.Publish(r.step(), "failed", client.Message{Body: []byte(large)})
		require.NoError(t, err)
		require.True(t, r.ok("consume failed --count 1 --idle 1m") == large+"\n", "the large message")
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
