package status

import (
	"slices"
	"time"

	"github.com/ferrymq/ferrymq/client"
)

// Node is a server of the cluster.
type Node struct {
	Name, ServerID string
	Addr           string // for clients
	Build          string
	Health         State
	Usage          client.NodeUsage // zero if it has not answered, or runs an older build

	// In a cluster without shards:
	Role   string
	Behind uint64 // entries that the longest log has more

	// In a cluster with shards:
	Zone            string
	Draining        bool
	Replicas, Leads int
}

var (
	answering = State{"answers", Good}
	notInStep = State{"not in step", Blocked}
	noLeader  = State{"has no leader", Blocked}
	silent    = State{"does not answer", Urgent}
)

// Uptime returns how long the node has run, or 0.
func (n Node) Uptime() time.Duration { return time.Duration(n.Usage.UptimeMs) * time.Millisecond }

// Nodes returns the servers of the cluster.
func (c Cluster) Nodes() []Node {
	nodes := c.memberNodes()
	if c.Sharded() {
		nodes = c.placedNodes()
	}
	for i := range nodes { // a silent server may be the old one of a node that answers
		n := &nodes[i]
		if at := slices.IndexFunc(c.Usage, func(u client.NodeUsage) bool { return u.Node == n.Name }); at >= 0 && n.Health != silent {
			n.Usage = c.Usage[at]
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
		n := Node{Name: m.Node, ServerID: m.ServerID, Addr: m.ClientAddr, Build: m.Build, Role: "learner", Health: silent}
		switch {
		case m.Leader:
			n.Role = "leader"
		case m.Voter:
			n.Role = "follower"
		}
		switch {
		case m.Healthy:
			n.Health = answering
		case Answers(m) && c.Confirmed:
			n.Health = notInStep
		case Answers(m):
			n.Health = noLeader
		}
		if m.LastIndex > 0 {
			n.Behind = newest - m.LastIndex
		}
		nodes = append(nodes, n)
	}
	return nodes
}

func (c Cluster) placedNodes() (nodes []Node) {
	for _, p := range c.Placed() {
		n := Node{Name: p.Name, ServerID: p.ServerID, Addr: p.ClientAddr, Build: p.Build, Health: answering,
			Zone: p.Zone, Draining: p.Draining, Replicas: len(p.Replicas), Leads: len(p.Leads)}
		switch {
		case !p.Connected:
			n.Health = silent
		case len(p.Unhealthy) > 0:
			n.Health = notInStep
		}
		nodes = append(nodes, n)
	}
	return nodes
}
