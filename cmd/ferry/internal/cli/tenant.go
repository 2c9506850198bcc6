package cli

import (
	"context"
	"fmt"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/ferrymq/ferrymq/client"
)

func (a *app) tenant() *cobra.Command {
	return group("tenant", "Set a tenant's share of a fair queue", a.tenantWeight())
}

func (a *app) tenantWeight() *cobra.Command {
	c := &cobra.Command{
		Use:   "weight QUEUE TENANT N",
		Short: "Set how many messages a tenant gets in its turn, 1 to 1000",
		Long: "Set how many messages a tenant gets in its turn, 1 to 1000 (default 1). `ferry queue\n" +
			"show` lists the weights. The tenant '' stands for messages without a tenant.",
	}
	c.RunE = func(cmd *cobra.Command, args []string) error {
		weight, err := strconv.Atoi(args[2])
		if err != nil || weight < 1 || weight > client.MaxTenantWeight {
			return usagef("tenant weight: N %q is no number within 1 and %d", args[2], client.MaxTenantWeight)
		}
		return a.with(cmd.Context(), func(ctx context.Context, conn *client.Conn) error {
			if err := conn.SetTenantWeight(ctx, args[0], args[1], weight); err != nil {
				return err
			}
			if a.json() {
				return printJSON(a.Out, map[string]any{"queue": args[0], "tenant": args[1], "done": "weighted", "weight": weight})
			}
			_, err := fmt.Fprintf(a.Out, "tenant %s of queue %s has weight %d\n", tenantText(args[1]), args[0], weight)
			return err
		})
	}
	return a.remote(c)
}

func tenantText(name string) string {
	if name == "" {
		return "(none)"
	}
	return plainText(name)
}
