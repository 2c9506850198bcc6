package cli

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/attribute"
	"github.com/ferrymq/ferrymq/internal/admin/view"
	"github.com/ferrymq/ferrymq/transport/api"
)

func (a *app) message() *cobra.Command {
	return group("message", "List and change messages in queues",
		a.messageBrowse(), a.messageDelete(), a.messageEdit(), a.messageMove(), a.messageRequeue(), a.messageSchedule())
}

func (a *app) messageDelete() *cobra.Command {
	c := &cobra.Command{
		Use:   "delete QUEUE ID...",
		Short: "Delete messages, also scheduled ones",
		Long:  "Delete messages that no consumer holds, also scheduled ones.\n\n" + idsHelp,
		Example: "  ferry message delete orders 0-17-3\n" +
			"  ferry message delete rebuilds --dedup-id page-7",
	}
	key := c.Flags().String("dedup-id", "", "cancel the unique job with this deduplication ID, in place of IDs")
	c.Args = func(c *cobra.Command, args []string) error {
		if !c.Flags().Changed("dedup-id") {
			return checkArguments(c.Use)(c, args)
		}
		return mistakes(checkArguments("delete QUEUE")(c, args), empty(c.Flags(), "dedup-id"), text("dedup-id", *key))
	}
	byID := a.runAmend("deleted", func(ctx context.Context, conn *client.Conn, queue string, refs []client.MessageRef) ([]error, error) {
		return conn.DeleteMessages(ctx, queue, refs...)
	})
	c.RunE = func(cmd *cobra.Command, args []string) error {
		if *key == "" {
			return byID(cmd, args)
		}
		return a.unbounded(cmd.Context(), func(ctx context.Context, conn *client.Conn) error {
			id, err := conn.CancelJob(ctx, args[0], *key)
			if err != nil {
				return err
			}
			return a.printAmended(args[0], "deleted", []client.MessageRef{{ID: id}}, nil)
		})
	}
	return a.remote(c)
}

func (a *app) messageMove() *cobra.Command {
	c := &cobra.Command{
		Use:   "move QUEUE ID...",
		Short: "Move messages to another queue",
		Long: "Move messages that no consumer holds to another queue. They keep their IDs. A message\n" +
			"stays where it is if the other queue is full. A delayed message keeps its time.\n\n" + idsHelp,
		Example: "  ferry message move orders.dlq 0-17-3\n" +
			"  ferry message move orders 0-17-3 0-18-0 --to orders-later",
	}
	var to client.Move
	c.Flags().StringVar(&to.To, "to", "", "queue to move to (default: where each dead letter came from)")
	c.Flags().BoolVar(&to.Reset, "reset", false, "delete attempts, failures and their history")
	c.PreRunE = func(*cobra.Command, []string) error { return name(c.Flags(), "to") }
	return a.amend(c, "moved", func(ctx context.Context, conn *client.Conn, queue string, refs []client.MessageRef) ([]error, error) {
		return conn.MoveMessages(ctx, queue, to, refs...)
	})
}

func (a *app) messageRequeue() *cobra.Command {
	c := &cobra.Command{
		Use:   "requeue QUEUE ID...",
		Short: "Make messages ready now, behind all others",
		Long: "Make messages ready now, behind all others. A consumer that holds one of them loses\n" +
			"its lease.\n\n" + idsHelp,
	}
	reset := c.Flags().Bool("reset", false, "delete attempts, failures and their history")
	return a.amend(c, "requeued", func(ctx context.Context, conn *client.Conn, queue string, refs []client.MessageRef) ([]error, error) {
		return conn.RequeueMessages(ctx, queue, *reset, refs...)
	})
}

func (a *app) messageSchedule() *cobra.Command {
	c := &cobra.Command{
		Use:   "schedule QUEUE ID...",
		Short: "Change the delivery time of messages",
		Long: "Change the delivery time of messages that no consumer holds, also of messages that wait\n" +
			"for a retry: give --at, --delay or --now.\n\n" + idsHelp,
		Example: "  ferry message schedule orders 0-17-3 --at 2027-01-31T08:00:00Z\n" +
			"  ferry message schedule orders 0-17-3 --now",
	}
	at := c.Flags().String("at", "", "at this time, like 2027-01-31T08:00:00Z")
	delay := c.Flags().Duration("delay", 0, "after this time")
	now := c.Flags().Bool("now", false, "now")
	when := func() (time.Time, error) {
		given := 0
		for _, name := range []string{"at", "delay", "now"} {
			if c.Flags().Changed(name) {
				given++
			}
		}
		switch {
		case given != 1:
			return time.Time{}, usagef("message schedule: give one of --at, --delay and --now")
		case c.Flags().Changed("now"):
			if !*now {
				return time.Time{}, usagef("--now: false is no time")
			}
			return time.Time{}, nil
		case c.Flags().Changed("delay"):
			return time.Now().Add(*delay), within("delay", *delay, 0, client.MaxDelay)
		}
		t, err := attribute.ParseTime(*at)
		return t, bad("at", faultOf(err))
	}
	c.PreRunE = func(*cobra.Command, []string) error {
		_, err := when()
		return err
	}
	return a.amend(c, "scheduled", func(ctx context.Context, conn *client.Conn, queue string, refs []client.MessageRef) ([]error, error) {
		t, err := when()
		if err != nil {
			return nil, err
		}
		return conn.ScheduleMessages(ctx, queue, t, refs...)
	})
}

const idsHelp = "IDs are those that `ferry message browse` and other commands print. ID@PLACE saves one\n" +
	"query. - reads IDs from standard input, one on each line, at most\n" +
	"100,000. The exit code is 0 only if all messages were changed."

// change changes messages and returns an error for each, nil for success.
type change func(ctx context.Context, conn *client.Conn, queue string, refs []client.MessageRef) ([]error, error)

// amend completes a command that changes messages.
func (a *app) amend(c *cobra.Command, done string, do change) *cobra.Command {
	c.RunE = a.runAmend(done, do)
	return a.remote(c)
}

func (a *app) runAmend(done string, do change) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		refs, err := a.refsOf(args[1:])
		if err != nil {
			return err
		}
		return a.unbounded(cmd.Context(), func(ctx context.Context, conn *client.Conn) error {
			queue := args[0]
			errs, err := do(ctx, conn, queue, refs)
			if err != nil {
				return err
			}
			return a.printAmended(queue, done, refs, errs)
		})
	}
}

func (a *app) printAmended(queue, done string, refs []client.MessageRef, errs []error) error {
	failed, first := []view.Failed{}, error(nil)
	for i, err := range errs {
		if err == nil {
			continue
		}
		failed = append(failed, view.Failed{ID: refs[i].ID.String(), Error: oneLine(err)})
		if first == nil {
			first = err
		}
	}
	changed := len(refs) - len(failed)
	if a.json() {
		v := map[string]any{"queue": queue, "done": done, "messages": changed, "failed": failed}
		if err := printJSON(a.Out, v); err != nil {
			return err
		}
	} else if err := printChanged(a.Out, fmt.Sprintf("%s %d of %s of queue %s", done, changed, api.Count(len(refs), "message"), queue), failed, len(refs) == 1); err != nil {
		return err
	}
	switch {
	case len(refs) == 1:
		return first
	case first != nil:
		return fmt.Errorf("%d of %s not %s, for example: %w", len(failed), api.Count(len(refs), "message"), done, first)
	}
	return nil
}

// printChanged lists the failed messages. The error of a single one is printed by
// the caller.
func printChanged(w io.Writer, text string, failed []view.Failed, alone bool) error {
	if _, err := fmt.Fprintln(w, text); err != nil || len(failed) == 0 || alone {
		return err
	}
	rows := make([][]string, 0, len(failed))
	for _, f := range failed {
		rows = append(rows, []string{f.ID, f.Error})
	}
	return table(w, []string{"ID", "ERROR"}, rows)
}
