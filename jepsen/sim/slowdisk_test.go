package sim

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/cluster"
	"github.com/ferrymq/ferrymq/jepsen/sim/disk"
)

// diskTest is a cluster of three with syncs of 2 ms, and a client that publishes to a queue.
type diskTest struct {
	*World
	t     *testing.T
	ctx   context.Context
	conn  *client.Conn
	queue string
	shard uint32 // of the queue
}

func runDiskTest(t *testing.T, test func(*testing.T, *diskTest)) {
	d := newDecisions(1)
	d.nodes, d.groups, d.fsync, d.group = 3, shardGroups, 2*time.Millisecond, cluster.GroupOptions{}
	runCluster(t, d, func(ctx context.Context, t *testing.T, w *World, conn *client.Conn) {
		if err := conn.CreateQueue(ctx, "q", client.QueueSettings{}); err != nil {
			t.Fatal(err)
		}

		x := &diskTest{World: w, t: t, ctx: ctx, conn: conn, queue: "q"}
		x.publish(11*time.Second, nil)
		test(t, x)
	})
}

// publish publishes for some time, during which the syncs of each host take longer by delay. It returns
// the number of changes of the leader, and the time of the last confirm. No publish may fail.
func (x *diskTest) publish(length time.Duration, delay func(*Host) time.Duration) (transfers int, last time.Duration) {
	leader := x.leader(x.shard)
	for began := time.Now(); time.Since(began) < length; time.Sleep(200 * time.Millisecond) {
		for _, h := range x.Hosts {
			if delay != nil {
				h.disks[x.shard].SetFaults(disk.Faults{Slow: delay(h)})
			}
		}
		at := time.Now()
		_, err := x.conn.Publish(x.ctx, x.queue, client.Message{Body: []byte("x")})
		require.NoError(x.t, err)
		last = time.Since(at)
		if l := x.leader(x.shard); l != nil && l != leader {
			leader = l
			transfers++
			x.t.Logf("%s leads after %v", l.Name, time.Since(began))
		}
	}
	return transfers, last
}

// slowDownLeader requires that confirms are normal 30 s after the leader's disk has become slow.
func (x *diskTest) slowDownLeader(delay time.Duration) *Host {
	slow := x.leader(x.shard)
	slow.disks[x.shard].SetFaults(disk.Faults{Slow: delay})
	transfers, last := x.publish(30*time.Second, nil)
	require.Equal(x.t, 1, transfers)
	require.Less(x.t, last, 50*time.Millisecond)
	return slow
}

// A node with a slow disk transfers its leadership once, and keeps its warning while it follows.
func TestSlowLeaderTransfersLeadership(t *testing.T) {
	for _, delay := range []time.Duration{50 * time.Millisecond, 400 * time.Millisecond} {
		t.Run(delay.String(), func(t *testing.T) {
			runDiskTest(t, func(t *testing.T, x *diskTest) {
				slow := x.slowDownLeader(delay)
				transfers, last := x.publish(150*time.Second, nil)
				require.Zero(t, transfers)
				require.Less(t, last, 50*time.Millisecond)
				require.Equal(t, []string{"slow_disk"}, slow.life.Load().broker.Warnings(0))

				slow.disks[0].SetFaults(disk.Faults{})
				transfers, _ = x.publish(80*time.Second, nil)
				require.Zero(t, transfers)
				require.Empty(t, slow.life.Load().broker.Warnings(0))
			})
		})
	}
}

func TestLeadershipDoesNotWanderBetweenSlowDisks(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	const ms = time.Millisecond
	r := newDecisions(1).rand
	for _, c := range []struct {
		name      string
		delay     func(*Host) time.Duration
		transfers int
	}{
		{"equally slow", func(*Host) time.Duration { return 50 * ms }, 0},
		{"overloaded", func(*Host) time.Duration { return between(r, ms, 150*ms) }, 0},
		{"around the fixed limit", func(h *Host) time.Duration { return ifLeads(h, 210*ms, 180*ms) }, 1}, // if the others still report the time before
		{"slow while leading", func(h *Host) time.Duration { return ifLeads(h, 50*ms, 0) }, 3},           // once for each node
	} {
		t.Run(c.name, func(t *testing.T) {
			runDiskTest(t, func(t *testing.T, x *diskTest) {
				transfers, _ := x.publish(4*time.Minute, c.delay)
				require.LessOrEqual(t, transfers, c.transfers)
			})
		})
	}
}

func ifLeads(h *Host, leader, follower time.Duration) time.Duration {
	if h.leads() {
		return leader
	}
	return follower
}

func TestRebalanceMovesNoLeaderToASlowDisk(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	runDiskTest(t, func(t *testing.T, x *diskTest) {
		for _, name := range []string{"left", "right"} {
			_, err := x.conn.CreateShard(x.ctx, name, client.ShardSettings{})
			require.NoError(t, err)
		}
		x.queue, x.shard = "jobs", 1
		_, err := x.conn.AssignNames(x.ctx, "left", x.queue)
		require.NoError(t, err)
		require.NoError(t, x.conn.CreateQueue(x.ctx, x.queue, client.QueueSettings{}))
		rebalance := func() client.LayoutChange {
			change, err := x.conn.Rebalance(x.ctx, client.MoveOptions{})
			require.NoError(t, err)
			return change
		}
		rebalance() // each node leads one shard

		slow := x.slowDownLeader(50 * time.Millisecond)
		change := rebalance()
		require.Empty(t, change.Leaders)
		require.Contains(t, change.Notes, "no leader moves to node "+slow.Name+", because it has the warning slow_disk")

		slow.disks[x.shard].SetFaults(disk.Faults{})
		x.publish(80*time.Second, nil)
		change = rebalance()
		require.Len(t, change.Leaders, 1)
		require.Equal(t, slow.Name, change.Leaders[0].To)
	})
}
