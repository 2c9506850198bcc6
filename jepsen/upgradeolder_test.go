//go:build linux && upgrade && e2e

package jepsen

import (
	"encoding/json/v2"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/admin/view"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes/nodestest"
)

// A node of this build refuses to run beside a release before the last one, and leaves its data directory usable for
// that release. Such a cluster is upgraded by stopping all nodes. No message is lost, and no replica is rebuilt.
func TestOlderReleasesAreUpgradedAllAtOnce(t *testing.T) {
	for version := 1; version < nodestest.LastReleasedVersion(t); version++ {
		t.Run(fmt.Sprint("version ", version), func(t *testing.T) { upgradeAllAtOnce(t, version) })
	}
}

func upgradeAllAtOnce(t *testing.T, version int) {
	released := nodestest.Release(t, version)
	build, err := ferryBinary()
	require.NoError(t, err)
	c := &olderCluster{stage: &stage{t: t, ctx: nodestest.Step(t), cluster: nodestest.Start(t, nodes.Options{Binary: released})}}
	all := c.cluster.Nodes()
	servers := c.awaitHealthy(version)
	c.cluster.Ferry(t, "", "queue", "create", olderQueue)
	c.publish()

	early := all[0]
	require.NoError(t, early.Stop(c.ctx))
	early.Use(build, nil)
	require.NoError(t, early.Start())
	for _, other := range all[1:] {
		c.awaitRefusal(build, early, other)
	}
	c.publish()
	require.True(t, early.Running(), "%s ended: %s", early.Name, early.Tail())

	require.NoError(t, early.Stop(c.ctx))
	early.Use(released, nil)
	nodestest.StartNodes(t, early)
	require.Equal(t, servers, c.awaitHealthy(version), "a replica was rebuilt")
	// Now the majority needs the node that went back, and the logs become unequal.
	require.NoError(t, all[2].Stop(c.ctx))
	c.publish()

	require.NoError(t, c.cluster.Stop(c.ctx))
	for _, n := range all {
		n.Use(build, nil)
	}
	c.cluster.Program = build
	nodestest.StartNodes(t, all...)
	require.Equal(t, servers, c.awaitHealthy(int(command.VersionCurrent)), "a replica was rebuilt")
	c.publish()
	c.sameEverywhere()
	require.Equal(t, c.confirmed, strings.Fields(c.cluster.Ferry(t, "", "consume", olderQueue, "--idle", "1m", "--count", fmt.Sprint(len(c.confirmed)))))
	q, err := c.cluster.Dial(t).Queue(c.ctx, olderQueue)
	require.NoError(t, err)
	require.Zero(t, left(q), "a message was stored twice")
}

const olderQueue = "orders"

// olderCluster is used through the commands of the program that it runs, because the client of this build refuses an
// older release. Its stage has no admin.
type olderCluster struct {
	*stage
	confirmed []string // bodies, in their order
}

// publish publishes 100 messages, which must be confirmed.
func (c *olderCluster) publish() {
	c.t.Helper()
	var bodies []string
	for n := range 100 {
		bodies = append(bodies, fmt.Sprint("order-", len(c.confirmed)+n))
	}
	file := filepath.Join(c.t.TempDir(), "bodies")
	require.NoError(c.t, os.WriteFile(file, []byte(strings.Join(bodies, "\n")+"\n"), 0o600))
	c.cluster.Ferry(c.t, "", "publish", olderQueue, "--lines", "--file", file)
	c.confirmed = append(c.confirmed, bodies...)
}

// status returns what a program prints for `ferry cluster status`.
func (c *olderCluster) status(program string, flags ...string) (status view.Cluster) {
	c.t.Helper()
	asked := nodestest.Cluster{Cluster: c.cluster.Cluster, Program: program}
	out := asked.Ferry(c.t, "", append([]string{"cluster", "status", "-o", "json"}, flags...)...)
	require.NoError(c.t, json.Unmarshal([]byte(out), &status))
	return status
}

// awaitHealthy waits until the cluster has a machine version and all nodes are healthy voters. It returns their server IDs.
func (c *olderCluster) awaitHealthy(version int) (servers []string) {
	c.t.Helper()
	c.await(func() bool {
		g := c.status(c.cluster.Program).Groups[0]
		servers = nil
		for _, m := range g.Members {
			if m.Healthy && m.Voter {
				servers = append(servers, m.ServerID)
			}
		}
		return len(servers) == len(c.cluster.Nodes()) && max(1, g.MachineVersion) == version // the first release names none
	}, fmt.Sprint("healthy voters at machine version ", version))
	return slices.Sorted(slices.Values(servers))
}

// awaitRefusal waits until the log and the status of a node of this build name an older node as too old.
func (c *olderCluster) awaitRefusal(build string, n, older *nodes.Node) {
	c.t.Helper()
	c.await(func() bool {
		log, err := os.ReadFile(n.Log)
		require.NoError(c.t, err)
		return slices.ContainsFunc(strings.Split(string(log), "\n"), func(line string) bool {
			return strings.Contains(line, "node "+older.Name+" runs build") && strings.Contains(line, "too old to run beside node "+n.Name)
		})
	}, "the refusal of "+older.Name+" in the log")
	c.await(func() bool {
		return slices.ContainsFunc(c.status(build, "--stale", "--url", n.URL()).Problems, func(p view.Problem) bool {
			return p.Kind == "too_old" && p.Node == older.Name
		})
	}, "the refusal of "+older.Name+" in the status")
}
