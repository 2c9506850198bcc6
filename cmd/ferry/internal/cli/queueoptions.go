package cli

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/view"
	"github.com/ferrymq/ferrymq/transport/api"
)

const deadLetterTo = "dead-letter-to"

// addOptions adds the flags of the options of a queue.
func addOptions(c *cobra.Command) {
	c.Flags().String(deadLetterTo, "", `queue of the same shard to which the cluster moves dead letters, with your rights; "": none`)
	for _, o := range view.AllOptions {
		addOption(c.Flags(), o)
	}
}

// addSubscriptionOptions adds the flags of the options that a new subscription can have.
func addSubscriptionOptions(c *cobra.Command) {
	for _, o := range view.AllOptions {
		if o.Subscriptions {
			addOption(c.Flags(), o)
		}
	}
}

func addOption(f *pflag.FlagSet, o *view.Option) {
	switch o.Kind {
	case view.SwitchOption:
		f.Bool(o.Flag, false, o.Help)
	case view.MillisOption:
		f.Duration(o.Flag, 0, o.Help)
	default:
		f.String(o.Flag, view.Off, o.Help)
	}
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
		if v, err := o.Parse(f.Lookup(o.Flag).Value.String()); err != nil {
			wrong = append(wrong, usagef("--%s: %w", o.Flag, err))
		} else {
			given.Add(o, v)
		}
	}
	if err := given.Check(); err != nil {
		wrong = append(wrong, usagef("%w", err))
	}
	return given, mistakes(wrong...)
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
func optionFields(q *client.QueueInfo, v *view.Queue) (pairs []string) {
	rules, to := q.Rules, q.DeadLetterTarget
	if rules.DeadLetterRoute.Set {
		to = rules.DeadLetterRoute.Text()
	}
	if to != "" {
		rules.DeadLetterRoute, rules.DropDeadLetters = api.DeadLetterRoute{}, false // it has no effect then
		if q.DeadLetterOwner != "" {
			to += ", with the rights of " + q.DeadLetterOwner
		}
		if v.AtLeastOnce {
			to += "; those without a route wait"
		}
		if rules.DeadLetterTTLMs > 0 {
			to += "; they do not expire while they wait for that"
		}
		pairs = append(pairs, "Dead letters move to", to)
	}
	if texts := rules.Texts(); len(texts) > 0 {
		pairs = append(pairs, "Options", strings.Join(texts, "; "))
	}
	if len(v.WithoutEffect) > 0 {
		pairs = append(pairs, "Arguments without effect", strings.Trim(fmt.Sprintf("%q", v.WithoutEffect), "[]"))
	}
	if q.OwnerDetached {
		pairs = append(pairs, "Owning session", "not connected: the queue is deleted when the session expires")
	}
	return pairs
}
