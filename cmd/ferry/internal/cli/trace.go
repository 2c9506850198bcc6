package cli

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/view"
)

func (a *app) trace() *cobra.Command {
	c := &cobra.Command{
		Use:   "trace ID",
		Short: "Show the history of a message",
		Long: "Show what happened to a message, even after it is gone: events with time, consumer,\n" +
			"token and log entry. The last line shows how far back the trace of the node reaches.\n" +
			"The ID may be the MessageId that an SQS client sees.\n" +
			"Exit code 3: the trace has no event of the message.",
	}
	stale := staleFlag(c)
	c.RunE = func(cmd *cobra.Command, args []string) error {
		ref, err := parseRef(args[0])
		if err != nil {
			return err
		}
		return a.with(cmd.Context(), func(ctx context.Context, conn *client.Conn) error {
			t, err := conn.Trace(ctx, ref.ID, a.readOptions(*stale)...)
			if err != nil {
				return err
			}
			return a.printTrace(view.TraceOf(t))
		})
	}
	return a.remote(c)
}

func (a *app) printTrace(v view.Trace) error {
	if a.json() {
		if err := printJSON(a.Out, v); err != nil {
			return err
		}
	} else if len(v.Events) > 0 {
		rows := make([][]string, 0, len(v.Events))
		for _, e := range v.Events {
			rows = append(rows, []string{e.At, e.Kind, e.Queue, some(e.Index), some(e.Token), shortSession(e.Session), some(e.Consumer),
				client.Taker(e.Taker).String(), e.Node, e.Detail})
		}
		if err := tableWithErrors(a.Out, []string{"TIME", "EVENT", "QUEUE", "INDEX", "TOKEN", "SESSION", "CONSUMER", "HOLDER", "NODE", "DETAIL"}, rows, "DETAIL"); err != nil {
			return err
		}
		if _, err := fmt.Fprintf(a.Out, "\n%s\n", traceReach(v)); err != nil {
			return err
		}
	}
	if len(v.Events) == 0 {
		return fmt.Errorf("trace of %s: %w: %s", v.ID, errNotFound, traceReach(v))
	}
	return nil
}

// traceReach returns which entries the trace covers.
func traceReach(v view.Trace) string {
	if v.From == "" {
		return "the trace covers the whole log"
	}
	return fmt.Sprintf("the trace covers the log from entry %d on, %s", v.FromIndex, v.From)
}
