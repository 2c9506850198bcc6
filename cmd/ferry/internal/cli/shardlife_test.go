//go:build e2e

package cli

import (
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
)

// A cluster lives under load, with the commands of the manual: one node, three, five, a split into
// three shards, nine nodes, a lost zone, and three nodes again. Every confirmed message arrives.
func TestLifeOfACluster(t *testing.T) {
	inZones := func(i int) []string { return []string{"--zone", []string{"a", "b", "c"}[i%3]} }
	working, waiting := []string{"orders", "billing.in", "web.in"}, []string{"later", "billing.later", "web.later"}
	old := startShardRig(t, 1, nodes.Options{Nodes: 5, ArgsOf: inZones})
	old.awaitOutput("cluster status", newestVersion)
	for i := range working { // the backlog of the paused queues goes through every step
		old.ok("queue create "+working[i], "queue create "+waiting[i], "queue pause "+waiting[i])
	}
	load := old.startLoad(append(working, waiting...)...)
	load.continues()
	old.start(old.Nodes()[1:3]...)
	old.awaitOutput("cluster status", "3 of 3 voters healthy")
	load.continues()
	old.start(old.Nodes()[3:]...)
	old.awaitOutput("cluster status", "5 of 5 voters healthy")
	load.continues()

	t.Log("a split into three shards")
	load.stop()
	for _, queue := range working {
		old.awaitOutput("queue show -o json "+queue, `"ready":0,`)
		old.awaitOutput("queue show -o json "+queue, `"leased":0,`)
	}
	load.disconnect()
	whole, split := filepath.Join(t.TempDir(), "all.ferry"), filepath.Join(t.TempDir(), "new.ferry")
	old.ok("backup create "+whole, "backup split "+whole+" "+split+" --shard billing=billing.> --shard web=web.>")
	old.kill(old.Nodes()...)
	r := startShardRig(t, 5, nodes.Options{Nodes: 9, ArgsOf: inZones})
	r.awaitOutput("cluster status", newestVersion)
	r.ok("backup restore " + split + " --access")
	load.start(r)
	r.awaitHealthy(5)
	load.continues()

	t.Log("nine nodes")
	r.start(r.Nodes()[5:]...)
	r.awaitHealthy(9)
	r.ok("cluster rebalance")
	r.awaitHealthy(9)
	require.Subset(t, slices.Concat(r.nodesOf("main"), r.nodesOf("billing"), r.nodesOf("web")), r.Nodes(), "every node has a replica")
	load.continues()

	t.Log("a lost zone")
	r.destroy(r.Node("n1"), r.Node("n4"), r.Node("n7"))
	load.continues()
	load.continues() // the first confirm may have been under way
	r.ok("cluster remove n1", "cluster remove n4", "cluster remove n7")
	r.awaitHealthy(6)
	load.continues()

	t.Log("three nodes")
	r.ok("cluster drain n9", "cluster remove n9")
	r.fails(ExitRefused, "ferry shard update main --replicas 3", "cluster drain n8")
	r.ok("shard update main --replicas 3", "cluster drain n8", "cluster remove n8", "cluster drain n6", "cluster remove n6")
	r.awaitHealthy(3)
	load.continues()
	for _, queue := range waiting {
		require.Contains(t, r.ok("queue show -o json "+queue), `"acked":0,`)
		r.ok("queue resume " + queue)
	}
	load.finish()
	t.Logf("confirmed and delivered: %v", load.confirmed)
}
