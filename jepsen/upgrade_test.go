//go:build linux && upgrade

package jepsen

import (
	"maps"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/nodes"
)

const upgradeMax = 8 * time.Minute

// releasedBinary returns the program of the last release, which make test-upgrade
// builds.
func releasedBinary(t *testing.T) string {
	t.Helper()
	path := os.Getenv("FERRY_RELEASED")
	require.NotEmpty(t, path, "FERRY_RELEASED does not name the program of the last release; use make test-upgrade")
	return path
}

// fleet starts each node with its own edition of the program.
type fleet struct {
	released string
	mu       sync.Mutex
	runs     map[string]edition // by node
}

type edition int

const (
	lastRelease edition = iota
	thisHeld            // this build, which holds the cluster at machine version 1
	thisBuild
)

func (f *fleet) set(node string, e edition) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.runs[node] = e
}

func (f *fleet) start(name, binary string, args []string, log string) (*nodes.Process, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	switch f.runs[name] {
	case lastRelease:
		binary = f.released
	case thisHeld:
		args = append(args[:len(args):len(args)], "--machine-version", "1")
	}
	return nodes.StartProcess(name, binary, args, log)
}

// rollout is a cluster under load whose programs are replaced one node at a time.
type rollout struct {
	*traffic
	fleet   *fleet
	servers map[string]string // server ID of each node; a rebuilt node gets a new one
}

// replaceAll replaces the program of one node after the other, and makes each node
// leader afterwards.
func (u *rollout) replaceAll(e edition) {
	u.t.Helper()
	for _, n := range u.cluster.Nodes() {
		u.awaitConfirmed(200)
		healed := u.hurt("replaced", n, u.leader() == n)
		require.NoError(u.t, n.Stop(u.ctx))
		u.fleet.set(n.Name, e)
		u.restart(n)
		u.await(func() bool {
			if u.leader() == n {
				return true
			}
			if err := u.admin.TransferLeader(u.ctx, n.Name); err != nil {
				u.t.Logf("leadership to %s: %v", n.Name, err)
			}
			return false
		}, "leadership of "+n.Name)
		u.awaitFresh()
		healed()
		require.Equal(u.t, u.servers, u.serverIDs(), "a replica was rebuilt")
		for _, other := range u.cluster.Nodes() {
			require.True(u.t, other.Running(), "%s ended: %s", other.Name, other.Tail())
		}
	}
}

func (u *rollout) serverIDs() map[string]string {
	_, g := u.leading()
	ids := map[string]string{}
	for _, m := range g.Members {
		ids[m.Node] = m.ServerID
	}
	return ids
}

func (u *rollout) awaitGroup(what string, met func(client.GroupInfo) bool) {
	u.t.Helper()
	u.await(func() bool {
		_, g := u.leading()
		return met(g)
	}, what)
}

// Under load, a cluster of the last release is upgraded, downgraded while its
// machine version is held, and upgraded again. No message is lost, no node fails,
// and no replica is rebuilt. After the version is raised, the cluster refuses a node
// of the last release.
func TestRollingUpgrade(t *testing.T) {
	f := &fleet{released: releasedBinary(t), runs: map[string]edition{}}
	s := startFor(t, nodes.Options{Start: f.start}, upgradeMax)
	u := &rollout{traffic: s.traffic(300), fleet: f}
	u.servers = maps.Clone(u.serverIDs())

	u.replaceAll(thisHeld)
	u.awaitGroup("why the version is held", func(g client.GroupInfo) bool {
		return g.MachineVersion == 1 && strings.Contains(g.VersionNote, "was started with --machine-version 1")
	})
	u.replaceAll(lastRelease)
	u.replaceAll(thisBuild)
	u.awaitGroup("the newest machine version", func(g client.GroupInfo) bool {
		return g.MachineVersion == int(command.VersionCurrent) && g.VersionNote == ""
	})

	late := u.follower()
	healed := u.hurt("replaced", late, false)
	require.NoError(t, late.Stop(u.ctx))
	f.set(late.Name, lastRelease)
	require.NoError(t, late.Start())
	u.awaitGroup("the name of the refused node", func(g client.GroupInfo) bool {
		return strings.Contains(g.VersionNote, "node "+late.Name+" runs build")
	})
	u.awaitConfirmed(500)
	require.True(t, late.Running(), "%s ended: %s", late.Name, late.Tail())
	require.NoError(t, late.Kill())
	f.set(late.Name, thisBuild)
	u.restart(late)
	healed()
	require.Equal(t, u.servers, u.serverIDs(), "a replica was rebuilt")
	u.finish(3000)
}
