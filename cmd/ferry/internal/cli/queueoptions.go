package cli

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/view"
	"github.com/ferrymq/ferrymq/transport/api"
)

const deadLetterTo = "dead-letter-to"

// addOptions adds the flags of the options of a queue.
func addOptions(c *cobra.Command) {
	f := c.Flags()
	f.String(deadLetterTo, "", `queue of the same shard to which the cluster moves dead letters, with your rights; "": none`)
	f.Bool("drop-dead-letters", false, "delete rejected, expired and overflowed messages if they have no target")
	f.Bool("auto-delete", false, "delete the queue after its last consumer")
	f.Duration("expires-after", 0, "delete the queue permanently after this long without a consumer or take; 0: never")
	f.String("max-ready", off, "limit of ready messages, which may be 0; or off")
	f.String("max-ready-bytes", off, "limit of bytes in ready messages, which may be 0; or off")
	f.Bool("refuse-when-full", false, "refuse new messages at these two limits, instead of dead-lettering the oldest")
	f.String("max-priority", off, "highest priority, 0 to 31; messages without one have 0; or off")
}

// givenOptions returns the options whose flags are given. The error has every wrong value.
func givenOptions(f *pflag.FlagSet) (given view.GivenOptions, _ error) {
	if f.Changed(deadLetterTo) {
		given.AddTarget(f.Lookup(deadLetterTo).Value.String())
	}
	var wrong []error
	for _, o := range view.AllOptions {
		if !f.Changed(o.Flag) {
			continue
		}
		if v, err := parseOption(o, f.Lookup(o.Flag).Value.String()); err != nil {
			wrong = append(wrong, usagef("--%s: %w", o.Flag, err))
		} else {
			given.Add(o, v)
		}
	}
	return given, mistakes(wrong...)
}

func parseOption(o *view.Option, text string) (int64, error) {
	switch {
	case text == off && o.Kind != view.MillisOption, text == "false" && o.Kind == view.SwitchOption:
		return o.Kind.None(), nil
	case o.Kind == view.SwitchOption:
		return 1, nil
	case o.Kind == view.BytesOption:
		n, err := parseSize(text)
		return int64(min(n, uint64(o.Max))), err
	case o.Kind == view.MillisOption:
		d, err := time.ParseDuration(text)
		if err != nil || d != 0 && (d < time.Millisecond || d.Milliseconds() > o.Max) {
			return 0, fmt.Errorf("%s is neither 0 nor within 1ms and ten years", text)
		}
		return d.Milliseconds(), nil
	}
	n, err := strconv.ParseInt(text, 10, 64)
	if err != nil || n < 0 || n > o.Max {
		return 0, fmt.Errorf("%q is neither off nor a whole number within 0 and %d", text, o.Max)
	}
	return n, nil
}

// createWithOptions creates a queue with its options, which may be none.
func (a *app) createWithOptions(ctx context.Context, conn *client.Conn, name string, s client.QueueSettings, o client.QueueOptions, ifMissing bool) error {
	found, err := conn.CreateQueueWithOptions(ctx, name, s, o)
	switch {
	case err != nil:
		return err
	case ifMissing:
		return a.created("queue", name, found)
	case found == client.ExistedWithOtherSettings:
		return existsHelp(&client.Error{Code: api.CodeConflict, Cause: api.CauseSettings, Op: "create queue", Resource: name,
			Detail: "the queue exists with other settings or options, or another dead-letter target"}, "queue", name)
	}
	return a.done("queue", name, "created")
}

// optionFields returns the lines of `queue show` for the options that a queue has.
func optionFields(q *client.QueueInfo) (pairs []string) {
	rules, to := q.Rules, q.DeadLetterTarget
	if rules.DeadLetterRoute.Set {
		to = rules.DeadLetterRoute.Text()
	}
	if to != "" {
		rules.DeadLetterRoute, rules.DropDeadLetters = api.DeadLetterRoute{}, false // it has no effect then
		if q.DeadLetterOwner != "" {
			to += ", with the rights of " + q.DeadLetterOwner
		}
		pairs = append(pairs, "Dead letters move to", to)
	}
	if texts := rules.Texts(); len(texts) > 0 {
		pairs = append(pairs, "Options", strings.Join(texts, "; "))
	}
	if q.OwnerDetached {
		pairs = append(pairs, "Owning session", "not connected: the queue is deleted when the session expires")
	}
	return pairs
}
