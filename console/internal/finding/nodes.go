package finding

import (
	"fmt"
	"slices"
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/status"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/internal/text/visible"
	"github.com/ferrymq/ferrymq/transport/api"
)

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

// OfCluster returns the problems of the nodes and shards.
func OfCluster(c status.Cluster) (all []Finding) {
	for _, w := range c.Warnings {
		all = append(all, Finding{Harm: Notice, Key: "warning " + w.Node + " " + w.Kind, kind: kind{w.Kind, "nodes have the same warning: " + strings.ReplaceAll(w.Kind, "_", " ")}, subject: w.Node, Link: clusterPage,
			Title: "Node " + w.Node + ": " + w.Problem, Remedy: "To solve it, " + w.Remedy + "."})
	}
	if c.Sharded() {
		return slices.Concat(OfShards(c), placedFindings(c), all)
	}
	for _, g := range c.Groups {
		if !c.Confirmed {
			all = append(all, leaderFinding(c.Node, &g))
		}
		all = append(all, alarmFindings(&g)...)
		for _, m := range g.Members {
			if !m.Healthy && (c.Confirmed || !status.Answers(m)) { // without a leader, no node is in step
				all = append(all, memberFinding(c, &g, m))
			}
		}
	}
	return all
}

// alarmFindings returns the alarms and warnings of a group's leader.
func alarmFindings(g *client.GroupInfo) (all []Finding) {
	for _, name := range slices.Concat(g.Alarms, g.Warnings) {
		text, known := alarms[name]
		if !known {
			text[0] = "The leader reports: " + name
		}
		harm := Degraded
		if slices.Contains(g.Alarms, name) {
			harm = Critical
		}
		all = append(all, Finding{Harm: harm, Key: "alarm " + name, Title: text[0], Remedy: text[1], Link: clusterPage})
	}
	return all
}

// leaderFinding says why no leader has answered the connected node.
func leaderFinding(node string, g *client.GroupInfo) Finding {
	f := Finding{Harm: Critical, Key: "leader", Link: clusterPage, Title: "Node " + node + " knows no leader",
		Detail:  "Unless this node is cut off from the others, nothing is published or delivered.",
		Remedy:  "Start the nodes that are down, or repair the network: a majority has to run.",
		Command: remedy.Ferry("cluster status").Flag("--stale")}
	if g.Leader != "" {
		f.Title = "The leader " + g.Leader + " does not answer, or reaches no majority"
	}
	voters := slices.DeleteFunc(slices.Clone(g.Members), func(m client.MemberInfo) bool { return !m.Voter })
	if n := status.Answering(voters); n > len(voters)/2 {
		f.Remedy = fmt.Sprintf("%d of %d voters answer, so this should end within seconds. If it does not, read their logs.", n, len(voters))
	}
	return f
}

// memberFinding describes an unhealthy member. Its removal is offered only if a leader with a
// majority cannot reach it, and by server ID, so that the command never hits its replacement.
func memberFinding(c status.Cluster, g *client.GroupInfo, m client.MemberInfo) Finding {
	f := Finding{Harm: Degraded, Key: "node " + m.ServerID, Link: clusterPage, Title: "Node " + m.Node + " does not answer",
		Command: remedy.Ferry("cluster status")}
	replaced := slices.ContainsFunc(g.Members, func(other client.MemberInfo) bool { return other.Node == m.Node && status.Answers(other) })
	switch {
	case m.Unfit != "":
		f.Title = "Node " + m.Node + " answers, but is not healthy: " + visible.Lines(m.Unfit)
		f.Remedy = "Keep the other nodes running, so that it can repair itself. If this lasts, read its log."
	case status.Answers(m):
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
		f.Harm, f.Detail = Critical, "If one more node fails, the cluster stops."
	}
	return f
}
