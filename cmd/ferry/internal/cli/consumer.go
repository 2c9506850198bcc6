package cli

import (
	"context"
	"slices"
	"strconv"
	"time"

	"github.com/spf13/cobra"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/view"
)

func (a *app) consumer() *cobra.Command {
	return group("consumer", "List consumers", a.consumerList())
}

func (a *app) consumerList() *cobra.Command {
	c := &cobra.Command{
		Use:   "list [QUEUE]",
		Short: "List the consumers of a queue, or of all queues",
		Long: "List the consumers of a queue, or of all queues. Those with the oldest lease\n" +
			"come first. NAME is set by the program (client.WithName in Go). HELD counts messages that\n" +
			"it got and has not settled, and OLDEST is how long it has had the first of them. A\n" +
			"consumer without a node has lost its connection, and may come back.\n\n" +
			"SETTLED counts the messages that it has handled since it connected, and FAILED those that\n" +
			"failed or were rejected. The consumers of one session on one queue share these numbers.\n\n" +
			"In a queue with a circuit breaker, a consumer that keeps failing gets only probes, until it\n" +
			"acks a message. BREAKER says when it gets the next one.",
	}
	stale := staleFlag(c)
	c.RunE = func(cmd *cobra.Command, args []string) error {
		queue := ""
		if len(args) == 1 {
			queue = args[0]
		}
		return a.with(cmd.Context(), func(ctx context.Context, conn *client.Conn) error {
			var missing []client.MissingNode
			var list []client.ConsumerInfo
			_, wanted := a.listed(nil)
			for i, err := range conn.Consumers(ctx, queue, append(a.readOptions(*stale), client.MissingNodes(&missing))...) {
				if err != nil {
					return err
				}
				if wanted(i.Queue, "") {
					list = append(list, i)
				}
			}
			slices.SortStableFunc(list, func(a, b client.ConsumerInfo) int { return longestFirst(a.HeldSince, b.HeldSince) })
			now, views, rows := time.Now(), []view.Consumer{}, [][]string{}
			for _, i := range list {
				views = append(views, view.ConsumerOf(i))
				rows = append(rows, []string{i.Queue, i.Name, i.Node, i.Addr, strconv.Itoa(i.Held), agoText(i.HeldSince, now),
					strconv.Itoa(i.Prefetch), strconv.Itoa(i.Settled), strconv.Itoa(i.Failed), speedText(i.Speed), i.Connection, consumerBreakerText(i.Breaker, now)})
			}
			a.warnMissing(missing)
			if a.json() {
				return printJSON(a.Out, views)
			}
			return table(a.Out, []string{"QUEUE", "NAME", "NODE", "ADDRESS", "HELD", "OLDEST", "PREFETCH", "SETTLED", "FAILED", "SETTLED/S", "CONNECTION", "BREAKER"}, rows)
		})
	}
	return a.remote(c)
}
