package status

import (
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/health"
	"github.com/ferrymq/ferrymq/internal/admin/view"
)

// Node is a server of the cluster.
type Node struct {
	Name, ServerID string
	Addr           string // for clients
	Build          string
	Health         State
	Usage          client.NodeUsage // zero if it has not answered

	// In a cluster without shards:
	Role   string
	Behind uint64 // entries that the longest log has more

	// In a cluster with shards:
	Zone            string
	Draining        bool
	Replicas, Leads int
}

var nodeStates = map[health.State]State{
	health.Healthy:     {"answers", Good},
	health.Unhealthy:   {"not in step", Blocked},
	health.NoLeader:    {"has no leader", Blocked},
	health.NoCommits:   {"commits nothing", Urgent},
	health.DiskFull:    {"disk full", Urgent},
	health.Unreachable: {"does not answer", Urgent},
}

// Uptime returns how long the node has run, or 0.
func (n Node) Uptime() time.Duration { return time.Duration(n.Usage.UptimeMs) * time.Millisecond }

// Nodes returns the servers of the cluster.
func (c Cluster) Nodes() []Node {
	nodes := c.memberNodes()
	if c.Sharded() {
		nodes = c.placedNodes()
	}
	for i, n := range health.Cluster(c).Nodes() {
		nodes[i].Health = nodeStates[n.State()]
		if n.Connected {
			nodes[i].Usage = n.Usage
		}
	}
	return nodes
}

func (c Cluster) memberNodes() (nodes []Node) {
	var newest uint64 // all members are asked at the same time, and the commit index is read later
	for _, m := range c.Members() {
		newest = max(newest, m.LastIndex)
	}
	for _, m := range c.Members() {
		n := Node{Name: m.Node, ServerID: m.ServerID, Addr: m.ClientAddr, Build: m.Build, Role: "learner"}
		switch {
		case m.Leader:
			n.Role = "leader"
		case m.Voter:
			n.Role = "follower"
		}
		if m.LastIndex > 0 {
			n.Behind = newest - m.LastIndex
		}
		nodes = append(nodes, n)
	}
	return nodes
}

func (c Cluster) placedNodes() (nodes []Node) {
	for _, p := range view.NodesOf(c.Layout, c.ClusterInfo) {
		nodes = append(nodes, Node{Name: p.Name, ServerID: p.ServerID, Addr: p.ClientAddr, Build: p.Build,
			Zone: p.Zone, Draining: p.Draining, Replicas: len(p.Replicas), Leads: len(p.Leads)})
	}
	return nodes
}
