package raftio

import (
	"bytes"
	"context"
	"net"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/cluster/internal/testkit"
)

// copyingLog shares no data with its callers, like a disk. It counts its reads.
type copyingLog struct {
	raft.LogStore
	reads int
}

func (l *copyingLog) StoreLogs(entries []*raft.Log) (err error) {
	for i := 0; i < len(entries) && err == nil; i++ {
		e := *entries[i]
		e.Data = bytes.Clone(e.Data)
		err = l.StoreLog(&e)
	}
	return err
}

func (l *copyingLog) GetLog(index uint64, out *raft.Log) error {
	l.reads++
	return l.LogStore.GetLog(index, out)
}

const fiveMiB = 5 << 20

func entryOf(index, term uint64, size int) *raft.Log {
	return &raft.Log{Index: index, Term: term, Data: bytes.Repeat([]byte{byte(index)}, size), Extensions: Fence(term)}
}

// logOf returns a log with entries from index 2 on, and raft's request for all of them.
func logOf(t *testing.T, sizes ...int) (*Log, *copyingLog, *raft.AppendEntriesRequest) {
	disk := &copyingLog{LogStore: raft.NewInmemStore()}
	log := NewLog(disk, LogOptions{NeedsFollowers: func() bool { return false }, OnWrite: func(time.Duration) {}})
	req := &raft.AppendEntriesRequest{Term: 1, PrevLogEntry: 1, PrevLogTerm: 1}
	for i, size := range sizes {
		require.NoError(t, log.StoreLog(entryOf(uint64(i+2), 1, size)))
		req.Entries = append(req.Entries, new(raft.Log))
		require.NoError(t, log.GetLog(uint64(i+2), req.Entries[i]))
	}
	runtime.GC()
	return log, disk, req
}

func TestLargeEntryIsReadOnlyWhenItIsNeeded(t *testing.T) {
	log, disk, req := logOf(t, fiveMiB, 10, fiveMiB)
	require.Zero(t, disk.reads)
	whole, err := log.Load(req.Entries[2])
	require.NoError(t, err)
	require.Equal(t, entryOf(4, 1, fiveMiB), whole)
	require.Equal(t, 1, disk.reads, "neither raft nor the cache has kept it")
	require.Equal(t, []uint64{4, 2, 0}, []uint64{log.LargeBeyond(0), log.LargeBeyond(fiveMiB), log.LargeBeyond(2 * fiveMiB)})

	proposed := entryOf(4, 2, fiveMiB)
	require.NoError(t, log.DeleteRange(4, 4))
	require.NoError(t, log.StoreLog(proposed))
	_, err = log.Load(req.Entries[2])
	require.ErrorContains(t, err, "replaced")
	require.NoError(t, log.GetLog(4, req.Entries[2]))
	whole, err = log.Load(req.Entries[2])
	require.NoError(t, err)
	require.Same(t, &proposed.Data[0], &whole.Data[0])

	require.NoError(t, log.Uncached().DeleteRange(2, 2))
	_, err = log.Load(req.Entries[0])
	require.ErrorIs(t, err, raft.ErrLogNotFound)
	require.ErrorIs(t, log.GetLog(2, new(raft.Log)), raft.ErrLogNotFound, "so raft sends a snapshot")
}

// Raft queues the committed entries for the state machine, however far behind that is.
func TestEntriesThatWaitForAFollowerAreNotKeptInMemory(t *testing.T) {
	const entries, size = 200, 512 << 10
	log := NewLog(&copyingLog{LogStore: raft.NewInmemStore()}, LogOptions{
		NeedsFollowers: func() bool { return false }, OnWrite: func(time.Duration) {},
		Waiting: func(index uint64) uint64 { return index - 1 },
	})
	queued := make([]raft.Log, entries)
	kept := 0
	for i := range queued {
		require.NoError(t, log.StoreLog(entryOf(uint64(i+1), 1, size)))
		require.NoError(t, log.GetLog(uint64(i+1), &queued[i]))
		kept += len(queued[i].Data)
	}
	require.Len(t, queued[0].Data, size, "the next entry is not read twice")
	require.LessOrEqual(t, kept, appendEntriesBytesMax+size)
	for i := range queued {
		whole, err := log.Load(&queued[i])
		require.NoError(t, err)
		require.Equal(t, entryOf(uint64(i+1), 1, size), whole)
	}
}

func TestPipelineSendsLargeEntriesOneAfterTheOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b, stop := layers(t)
		defer stop()
		sizes := []int{10, fiveMiB, fiveMiB, 10}
		log, _, req := logOf(t, sizes...)
		p, err := log.Guard(a).AppendEntriesPipeline("b", b.LocalAddr())
		require.NoError(t, err)
		defer p.Close()
		sent := make(chan error, 1)
		go func() {
			_, err := p.AppendEntries(req, new(raft.AppendEntriesResponse))
			sent <- err
		}()
		for i, size := range sizes {
			rpc := <-b.Consumer()
			got := rpc.Command.(*raft.AppendEntriesRequest)
			require.EqualValues(t, i+1, got.PrevLogEntry)
			require.Equal(t, []*raft.Log{entryOf(uint64(i+2), 1, size)}, got.Entries)
			rpc.Respond(&raft.AppendEntriesResponse{Success: true}, nil)
			require.Equal(t, got.Entries, (<-p.Consumer()).Request().Entries, "raft counts these as stored")
		}
		require.NoError(t, <-sent)
	})
}

// slowConn reads at 2 Mbit/s.
type slowConn struct{ net.Conn }

func (c slowConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p[:min(len(p), 64<<10)])
	time.Sleep(time.Duration(n) * 4 * time.Microsecond)
	return n, err
}

func TestFollowerCatchesUpWithLargeEntriesOnASlowLink(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		layer := NewStreamLayer("b@b:1", nil)
		b := NewTransport(layer, nil, testReadAhead, testkit.Logger())
		defer b.Close()
		a := NewTransport(NewStreamLayer("a@a:1", func(context.Context, string, string) (net.Conn, error) {
			near, far := net.Pipe()
			layer.Deliver(slowConn{far})
			return near, nil
		}), nil, testReadAhead, testkit.Logger())
		defer a.Close()
		var got []*raft.Log
		go func() {
			for _, success := range []bool{false, true, true} {
				rpc := <-b.Consumer()
				got = append(got, rpc.Command.(*raft.AppendEntriesRequest).Entries...)
				rpc.Respond(&raft.AppendEntriesResponse{Success: success, NoRetryBackoff: !success}, nil)
			}
		}()
		log, disk, req := logOf(t, fiveMiB, fiveMiB)
		var resp raft.AppendEntriesResponse
		require.NoError(t, log.Guard(a).AppendEntries("b", b.LocalAddr(), req, &resp))
		require.True(t, resp.NoRetryBackoff)
		require.Zero(t, disk.reads, "for a follower that needs earlier entries")

		began := time.Now()
		require.NoError(t, log.Guard(a).AppendEntries("b", b.LocalAddr(), req, &resp))
		require.Greater(t, time.Since(began), IOTimeout)
		require.True(t, resp.Success)
		require.Equal(t, []*raft.Log{entryOf(2, 1, fiveMiB)}, got)
		require.Equal(t, got, req.Entries, "raft counts these as stored")
		require.Equal(t, 1, disk.reads)
	})
}

func TestLargeEntriesDoNotMakeALogSlow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, e := &timedLog{LogStore: &pausingLog{pause: 2 * slowWrite}, onWrite: func(time.Duration) {}}, entryOf(1, 1, 16<<20)
		for range 30 {
			require.NoError(t, l.StoreLog(e))
		}
		require.False(t, l.slow)
	})
}
