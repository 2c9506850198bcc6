package cli

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/attribute"
	"github.com/ferrymq/ferrymq/internal/admin/view"
	"github.com/ferrymq/ferrymq/transport/api"
)

// publishFlags are the flags of `ferry publish`.
type publishFlags struct {
	input
	message   *messageFlags
	lines     bool
	only      string // line numbers
	raw       bool
	skipBlank bool
	noConfirm bool
}

func (a *app) publish() *cobra.Command {
	p := &publishFlags{}
	c := &cobra.Command{
		Use:   "publish QUEUE [MESSAGE]",
		Short: "Publish messages to a queue or topic",
		Long: "Publish one message: the argument, the whole of --file, or the whole of standard\n" +
			"input. With --lines every line of the file or of standard input is a message.\n" +
			"The exit code is 0 only if every message is confirmed. A topic delivers the message to\n" +
			"every subscription whose filter matches --subject.\n\n" +
			"If not all --lines are confirmed, the command prints the lines that are not stored and\n" +
			"those with an unknown outcome; --only publishes these lines of the same file again.\n" +
			"It waits for a full queue until that has taken no line for --timeout. After an error that\n" +
			"concerns all lines, the rest of a file is not tried, but the rest of a pipe is.\n\n" +
			"With --no-confirm each message is sent once. It is lost if the queue refuses it or if\n" +
			"the connection or a leader fails. Exit code 0 means that it was sent.",
		Example: "  ferry publish orders 'hello'\n" +
			"  ferry publish orders --file order.json --content-type application/json\n" +
			"  ferry publish orders 'remind me' --delay 24h\n" +
			"  ferry publish events --subject order.created '{\"id\": 7}'\n" +
			"  ferry publish orders --lines < orders.ndjson\n" +
			"  ferry publish orders --lines --only 5-7,12,31- < orders.ndjson",
	}
	p.input.add(c)
	c.Flags().BoolVar(&p.lines, "lines", false, "publish each line as a message")
	c.Flags().StringVar(&p.only, "only", "", "with --lines: only these lines, like 5-7,12,31-")
	c.Flags().BoolVar(&p.raw, "raw", false, "with --lines: keep a byte-order mark and CR without LF, and do not decode UTF-16")
	c.Flags().BoolVar(&p.skipBlank, "skip-blank", false, "with --lines: leave out lines that are empty or have only white space")
	c.Flags().BoolVar(&p.noConfirm, "no-confirm", false, "send without confirmation: at most once")
	p.message = addMessage(c, attribute.All)
	c.RunE = func(cmd *cobra.Command, args []string) error { return a.runPublish(cmd.Context(), p, args) }
	return a.remote(c)
}

func (a *app) runPublish(ctx context.Context, p *publishFlags, args []string) error {
	m, err := p.message.message()
	if err != nil {
		return err
	}
	if p.lines && len(args) == 2 {
		return usagef("publish: give the message as argument or by --file and --lines, not both")
	}
	if p.lines && m.DedupID != "" {
		return usagef("publish: --dedup-id cannot be used with --lines: it is the ID of one message")
	}
	if !p.lines && (p.raw || p.flags.Changed("only")) {
		return usagef("publish: --only and --raw need --lines")
	}
	if !p.lines && p.skipBlank {
		return usagef("publish: --skip-blank needs --lines")
	}
	if err := empty(p.flags, "file"); err != nil {
		return err
	}
	if p.lines {
		return a.publishLines(ctx, p, args[0], m)
	}
	if m.Body, err = a.body(p.input, args[1:]); err != nil {
		return err
	}
	return a.withUpload(ctx, len(m.Body), func(ctx context.Context, conn *client.Conn) error {
		if p.noConfirm {
			return a.publishUnconfirmed(ctx, conn, args[0], m)
		}
		receipt, err := conn.Publish(ctx, args[0], m)
		if err != nil {
			return err
		}
		defer a.noteReceipt(ctx, conn, args[0], m, receipt)
		return a.printReceipt(args[0], receipt)
	})
}

// publishUnconfirmed sends one message without confirmation.
func (a *app) publishUnconfirmed(ctx context.Context, conn *client.Conn, queue string, m client.Message) error {
	if err := conn.PublishUnconfirmed(ctx, queue, m); err != nil {
		return err
	}
	if conn.Flush(ctx) != nil {
		return errNotSent
	}
	a.noteNoReceiver(ctx, conn, queue, m.Subject)
	a.noteIgnoredID(ctx, conn, queue, m)
	return a.printSent(queue, 1, blankLines{})
}

// errNotSent is returned when messages still wait for a connection at the end. They
// are lost.
var errNotSent = fmt.Errorf("%w: not everything was sent in time", errUnavailable)

func (a *app) printSent(queue string, sent uint64, blank blankLines) error {
	if a.json() {
		return printJSON(a.Out, blank.addTo(map[string]any{"queue": queue, "sent": sent}))
	}
	_, err := fmt.Fprintf(a.Out, "sent %s, unconfirmed\n", api.Count(sent, "message"))
	return err
}

func (a *app) printReceipt(queue string, r client.Receipt) error {
	if a.json() {
		return printJSON(a.Out, view.ReceiptOf(queue, r))
	}
	text := "confirmed " + r.ID.String()
	switch {
	case r.Duplicate:
		text += ": a duplicate of " + r.First.String()
	case r.Replaced:
		text += ": it replaced " + r.First.String()
	case r.Dropped:
		text += ": dropped, the queue is full"
	case r.Queues > 0:
		text += " in " + api.Count(r.Queues, "queue")
	}
	_, err := fmt.Fprintln(a.Out, text)
	return err
}
