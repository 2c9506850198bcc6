package cli

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/receivers"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/transport/api"
)

// This file has the notes on input that is accepted but has no effect. They go to standard error and
// change no exit code. So a note is left out if the cluster does not answer, or hides what it depends on.

// noteWithin bounds the queries for a note.
const noteWithin = 2 * time.Second

// noteRepeatedFlags names each flag that takes one text and was given different ones. Numbers, switches,
// --timeout and --output are left out: a script repeats them to override its defaults.
func (a *app) noteRepeatedFlags(c *cobra.Command) {
	if c.DisableFlagParsing {
		return
	}
	flags := pflag.NewFlagSet(c.Name(), pflag.ContinueOnError)
	flags.AddFlagSet(c.Flags())
	given := map[*pflag.Flag][]string{}
	_ = flags.ParseAll(a.args, func(f *pflag.Flag, value string) error { // cobra has accepted them
		if f.Value.Type() == "string" && f.Name != "timeout" && f.Name != "output" {
			given[f] = append(given[f], value)
		}
		return nil
	})
	flags.VisitAll(func(f *pflag.Flag) {
		if len(slices.Compact(given[f])) > 1 { // the values are not printed: they may be secret
			a.say("Note: --%s is given more than once, and only the last counts. %s", f.Name, repeatAdvice(c, f.Name))
		}
	})
}

// repeatAdvice says how to get the effect of several values of a flag.
func repeatAdvice(c *cobra.Command, flag string) string {
	// A second run of these commands does not undo the first.
	addsUp := []string{"add", "bind", "bindings", "browse", "dump", "export", "list", "publish", "redrive", "request",
		"restore", "show", "token", "transfer-leader", "unbind"}
	switch {
	case flag == "filter":
		return "To get all, subscribe one queue for each filter, or use one filter with * or >. " +
			"With an exchange, one queue can have several keys: see `ferry exchange bind --help`."
	case flag == "url":
		return "To use several nodes, write ferry://host:port,host:port."
	case flag == "only":
		return "To use all, give it once, with commas between the values."
	case flag == "prefix", flag != "credentials" && slices.Contains(addsUp, c.Name()):
		return "To use all, run the command once for each."
	}
	return "It takes only one value."
}

// noteReceipt prints the notes for a confirmed message to a queue or topic.
func (a *app) noteReceipt(ctx context.Context, conn *client.Conn, target string, m client.Message, r client.Receipt) {
	if r.Duplicate || r.Replaced || r.Dropped {
		return
	}
	if r.Queues == 0 {
		a.noteUnrouted(ctx, conn, target, m.Subject, 1)
	}
	a.noteIgnoredID(ctx, conn, target, m)
}

// noteUnrouted says that n messages have reached no queue, if their target is a topic. Their receipts
// count no subscription, but neither do those of a queue.
func (a *app) noteUnrouted(ctx context.Context, conn *client.Conn, target, subject string, n uint64) {
	ctx, cancel := context.WithTimeout(ctx, noteWithin)
	defer cancel()
	t, err := conn.Topic(ctx, target)
	if err != nil {
		return
	}
	why := "the subscriptions that match are full, stopped or have the same unique job"
	if all, known := receivers.Subscriptions(ctx, conn, t); !known {
		why = "no subscription matches --subject, or " + why
	} else if !receivers.Match(all, subject) {
		why = "no subscription matches --subject " + remedy.Quote(subject)
	}
	a.say("Note: %s reached no queue: %s. See `%v`.", api.Count(n, "message"), why, remedy.Ferry("topic subscriptions", target))
}

// noteNoReceiver says if no queue can get the messages of --no-confirm, which have no receipts.
func (a *app) noteNoReceiver(ctx context.Context, conn *client.Conn, target, subject string) {
	ctx, cancel := context.WithTimeout(ctx, noteWithin)
	defer cancel()
	if _, err := conn.Queue(ctx, target); !errors.Is(err, client.ErrNotFound) {
		return
	}
	switch t, err := conn.Topic(ctx, target); {
	case errors.Is(err, client.ErrNotFound):
		a.say("Note: this reached no queue: there is no queue or topic %s.", target)
	case err == nil:
		if all, known := receivers.Subscriptions(ctx, conn, t); known && !receivers.Match(all, subject) {
			a.say("Note: this reached no queue: no subscription matches --subject %s. See `%v`.",
				remedy.Quote(subject), remedy.Ferry("topic subscriptions", target))
		}
	}
}

// noteIgnoredID says if a queue or topic ignores the deduplication ID of a message.
func (a *app) noteIgnoredID(ctx context.Context, conn *client.Conn, target string, m client.Message) {
	if m.DedupID == "" {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, noteWithin)
	defer cancel()
	if q, err := conn.Queue(ctx, target); err == nil {
		if !receivers.Deduplicates(q) {
			a.say("Note: queue %s ignores --dedup-id, so it stores duplicates. It needs --dedup-window, or `%v` while it is empty.",
				target, remedy.Ferry("queue update", target).Flag("--unique"))
		}
	} else if receivers.TopicIgnoresID(ctx, conn, target, m.Subject) {
		a.say("Note: topic %s ignores --dedup-id: it has no --dedup-window, and no subscription that matches is --unique.", target)
	}
}

// noteIgnoredID says if all queues of an exchange ignore the deduplication ID of a message. A receipt
// does not name the queues that got it.
func (x exchangeCommands) noteIgnoredID(ctx context.Context, conn *client.Conn, exchange string, m client.Message) {
	if m.DedupID == "" {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, noteWithin)
	defer cancel()
	if receivers.ExchangeIgnoresID(ctx, conn, exchange, receivers.Max) {
		x.a.say("Note: every queue of exchange %s ignores --dedup-id: none has --dedup-window or --unique.", exchange)
	}
}
