//go:build linux && upgrade && e2e

package jepsen

import (
	"bytes"
	"fmt"
	"maps"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes/nodestest"
	"github.com/ferrymq/ferrymq/transport/api"
)

const upgradeMax = 8 * time.Minute

// fleet starts each node with its own edition of the program.
type fleet struct {
	released string // the program
	version  int    // its newest machine version
	mu       sync.Mutex
	runs     map[string]edition // by node
}

type edition int

const (
	theRelease edition = iota
	thisHeld           // this build, which holds the cluster at the machine version of the release, and compresses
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
	case theRelease:
		binary = f.released
	case thisHeld:
		args = append(args[:len(args):len(args)], "--machine-version", fmt.Sprint(f.version), "--compress")
	}
	return nodes.StartProcess(name, binary, args, log)
}

// rollout is a cluster under load whose programs are replaced one node at a time.
type rollout struct {
	*traffic
	fleet   *fleet
	servers map[string]string // server ID of each node; a rebuilt node gets a new one

	breakers *openBreakers
}

// replaceAll replaces the program of one node after the other.
func (u *rollout) replaceAll(e edition) {
	u.t.Helper()
	for _, n := range u.cluster.Nodes() {
		u.replace(n, e)
	}
}

// replace replaces the program of a node, and makes the node leader afterwards.
func (u *rollout) replace(n *nodes.Node, e edition) {
	u.t.Helper()
	u.awaitConfirmed(200)
	healed := u.hurt("replaced", n, u.leader() == n)
	require.NoError(u.t, n.Stop(u.ctx))
	u.fleet.set(n.Name, e)
	u.restart(n)
	u.await(func() bool {
		if u.leader() == n {
			return true
		}
		if err := u.admin.TransferShardLeader(u.ctx, api.MainShard, n.Name); err != nil {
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
	u.publishLikePages()
	u.breakers.requireWaiting()
}

func (u *rollout) serverIDs() map[string]string {
	_, g := u.cluster.AwaitLeader(u.t, u.admin)
	ids := map[string]string{}
	for _, m := range g.Members {
		ids[m.Node] = m.ServerID
	}
	return ids
}

func (u *rollout) awaitGroup(what string, met func(client.GroupInfo) bool) {
	u.t.Helper()
	u.await(func() bool {
		_, g := u.cluster.AwaitLeader(u.t, u.admin)
		return met(g)
	}, what)
}

// Under load, a cluster of the last release is upgraded, downgraded while its machine version is
// held, and upgraded again. No message is lost, no node fails, and no replica is rebuilt.
// The first upgrade also switches compression on.
// After the version is raised, the cluster refuses a node of the release.
// Open circuit breakers keep their messages, and deliver them afterwards.
func TestRollingUpgrade(t *testing.T) {
	version := nodestest.LastReleasedVersion(t)
	f := &fleet{released: nodestest.Release(t, version), version: version, runs: map[string]edition{}}
	s := startFor(t, nodes.Options{Start: f.start, Addresses: nodes.LoopbackWithAMQP}, upgradeMax)
	u := &rollout{traffic: s.traffic(300), fleet: f}
	u.servers = maps.Clone(u.serverIDs())
	u.awaitGroup("the machine version of the release", func(g client.GroupInfo) bool { return g.MachineVersion == version })
	u.breakers = s.openBreakers()

	u.replaceAll(thisHeld)
	u.awaitGroup("why the version is held", func(g client.GroupInfo) bool {
		return g.MachineVersion == version && strings.Contains(g.VersionNote, fmt.Sprint("was started with --machine-version ", version))
	})
	for _, n := range u.cluster.Nodes() {
		u.await(func() bool {
			log, err := os.ReadFile(n.Log)
			return err == nil && bytes.Contains(log, []byte("compressed=true"))
		}, "a compressed link of "+n.Name)
	}
	u.replaceAll(theRelease)
	all := u.cluster.Nodes()
	for i, n := range all {
		if i == len(all)-1 {
			u.breakers.failUntilOpen() // old and new nodes must agree on its failed probes
		}
		u.replace(n, thisBuild)
	}
	u.awaitGroup("the newest machine version", func(g client.GroupInfo) bool {
		return g.MachineVersion == int(command.VersionCurrent) && g.VersionNote == ""
	})
	u.publishLikePages()
	u.breakers.requireWaiting()
	u.breakers.finish()

	late := u.follower()
	healed := u.hurt("replaced", late, false)
	require.NoError(t, late.Stop(u.ctx))
	f.set(late.Name, theRelease)
	require.NoError(t, late.Start())
	u.awaitGroup("the name of the refused node", func(g client.GroupInfo) bool {
		return strings.Contains(g.VersionNote, "node "+late.Name+" runs build") || !late.Running()
	})
	u.awaitConfirmed(500)
	if late.Running() {
		require.NoError(t, late.Kill())
	} else { // it has written a snapshot since the raise, which the release refuses
		require.Regexp(t, `read snapshot .*newer machine version`, late.Tail())
	}
	f.set(late.Name, thisBuild)
	u.restart(late)
	healed()
	require.Equal(t, u.servers, u.serverIDs(), "a replica was rebuilt")
	u.finish(3000)
}
