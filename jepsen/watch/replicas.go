// Package watch observes a running cluster through package client: the leader and the
// indexes of each node during a run (Prober), the state of each replica at its end
// (Replicas), and the recovery after a fault (Whole).
//
// It injects no faults and judges nothing.
package watch

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/jepsen/history"
	"github.com/ferrymq/ferrymq/jepsen/workload"
)

// replicasPoll is how often replicas are compared while they catch up.
const replicasPoll = 50 * time.Millisecond

// Replicas waits until every node has applied the same index, and returns each
// node's digest and queues at that index.
func Replicas(ctx context.Context, urls map[string]string, credentials string) ([]history.Replica, error) {
	return ReplicasOf(ctx, 0, urls, credentials)
}

// ReplicasOf is Replicas for the nodes of one shard.
func ReplicasOf(ctx context.Context, group uint32, urls map[string]string, credentials string) ([]history.Replica, error) {
	conns := map[string]*client.Conn{}
	defer func() {
		for _, c := range conns {
			c.Close() // it was never used for messages
		}
	}()
	for name, url := range urls {
		c, err := client.Dial(ctx, url, client.WithFollowLeader(false), client.WithName("collector"), client.WithCredentials(credentials))
		if err != nil {
			return nil, fmt.Errorf("ask %s for its queues: %w", name, err)
		}
		conns[name] = c
	}
	tick := time.NewTicker(replicasPoll)
	defer tick.Stop()
	for {
		all, err := atOneIndex(ctx, group, conns)
		if err == nil {
			return all, nil
		}
		select {
		case <-ctx.Done():
			return all, errors.Join(err, ctx.Err())
		case <-tick.C:
		}
	}
}

// atOneIndex reads every replica between two reads of its applied index. All
// indexes must be equal.
func atOneIndex(ctx context.Context, group uint32, conns map[string]*client.Conn) ([]history.Replica, error) {
	var all []history.Replica
	for name, c := range conns {
		before, err := groupOf(ctx, c, name, group)
		if err != nil {
			return all, err
		}
		r := history.Replica{Node: name, Group: group, Applied: before.AppliedIndex, Digest: before.Digest}
		for q, err := range c.Queues(ctx, "", client.Stale()) {
			if err != nil {
				return all, fmt.Errorf("queues of %s: %w", name, err)
			}
			if q.Shard == before.Shard {
				r.Queues = append(r.Queues, workload.QueueOf(q))
			}
		}
		after, err := groupOf(ctx, c, name, group)
		if err != nil {
			return all, err
		}
		all = append(all, r)
		if after.AppliedIndex != before.AppliedIndex || r.Applied != all[0].Applied {
			return all, fmt.Errorf("%s is at %d, %s at %d", name, after.AppliedIndex, all[0].Node, all[0].Applied)
		}
	}
	return all, nil
}

func groupOf(ctx context.Context, c *client.Conn, name string, group uint32) (client.GroupInfo, error) {
	info, err := c.Cluster(ctx, client.Stale())
	switch {
	case err != nil:
		return client.GroupInfo{}, fmt.Errorf("ask %s: %w", name, err)
	case info.Node != name:
		return client.GroupInfo{}, fmt.Errorf("%s answered for %s", info.Node, name)
	}
	for _, g := range info.Groups {
		if g.Group == group {
			return g, nil
		}
	}
	return client.GroupInfo{}, fmt.Errorf("%s knows of no group %d", name, group)
}
