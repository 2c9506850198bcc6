package health

import (
	"fmt"
	"slices"
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/transport/api"
)

// shardsNamed bounds the shards in the problem of a node.
const shardsNamed = 4

// State is the health of a node in a word or two.
type State string

const (
	Healthy     State = "healthy"
	Unreachable State = "unreachable"
	DiskFull    State = "disk full"
	Unhealthy   State = "unhealthy"  // a replica is lost, unfit or not in step
	NoLeader    State = "no leader"  // in any of its shards
	NoCommits   State = "no commits" // in one of its shards
)

// Node is a node with its replicas. In a cluster without shards, a node that is being replaced appears
// once for each of its servers.
type Node struct {
	client.LayoutNode
	Usage client.NodeUsage // zero if it has not answered

	replicas []replica
}

type replica struct {
	client.MemberInfo
	shard *Shard
}

func (r replica) isUnfit() bool { return r.Unfit != "" }
func (r replica) isLed() bool   { return r.shard.Led() }

// isLost reports whether the node has had the replica, and runs without it. If no replica of the shard has
// answered, the members come from the layout, which also lists replicas that are only planned. Then only a
// data directory that was replaced shows a loss.
func (r replica) isLost() bool {
	reported := slices.ContainsFunc(r.shard.Status.Members, func(m client.MemberInfo) bool { return m.Healthy || m.LastIndex > 0 })
	return r.Lost && (reported || r.MachineVersion == 0)
}

// isTooOld reports whether the node runs, and is refused for its build.
func (r replica) isTooOld() bool {
	return r.MachineVersion != 0 && r.MachineVersion < max(api.VersionServed, r.shard.Status.MachineVersion)
}

// fails reports whether the replica is unhealthy although its shard has a leader.
func (r replica) fails() bool { return !r.Healthy && r.isLed() }

// Answers reports whether a member runs and can be reached. It may be unhealthy nevertheless: while
// it catches up, or has no leader. The build of a member is known only while there is a link to it.
func Answers(m client.MemberInfo) bool {
	return !m.Lost && (m.Healthy || m.MachineVersion != 0 || m.Unfit != "")
}

// Nodes returns the nodes of the layout, or else the members of main, in their order.
func (c Cluster) Nodes() (nodes []Node) {
	for _, n := range c.Layout.Nodes {
		nodes = append(nodes, Node{LayoutNode: n, Usage: c.usageOf(n.Name)})
	}
	for _, s := range c.Shards() {
		for _, m := range s.Status.Members {
			at := slices.IndexFunc(nodes, func(n Node) bool { return n.Name == m.Node })
			if !c.Sharded() {
				u := c.usageOf(m.Node)
				if m.Lost {
					u = client.NodeUsage{Zone: u.Zone} // the rest belongs to the node's new server
				}
				n := client.LayoutNode{Name: m.Node, ServerID: m.ServerID, Zone: u.Zone, Connected: Answers(m) || m.Lost}
				at, nodes = len(nodes), append(nodes, Node{LayoutNode: n, Usage: u})
			}
			if at >= 0 {
				nodes[at].replicas = append(nodes[at].replicas, replica{m, &s})
			}
		}
	}
	return nodes
}

func (c Cluster) usageOf(node string) client.NodeUsage {
	if i := slices.IndexFunc(c.Usage, func(u client.NodeUsage) bool { return u.Node == node }); i >= 0 {
		return c.Usage[i]
	}
	return client.NodeUsage{}
}

func nodeNamed(nodes []Node, name string) Node {
	if i := slices.IndexFunc(nodes, func(n Node) bool { return n.Name == name }); i >= 0 {
		return nodes[i]
	}
	return Node{}
}

// StateOf returns the health of one replica.
func (c Cluster) StateOf(s Shard, m client.MemberInfo) State {
	return Node{client.LayoutNode{Connected: Answers(m) || m.Lost}, c.usageOf(m.Node), []replica{{m, &s}}}.State()
}

// State returns the health of the node.
func (n Node) State() State {
	switch {
	case n.has(replica.isTooOld):
		return Unhealthy
	case !n.Connected && !n.has(replica.isLost):
		return Unreachable
	case n.Usage.DiskFull:
		return DiskFull
	case n.has(replica.isLost), n.has(replica.isUnfit), n.has(replica.fails):
		return Unhealthy
	case n.has(func(r replica) bool { return r.shard.CommitsNothing() }):
		return NoCommits
	case len(n.replicas) > 0 && !n.has(replica.isLed):
		return NoLeader
	}
	return Healthy
}

func (n Node) has(is func(replica) bool) bool { return slices.ContainsFunc(n.replicas, is) }

// shards names the shards of some of the node's replicas in a text.
func (n Node) shards(is func(replica) bool) string {
	var titles []string
	for _, r := range those(n.replicas, is) {
		titles = append(titles, r.shard.title)
	}
	if titles = slices.Compact(titles); len(titles) > shardsNamed {
		return fmt.Sprintf("%s and %d more", list(titles[:shardsNamed]), len(titles)-shardsNamed)
	}
	return list(titles)
}

func (c Cluster) nodeProblems(n Node) (all []Problem) {
	add := func(severity Severity, kind, title, advice string, command *remedy.Command) {
		all = append(all, Problem{Severity: severity, Kind: kind, Node: n.Name, ServerID: n.ServerID,
			Title: "node " + n.Name + " " + title, Remedy: advice, Command: command})
	}
	switch state := n.State(); {
	case n.has(replica.isTooOld):
		add(Degraded, "too_old", fmt.Sprintf("runs the build %q, which is too old for node %s", n.replicas[0].Build, c.Node),
			"Upgrade it, and keep its data directory. Releases before "+api.ReleaseServed+" cannot run beside this one, so upgrade all such nodes at once.", nil)
	case state == Unreachable && n.Removed:
		add(Degraded, "unreachable", "was given up, and cannot return with its data directory", "It leaves this list when its shards have leaders, and have replaced its replicas.", nil)
	case state == Unreachable && slices.ContainsFunc(c.Warnings, func(w client.NodeWarning) bool { return w.Kind == WarningOutdated }):
		add(Degraded, "unreachable", "does not answer", "Keep its data directory, which may have the only copy of confirmed messages: see the warning "+WarningOutdated+".", nil)
	case state == Unreachable && c.mayRemove(n): // by server ID, so that the command never hits its replacement
		add(Degraded, "unreachable", "does not answer", "Start it, or repair the network. If it has stopped by itself, read its log first. Use this command only if the node will never come back.",
			remedy.Ferry("cluster remove", n.ServerID))
	case state == Unreachable:
		add(Degraded, "unreachable", "does not answer node "+c.Node, "Start it with its data directory, or repair the network.", nil)
	case n.has(replica.isLost):
		add(Degraded, "lost_replica", "runs without its replica of "+n.shards(replica.isLost),
			"Where there is a leader, the node gets a new replica, and the leader removes the old server when that has caught up.", nil)
	case n.has(replica.fails) && !n.has(replica.isUnfit) && c.Confirmed:
		add(Degraded, "not_in_step", "is connected, but not in step with the leader of "+n.shards(replica.fails),
			"Wait: this is usual after a start, after a change of leader, and for a new replica. If it lasts, read the node's log.", nil)
	}
	var reasons []string
	for _, r := range those(n.replicas, replica.isUnfit) {
		if why := "in " + n.shards(func(x replica) bool { return x.Unfit == r.Unfit }) + ": " + r.Unfit; !slices.Contains(reasons, why) {
			reasons = append(reasons, why)
		}
	}
	if len(reasons) > 0 {
		add(Degraded, "unfit", "is unhealthy "+strings.Join(reasons, "; "), "Keep the other nodes running, so that it can catch up. If this lasts, read its log.", nil)
	}
	fragile := n.shards(func(r replica) bool { return r.Voter && r.fails() && r.shard.Status.FailureTolerance == 0 })
	if fragile != "" && c.Confirmed && len(all) > 0 {
		all[0].Severity, all[0].Detail = Critical, "If one more node fails, "+fragile+" may stop."
	}
	if n.Usage.DiskFull {
		add(Degraded, "disk_full", "has a full disk", moreDisk, nil)
	}
	held := those(c.Layout.Shards, func(s client.ShardInfo) bool { return slices.Contains(listed(s), n.Name) })
	switch {
	case !n.Draining || n.Removed || !c.mainIsLed(): // both commands need a leader of main
	case n.has(func(r replica) bool { return !r.isLed() }): // that replica cannot move
	case len(held) > 0:
		add(Notice, "draining", "is being drained, and still has "+api.Count(len(held), "replica"),
			"This command waits until they have moved.", remedy.Ferry("cluster drain", n.Name))
	default:
		add(Notice, "drained", "is drained, and gets no replicas", "Undo the drain, or use this command if the node is to leave.",
			remedy.Ferry("cluster remove", n.ServerID))
	}
	return all
}

// mayRemove reports whether all shards of a node have a leader with a majority that cannot reach it.
func (c Cluster) mayRemove(n Node) bool {
	return c.Confirmed && c.mainIsLed() && !n.has(func(r replica) bool { return !r.isLed() || r.shard.needsUnfit() || Answers(r.MemberInfo) })
}
