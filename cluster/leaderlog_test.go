package cluster

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/cluster/internal/testkit"
)

// withDelayedLogs starts a group, and then sets the times of the writes.
func withDelayedLogs(t *testing.T, n int, leader, followers time.Duration) (*sim, *replicaOf) {
	logs := make([]*testkit.DelayedLog, n)
	s := newSim(t, n, func(i int, o *GroupOptions) {
		logs[i] = &testkit.DelayedLog{LogStore: o.Stores.Log}
		o.Stores.Log = logs[i]
	})
	s.bootstrap()
	l := s.leader()
	s.mustPropose(l, 1)
	synctest.Wait()
	for _, log := range logs {
		log.Delay(followers)
	}
	logs[s.index(l)].Delay(leader)
	return s, l
}

func TestCommitWaitsForTheSlowerOfLeaderAndFollower(t *testing.T) {
	const short, long = 20 * time.Millisecond, 70 * time.Millisecond
	for _, c := range []struct {
		nodes             int
		leader, followers time.Duration
	}{{3, long, short}, {3, short, long}, {2, long, short}, {1, long, 0}} {
		t.Run(fmt.Sprint(c), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, l := withDelayedLogs(t, c.nodes, c.leader, c.followers)
				defer s.close()
				began := time.Now()
				s.mustPropose(l, 2)
				require.Equal(t, long, time.Since(began))
			})
		})
	}
}

func TestFormerLeaderConfirmsOnlyWrittenEntries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, l := withDelayedLogs(t, 3, 100*time.Millisecond, 0)
		defer s.close()
		wait := l.Propose(opening(2), 1)
		synctest.Wait()
		next, index, term := s.others(l)[0], l.raft.LastIndex(), l.raft.CurrentTerm()
		require.Equal(t, index, next.raft.LastIndex(), "the follower has the entry before the leader")
		var resp raft.AppendEntriesResponse
		require.NoError(t, next.trans.AppendEntries("", l.trans.LocalAddr(), &raft.AppendEntriesRequest{
			RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(next.ServerID()), Addr: []byte(next.trans.LocalAddr())},
			Term:      term + 1, PrevLogEntry: index, PrevLogTerm: term,
		}, &resp))
		require.True(t, resp.Success)
		require.NoError(t, l.log.GetLog(index, new(raft.Log)))
		_, _ = wait() // applied or unknown
	})
}
