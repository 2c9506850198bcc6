package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/health"
	"github.com/ferrymq/ferrymq/internal/admin/settings"
	"github.com/ferrymq/ferrymq/internal/admin/view"
	"github.com/ferrymq/ferrymq/internal/settingtable"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/transport/route"
)

func (a *app) topic() *cobra.Command {
	return group("topic", "Create, inspect and delete topics and their subscriptions",
		a.topicCreate(), a.topicList(), a.topicShow(), a.topicDelete(), a.topicSubscribe(), a.topicSubscriptions())
}

func (a *app) topicCreate() *cobra.Command {
	c := &cobra.Command{
		Use:   "create NAME",
		Short: "Create a topic",
		Long: "Create a topic. An existing topic with the same settings is no error, with --if-missing\n" +
			"also one with other settings. A topic and a queue cannot have the same name.",
	}
	ifMissing := ifMissingFlag(c)
	given := addSettings(c, settings.For(settingtable.Topics))
	c.RunE = func(cmd *cobra.Command, args []string) error {
		change, err := given.change()
		if err != nil {
			return err
		}
		s, err := change.Topic()
		if err != nil {
			return mistakes(err)
		}
		return a.with(cmd.Context(), func(ctx context.Context, conn *client.Conn) error {
			if !*ifMissing {
				if err := conn.CreateTopic(ctx, args[0], s); err != nil {
					return existsHelp(err, "topic", args[0])
				}
				return a.done("topic", args[0], "created")
			}
			found, err := conn.CreateTopicIfMissing(ctx, args[0], s)
			if err != nil {
				return err
			}
			return a.created("topic", args[0], found)
		})
	}
	return a.remote(c)
}

func (a *app) topicDelete() *cobra.Command {
	c := &cobra.Command{
		Use:   "delete NAME",
		Short: "Delete a topic, its schedules, its subscriptions and the messages in them",
	}
	ifUnused := c.Flags().Bool("if-unused", false, "refuse if it has subscriptions")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		var opts []client.DeleteOption
		if *ifUnused {
			opts = append(opts, client.IfUnused())
		}
		return a.with(cmd.Context(), func(ctx context.Context, conn *client.Conn) error {
			if err := conn.DeleteTopic(ctx, args[0], opts...); err != nil {
				return err
			}
			return a.done("topic", args[0], "deleted")
		})
	}
	return a.remote(c)
}

func printTopic(w io.Writer, t view.Topic) error {
	pairs := append([]string{"Name", t.Name}, shardFields(t.Shard, t.Durability)...)
	return fields(w, append(pairs,
		"Subscriptions", strconv.Itoa(t.Subscriptions),
		"Published", count(t.Published),
		"Duplicates", count(t.Duplicates),
		"Deduplication window", settings.DedupText(time.Duration(t.DedupMillis)*time.Millisecond, t.DedupIDs, t.DedupCapacity),
	)...)
}

func (a *app) topicList() *cobra.Command {
	c := &cobra.Command{
		Use:   "list [PREFIX]",
		Short: "List topics",
	}
	stale := staleFlag(c)
	c.RunE = func(cmd *cobra.Command, args []string) error {
		prefix := ""
		if len(args) == 1 {
			prefix = args[0]
		}
		return a.with(cmd.Context(), func(ctx context.Context, conn *client.Conn) error {
			topics, rows := []view.Topic{}, [][]string{}
			var missing []string
			for info, err := range conn.Topics(ctx, prefix, append(a.readOptions(*stale), client.MissingShards(&missing))...) {
				if err != nil {
					return err
				}
				t := view.TopicOf(info)
				t.Unapplied = a.unapplied
				topics = append(topics, t)
				rows = append(rows, []string{t.Name, strconv.Itoa(t.Subscriptions), count(t.Published), count(t.Duplicates), t.Shard, t.Durability})
			}
			if a.json() {
				return errors.Join(printJSON(a.Out, topics), incomplete(missing))
			}
			return errors.Join(tableWithShards(a.Out, []string{"NAME", "SUBSCRIPTIONS", "PUBLISHED", "DUPLICATES"}, rows), incomplete(missing))
		})
	}
	return a.remote(c)
}

func (a *app) topicShow() *cobra.Command {
	c := &cobra.Command{
		Use:   "show NAME",
		Short: "Show a topic",
	}
	stale := staleFlag(c)
	c.RunE = func(cmd *cobra.Command, args []string) error {
		return a.with(cmd.Context(), func(ctx context.Context, conn *client.Conn) error {
			info, err := conn.Topic(ctx, args[0], a.readOptions(*stale)...)
			if err != nil {
				return err
			}
			v := view.TopicOf(info)
			v.Unapplied = a.unapplied
			if a.json() {
				return printJSON(a.Out, v)
			}
			return printTopic(a.Out, v)
		})
	}
	return a.remote(c)
}

func (a *app) topicSubscribe() *cobra.Command {
	c := &cobra.Command{
		Use:   "subscribe TOPIC QUEUE",
		Short: "Create a queue that gets the messages of a topic",
		Long: "Create a subscription: a queue that gets the messages of a topic whose subject matches\n" +
			"--filter. All commands for queues work with it.\n\n" +
			"A full subscription moves its oldest messages to its dead-letter queue. If that is full\n" +
			"too, or with --overflow drop-new, it misses new ones. A full subscription with --required\n" +
			"refuses them: the topic then refuses messages that match its filter. With --overflow\n" +
			"drop-oldest as well, it refuses only what it cannot make room for.\n\n" +
			"An existing subscription with the same settings is no error, with --if-missing also one\n" +
			"with other settings. Topic, filter and --required must be the same: they cannot change.\n\n" +
			"A subscription is in the shard of its topic, so it needs a name of that shard. That of a\n" +
			"memory topic needs --durability memory, except with --session.\n\n" +
			"With --session the command prints the messages like `ferry consume --follow`, and deletes\n" +
			"the subscription when it is interrupted. If it is killed, the subscription stays for\n" +
			"--session-expiry, and cannot be created again until then.",
		Example: "  ferry topic subscribe events invoices --filter 'order.*.paid' --required\n" +
			"  ferry topic subscribe events watch --session",
	}
	var s client.Subscription
	f := c.Flags()
	f.StringVar(&s.Filter, "filter", ">", "subjects: words separated by dots; * matches one word, > at the end one or more")
	f.BoolVar(&s.Required, "required", false, "refuse to publish to the topic while it is full")
	f.BoolVar(&s.Session, "session", false, "print the messages, and delete the subscription at the end")
	expiry := f.Duration("session-expiry", sessionExpiry, "with --session: how long the subscription stays if this command is killed or cut off, 1s to 168h")
	ifMissing := ifMissingFlag(c)
	queue := addSettings(c, settings.For(settingtable.NewSubscriptions))
	c.SetUsageFunc(usageByPurpose)
	c.RunE = func(cmd *cobra.Command, args []string) error {
		s.Topic, s.Queue = args[0], args[1]
		if err := quoted("filter", s.Filter, detailOf(client.CheckFilter(s.Filter))); err != nil {
			return err
		}
		if f.Changed("session-expiry") && !s.Session {
			return usagef("--session-expiry: it needs --session")
		}
		if *ifMissing && s.Session {
			return usagef("--if-missing: it cannot be used with --session, which always creates a new subscription")
		}
		err := within("session-expiry", *expiry, client.MinSessionExpiry, client.MaxSessionExpiry)
		if err != nil {
			return err
		}
		change, err := queue.change()
		if err != nil {
			return err
		}
		if err := change.Subscription(&s); err != nil {
			return mistakes(err)
		}
		if s.Session {
			return a.watch(cmd.Context(), s, *expiry, f.Changed("durability"))
		}
		return a.with(cmd.Context(), func(ctx context.Context, conn *client.Conn) error {
			if !*ifMissing {
				if err := change.Subscribe(ctx, conn, s); err != nil {
					return subscribeHelp(ctx, conn, s, err)
				}
				return a.done("subscription", s.Queue, "created")
			}
			found, err := change.SubscribeIfMissing(ctx, conn, s)
			if err != nil {
				return subscribeHelp(ctx, conn, s, err)
			}
			return a.created("subscription", s.Queue, found)
		})
	}
	return a.remote(c)
}

// watch creates a subscription for the time of the command and prints its messages. It has the
// durability of its topic, unless one is given.
func (a *app) watch(ctx context.Context, s client.Subscription, expiry time.Duration, durabilityGiven bool) error {
	return a.unbounded(ctx, func(ctx context.Context, conn *client.Conn) error {
		if !durabilityGiven {
			if t, err := conn.Topic(ctx, s.Topic); err == nil { // Subscribe reports what is wrong
				s.Settings.Durability = t.Durability
			}
		}
		if err := conn.Subscribe(ctx, s); err != nil {
			return subscribeHelp(ctx, conn, s, err)
		}
		return a.printMessages(ctx, conn, &consumeFlags{follow: true, ack: true, prefetch: consumePrefetch}, s.Queue)
	}, client.WithSessionExpiry(expiry))
}

// subscribeHelp adds advice to the error of a subscription that does not fit its topic, or exists.
func subscribeHelp(ctx context.Context, conn *client.Conn, s client.Subscription, err error) error {
	switch {
	case errors.Is(err, client.ErrOtherShard), errors.Is(err, client.ErrOtherDurability):
		if t, e := conn.Topic(ctx, s.Topic); e == nil {
			return fmt.Errorf("%w; %s", err, placeAdvice(ctx, conn, t, s))
		}
	case s.Session && errors.Is(err, client.ErrConflict):
		if q, e := conn.Queue(ctx, s.Queue); e == nil && q.Session {
			return fmt.Errorf("%w; it belongs to another session, and is deleted with it", err)
		}
	}
	return existsHelp(err, "subscription", s.Queue)
}

// placeAdvice says how a subscription gets into the shard of its topic.
func placeAdvice(ctx context.Context, conn *client.Conn, t client.TopicInfo, s client.Subscription) string {
	if t.Durability != s.Settings.Durability {
		return fmt.Sprintf("use --durability %v", t.Durability)
	}
	l, _ := conn.Shards(ctx) // without it the advice is more general
	for _, shard := range l.Named(t.Shard) {
		for _, pattern := range shard.Names {
			if prefix, wildcard := route.Prefix(pattern); wildcard && strings.HasPrefix(t.Name, prefix) {
				return fmt.Sprintf("a name like %s.%s is in the shard of the topic", t.Name, s.Queue)
			}
		}
	}
	return fmt.Sprintf("`%v` gives an unused name to the shard of the topic", remedy.Ferry("shard assign", t.Shard, "NEW_NAME"))
}

func (a *app) topicSubscriptions() *cobra.Command {
	c := &cobra.Command{
		Use:   "subscriptions TOPIC",
		Short: "List the subscriptions of a topic",
	}
	stale := staleFlag(c)
	c.RunE = func(cmd *cobra.Command, args []string) error {
		return a.with(cmd.Context(), func(ctx context.Context, conn *client.Conn) error {
			queues := []view.Queue{}
			var infos []client.QueueInfo
			for info, err := range conn.Subscriptions(ctx, args[0], a.readOptions(*stale)...) {
				if err != nil {
					return err
				}
				q := view.QueueOf(info)
				q.Unapplied = a.unapplied
				queues, infos = append(queues, q), append(infos, info)
			}
			if a.json() {
				return printJSON(a.Out, queues)
			}
			var rows [][]string
			cluster := a.statusForStates(ctx, conn, *stale)
			for _, q := range infos {
				rows = append(rows, []string{q.Name, q.Filter, kindText(q), count(q.Ready), count(q.Leased),
					bytesText(q.Bytes), count(q.Published), count(q.Missed), view.StateText(health.QueueOf(&q, cluster))})
			}
			return table(a.Out, []string{"QUEUE", "FILTER", "KIND", "READY", "LEASED", "BYTES", "PUBLISHED", "MISSED", "STATE"}, rows)
		})
	}
	return a.remote(c)
}

func kindText(q client.QueueInfo) string {
	kind := "lossy"
	if q.Required {
		kind = "required"
	}
	if q.Session {
		kind += ", session"
	}
	return kind
}
