package client

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/transport"
)

// freeze makes a node ignore every frame.
func (c *fakeCluster) freeze(name string) {
	c.setHook(func(fc *fakeConn, _ transport.Frame) bool { return fc.node.name == name })
}

func TestLeavesAFrozenLeader(t *testing.T) {
	for _, name := range []string{"publishing", "publishing for the first time", "reading", "waiting for messages"} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, way := newFakeCluster(t, "n1", "n2", "n3"), leaderlessWays[name]
				conn := c.connect()
				defer conn.Close()
				if way.before != nil {
					way.before(t, conn)
				}
				c.freeze("n1")
				start := time.Now()
				time.AfterFunc(second, func() { c.setLeader("n3") })
				if way.during != nil {
					way.during(t, conn)
				}
				time.Sleep(1300*time.Millisecond - time.Since(start))
				require.Equal(t, 1300*time.Millisecond, time.Since(start))
				require.Equal(t, "n3", conn.Node())
			})
		})
	}
}

// An idle consumer sends only heartbeats, and leaves soon after the first that gets no answer.
func TestIdleConsumerLeavesAFrozenLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "n1", "n2")
		conn := c.connect()
		defer conn.Close()
		consume(t, conn, new(gather).handle)
		time.Sleep(second)
		var frames atomic.Int32
		c.setHook(func(*fakeConn, transport.Frame) bool { frames.Add(1); return false })
		time.Sleep(30 * defaultHeartbeat)
		require.EqualValues(t, 30, frames.Load())
		require.Zero(t, c.dials("n2"))
		c.freeze("n1")
		c.setLeader("n2")
		time.Sleep(defaultHeartbeat + lateAfter + seekSilent)
		require.Equal(t, "n2", conn.Node())
	})
}

// The answer to a long poll comes late, and so does that of a node with a slow disk.
func TestLateAnswerIsNoSilence(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "n1", "n2")
		conn := c.connect()
		defer conn.Close()
		c.setHook(func(fc *fakeConn, f transport.Frame) bool {
			late := f.Op == transport.OpPublish || f.Op == transport.OpQuery
			if late {
				time.AfterFunc(10*second, func() { fc.take(f) })
			}
			return late
		})
		publish(t, conn, "a")
		_, err := conn.Queue(t.Context(), "q")
		require.NoError(t, err)
		require.Zero(t, c.dials("n2"))
	})
}

// slowUplink writes rate bytes a second.
type slowUplink struct {
	net.Conn
	rate time.Duration
}

func (s slowUplink) Write(b []byte) (int, error) {
	time.Sleep(time.Duration(len(b)) * second / s.rate)
	return s.Conn.Write(b)
}

// Uploads keep their link. On a network that is much slower than expected, only the first causes dials.
func TestSlowUploadIsNoSilence(t *testing.T) {
	for _, x := range []struct{ size, rate, dials int }{{1_000_000, 600_000, 0}, {200_000, 50_000, 4}} {
		synctest.Test(t, func(t *testing.T) {
			c := newFakeCluster(t, "n1", "n2")
			c.setHook(func(fc *fakeConn, _ transport.Frame) bool { fc.t.SetHeartbeat(defaultHeartbeat); return false })
			conn := c.connect(WithDialer(func(ctx context.Context, addr string) (net.Conn, error) {
				nc, err := c.dial(ctx, addr)
				return slowUplink{nc, time.Duration(x.rate)}, err
			}))
			defer conn.Close()
			for range 7 {
				_, err := conn.Publish(t.Context(), "q", Message{Body: make([]byte, x.size)})
				require.NoError(t, err)
			}
			require.Equal(t, 1, c.dials("n1"))
			require.LessOrEqual(t, c.dials("n2"), x.dials)
		})
	}
}

// While a leader stalls and keeps its term, its clients dial a few times each, not all at once, and
// stay. Those that wait for nothing do not dial.
func TestThousandsOfClientsDoNotFloodTheFollowers(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	synctest.Test(t, func(t *testing.T) {
		const busy, idle = 1000, 1000
		c := newFakeCluster(t, "n1", "n2", "n3", "n4", "n5")
		var conns []*Conn
		for range busy + idle {
			conn := c.connect()
			defer conn.Close()
			conns = append(conns, conn)
		}
		thawed := make(chan struct{})
		c.setHook(func(fc *fakeConn, _ transport.Frame) bool {
			if fc.node.name == "n1" {
				<-thawed
			}
			return false
		})
		var publishers sync.WaitGroup
		for _, conn := range conns[:busy] {
			publishers.Go(func() { publish(t, conn, "a") })
		}
		dials := func() int { return c.dials("n2") + c.dials("n3") + c.dials("n4") + c.dials("n5") }
		burst := 0
		for range 50 {
			before := dials()
			time.Sleep(50 * time.Millisecond)
			burst = max(burst, dials()-before)
		}
		close(thawed)
		publishers.Wait()
		time.Sleep(5 * second)
		t.Logf("%d dials, at most %d in 50 ms", dials(), burst)
		require.InDelta(t, 4*busy, dials(), busy/2)
		require.Less(t, burst, busy*2/5)
		require.Equal(t, busy+idle, c.dials("n1"))
	})
}

// Every other node names another leader than a follower, so that is no reason to leave it.
func TestStaysAtASilentFollower(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "n2", "n1")
		c.setDown("n2", true)
		conn, err := Dial(t.Context(), "ferry://n1:7700,n2:7700", WithDialer(c.dial), WithFollowLeader(false))
		require.NoError(t, err)
		defer conn.Close()
		c.setDown("n2", false)
		consume(t, conn, new(gather).handle)
		c.freeze("n1")
		time.Sleep(2 * defaultHeartbeat)
		require.Zero(t, c.dials("n2"))
	})
}

func TestSearchAvoidsOtherNamesOfTheLinkedNode(t *testing.T) {
	hello := transport.HelloOK{Node: "n1", Nodes: []transport.NodeInfo{{Node: "n1", ClientAddr: "n1:1"}, {Node: "n2", ClientAddr: "n2:1"}}}
	book := newAddressBook([]string{"alias:1"}, false)
	book.learn(hello.Nodes)
	for range 20 {
		require.Equal(t, []string{"n2:1", "alias:1"}, book.others(&link{addr: "n1:1", hello: hello}, time.Now()))
		require.Equal(t, []string{"n2:1"}, book.others(&link{addr: "alias:1", hello: hello}, time.Now()))
	}
}

func TestLeavesAFrozenLeaderThatNamedItsPredecessor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "n2", "n1")
		c.setDown("n2", true)
		conn := c.connect()
		defer conn.Close()
		consume(t, conn, new(gather).handle)
		require.Equal(t, "n1", conn.Node())
		c.setDown("n2", false)
		c.freeze("n1")
		time.Sleep(1300 * time.Millisecond)
		require.Equal(t, "n2", conn.Node())
	})
}
