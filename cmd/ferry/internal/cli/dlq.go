package cli

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/letters"
	"github.com/ferrymq/ferrymq/internal/admin/view"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/transport/api"
)

func (a *app) dlq() *cobra.Command {
	return group("dlq", "List dead letters, and move them back", a.dlqList(), a.dlqRedrive())
}

// redriveFlags are the flags of `ferry dlq redrive`.
type redriveFlags struct {
	filter *filterFlags
	to     string
	all    bool
	rate   float64
	dryRun bool
	reset  bool

	forwarded bool
}

func (a *app) dlqRedrive() *cobra.Command {
	r := &redriveFlags{}
	c := &cobra.Command{
		Use:   "redrive QUEUE",
		Short: "Move dead letters back to their queue, or to another one",
		Long: "Move the dead letters of a queue back to it, or to another queue. This includes those in\n" +
			"its dead-letter target, as with SQS, and behind its dead-letter exchange. With a name like\n" +
			"orders.dlq, only the letters in that dead-letter queue move. Dead letters that arrive\n" +
			"meanwhile stay.\n\n" +
			"An interrupted redrive neither loses nor duplicates a message; the next one continues.\n" +
			"It waits while the target queue is full.",
		Example: "  ferry dlq redrive orders --all --rate 100\n" +
			"  ferry dlq redrive orders --reason failures --dry-run\n" +
			"  ferry dlq redrive orders --id 0-17-3 --to orders-by-hand --reset\n" +
			"  ferry dlq redrive failed-orders --forwarded --all --reset",
	}
	f := c.Flags()
	f.StringVar(&r.to, "to", "", "queue to move to (default: where each came from)")
	f.BoolVar(&r.forwarded, "forwarded", false, "move the messages in QUEUE itself, which is a dead-letter target or behind a dead-letter exchange")
	f.BoolVar(&r.all, "all", false, "all dead letters")
	f.Float64Var(&r.rate, "rate", 0, "messages per second; 0: no limit")
	f.BoolVar(&r.dryRun, "dry-run", false, "only count them")
	f.BoolVar(&r.reset, "reset", false, "delete attempts, failures and their history")
	r.filter = addFilter(c)
	c.RunE = func(cmd *cobra.Command, args []string) error { return a.runRedrive(cmd.Context(), r, args[0]) }
	return a.remote(c)
}

func (r *redriveFlags) options(from string) (client.RedriveOptions, error) {
	o := client.RedriveOptions{From: from, To: r.to, Rate: r.rate, DryRun: r.dryRun, Reset: r.reset}
	if r.all == r.filter.given() {
		return o, usagef("dlq redrive: give either --all, or a filter like --id, --header or --reason")
	}
	err := mistakes(atLeast("rate", r.rate, 0), name(r.filter.flags, "to"))
	if err != nil {
		return o, err
	}
	if o.Filter, err = r.filter.filter(); err != nil {
		return o, err
	}
	refs, err := parseRefs(r.filter.ids)
	o.IDs = idsOf(refs)
	if err != nil {
		err = fmt.Errorf("--id: %w", err)
	}
	return o, err
}

func (a *app) runRedrive(ctx context.Context, r *redriveFlags, queue string) error {
	o, err := r.options(queue)
	if err != nil {
		return err
	}
	return a.unbounded(ctx, func(ctx context.Context, conn *client.Conn) error {
		info, err := conn.Queue(ctx, queue)
		if err != nil {
			return err
		}
		if info.DeadLetter != "" && !r.forwarded {
			o.From, o.Follow = info.DeadLetter, true
			if n := info.ForwardedLetters; n > 0 {
				a.say("Note: %s itself has %s of other queues. Add --forwarded to move these.", queue, api.Count(n, "dead letter"))
			}
		}
		b := &bar{}
		o.Progress = func(done, total int) {
			if done == 0 && !o.DryRun {
				b = a.progressCount(int64(total), "redriving")
			}
			b.set(uint64(done))
		}
		said := ""
		o.Waiting = func(reason string) {
			if reason != said {
				said = reason
				b.clear()
				a.say("Waiting, because %s.", reason)
			}
		}
		result, err := conn.Redrive(ctx, o)
		b.finish()
		if result.Copies {
			a.say("Warning: the letters in %s stay, because they may be copies of letters that other queues got too. `%v` has a command for each queue.",
				strings.Join(result.Holders, ", "), remedy.Ferry("dlq list", queue))
		}
		if err == nil && o.Follow && len(result.Holders) == 0 {
			a.warnOfUnseenLetters(ctx, conn, &info)
		}
		if err != nil && result.Matched == 0 {
			return err // nothing was moved
		}
		if warning := letters.Parked(&info); o.Follow && warning != "" {
			a.say("Warning: %s.", warning)
		}
		if ids := distinct(o.IDs); err == nil && result.Matched > 0 && result.Matched < ids {
			a.say("Warning: no message matches %d of the %d IDs.", ids-result.Matched, ids)
		}
		return errors.Join(r.ended(o, result, err), a.printRedrive(o, result))
	})
}

func distinct(ids []client.MessageID) int {
	set := map[client.MessageID]bool{}
	for _, id := range ids {
		set[id] = true
	}
	return len(set)
}

// ended returns the error of a redrive that ended early or had messages refused.
func (r *redriveFlags) ended(o client.RedriveOptions, result client.RedriveResult, err error) error {
	switch {
	case err != nil && result.Matched > 0 && !o.DryRun:
		last := ""
		if errors.Is(err, client.ErrUnknownOutcome) {
			last = "the last step may or may not have been done, "
		}
		return fmt.Errorf("ended after %d of %s, %sthe others are where they were: %w", result.Moved, api.Count(result.Matched, "message"), last, err)
	case err != nil:
		return err
	case len(o.IDs) > 0 && result.Matched == 0:
		return fmt.Errorf("no message of %s: %w", o.From, errNotFound)
	case result.Failed > 0:
		first := view.Refused(result)[0]
		return fmt.Errorf("%s refused, for example %s: %w", api.Count(result.Failed, "message"), first, result.Errors[first])
	}
	return nil
}

func (a *app) printRedrive(o client.RedriveOptions, result client.RedriveResult) error {
	if a.json() {
		return printJSON(a.Out, view.RedriveOf(o, result, oneLine))
	}
	if len(result.Holders) == 1 && !result.Copies {
		o.From += " and " + result.Holders[0]
	}
	if o.DryRun {
		_, err := fmt.Fprintf(a.Out, "%s of %s would be moved\n", api.Count(result.Matched, "message"), o.From)
		return err
	}
	text := fmt.Sprintf("moved %d of %s of %s", result.Moved, api.Count(result.Matched, "message"), o.From)
	if result.Gone > 0 {
		text += fmt.Sprintf(", %d gone", result.Gone)
	}
	if result.Failed > 0 {
		text += fmt.Sprintf(", %d refused", result.Failed)
	}
	_, err := fmt.Fprintln(a.Out, text)
	return err
}
