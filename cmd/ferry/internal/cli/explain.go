package cli

import (
	"context"
	"fmt"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/view"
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
			return tableUsed(a.Out, []string{"", "CAUSE", "WHAT", "COUNT", "NAME", "UNTIL ABOUT"}, rows)
		})
	}
	return a.remote(c)
}

// traceReach returns which entries the trace covers.
func traceReach(v view.Trace) string {
	if v.From == "" {
		return "the trace covers the whole log"
	}
	return fmt.Sprintf("the trace covers the log from entry %d on, %s", v.FromIndex, v.From)
}

func (a *app) trace() *cobra.Command {
	c := &cobra.Command{
		Use:   "trace ID",
		Short: "Show the history of a message",
		Long: "Show what happened to a message, even after it is gone: events with time, consumer,\n" +
			"token and log entry. The last line shows how far back the trace of the node reaches.\n" +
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
			rows = append(rows, []string{e.At, e.Kind, e.Queue, some(e.Index), some(e.Token), shortSession(e.Session), some(e.Consumer), e.Node, e.Detail})
		}
		if err := tableUsed(a.Out, []string{"TIME", "EVENT", "QUEUE", "INDEX", "TOKEN", "SESSION", "CONSUMER", "NODE", "DETAIL"}, rows); err != nil {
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
