package cli

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/api"
)

func (a *app) groups() *cobra.Command {
	return group("group", "Resume a parked message group", a.groupResume())
}

func (a *app) groupResume() *cobra.Command {
	c := &cobra.Command{
		Use:   "resume QUEUE GROUP",
		Short: "Resume a message group that is parked because its first message was dead-lettered",
	}
	c.RunE = func(cmd *cobra.Command, args []string) error {
		return a.with(cmd.Context(), func(ctx context.Context, conn *client.Conn) error {
			n, err := conn.ResumeGroup(ctx, args[0], args[1])
			if err != nil {
				return err
			}
			if a.json() {
				return printJSON(a.Out, map[string]any{"queue": args[0], "group": args[1], "done": "resumed", "messages": n})
			}
			_, err = fmt.Fprintf(a.Out, "group %s of queue %s resumed: %s\n", args[1], args[0], api.Count(n, "message"))
			return err
		})
	}
	return a.remote(c)
}
