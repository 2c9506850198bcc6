package cli

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/api"
)

func (a *app) cluster() *cobra.Command {
	return group("cluster", "Inspect and change the cluster",
		a.clusterStatus(), a.clusterTransfer(), a.clusterRebalance(), a.clusterShrink(), a.clusterDrain(), a.clusterRemove(), a.clusterRecover())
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
			"join again with an empty data directory.\n\n" +
			"NODE is the node's name, or a server ID of `ferry cluster status`: a node gets a new\n" +
			"server ID with each data directory. For a day after a server was removed by name, the\n" +
			"next server with that name can be removed only by server ID.\n\n" +
			"With shards, the node leaves every shard, unless one would lose its majority. Other nodes get\n" +
			"its replicas afterwards. `ferry cluster shrink` moves them first, which is safer.",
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

// removed prints the removed server.
func (a *app) removed(node, serverID string) error {
	if a.json() {
		return printJSON(a.Out, map[string]any{"node": node, "done": "removed", "server_id": serverID})
	}
	_, err := fmt.Fprintf(a.Out, "node %s removed: server %s\n", node, serverID)
	return err
}
