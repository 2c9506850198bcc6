package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/health"
	"github.com/ferrymq/ferrymq/internal/admin/settings"
	"github.com/ferrymq/ferrymq/internal/admin/view"
	"github.com/ferrymq/ferrymq/transport/api"
)

func (a *app) queue() *cobra.Command {
	return group("queue", "Create, inspect and change queues",
		a.queueCreate(), a.queueList(), a.queueShow(), a.queueUpdate(), a.queueDelete(),
		a.queuePurge(), a.queuePause(true), a.queuePause(false))
}

func (a *app) queueCreate() *cobra.Command {
	c := &cobra.Command{
		Use:   "create NAME",
		Short: "Create a queue",
		Long: "Create a queue. An existing queue with the same settings is no error, with\n" +
			"--if-missing also one with other settings: a service can run this at each start\n" +
			"without undoing an operator's changes.",
	}
	s := addSettings(c, settings.All)
	ifMissing := ifMissingFlag(c)
	c.SetUsageFunc(usageByPurpose)
	c.RunE = func(cmd *cobra.Command, args []string) error {
		change, err := s.change()
		if err != nil {
			return err
		}
		q, err := change.Queue()
		if err != nil {
			return mistakes(err)
		}
		return a.with(cmd.Context(), func(ctx context.Context, conn *client.Conn) error {
			if change.Labels = a.nameLabels; *ifMissing || q.HasOptions() || change.Labels != nil || change.ContradictsQuota(ctx, conn, args[0]) {
				return a.createWithOptions(ctx, conn, args[0], change, *ifMissing)
			}
			if err := conn.CreateQueue(ctx, args[0], q.QueueSettings); err != nil {
				return existsHelp(err, "queue", args[0])
			}
			return a.done("queue", args[0], "created")
		})
	}
	return a.remote(c)
}

// createWithOptions creates a queue with its options, which may be none.
func (a *app) createWithOptions(ctx context.Context, conn *client.Conn, name string, change settings.Change, ifMissing bool) error {
	found, notes, err := change.Create(ctx, conn, name)
	a.sayAll("Note", notes)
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

func (a *app) sayAll(kind string, texts []string) {
	for _, text := range texts {
		a.say("%s: %s.", kind, text)
	}
}

func (a *app) queueUpdate() *cobra.Command {
	c := &cobra.Command{
		Use:   "update NAME",
		Short: "Change settings of a queue",
		Long: "Change settings of a queue, or of a subscription. Those that are not given stay as\n" +
			"they are. --fair and --max-priority can be changed only while the queue is empty,\n" +
			"and --unique can be switched on only then.\n\n" +
			"--ttl applies to messages that are published afterwards. Waiting messages keep the expiry\n" +
			"that they have, or none. `ferry message delete` and `ferry queue purge` remove them.\n" +
			"--min-age saves waiting messages too: none expires before it has waited that long, whatever\n" +
			"its TTL is. Lowering it deletes nothing at once.\n\n" +
			"A lower limit or --dlq-ttl can delete messages permanently. The command says how many, and on\n" +
			"a terminal it asks first. An update that is refused changes nothing.",
	}
	s := addSettings(c, settings.All)
	force := c.Flags().Bool("force", false, "do not ask before a change that deletes messages permanently")
	dryRun := c.Flags().Bool("dry-run", false, "only print the warnings, and change nothing")
	c.SetUsageFunc(usageByPurpose)
	c.Flag("durability").Hidden = true
	c.RunE = func(cmd *cobra.Command, args []string) error {
		if s.flags.Changed("durability") {
			return usagef("--durability: it cannot be changed: create another queue, let the producers use it, and let the consumers empty this one")
		}
		change, err := s.change()
		if err != nil {
			return err
		}
		if len(change.Values) == 0 {
			return usagef("queue update: nothing to change was given")
		}
		return a.unbounded(cmd.Context(), func(ctx context.Context, conn *client.Conn) error { // an answer may take long
			return a.updateQueue(ctx, conn, args[0], change, a.Keyboard && a.Terminal && !*force, *dryRun)
		})
	}
	return a.remote(c)
}

// updateQueue changes a queue. With asks, the user must first agree to a loss of messages.
func (a *app) updateQueue(ctx context.Context, conn *client.Conn, name string, change settings.Change, asks, dryRun bool) error {
	info, err := conn.Queue(ctx, name)
	if err != nil {
		return err
	}
	u, err := change.Plan(ctx, conn, &info)
	if _, misfit := errors.AsType[settings.Misfit](err); misfit {
		return mistakes(err)
	} else if err != nil {
		return err
	}
	if !asks || dryRun {
		a.sayAll("Warning", u.Losses)
	} else if err := a.confirmLosses(ctx, u.Losses); err != nil {
		return err
	}
	done := "updated"
	if dryRun {
		done = "would be updated"
	} else if err := u.Apply(ctx, conn); err != nil {
		return err
	}
	a.sayAll("Note", u.Notes)
	if a.json() && u.Deletes > 0 {
		return printJSON(a.Out, map[string]any{"queue": name, "done": done, "deletes": u.Deletes})
	}
	return a.done("queue", name, done)
}

// confirmLosses returns an error unless there are no losses, or the user agrees to them.
func (a *app) confirmLosses(ctx context.Context, losses []string) error {
	if len(losses) == 0 {
		return nil
	}
	a.sayAll("Warning", losses)
	if err := a.confirm(ctx); err != nil {
		return fmt.Errorf("%w, so nothing was changed", err)
	}
	return nil
}

func (a *app) queueList() *cobra.Command {
	c := &cobra.Command{
		Use:   "list [PREFIX]",
		Short: "List queues",
		Long: "List queues, subscriptions and dead-letter queues. WAITING counts messages that are\n" +
			"scheduled, or wait for a retry or for room in the dead-letter queue. CONSUMERS are the\n" +
			"connected ones. Consumers that crashed or were cut off are detached until they come back\n" +
			"or their session expires. (polled) means a take in the last minute, as by HTTP and SQS.\n\n" +
			"If a shard does not answer, the command prints the queues of the others, and then fails.",
	}
	stale := staleFlag(c)
	c.RunE = func(cmd *cobra.Command, args []string) error {
		prefix, wanted := a.listed(args)
		return a.with(cmd.Context(), func(ctx context.Context, conn *client.Conn) error {
			queues := []view.Queue{}
			var infos []client.QueueInfo
			var missing []string
			for info, err := range conn.Queues(ctx, prefix, append(a.readOptions(*stale), client.MissingShards(&missing))...) {
				if err != nil {
					return err
				}
				q := view.QueueOf(info)
				q.Unapplied = a.unapplied
				if wanted(q.Name, q.AMQPName) {
					queues, infos = append(queues, q), append(infos, info)
				}
			}
			return errors.Join(a.printQueues(queues, infos, a.statusForStates(ctx, conn, *stale)), incomplete(missing))
		})
	}
	return a.remote(c)
}

// statusWait bounds the wait for the status of a cluster, which a silent shard delays.
const statusWait = time.Second

// statusForStates returns the status that names the held and paced queues. It is empty for JSON, which has no states,
// and if the cluster does not answer soon. The counts of a queue then decide alone. Call it last, so that it takes
// no time from the other requests.
func (a *app) statusForStates(ctx context.Context, conn *client.Conn, stale bool) *client.ClusterInfo {
	if a.json() {
		return &client.ClusterInfo{}
	}
	var opts []client.ReadOption // not readOptions, which counts the unapplied entries of the queue's shard
	if stale {
		opts = append(opts, client.Stale())
	}
	ctx, cancel := context.WithTimeout(ctx, statusWait)
	defer cancel()
	info, _ := conn.Cluster(ctx, opts...)
	return &info
}

func (a *app) printQueues(queues []view.Queue, infos []client.QueueInfo, cluster *client.ClusterInfo) error {
	if a.json() {
		return printJSON(a.Out, queues)
	}
	rows := make([][]string, 0, len(queues))
	for i, q := range queues {
		judged := health.QueueOf(&infos[i], cluster)
		rows = append(rows, []string{q.Name, count(q.Ready), count(q.Leased), count(judged.Waiting()), bytesText(q.Bytes),
			consumersText(q), count(q.Published), count(q.Acked), view.StateText(judged), q.Shard, q.Durability})
	}
	head := []string{"NAME", "READY", "LEASED", "WAITING", "BYTES", "CONSUMERS", "PUBLISHED", "ACKED", "STATE"}
	if slices.ContainsFunc(queues, func(q view.Queue) bool { return q.AMQPName != "" }) {
		for i, q := range queues {
			rows[i] = slices.Insert(rows[i], len(head), q.AMQPName)
		}
		head = append(head, "AMQP NAME")
	}
	return tableWithShards(a.Out, head, rows)
}

// tableWithShards prints rows that end with a shard and a durability. A cluster without shards has
// neither column.
func tableWithShards(w io.Writer, head []string, rows [][]string) error {
	if slices.ContainsFunc(rows, func(row []string) bool { return row[len(head)] != "" }) {
		return table(w, append(head, "SHARD", "DURABILITY"), rows)
	}
	for i := range rows {
		rows[i] = rows[i][:len(head)]
	}
	return table(w, head, rows)
}

// incomplete returns the error of a list that lacks these shards, or nil for none.
func incomplete(shards []string) error {
	if len(shards) == 0 {
		return nil
	}
	return fmt.Errorf("%w: the list lacks the shard %s, which did not answer: see `ferry cluster status`", errUnavailable, strings.Join(shards, " and the shard "))
}

func (a *app) queueShow() *cobra.Command {
	c := &cobra.Command{
		Use:   "show NAME",
		Short: "Show a queue",
	}
	stale := staleFlag(c)
	c.RunE = func(cmd *cobra.Command, args []string) error {
		return a.with(cmd.Context(), func(ctx context.Context, conn *client.Conn) error {
			info, err := conn.Queue(ctx, args[0], a.readOptions(*stale)...)
			if err != nil {
				return err
			}
			if info.History != nil && !a.json() {
				return a.printHistory(*info.History)
			}
			v := view.QueueOf(info)
			v.Unapplied = a.unapplied
			if err := v.AddDeclaration(ctx, conn, &info, a.readOptions(*stale)...); err != nil {
				return err
			}
			if v.Drops, err = view.DropsOf(conn.Drops(ctx, args[0], a.readOptions(*stale)...)); err != nil {
				return err
			}
			if info.Settings.Fair {
				if v.TenantWeights, err = view.WeightsOf(conn.Tenants(ctx, args[0], a.readOptions(*stale)...)); err != nil {
					return err
				}
			}
			if a.json() {
				return printJSON(a.Out, v)
			}
			return printQueue(a.Out, v, health.QueueOf(&info, a.statusForStates(ctx, conn, *stale)))
		})
	}
	return a.remote(c)
}

func (a *app) queueDelete() *cobra.Command {
	c := &cobra.Command{
		Use:   "delete NAME",
		Short: "Delete a queue, the messages in it and its schedules",
	}
	ifEmpty := c.Flags().Bool("if-empty", false, "refuse if it holds messages")
	ifUnused := c.Flags().Bool("if-unused", false, "refuse if it has consumers")
	force := c.Flags().Bool("force", false, "also delete a queue that a client owns; needs the right admin")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		var opts []client.DeleteOption
		if *ifEmpty {
			opts = append(opts, client.IfEmpty())
		}
		if *ifUnused {
			opts = append(opts, client.IfUnused())
		}
		if *force {
			opts = append(opts, client.Force())
		}
		return a.with(cmd.Context(), func(ctx context.Context, conn *client.Conn) error {
			switch err := conn.DeleteQueue(ctx, args[0], opts...); {
			case errors.Is(err, client.ErrLocked), errors.Is(err, client.ErrOwnerDetached):
				return fmt.Errorf("%w: an administrator can delete it with --force", err)
			case err != nil:
				return err
			}
			return a.done("queue", args[0], "deleted")
		})
	}
	return a.remote(c)
}

func (a *app) queuePurge() *cobra.Command {
	c := &cobra.Command{
		Use:   "purge NAME",
		Short: "Delete the messages of a queue, except for leased ones",
	}
	taken := c.Flags().Bool("taken", false, "also delete the messages that were taken, as by HTTP and SQS clients")
	ids := c.Flags().Bool("dedup-ids", false, "like --taken, and also forget the deduplication IDs, which lets duplicates through")
	c.RunE = func(cmd *cobra.Command, args []string) error {
		return a.with(cmd.Context(), func(ctx context.Context, conn *client.Conn) error {
			purge := conn.PurgeQueue
			if *ids {
				purge = conn.Internal().PurgeQueueAndDedupIDs
			} else if *taken {
				purge = conn.Internal().PurgeQueueAndTaken
			}
			n, err := purge(ctx, args[0])
			if err != nil {
				return err
			}
			if a.json() {
				return printJSON(a.Out, map[string]any{"queue": args[0], "done": "purged", "messages": n})
			}
			gone := api.Count(n, "message")
			if *ids {
				gone += ", and its deduplication IDs"
			}
			_, err = fmt.Fprintf(a.Out, "queue %s purged: %s\n", args[0], gone)
			return err
		})
	}
	return a.remote(c)
}

func (a *app) queuePause(pause bool) *cobra.Command {
	c := &cobra.Command{
		Use:   "pause NAME",
		Short: "Stop the deliveries of a queue",
	}
	act, done := (*client.Conn).PauseQueue, "paused"
	if !pause {
		c.Use, c.Short = "resume NAME", "Continue the deliveries of a paused queue"
		act, done = (*client.Conn).ResumeQueue, "resumed"
	}
	return a.actOnQueue(c, act, done)
}

// actOnQueue completes a command that does one thing to a queue.
func (a *app) actOnQueue(c *cobra.Command, act func(*client.Conn, context.Context, string) error, done string) *cobra.Command {
	c.RunE = func(cmd *cobra.Command, args []string) error {
		return a.with(cmd.Context(), func(ctx context.Context, conn *client.Conn) error {
			if err := act(conn, ctx, args[0]); err != nil {
				return err
			}
			return a.done("queue", args[0], done)
		})
	}
	return a.remote(c)
}
