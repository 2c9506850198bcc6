package cli

import (
	"context"
	"fmt"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/view"
)

func (a *app) explain() *cobra.Command {
	c := &cobra.Command{
		Use:   "explain QUEUE",
		Short: "Show why a queue delivers no messages",
		Long:  "Show every reason why a queue delivers no messages, or fewer than it could, the most\nimportant first.",
	}
	stale := staleFlag(c)
	c.RunE = func(cmd *cobra.Command, args []string) error {
		return a.with(cmd.Context(), func(ctx context.Context, conn *client.Conn) error {
			e, err := conn.Explain(ctx, args[0], a.readOptions(*stale)...)
			if err != nil {
				return err
			}
			v := view.ExplanationOf(e)
			v.Unapplied = a.unapplied
			if a.json() {
				return printJSON(a.Out, v)
			}
			if len(v.Reasons) == 0 {
				_, err := fmt.Fprintf(a.Out, "nothing blocks queue %s\n", v.Queue)
				return err
			}
			rows := make([][]string, 0, len(v.Reasons))
			for i, r := range v.Reasons {
				rows = append(rows, []string{strconv.Itoa(i + 1), r.Kind, r.Text, some(r.Count), r.Name, r.Until})
			}
			return tableWithErrors(a.Out, []string{"", "CAUSE", "WHAT", "COUNT", "NAME", "UNTIL ABOUT"}, rows, "WHAT")
		})
	}
	return a.remote(c)
}
