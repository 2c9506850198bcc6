package raftio

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/cluster/internal/testkit"
)

// A follower that catches up gets its entries outside of a pipeline.
func TestSingleAnswerWaitsForTheLeadersWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b, stop := layers(t)
		defer stop()
		disk := &testkit.DelayedLog{LogStore: raft.NewInmemStore()}
		disk.Delay(time.Second)
		log := NewLog(disk, LogOptions{NeedsFollowers: func() bool { return true }, OnWrite: func(time.Duration) {}})
		req := sampleRequest()
		require.NoError(t, log.StoreLogs(req.Entries[:1]))
		require.ErrorIs(t, disk.GetLog(8, new(raft.Log)), raft.ErrLogNotFound)
		go func() {
			rpc := <-b.Consumer()
			rpc.Respond(&raft.AppendEntriesResponse{Success: true}, nil)
		}()
		require.NoError(t, log.Guard(a).AppendEntries("b", b.LocalAddr(), req, new(raft.AppendEntriesResponse)))
		require.NoError(t, disk.GetLog(8, new(raft.Log)))
	})
}
