package cli

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/view"
	"github.com/ferrymq/ferrymq/transport/api"
)

func (a *app) cluster() *cobra.Command {
	return group("cluster", "Inspect and change the cluster",
		a.clusterStatus(), a.clusterTransfer(), a.clusterRebalance(), a.clusterDrain(), a.clusterRemove(), a.clusterRecover())
}

func (a *app) clusterStatus() *cobra.Command {
	c := &cobra.Command{
		Use:   "status",
		Short: "Show groups, members and leaders",
		Long: "Show the members and the leader of the cluster. With shards, show the problems, and then one\n" +
			"line for each node and each shard. `ferry shard show` has the replicas of one.",
	}
	stale := staleFlag(c)
	c.RunE = func(cmd *cobra.Command, _ []string) error {
		return a.with(cmd.Context(), func(ctx context.Context, conn *client.Conn) error {
			info, err := conn.Cluster(ctx, a.readOptions(*stale)...)
			if err != nil {
				return err
			}
			v := view.ClusterOf(info)
			v.Unapplied = a.unapplied
			if hasShards(info) {
				l, err := conn.Shards(ctx)
				if err != nil {
					return err
				}
				if !a.json() {
					return a.printShardedCluster(info, l)
				}
				v.Nodes, v.Shards = view.NodesOf(l, info), view.ShardsOf(l.Shards)
			}
			if a.json() {
				return printJSON(a.Out, v)
			}
			return a.printCluster(info)
		})
	}
	return a.remote(c)
}

func (a *app) printCluster(info client.ClusterInfo) error {
	var b bytes.Buffer
	fmt.Fprintf(&b, "cluster %s, answered by %s\n", info.ClusterID, info.Node)
	for _, g := range info.Groups {
		if err := printGroup(&b, g); err != nil {
			return err
		}
	}
	printWarnings(&b, info.Warnings)
	_, err := a.Out.Write(b.Bytes())
	return err
}

// printGroup prints a Raft group with its members.
func printGroup(b *bytes.Buffer, g client.GroupInfo) error {
	fmt.Fprintf(b, "\ngroup %d: leader %s, term %d, commit %d, applied %d\n",
		g.Group, orNone(g.Leader), g.Term, g.CommitIndex, g.AppliedIndex)
	if len(g.Alarms) > 0 {
		fmt.Fprintf(b, "alarms: %s\n", strings.Join(g.Alarms, ", "))
	}
	if len(g.Warnings) > 0 {
		fmt.Fprintf(b, "warnings: %s\n", strings.Join(g.Warnings, ", "))
	}
	fmt.Fprintf(b, "%s\n%s\n", redundancy(g), versionText(g))
	rows := make([][]string, 0, len(g.Members))
	for _, m := range g.Members {
		rows = append(rows, []string{m.Node, role(m), healthText(m), strconv.FormatUint(m.LastIndex, 10),
			contact(m.LastContact), m.Addr, m.ClientAddr, m.ServerID, buildText(m)})
	}
	head := []string{"NODE", "ROLE", "HEALTH", "LAST INDEX", "CONTACT", "ADDRESS", "FOR CLIENTS", "SERVER ID", "BUILD"}
	if err := table(b, head, rows); err != nil {
		return err
	}
	for _, m := range g.Members {
		if m.Unfit != "" {
			fmt.Fprintf(b, "%s is unhealthy: %s\n", m.Node, m.Unfit)
		}
	}
	return nil
}

func versionText(g client.GroupInfo) string {
	text := fmt.Sprintf("machine version %d", g.MachineVersion)
	if g.Fault != "" { // the node knows only a version that the shard has had
		return text + " or later: only its leader knows"
	}
	if g.VersionNote != "" {
		text += ": " + g.VersionNote
	}
	return text
}

func printWarnings(b *bytes.Buffer, all []client.NodeWarning) {
	for _, w := range all {
		fmt.Fprintf(b, "\nwarning %s on %s: %s\n  %s\n", w.Kind, w.Node, w.Problem, w.Remedy)
	}
}

// redundancy returns how many more nodes may fail.
func redundancy(g client.GroupInfo) string {
	text := fmt.Sprintf("%d of %d voters healthy: ", g.HealthyVoters, g.Voters)
	switch {
	case g.HealthyVoters <= g.Voters/2 && g.Leader != "" && slices.ContainsFunc(g.Members, func(m client.MemberInfo) bool { return m.Voter && m.Unfit != "" }):
		return text + "the cluster has a leader, but no node may be stopped: see below"
	case g.HealthyVoters <= g.Voters/2:
		return text + "no majority, no writes"
	case g.FailureTolerance == 0:
		return text + "no more node may fail"
	}
	return text + api.Count(g.FailureTolerance, "more node") + " may fail"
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

func healthText(m client.MemberInfo) string {
	if m.Healthy {
		return "healthy"
	}
	return "unhealthy"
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

func (a *app) clusterTransfer() *cobra.Command {
	c := &cobra.Command{
		Use:   "transfer-leader [NODE]",
		Short: "Transfer leadership to a node, or to any",
	}
	shard := c.Flags().String("shard", api.MainShard, "the shard whose leadership is transferred")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		node := ""
		if len(args) == 1 {
			node = args[0]
		}
		return a.with(cmd.Context(), func(ctx context.Context, conn *client.Conn) error {
			if err := conn.TransferShardLeader(ctx, *shard, node); err != nil {
				return err
			}
			if node == "" {
				node = "another node"
			}
			return a.done("leadership to", node, "transferred")
		})
	}
	return a.remote(c)
}

func (a *app) clusterRemove() *cobra.Command {
	c := &cobra.Command{
		Use:   "remove NODE",
		Short: "Remove a node from the cluster permanently",
		Long: "Remove a node from the cluster permanently. The node ends with exit code 13. It can\n" +
			"join again with an empty data folder.\n\n" +
			"NODE is the node's name, or a server ID of `ferry cluster status`: a node gets a new\n" +
			"server ID with each data folder. For a day after a server was removed by name, the\n" +
			"next server with that name can be removed only by server ID.\n\n" +
			"With shards, the node leaves every shard, unless one would lose its majority. Other nodes get\n" +
			"its replicas afterwards. `ferry cluster drain` moves them first, which is safer.",
	}
	c.RunE = func(cmd *cobra.Command, args []string) error {
		return a.with(cmd.Context(), func(ctx context.Context, conn *client.Conn) error {
			serverID, err := conn.RemoveServer(ctx, args[0])
			if err != nil {
				return err
			}
			return a.removed(args[0], serverID)
		})
	}
	return a.remote(c)
}

// removed prints the removed server. An older cluster does not return its ID.
func (a *app) removed(node, serverID string) error {
	if serverID == "" {
		return a.done("node", node, "removed")
	}
	if a.json() {
		return printJSON(a.Out, map[string]any{"node": node, "done": "removed", "server_id": serverID})
	}
	_, err := fmt.Fprintf(a.Out, "node %s removed: server %s\n", node, serverID)
	return err
}
