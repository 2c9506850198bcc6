package cli

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/cmd/ferry/internal/top"
)

// topIntervalMin limits the load of `ferry top`: each frame lists all queues.
const topIntervalMin = 100 * time.Millisecond

func topCommand(a *app) *cobra.Command {
	c := &cobra.Command{
		Use:   "top [PREFIX]",
		Short: "Watch queues and their rates, live",
		Long: "Watch the queues with the counts of `ferry queue list`, and the messages that are published,\n" +
			"delivered, acked and dead-lettered a second. Dead-letter queues appear when they are in use.\n\n" +
			"Keys: s, left and right sort; up, down, page up and page down scroll; q quits.\n\n" +
			"With --count or -o json, or if the output is no terminal, it prints one frame after another.\n" +
			"In JSON a frame has time, answered, problems, nodes, total and queues. A rate, such as\n" +
			"acked_per_second, is null until its queue has been read twice. If the cluster does not answer,\n" +
			"the command keeps trying; with --count it ends with 4 if the last frame had no answer.",
		Example: "  ferry top\n" +
			"  ferry top orders. --sort ready\n" +
			"  ferry top --count 1 -o json | jq .total",
	}
	var o top.Options
	f := c.Flags()
	f.DurationVar(&o.Interval, "interval", 2*time.Second, "time between two frames, over which rates are measured")
	f.StringVar(&o.Sort, "sort", top.ByActivity, "order of the queues: "+strings.Join(top.Orders(), ", "))
	frames := f.IntP("count", "n", 0, "end after this number of frames; 0: no limit")
	words(c, "sort", top.Orders())
	c.RunE = func(cmd *cobra.Command, args []string) error {
		var unknownOrder error
		if !slices.Contains(top.Orders(), o.Sort) {
			unknownOrder = usagef("--sort: %q is none of %s", o.Sort, strings.Join(top.Orders(), ", "))
		}
		if err := mistakes(unknownOrder, atLeast("interval", o.Interval, topIntervalMin), atLeast("count", *frames, 0)); err != nil {
			return err
		}
		prefix, wanted := a.listed(args)
		cluster := &top.Cluster{Prefix: prefix, Wanted: wanted, Dial: func(ctx context.Context) (*client.Conn, error) {
			return a.connect(ctx, silently) // a warning would be written across the screen
		}}
		defer cluster.Close()
		o.Source = cluster.Read
		if *frames == 0 && !a.json() && a.env("TERM", "") != "dumb" {
			switch terminal, err := top.OpenTerminal(a.In, a.raw.Out); {
			case err != nil:
				return err
			case terminal != nil:
				return top.Show(cmd.Context(), terminal, o)
			}
		}
		return top.Print(cmd.Context(), a.Out, o, *frames, a.json())
	}
	return a.remote(c)
}
