package cli

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/view"
)

// hasShards reports whether a status is from a cluster with a layout.
func hasShards(info client.ClusterInfo) bool {
	return slices.ContainsFunc(info.Groups, func(g client.GroupInfo) bool { return g.Shard != "" })
}

// statusRow is the line of a node or shard in `ferry cluster status`.
type statusRow struct {
	cells    []string
	problems []string
}

// printShardedCluster prints the problems of a cluster with shards, and then one line for each node and
// each shard. Those with a problem come first.
func (a *app) printShardedCluster(info client.ClusterInfo, l client.ShardLayout) error {
	var nodes, shards []statusRow
	for _, n := range view.NodesOf(l, info) {
		nodes = append(nodes, nodeRow(n, info.Node))
	}
	for _, s := range l.Shards {
		shards = append(shards, shardRow(l, s, view.GroupOfShard(info, s)))
	}
	var b bytes.Buffer
	fmt.Fprintf(&b, "cluster %s, answered by %s\n%s\n\n", info.ClusterID, info.Node, versionText(info.Groups[0]))
	var problems []string
	for _, row := range slices.Concat(nodes, shards) {
		problems = append(problems, row.problems...)
	}
	for _, problem := range problems {
		fmt.Fprintf(&b, "problem: %s\n", plainText(problem))
	}
	if len(problems) == 0 {
		fmt.Fprintln(&b, "all nodes and shards are healthy")
	}
	printWarnings(&b, info.Warnings)
	if err := printStatusRows(&b, []string{"NODE", "HEALTH", "ZONE", "REPLICAS", "LEADS", "ADDRESS", "FOR CLIENTS", "SERVER ID", "BUILD"}, nodes); err != nil {
		return err
	}
	if err := printStatusRows(&b, []string{"SHARD", "DURABILITY", "STATE", "LEADER", "HEALTHY VOTERS", "MAY FAIL", "TERM", "NODES"}, shards); err != nil {
		return err
	}
	_, err := a.Out.Write(b.Bytes())
	return err
}

func printStatusRows(b *bytes.Buffer, head []string, rows []statusRow) error {
	slices.SortStableFunc(rows, func(x, y statusRow) int { return cmp.Compare(min(len(y.problems), 1), min(len(x.problems), 1)) })
	var cells [][]string
	for _, row := range rows {
		cells = append(cells, row.cells)
	}
	b.WriteByte('\n')
	return tableUsed(b, head, cells)
}

func nodeRow(n view.Node, answered string) (row statusRow) {
	health := "healthy"
	switch {
	case !n.Connected:
		health = "unreachable"
		row.problems = []string{fmt.Sprintf("node %s is not connected to %s", n.Name, answered)}
	case len(n.Unhealthy) > 0:
		health = "unhealthy"
		row.problems = []string{fmt.Sprintf("node %s is not in step with the leader of %s", n.Name, shortList(n.Unhealthy, namesShown))}
	}
	switch {
	case n.Draining && len(n.Replicas) > 0:
		health += ", draining"
	case n.Draining:
		health += ", drained"
	}
	build := ""
	if n.MachineVersion > 0 {
		build = buildText(client.MemberInfo{Build: n.Build, MachineVersion: n.MachineVersion})
	}
	row.cells = []string{n.Name, health, n.Zone, strconv.Itoa(len(n.Replicas)), strconv.Itoa(len(n.Leads)), n.Addr, n.ClientAddr, n.ServerID, build}
	return row
}

func shardRow(l client.ShardLayout, s client.ShardInfo, g client.GroupInfo) (row statusRow) {
	s.Leader = g.Leader
	for _, problem := range shardProblems(l, s, g) {
		row.problems = append(row.problems, "shard "+s.Name+" "+problem)
	}
	voters, tolerance := "", ""
	if g.Voters > 0 && g.Leader != "" { // only a leader knows which replicas vote and are healthy
		voters, tolerance = fmt.Sprintf("%d of %d", g.HealthyVoters, g.Voters), strconv.Itoa(g.FailureTolerance)
	}
	row.cells = []string{s.Name, s.Durability.String(), shardState(s), orNone(s.Leader), voters, tolerance, some(g.Term), replicasText(s)}
	return row
}

// shardProblems returns the problems of a shard, as words that follow its name.
func shardProblems(l client.ShardLayout, s client.ShardInfo, g client.GroupInfo) (all []string) {
	switch back := view.ComebackOf(l, s, g); {
	case back.Advice != "":
		return []string{"has no leader, so it confirms nothing and applies no revocation of rights. " + back.String()}
	case s.State != client.ShardOpen:
		return []string{"is " + string(s.State) + ", and accepts clients when a majority of its nodes votes: " + strings.Join(s.Nodes, ", ")}
	case g.Fault != "":
		all = append(all, "has no status from its leader "+g.Leader+": "+g.Fault)
	case g.FailureTolerance == 0 && g.HealthyVoters < g.Voters:
		all = append(all, fmt.Sprintf("stops if one more node fails: %d of %d voters are healthy", g.HealthyVoters, g.Voters))
	}
	if s.Behind {
		all = append(all, "is behind: it has not applied the last revocation of rights, so its clients may still have them")
	}
	if len(g.Alarms) > 0 {
		all = append(all, "refuses publishes, alarms: "+strings.Join(g.Alarms, ", "))
	}
	if len(g.Warnings) > 0 {
		all = append(all, "has a leader with warnings: "+strings.Join(g.Warnings, ", "))
	}
	for _, m := range g.Members {
		if m.Unfit != "" {
			all = append(all, "has an unhealthy replica on "+m.Node+": "+m.Unfit)
		}
	}
	return all
}
