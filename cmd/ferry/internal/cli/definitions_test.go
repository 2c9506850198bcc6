package cli

import (
	"cmp"
	"context"
	"errors"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/client/definitions"
	"github.com/ferrymq/ferrymq/internal/admin/settings"
	"github.com/ferrymq/ferrymq/internal/settingtable"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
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
	return site{t, node, map[string]string{"FERRY_URL": "ferry://" + node.Config.Listen}}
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
	s.env = map[string]string{"FERRY_URL": s.env["FERRY_URL"], "FERRY_CREDENTIALS": s.node.Credentials(s.node.AddUser(&u))}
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
func unusualSettings(t *testing.T) client.QueueSettings {
	var q settings.Queue
	for i, s := range settings.WithoutOptions() {
		n := int64(30 + i)
		v := map[settingtable.Kind]any{settingtable.Count: n << 20, settingtable.Size: n << 20, settingtable.Number: n, settingtable.Duration: n * 1000, settingtable.Switch: true}[s.Kind]
		v = s.FromJSON(v)
		if s.Kind == settingtable.Word {
			v = s.Words[1]
		}
		require.NoError(t, s.Check(v), s.Flag)
		s.Set(&q, v)
	}
	return q.QueueSettings
}

func unusualOptions() client.QueueOptions {
	var q settings.Queue
	for _, s := range settings.All {
		if s.Kind == settingtable.Switch {
			s.Set(&q, true)
		} else if s.IsOption() && !s.IsText() {
			s.Set(&q, s.FromJSON(min(cmp.Or(s.Max, 1000), 86_400_000)))
		}
	}
	return q.QueueOptions
}

// useEveryFeature sets a cluster up without the package definitions.
func useEveryFeature(s site) {
	ctx, c := s.Context(), s.node.Conn
	for _, line := range []string{
		"shard create billing tax.> --replicas 1", "shard create web --count 2", "shard assign web-1 special",
		"shard create fast quick --durability memory", "shard unassign fast fast.>", "shard assign main billing.old",
		"queue create billing.old", "queue create tax.eu", "queue create web.eu.orders", "queue create quick --durability memory",
		"queue create plain --failure-limit unlimited --starvation-guard off --max-ready 0 --dead-letter-to gone",
		"queue create zz --durability memory", "topic create news --durability memory --dedup-window 7d --dedup-capacity 9",
		"topic subscribe news reader --durability memory", "topic create events",
		"topic subscribe events mails --filter *.paid --required --overflow drop-oldest --unique --dlq-ttl 3d",
		"queue update mails --dead-letter-to plain", "queue pause plain", "exchange create site --durability memory",
		"keep events --for 2d --max-bytes 1MiB --max-memory 64KiB",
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
		errorOf(c.CreateExchange(ctx, "by-user", client.Exchange{Type: client.ExchangeConsistentHash, HashHeader: "user"})),
		errorOf(c.CreateExchange(ctx, "by-id", client.Exchange{Type: client.ExchangeConsistentHash, HashProperty: "message_id"})),
		c.Keep(ctx, "by-id", client.HistorySettings{Exchange: true, For: time.Hour, Shared: true}),
		c.Bind(ctx, client.Binding{Source: "by-user", Destination: "plain", Key: "2"}),
		c.Bind(ctx, client.Binding{Source: "shop", Destination: "plain", Arguments: arguments}),
		c.Bind(ctx, client.Binding{Source: "shop", Destination: "plain", Arguments: arguments.Without("n").With("n", fieldtable.Int(7))}),
		errorOf(c.ChangeExtras(ctx, func(_ *access.Document, x *access.Extras) error {
			x.SetVhost(access.Vhost{Name: "/shop", DefaultQueueType: "quorum", RabbitVersion: "3.10", Description: "the shop", Tags: "eu,live"})
			x.SetPolicy(access.Policy{Vhost: "/shop", Name: "p", Operator: true, Pattern: "^a", ApplyTo: "queues", Priority: -1, Definition: []byte(`{"expires":5}`)})
			return nil
		})),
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

func TestApplyRaisesReplicasAndNeverLowersThem(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	s.want(ExitOK, "shard create billing --replicas 1")
	s.want(ExitOK, "apply -", "shards: [{name: billing, replicas: 5}]")
	for _, file := range []string{"shards: [{name: billing, replicas: 3}]", "shards: [{name: billing}]"} {
		assert.Contains(t, s.want(ExitOK, "apply - --prune", file), "`ferry shard update billing --replicas 3`")
		assert.Contains(t, s.export(), "replicas: 5")
	}
	s.want(ExitOK, "shard create billing")
	s.want(ExitUsage, "shard update billing")
	s.want(ExitUsage, "shard update billing --replicas 2")
	s.want(ExitOK, "shard update billing --replicas 3")
	assert.NotContains(t, s.export(), "replicas")
}

func TestAFileWithTheUsersOfAShardIsAppliedWithANote(t *testing.T) {
	t.Parallel()
	s, file := newSite(t), "shards: [{name: billing, users: [legacy]}]"
	assert.Contains(t, s.want(ExitOK, "apply -", file), "users are no longer assigned to shards")
	s.want(ExitOK, "apply - --dry-run", file)
	assert.NotContains(t, s.export(), "legacy")
}

func TestAnExportAppliedToAnEmptyClusterExportsTheSame(t *testing.T) {
	t.Parallel()
	from, to := newSite(t), newSite(t)
	useEveryFeature(from)
	from.want(ExitOK, "queue create quota --dispatch-rate 1000/h")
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
		".LeftOut", ".users", ".asQuorum", ".ofRabbitMQ", ".ofElasticMQ", ".edits", ".Policies.Policy.Owner",
		".Histories.SourceDeleted", // a fresh cluster skips such a history
		message + "DeliverAt", message + "ReplyTo", message + "Envelope", message + "Origin", message + "ReplyQueue", message + "ReplayOf"},
		unused, "a field of the client is not in the file")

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
	assert.Contains(t, to.want(ExitOK, "apply - --prune", "queues: []\nvhosts: []\npolicies: []"), "- shard web\n")
	assert.Equal(t, "queues: []\n", to.export())
}

func TestApplyChangesWhatDiffersAndNothingElse(t *testing.T) {
	t.Parallel()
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
		}, time.Minute, 50*time.Millisecond)
	})
}

func TestApplyHasAnExitCodeForEachKindOfMistake(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	assert.Contains(t, s.want(ExitUsage, "apply -", "queues: [{name: new, laese: 1s}]"), "stdin:1: queue new: unknown key")
	s.want(ExitUsage, "apply - --prune", "")
	s.want(ExitUsage, "apply - --force", "queues: []")
	s.want(ExitUsage, "apply "+t.TempDir())
	s.want(ExitOK, "topic create taken")
	assert.Contains(t, s.want(ExitRefused, "apply -", "queues: [{name: taken}]"), "topic")
}

func TestApplyCountsWhatIsLeftOutAndAddsUsersOnDemand(t *testing.T) {
	t.Parallel()
	s := newSite(t)
	const file = `{"users":[{"name":"app","password":"s3cret"}],"queues":[{"vhost":"/","name":"log","arguments":{"x-queue-type":"stream"}}]}`
	out := s.want(ExitOK, "apply -", file)
	assert.Contains(t, out, "0 created, 0 updated, 0 deleted, 1 left out.\n")
	assert.NotRegexp(t, "matches|empty", out)
	assert.Contains(t, s.want(ExitUsage, "apply - --strict --users", file), `stdin:1: queue "log" cannot be made`)
	out = s.want(ExitOK, "apply - --users", file)
	assert.Contains(t, out, "+ user app\n1 created")
	assert.NotContains(t, out+s.export(), "s3cret")
}

func TestApplyPrintsWhatBecameOfEachChange(t *testing.T) {
	var out strings.Builder
	require.NoError(t, printChanges(&app{Streams: Streams{Out: &out}}, definitions.Result{Changes: []definitions.Change{
		{Action: definitions.Create, Kind: "queue", Name: "new", Outcome: definitions.Done},
		{Action: definitions.Delete, Kind: "queue", Name: "old", Outcome: definitions.Failed, Error: "it has messages"},
		{Action: definitions.Delete, Kind: "topic", Name: "t", Outcome: definitions.Planned},
	}}, false))
	assert.Equal(t, "+ queue new\n- queue old: FAILED: it has messages\n- topic t: NOT BEGUN\n1 created, 0 updated, 0 deleted.\n", out.String())
}

func TestPruneSparesAnEmptyQueueThatIsConsumed(t *testing.T) {
	t.Parallel()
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

func TestATeamAppliesOnlyItsOwnNames(t *testing.T) {
	t.Parallel()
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
	t.Parallel()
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
	t.Parallel()
	admin := newSite(t)
	admin.want(ExitOK, "apply -", "queues: [{name: q}]\nschedules: [{name: n, to: q, every: 1h}]")
	reader := admin.as(access.User{Name: "reader", Consume: []string{"other"}})
	for _, verb := range []string{"add n hi --every 1h", "show n", "update n hi", "pause n", "resume n", "run n", "delete n"} {
		assert.Contains(t, reader.want(ExitRefused, "cron "+verb+" --to q"), `schedule for "q": denied`, verb)
	}
}
