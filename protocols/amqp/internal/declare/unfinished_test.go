package declare_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/health"
	"github.com/ferrymq/ferrymq/internal/rabbit/declaration"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

const ttlAndAlternate = `{"message-ttl":1000,"alternate-exchange":"amq.fanout"}`

// interrupt stores policies like a client that ends before its first update.
func interrupt(t *testing.T, n *amqptest.Node, all ...access.Policy) {
	t.Helper()
	_, err := n.Conn.ChangeExtras(t.Context(), func(_ *access.Document, x *access.Extras) error { x.Policies = all; return nil })
	require.NoError(t, err)
}

// awaitPolicy waits for the TTL of a queue, and the alternate of the exchange with the same name.
func awaitPolicy(t *testing.T, n *amqptest.Node, native string, ttl time.Duration, alternate string) {
	t.Helper()
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		q, err := n.Conn.Queue(t.Context(), native)
		require.NoError(c, err)
		require.Equal(c, ttl, q.Settings.TTL)
		e, err := n.Conn.Exchange(t.Context(), native)
		require.NoError(c, err)
		require.Equal(c, alternate, e.Alternate)
	}, time.Minute, 50*time.Millisecond, native)
}

func TestTheNextLeaderFinishesAChangeOfPoliciesInAllShards(t *testing.T) {
	t.Parallel()
	nodes := amqptest.StartCluster(t)
	n := nodes[0]
	applyFile(t, n, "shards: [{name: shop, replicas: 3, names: ['vhost.shop.>']}]")
	for _, host := range []string{"/", "shop"} {
		run(t, newPolicyClient(t, n, host).Channel, queue("a", durable), exchange("a", "direct", durable))
	}
	setPolicy(t, n.Conn, "^a$", ttlAndAlternate)
	info, err := n.Conn.Cluster(t.Context())
	require.NoError(t, err)
	leader := slices.IndexFunc(nodes, func(n *amqptest.Node) bool { return n.Config.Node == info.Groups[0].Leader })
	moved := policyFor("^a$", `{"message-ttl":500}`)
	moved.Vhost = "shop"
	require.NoError(t, declaration.SetPolicy(t.Context(), n.Conn, moved))
	moved.Definition = []byte(ttlAndAlternate)
	interrupt(t, n, moved)
	nodes[leader].Stop()

	n = nodes[(leader+1)%len(nodes)]
	awaitPolicy(t, n, "a", 0, "amq.fanout")
	awaitPolicy(t, n, "vhost.shop.a", time.Second, "")
	awaitWarning(t, n, "in 2 exchanges")
	require.NoError(t, declaration.SyncPolicies(t.Context(), n.Conn, "/"))
	require.NoError(t, declaration.SyncPolicies(t.Context(), n.Conn, "shop"))
	awaitPolicy(t, n, "a", 0, "")
	awaitPolicy(t, n, "vhost.shop.a", time.Second, "vhost.shop.amq.fanout")
}

func TestTheLeaderKeepsAnAlternateThatAFileTakesOverFromAPolicy(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	for _, name := range []string{"a", "z"} {
		run(t, n.Channel(), queue(name, durable), exchange(name, "direct", durable))
	}
	setPolicy(t, n.Conn, "^a", ttlAndAlternate)
	applyFile(t, n, "policies: [{name: p, pattern: ^y}]\nexchanges: [{name: a, type: direct, alternate: amq.fanout}]")
	interrupt(t, n, policyFor("^z", ttlAndAlternate))
	awaitWarning(t, n, "1 queue and 1 exchange")
	require.NoError(t, declaration.SyncPolicies(t.Context(), n.Conn, "/"))
	awaitPolicy(t, n, "z", time.Second, "amq.fanout")
	awaitPolicy(t, n, "a", 0, "amq.fanout")
}

// finish runs the leader's pass for one change. The node's own pass begins only after seconds, and makes no update
// that the callers forbid.
func finish(t *testing.T, n *amqptest.Node, changed access.Policy, ownAlternates ...string) declaration.Rest {
	t.Helper()
	c := api.PolicyChange{Former: (&access.Extras{Policies: []access.Policy{changed}}).Encode(), OwnAlternates: ownAlternates}
	rest, err := declaration.Unfinished{Changes: []api.PolicyChange{c}, Check: func() error { return nil }}.Finish(t.Context(), n.Conn)
	require.NoError(t, err)
	require.NoError(t, rest.Refused)
	return rest
}

func TestFinishingTheChangeOfAnOldClientRemovesNoAlternate(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	run(t, n.Channel(), queue("a", durable), exchange("a", "direct", durable))
	setPolicy(t, n.Conn, "^a$", ttlAndAlternate)
	interrupt(t, n)
	require.Zero(t, finish(t, n, policyFor("^a$", ttlAndAlternate), api.AllExchanges))
	awaitPolicy(t, n, "a", 0, "amq.fanout")
}

func TestDifferencesOutsideOfAChangeAreOnlyReported(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	for _, name := range []string{"a", "b"} {
		run(t, n.Channel(), queue(name, durable), exchange(name, "direct", durable))
	}
	setPolicy(t, n.Conn, "^b", `{"message-ttl":500,"alternate-exchange":"amq.fanout"}`)
	older, changed := policyFor("^a$", ttlAndAlternate), policyFor("^b", ttlAndAlternate)
	older.Name = "older"
	interrupt(t, n, older, changed)
	require.Zero(t, finish(t, n, changed))
	awaitPolicy(t, n, "b", time.Second, "amq.fanout")
	awaitPolicy(t, n, "a", 0, "")
	differences := func() string {
		all, err := declaration.Differences(t.Context(), n.Conn, "")
		require.NoError(t, err)
		return strings.Join(all, "\n")
	}
	assert.Regexp(t, `1 exchange, such as "a".*\n.*1 queue, such as "a".*ferry policy sync --vhost /`, differences())
	assert.Contains(t, fmt.Sprint(shown(t, n, "a").PolicyWarnings), "ferry policy sync")

	require.NoError(t, declaration.SyncPolicies(t.Context(), n.Conn, "/"))
	awaitPolicy(t, n, "a", time.Second, "amq.fanout")
	assert.Empty(t, differences())

	higher := policyFor("^a", `{"max-length":5}`)
	higher.Priority = 1
	interrupt(t, n, older, higher)
	require.Equal(t, declaration.Rest{Queues: 1, Exchanges: 1}, finish(t, n, higher))
	awaitPolicy(t, n, "a", 0, "amq.fanout")
}

func TestOnlyACommandEndsAnExceptionFromAnOperatorPolicy(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	run(t, n.Channel(), queue("q", durable))
	p := policyFor("", `{"message-ttl":1000}`)
	p.Operator = true
	require.NoError(t, declaration.SetPolicy(t.Context(), n.Conn, p))
	require.NoError(t, n.Conn.ChangeQueue(t.Context(), "q", client.QueueChange{Settings: client.QueueSettings{TTL: time.Hour}}))
	finish(t, n, p)
	assert.Equal(t, time.Hour, infoOf(t, n, "q").Settings.TTL)

	p.Definition = []byte(`{"message-ttl":1000,"max-length":5}`)
	interrupt(t, n, p)
	assert.Equal(t, 1, finish(t, n, p).Queues)
	assert.Equal(t, time.Hour, infoOf(t, n, "q").Settings.TTL)
	require.NoError(t, declaration.SetPolicy(t.Context(), n.Conn, p))
	assert.Equal(t, time.Second, infoOf(t, n, "q").Settings.TTL)
}

func TestTheLeaderSkipsAStricterPolicyThatADeletionUncovers(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	strict, mild := policyFor("", `{"max-length":1}`), policyFor("", `{"max-length":9,"message-ttl":1000}`)
	strict.Name, strict.Priority = "strict", -1
	interrupt(t, n, strict, mild)
	run(t, n.Channel(), queue("q", durable))
	interrupt(t, n, strict)
	assert.Equal(t, 1, finish(t, n, mild).Queues)
	assert.Zero(t, infoOf(t, n, "q").Settings.TTL)
	assert.EqualValues(t, 9, infoOf(t, n, "q").Rules.MaxReady.Max)

	untouched := declaration.Unfinished{Changes: []api.PolicyChange{{Former: (&access.Extras{Policies: []access.Policy{mild}}).Encode()}},
		Check: func() error { return assert.AnError }}
	_, err := untouched.Finish(t.Context(), n.Conn)
	require.NoError(t, err, "a second pass begins no update")

	setPolicy(t, n.Conn, "", string(mild.Definition))
	assert.Equal(t, time.Second, infoOf(t, n, "q").Settings.TTL, "the deletion can be undone")
	assert.Zero(t, finish(t, n, mild))
}

// awaitWarning waits until the status warns of skipped updates with a text, or of none for "".
func awaitWarning(t *testing.T, n *amqptest.Node, text string) {
	t.Helper()
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		info, err := n.Conn.Cluster(t.Context())
		require.NoError(c, err)
		i := slices.IndexFunc(info.Warnings, func(w client.NodeWarning) bool { return w.Kind == "policy_unfinished" })
		require.Equal(c, text != "", i >= 0)
		if i >= 0 {
			require.Contains(c, info.Warnings[i].Problem, text)
			require.Equal(c, health.Notice, health.SeverityOf(info.Warnings[i]))
		}
	}, time.Minute, 50*time.Millisecond)
}

func TestTheLeaderLeavesWhatCanDeleteMessagesToACommand(t *testing.T) {
	t.Parallel()
	const mistake = `{"max-length":1,"dead-letter-exchange":"unbound"}`
	n := amqptest.Start(t)
	c := newPolicyClient(t, n, "/")
	run(t, c.Channel, queue("a", durable), exchange("a", "direct", durable))
	for range 3 {
		c.send("", "a", "order")
	}
	setPolicy(t, n.Conn, "^a$", ttlAndAlternate)
	interrupt(t, n, policyFor("^a$", `{"message-ttl":1}`))
	interrupt(t, n, policyFor("^a$", mistake))
	require.Eventually(t, func() bool {
		q, err := n.Conn.Queue(t.Context(), "a")
		return err == nil && q.Settings.TTL == 0
	}, time.Minute, 50*time.Millisecond)
	require.EqualValues(t, 3, infoOf(t, n, "a").Ready)
	require.False(t, infoOf(t, n, "a").Rules.DeadLetterRoute.Set)
	awaitWarning(t, n, "1 queue and 1 exchange")
	awaitPolicy(t, n, "a", 0, "amq.fanout")

	setPolicy(t, n.Conn, "^a$", mistake)
	require.EqualValues(t, 1, infoOf(t, n, "a").Ready)
	awaitPolicy(t, n, "a", 0, "")
	awaitWarning(t, n, "")
}

func TestEachCommandRemovesTheAlternateOfAnInterruptedDeletion(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	run(t, n.Channel(), exchange("a", "direct", durable))
	for way, repeat := range map[string]func(){
		"delete": func() {
			require.ErrorIs(t, declaration.DeletePolicy(t.Context(), n.Conn, policyFor("", "")), client.ErrNotFound)
		},
		"sync":  func() { require.NoError(t, declaration.SyncPolicies(t.Context(), n.Conn, "/")) },
		"apply": func() { applyFile(t, n, "policies: []\nexchanges: [{name: a, type: direct}]") },
	} {
		setPolicy(t, n.Conn, "^a$", ttlAndAlternate)
		interrupt(t, n)
		warnings, err := declaration.Differences(t.Context(), n.Conn, "")
		require.NoError(t, err)
		require.Contains(t, fmt.Sprint(warnings), `1 exchange, such as "a"`)
		repeat()
		e, err := n.Conn.Exchange(t.Context(), "a")
		require.NoError(t, err)
		require.Empty(t, e.Alternate, way)
	}
}

func TestACommandForAnotherPolicyDoesNotFinishAnInterruptedMistake(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	run(t, n.Channel(), queue("a", durable), exchange("a", "direct", durable), queue("b", durable))
	interrupt(t, n, policyFor("^a", ttlAndAlternate))

	for _, mistyped := range []access.Policy{{Vhost: "/", Name: "q"}, {Vhost: "/", Name: "p", Operator: true}} {
		require.ErrorIs(t, declaration.DeletePolicy(t.Context(), n.Conn, mistyped), client.ErrNotFound)
	}
	other := access.Policy{Vhost: "/", Name: "other", Pattern: "^b", Definition: []byte(`{"message-ttl":5000}`)}
	require.NoError(t, declaration.SetPolicy(t.Context(), n.Conn, other))
	require.Equal(t, 5*time.Second, infoOf(t, n, "b").Settings.TTL)
	applyFile(t, n, "policies: [{name: z, vhost: shop, pattern: ^z, definition: {breaker: true}}]")
	require.Zero(t, infoOf(t, n, "a").Settings.TTL)
	awaitPolicy(t, n, "a", 0, "")

	setPolicy(t, n.Conn, "^a", ttlAndAlternate)
	awaitPolicy(t, n, "a", time.Second, "amq.fanout")
}
