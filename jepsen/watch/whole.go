package watch

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
)

// wholeLook is how long Whole waits for the cluster before it removes dead servers.
const wholeLook = 500 * time.Millisecond

// Whole waits until every node is a healthy voter. A node with a new disk is a new server,
// and becomes a voter only when its dead predecessor is removed, which takes the leader a
// minute. Whole removes it sooner, and logs that.
func Whole(ctx context.Context, c *nodes.Cluster, admin *client.Conn, logf func(string, ...any)) error {
	for {
		look, cancel := context.WithTimeout(ctx, wholeLook)
		err := c.Settled(look, admin)
		cancel()
		if err == nil || ctx.Err() != nil {
			return err
		}
		removeDead(ctx, c, admin, logf)
	}
}

// removeDead removes the dead servers of nodes that were rebuilt.
func removeDead(ctx context.Context, c *nodes.Cluster, admin *client.Conn, logf func(string, ...any)) {
	_, g, err := c.Leader(ctx, admin)
	if err != nil {
		return
	}
	alive := map[string]bool{}
	for _, m := range g.Members {
		alive[m.Node] = alive[m.Node] || m.Healthy
	}
	for _, m := range g.Members {
		if !m.Healthy && alive[m.Node] {
			_, err := admin.RemoveServer(ctx, m.ServerID)
			logf("a person removes the dead server %s: %v", m.ServerID, err)
		}
	}
}

// WholeShards waits until every shard is open, and has a healthy voter on exactly the nodes of its
// plan, which are as many as it wants. It returns the layout, and the status of each shard. Nothing
// helps the cluster.
func WholeShards(ctx context.Context, c *nodes.Cluster, admin *client.Conn) (client.ShardLayout, []client.GroupInfo, error) {
	var last error
	for {
		l, groups, err := lookAtShards(ctx, c, admin)
		if err == nil {
			return l, groups, nil
		}
		select {
		case <-ctx.Done():
			return l, nil, fmt.Errorf("the shards are not whole: %w", cmp.Or(last, err))
		case <-time.After(2 * replicasPoll):
			last = err
		}
	}
}

func lookAtShards(ctx context.Context, c *nodes.Cluster, admin *client.Conn) (l client.ShardLayout, _ []client.GroupInfo, err error) {
	ctx, cancel := context.WithTimeout(ctx, 10*wholeLook)
	defer cancel()
	for _, n := range c.Nodes() { // a leader may not have noticed a restart yet
		if err := n.CheckVoter(ctx); err != nil {
			return l, nil, fmt.Errorf("%s: %w", n.Name, err)
		}
	}
	if l, err = admin.Shards(ctx); err != nil {
		return l, nil, err
	}
	if steps := l.Steps(); len(steps) > 0 {
		return l, nil, fmt.Errorf("%v", steps)
	}
	info, err := admin.Cluster(ctx)
	if err != nil || len(info.Groups) != len(l.Shards) {
		return l, nil, cmp.Or(err, fmt.Errorf("the status has %d groups of %d shards", len(info.Groups), len(l.Shards)))
	}
	for i, s := range l.Shards {
		if g := info.Groups[i]; s.State != client.ShardOpen || s.Leader == "" || g.Fault != "" || s.Replicas != len(s.Nodes) ||
			g.HealthyVoters != len(s.Nodes) || len(g.Members) != len(s.Nodes) {
			return l, nil, fmt.Errorf("shard %s is %s on %v, and led by %q: %s %+v", s.Name, s.State, s.Nodes, s.Leader, g.Fault, g.Members)
		}
	}
	return l, info.Groups, nil
}
