package view

import "github.com/ferrymq/ferrymq/client"

// Cluster is the cluster as JSON for programs.
type Cluster struct {
	ClusterID string        `json:"cluster_id"`
	Node      string        `json:"answered_by"`
	Groups    []Group       `json:"groups"`
	Warnings  []NodeWarning `json:"warnings,omitempty"`
	Usage     []NodeUsage   `json:"usage,omitempty"`             // of the nodes that answer
	Unapplied uint64        `json:"unapplied_entries,omitempty"` // with --stale: log entries that are missing here
	Problems  []Problem     `json:"problems,omitempty"`

	// Only in a cluster with shards:
	Nodes  []Node  `json:"nodes,omitempty"`
	Shards []Shard `json:"shards,omitempty"`
}

// Problem is a problem of a node or shard. Its text has the remedy, unless there are several.
type Problem struct {
	Severity string `json:"severity"` // critical, degraded or notice
	Kind     string `json:"kind"`
	Node     string `json:"node,omitempty"`
	Shard    string `json:"shard,omitempty"`
	Text     string `json:"text"`

	// Only for a held queue:
	Queue    string   `json:"queue,omitempty"`
	Remedies []Remedy `json:"remedies,omitempty"`
}

// Remedy is one way to solve a problem.
type Remedy struct {
	Text    string `json:"text"`
	Command string `json:"command,omitempty"`
	Loss    string `json:"loss,omitempty"` // what the command deletes
}

// NodeWarning is a problem of a node, with its remedy.
type NodeWarning struct {
	Node    string `json:"node"`
	Kind    string `json:"kind"`
	Problem string `json:"problem"`
	Remedy  string `json:"remedy"`
}

// NodeUsage is what a node uses of its machine. 0 means unknown, or no limit.
type NodeUsage struct {
	Node           string `json:"node"`
	UptimeMs       uint64 `json:"uptime_ms"`
	MemoryBytes    uint64 `json:"memory_bytes"`
	MemoryLimit    uint64 `json:"memory_limit_bytes"`
	DiskFree       uint64 `json:"disk_free_bytes"`
	DiskTotal      uint64 `json:"disk_total_bytes"`
	OpenFiles      uint64 `json:"open_files"`
	OpenFilesLimit uint64 `json:"open_files_limit"`
	DiskFull       bool   `json:"disk_full,omitempty"`
	Zone           string `json:"zone,omitempty"`
}

// Group is a Raft group.
type Group struct {
	Group        uint32   `json:"group"`
	Leader       string   `json:"leader"`
	Term         uint64   `json:"term"`
	CommitIndex  uint64   `json:"commit_index"`
	AppliedIndex uint64   `json:"applied_index"`
	Digest       string   `json:"digest"`
	Alarms       []string `json:"alarms"`   // the leader refuses publishes because of them
	Warnings     []string `json:"warnings"` // another node should lead because of them
	Members      []Member `json:"members"`

	FailureTolerance int `json:"failure_tolerance"` // voters that may fail before the group stops

	MachineVersion int    `json:"machine_version"`
	VersionNote    string `json:"machine_version_note"` // why it is not the newest, or which node is refused

	Shard string `json:"shard,omitempty"` // its name, in a cluster with shards
	Fault string `json:"fault,omitempty"` // why this is not the status from its leader
}

// Member is a node in a Raft group.
type Member struct {
	Node          string `json:"node"`
	ServerID      string `json:"server_id"`
	Addr          string `json:"address"`
	ClientAddr    string `json:"client_address"`
	Voter         bool   `json:"voter"`
	Leader        bool   `json:"leader"`
	Healthy       bool   `json:"healthy"`
	LastIndex     uint64 `json:"last_index"`
	LastContactMs int64  `json:"last_contact_ms"` // -1: unknown

	Build          string `json:"build"`           // "": unknown
	MachineVersion int    `json:"machine_version"` // the newest that the build supports; 0: unknown
	Unfit          string `json:"unfit,omitempty"` // why a member that answers is not healthy
	Lost           bool   `json:"lost,omitempty"`  // its node runs without this replica
}

// ClusterOf converts the status of a cluster.
func ClusterOf(info client.ClusterInfo) Cluster {
	v := Cluster{ClusterID: info.ClusterID, Node: info.Node, Groups: []Group{}}
	for _, w := range info.Warnings {
		v.Warnings = append(v.Warnings, NodeWarning(w))
	}
	for _, u := range info.Usage {
		v.Usage = append(v.Usage, NodeUsage(u))
	}
	for _, g := range info.Groups {
		w := Group{Group: g.Group, Leader: g.Leader, Term: g.Term, CommitIndex: g.CommitIndex,
			AppliedIndex: g.AppliedIndex, Digest: g.Digest, Alarms: append([]string{}, g.Alarms...),
			Warnings: append([]string{}, g.Warnings...), Members: []Member{}, FailureTolerance: g.FailureTolerance,
			MachineVersion: g.MachineVersion, VersionNote: g.VersionNote, Shard: g.Shard, Fault: g.Fault}
		for _, m := range g.Members {
			w.Members = append(w.Members, Member{
				Node: m.Node, ServerID: m.ServerID, Addr: m.Addr, ClientAddr: m.ClientAddr, Voter: m.Voter,
				Leader: m.Leader, Healthy: m.Healthy, LastIndex: m.LastIndex, LastContactMs: contactMillis(m),
				Build: m.Build, MachineVersion: m.MachineVersion, Unfit: m.Unfit, Lost: m.Lost,
			})
		}
		v.Groups = append(v.Groups, w)
	}
	return v
}

func contactMillis(m client.MemberInfo) int64 {
	if m.LastContact < 0 {
		return -1
	}
	return m.LastContact.Milliseconds()
}
