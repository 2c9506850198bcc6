package watch

import (
	"context"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/nodes"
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
