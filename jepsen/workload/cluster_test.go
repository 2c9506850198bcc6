//go:build tools

package workload_test

import (
	"context"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/nodes"
	"github.com/ferrymq/ferrymq/jepsen/check"
	"github.com/ferrymq/ferrymq/jepsen/history"
	"github.com/ferrymq/ferrymq/jepsen/workload"
)

const (
	traffic = 5 * time.Second
	rate    = 60 // messages a second of each workload
)

// All workloads run at once on a cluster of real processes without faults. All their
// checkers find the run valid, and reach their floors.
func TestWorkloadsOnAHealthyCluster(t *testing.T) {
	ferry, err := nodes.Build(t.TempDir())
	require.NoError(t, err)
	c, err := nodes.NewCluster(nodes.Options{Binary: ferry, Dir: t.TempDir()})
	require.NoError(t, err)
	defer func() { require.NoError(t, c.Close()) }()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	require.NoError(t, c.Start(ctx))

	all := workload.All()
	run := work(ctx, t, c, all)
	require.False(t, t.Failed())
	for _, w := range all {
		for _, k := range w.Checkers(traffic.Seconds() / 10 * rate / workload.FullRate) {
			v := k.Check(run)
			t.Log(v.String())
			require.Equal(t, check.Valid, v.Result)
		}
	}
}

// work runs the phases of all workloads: setup, run and drain.
func work(ctx context.Context, t *testing.T, c *nodes.Cluster, all []workload.Workload) *history.Run {
	rec := history.NewRecorder()
	run := &history.Run{Began: rec.Began()}
	var working sync.WaitGroup
	for i, w := range all {
		e := &workload.Env{
			Dial: func(ctx context.Context, i int, opts ...client.Option) (*client.Conn, error) {
				return client.Dial(ctx, c.URL(i), opts...)
			},
			Recorder: rec, Rand: rand.New(rand.NewPCG(1, uint64(i))), Rate: rate,
		}
		require.NoError(t, w.Setup(ctx, e))
		working.Go(func() {
			short, cancel := context.WithTimeout(ctx, traffic)
			defer cancel()
			if err := w.Run(short, e); err != nil {
				t.Errorf("run %s: %v", w.Name(), err)
			}
			if err := w.Drain(ctx, e); err != nil {
				t.Errorf("drain %s: %v", w.Name(), err)
			}
		})
	}
	working.Wait()
	run.Drained = rec.Now()
	require.Zero(t, rec.Counts().Open)
	committed := commitIndex(ctx, t, c)
	for _, n := range c.Nodes() {
		run.Replicas = append(run.Replicas, replica(ctx, t, n, committed))
	}
	run.Ops, run.Ended = rec.Ops(), rec.Now()
	return run
}

// commitIndex returns the leader's commit index. Every operation with a response is
// at or before it.
func commitIndex(ctx context.Context, t *testing.T, c *nodes.Cluster) uint64 {
	conn, err := client.Dial(ctx, c.URL(0))
	require.NoError(t, err)
	defer conn.Close()
	info, err := conn.Cluster(ctx)
	require.NoError(t, err)
	return info.Groups[0].CommitIndex
}

// replica returns the status of a node's own queues, after the node has applied all
// committed entries.
func replica(ctx context.Context, t *testing.T, n *nodes.Node, committed uint64) history.Replica {
	conn, err := client.Dial(ctx, "ferry://"+n.Addr, client.WithFollowLeader(false))
	require.NoError(t, err)
	defer conn.Close()
	caughtUp := func() bool {
		info, err := conn.Cluster(ctx, client.Stale())
		if err != nil || len(info.Groups) == 0 {
			return false
		}
		return info.Groups[0].AppliedIndex >= committed
	}
	require.Eventually(t, caughtUp, time.Minute, 10*time.Millisecond)
	r := history.Replica{Node: n.Name}
	for q, err := range conn.Queues(ctx, "", client.Stale()) {
		require.NoError(t, err)
		r.Queues = append(r.Queues, workload.QueueOf(q))
	}
	return r
}
