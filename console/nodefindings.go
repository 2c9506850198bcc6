package console

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/remedy"
	views "github.com/ferrymq/ferrymq/internal/view"
	"github.com/ferrymq/ferrymq/transport/api"
)

// clusterState is what the console knows of the nodes.
type clusterState struct {
	client.ClusterInfo
	// Confirmed is true if a leader with a majority has answered. If not, the connected node may be
	// the one that is cut off.
	Confirmed bool
	Layout    client.ShardLayout // zero in a cluster without shards
}

// Sharded reports whether the cluster has shards.
func (c clusterState) Sharded() bool { return c.Layout.Revision > 0 }

// Placed returns the nodes of a cluster with shards.
func (c clusterState) Placed() []views.Node { return views.NodesOf(c.Layout, c.ClusterInfo) }

// members returns the servers of the cluster. With shards there is one for each node, which is healthy
// while it is connected.
func (c clusterState) members() (all []client.MemberInfo) {
	if !c.Sharded() && len(c.Groups) > 0 {
		return c.Groups[0].Members
	}
	for _, n := range c.Layout.Nodes {
		all = append(all, client.MemberInfo{Node: n.Name, ServerID: n.ServerID, Healthy: n.Connected})
	}
	return all
}

// clusterOf asks the leader, and the connected node if there is none.
func clusterOf(ctx context.Context, conn *client.Conn) (clusterState, error) {
	short, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()
	if info, err := conn.Cluster(short); err == nil {
		return withLayout(ctx, conn, clusterState{ClusterInfo: info, Confirmed: true})
	}
	return staleClusterOf(ctx, conn)
}

// staleClusterOf asks only the connected node.
func staleClusterOf(ctx context.Context, conn *client.Conn) (clusterState, error) {
	info, err := conn.Cluster(ctx, client.Stale())
	if err != nil {
		return clusterState{}, err
	}
	return withLayout(ctx, conn, clusterState{ClusterInfo: info})
}

func withLayout(ctx context.Context, conn *client.Conn, c clusterState) (_ clusterState, err error) {
	if len(c.Groups) > 0 && c.Groups[0].Shard != "" {
		c.Layout, err = conn.Shards(ctx)
	}
	return c, err
}

// answers reports whether a member runs and can be reached. It may be unhealthy nevertheless: while
// it catches up, or has no leader. The build of a member is known only while there is a link to it.
func answers(m client.MemberInfo) bool { return m.Healthy || m.MachineVersion != 0 }

// answering returns how many of the members answer.
func answering(members []client.MemberInfo) (n int) {
	for _, m := range members {
		if answers(m) {
			n++
		}
	}
	return n
}

// What an alarm or a warning of a node means, and what to do.
var alarms = map[string][2]string{
	api.ExplainBacklog:   {"There are too many messages for the memory, so publishes are refused", "Let consumers drain the queues, or start the nodes with a higher --memory-limit."},
	api.ExplainMemory:    {"The memory is nearly full, so publishes are refused", "Let consumers drain the queues, or start the nodes with a higher --memory-limit."},
	api.ExplainDisk:      {"The disk is nearly full, so publishes are refused", "Let consumers drain the queues, or free disk space outside the data folder. Acks are still accepted."},
	api.ExplainLag:       {"The leader applies its log too slowly, so publishes are refused", "Look for other programs that use its processors."},
	api.ExplainSnapshots: {"A memory shard cannot write its snapshots fast enough, so publishes are refused", "Publish more slowly, or look for other programs that use the disk."},
	"slow_disk":          {"Writes to the log are slow", "Look for other programs that use the disk, or move the data folder to a faster one."},
	"open_files":         {"The node can hardly open more files, so clients may be refused", "Raise ulimit -n, or LimitNOFILE of systemd."},
}

const clusterPath = Path + "cluster"

func clusterFindings(c clusterState) (all []finding) {
	for _, w := range c.Warnings {
		all = append(all, finding{Level: notice, Key: "warning " + w.Node + " " + w.Kind, Link: clusterPath,
			Title: "Node " + w.Node + ": " + w.Problem, Remedy: "To solve it, " + w.Remedy + "."})
	}
	if c.Sharded() {
		return slices.Concat(shardFindings(c), placedFindings(c), all)
	}
	for _, g := range c.Groups {
		if !c.Confirmed {
			all = append(all, leaderFinding(c.Node, &g))
		}
		all = append(all, alarmFindings(&g)...)
		for _, m := range g.Members {
			if !m.Healthy && (c.Confirmed || !answers(m)) { // without a leader, no node is in step
				all = append(all, memberFinding(c, &g, m))
			}
		}
	}
	return all
}

// alarmFindings returns the alarms and warnings of a group's leader.
func alarmFindings(g *client.GroupInfo) (all []finding) {
	for _, name := range slices.Concat(g.Alarms, g.Warnings) {
		text, known := alarms[name]
		if !known {
			text[0] = "The leader reports: " + name
		}
		l := blocked
		if slices.Contains(g.Alarms, name) {
			l = urgent
		}
		all = append(all, finding{Level: l, Key: "alarm " + name, Title: text[0], Remedy: text[1], Link: clusterPath})
	}
	return all
}

// leaderFinding says why no leader has answered the connected node.
func leaderFinding(node string, g *client.GroupInfo) finding {
	f := finding{Level: urgent, Key: "leader", Link: clusterPath, Title: "Node " + node + " knows no leader",
		Detail:  "Unless this node is cut off from the others, nothing is published or delivered.",
		Remedy:  "Start the nodes that are down, or repair the network: a majority has to run.",
		Command: remedy.Ferry("cluster status").Flag("--stale")}
	if g.Leader != "" {
		f.Title = "The leader " + g.Leader + " does not answer, or reaches no majority"
	}
	voters := slices.DeleteFunc(slices.Clone(g.Members), func(m client.MemberInfo) bool { return !m.Voter })
	if n := answering(voters); n > len(voters)/2 {
		f.Remedy = fmt.Sprintf("%d of %d voters answer, so this should end within seconds. If it does not, read their logs.", n, len(voters))
	}
	return f
}

// memberFinding describes an unhealthy member. Its removal is offered only if a leader with a
// majority cannot reach it, and by server ID, so that the command never hits its replacement.
func memberFinding(c clusterState, g *client.GroupInfo, m client.MemberInfo) finding {
	f := finding{Level: blocked, Key: "node " + m.ServerID, Link: clusterPath, Title: "Node " + m.Node + " does not answer",
		Command: remedy.Ferry("cluster status")}
	replaced := slices.ContainsFunc(g.Members, func(other client.MemberInfo) bool { return other.Node == m.Node && answers(other) })
	switch {
	case m.Unfit != "":
		f.Title = "Node " + m.Node + " answers, but is not healthy: " + shown(m.Unfit)
		f.Remedy = "Keep the other nodes running, so that it can repair itself. If this lasts, read its log."
	case answers(m):
		f.Title = "Node " + m.Node + " is connected, but not in step with the leader"
		f.Remedy = "Wait: this is usual after a start, and after a change of leader. If it lasts, read the node's log."
	case !c.Confirmed:
		f.Title = "Node " + m.Node + " does not answer node " + c.Node
		f.Remedy, f.Command = "Start it with its data folder, or repair the network.", nil
	case replaced:
		f.Title = "Node " + m.Node + " has a new data folder, and its old server " + m.ServerID + " still counts as failed"
		f.Remedy = "Wait: the leader removes the old server when the new one has caught up."
	default:
		f.Remedy = "Start it, or repair the network. Use this command only if the node will never come back."
		f.Command = remedy.Ferry("cluster remove", m.ServerID)
	}
	if c.Confirmed && g.FailureTolerance == 0 && m.Voter {
		f.Level, f.Detail = urgent, "If one more node fails, the cluster stops."
	}
	return f
}
