package cluster

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func (h *host) tolerance() int { return h.Status().Groups[0].FailureTolerance() }

// After a disk was replaced, the node becomes a voter again without a command. Then
// another node may fail, and the old disk cannot be used again.
func TestReplacedDiskGetsTheVote(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newNodeSim(t, nil)
		defer s.close()
		s.formed("a", "b", "c")
		eventually(t, "one node may fail", func() bool { return s.leader().tolerance() == 1 })
		h := s.hosts["c"]
		old := *h
		before := h.ServerID()
		began := time.Now()
		s.replaceDisk(h)
		eventually(t, "it has caught up", h.Ready)
		time.Sleep(silentMax/2 - time.Since(began))
		l := s.leader()
		if isVoter(l.Node, h.ServerID()) || !isVoter(l.Node, before) {
			t.Error("replaced too early")
		}
		if got := l.tolerance(); got != 0 {
			t.Errorf("with a dead voter, %d more nodes may fail", got)
		}
		time.Sleep(silentMax / 2)
		eventually(t, "the vote", func() bool { return isVoter(s.leader().Node, h.ServerID()) })
		if took := time.Since(began); took > silentMax+10*time.Second {
			t.Errorf("it took %v", took)
		}
		if got := s.leader().Group(0).servers(); len(got) != 3 {
			t.Errorf("servers %v", got)
		}
		eventually(t, "one node may fail again", func() bool { return s.leader().tolerance() == 1 })
		s.stop(s.hosts["a"])
		eventually(t, "writes go on", func() bool { _, err := propose(s.leader().Group(0), 1); return err == nil })
		s.start(s.hosts["a"])

		returned := &host{name: "c", at: "old", meta: old.meta, log: old.log, snaps: old.snaps}
		s.hosts["old c"] = returned
		s.start(returned)
		<-returned.Done()
		if !errors.Is(returned.Err(), ErrRemoved) {
			t.Errorf("the old disk: %v", returned.Err())
		}
		if h.Err() != nil || !isVoter(s.leader().Node, h.ServerID()) {
			t.Errorf("the new disk: %v", h.Err())
		}
	})
}

// The waiting time of a minute starts again with each leader, because a new leader
// does not know when a server last responded.
func TestNewLeaderWaitsItsOwnMinute(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	synctest.Test(t, func(t *testing.T) {
		s := newNodeSim(t, nil)
		defer s.close()
		s.formed("a", "b", "c")
		h := s.hosts["c"]
		before := h.ServerID()
		s.replaceDisk(h)
		eventually(t, "it has caught up", h.Ready)
		for range 4 {
			time.Sleep(silentMax / 2)
			if err := s.leader().Group(0).transferLeadership(t.Context(), nil); err != nil {
				t.Fatal(err)
			}
			if !isVoter(s.leader().Node, before) {
				t.Fatal("replaced by a leader that has not waited")
			}
		}
		time.Sleep(silentMax)
		eventually(t, "the vote", func() bool { return isVoter(s.leader().Node, h.ServerID()) })
	})
}

// promptly is the time in which a wiped replica with little data must vote again.
const promptly = 8 * time.Second

var errWipe = fmt.Errorf("%w: test", ErrRebuild)

// rebuildNode wipes a node that has only group 0, and starts it again.
func (s *nodeSim) rebuildNode(h *host) {
	s.t.Helper()
	h.Group(0).rebuild(errWipe)
	<-h.Done()
	require.ErrorIs(s.t, h.Err(), ErrRebuild)
	s.restart(h)
}

// awaitVote waits until the replica of a host is one of three servers that all vote. On the way, the group
// must never have more voters.
func (s *nodeSim) awaitVote(h *host, group uint32) {
	s.t.Helper()
	began := time.Now()
	eventually(s.t, "the vote", func() bool {
		l, own := s.leaderOf(group).Group(group), h.Group(group)
		require.LessOrEqual(s.t, len(l.otherVoters()), 2, "it votes beside its old server")
		return h.NotReady(group) == nil && own.roleOf(own.ServerID()) == voter && len(l.servers()) == 3 && len(l.otherVoters()) == 2
	})
	require.Less(s.t, time.Since(began), promptly)
}

// A rebuilt node joins under a new server ID and names its old one, so no leader waits for that. Its
// identity stays one that older releases can read.
func TestRebuildUnderANewServerID(t *testing.T) {
	for name, meanwhile := range map[string]func(s *nodeSim, h *host){
		"nothing else happens": func(*nodeSim, *host) {},
		"the leader changes": func(s *nodeSim, _ *host) {
			require.NoError(s.t, s.leader().Group(0).transferLeadership(s.t.Context(), nil))
		},
		"the node restarts":         func(s *nodeSim, h *host) { s.restart(h) },
		"all nodes restart":         func(s *nodeSim, _ *host) { s.allDown(time.Second); s.leader() },
		"the node is rebuilt again": func(s *nodeSim, h *host) { s.rebuildNode(h) },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newNodeSim(t, nil)
				defer s.close()
				l := s.formed("a", "b", "c")
				_, err := propose(l.Group(0), 1)
				require.NoError(t, err)
				h := s.others(l)[0]
				old := h.ServerID()
				s.rebuildNode(h)
				require.Equal(t, 1, h.wiped)
				eventually(t, "it has caught up", func() bool { return h.Ready() && sessions(h.Group(0)) == 1 })
				meanwhile(s, h)
				s.awaitVote(h, 0)
				require.NotEqual(t, old, h.ServerID())
				require.Equal(t, h.ServerID(), h.Group(0).ServerID())
				require.Nil(t, h.id.get().Replicas)
			})
		})
	}
}
