package declare_test

import (
	"context"
	"fmt"
	"math"
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	dlx       = "x-dead-letter-exchange"
	dlk       = "x-dead-letter-routing-key"
	ttl       = "x-message-ttl"
	queueType = "x-queue-type"
	replyTo   = "amq.rabbitmq.reply-to"

	noQueue     = "NOT_FOUND - no queue 'q' in vhost '/'"
	noLastQueue = "NOT_FOUND - no previously declared queue"
	locked      = "RESOURCE_LOCKED - cannot obtain exclusive access to locked queue 'q' in vhost '/'"
)

func inequivalent(arg, rest string) string {
	return "PRECONDITION_FAILED - inequivalent arg '" + arg + "' for " + rest
}

func TestQueueMethodsAnswerAsInRabbitMQ(t *testing.T) {
	t.Parallel()
	q, job, long := queue("q", 0), publish("", "q"), strings.Repeat("é", 127)
	runAll(t, amqptest.Start(t).Dial(),
		fails("passive without queue", 404, noQueue, queue("q", passive)),
		fails("passive without name", 404, "no queue ''", q, queue("", passive)),
		ok("passive compares nothing", q, queue("q", passive|durable|exclusive, ttl, "wrong")),
		ok("counts follow unconfirmed publishes", q, job, job, job, get("q"), has("q", 2, 0)),
		ok("consumers are counted until they are cancelled", q, job, consume("q"), has("q", 0, 1),
			func(ch *amqp.Channel) error { return ch.Cancel("worker", false) }, has("q", 0, 0)),
		ok("no-wait has no answer", queue("q", noWait), job, has("q", 1, 0),
			func(ch *amqp.Channel) error { _, err := ch.QueuePurge("q", true); return err }, has("q", 0, 0),
			deleteQueue("q", noWait, 0), queue("q", durable)),
		ok("line ends are removed", queue("q\r\n", 0), has("q", 0, 0), purge("\nq", 0)),
		ok("a name may end in .dlq", q, queue("q.dlq", 0), publish("", "q.dlq"), deleteQueue("q", 0, 0), deleteQueue("q.dlq", 0, 1)),
		ok("any text is a name", queue(long, 0), queue(long, 0), publish("", long), deleteQueue(long, 0, 1)),
		fails("a name is UTF-8", 406, "is not UTF-8", queue("\xff", 0)),

		fails("reserved prefix", 403, "ACCESS_REFUSED - queue name 'amq.q' contains reserved prefix 'amq.*'", queue("amq.q", 0)),
		fails("passive with the reserved prefix", 404, "no queue 'amq.q'", queue("amq.q", passive)),
		ok("the name for direct replies exists", queue(replyTo, 0), has(replyTo, 0, 1), deleteQueue(replyTo, 0, 0)),
		fails("a reply queue is never created", 404, "no queue '"+replyTo+".a'", queue(replyTo+".a", 0)),

		fails("other durability", 406, inequivalent("durable", "queue 'q' in vhost '/': received 'true' but current is 'false'"), q, queue("q", durable)),
		fails("other auto-delete", 406, inequivalent("auto_delete", "queue"), q, queue("q", autoDelete)),
		fails("now exclusive", 405, locked, q, queue("q", exclusive)),
		fails("no longer exclusive", 405, locked, queue("q", exclusive), q),
		ok("an exclusive queue is never durable", queue("q", exclusive|durable), queue("q", exclusive), has("q", 0, 0)),
		fails("a new argument", 406, inequivalent(ttl, "queue 'q' in vhost '/': received the value '5' of type 'signedint' but current is none"),
			q, queue("q", 0, ttl, 5)),
		fails("a missing argument", 406, "received none but current is the value 'x' of type 'longstr'", queue("q", 0, dlx, "x"), q),
		fails("another value", 406, "received '6' but current is '5'", queue("q", 0, ttl, 5), queue("q", 0, ttl, 6)),
		fails("a default is not none", 406, "the value 'false' of type 'bool'", q, queue("q", 0, "x-single-active-consumer", false)),
		fails("an argument without effect", 406, inequivalent("x-queue-mode", "queue"), q, queue("q", 0, "x-queue-mode", "lazy")),
		fails("another type", 406, inequivalent(queueType, "queue"), queue("q", durable), queue("q", durable, queueType, "quorum")),
		ok("classic is the default", q, queue("q", 0, queueType, "classic")),
		ok("unknown arguments are ignored", queue("q", 0, "colour", 1), queue("q", 0, "x-consumer-timeout", 2)),
		ok("numbers are compared by value", queue("q", 0, ttl, int64(5), dlx, "é\"\n"), queue("q", 0, dlx, "é\"\n", ttl, int16(5)), queue("q", 0, ttl, byte(5), dlx, "é\"\n")),
		ok("the largest number", queue("q", 0, "x-max-length", int64(math.MaxInt64)), queue("q", 0, "x-max-length", int64(math.MaxInt64))),

		fails("a transient quorum queue", 406, "invalid property 'non-durable'", queue("q", 0, queueType, "quorum")),
		fails("an exclusive quorum queue", 406, "invalid property 'exclusive-owner'", queue("q", durable|exclusive, queueType, "quorum")),
		fails("an auto-delete quorum queue", 406, "invalid property 'auto-delete'", queue("q", durable|autoDelete, queueType, "quorum")),
		fails("a server-named quorum queue", 406, "server-named", queue("", durable, queueType, "quorum")),

		fails("purge without queue", 404, noQueue, purge("q", 0)),
		fails("purge without name", 404, noLastQueue, purge("", 0)),
		ok("purge follows publishes, and leaves unacked messages", q, job, get("q"), job, job, purge("q", 2), has("q", 0, 0)),
		ok("the empty name is the last queue", queue("r", 0), q, job, purge("", 1), publish("", "r"), has("r", 1, 0), deleteQueue("", 0, 1), has("q", 0, 0)),
		ok("delete without queue", deleteQueue("q", ifEmpty|ifUnused, 0)),
		fails("delete without name", 404, noLastQueue, deleteQueue("", 0, 0)),
		fails("delete counts ready messages", 404, noQueue, q, job, job, get("q"), deleteQueue("q", 0, 1), has("q", 0, 0)),
		fails("not empty", 406, "PRECONDITION_FAILED - queue 'q' in vhost '/' not empty", q, job, deleteQueue("q", ifEmpty|ifUnused, 0)),
		fails("in use", 406, "PRECONDITION_FAILED - queue 'q' in vhost '/' in use", q, consume("q"), deleteQueue("q", ifEmpty|ifUnused, 0)),
		ok("unacked messages are neither content nor use", q, job, get("q"), deleteQueue("q", ifEmpty|ifUnused, 0)),
		ok("dead letters leave before a delete", queue("r", 0), queue("q", 0, dlx, "", dlk, "r"), job, reject("q"), deleteQueue("q", 0, 0), has("r", 1, 0)),
	)
}

func TestAWrongArgumentIsRefusedByName(t *testing.T) {
	t.Parallel()
	var scripts []script
	for name, values := range map[string][]any{
		"x-expires":                   {0, -1, "5", nil, 1.5, int64(api.TenYearsMillis + 1)},
		ttl:                           {-1, true, int64(api.TenYearsMillis + 1)},
		dlx:                           {1, strings.Repeat("a", 256), "\xff"},
		dlk:                           {"without an exchange", 1},
		"x-max-length":                {-1, "1"},
		"x-max-length-bytes":          {-1},
		"x-max-priority":              {-1, 256},
		"x-overflow":                  {"reject-publish-dlx", "none", 1},
		"x-single-active-consumer":    {1, "true"},
		"x-delivery-limit":            {"3"},
		queueType:                     {"stream", "other", 1},
		"x-stream-max-segment-size":   {1},
		"x-max-age":                   {"1D"},
		"x-queue-mode":                {"eager"},
		"x-queue-version":             {3},
		"x-quorum-initial-group-size": {0},
	} {
		for i, v := range values {
			text := "PRECONDITION_FAILED - invalid arg '" + name + "' for queue 'q' in vhost '/': "
			scripts = append(scripts, fails(fmt.Sprint(name, " ", i), 406, text, queue("q", durable, name, v)))
		}
	}
	conn := amqptest.Start(t).Dial()
	for _, s := range append(scripts, fails("nothing is created", 404, noQueue, queue("q", passive))) {
		t.Run(s.name, func(t *testing.T) { s.run(t, conn) })
	}
}

func TestArgumentsBecomeSettingsAndOptions(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	ch := n.Channel()
	run(t, ch, queue("plain", 0))
	plain, err := n.Conn.Queue(t.Context(), "plain")
	require.NoError(t, err)
	assert.Equal(t, client.QueueRules{DropDeadLetters: true, MaxPriority: api.LimitOf(0)}, plain.Rules)
	s := plain.Settings
	assert.Equal(t, []any{client.RetryImmediate, client.FailureLimitUnlimited, client.StarvationGuardOff, client.DurabilityDisk},
		[]any{s.Retry.Kind, s.FailureLimit, s.StarvationGuard, s.Durability})

	type info = client.QueueInfo
	for i, row := range []struct {
		flags  flags
		pairs  []any
		change func(*info)
	}{
		{exclusive | autoDelete, nil, func(q *info) { q.Rules.Owned, q.Rules.AutoDelete = true, true }},
		{0, []any{"x-expires", 600_000}, func(q *info) { q.Rules.ExpiresAfterMs = 600_000 }},
		{0, []any{ttl, 0}, func(q *info) { q.Settings.TTL = time.Millisecond }},
		{0, []any{ttl, int64(api.TenYearsMillis)}, func(q *info) { q.Settings.TTL = client.MaxTTL }},
		{0, []any{"x-max-length", 0, "x-overflow", "drop-head"}, func(q *info) { q.Rules.MaxReady = api.LimitOf(0) }},
		{0, []any{"x-max-length-bytes", 9, "x-overflow", "reject-publish"}, func(q *info) { q.Rules.MaxReadyBytes, q.Rules.RefuseWhenFull = api.LimitOf(9), true }},
		{0, []any{"x-max-priority", 255}, func(q *info) { q.Rules.MaxPriority = api.LimitOf(31) }},
		{0, []any{"x-single-active-consumer", true}, func(q *info) { q.Settings.Exclusive = true }},
		{0, []any{"x-delivery-limit", 0}, func(q *info) { q.Settings.FailureLimit = 1 }},
		{durable, []any{queueType, "quorum"}, func(q *info) { q.Settings.FailureLimit, q.Rules.MaxPriority = 21, api.Limit{} }},
		{durable, []any{queueType, "quorum", "x-delivery-limit", -1}, func(q *info) { q.Rules.MaxPriority = api.Limit{} }},
		{0, []any{"x-delivery-limit", int64(math.MaxInt64)}, func(*info) {}},
		{0, []any{"x-queue-mode", "lazy", "x-queue-version", 2, "x-dead-letter-strategy", "at-least-once"}, func(*info) {}},
		{0, []any{dlx, "a@b"}, func(q *info) {
			q.Settings.ExpiredDead, q.Rules.DeadLetterRoute = true, api.DeadLetterRoute{Set: true, Exchange: vhost.Default.Map("a@b")}
		}},
		{0, []any{dlx, "", dlk, ""}, func(q *info) {
			q.Settings.ExpiredDead, q.Rules.DeadLetterRoute = true, api.DeadLetterRoute{Set: true, HasKey: true}
		}},
	} {
		name, want := fmt.Sprint("q", i), plain
		run(t, ch, queue(name, row.flags, row.pairs...), queue(name, row.flags, row.pairs...))
		got, err := n.Conn.Queue(t.Context(), name)
		require.NoError(t, err)
		row.change(&want)
		assert.Equal(t, want.Settings, got.Settings, row.pairs)
		assert.Equal(t, want.Rules, got.Rules, row.pairs)
	}
}

func TestADeclarationLeavesWhatAnOperatorHasSet(t *testing.T) {
	t.Parallel()
	n, ctx := amqptest.Start(t), t.Context()
	conn := n.Dial()
	declared := queue("changed", 0, ttl, 5000)
	run(t, amqptest.Channel(t, conn), declared)
	require.NoError(t, n.Conn.ChangeQueue(ctx, "changed", client.QueueChange{Named: api.AllSettings, Settings: client.QueueSettings{TTL: time.Hour}}))
	require.NoError(t, n.Conn.CreateQueue(ctx, "native", client.QueueSettings{TTL: time.Hour}))
	require.NoError(t, n.Conn.CreateTopic(ctx, "topic", client.TopicSettings{}))
	runAll(t, conn,
		ok("the same declaration", declared),
		fails("the new setting", 406, "received '3600000' but current is '5000'", queue("changed", 0, ttl, 3_600_000)),
		ok("a native queue", queue("native", durable), queue("native", durable, queueType, "classic")),
		fails("a native queue is durable", 406, inequivalent("durable", "queue"), queue("native", 0)),
		ok("the setting of a native queue", queue("native", durable, ttl, 3_600_000), queue("native", durable)),
		fails("another value than its setting", 406, inequivalent(ttl, "queue"), queue("native", durable, ttl, 1)),
		fails("the name of a topic", 406, "topic", queue("topic", durable)),
	)
	for _, name := range []string{"changed", "native"} {
		q, err := n.Conn.Queue(ctx, name)
		require.NoError(t, err)
		assert.Equal(t, time.Hour, q.Settings.TTL, name)
	}
}

func TestAnExclusiveQueueBelongsToItsConnection(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	owner, other := n.Dial(), n.Dial()
	run(t, amqptest.Channel(t, owner), queue("dead", 0), queue("q", exclusive, dlx, "", dlk, "dead"))
	for _, s := range []step{queue("q", exclusive), queue("q", passive), purge("q", 0), deleteQueue("q", ifEmpty, 0), bind("amq.direct", "q", "k")} {
		fails("", 405, locked, s).run(t, other)
	}
	run(t, amqptest.Channel(t, other), publish("", "q"), has("dead", 0, 0))
	run(t, amqptest.Channel(t, owner), bind("amq.direct", "q", "k"), reject("q"))
	require.NoError(t, owner.Close())
	fails("", 404, noQueue, has("dead", 1, 0), queue("q", passive)).run(t, other)
}

func TestADeclarationWaitsForADetachedOwner(t *testing.T) {
	if testing.Short() {
		t.Skip("depends on real time")
	}
	t.Parallel()
	n, ctx := amqptest.Start(t), t.Context()
	network, cut := context.WithCancel(ctx)
	defer cut()
	owner, err := client.Dial(ctx, "ferry://"+n.Config.Listen, client.WithSessionExpiry(5*time.Second), client.WithRequestTimeout(5*time.Second),
		client.WithDialer(func(_ context.Context, address string) (net.Conn, error) {
			c, err := new(net.Dialer).DialContext(network, "tcp", address)
			if err == nil {
				context.AfterFunc(network, func() { _ = c.Close() })
			}
			return c, err
		}))
	require.NoError(t, err)
	defer owner.Close()
	_, err = owner.CreateQueueWithOptions(ctx, "q", client.QueueSettings{}, client.QueueOptions{Owned: true})
	require.NoError(t, err)
	ch := n.Channel()
	run(t, ch, publish("", "q"), queue("r", 0))
	cut()
	require.Eventually(t, func() bool {
		q, err := n.Conn.Queue(ctx, "q")
		return err == nil && q.OwnerDetached && q.Ready == 1
	}, amqptest.Patience, 10*time.Millisecond)
	run(t, ch, queue("q", exclusive), has("q", 0, 0))
}

func TestAResponderSeesWhetherTheRequesterIsThere(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	requester, responder := n.Dial(), n.Dial()
	ch := amqptest.Channel(t, requester)
	_, err := ch.Consume(replyTo, "", true, false, false, false, nil)
	require.NoError(t, err)
	run(t, ch, queue("requests", 0))
	require.NoError(t, ch.Publish("", "requests", false, false, amqp.Publishing{ReplyTo: replyTo}))
	requests, err := amqptest.Channel(t, responder).Consume("requests", "", true, false, false, false, nil)
	require.NoError(t, err)
	address := amqptest.Receive(t, requests).ReplyTo
	ok("", has(address, 0, 1), queue(address, 0)).run(t, responder)
	require.NoError(t, requester.Close())
	fails("", 404, "no queue '"+address+"'", has(address, 0, 1)).run(t, responder)
}

func TestOfConcurrentDeclarationsOneWins(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	errs := make([]error, 6)
	var all sync.WaitGroup
	for i := range errs {
		ch := n.Channel()
		all.Go(func() {
			for round := 0; round < 5 && errs[i] == nil; round++ {
				errs[i] = queue(fmt.Sprint("same", round), 0, ttl, 1)(ch)
			}
			if errs[i] == nil {
				errs[i] = queue("different", 0, ttl, i)(ch)
			}
		})
	}
	all.Wait()
	winners := 0
	for _, err := range errs {
		if err == nil {
			winners++
		} else {
			amqptest.RequireError(t, err, 406, inequivalent(ttl, "queue 'different'"))
		}
	}
	assert.Equal(t, 1, winners)
}

func TestAnAutoDeleteQueueIsGoneWhenItsConnectionHasClosed(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	conn, other := n.Dial(), n.Dial()
	run(t, amqptest.Channel(t, conn), queue("dead", 0), queue("q", autoDelete, dlx, "", dlk, "dead"), publish("", "q"), reject("q"), consume("q"))
	require.NoError(t, conn.Close())
	fails("", 404, noQueue, has("dead", 1, 0), queue("q", passive)).run(t, other)
}

func TestAConnectionHasALimitOfExclusiveQueues(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	conn := n.Dial()
	var all sync.WaitGroup
	for range 32 {
		ch := amqptest.Channel(t, conn)
		all.Go(func() {
			for range api.MaxOwnedQueues / 32 {
				assert.NoError(t, queue("", exclusive, dlx, "x")(ch))
			}
		})
	}
	all.Wait()
	fails("", 406, "1024", queue("", exclusive)).run(t, conn)
	require.NoError(t, conn.Close())
	for q, err := range n.Conn.Queues(t.Context(), "") {
		require.Failf(t, "a queue is left", "%s %v", q.Name, err)
	}
}

func TestDeclarationKeepsOptionsAndSchedulesThatItCannotName(t *testing.T) {
	t.Parallel()
	n, ctx := amqptest.Start(t), t.Context()
	ch := n.Channel()
	run(t, ch, queue("jobs", durable))
	require.NoError(t, n.Conn.ChangeQueue(ctx, "jobs", client.QueueChange{OptionsChange: client.OptionsChange{SetRules: client.QueueRules{UniqueReplace: true, DeadLetterTTLMs: 60_000}}}))
	_, err := n.Conn.Schedules().Create(ctx, client.Schedule{Target: "jobs", Name: "daily", Every: 24 * time.Hour})
	require.NoError(t, err)
	before, err := n.Conn.Queue(ctx, "jobs")
	require.NoError(t, err)

	run(t, n.Channel(), queue("jobs", durable))
	after, err := n.Conn.Queue(ctx, "jobs")
	require.NoError(t, err)
	assert.True(t, after.Rules.UniqueReplace)
	assert.Equal(t, before.Rules, after.Rules)
	_, err = n.Conn.Schedules().Get(ctx, "jobs", "daily")
	assert.NoError(t, err)
}
