package top

import (
	"context"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// serveSlowly is a node that takes this long for each query, and has one queue on each of its pages.
func serveSlowly(nc net.Conn, delay time.Duration, pages int) {
	_, _ = transport.ReadPreface(nc) // after an error, the first frame fails too
	c := transport.NewConn(nc, transport.ConnOptions{})
	defer func() { _ = c.Close() }()
	for {
		f, err := c.ReadFrame(nil)
		if err != nil {
			return
		}
		send := func(op transport.Op, stream uint32, body []byte) {
			_ = c.TrySend(transport.Frame{Op: op, Stream: stream, Payload: body}) // the client may have left
		}
		var q transport.Query
		switch {
		case f.Op == transport.OpHello:
			send(transport.OpHelloOK, f.Stream, transport.HelloOK{Version: 1, Node: "n1", FrameMax: transport.FrameMax, HeartbeatMs: 2000,
				MachineVersion: api.VersionServed, Groups: []transport.GroupInfo{{Leader: "n1", Term: 1}}}.AppendTo(nil))
		case f.Op == transport.OpPing:
			send(transport.OpPong, f.Stream, nil)
		case f.Op == transport.OpQuery && q.Decode(f.Payload) == nil:
			body := transport.ClusterInfo{}.AppendTo(nil)
			if name := q.After + "q"; q.Kind == transport.QueryQueues {
				body = transport.QueueList{Queues: []api.QueueInfo{{Name: name}}, More: len(name) < pages}.AppendTo(nil)
			}
			time.AfterFunc(delay, func() { send(transport.OpQueryReply, f.Stream, transport.QueryReply{Body: body}.AppendTo(nil)) })
		}
	}
}

func TestTheTimeoutIsThatOfEachRequestAndNotOfASample(t *testing.T) {
	const timeout, pages = 10 * time.Second, 50
	read := func(t *testing.T, delay time.Duration) (Sample, error) {
		c := &Cluster{Dial: func(ctx context.Context) (*client.Conn, error) {
			return client.Dial(ctx, "ferry://n1", client.WithRequestTimeout(timeout), client.WithDialer(func(context.Context, string) (net.Conn, error) {
				near, far := net.Pipe()
				go serveSlowly(far, delay, pages)
				return near, nil
			}))
		}}
		defer c.Close()
		return c.Read(t.Context())
	}
	synctest.Test(t, func(t *testing.T) {
		s, err := read(t, timeout-time.Second)
		require.NoError(t, err)
		require.Len(t, s.Queues, pages)

		_, err = read(t, timeout+time.Second)
		require.ErrorIs(t, err, client.ErrTimeout)
	})
}
