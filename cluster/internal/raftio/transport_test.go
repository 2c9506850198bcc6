package raftio

import (
	"context"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/ferrymq/ferrymq/cluster/internal/testkit"
	"github.com/ferrymq/ferrymq/internal/testkit/memnet"
)

// layers returns two raft transports that can dial each other.
func layers(t *testing.T) (a, b *Transport, stop func()) {
	t.Helper()
	network := memnet.NewNetwork()
	open := func(host, id string) (*Transport, func()) {
		n := network.Host(host)
		l, err := n.Listen(host + ":1")
		if err != nil {
			t.Fatal(err)
		}
		layer := NewStreamLayer(Addr(id, host+":1"), func(ctx context.Context, _, addr string) (net.Conn, error) {
			return n.Dial(ctx, addr)
		})
		accepting := make(chan struct{})
		go func() {
			defer close(accepting)
			for {
				c, err := l.Accept()
				if err != nil {
					return
				}
				layer.Deliver(c)
			}
		}()
		trans := NewTransport(layer, nil, testReadAhead, testkit.Logger())
		return trans, func() {
			l.Close()
			<-accepting
			if err := trans.Close(); err != nil {
				t.Error(err)
			}
			layer.Wait()
		}
	}
	a, stopA := open("a", "a-00000001")
	b, stopB := open("b", "b-00000002")
	return a, b, func() { stopA(); stopB(); time.Sleep(2 * IOTimeout) }
}

// raft's fast path for heartbeats runs appendEntries concurrently with the main
// loop, and can write a deposed leader's entry under a new term (raft#695).
// Heartbeats have to come through Consumer, even if raft sets a handler.
func TestHeartbeatsGoThroughTheMainLoop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, b, stop := layers(t)
		defer stop()
		b.SetHeartbeatHandler(func(raft.RPC) { t.Error("a heartbeat took the fast path") })
		served := make(chan struct{})
		go func() {
			defer close(served)
			rpc := <-b.Consumer()
			rpc.Respond(&raft.AppendEntriesResponse{Term: 5, Success: true}, nil)
		}()
		beat := &raft.AppendEntriesRequest{ // as raft.heartbeat sends it
			RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte("a-00000001"), Addr: a.EncodePeer("a-00000001", a.LocalAddr())},
			Term:      5,
		}
		var resp raft.AppendEntriesResponse
		if err := a.AppendEntries("b-00000002", b.LocalAddr(), beat, &resp); err != nil || !resp.Success {
			t.Fatal(err, resp)
		}
		<-served
	})
}

func TestAppendEntriesIsBoundedInBytes(t *testing.T) {
	entries := func(sizes ...int) *raft.AppendEntriesRequest {
		req := &raft.AppendEntriesRequest{}
		for i, n := range sizes {
			req.Entries = append(req.Entries, &raft.Log{Index: uint64(i + 1), Data: make([]byte, n)})
		}
		return req
	}
	const mib = 1 << 20
	for _, tt := range []struct {
		name string
		req  *raft.AppendEntriesRequest
		want int
	}{
		{"none", entries(), 0},
		{"small ones", entries(10, 20, 30), 3},
		{"exactly the bound", entries(2*mib, 2*mib), 2},
		{"above the bound", entries(2*mib, 2*mib, 1, 1), 2},
		{"one that is larger alone", entries(9*mib, 1), 1},
	} {
		boundEntries(tt.req)
		if got := len(tt.req.Entries); got != tt.want {
			t.Errorf("%s: %d entries", tt.name, got)
		}
	}
}
