package raftio

import (
	"bufio"
	"bytes"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/transport"
)

func sampleRequest() *raft.AppendEntriesRequest {
	return &raft.AppendEntriesRequest{
		RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte("a"), Addr: []byte("a@a:1")},
		Term:      5, PrevLogEntry: 7, PrevLogTerm: 4, LeaderCommitIndex: 6,
		Entries: []*raft.Log{
			{Index: 8, Term: 4, Data: bytes.Repeat([]byte("abc"), streamBuffer), Extensions: Fence(4), AppendedAt: time.Unix(9, 1)},
			{Index: 9, Term: 5, Type: raft.LogConfiguration, Data: []byte("x"), Extensions: Fence(5)},
		},
	}
}

func TestEntryStreamCarriesRequestsUntilOneFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b, stop := layers(t)
		defer stop()
		p, err := a.AppendEntriesPipeline("b", b.LocalAddr())
		require.NoError(t, err)
		defer p.Close()
		require.IsType(t, &entryStream{}, p.(*pipeline).AppendPipeline)
		for _, answer := range []*raft.AppendEntriesResponse{{Term: 5, LastLog: 7, Success: true}, {Term: 6, LastLog: 9}} {
			_, err = p.AppendEntries(sampleRequest(), new(raft.AppendEntriesResponse))
			require.NoError(t, err)
			rpc := <-b.Consumer()
			require.Equal(t, sampleRequest(), rpc.Command)
			rpc.Respond(answer, nil)
			require.Equal(t, answer, (<-p.Consumer()).Response())
		}
		synctest.Wait()
		_, err = p.AppendEntries(sampleRequest(), new(raft.AppendEntriesResponse))
		require.Error(t, err)
	})
}

func FuzzStreamRequest(f *testing.F) {
	f.Add(transport.Marshal(&streamRequest{Term: 1, Entries: []streamEntry{{Index: 1, DataBytes: 3}}}), []byte("abc"))
	f.Add(transport.Marshal(&streamRequest{Entries: []streamEntry{{DataBytes: streamDataMax + 1}}}), []byte("abc"))
	f.Fuzz(func(t *testing.T, head, data []byte) {
		req, err := readStreamRequest(bytes.NewReader(append(transport.AppendFrame(nil, transport.Frame{Payload: head}), data...)))
		if err != nil {
			return
		}
		var out bytes.Buffer
		require.NoError(t, writeStreamRequest(bufio.NewWriter(&out), req))
		again, err := readStreamRequest(&out)
		require.NoError(t, err)
		require.Len(t, again.Entries, len(req.Entries))
		for i, e := range again.Entries {
			require.Equal(t, req.Entries[i].Index, e.Index)
			require.Equal(t, data[:len(e.Data)], e.Data)
			data = data[len(e.Data):]
		}
	})
}
