package client

import (
	"context"
	"errors"
	"maps"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestDialDoesNotWaitForSilentNodes(t *testing.T) {
	const slow = 900 * time.Millisecond
	for name, x := range map[string]struct {
		nodes string // in the order of the dials: frozen, cut off, dead or slow. Later ones are healthy.
		took  time.Duration
		dials int
	}{
		"healthy":          {"", 0, 1},
		"dead":             {"dd", 0, 3},
		"frozen":           {"f", 250 * time.Millisecond, 2},
		"cut off":          {"c", 250 * time.Millisecond, 2},
		"frozen and dead":  {"fd", 500 * time.Millisecond, 3},
		"a lost zone":      {"fcf", 750 * time.Millisecond, 4},
		"a late answer":    {"s", 250 * time.Millisecond, 2},
		"all are slow":     {"ssssss", slow, 4},
		"four at the most": {"ffff", handshakeTimeout, 5},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newFakeCluster(t, "n1", "n2", "n3", "n4", "n5", "n6")
				var dials atomic.Int32
				dial := func(ctx context.Context, addr string) (net.Conn, error) {
					switch (x.nodes + "++++++")[dials.Add(1)-1] {
					case 'f':
						unread, _ := net.Pipe()
						return unread, nil
					case 'c':
						<-ctx.Done()
						return nil, ctx.Err()
					case 'd':
						return nil, errors.New("connection refused")
					case 's':
						time.Sleep(slow)
					}
					return c.dial(ctx, addr)
				}
				start, url := time.Now(), "ferry://"+strings.Join(slices.Sorted(maps.Keys(c.nodes)), ",")
				conn, err := Dial(t.Context(), url, WithDialer(dial), WithFollowLeader(false))
				require.NoError(t, err)
				defer conn.Close() // a link that stays open fails the test
				require.Equal(t, x.took, time.Since(start))
				time.Sleep(time.Minute)
				require.EqualValues(t, x.dials, dials.Load())
				require.Equal(t, Connected, conn.State())
			})
		})
	}
}

// The leader fails together with two followers, as in a lost zone, and the client tries those first.
func TestReconnectDoesNotWaitForEachSilentNode(t *testing.T) {
	for name, x := range map[string]struct {
		fail   func(*fakeCluster, net.Conn)
		within time.Duration
	}{
		"frozen": {func(c *fakeCluster, _ net.Conn) { c.freeze("n1") }, 2500 * time.Millisecond},
		"broken": {func(_ *fakeCluster, link net.Conn) { _ = link.Close() }, 1500 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newFakeCluster(t, "n1", "n2", "n3", "n4", "n5", "n6")
				var silent atomic.Int32
				var link atomic.Pointer[net.Conn]
				conn := c.connect(WithDialer(func(ctx context.Context, addr string) (net.Conn, error) {
					if silent.Add(-1) >= 0 {
						unread, _ := net.Pipe()
						return unread, nil
					}
					nc, err := c.dial(ctx, addr)
					link.Store(&nc)
					return nc, err
				}))
				defer conn.Close()
				time.Sleep(linkLife)
				publish(t, conn, "a")
				silent.Store(2)
				x.fail(c, *link.Load())
				c.setLeader("n6")
				start := time.Now()
				publish(t, conn, "b")
				require.Less(t, time.Since(start), x.within)
				require.Equal(t, "n6", conn.Node())
			})
		})
	}
}

// A shard can lack a leader for long, and each dial takes an open file of the node that it waits for.
func TestSearchForALeaderDialsOneNodeAtATime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newFakeCluster(t, "n1", "n2", "n3", "n4", "n5", "n6")
		var silent, overlapped atomic.Bool
		var dials, waiting atomic.Int32
		conn := c.connect(WithDialer(func(ctx context.Context, addr string) (net.Conn, error) {
			if !silent.Load() {
				return c.dial(ctx, addr)
			}
			dials.Add(1)
			overlapped.CompareAndSwap(false, waiting.Add(1) > 1)
			defer waiting.Add(-1)
			<-ctx.Done()
			return nil, ctx.Err()
		}))
		defer conn.Close()
		publish(t, conn, "a")
		silent.Store(true)
		c.cutOff("n1", true)
		time.Sleep(20 * time.Second)
		require.Greater(t, dials.Load(), int32(2))
		require.False(t, overlapped.Load())
	})
}
