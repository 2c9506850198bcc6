package raftio

import (
	"bufio"
	"bytes"
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/cluster/internal/testkit"
)

func testReadAhead() int64 { return 8 << 20 }

// requestAfter returns a request with an entry of each size.
func requestAfter(index, indexTerm, term uint64, sizes ...int) *raft.AppendEntriesRequest {
	req := &raft.AppendEntriesRequest{RPCHeader: sampleRequest().RPCHeader, Term: term, PrevLogEntry: index, PrevLogTerm: indexTerm}
	for i, size := range sizes {
		req.Entries = append(req.Entries, &raft.Log{Index: index + 1 + uint64(i), Term: term, Data: make([]byte, size)})
	}
	return req
}

type requests = []*raft.AppendEntriesRequest

// inboxOf returns an inbox whose connection carries requests except for the last cut bytes, and then ends.
func inboxOf(t *testing.T, limit int64, cut int, all requests) *inbox {
	var stream bytes.Buffer
	for _, req := range all {
		require.NoError(t, writeStreamRequest(bufio.NewWriter(&stream), req))
	}
	near, far := net.Pipe()
	go func() {
		_, _ = far.Write(stream.Bytes()[:stream.Len()-cut]) // the inbox may be closed first
		far.Close()
	}()
	in := openInbox(near, func() int64 { return limit })
	t.Cleanup(func() { in.close(); near.Close() })
	synctest.Wait()
	return in
}

func TestInboxMergesOnlyWhatTheLeaderCouldSendAsOne(t *testing.T) {
	r := requestAfter
	for name, tc := range map[string]struct {
		sent requests
		cut  int
		want []int
	}{
		"consecutive":       {requests{r(1, 1, 1, 9), r(2, 1, 1, 9, 9), r(4, 1, 1), r(4, 1, 1, 9)}, 0, []int{4}},
		"new term":          {requests{r(1, 1, 1, 9), r(2, 1, 2, 9), r(3, 2, 2, 9)}, 0, []int{1, 2}},
		"gap":               {requests{r(1, 1, 1, 9), r(3, 1, 1, 9)}, 0, []int{1, 1}},
		"repetition":        {requests{r(1, 1, 1, 9), r(1, 1, 1, 9)}, 0, []int{1, 1}},
		"other entry":       {requests{r(1, 1, 2, 9), r(2, 1, 2, 9)}, 0, []int{1, 1}},
		"heartbeats":        {requests{r(0, 0, 1), r(0, 0, 1, 9), r(0, 0, 1), r(1, 1, 1, 9)}, 0, []int{1, 1, 1, 1}},
		"only a commit":     {requests{r(1, 1, 1), r(1, 1, 1, 9)}, 0, []int{1, 1}},
		"too many bytes":    {requests{r(1, 1, 1, appendEntriesBytesMax-1), r(2, 1, 1, 1), r(3, 1, 1, 1)}, 0, []int{2, 1}},
		"broken connection": {requests{r(1, 1, 1, 9), r(2, 1, 1, 9), r(3, 1, 1, 9)}, 1, []int{2}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				for _, req := range tc.sent {
					req.LeaderCommitIndex = req.PrevLogEntry
				}
				in, rest := inboxOf(t, testReadAhead(), tc.cut, tc.sent), tc.sent
				for _, want := range tc.want {
					req, merged, err := in.take()
					require.NoError(t, err)
					require.Equal(t, want, merged)
					first, last := rest[0], rest[merged-1]
					require.Equal(t, first.PrevLogEntry, req.PrevLogEntry)
					require.Equal(t, last.LeaderCommitIndex, req.LeaderCommitIndex)
					require.Len(t, req.Entries, int(last.PrevLogEntry-first.PrevLogEntry)+len(last.Entries))
					rest = rest[merged:]
				}
				_, _, err := in.take()
				require.Error(t, err)
			})
		})
	}
}

func TestInboxStopsReadingAtItsLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var all requests
		for i := range uint64(12) {
			all = append(all, requestAfter(i, 1, 1, 100))
		}
		in := inboxOf(t, 250, 0, all)
		for range 3 {
			_, _, err := in.take()
			require.NoError(t, err)
			synctest.Wait()
			require.EqualValues(t, 300, in.held.Load())
		}
	})
}

func TestInboxClosesWhileTheLeaderIsSilent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		near, _ := net.Pipe()
		in := openInbox(near, testReadAhead)
		synctest.Wait()
		in.close()
		require.Error(t, in.err)
	})
}

// The follower is hashicorp/raft itself. It writes the entries 1 to 3 of term 2 while three requests arrive.
func TestWaitingRequestsShareOneWrite(t *testing.T) {
	const write = time.Second
	for name, tc := range map[string]struct {
		index, indexTerm, term uint64
		success                bool
		terms                  []uint64 // of the log in the end
	}{
		"append":         {3, 2, 2, true, []uint64{2, 2, 2, 2, 2, 2}},
		"duplicates":     {1, 2, 2, true, []uint64{2, 2, 2, 2}},
		"truncation":     {1, 2, 3, true, []uint64{2, 3, 3, 3}},
		"gap":            {4, 2, 2, false, []uint64{2, 2, 2}},
		"other entry":    {3, 3, 3, false, []uint64{2, 2, 2}},
		"deposed leader": {3, 1, 1, false, []uint64{2, 2, 2}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				a, b, stop := layers(t)
				defer stop()
				store, config := raft.NewInmemStore(), raft.DefaultConfig()
				config.LocalID, config.LogOutput = "b", io.Discard
				disk := &testkit.DelayedLog{LogStore: store}
				disk.Delay(write)
				follower, err := raft.NewRaft(config, &raft.MockFSM{}, disk, store, raft.NewInmemSnapshotStore(), b)
				require.NoError(t, err)
				defer func() { require.NoError(t, follower.Shutdown().Error()) }()
				p, err := a.AppendEntriesPipeline("b", b.LocalAddr())
				require.NoError(t, err)
				defer p.Close()

				began, sent := time.Now(), requests{
					requestAfter(0, 0, 2, 9, 9, 9), requestAfter(tc.index, tc.indexTerm, tc.term, 9),
					requestAfter(tc.index+1, tc.term, tc.term, 9), requestAfter(tc.index+2, tc.term, tc.term, 9),
				}
				for _, req := range sent {
					_, err := p.AppendEntries(req, new(raft.AppendEntriesResponse))
					require.NoError(t, err)
					time.Sleep(write / 10)
				}
				require.True(t, (<-p.Consumer()).Response().Success)
				for _, req := range sent[1:] {
					answer := <-p.Consumer()
					require.Same(t, req, answer.Request())
					require.Equal(t, max(2, tc.term), answer.Response().Term)
					require.Equal(t, tc.success, answer.Response().Success)
					if !tc.success {
						break // the stream has ended
					}
					require.Equal(t, 2*write, time.Since(began).Truncate(write))
				}
				var terms []uint64
				for e := (raft.Log{}); store.GetLog(e.Index+1, &e) == nil; {
					terms = append(terms, e.Term)
				}
				require.Equal(t, tc.terms, terms)
			})
		})
	}
}
