package cli

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/search"
	"github.com/ferrymq/ferrymq/internal/admin/view"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/internal/text/visible"
	"github.com/ferrymq/ferrymq/transport/api"
)

// lettersSearchTime is how long `ferry trace` reads dead letters and histories.
const lettersSearchTime = 5 * time.Second

func (a *app) trace() *cobra.Command {
	c := &cobra.Command{
		Use:   "trace ID",
		Short: "Find a message by any of its IDs, and show its history",
		Long: "Show what happened to recent messages in all queues, even after they are gone. The ID is\n" +
			"a message ID like 0-17-3, the MessageId of SQS, or an ID that the sender knows: AMQP's\n" +
			"message ID, the correlation ID, a header correlation-id, the deduplication ID, or the\n" +
			"trace ID of traceparent. A sender's ID needs the rights look and consume on a queue.\n" +
			"If the trace has forgotten older events, dead letters and histories are searched too, for\n" +
			"up to 5 seconds. The last lines show how far back the trace reaches, and what was searched.\n" +
			"Exit code 3: nothing that was searched has the ID. 4: a shard or queue did not answer.",
		Example: "  ferry trace order-17\n  ferry trace order-17 --all-queues\n  ferry trace 0-17-3 -o json",
	}
	allQueues := c.Flags().Bool("all-queues", false, "read every message in every queue, without a time limit; Ctrl-C prints what was found")
	stale := staleFlag(c)
	c.RunE = func(cmd *cobra.Command, args []string) error {
		id := args[0]
		if ref, err := parseRef(id); err == nil && ref.Place != 0 {
			id = ref.ID.String()
		}
		if id == "" || len(id) > client.MaxTextBytes {
			return usagef("an ID has 1 to %d bytes", client.MaxTextBytes)
		}
		return a.unbounded(cmd.Context(), func(ctx context.Context, conn *client.Conn) error {
			r, err := a.find(ctx, conn, search.Options{ID: id, AllQueues: *allQueues, Read: a.readOptions(*stale)})
			if err != nil {
				return err
			}
			if err := a.printTrace(id, r, queueTitles(context.WithoutCancel(ctx), conn)); err != nil {
				return err
			}
			return traceOutcome(ctx, id, r)
		})
	}
	return a.remote(c)
}

// find searches for an ID, and shows the progress in the queues.
func (a *app) find(ctx context.Context, conn *client.Conn, o search.Options) (*search.Result, error) {
	if !o.AllQueues {
		o.Limit = lettersSearchTime
	}
	var progress *bar
	o.Progress = func(done, total uint64) {
		if progress == nil {
			progress = a.progressCount(int64(total), "searching")
		}
		progress.set(done)
	}
	r, err := search.Find(ctx, conn, o)
	if progress != nil {
		progress.finish()
	}
	return r, err
}

// queueTitles returns a function that names a queue as AMQP programs know it.
func queueTitles(ctx context.Context, conn *client.Conn) func(string) string {
	amqpNames := map[string]string{}
	return func(queue string) string {
		if _, asked := amqpNames[queue]; !asked && vhost.IsHashed(strings.TrimSuffix(queue, api.DeadLetterSuffix)) {
			q, _ := conn.Queue(ctx, queue, client.Stale()) // a deleted queue keeps its native name
			amqpNames[queue] = q.AMQPName
		}
		return vhost.Title(queue, amqpNames[queue])
	}
}

func (a *app) printTrace(id string, r *search.Result, title func(string) string) error {
	if a.json() {
		return printJSON(a.Out, view.SearchOf(id, r))
	}
	t := r.History()
	var lines []string
	if len(t.Events) > 0 {
		if err := printEvents(a.Out, t, view.TraceOf(id, t), title); err != nil {
			return err
		}
		lines = append(lines, "")
	} else if len(r.Kept) == 0 {
		return nil
	}
	for i := range r.Held {
		lines = append(lines, r.Held[i].ID.String()+" "+view.HeldText(&r.Held[i], title))
	}
	for _, k := range r.Kept {
		lines = append(lines, fmt.Sprintf("%v is in the history of %s, published at %s; to replay it: %v", k.ID, title(k.Source), view.Time(k.EnqueuedAt),
			remedy.Ferry("replay", k.Source).Flag("--id", k.ID.String()).Flag("--to", "QUEUE")))
	}
	_, err := fmt.Fprintln(a.Out, visible.Lines(strings.Join(append(lines, traceNotes(id, r)...), "\n")))
	return err
}

// traceNotes returns what a search has covered, and how to search further.
func traceNotes(id string, r *search.Result) []string {
	notes := slices.Concat(view.Gaps(r.Timeline), r.Gaps())
	if r.NoTrace == nil {
		notes = append(notes, traceReach(r.Timeline))
	}
	if c := r.Coverage; c != nil {
		notes = append(notes, c.Summary())
		if !c.AllQueues {
			notes = append(notes, fmt.Sprint("to search all queues: ", view.TraceCommand(id, true)))
		}
	}
	return notes
}

// traceOutcome returns the error of a search that was interrupted or has found nothing. A message ID names its
// shard, which has answered. A sender's ID may be in a shard that was not searched.
func traceOutcome(ctx context.Context, id string, r *search.Result) error {
	_, own := search.OwnID(id)
	c, notes := r.Coverage, strings.Join(traceNotes(id, r), "; ")
	switch {
	case c != nil && ctx.Err() != nil:
		return fmt.Errorf("trace of %s: %w: %s", remedy.Quote(id), ctx.Err(), c.Summary())
	case len(r.Timeline.Events) > 0 || r.Found() > 0:
		return nil
	case r.NoTrace != nil:
		return fmt.Errorf("%w%s", r.NoTrace, strings.TrimPrefix(notes, r.NoTrace.Error()))
	case !own && (len(r.Timeline.Missing) > 0 || (c != nil && c.Unavailable)):
		return fmt.Errorf("trace of %s: %w: nothing that was searched has this ID: %s", remedy.Quote(id), errUnavailable, notes)
	}
	return fmt.Errorf("trace of %s: %w in the queues that you may read: %s", remedy.Quote(id), errNotFound, notes)
}

// printEvents prints a table. For our own message ID, it has the columns and the exact values that scripts read.
func printEvents(w io.Writer, t client.Timeline, v view.Trace, title func(string) string) error {
	var rows [][]string
	if t.ID.Index != 0 {
		for i, e := range v.Events {
			by := t.Events[i]
			by.Taker = client.Taker{} // it is the HOLDER
			if e.Message == v.ID {
				e.Message = ""
			}
			rows = append(rows, []string{e.At, e.Kind, e.Queue, some(e.Index), some(e.Token), shortSession(e.Session), some(e.Consumer),
				client.Taker(e.Taker).String(), e.Node, e.Message, some(e.Repeats), view.EventBy(by), e.Detail})
		}
		return tableWithErrors(w, []string{"TIME", "EVENT", "QUEUE", "INDEX", "TOKEN", "SESSION", "CONSUMER", "HOLDER", "NODE", "MESSAGE", "REPEATS", "CLIENT", "DETAIL"}, rows, "DETAIL")
	}
	for i, e := range t.Events {
		kind := view.EventKind(e)
		if e.Repeats > 0 {
			kind += fmt.Sprintf(" ×%d", e.Repeats+1)
		}
		text := view.EventText(e, title, func(exchange string) string { return vhost.Original(exchange, nil) })
		rows = append(rows, []string{v.Events[i].At, kind, title(e.Queue), e.Message.String(), view.EventBy(e), text})
	}
	return tableWithErrors(w, []string{"TIME", "EVENT", "QUEUE", "MESSAGE", "CLIENT", "DETAIL"}, rows, "DETAIL")
}

// traceReach returns which entries the trace covers.
func traceReach(t client.Timeline) string {
	if t.From.IsZero() {
		return "the trace covers the whole log"
	}
	return fmt.Sprintf("the trace covers the log from entry %d on, %s", t.FromIndex, view.Time(t.From))
}
