package cluster

import (
	"context"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/transport"
)

// narrowNetwork has a wrong MTU while narrow returns true: a connection sends nothing from its first large write on.
type narrowNetwork struct {
	transport.Network
	narrow func() bool
}

func (n narrowNetwork) Dial(ctx context.Context, addr string) (net.Conn, error) {
	nc, err := n.Network.Dial(ctx, addr)
	if err != nil {
		return nil, err
	}
	return &narrowConn{Conn: nc, narrow: n.narrow}, nil
}

type narrowConn struct {
	net.Conn
	narrow func() bool
	stuck  atomic.Bool
}

func (c *narrowConn) Write(b []byte) (int, error) {
	if c.stuck.Load() || (len(b) > 1400 && c.narrow()) {
		c.stuck.Store(true)
		return len(b), nil
	}
	return c.Conn.Write(b)
}

func TestLeaderThatCommitsNothingIsReportedUntilARemedy(t *testing.T) {
	for _, remedy := range []string{"repair", "stop"} {
		t.Run(remedy, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var narrow atomic.Value
				s := newNodeSim(t, func(name string, o *NodeOptions) {
					o.Network = narrowNetwork{o.Network, func() bool { return narrow.Load() == name }}
				})
				defer s.close()
				l := s.formed("a", "b", "c")
				running := append(s.others(l), l)
				reportedAfter := func(d time.Duration, want bool) {
					time.Sleep(d)
					for _, h := range running {
						require.Equal(t, want, h.Group(0).NotCommitting(), h.name)
					}
				}
				narrow.Store(l.name)
				var large []byte
				for n := range uint64(300) {
					large = append(large, opening(n)...)
				}
				go l.Group(0).Propose(large, 300)()
				reportedAfter(uncommittedMax-time.Second, false)
				reportedAfter(3*time.Second, true)
				if remedy == "repair" {
					narrow.Store("")
				} else {
					// A node that stops tries a transfer first. After that, it waits for the first entry of a leadership.
					require.Error(t, l.Group(0).transferLeadership(t.Context(), nil))
					reportedAfter(3*time.Second, true)
					defer time.AfterFunc(time.Minute, func() { narrow.Store("") }).Stop() // ends a Close that hangs
					began := time.Now()
					require.NoError(t, l.Close())
					require.Less(t, time.Since(began), 2*defaultCloseTimeout)
					s.stop(l)
					running = running[:2]
				}
				reportedAfter(12*time.Second, false)
				_, err := propose(s.leader().Group(0), 1000)
				require.NoError(t, err)
			})
		})
	}
}

func TestIdleAndSlowLeadersAreNotReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var idle, slow, elected commitWatch
		for i := range uint64(6) {
			require.False(t, idle.observe(1, 1, i > 3))
			require.False(t, slow.observe(1, i/2, true))
			require.False(t, elected.observe(i/2, 1, true))
			time.Sleep(uncommittedMax - time.Second)
		}
	})
}
