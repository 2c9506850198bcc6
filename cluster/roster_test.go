package cluster

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/transport/api"
)

func TestRosterKeepsOnlyTheNewestListOfTheLinkedProcess(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newNodeSim(t, nil)
		defer s.close()
		s.formed("a", "b", "c")
		time.Sleep(time.Second)
		x, b := s.hosts["a"].roster, s.hosts["b"]
		first, next := b.ServerID(), newReplicaID(b.ServerID())
		boot, revision := b.peers.Boot(), x.of("b").Revision
		send := func(q RosterRequest) error { _, err := x.onRoster(t.Context(), "b", q); return err }

		require.ErrorIs(t, send(RosterRequest{Boot: boot, Revision: revision + 1, Wiped: []string{s.hosts["c"].ServerID()}}), api.CodeInvalid)
		require.NoError(t, send(RosterRequest{Boot: boot + 1, Revision: revision + 1, Running: []string{next}}))
		require.NoError(t, send(RosterRequest{Boot: boot, Revision: revision, Running: []string{next}}))
		require.True(t, x.connected(raftID(first)))
		require.False(t, x.connected(raftID(next)))

		require.NoError(t, send(RosterRequest{Boot: boot, Revision: revision + 1, Running: []string{next}}))
		require.False(t, x.connected(raftID(first)))
		require.True(t, x.connected(raftID(next)))
		require.False(t, x.wiped(raftID(first)), "only a server that is named counts as wiped")

		x.forget("b") // as before its list has arrived
		require.True(t, x.connected(raftID(first)))
	})
}
