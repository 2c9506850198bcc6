package cli

import (
	"context"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/view"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/internal/text/visible"
	"github.com/ferrymq/ferrymq/transport/api"
)

func (a *app) trace() *cobra.Command {
	c := &cobra.Command{
		Use:   "trace ID",
		Short: "Find a message by any of its IDs, and show its history",
		Long: "Show what happened to recent messages in all queues, even after they are gone. The ID is\n" +
			"a message ID like 0-17-3, the MessageId of SQS, or an ID that the sender knows: AMQP's\n" +
			"message ID, the correlation ID, a header correlation-id, the deduplication ID, or the\n" +
			"trace ID of traceparent. A sender's ID needs the rights look and consume on a queue.\n" +
			"The last line shows how far back the trace reaches.\n" +
			"Exit code 3: the trace has no event with the ID.",
		Example: "  ferry trace order-17\n  ferry trace 0-17-3 -o json",
	}
	stale := staleFlag(c)
	c.RunE = func(cmd *cobra.Command, args []string) error {
		id := args[0]
		if ref, err := parseRef(id); err == nil && ref.Place != 0 {
			id = ref.ID.String()
		}
		if id == "" || len(id) > client.MaxTextBytes {
			return usagef("an ID has 1 to %d bytes", client.MaxTextBytes)
		}
		return a.with(cmd.Context(), func(ctx context.Context, conn *client.Conn) error {
			t, err := conn.Timeline(ctx, id, a.readOptions(*stale)...)
			if err != nil {
				return err
			}
			return a.printTrace(id, t, queueTitles(ctx, conn))
		})
	}
	return a.remote(c)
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

func (a *app) printTrace(id string, t client.Timeline, title func(string) string) (err error) {
	v := view.TraceOf(id, t)
	notes := append(view.Gaps(t), traceReach(v))
	if a.json() {
		err = printJSON(a.Out, v)
	} else if len(v.Events) > 0 {
		if err = printEvents(a.Out, t, v, title); err == nil {
			_, err = fmt.Fprintf(a.Out, "\n%s\n", visible.Lines(strings.Join(notes, "\n")))
		}
	}
	if err == nil && len(v.Events) == 0 {
		err = errNoEvents(id, t, notes)
	}
	return err
}

// errNoEvents returns the error for an empty timeline. A sender's ID may be in a shard that was not searched.
func errNoEvents(id string, t client.Timeline, notes []string) error {
	own, err := client.ParseMessageID(id)
	ours := err == nil && own.Group < 1<<16 // a random UUID parses too, but has no such shard number
	if len(t.Missing) > 0 && !ours {
		return fmt.Errorf("trace of %s: %w: %s; the other shards have no event with this ID", remedy.Quote(id), errUnavailable, strings.Join(t.Missing, "; "))
	}
	return fmt.Errorf("trace of %s: %w in the queues that you may read: %s; to find a message that was published earlier and still waits: %v",
		remedy.Quote(id), errNotFound, strings.Join(notes, "; "), view.BrowseCommand(id))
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
func traceReach(v view.Trace) string {
	if v.From == "" {
		return "the trace covers the whole log"
	}
	return fmt.Sprintf("the trace covers the log from entry %d on, %s", v.FromIndex, v.From)
}
