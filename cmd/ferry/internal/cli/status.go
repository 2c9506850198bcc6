package cli

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/health"
	"github.com/ferrymq/ferrymq/internal/admin/view"
)

// withoutLeaderTimeout limits the question to the connected node after no leader has answered.
const withoutLeaderTimeout = 3 * time.Second

func (a *app) clusterStatus() *cobra.Command {
	c := &cobra.Command{
		Use:   "status",
		Short: "Show groups, members and leaders",
		Long: "Show the problems of the cluster with their remedies, and then its members and its leader. With\n" +
			"shards, show one line for each node and each shard. `ferry shard show` has the replicas of one.",
	}
	stale := staleFlag(c)
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		return a.with(cmd.Context(), func(ctx context.Context, conn *client.Conn) error {
			return a.showHealth(ctx, conn, *stale, a.printStatus)
		})
	}
	return a.remote(c)
}

// showHealth reads the status and shows it. If no leader answers, it returns that error, but first shows
// a person what the connected node knows.
func (a *app) showHealth(ctx context.Context, conn *client.Conn, stale bool, show func(health.Cluster) error) error {
	c, err := health.Read(ctx, conn, stale, client.Unapplied(&a.unapplied))
	if err == nil {
		return show(c)
	}
	if stale || a.json() || exitCode(err) != ExitUnavailable || errors.Is(ctx.Err(), context.Canceled) {
		return err
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), withoutLeaderTimeout)
	defer cancel()
	if c, silent := health.ReadWithoutLeader(ctx, conn); silent == nil {
		return cmp.Or(show(c), err)
	}
	return err
}

func (a *app) printStatus(c health.Cluster) error {
	problems := c.Problems()
	if a.json() {
		v := view.ClusterOf(c.ClusterInfo)
		v.Unapplied, v.Nodes, v.Shards = a.unapplied, view.NodesOf(c.Layout, c.ClusterInfo), view.ShardsOf(c.Layout.Shards)
		for _, p := range problems {
			w := view.Problem{Severity: string(p.Severity), Kind: p.Kind, Node: p.Node, Shard: p.Shard, Text: p.String(), Queue: p.Queue}
			for _, r := range p.Remedies {
				w.Remedies = append(w.Remedies, view.Remedy(r))
			}
			v.Problems = append(v.Problems, w)
		}
		return printJSON(a.Out, v)
	}
	var b bytes.Buffer
	fmt.Fprintf(&b, "cluster %s, answered by %s\n", c.ClusterID, c.Node)
	if c.Sharded() {
		fmt.Fprintln(&b, versionText(c.Groups[0]))
		if c.Confirmed && c.Healthy() {
			fmt.Fprintln(&b, "\nall nodes and shards are healthy")
		}
	}
	printProblems(&b, problems)
	for _, w := range c.Warnings {
		fmt.Fprintf(&b, "\nwarning %s on %s: %s\n  %s\n", w.Kind, w.Node, w.Problem, w.Remedy)
	}
	if err := printStatusTables(&b, c, problems); err != nil {
		return err
	}
	_, err := a.Out.Write(b.Bytes())
	return err
}

func printProblems(b *bytes.Buffer, problems []health.Problem) {
	for _, p := range problems {
		label := "problem"
		if p.Severity == health.Notice {
			label = "note"
		}
		fmt.Fprintf(b, "\n%s: %s\n", label, plainText(p.String()))
		for _, r := range p.Remedies {
			fmt.Fprintf(b, "    %s\n", indented(strings.Join(r.Lines(), "\n")))
		}
	}
}

// printStatusTables prints the members of a cluster without shards, or else one line for each node and
// each shard. Those with a problem come first.
func printStatusTables(b *bytes.Buffer, c health.Cluster, problems []health.Problem) error {
	if shards := c.Shards(); !c.Sharded() && len(shards) > 0 {
		return printGroup(b, c, shards[0])
	}
	var nodes, shards statusRows
	checked := c.Nodes()
	for i, n := range view.NodesOf(c.Layout, c.ClusterInfo) {
		nodes.add(nodeRow(n, checked[i].State()), checked[i].State() != health.Healthy)
	}
	for _, s := range c.Shards() {
		shards.add(shardRow(s), s.Status.HealthyVoters < s.Status.Voters || slices.ContainsFunc(problems, func(p health.Problem) bool { return p.Shard == s.Name }))
	}
	return cmp.Or(nodes.print(b, "NODE", "HEALTH", "ZONE", "REPLICAS", "LEADS", "ADDRESS", "FOR CLIENTS", "SERVER ID", "BUILD"),
		shards.print(b, "SHARD", "DURABILITY", "STATE", "LEADER", "HEALTHY VOTERS", "MAY FAIL", "TERM", "NODES"))
}

// statusRows are the lines of the nodes or shards.
type statusRows struct{ troubled, well [][]string }

func (r *statusRows) add(row []string, troubled bool) {
	if troubled {
		r.troubled = append(r.troubled, row)
	} else {
		r.well = append(r.well, row)
	}
}

func (r *statusRows) print(b *bytes.Buffer, head ...string) error {
	b.WriteByte('\n')
	return tableUsed(b, head, slices.Concat(r.troubled, r.well))
}

func nodeRow(n view.Node, state health.State) []string {
	text, build := string(state), ""
	switch {
	case n.Draining && len(n.Replicas) > 0:
		text += ", draining"
	case n.Draining:
		text += ", drained"
	}
	if n.MachineVersion > 0 {
		build = buildText(client.MemberInfo{Build: n.Build, MachineVersion: n.MachineVersion})
	}
	return []string{n.Name, text, n.Zone, strconv.Itoa(len(n.Replicas)), strconv.Itoa(len(n.Leads)), n.Addr, n.ClientAddr, n.ServerID, build}
}

func shardRow(s health.Shard) []string {
	g, voters, tolerance := s.Status, "", ""
	if g.Voters > 0 && s.Led() { // only a leader knows which replicas are healthy
		voters, tolerance = fmt.Sprintf("%d of %d", g.HealthyVoters, g.Voters), strconv.Itoa(g.FailureTolerance)
	}
	return []string{s.Name, s.Durability.String(), shardState(s.ShardInfo), orNone(s.Leader), voters, tolerance, some(g.Term), replicasText(s.ShardInfo)}
}

// printGroup prints a Raft group with its members.
func printGroup(b *bytes.Buffer, c health.Cluster, s health.Shard) error {
	g := s.Status
	fmt.Fprintf(b, "\ngroup %d: leader %s, term %d, commit %d, applied %d\n",
		g.Group, orNone(g.Leader), g.Term, g.CommitIndex, g.AppliedIndex)
	if len(g.Alarms) > 0 {
		fmt.Fprintf(b, "alarms: %s\n", strings.Join(g.Alarms, ", "))
	}
	if len(g.Warnings) > 0 {
		fmt.Fprintf(b, "warnings: %s\n", strings.Join(g.Warnings, ", "))
	}
	fmt.Fprintf(b, "%s\n%s\n", s.Redundancy(), versionText(g))
	rows := make([][]string, 0, len(g.Members))
	for _, m := range g.Members {
		rows = append(rows, []string{m.Node, role(m), string(c.StateOf(s, m)), strconv.FormatUint(m.LastIndex, 10),
			contact(m.LastContact), m.Addr, m.ClientAddr, m.ServerID, buildText(m)})
	}
	head := []string{"NODE", "ROLE", "HEALTH", "LAST INDEX", "CONTACT", "ADDRESS", "FOR CLIENTS", "SERVER ID", "BUILD"}
	return table(b, head, rows)
}

func versionText(g client.GroupInfo) string {
	text := fmt.Sprintf("machine version %d", g.MachineVersion)
	if g.Fault != "" {
		return "machine version: only its leader knows"
	}
	if g.VersionNote != "" {
		text += ": " + g.VersionNote
	}
	return text
}

func role(m client.MemberInfo) string {
	switch {
	case m.Leader:
		return "leader"
	case m.Voter:
		return "voter"
	default:
		return "non-voter"
	}
}

// buildText returns a build and the machine version that it supports.
func buildText(m client.MemberInfo) string {
	if m.MachineVersion == 0 {
		return "unknown"
	}
	return fmt.Sprintf("%s (%d)", m.Build, m.MachineVersion)
}

func contact(ago time.Duration) string {
	if ago < 0 {
		return "unknown"
	}
	return ago.Round(time.Millisecond).String()
}
