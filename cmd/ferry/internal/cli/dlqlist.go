package cli

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/letters"
	"github.com/ferrymq/ferrymq/internal/admin/view"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/api"
)

func (a *app) dlqList() *cobra.Command {
	c := &cobra.Command{
		Use:   "list [QUEUE]",
		Short: "List dead letters by cause",
		Long: "List all dead letters by cause, or those that died in QUEUE or wait in it. This includes\n" +
			"those in a dead-letter target, as with SQS, and behind a dead-letter exchange. Below each\n" +
			"cause is the command that returns its letters.\n\n" +
			"A cause is the last line of the error, without a stack trace. Errors that differ only in a\n" +
			"number with many values, such as an order's, are one cause. The list leaves out messages\n" +
			"that wait in an AMQP retry queue, and expired ones whose TTL served as a delay.",
		Example: "  ferry dlq list\n" +
			"  ferry dlq list orders --vhost shop",
	}
	c.RunE = func(cmd *cobra.Command, args []string) error {
		return a.unbounded(cmd.Context(), func(ctx context.Context, conn *client.Conn) error {
			l := letterList{a: a, conn: conn, only: strings.Join(args, ""), amqpNames: map[string]string{}, copied: map[client.MessageID]bool{}}
			if err := l.read(ctx); err != nil {
				return err
			}
			return l.print()
		})
	}
	return a.remote(c)
}

// letterList is one run of `ferry dlq list`.
type letterList struct {
	view.DeadLetters
	a         *app
	conn      *client.Conn
	only      string // a queue; "": all
	amqpNames map[string]string
	copied    map[client.MessageID]bool // counted letters of which other queues got copies
}

func (l *letterList) read(ctx context.Context) (err error) {
	var named client.QueueInfo
	l.Causes = []view.DeadCause{}
	if l.only != "" {
		if named, err = l.conn.Queue(ctx, l.only); err != nil {
			return err
		}
	}
	var missing []string
	prefix, wanted := l.a.listed(nil)
	for q, err := range l.conn.Queues(ctx, prefix, client.MissingShards(&missing)) {
		if err == nil && letters.Count(&q) > 0 && wanted(q.Name, "") {
			err = l.add(ctx, &q)
		}
		if err != nil {
			return err
		}
		l.amqpNames[q.Name] = q.AMQPName
	}
	for _, shard := range missing {
		l.a.say("Warning: the dead letters of shard %s are missing, because it does not answer.", shard)
	}
	if l.Total == 0 {
		l.a.warnOfUnseenLetters(ctx, l.conn, &named)
	}
	return nil
}

func (a *app) warnOfUnseenLetters(ctx context.Context, conn *client.Conn, q *client.QueueInfo) {
	if warning := letters.Unseen(ctx, conn, q); warning != "" {
		a.say("Warning: %s.", warning)
	}
}

// add adds the wanted dead letters that wait in a queue.
func (l *letterList) add(ctx context.Context, q *client.QueueInfo) error {
	var f client.Filter
	if l.only != "" && q.Name != l.only && q.Name != l.only+api.DeadLetterSuffix {
		f.DiedIn = l.only
		if q.ForwardedLetters == 0 {
			return nil
		}
	}
	found, err := letters.Read(ctx, l.conn, q.Name, f)
	switch {
	case errors.Is(err, client.ErrNotFound):
		return nil
	case errors.Is(err, client.ErrDenied):
		l.a.say("Warning: the causes in %s are missing, because you lack the right look on it.", q.Name)
	case err != nil:
		return err
	case found.More || found.LeftOut > 0:
		l.a.say("Warning: of %s, only the most frequent causes of the first %s are listed.", q.Name, api.Count(found.Looked, "dead letter"))
	}
	count, copies := uint64(found.Looked), l.countCopies(found.Copied)
	if f.DiedIn == "" {
		count = max(count, letters.Count(q))
	}
	l.Total, l.Copies = l.Total+count-copies, l.Copies+copies
	for _, c := range found.All {
		v := view.DeadCause{Queue: q.Name, DiedIn: c.DiedIn, Reason: c.Reason, Cause: c.Title, Example: c.Example,
			Letters: len(c.IDs), First: c.First.UTC(), Last: c.Last.UTC(), Others: c.Others, Copied: c.Copied, Shortened: c.Shortened}
		if c.Command != nil {
			v.Command = c.Command.String()
		}
		l.Causes = append(l.Causes, v)
	}
	return nil
}

// countCopies returns how many of the letters were already counted in another queue.
func (l *letterList) countCopies(ids []client.MessageID) (copies uint64) {
	for _, id := range ids {
		if l.copied[id] {
			copies++
		}
		l.copied[id] = true
	}
	return copies
}

func (l *letterList) print() error {
	if l.a.json() {
		return printJSON(l.a.Out, l.DeadLetters)
	}
	var rows [][]string
	var commands []string
	for _, c := range l.Causes {
		rows = append(rows, []string{strconv.Itoa(c.Letters), vhost.Title(c.DiedIn, l.amqpNames[c.DiedIn]),
			vhost.Title(c.Queue, l.amqpNames[c.Queue]), agoText(c.Last, time.Now()), c.Reason, c.Cause})
		if c.Others > 0 {
			c.Command += fmt.Sprintf("\n(it also returns %d with a similar error)", c.Others)
		}
		if c.Copied {
			c.Command += "\n" + letters.CopiesWarning
		}
		if c.Shortened {
			c.Command += "\n" + letters.ShortenedWarning
		}
		commands = append(commands, c.Command)
	}
	if len(rows) > 0 {
		if err := tableWithNotes(l.a.Out, []string{"LETTERS", "DIED IN", "WAIT IN", "LAST", "REASON", "CAUSE"}, rows, commands); err != nil {
			return err
		}
	}
	total := api.Count(l.Total, "dead letter")
	if l.Copies > 0 {
		total += fmt.Sprintf(" (%d with the copies in other queues)", l.Total+l.Copies)
	}
	_, err := fmt.Fprintln(l.a.Out, total)
	return err
}
