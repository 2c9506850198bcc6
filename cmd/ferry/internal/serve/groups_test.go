package serve

import (
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/cluster"
	"github.com/ferrymq/ferrymq/cmd/ferry/internal/config"
)

// A group without a leader leaves the node ready, but not as a voter. The node opens all its groups again
// at the next start.
func TestNodeWithTwoGroups(t *testing.T) {
	t.Parallel()
	c := consoleConfig(t, config.ConsoleRead)
	run := func(f func(s *Supervisor)) {
		s, err := Supervise(c, NewLogger(c, io.Discard), "test")
		require.NoError(t, err)
		defer func() {
			s.Stop()
			require.NoError(t, s.Wait())
		}()
		f(s)
	}
	await := func(met func() bool) { require.Eventually(t, met, time.Minute, 10*time.Millisecond) }
	var server string
	run(func(s *Supervisor) {
		n := s.node.cluster
		await(func() bool { return s.Ready(true) == nil && n.Group(0).MachineVersion().AllowsShards() })
		g, err := n.AddReplica(7)
		require.NoError(t, err)
		require.NoError(t, s.Ready(false))
		require.ErrorIs(t, s.Ready(true), cluster.ErrNotMember)
		server = g.ServerID()
		require.NoError(t, g.Bootstrap([]cluster.Server{{Node: c.Node, ServerID: server, PeerAddr: c.Advertise}}))
		await(func() bool { return s.Ready(true) == nil && g.MachineVersion().AllowsShards() })
	})
	run(func(s *Supervisor) {
		await(func() bool { return s.Ready(true) == nil })
		require.Equal(t, server, s.node.cluster.Group(7).ServerID())
		require.DirExists(t, GroupDir(c.Data, 7))
	})
	_, err := OpenSurvivor(t.Context(), c.Data)
	require.ErrorContains(t, err, "only group 0 could be recovered")
}
