package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/keep"
	"github.com/ferrymq/ferrymq/internal/admin/view"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/transport/api"
)

func (a *app) replay() *cobra.Command {
	c := &cobra.Command{
		Use:   "replay SOURCE",
		Short: "Publish the messages of a history to a queue again",
		Long: "Publish messages that `ferry keep` has kept to a queue, in their order. The queue gets those that\n" +
			"its bindings or its filter select now, and the history keeps them. A time is an age like 3h, or\n" +
			"like 2027-01-09T14:00:00Z.\n\n" +
			"The cluster runs the replay, and goes on if this command or a node is killed. Ctrl-C stops it.\n" +
			"After either, run the same command again: it continues, and publishes no message twice.",
		Example: "  ferry replay jobs --since 2h --rate 500\n  ferry replay orders --to invoices --since 3h --until 1h --dry-run\n" +
			"  ferry replay orders --to new-service --until subscribed",
	}
	var o client.ReplayOptions
	f := c.Flags()
	f.StringVar(&o.To, "to", "", "`queue` that gets the messages (default: SOURCE, if that is a queue)")
	f.StringVar(&o.As, "as", "", "`queue` whose bindings, filter and form apply (default: that of --to)")
	f.BoolVar(&o.All, "all", false, "select every message, whatever the bindings and filters are")
	since := f.String("since", "", "`time` of the first message (default: the oldest)")
	until := f.String("until", "", "`time` before which the range ends (default: now); or subscribed, for the messages that the queue missed at first")
	id := f.String("id", "", "replay only the message with this `ID`")
	f.IntVar(&o.Rate, "rate", 0, "messages per second; 0: no limit")
	f.BoolVar(&o.Partial, "partial", false, "accept a range that the history does not have in full")
	dryRun := f.Bool("dry-run", false, "only count the messages")
	cancel := f.Bool("cancel", false, "end the unfinished replay into the queue for good")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		if err := mistakes(atLeast("rate", o.Rate, 0), name(f, "to"), name(f, "as"), empty(f, "since", "until", "id")); err != nil {
			return err
		}
		if err := keep.SetRange(&o, *since, *until, *id); err != nil {
			return usagef("--%w", err)
		}
		if *cancel && *dryRun {
			return usagef("--cancel: it cannot be used with --dry-run")
		}
		run := a.runReplay
		if *dryRun {
			run = a.countReplay
		} else if *cancel {
			run = a.cancelReplay
		}
		return a.unbounded(cmd.Context(), func(ctx context.Context, conn *client.Conn) error {
			err := run(ctx, conn, args[0], o)
			if errors.Is(err, client.ErrIncomplete) {
				return fmt.Errorf("%w. Add --partial to replay the rest", err)
			}
			return err
		})
	}
	return a.remote(c)
}

func (a *app) countReplay(ctx context.Context, conn *client.Conn, source string, o client.ReplayOptions) error {
	n, err := conn.CountReplay(ctx, source, o)
	if err != nil {
		return err
	}
	if a.json() {
		return printJSON(a.Out, view.ReplayCountOf(n))
	}
	_, err = fmt.Fprintln(a.Out, keep.Count(n, source, cmp.Or(o.To, source)))
	return err
}

func (a *app) cancelReplay(ctx context.Context, conn *client.Conn, source string, o client.ReplayOptions) error {
	to := cmp.Or(o.To, source)
	q, err := conn.Queue(ctx, to)
	if err != nil {
		return err
	}
	if r := q.Replay; r != nil && r.State.Unfinished() && r.Source != source && r.Source != api.HiddenName {
		return fmt.Errorf("%w: the unfinished replay into %s is that of %s", client.ErrConflict, to, r.Source)
	}
	r, err := conn.CancelReplay(ctx, to)
	if err != nil {
		return err
	}
	return a.printReplay(r)
}

// stuckFor is how long a replay does not move before the command says why that may be.
const stuckFor = 5 * time.Second

func (a *app) runReplay(ctx context.Context, conn *client.Conn, source string, o client.ReplayOptions) error {
	var b *bar
	handled, movedAt, said := uint64(0), time.Now(), false
	o.Progress = func(r client.ReplayInfo) {
		if b == nil {
			b = a.progressCount(int64(r.Total), "replaying")
		}
		if r.Handled != handled {
			handled, movedAt = r.Handled, time.Now()
		} else if time.Since(movedAt) > stuckFor && !said {
			said = true
			b.clear()
			a.say("Waiting, because the queue is full or held, or the cluster has no leader: see `%v`.", remedy.Ferry("explain", r.Options.To))
		}
		b.set(r.Handled)
	}
	r, err := conn.Replay(ctx, source, o)
	if b != nil {
		b.finish()
	}
	if errors.Is(err, client.ErrInUse) {
		if q, failed := conn.Queue(ctx, cmp.Or(o.To, source)); failed == nil && q.Replay != nil {
			return fmt.Errorf("%w: `%v`, with --cancel to end it", err, keep.ReplayCommand(*q.Replay))
		}
	}
	if r.ID == 0 {
		return err
	}
	if r.Continued {
		a.say("Note: this is the replay that an earlier command began at %s. Only the next command starts a new one.", view.Time(r.Started))
	}
	if r.Failure != "" {
		a.say("The replay can continue only without that cause. Add --cancel to end it.")
	} else if err != nil && r.State.Unfinished() {
		a.say("Run the same command again to continue, or add --cancel to end the replay.")
	}
	return errors.Join(err, a.printReplay(r))
}

func (a *app) printReplay(r client.ReplayInfo) error {
	if a.json() {
		return printJSON(a.Out, view.ReplayOf(r))
	}
	_, err := fmt.Fprintln(a.Out, keep.Progress(r))
	return err
}
