package cli

import (
	"context"
	"errors"
	"fmt"
	"os"
	"reflect"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/client/definitions"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
	"github.com/ferrymq/ferrymq/internal/view"
	"github.com/ferrymq/ferrymq/transport/access"
	fieldtable "github.com/ferrymq/ferrymq/transport/table"
)

// site is a cluster of one node, for commands that read a file from standard input.
type site struct {
	*testing.T
	node *doortest.Node
	env  map[string]string
}

func newSite(t *testing.T) site {
	node := doortest.Start(t)
	return site{t, node, map[string]string{"FERRY_URL": "ferry://" + node.Config.Listen, "FERRY_TIMEOUT": "1m"}}
}

// want runs a command, checks its exit code, and returns all that it has printed.
func (s site) want(code int, line string, in ...string) string {
	s.Helper()
	r := ferryContext(s.Context(), s.env, strings.Join(in, ""), strings.Fields(line)...)
	require.Equal(s, code, r.code, "%s:\n%s%s", line, r.out, r.err)
	return r.out + r.err
}

func (s site) export() string {
	s.Helper()
	r := ferryContext(s.Context(), s.env, "", "export")
	require.Equal(s, ExitOK, r.code, r.err)
	return r.out
}

// as returns the site for a new user.
func (s site) as(u access.User) site {
	path := s.TempDir() + "/user.cred"
	require.NoError(s, os.WriteFile(path, []byte("token: "+s.node.AddUser(&u)+"\n"), 0o600))
	s.env = map[string]string{"FERRY_URL": s.env["FERRY_URL"], "FERRY_CREDENTIALS": path}
	return s
}

// refuses checks that a file is refused with these mistakes, and changes nothing.
func (s site) refuses(flags, file string, mistakes ...string) {
	s.Helper()
	before := s.export()
	out := s.want(ExitRefused, "apply - "+flags, file)
	for _, m := range mistakes {
		assert.Contains(s, out, m)
	}
	assert.Len(s, strings.Split(strings.TrimSpace(out), "\n"), len(mistakes)+1, out)
	assert.Equal(s, before, s.export())
}

func (s site) must(errs ...error) {
	s.Helper()
	require.NoError(s, errors.Join(errs...))
}

func errorOf[T any](_ T, err error) error { return err }

// unusualSettings returns settings in which no field has its default.
func unusualSettings(t *testing.T) (q client.QueueSettings) {
	for i, s := range view.AllSettings {
		var v any
		switch n := 30 + i; s.Zero.(type) {
		case uint64:
			v = uint64(n) << 20
		case int:
			v = n
		case time.Duration:
			v = time.Duration(n) * time.Second
		case bool:
			v = true
		case string:
			v = s.Words[1]
		}
		require.NoError(t, s.Set(&q, v), s.Flag)
	}
	return q
}

func unusualOptions() client.QueueOptions {
	var g view.GivenOptions
	for _, o := range view.AllOptions {
		g.Add(o, min(o.Max, 86_400_000))
	}
	return g.Set
}

// useEveryFeature sets a cluster up without the package definitions.
func useEveryFeature(s site) {
	ctx, c := s.Context(), s.node.Conn
	s.node.AddUser(&access.User{Name: "legacy"})
	s.node.AddUser(&access.User{Name: "older"})
	for _, line := range []string{
		"shard create billing tax.> --replicas 1 --user legacy", "shard create web --count 2", "shard assign web-1 special --user older",
		"shard create fast quick --durability memory", "shard unassign fast fast.>", "shard assign main billing.old",
		"queue create billing.old", "queue create tax.eu", "queue create web.eu.orders", "queue create quick --durability memory",
		"queue create plain --failure-limit unlimited --starvation-guard off --max-ready 0 --dead-letter-to gone",
		"queue create zz --durability memory", "topic create news --durability memory --dedup-window 7d --dedup-capacity 9",
		"topic subscribe news reader --durability memory", "topic create events",
		"topic subscribe events mails --filter *.paid --required --overflow drop-oldest --unique --dlq-ttl 3d",
		"queue update mails --dead-letter-to plain", "queue pause plain",
	} {
		s.want(ExitOK, line)
	}
	options := unusualOptions()
	options.DeadLetterTarget, options.Labels = "zz", map[string]string{"sqs.tag.team": "a: b", "amqp.declaration": `{"durable":true}`, "empty": ""}
	arguments := fieldtable.Table{}.With("x-match", fieldtable.Text("any")).With("n", fieldtable.Value{Type: fieldtable.TypeInt32, Raw: []byte{0, 0, 0, 7}})
	s.must(errorOf(c.CreateQueueWithOptions(ctx, "all", unusualSettings(s.T), options)),
		c.SetTenantWeight(ctx, "all", "acme", 5), c.SetTenantWeight(ctx, "all", "", 2),
		errorOf(c.CreateQueueWithOptions(ctx, "routed", client.QueueSettings{Retry: client.RetryPolicy{Base: time.Hour}},
			client.QueueOptions{DeadLetterRoute: &client.DeadLetterRoute{Key: new("plain")}})),
		errorOf(c.CreateExchange(ctx, "shop", client.Exchange{Type: client.ExchangeHeaders, AutoDelete: true, Internal: true, Delayed: true,
			Alternate: "amq.fanout", Labels: map[string]string{"a": "b"}})),
		c.Bind(ctx, client.Binding{Source: "shop", Destination: "plain", Arguments: arguments}),
		c.Bind(ctx, client.Binding{Source: "shop", Destination: "plain", Arguments: arguments.Without("n").With("n", fieldtable.Int(7))}),
		c.Bind(ctx, client.Binding{Source: "amq.topic", Destination: "shop", ToExchange: true, Key: "#"}),
		c.Bind(ctx, client.Binding{Source: "vhost.a.amq.direct", Destination: "mails"}),
		errorOf(c.Schedules().Create(ctx, client.Schedule{Target: "plain", Name: "often", Every: 36 * time.Hour})),
		errorOf(c.Schedules().Create(ctx, client.Schedule{Target: "events", Name: "nightly", Cron: "*/5 3 1 1 *", Zone: "Europe/Berlin", Message: client.Message{
			Body: []byte{0xff, 0}, Header: client.Header{"a": {"1", "2"}, "b": {"x"}}, ContentType: "a/b", CorrelationID: "c", DedupID: "d",
			GroupKey: "g", Priority: client.Priority(0), TTL: time.Hour, Delay: time.Minute, Tenant: "t", Subject: "a.b"}})))
}

// usedFields adds the paths of all fields in v, with whether one of their values is not zero.
func usedFields(used map[string]bool, path string, v reflect.Value) {
	switch {
	case v.Kind() == reflect.Struct && v.Type() != reflect.TypeFor[time.Time]() && v.Type() != reflect.TypeFor[definitions.Position]():
		for f, value := range v.Fields() {
			usedFields(used, path+"."+f.Name, value)
		}
	case v.Kind() == reflect.Slice && v.Type().Elem().Kind() == reflect.Struct && v.Len() > 0:
		for i := range v.Len() {
			usedFields(used, path, v.Index(i))
		}
	default:
		used[path] = used[path] || !v.IsZero()
	}
}

func TestAnExportAppliedToAnEmptyClusterExportsTheSame(t *testing.T) {
	from, to := newSite(t), newSite(t)
	useEveryFeature(from)
	file := from.export()
	assert.Contains(t, from.want(ExitOK, "export"), "Note: queue plain is paused")

	d, err := definitions.Read("export", []byte(file))
	require.NoError(t, err, file)
	used := map[string]bool{}
	usedFields(used, "", reflect.ValueOf(*d))
	var unused []string
	for path, is := range used {
		if !is {
			unused = append(unused, path)
		}
	}
	const message = ".Schedules.Schedule.Message."
	assert.ElementsMatch(t, []string{".Prefix", ".SeenBy", ".Notes", ".Queues.Options.Owned", ".Schedules.Schedule.Paused",
		message + "DeliverAt", message + "ReplyTo", message + "Envelope", message + "Origin"}, unused, "a field of the client is not in the file")

	assert.Contains(t, to.want(ExitRefused, "apply -", file), "the cluster has no user legacy")
	to.node.AddUser(&access.User{Name: "legacy"})
	to.node.AddUser(&access.User{Name: "older"})
	assert.Contains(t, to.want(ExitDiffers, "apply - --dry-run", file), "+ shard billing\n    replicas: 1\n")
	assert.Equal(t, "queues: []\n", to.export())
	to.want(ExitOK, "apply -", file)
	require.Equal(t, file, to.export())
	a, errA := definitions.Export(t.Context(), from.node.Conn, definitions.ExportOptions{})
	b, errB := definitions.Export(t.Context(), to.node.Conn, definitions.ExportOptions{})
	to.must(errA, errB)
	a.Notes = nil
	assert.Equal(t, a, b)

	assert.Contains(t, from.want(ExitOK, "apply - --prune", file), "The cluster matches the file.")
	assert.Contains(t, to.want(ExitOK, "apply - --prune", "queues: []"), "- shard web\n")
	assert.Equal(t, "queues: []\n", to.export())
}

func TestApplyChangesWhatDiffersAndNothingElse(t *testing.T) {
	s := newSite(t)
	ctx, c := t.Context(), s.node.Conn
	settings, options := unusualSettings(t), unusualOptions()
	settings.Durability, options.DeadLetterTarget, options.Labels = client.DurabilityDisk, "b", map[string]string{"amqp.name": "x", "old": "1"}
	s.must(errorOf(c.CreateQueueWithOptions(ctx, "a", settings, options)), c.SetTenantWeight(ctx, "a", "acme", 5), c.PauseQueue(ctx, "a"),
		errorOf(c.Schedules().Create(ctx, client.Schedule{Target: "a", Name: "s", Every: time.Hour, Paused: true})),
		c.Bind(ctx, client.Binding{Source: "amq.match", Destination: "a", Arguments: fieldtable.Table{}.With("n", fieldtable.Value{Type: fieldtable.TypeInt8, Raw: []byte{7}})}))
	const file = `
queues: [{name: a, lease: 2m}]
bindings: [{source: amq.match, destination: a, arguments: {n: 7}}]
schedules: [{name: s, to: a, every: 2h}]`
	out := s.want(ExitDiffers, "apply - --dry-run --prune", file)
	for _, part := range []string{"~ queue a\n", "    lease: 34s -> 2m\n", "    fair: true -> false\n", "    labels.old: \"1\" -> (none)\n", "0 to create, 2 to update, 0 to delete.\n"} {
		assert.Contains(t, out, part)
	}
	s.want(ExitOK, "apply - --prune", file)
	assert.Contains(t, s.export(), "queues:\n  - name: a\n    lease: 2m\n    labels:\n      amqp.name: x\n\n")
	out = s.want(ExitOK, "export")
	assert.Contains(t, out, "queue a is paused")
	assert.Contains(t, out, "schedule s to a is paused")

	t.Run("a second run writes nothing to the log", func(t *testing.T) {
		d, err := definitions.Read("", []byte(file))
		require.NoError(t, err)
		require.EventuallyWithT(t, func(t *assert.CollectT) { // sessions of the commands above may still be closing
			before, errBefore := c.Cluster(ctx)
			result, err := definitions.Apply(ctx, c, d, definitions.Options{Prune: true})
			after, errAfter := c.Cluster(ctx)
			require.NoError(t, errors.Join(errBefore, err, errAfter))
			require.Empty(t, result.Changes)
			require.Equal(t, before.Groups[0].CommitIndex, after.Groups[0].CommitIndex)
		}, 20*time.Second, 50*time.Millisecond)
	})
}

func TestThePlanIsCheckedBeforeAnythingChanges(t *testing.T) {
	s := newSite(t)
	s.want(ExitOK, "apply -", `
shards: [{name: far}]
queues: [{name: full}, {name: tax.eu}, {name: far.q}]
topics: [{name: t}]
subscriptions: [{name: sub, topic: t}]
exchanges: [{name: x}]`)
	s.want(ExitOK, "publish full hello")
	s.refuses("", `queues:
- name: new
- {name: full, fair: true}
- {name: tax.eu, durability: memory}
- {name: t}
- {name: far.fast, dead-letter-to: new}
subscriptions:
- {name: sub, topic: t, filter: a.b}
- {name: lost, topic: none}
exchanges:
- {name: x, type: topic}
bindings:
- {source: y, destination: new}
- {source: x, destination: far.q}
schedules:
- {name: s, to: nowhere, every: 1m}
shards:
- {name: tax}
- {name: far, replicas: 5}`,
		"stdin:3: queue full: fair: it can be changed only while the queue is empty",
		"stdin:4: queue tax.eu: durability: it cannot be changed from disk to memory",
		"stdin:5: queue t: a topic has this name",
		"stdin:6: queue far.fast: dead-letter-to: far.fast is in shard far and new in shard main",
		"stdin:8: subscription sub: filter: it cannot be changed",
		"stdin:9: subscription lost: topic: the topic none is neither in the file nor in the cluster",
		"stdin:11: exchange x: type: it cannot be changed from direct to topic",
		"stdin:13: binding y to new: source: the exchange y is neither",
		"stdin:14: binding x to far.q: destination: x is in shard main and far.q in shard far",
		"stdin:16: schedule s to nowhere: to: the queue or topic nowhere is neither",
		"stdin:18: shard tax: queue tax.eu would move from shard main to tax",
		"stdin:19: shard far: replicas: it cannot be changed from 3 to 5")
	s.refuses("--prune --force", "queues: [{name: far.q}]\nsubscriptions: [{name: sub, topic: t}]",
		"stdin: shard far: it is not in the file, but far.q is in it", "stdin:2: subscription sub: topic: the topic t is not in the file, and prune")
	assert.Contains(t, s.want(ExitUsage, "apply -", "queues: [{name: new, laese: 1s}]"), "stdin:1: queue new: unknown key")
	s.want(ExitUsage, "apply - --prune", "")
	s.want(ExitUsage, "apply - --force", "queues: []")
	s.want(ExitUsage, "apply "+t.TempDir())
}

func TestPruneSparesMessagesAndTemporaryQueues(t *testing.T) {
	s := newSite(t)
	ctx, c := t.Context(), s.node.Conn
	const kept = "topics:\n  - name: t\n\nexchanges:\n  - name: x\n    type: direct\n\n"
	s.want(ExitOK, "apply -", kept, "queues: [{name: leased}, {name: delayed}, {name: dead}, {name: empty}]")
	s.want(ExitOK, "publish delayed hello --delay 1h")
	for _, queue := range []string{"leased", "dead"} {
		s.want(ExitOK, "publish "+queue+" hello")
		taken, err := c.Take(ctx, queue, client.TakeOptions{Lease: time.Hour})
		require.NoError(t, err)
		if queue == "dead" {
			s.must(errorOf(c.Settle(ctx, taken[0].Handle.Reject("no"))))
		}
	}
	temporary := map[string]client.QueueOptions{"owned": {Owned: true}, "amq.gen-1": {},
		"pidbox": {AutoDelete: true, Labels: map[string]string{"amqp.declaration": `{"durable":false}`}}}
	for name, o := range temporary {
		s.must(errorOf(c.CreateQueueWithOptions(ctx, name, client.QueueSettings{}, o)), c.Bind(ctx, client.Binding{Source: "x", Destination: name}))
	}
	s.must(c.Subscribe(ctx, client.Subscription{Topic: "t", Queue: "watch", Session: true}))

	assert.Contains(t, s.want(ExitOK, "apply -", kept), "The cluster matches the file.")
	s.refuses("--prune", kept, "queue leased: it is not in the file, and has 1 message and 0 dead letters",
		"queue delayed: it is not in the file, and has 1 message", "queue dead: it is not in the file, and has 0 messages and 1 dead letter")
	s.refuses("--prune --force", "queues: [{name: owned}]", "topic t: it is not in the file, but keeps 1 subscription",
		"exchange x: it is not in the file, but keeps 3 bindings", "stdin:1: queue owned: a temporary queue has this name")
	assert.Contains(t, s.want(ExitOK, "apply - --prune --force", kept), "0 created, 0 updated, 4 deleted.")
	assert.Equal(t, kept, s.export()+"\n")
	for name := range temporary {
		assert.Contains(t, s.want(ExitOK, "exchange bindings"), name)
	}
	s.want(ExitOK, "queue show watch")

	t.Run("an exchange that goes with its last binding comes back", func(t *testing.T) {
		const file = "prefix: e.\nqueues: [{name: e.q}]\nexchanges: [{name: e.x, auto-delete: true}]\n"
		s.want(ExitOK, "apply -", file, "bindings: [{source: e.x, destination: e.q}]")
		s.want(ExitOK, "apply - --prune", file)
		s.want(ExitOK, "apply - --prune --dry-run", file)
	})
}

func TestPruneSparesAnEmptyQueueThatIsConsumed(t *testing.T) {
	s := newSite(t)
	ctx, c := t.Context(), s.node.Conn
	s.want(ExitOK, "apply -", "queues: [{name: pushed}, {name: polled}, {name: idle}]")
	s.must(errorOf(c.Consume(ctx, "pushed", func(context.Context, *client.Delivery) error { return nil })), errorOf(c.Take(ctx, "polled", client.TakeOptions{})))
	s.refuses("--prune", "queues: []", "queue pushed: it is not in the file, but a program consumes", "queue polled: it is not in the file, but a program consumes")
	assert.Equal(t, "- queue idle\n- queue polled\n    state: in use\n- queue pushed\n    state: in use\n0 created, 0 updated, 3 deleted.\n",
		s.want(ExitOK, "apply - --prune --force", "queues: []"))
}

// reject gives a queue a dead letter.
func (s site) reject(queue string) {
	s.Helper()
	s.want(ExitOK, "publish "+queue+" dead")
	taken, err := s.node.Conn.Take(s.Context(), queue, client.TakeOptions{})
	require.NoError(s, err)
	s.must(errorOf(s.node.Conn.Settle(s.Context(), taken[0].Handle.Reject("no"))))
}

func TestApplyWarnsOfUpdatesThatDeleteMessages(t *testing.T) {
	s := newSite(t)
	s.want(ExitOK, "apply -", "queues: [{name: q, dlq-ttl: 7d}, {name: empty}, {name: held, dlq-ttl: 1h, dead-letter-to: gone}, {name: two}]")
	s.reject("q")
	s.reject("held")
	s.want(ExitOK, "publish two --lines", "first\nsecond\n")
	const drops, above = "name: two, drop-dead-letters: true, ", "it has 2 messages, and the oldest ones above the limit "
	for keys, warning := range map[string]string{
		"name: q, dlq-ttl: 1h":                              "stdin:1: queue q: dlq-ttl: it has 1 dead letter, and those older than 1h are deleted permanently at once",
		"name: held, dlq-ttl: 1h":                           "queue held: dlq-ttl: it has 1 dead letter, and those older than 1h are deleted",
		"name: q, expires-after: 1d":                        "stdin:1: queue q: expires-after: it has 0 messages and 1 dead letter, which are lost",
		"name: q, auto-delete: true":                        "stdin:1: queue q: auto-delete: it has 0 messages and 1 dead letter, which are lost",
		"name: q, dead-letter-exchange: amq.direct":         "dead-letter-exchange: it has 1 dead letter, and the exchange permanently deletes those",
		"name: empty, dead-letter-exchange: typo":           "the exchange typo is neither in the file nor in the cluster; dead letters are deleted",
		drops + "max-ready: 1":                              "max-ready: " + above + "are deleted permanently",
		drops + "max-ready-bytes: 6":                        "max-ready-bytes: " + above + "are deleted permanently",
		drops + "max-messages: 1, overflow: drop-oldest":    "max-messages: " + above + "are deleted permanently",
		drops + "max-bytes: 6, overflow: drop-oldest":       "max-bytes: " + above + "are deleted permanently",
		`name: two, max-ready: 1, dead-letter-exchange: ""`: above + "become dead letters, and the exchange permanently deletes those",
		drops + "max-ready: 2":                              "",
		drops + "max-ready: 1, refuse-when-full: true":      "",
		drops + "max-ready: 1, dead-letter-to: empty":       "",
		drops + "max-messages: 1":                           "",
		"name: two, max-ready: 1":                           "",
		"name: q, dlq-ttl: 1h, dead-letter-to: empty":       "",
		"name: q, dlq-ttl: 8d":                              "",
		"name: q":                                           "",
		"name: empty, dlq-ttl: 1h":                          "",
		"name: empty, expires-after: 1d":                    "",
	} {
		out := s.want(ExitDiffers, "apply - --dry-run", "queues: [{"+keys+"}]")
		assert.Contains(t, out, warning)
		assert.Equal(t, warning != "", strings.Contains(out, "Note: "), "%s:\n%s", keys, out)
		assert.NotContains(t, out, "0s")
	}
	s.want(ExitOK, "queue update two --min-age 14d")
	assert.Contains(t, s.want(ExitDiffers, "apply - --dry-run", "queues: [{name: two}]"), "min-age: it has 2 messages, which can then expire")
}

func TestDeadLettersGoToANewExchangeOnlyWhenItHasItsBindings(t *testing.T) {
	s := newSite(t)
	s.want(ExitOK, "apply -", "queues: [{name: q}]")
	s.reject("q")
	out := s.want(ExitOK, "apply -", `
queues: [{name: q, dead-letter-exchange: x}, {name: kept}]
exchanges: [{name: x, type: fanout}]
bindings: [{source: x, destination: kept}]`)
	assert.Contains(t, out, "+ binding x to kept\n~ queue q\n")
	require.Eventually(t, func() bool {
		kept, err := s.node.Conn.Queue(t.Context(), "kept")
		return err == nil && kept.Ready == 1
	}, 30*time.Second, 20*time.Millisecond, "the dead letter is lost")
}

func TestPruneKeepsAMessageThatArrivesAfterThePlan(t *testing.T) {
	s := newSite(t)
	s.want(ExitOK, "apply -", "queues: [{name: old}]\ntopics: [{name: t}]")
	ctx := &lateContext{Context: t.Context(), due: func() bool {
		return errorOf(s.node.Conn.Queue(t.Context(), "new")) == nil && errorOf(s.node.Conn.Publish(t.Context(), "old", client.Message{})) == nil
	}}
	result, err := definitions.Apply(ctx, s.node.Conn, &definitions.Document{Queues: []definitions.Queue{{Name: "new"}}}, definitions.Options{Prune: true})
	require.ErrorIs(t, err, client.ErrInUse)
	var out strings.Builder
	require.NoError(t, printChanges(&app{Streams: Streams{Out: &out}}, result.Changes, false))
	assert.Regexp(t, "^\\+ queue new\n- queue old: FAILED: .*has messages\n- topic t: NOT BEGUN\n1 created, 0 updated, 0 deleted.\n$", out.String())
}

func TestTemporaryQueuesThatComeDuringARunAreLeftAlone(t *testing.T) {
	s := newSite(t)
	const file = "exchanges:\n  - name: x\n    type: direct\n"
	s.want(ExitOK, "apply -", file)
	c, made := s.node.Conn, 0
	busy := func() context.Context {
		last := made + 100
		return &lateContext{Context: t.Context(), due: func() bool {
			made++
			name := fmt.Sprintf("reply%d", made)
			assert.NoError(t, errors.Join(errorOf(c.CreateQueueWithOptions(t.Context(), name, client.QueueSettings{}, client.QueueOptions{Owned: true})),
				c.Bind(t.Context(), client.Binding{Source: "x", Destination: name}),
				errorOf(c.Schedules().Create(t.Context(), client.Schedule{Target: name, Name: "s", Every: time.Hour}))))
			return made == last
		}}
	}
	d, err := definitions.Export(busy(), c, definitions.ExportOptions{})
	require.NoError(t, err)
	assert.Empty(t, d.Bindings)
	assert.Empty(t, d.Schedules)
	result, err := definitions.Apply(busy(), c, &definitions.Document{Exchanges: d.Exchanges}, definitions.Options{Prune: true})
	require.NoError(t, err)
	assert.Empty(t, result.Changes)
}

// lateContext lets a test act between two steps of a call: it calls due before each, until that reports true.
type lateContext struct {
	context.Context
	mu  sync.Mutex
	due func() bool
}

func (c *lateContext) Done() <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.due != nil && c.due() {
		c.due = nil
	}
	return c.Context.Done()
}

func TestATeamAppliesOnlyItsOwnNames(t *testing.T) {
	admin := newSite(t)
	admin.want(ExitOK, "apply -", `
shards: [{name: far}]
queues: [{name: billing.a}, {name: billing.b, dead-letter-to: secret}, {name: secret}, {name: shop.a}]
exchanges: [{name: shop.x}]
bindings: [{source: shop.x, destination: billing.a}, {source: shop.x, destination: shop.a}]`)
	own := []string{"billing.>"}
	team := admin.as(access.User{Name: "billing", Manage: own, Publish: own, Consume: []string{"billing.>", "shop.>"}})
	out := team.want(ExitOK, "export")
	assert.Regexp(t, "Note: queue billing.b is left out: the user has no right on a name in it\n", out)
	assert.NotRegexp(t, "secret|hidden|far", out)
	team.refuses("", "queues: [{name: billing.c}, {name: shop.c}, {name: billing.b}]\nshards: [{name: near}]",
		"queue shop.c: user billing lacks the right manage on shop.c", "queue billing.b: it cannot be compared", "shard near: user billing lacks the right admin")
	team.want(ExitDiffers, "apply - --dry-run", "queues: [{name: shop.c}]")

	seen := team.export()
	assert.Contains(t, team.want(ExitOK, "apply - --prune", seen), "The cluster matches the file.")
	assert.Contains(t, admin.want(ExitOK, "apply -", seen), "The cluster matches the file.")
	for _, flags := range []string{"--prune", "--prune --force", "--prune --dry-run"} {
		admin.refuses(flags, seen, "stdin: the file has only what user billing may see")
	}
	assert.Contains(t, admin.want(ExitDiffers, "apply - --prune --dry-run", strings.TrimPrefix(seen, "seen-by: billing\n")), "- queue secret\n")

	file := admin.want(ExitOK, "export --prefix billing.")
	assert.Regexp(t, `^prefix: billing.\n(?s:.*)source: shop.x\n    destination: billing.a\n$`, file)
	assert.Contains(t, admin.want(ExitOK, "apply - --prune", file), "The cluster matches the file.")
	admin.want(ExitUsage, "apply - --prune --prefix shop.", file)
	assert.Equal(t, "- binding shop.x to billing.a\n- queue billing.a\n0 created, 0 updated, 2 deleted.\n",
		team.want(ExitOK, "apply - --prune --prefix billing.", "queues: []"))
}

func TestApplyAndExportNameWhatHasStoppedWithItsOwner(t *testing.T) {
	const file = `
queues: [{name: q}, {name: moved, dead-letter-to: q}, {name: routed, dead-letter-exchange: y}]
topics: [{name: t}]
subscriptions: [{name: s, topic: t}]
exchanges: [{name: x, alternate: y}, {name: y}]
bindings: [{source: x, destination: q}]
schedules: [{name: n, to: q, every: 1h}]`
	admin, all := newSite(t), []string{">"}
	deploy := admin.as(access.User{Name: "deploy", Manage: all, Publish: all, Consume: all})
	deploy.want(ExitOK, "apply -", file)
	assert.NotContains(t, admin.want(ExitOK, "apply -", file), "stopped")

	admin.want(ExitOK, "user remove deploy --force")
	admin.reject("moved")
	admin.reject("routed")
	for _, line := range []string{"apply -", "apply - --dry-run", "export"} {
		out := admin.want(ExitOK, line, file)
		for _, what := range []string{"subscription s: it", "exchange x: its alternate", "binding x to q: it", "schedule n to q: it"} {
			assert.Contains(t, out, what+" is stopped, because its owner deploy lacks a right", line)
		}
		for _, queue := range []string{"moved", "routed"} {
			assert.Regexp(t, "queue "+queue+": .*the user deploy, who set .*lacks a right", out, line)
		}
	}
	blind := admin.as(access.User{Name: "blind", Manage: all}) // cannot ask why letters wait
	assert.Contains(t, blind.want(ExitOK, "export"), "name: moved")
	assert.NotContains(t, admin.want(ExitDiffers, "apply - --dry-run", "queues: [{name: moved, dead-letter-to: routed}]"), "lacks a right")
	changed := strings.Replace(file, "1h", "2h", 1) // which makes the administrator its owner
	assert.NotContains(t, admin.want(ExitOK, "apply -", changed), "schedule n to q: it is stopped")
	assert.NotContains(t, admin.want(ExitOK, "export"), "schedule n to q: it is stopped")
}

func TestARefusalDoesNotCallTheTargetASchedule(t *testing.T) {
	admin := newSite(t)
	admin.want(ExitOK, "apply -", "queues: [{name: q}]\nschedules: [{name: n, to: q, every: 1h}]")
	reader := admin.as(access.User{Name: "reader", Consume: []string{"other"}})
	for _, verb := range []string{"add n hi --every 1h", "show n", "update n hi", "pause n", "resume n", "run n", "delete n"} {
		assert.Contains(t, reader.want(ExitRefused, "cron "+verb+" --to q"), `schedule for "q": denied`, verb)
	}
}

func TestNamesMoveBetweenShardsInOneRun(t *testing.T) {
	s := newSite(t)
	s.want(ExitOK, "apply -", "shards: [{name: a, names: [x.>, y.>]}]\nqueues: [{name: b.old}]")
	const file = `shards:
  - name: a
    names: [z]
  - name: b
    names: [x.>]
  - name: main
    names: [b.old]

queues:
  - name: b.old
  - name: x.new
`
	s.want(ExitOK, "apply -", file)
	assert.Equal(t, file, s.export())
	assert.Contains(t, s.want(ExitOK, "queue show x.new -o json"), `"shard":"b"`)
}

func TestAClusterBeforeVersion3HasQueuesAndTopics(t *testing.T) {
	node := doortest.Start(t, "--machine-version", "2")
	s := site{t, node, map[string]string{"FERRY_URL": "ferry://" + node.Config.Listen}}
	const file = "queues:\n  - name: a\n    ttl: 7d\n"
	s.want(ExitOK, "apply -", file)
	assert.Contains(t, s.want(ExitRefused, "apply -", "queues: [{name: b}]\nexchanges: [{name: x}]"), "stdin:2: exchange x: this needs machine version 3")
	assert.Equal(t, file, s.export())
}

func TestThousandsOfQueues(t *testing.T) {
	s := newSite(t)
	var file strings.Builder
	file.WriteString("queues:\n")
	for i := range 2000 {
		fmt.Fprintf(&file, "  - name: q%04d\n    ttl: 7d\n", i)
	}
	start := time.Now()
	assert.Contains(t, s.want(ExitOK, "apply -", file.String()), "2000 created")
	t.Logf("applied in %v", time.Since(start))
	assert.Equal(t, file.String(), s.export())
}
