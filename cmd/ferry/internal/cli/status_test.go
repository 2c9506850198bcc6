//go:build e2e

package cli

import (
	"fmt"
	"regexp"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/health"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
)

// inBothForms runs a test on three nodes with the queue orders, without shards and with the shard billing.
func inBothForms(t *testing.T, test func(t *testing.T, r *shardRig)) {
	t.Parallel()
	for name, setup := range map[string][]string{"without shards": nil, "with shards": {"shard create billing"}} {
		t.Run(name, func(t *testing.T) {
			r := startShardRig(t, 3, nodes.Options{Nodes: 3})
			r.awaitOutput("cluster status", newestVersion)
			r.ok(append(setup, "queue create orders", "publish orders kept")...)
			r.awaitHealthy(3 * len(setup))
			test(t, r)
		})
	}
}

// advised waits until the status of a node advises a command, and returns it without "ferry".
func (r *shardRig) advised(n *nodes.Node, verb string) (command string) {
	r.t.Helper()
	for ctx := r.step(); ; {
		result := r.run("cluster status --timeout 3s --url " + n.URL())
		if m := regexp.MustCompile("`ferry (" + verb + ")`").FindStringSubmatch(result.out); m != nil {
			return m[1]
		}
		require.NoError(r.t, ctx.Err(), "no advice %q:\n%s%s", verb, result.out, result.err)
		time.Sleep(100 * time.Millisecond)
	}
}

func TestStatusAdvisesARecoveryOfMainThatWorks(t *testing.T) {
	inBothForms(t, func(t *testing.T, r *shardRig) {
		left := r.Nodes()[0]
		r.awaitOutput("queue show orders --stale -o json --url "+left.URL(), `"published":1,`)
		r.destroy(r.Nodes()[1:]...)
		command := r.advised(left, "cluster recover[^`]*")
		require.NotRegexp(t, "shard recover|cluster remove|node may fail", r.run("cluster status --timeout 3s").out)
		require.Contains(t, r.ok("explain unknown"), "not known whether the queue exists")
		r.kill(left)
		r.ok(command + " --force --data " + left.Data)
		r.start(left)
		require.Equal(t, "kept\n", r.ok("consume orders --count 1"))
	})
}

func TestStatusShowsAFullDiskAndAdvisesARemovalThatWorks(t *testing.T) {
	inBothForms(t, func(t *testing.T, r *shardRig) {
		first, last := r.Nodes()[0], r.Nodes()[2]
		require.NoError(t, last.Stop(r.step()))
		last.Use(r.Program, []string{"--disk-low", "1000000GiB"})
		require.NoError(t, last.Start())
		r.awaitOutput("cluster status", "problem: node n3 has a full disk")
		r.awaitOutput("shard show main", "disk full")
		r.kill(last)
		r.awaitOutput(r.advised(first, `cluster remove n3-\w+`), "removed")
		r.awaitOutput("cluster status", "has two replicas")
	})
}

func TestEveryNodeAdvisesTheRecoveryOfAShardWithOneCopyLeft(t *testing.T) {
	t.Parallel()
	r, main, billing := startTwoShards(t)
	r.ok("cluster transfer-leader --shard billing "+billing[2].Name, "publish billing.in kept")
	r.destroy(billing[:2]...)
	for _, n := range billing[:2] {
		require.NoError(t, n.Start())
	}
	const command = "shard recover billing"
	for _, n := range []*nodes.Node{main[0], billing[0], billing[2]} {
		require.EventuallyWithT(t, func(c *assert.CollectT) {
			conn, err := client.Dial(t.Context(), n.URL(), client.WithCredentials(r.Credentials()), client.WithFollowLeader(false))
			require.NoError(c, err)
			defer conn.Close()
			status, err := health.Read(t.Context(), conn, false)
			require.NoError(c, err)
			require.Equal(c, n.Name, status.Node)
			require.Zero(c, status.Groups[1].HealthyVoters)
			require.Contains(c, fmt.Sprint(status.Problems()), "`ferry "+command+"`")
		}, time.Minute, 100*time.Millisecond)
	}
	require.Contains(t, r.ok("shard show billing"), "0 of 3 voters healthy: no leader")
	require.Contains(t, r.ok("explain billing.in"), "no_leader")
	r.ok(command + " --force")
	require.Equal(t, "kept\n", r.ok("consume billing.in --count 1"))
}
