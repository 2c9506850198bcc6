package health

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Shard is a shard with the status of its Raft group.
type Shard struct {
	client.ShardInfo
	Status client.GroupInfo

	title string // its name in a text
}

// Shards returns the shards of the layout, or else main on its voters.
func (c Cluster) Shards() (all []Shard) {
	if !c.Sharded() && len(c.Groups) > 0 {
		s := Shard{client.ShardInfo{Name: api.MainShard, State: client.ShardOpen, Leader: c.Groups[0].Leader}, c.Groups[0], "the cluster"}
		s.Nodes = s.voters(func(client.MemberInfo) bool { return true })
		s.Voters = s.Nodes
		return []Shard{s}
	}
	for _, s := range c.Layout.Shards {
		g := GroupOfShard(c.ClusterInfo, s)
		s.Leader = g.Leader
		all = append(all, Shard{s, g, "shard " + s.Name})
	}
	return all
}

// Led reports whether the shard has a leader that is not known to be silent.
func (s Shard) Led() bool { return s.Status.Leader != "" && s.Status.Fault == "" }

func (c Cluster) mainIsLed() bool { return len(c.Groups) > 0 && Shard{Status: c.Groups[0]}.Led() }

// voters returns the nodes of some voters, in order.
func (s Shard) voters(is func(client.MemberInfo) bool) (nodes []string) {
	for _, m := range s.Status.Members {
		if m.Voter && is(m) {
			nodes = append(nodes, m.Node)
		}
	}
	slices.Sort(nodes)
	return nodes
}

// listed returns the nodes that may have a replica of a shard.
func listed(s client.ShardInfo) []string { return slices.Concat(s.Nodes, s.Leaving) }

// Replica returns what happens to the replica on one of the shard's Nodes, or "".
func (s Shard) Replica(node string) string {
	switch {
	case s.Waits[node] != "":
		return "waits for room"
	case s.Leader != "" && len(s.Voters) > 0 && !slices.Contains(s.Voters, node):
		return "joining"
	}
	return ""
}

// needsUnfit reports whether the shard has no majority without a voter that is unfit.
func (s Shard) needsUnfit() bool {
	return s.Status.HealthyVoters <= s.Status.Voters/2 && len(s.voters(func(m client.MemberInfo) bool { return m.Unfit != "" })) > 0
}

// CommitsNothing reports whether the shard's entries are not committed, and no unfit voter explains that.
func (s Shard) CommitsNothing() bool {
	return slices.Contains(s.Status.Warnings, WarningNotCommitting) && !s.needsUnfit()
}

// Redundancy says how many more nodes may fail.
func (s Shard) Redundancy() string {
	g := s.Status
	if s.CommitsNothing() {
		return fmt.Sprintf("%d of %d voters answer: nothing is committed, no writes", len(s.voters(Answers)), g.Voters)
	}
	if !s.Led() {
		return fmt.Sprintf("0 of %d voters healthy: no leader answers, no writes", g.Voters)
	}
	text := fmt.Sprintf("%d of %d voters healthy: ", g.HealthyVoters, g.Voters)
	switch {
	case s.needsUnfit():
		return text + s.title + " has a leader, but no node may be stopped"
	case g.HealthyVoters <= g.Voters/2:
		return text + "no majority, no writes"
	case g.FailureTolerance == 0:
		return text + "no more node may fail"
	}
	return text + api.Count(g.FailureTolerance, "more node") + " may fail"
}

func (c Cluster) shardProblems(s Shard, nodes []Node) []Problem {
	all := []Problem{c.stateProblem(s, nodes)}
	ofFollower := !c.Confirmed && s.Leader != c.Node && slices.ContainsFunc(s.Status.Members, func(m client.MemberInfo) bool { return m.Node == c.Node })
	if s.Led() && !ofFollower { // only the alarms of a leader refuse publishes
		all = slices.Concat(all, alarmProblems(s), heldProblems(s))
	}
	if s.Led() && c.mainIsLed() { // otherwise no replica can move
		all = append(all, countProblem(s, nodes), zoneProblem(s, nodes))
	}
	all = those(append(all, diskProblem(s)), func(p Problem) bool { return p.Kind != "" })
	for i, p := range all {
		all[i].Shard = s.Name
		if p.OfShard != "" {
			all[i].Title = s.title + p.OfShard
		}
	}
	return all
}

// stateProblem returns why a shard does not serve its clients as it should. Like the functions below, it
// returns the zero Problem if there is none.
func (c Cluster) stateProblem(s Shard, nodes []Node) Problem {
	switch {
	case s.CommitsNothing():
		return commitProblem(s, cmp.Or(s.Leader, c.Node)) // a leader does not name itself before its first commit
	case s.State == client.ShardRecovering, s.State == client.ShardOpen && !s.Led():
		p := Problem{Severity: Critical, Kind: "no_leader", OfShard: " has no leader",
			Detail: "Unless node " + c.Node + " is cut off, its queues take and deliver no messages, and it applies no revocation of rights."}
		if s.State == client.ShardRecovering {
			p.OfShard += ", and is recovering"
		} else if s.Leader != "" {
			p.OfShard = " has a silent leader"
			p.Detail = "The leader " + s.Leader + " does not answer, or reaches no majority: " + s.Status.Fault + ". " + p.Detail
		}
		p.Remedy, p.Command = c.comeback(s, nodes)
		if s.Leader != "" {
			p.Remedy += " If " + s.Leader + " runs and stays the leader, check the MTU of its network."
		}
		return p
	case s.State != client.ShardOpen:
		return Problem{Severity: Degraded, Kind: "not_open", OfShard: " is " + string(s.State), Detail: "Its queues take and deliver no messages.",
			Remedy: "It opens when main has a leader, and a majority of its own nodes votes: " + list(s.Nodes) + "."}
	case s.Behind:
		return Problem{Severity: Critical, Kind: "behind", OfShard: " is behind with a revocation of rights",
			Detail: "Its clients may still have rights that were taken away.", Remedy: "Repair the network between its leader " + s.Leader + " and the other nodes."}
	}
	return Problem{}
}

// commitProblem describes a leader that commits nothing. It offers no transfer of the leadership, because
// the successor would need the entries that do not arrive.
func commitProblem(s Shard, leader string) Problem {
	p := Problem{Severity: Critical, Kind: WarningNotCommitting, OfShard: " has committed nothing for 30 s or more",
		Detail: "Publishes, deliveries and acks wait. The heartbeats of the leader " + leader + " reach a majority, but its entries do not. " +
			"The likely cause is a wrong MTU: the network drops large packets.",
		Remedy: "Correct the MTU between " + leader + " and the other nodes."}
	if s.Status.Voters > 2 {
		p.Remedy += " Until then, if all other nodes run, stop " + leader + " and leave it stopped: they elect another leader."
	}
	return p
}

// comeback says how a shard without a leader returns. It offers a recovery only where that can work.
func (c Cluster) comeback(s Shard, nodes []Node) (advice string, _ *remedy.Command) {
	all := listed(s.ShardInfo)
	lost := s.voters(func(m client.MemberInfo) bool { return m.Lost })
	away := those(all, func(node string) bool { return nodeNamed(nodes, node).State() == Unreachable })
	elects := s.Durability == client.DurabilityDisk && s.State == client.ShardOpen // any other recovers when its nodes run
	switch {
	case len(all) == 0:
		return "Node " + c.Node + " is not a member yet. Start the other nodes, or ask one of them.", nil
	case s.Durability == client.DurabilityMemory:
		advice = "A replica that has crashed cannot vote, even if its node runs again. " +
			"The shard returns by itself when its nodes run and the shard main has a leader."
	case s.State == client.ShardRecovering:
		advice = "It returns when these nodes have reported what they have: " + list(all) + "."
	case len(s.Leaving) > 0:
		advice = "Its replicas are moving, so it needs a majority of those that vote among " + list(all) + "."
	default:
		advice = "It needs a majority of " + list(all) + "."
	}
	advice += c.startAdvice(away)
	if elects && len(lost) > 0 {
		advice += " These nodes run without a replica. If they had one, start them with their former data directories: " + list(lost) + "."
	}
	if old := those(all, func(node string) bool { return nodeNamed(nodes, node).has(replica.isTooOld) }); len(old) > 0 {
		return advice + " Upgrade the nodes that are too old to take part: " + list(old) + ".", nil
	}
	left := s.voters(Answers)
	voters := len(left) + len(s.voters(func(m client.MemberInfo) bool { return !Answers(m) }))
	if elects && len(left) == 0 {
		advice += " No voter answers, so a recovery may start without any queue."
	}
	switch {
	case elects && len(left) > voters/2 && (len(s.Leaving) == 0 || len(away) == 0):
		return advice + fmt.Sprintf(" %d of %d voters answer, so they should elect a leader. That takes seconds, or up to a minute with very slow disks. If it takes longer, read their logs: a replica with a full disk needs free space first.", len(left), voters), nil
	case s.Leader != "", len(away) == 0 && (!elects || len(lost) == 0): // a recovery is refused while a leader is known
		return advice, nil
	case s.Name == api.MainShard:
		return advice + " " + c.mainRecovery(s, left), withLost(remedy.Ferry("cluster recover"), c.goneFromMain(s))
	case !c.mainIsLed():
		return advice + " If their data is gone for good, bring back the shard main first: no other can be recovered without it.", nil
	}
	return advice + " Use this command only if their data is gone for good.", withLost(remedy.Ferry("shard recover", s.Name), away)
}

// startAdvice says which of the nodes that are not connected can be started.
func (c Cluster) startAdvice(away []string) (advice string) {
	if down := those(away, func(node string) bool { return !c.Layout.Node(node).Removed }); len(down) > 0 {
		advice = " Start the nodes that are not connected: " + list(down) + "."
	}
	if removed := those(away, func(node string) bool { return c.Layout.Node(node).Removed }); len(removed) > 0 {
		advice += " These nodes were given up, and cannot return: " + list(removed) + "."
	}
	return advice
}

// mainRecovery says where the command that recovers main has to run, and which other nodes it needs.
func (c Cluster) mainRecovery(s Shard, left []string) (advice string) {
	var others []string
	for _, n := range c.Layout.Nodes {
		if !n.Connected && !n.Removed && !slices.Contains(listed(s.ShardInfo), n.Name) {
			others = append(others, n.Name)
		}
	}
	if len(others) > 0 {
		advice = "A recovery also waits for the other nodes, so start these, or add them to --lost: " + list(others) + ". "
	}
	if len(left) == 0 {
		left = []string{c.Node}
	}
	return advice + "Only if their data is gone for good, stop " + list(left) + ", and run this command with the --data of " + left[0] + "."
}

// goneFromMain returns the nodes whose data directories a recovery of main must give up. Without shards it
// makes a new cluster, and needs no names.
func (c Cluster) goneFromMain(s Shard) []string {
	replaced := s.voters(func(m client.MemberInfo) bool { return m.Lost && m.MachineVersion == 0 })
	return those(listed(s.ShardInfo), func(node string) bool {
		return c.Sharded() && (!c.Layout.Node(node).Connected || slices.Contains(replaced, node))
	})
}

func withLost(command *remedy.Command, nodes []string) *remedy.Command {
	if len(nodes) == 0 {
		return command
	}
	return command.Flag("--lost", strings.Join(nodes, ","))
}

const (
	moreDisk = "Free space outside the data directory, make the disk larger, or restart with a lower --disk-low."
	orShrink = "Or purge a large queue, which deletes its messages permanently. Acks still free space, but workers that publish before they ack wait too."
)

// What an alarm or a warning of a leader means, and what to do.
var alarms = map[string][2]string{
	api.ExplainBacklog:   {"there are too many messages for the memory, so publishes are refused", "Start the nodes with a higher --memory-limit. " + orShrink},
	api.ExplainMemory:    {"the memory is nearly full, so publishes are refused", "Start the nodes with a higher --memory-limit. " + orShrink},
	api.ExplainDisk:      {"the disk is nearly full, so publishes are refused", moreDisk + " " + orShrink},
	api.ExplainLag:       {"the leader applies its log too slowly, so publishes are refused", "Look for other programs that use its CPUs."},
	api.ExplainSnapshots: {"snapshots are not written fast enough, so publishes are refused", "Publish more slowly, or look for other programs that use the disk."},
	WarningSlowDisk:      {"writes to the log are slow", "Look for other programs that use the disk, or move the data directory to a faster one."},
	"open_files":         {"the leader can hardly open more files, so clients may be refused", "Raise ulimit -n, or LimitNOFILE of systemd."},
}

func alarmProblems(s Shard) (all []Problem) {
	for _, name := range slices.Concat(s.Status.Alarms, s.Status.Warnings) {
		if name == WarningNotCommitting {
			continue // see stateProblem
		}
		p := Problem{Severity: Degraded, Kind: name, Title: cmp.Or(alarms[name][0], "the leader reports "+name), Remedy: alarms[name][1]}
		if name == api.ExplainDisk && s.needsUnfit() {
			p.Detail = "Its majority needs an unhealthy voter. While that cannot catch up, deliveries, acks and purges wait too."
			p.Remedy = "Start the nodes that do not answer, or give the unhealthy ones more disk space."
		}
		if s.Status.Shard != "" {
			p.OfShard = ": " + p.Title
		}
		if slices.Contains(s.Status.Alarms, name) {
			p.Severity = Critical
		}
		all = append(all, p)
	}
	return all
}

// heldInFull is the number of a shard's held queues whose remedies are shown.
const heldInFull = 3

func heldProblems(s Shard) (all []Problem) {
	for i, h := range s.Status.Held {
		p := Problem{Severity: Degraded, Kind: api.ExplainHeld, Queue: h.Name, Detail: h.Detail, Remedies: h.Remedies,
			Title: h.Title("queue " + vhost.Title(h.Name, h.AMQPName))}
		if h.Name == api.HiddenName {
			p.Title, p.Remedy = h.Title("a queue that you may not see"), "Ask an administrator, who sees its name."
		} else if h.SNS {
			p.Queue, p.Title = "", h.Title("SNS topic "+h.Name)
		} else if h.Topic {
			p.Queue, p.Title = "", "topic "+h.Name+" has too many deduplication IDs"
		} else if i >= heldInFull && h.Slowed == "" {
			p.Remedies, p.Remedy, p.Command = nil, "This command prints its remedies.", remedy.Ferry("explain", h.Name)
		}
		all = append(all, p)
	}
	return all
}

func diskProblem(s Shard) Problem {
	var waits []string
	for _, node := range slices.Sorted(maps.Keys(s.Waits)) {
		waits = append(waits, "Node "+node+" lacks "+s.Waits[node]+".")
	}
	if len(waits) == 0 {
		return Problem{}
	}
	return Problem{Severity: Degraded, Kind: "waits_for_room", OfShard: " waits for room for a replica", Detail: sentences(waits...),
		Remedy: "It goes on by itself when a node has room: let consumers drain queues, give the node more, or add a node."}
}

// countProblem finds a shard with too few replicas. One replica is no problem where no more were asked
// for, or the cluster has one node.
func countProblem(s Shard, nodes []Node) Problem {
	switch have := len(s.Voters); {
	case s.State != client.ShardOpen || have == 0:
	case have < min(s.Replicas, len(nodes)):
		return Problem{Severity: Degraded, Kind: "few_replicas", OfShard: " has fewer replicas than it wants",
			Detail: fmt.Sprintf("It has %d of %d.", have, s.Replicas), Remedy: "It gets the others by itself, on nodes that answer, have room and are not drained."}
	case have == 2 && len(s.Nodes) == 2:
		return Problem{Severity: Notice, Kind: "few_replicas", OfShard: " has two replicas, and stops if either fails", Remedy: "Add a third node."}
	}
	return Problem{}
}

// zoneProblem finds a shard that loses its majority with one zone, in a cluster that has several.
func zoneProblem(s Shard, nodes []Node) Problem {
	in := map[string][]string{}
	for _, node := range s.Voters {
		if zone := nodeNamed(nodes, node).Zone; zone != "" {
			in[zone] = append(in[zone], node)
		}
	}
	for _, zone := range slices.Sorted(maps.Keys(in)) {
		others := those(nodes, func(n Node) bool { return n.Zone != "" && n.Zone != zone })
		if n := len(in[zone]); n < 2 || 2*n < len(s.Voters) || len(others) == 0 || len(s.Leaving) > 0 {
			continue
		}
		p := Problem{Severity: Degraded, Kind: "one_zone", OfShard: " stops if zone " + zone + " fails",
			Detail: fmt.Sprintf("%d of its %d replicas are there: %s.", len(in[zone]), len(s.Voters), list(in[zone])),
			Remedy: "To survive that, it needs a node in a further zone in place of one of them."}
		if s.Replicas > 0 && slices.ContainsFunc(others, func(n Node) bool {
			return n.Connected && !n.Draining && !slices.Contains(s.Nodes, n.Name) && len(in[n.Zone])+1 < len(in[zone])
		}) {
			p.Remedy, p.Command = "This command moves a replica to another zone.", remedy.Ferry("cluster rebalance")
		}
		return p
	}
	return Problem{}
}

// GroupOfShard returns the status of a shard's Raft group. If info lacks it, the result has only
// the leader.
func GroupOfShard(info client.ClusterInfo, s client.ShardInfo) client.GroupInfo {
	if i := slices.IndexFunc(info.Groups, func(g client.GroupInfo) bool { return g.Group == s.Group }); i >= 0 {
		return info.Groups[i]
	}
	return client.GroupInfo{Group: s.Group, Shard: s.Name, Leader: s.Leader}
}
