package cli

import (
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/view"
)

const (
	browseLimit = 100
	// bodyColumn is the length of a body in a table.
	bodyColumn = 60
)

func (a *app) messageBrowse() *cobra.Command {
	c := &cobra.Command{
		Use:   "browse QUEUE",
		Short: "List the messages in a queue",
		Long: "List the messages in a queue, in the order of the queue, without changing them or\n" +
			"any counter. With -o json each is one line. The name of a dead-letter queue is like\n" +
			"orders.dlq.",
		Example: "  ferry message browse orders --state scheduled,retrying\n" +
			"  ferry message browse orders.dlq --reason rejected --body\n" +
			"  ferry message browse orders --sender-id order-17\n" +
			"  ferry message browse orders --older-than 1h --limit 0 -o json",
	}
	o := addFilter(c)
	o.addState(c)
	limit := c.Flags().IntP("limit", "n", browseLimit, "number of messages at most; 0: all")
	body := c.Flags().Bool("body", false, "with headers, AMQP properties and bodies; a table shows the beginning")
	inBody := c.Flags().String("text", "", "only with this text in the body; it implies --body")
	stale := staleFlag(c)
	c.RunE = func(cmd *cobra.Command, args []string) error {
		f, err := o.filter()
		if err != nil {
			return err
		}
		refs, err := parseRefs(o.ids)
		if err != nil {
			return fmt.Errorf("--id: %w; for other IDs use --sender-id", err)
		}
		if err := mistakes(atLeast("limit", *limit, 0), empty(c.Flags(), "text")); err != nil {
			return err
		}
		f.IDs = idsOf(refs)
		b := browse{filter: f, limit: *limit, bodies: *body || *inBody != "", text: *inBody, opts: a.readOptions(*stale)}
		return a.unbounded(cmd.Context(), func(ctx context.Context, conn *client.Conn) error {
			return a.printBrowsed(ctx, conn, args[0], &b)
		})
	}
	return a.remote(c)
}

// browse is a query for the messages of a queue.
type browse struct {
	filter client.Filter
	limit  int // 0: none
	bodies bool
	text   string // in the body
	opts   []client.ReadOption
}

// each calls f for every selected message until f returns false.
func (b *browse) each(ctx context.Context, conn *client.Conn, queue string, f func(*client.BrowsedMessage) (more bool, err error)) error {
	look := conn.Browse
	if b.bodies {
		look = conn.BrowseMessages
	}
	found := 0
	for m, err := range look(ctx, queue, b.filter, b.opts...) {
		if err != nil {
			return err
		}
		if !m.BodyContains(b.text) {
			continue
		}
		found++
		more, err := f(&m)
		if err != nil || !more || found == b.limit {
			return err
		}
	}
	return nil
}

func (a *app) printBrowsed(ctx context.Context, conn *client.Conn, queue string, b *browse) error {
	if a.json() {
		return b.each(ctx, conn, queue, func(m *client.BrowsedMessage) (bool, error) {
			return true, printJSON(a.Out, view.BrowsedOf(m))
		})
	}
	var rows [][]string
	now := time.Now()
	err := b.each(ctx, conn, queue, func(m *client.BrowsedMessage) (bool, error) {
		rows = append(rows, browsedRow(m, now))
		return true, nil
	})
	if err != nil {
		return err
	}
	if err := printRows(a.Out, rows); err != nil {
		return err
	}
	if len(rows) == b.limit {
		_, err = fmt.Fprintf(a.Err, "the first %d; --limit 0 shows all\n", len(rows))
	}
	return err
}

func printRows(w io.Writer, rows [][]string) error {
	return tableWithErrors(w, []string{"ID", "STATE", "AGE", "BYTES", "ATTEMPTS", "FAILURES", "PRIORITY", "GROUP", "TENANT", "EXCHANGE", "ROUTING KEY",
		"READY AT", "EXPIRES AT", "TOKEN", "SESSION", "HOLDER", "LEASE UNTIL", "DIED IN", "REASON", "ERROR", "AMQP PROPERTIES", "BODY"}, rows, "ERROR")
}

func browsedRow(m *client.BrowsedMessage, now time.Time) []string {
	v := view.BrowsedOf(m)
	if v.Successor {
		v.State += ", successor"
	}
	row := []string{v.ID, v.State, agoText(m.EnqueuedAt, now), strconv.Itoa(v.Bytes), some(v.Attempts), some(v.Failures),
		priorityText(v.Priority), v.Group, v.Tenant, v.Exchange, v.RoutingKey,
		v.ReadyAt, v.ExpiresAt, some(v.Token), shortSession(v.Session), m.Taker.String(), v.LeaseUntil}
	died, reason, text := "", "", v.Error
	switch {
	case v.Death != nil:
		died, reason, text = v.Death.Queue, v.Death.Reason, v.Death.Error
	case len(v.History) > 0:
		text = v.History[len(v.History)-1].Error
	}
	body := ""
	if m.Message != nil {
		body = beginning(m.Message.Body)
	}
	var properties []string
	for _, name := range slices.Sorted(maps.Keys(v.Properties)) {
		properties = append(properties, name+"="+v.Properties[name])
	}
	return append(row, died, reason, text, strings.Join(properties, " "), body)
}

// priorityText returns "" for the default priority.
func priorityText(p uint8) string {
	const usual = 4
	if p == usual {
		return ""
	}
	return strconv.Itoa(int(p))
}

// beginning returns the beginning of a body.
func beginning(body []byte) string {
	text := string(body[:min(len(body), bodyColumn)])
	if len(body) > bodyColumn {
		text = strings.ToValidUTF8(text, "") + "…"
	}
	return text
}
