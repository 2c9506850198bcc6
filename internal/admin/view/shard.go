package view

import (
	"slices"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/health"
)

// Shard is the JSON of a shard.
type Shard struct {
	Name        string   `json:"name"`
	Group       uint32   `json:"group"`
	Family      string   `json:"family,omitempty"`
	Durability  string   `json:"durability"`
	State       string   `json:"state"`
	Generation  uint64   `json:"generation"`
	Leader      string   `json:"leader"`
	Behind      bool     `json:"behind"`   // with a revocation of rights; also set without a leader
	Replicas    int      `json:"replicas"` // wanted; 0: one on every node
	Nodes       []string `json:"nodes"`
	Leaving     []string `json:"leaving"`
	Voters      []string `json:"voters"`
	Names       []string `json:"names"`
	MemoryNames []string `json:"memory_names"` // assigned only for a memory queue or topic

	Waits map[string]string `json:"waits,omitempty"` // by node: what it lacks for its replica
}

// ShardsOf converts shards.
func ShardsOf(all []client.ShardInfo) []Shard {
	views := []Shard{}
	for _, s := range all {
		views = append(views, Shard{
			Name: s.Name, Group: s.Group, Family: s.Family, Durability: s.Durability.String(), State: string(s.State),
			Generation: s.Generation, Leader: s.Leader, Behind: s.Behind, Replicas: s.Replicas,
			Nodes: listOf(s.Nodes), Leaving: listOf(s.Leaving), Voters: listOf(s.Voters),
			Names: listOf(s.Names), MemoryNames: listOf(s.MemoryNames), Waits: s.Waits,
		})
	}
	return views
}

// listOf returns a list that is never null in JSON.
func listOf(all []string) []string { return append([]string{}, all...) }

// Node is the JSON of a node in a cluster with shards.
type Node struct {
	Name      string `json:"node"`
	ServerID  string `json:"server_id"` // of its data directory
	Zone      string `json:"zone,omitempty"`
	Draining  bool   `json:"draining"`
	Connected bool   `json:"connected"` // to the node that answered

	// These are known only of a node that has a replica.
	Addr           string `json:"address,omitempty"`
	ClientAddr     string `json:"client_address,omitempty"`
	Build          string `json:"build,omitempty"`
	MachineVersion int    `json:"machine_version,omitempty"`

	// Names of shards.
	Replicas  []string `json:"replicas"`
	Leads     []string `json:"leads"`
	Unhealthy []string `json:"unhealthy"` // whose leader reports the node's replica as unhealthy
}

// NodesOf returns the nodes of a layout, with what the shards say about their replicas.
func NodesOf(l client.ShardLayout, info client.ClusterInfo) (nodes []Node) {
	for _, n := range l.Nodes {
		v := Node{Name: n.Name, ServerID: n.ServerID, Zone: n.Zone, Draining: n.Draining, Connected: n.Connected,
			Replicas: []string{}, Leads: []string{}, Unhealthy: []string{}}
		for _, s := range l.Shards {
			if slices.Contains(s.Nodes, n.Name) || slices.Contains(s.Leaving, n.Name) {
				v.Replicas = append(v.Replicas, s.Name)
			}
			v.addGroup(s.Name, health.GroupOfShard(info, s))
		}
		nodes = append(nodes, v)
	}
	return nodes
}

func (n *Node) addGroup(shard string, g client.GroupInfo) {
	if g.Leader == n.Name {
		n.Leads = append(n.Leads, shard)
	}
	for _, m := range g.Members {
		if m.Node != n.Name {
			continue
		}
		if n.MachineVersion == 0 {
			n.Addr, n.ClientAddr, n.Build, n.MachineVersion = m.Addr, m.ClientAddr, m.Build, m.MachineVersion
		}
		if !m.Healthy && g.Leader != "" && g.Fault == "" && !slices.Contains(n.Unhealthy, shard) {
			n.Unhealthy = append(n.Unhealthy, shard)
		}
	}
}

// LayoutChange is the JSON of a change of shards, or of moves of their replicas.
type LayoutChange struct {
	Shard    string   `json:"shard,omitempty"`
	Node     string   `json:"node,omitempty"`
	Done     string   `json:"done"`
	DryRun   bool     `json:"dry_run"`
	Revision uint64   `json:"revision"`
	Moves    []Move   `json:"moves"`        // of replicas
	Leaders  []Move   `json:"leader_moves"` // by a rebalance
	Notes    []string `json:"notes"`
}

// Move is the move of a replica or of a leadership.
type Move struct {
	Shard string `json:"shard"`
	From  string `json:"from"` // "": a replica is added
	To    string `json:"to"`   // "": a replica is removed
}

// With returns the view with the results of a change.
func (v LayoutChange) With(c client.LayoutChange) LayoutChange {
	v.Revision, v.Moves, v.Leaders, v.Notes = c.Revision, movesOf(c.Moves), movesOf(c.Leaders), listOf(c.Notes)
	return v
}

func movesOf(all []client.ShardMove) []Move {
	views := []Move{}
	for _, m := range all {
		views = append(views, Move(m))
	}
	return views
}

// durabilityOf returns "" in a cluster without further shards, where all queues are on disk.
func durabilityOf(shard string, d client.Durability) string {
	if shard == "" && d == client.DurabilityDisk {
		return ""
	}
	return d.String()
}
