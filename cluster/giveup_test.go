package cluster

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"
)

// makeStuck simulates replicas that refuse the requests of their leader. Each call of
// again simulates another request.
func makeStuck(t *testing.T, l *host, hosts ...*host) (again func()) {
	t.Helper()
	eventually(t, "all is applied", func() bool {
		for _, h := range hosts {
			if h.Group(0).fsm.applied.get() != l.Group(0).raft.LastIndex() {
				return false
			}
		}
		return true
	})
	for _, h := range hosts { // all before the first can ask to be rebuilt
		h.Group(0).fsm.cannotFollow.Store(true)
	}
	again = func() {
		for _, h := range hosts {
			h.Group(0).reportStuck(fmt.Errorf("%w: test", ErrRebuild))
		}
	}
	again()
	return again
}

// awaitRebuild waits until the node of a stuck replica stops, because the replica must be
// rebuilt.
func awaitRebuild(t *testing.T, h *host, again func()) {
	t.Helper()
	eventually(t, "the node stops to be rebuilt", func() bool { again(); return h.Err() != nil })
	if !errors.Is(h.Err(), ErrRebuild) {
		t.Error(h.Err())
	}
}

func TestStuckReplicaIsRebuilt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newNodeSim(t, nil)
		defer s.close()
		l := s.formed("a", "b", "c")
		h := s.others(l)[0]
		awaitRebuild(t, h, makeStuck(t, l, h))
	})
}

// bothStuck makes both followers stuck, and checks that the leader refuses to have
// either rebuilt for a minute. When it returns, no request of theirs is in progress.
func bothStuck(t *testing.T, s *nodeSim, l *host) (both []*host) {
	t.Helper()
	both = s.others(l)
	again := makeStuck(t, l, both...)
	for range 60 {
		time.Sleep(time.Second)
		for _, h := range both {
			if h.Err() != nil {
				t.Fatalf("%s stops to be rebuilt: %v", h.name, h.Err())
			}
		}
		again()
	}
	time.Sleep(2*defaultMembershipEvery + requestTimeout)
	return both
}

// Both followers cannot follow the leader. If both were rebuilt, the leader would
// have one of three votes, and no server could join.
func TestStuckReplicasKeepTheMajority(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newNodeSim(t, nil)
		defer s.close()
		l := s.formed("a", "b", "c")
		both := bothStuck(t, s, l)
		// Followers that apply an entry can follow again, so no replica is rebuilt.
		if _, err := propose(l.Group(0), 1); err != nil {
			t.Fatal(err)
		}
		eventually(t, "they follow", func() bool {
			return !both[0].Group(0).fsm.cannotFollow.Load() && !both[1].Group(0).fsm.cannotFollow.Load()
		})
		awaitRebuild(t, both[0], makeStuck(t, l, both[0]))
		if both[1].Err() != nil {
			t.Error(both[1].Err())
		}
	})
}

// Both followers can follow again, and one of them applies an entry first. The
// leader then has a majority without the other follower. But that follower no longer
// refuses requests, so it must not be rebuilt.
func TestReplicaThatFollowsAgainIsNotRebuilt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newNodeSim(t, nil)
		defer s.close()
		l := s.formed("a", "b", "c")
		both := bothStuck(t, s, l)
		both[0].Group(0).fsm.cannotFollow.Store(false)
		time.Sleep(time.Minute)
		if both[1].Err() != nil {
			t.Fatalf("%s stops to be rebuilt: %v", both[1].name, both[1].Err())
		}
		awaitRebuild(t, both[1], makeStuck(t, l, both[1])) // now it does refuse them again
		if both[0].Err() != nil {
			t.Error(both[0].Err())
		}
	})
}
