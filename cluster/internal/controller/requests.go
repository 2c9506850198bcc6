package controller

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/cluster/internal/link"
	"github.com/ferrymq/ferrymq/fsm/layout"
)

// The controller has no access to replicas. To decide about a shard, it asks the shard's nodes for a
// Report on what they have: a running replica, or a source, which is the stores of a replica that has
// retired (stopped for ever) or has crashed with its log in memory. The answers of one round are a survey.
// It shows which nodes are silent, and which node has the newest data.
//
// The controller also asks which names of queues and topics a shard still uses. It does so during a handover, the
// step before names go to another shard (layout.Handover). And it does so for names with an implicit assignment,
// which a shard owns only as long as their memory queue or topic exists.

// Kinds of requests between nodes. The controller answers the first one, and package cluster the others.
const (
	RequestEnlist  = "enlist"  // Enlistment -> nothing, by the leader of main
	RequestReport  = "report"  // ShardRequest -> Report
	RequestLeaving = "leaving" // ShardRequest -> Names: one that is in use and that the handover would give away, or none
	RequestUnused  = "unused"  // ShardRequest -> Names: those with an implicit assignment that are not in use
)

// Enlistment describes a node for the layout. A node sends it to be added there, and repeats it in each Report.
type Enlistment struct {
	Folder string // server ID of its data directory
	Addr   string // for other nodes
	Zone   string `body:"required"`
}

// ShardRequest asks about a shard.
type ShardRequest struct {
	Group    uint32
	Revision uint64 `body:"required"` // RequestLeaving: revision of the layout in which the handover began
	Name     string // RequestLeaving: only ask whether this name exists, without a handover
}

// Names answers RequestLeaving and RequestUnused.
type Names struct {
	Names []string `body:"required"`
	// Destination is set if nothing with the leaving name exists, but the shard would send messages to it: it is a
	// queue's target for dead letters, the queue of an SNS subscription, or an exchange's alternate for unroutable messages.
	Destination bool
}

// Report says what a node has of a shard.
type Report struct {
	Node string
	Enlistment
	Layout uint64 // revision of the layout that the node follows
	// Busy is set while the node founds the shard, or opens, closes or reads its stores.
	Busy bool
	// HasReplica is set if the node has a replica that has not retired.
	HasReplica bool
	ServerID   string   // of that replica; no other server of this data directory can run again
	Generation uint64   // of that replica
	Numbers    uint64   // the highest index or token in its state, above which the next generation begins; 0 unless it leads
	Best       Position // of that replica or of the source, whichever is newer
	Notes      []string `body:"required"` // what the last founding has dropped

	ElectionMs uint32 // how long an election takes on the node's disk
}

// Position is the end of a replica's log. The zero value means that there is no data. The generation rises each time
// the shard starts again as a new Raft group, which one node founds.
type Position struct {
	Generation uint64
	Term       uint64
	Index      uint64
	Voters     []string `body:"required"` // server IDs in its last configuration; of a source, only in a memory shard
}

// Compare orders positions by generation, then term, then index.
func (p Position) Compare(other Position) int {
	if p.Index == 0 || other.Index == 0 { // any data is newer than none, whatever the generation
		return cmp.Compare(p.Index, other.Index)
	}
	return cmp.Or(cmp.Compare(p.Generation, other.Generation), cmp.Compare(p.Term, other.Term), cmp.Compare(p.Index, other.Index))
}

// survey has the reports of a shard's nodes.
type survey struct {
	reports []Report // ordered by node
	silent  []string // nodes that have not answered, or that run with another data directory than the layout names
}

// ask asks nodes for their reports on a shard. A node whose data directory has left the cluster
// (is banned) has nothing, and is in neither list.
func (c *Controller) ask(ctx context.Context, l *layout.Layout, s *layout.Shard, nodes []string) (v survey) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	nodes = slices.DeleteFunc(slices.Clone(nodes), func(node string) bool { return l.Banned(l.Node(node).Folder) })
	for _, r := range link.AskAll[ShardRequest, Report](ctx, c.o.Peers, nodes, RequestReport, ShardRequest{Group: s.Group}) {
		// A node that runs with another data directory (Folder) cannot speak for the one in the layout.
		if n := l.Node(r.Node); n != nil && n.Folder == r.Folder {
			if r.Best.Generation < s.Created {
				r.Best = Position{} // the data is of an earlier shard with the same group number
			}
			v.reports = append(v.reports, r)
		}
	}
	slices.SortFunc(v.reports, func(a, b Report) int { return strings.Compare(a.Node, b.Node) })
	v.silent = slices.DeleteFunc(nodes, func(node string) bool { return v.of(node) != nil })
	return v
}

// of returns the report of a node, or nil.
func (v survey) of(node string) *Report {
	if i := slices.IndexFunc(v.reports, func(r Report) bool { return r.Node == node }); i >= 0 {
		return &v.reports[i]
	}
	return nil
}

// slowElections returns the time that two elections take on the slowest disk. The controller waits at least
// that much longer for a leader, so that it does not give up a generation only because its disks are slow.
func (v survey) slowElections() (longest time.Duration) {
	for _, r := range v.reports {
		longest = max(longest, 2*time.Duration(r.ElectionMs)*time.Millisecond)
	}
	return longest
}

// best returns the report with the newest data, or the zero value if there is none.
func (v survey) best() Report {
	if len(v.reports) == 0 {
		return Report{}
	}
	return slices.MaxFunc(v.reports, func(a, b Report) int { return a.Best.Compare(b.Best) })
}
