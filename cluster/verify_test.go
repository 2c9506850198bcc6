package cluster

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/cluster/internal/testkit"
)

// Raft's VerifyLeader counts every answer that it gets during the call, also one from long ago that
// has waited for the leader's write.
func TestHeldAnswersDoNotConfirmADeposedLeader(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	reads := 0
	for range 60 {
		synctest.Test(t, func(t *testing.T) {
			logs := map[string]*testkit.DelayedLog{}
			s := newNodeSim(t, func(name string, o *NodeOptions) {
				open := o.OpenStores
				o.OpenStores = func(q StoreRequest, fatal func(error)) (GroupStores, error) {
					st, err := open(q, fatal)
					logs[name] = &testkit.DelayedLog{LogStore: st.Log}
					st.Log = logs[name]
					return st, err
				}
			})
			defer s.close()
			h := s.formed("a", "b", "c")
			time.Sleep(3 * time.Second)
			old := h.Group(0)
			logs[h.name].Delay(900 * time.Millisecond)
			first := old.Propose(opening(2), 1)
			time.Sleep(10 * time.Millisecond)
			second := old.Propose(opening(3), 1)
			time.Sleep(10 * time.Millisecond) // the followers have answered both
			go func() { _, _ = first(); _, _ = second() }()
			for _, x := range s.others(h) {
				s.network.Cut(h.name, x.name)
			}
			for ; old.raft.State() == raft.Leader; time.Sleep(5 * time.Millisecond) {
				for _, x := range s.others(h) {
					if _, err := propose(x.Group(0), 4); err == nil {
						reads++
						require.Error(t, old.Verify(t.Context()), "the next leader has confirmed an entry")
						return
					}
				}
			}
		})
	}
	require.NotZero(t, reads, "there never were two leaders")
}

// Raft's VerifyLeader also counts the answers of servers without a vote.
func TestNonVoterDoesNotConfirmALeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSim(t, 4, nil)
		defer s.close()
		s.bootstrap()
		l := s.leader()
		others := s.others(l)
		require.NoError(t, l.raft.DemoteVoter(raftID(others[0].ServerID()), 0, 0).Error())
		require.NoError(t, l.Verify(t.Context()))
		s.isolate(s.index(others[1]))
		require.NoError(t, l.Verify(t.Context()))
		s.isolate(s.index(others[2]))
		require.Error(t, l.Verify(t.Context()))
	})
}
