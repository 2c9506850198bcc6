package status

import (
	"context"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/view"
)

// Cluster has the last reports of the nodes.
type Cluster struct {
	client.ClusterInfo
	// Confirmed is true if a leader with a majority has answered. If not, the connected node may be
	// the one that is cut off.
	Confirmed bool
	Layout    client.ShardLayout // zero in a cluster without shards
}

// Sharded reports whether the cluster has shards.
func (c Cluster) Sharded() bool { return c.Layout.Revision > 0 }

// Placed returns the nodes of a cluster with shards.
func (c Cluster) Placed() []view.Node { return view.NodesOf(c.Layout, c.ClusterInfo) }

// Members returns the servers of the cluster. With shards there is one for each node, which is healthy
// while it is connected.
func (c Cluster) Members() (all []client.MemberInfo) {
	if !c.Sharded() && len(c.Groups) > 0 {
		return c.Groups[0].Members
	}
	for _, n := range c.Layout.Nodes {
		all = append(all, client.MemberInfo{Node: n.Name, ServerID: n.ServerID, Healthy: n.Connected})
	}
	return all
}

// ClusterOf asks the leader, and the connected node if there is none.
func ClusterOf(ctx context.Context, conn *client.Conn) (Cluster, error) {
	short, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	if info, err := conn.Cluster(short); err == nil {
		return withLayout(ctx, conn, Cluster{ClusterInfo: info, Confirmed: true})
	}
	return StaleClusterOf(ctx, conn)
}

// StaleClusterOf asks only the connected node.
func StaleClusterOf(ctx context.Context, conn *client.Conn) (Cluster, error) {
	info, err := conn.Cluster(ctx, client.Stale())
	if err != nil {
		return Cluster{}, err
	}
	return withLayout(ctx, conn, Cluster{ClusterInfo: info})
}

func withLayout(ctx context.Context, conn *client.Conn, c Cluster) (_ Cluster, err error) {
	if len(c.Groups) > 0 && c.Groups[0].Shard != "" {
		c.Layout, err = conn.Shards(ctx)
	}
	return c, err
}

// Answers reports whether a member runs and can be reached. It may be unhealthy nevertheless: while
// it catches up, or has no leader. The build of a member is known only while there is a link to it.
func Answers(m client.MemberInfo) bool { return m.Healthy || m.MachineVersion != 0 }

// Answering returns how many of the members answer.
func Answering(members []client.MemberInfo) (n int) {
	for _, m := range members {
		if Answers(m) {
			n++
		}
	}
	return n
}

// Successors returns the nodes that can take over the leadership of a group.
func Successors(g client.GroupInfo) (nodes []string) {
	for _, m := range g.Members {
		if m.Voter && m.Healthy && !m.Leader {
			nodes = append(nodes, m.Node)
		}
	}
	return nodes
}

// HasVersion3 reports whether the cluster has exchanges and schedules. If not, they must not be asked
// for, because the client would wait for their machine version.
func (c Cluster) HasVersion3() bool { return len(c.Groups) > 0 && c.Groups[0].MachineVersion >= 3 }
