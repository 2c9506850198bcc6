package cli

import (
	"context"
	"iter"
	"net"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/settings"
)

const (
	// completionTimeout limits how long a shell waits for names.
	completionTimeout = time.Second
	completionsMax    = 10_000 // of one kind
)

// lister returns names of one kind, among them those with a prefix. It reads the state of the
// connected node, which needs no leader.
type lister func(ctx context.Context, conn *client.Conn, prefix string) []string

// targets are the names to which messages are published.
var targets = []lister{queueNames, topicNames}

// namesOfWord has the names that complete a word in the line of use of a command.
var namesOfWord = map[string][]lister{
	"QUEUE": {queueNames}, "TOPIC": {topicNames}, "EXCHANGE": {exchangeNames}, "DESTINATION": {queueNames, exchangeNames},
	"TARGET": targets, "SOURCE": {queueNames, topicNames, exchangeNames}, "SHARD": {shardNames}, "NODE": {nodeNames}, "USER": {userNames},
}

// namesOfGroup has the names that complete NAME and PREFIX, by the command above.
var namesOfGroup = map[string][]lister{
	"ferry": {queueNames}, "queue": {queueNames}, "topic": {topicNames}, "exchange": {exchangeNames}, "cron": {scheduleNames},
}

var namesOfFlag = map[string][]lister{
	"to": {queueNames}, "as": {queueNames}, "queue": {queueNames}, "died-in": {queueNames}, "reply-to": {queueNames},
	settings.Target.Flag: {queueNames}, settings.Exchange.Flag: {exchangeNames},
	"alternate": {exchangeNames}, "shard": {shardNames}, "without": {shardNames}, "lost": {nodeNames}, "user": {userNames},
}

// namesOfArgument returns what completes an argument. A name that the command creates has nothing.
func namesOfArgument(c *cobra.Command, word string) []lister {
	switch path := pathOf(c); {
	case c.Name() == "create", c.Name() == "add", path == "topic subscribe" && word == "QUEUE":
		return nil
	case path == "publish" && word == "QUEUE":
		return targets
	case word == "NAME", word == "PREFIX":
		return namesOfGroup[c.Parent().Name()]
	}
	return namesOfWord[word]
}

// wordsKey is the annotation of a flag that has the values which a shell offers.
const wordsKey = "words"

// words makes a shell complete the value of a flag.
func words(c *cobra.Command, flag string, all []string) {
	_ = c.Flags().SetAnnotation(flag, wordsKey, all)
}

// addCompletions registers the completions of a command if a shell asks for them. Cobra never frees them.
func addCompletions(a *app, c *cobra.Command) {
	if len(a.args) == 0 || (a.args[0] != cobra.ShellCompRequestCmd && a.args[0] != cobra.ShellCompNoDescRequestCmd) {
		return
	}
	c.Flags().VisitAll(func(f *pflag.Flag) {
		if all, ok := f.Annotations[wordsKey]; ok {
			_ = c.RegisterFlagCompletionFunc(f.Name, cobra.FixedCompletions(all, cobra.ShellCompDirectiveNoFileComp))
		}
	})
	completeNames(a, c)
}

// completeNames makes a shell complete the arguments and flags of a command that connects to a cluster.
func completeNames(a *app, c *cobra.Command) {
	if c.Flags().Lookup("credentials") == nil {
		return
	}
	words := strings.Fields(c.Use)[1:]
	c.ValidArgsFunction = func(_ *cobra.Command, args []string, typed string) ([]string, cobra.ShellCompDirective) {
		word, _ := wordOf(words, len(args))
		if word == "FILE" || word == "NEWFILE" {
			return nil, cobra.ShellCompDirectiveDefault
		}
		return lookUp(a, c, namesOfArgument(c, word), typed), cobra.ShellCompDirectiveNoFileComp
	}
	for flag, kinds := range namesOfFlag {
		if c.Flags().Lookup(flag) == nil {
			continue
		}
		if flag == "to" && c.Parent().Name() == "cron" {
			kinds = targets
		}
		// A flag that has a completion of its own keeps it.
		_ = c.RegisterFlagCompletionFunc(flag, func(_ *cobra.Command, _ []string, typed string) ([]string, cobra.ShellCompDirective) {
			earlier := typed[:strings.LastIndexByte(typed, ',')+1] // items of a list
			names := lookUp(a, c, kinds, typed[len(earlier):])
			for i := range names {
				names[i] = earlier + names[i]
			}
			return names, cobra.ShellCompDirectiveNoFileComp
		})
	}
}

// harmlessName matches the names that mean nothing to a shell. The script for bash expands what it gets.
var harmlessName = regexp.MustCompile(`^[\w.@-]+$`)

// lookUp returns the names with a prefix, in order. After a failure it returns none, and prints nothing.
func lookUp(a *app, c *cobra.Command, kinds []lister, prefix string) (names []string) {
	if len(kinds) == 0 || mayBlock(a.flags.credentials) || mayBlock(a.env(credentialsVariable, "")) {
		return nil
	}
	ctx, cancel := context.WithTimeout(c.Context(), completionTimeout)
	defer cancel()
	a.chooseTarget(c.Flags())
	a.path, a.flags.timeout = "ferry completion", completionTimeout
	conn, err := connectOnce(ctx, a)
	if err != nil {
		return nil
	}
	defer conn.Close()
	for _, list := range kinds {
		names = append(names, list(ctx, conn, prefix)...)
	}
	names = slices.DeleteFunc(names, func(name string) bool { return !strings.HasPrefix(name, prefix) || !harmlessName.MatchString(name) })
	slices.Sort(names)
	return slices.Compact(names)
}

// mayBlock reports whether reading a file may wait for input, as from a terminal or pipe.
func mayBlock(path string) bool {
	info, err := os.Stat(path)
	return err == nil && !info.Mode().IsRegular()
}

// connectOnce gives up when each address has failed, so that a shell does not wait for a cluster
// that is not running.
func connectOnce(ctx context.Context, a *app) (*client.Conn, error) {
	ctx, giveUp := context.WithCancel(ctx)
	defer giveUp()
	addresses := int64(strings.Count(a.flags.url, ",") + 1)
	var failed sync.Map
	var failures atomic.Int64
	return a.connect(ctx, silently, client.WithDialer(func(ctx context.Context, addr string) (net.Conn, error) {
		nc, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
		if err != nil {
			if _, again := failed.Swap(addr, true); !again && failures.Add(1) == addresses {
				giveUp()
			}
		}
		return nc, err
	}))
}

// namesIn returns the names of a list, up to its first error.
func namesIn[T any](all iter.Seq2[T, error], name func(T) string) (names []string) {
	for one, err := range all {
		if err != nil || len(names) == completionsMax {
			break
		}
		names = append(names, name(one))
	}
	return names
}

// fromAnyReplica returns the options of a list that does without leaders, and without shards that are down.
func fromAnyReplica() []client.ReadOption {
	return []client.ReadOption{client.Stale(), client.MissingShards(new([]string))}
}

func queueNames(ctx context.Context, conn *client.Conn, prefix string) []string {
	return namesIn(conn.Queues(ctx, prefix, fromAnyReplica()...), func(q client.QueueInfo) string { return q.Name })
}

func topicNames(ctx context.Context, conn *client.Conn, prefix string) []string {
	return namesIn(conn.Topics(ctx, prefix, fromAnyReplica()...), func(t client.TopicInfo) string { return t.Name })
}

func exchangeNames(ctx context.Context, conn *client.Conn, prefix string) []string {
	return namesIn(conn.Exchanges(ctx, prefix, fromAnyReplica()...), func(e client.ExchangeInfo) string { return e.Name })
}

func scheduleNames(ctx context.Context, conn *client.Conn, _ string) []string {
	return namesIn(conn.Schedules().List(ctx, client.ScheduleFilter{}, fromAnyReplica()...), func(s client.ScheduleInfo) string { return s.Name })
}

func shardNames(ctx context.Context, conn *client.Conn, _ string) (names []string) {
	layout, _ := conn.Shards(ctx) // empty after an error
	for _, s := range layout.Shards {
		names = append(names, s.Name)
	}
	return names
}

func nodeNames(ctx context.Context, conn *client.Conn, _ string) (names []string) {
	info, _ := conn.Cluster(ctx, client.Stale()) // empty after an error
	for _, g := range info.Groups {
		for _, m := range g.Members {
			names = append(names, m.Node)
		}
	}
	return names
}

// userNames asks only as an administrator, because a refusal would be written to the audit log.
func userNames(ctx context.Context, conn *client.Conn, _ string) (names []string) {
	if id, _ := conn.Identity(ctx, client.Stale()); id.Rights == nil || !id.Rights.Admin {
		return nil
	}
	all, _ := conn.Access(ctx, client.Stale()) // empty after an error
	for _, u := range all.Users {
		names = append(names, u.Name)
	}
	return names
}
