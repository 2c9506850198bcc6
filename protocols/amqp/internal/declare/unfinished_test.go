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
	"github.com/ferrymq/ferrymq/internal/rabbit/declaration"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
	"github.com/ferrymq/ferrymq/transport/access"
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
	setPolicy(t, n.Conn, "^a", ttlAndAlternate)
	info, err := n.Conn.Cluster(t.Context())
	require.NoError(t, err)
	leader := slices.IndexFunc(nodes, func(n *amqptest.Node) bool { return n.Config.Node == info.Groups[0].Leader })
	moved := policyFor("^a", ttlAndAlternate)
	moved.Vhost = "shop"
	interrupt(t, n, moved)
	nodes[leader].Stop()

	n = nodes[(leader+1)%len(nodes)]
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
	awaitPolicy(t, n, "z", time.Second, "amq.fanout")
	awaitPolicy(t, n, "a", 0, "amq.fanout")
}

// finish runs the leader's pass. At machine version 6 the node itself does not.
func finish(t *testing.T, n *amqptest.Node, changed ...access.Policy) {
	t.Helper()
	refused, err := declaration.Unfinished{Vhost: "/", Changed: changed, Check: func() error { return nil }}.Finish(t.Context(), n.Conn)
	require.NoError(t, err)
	require.NoError(t, refused)
}

func TestFinishingTheChangeOfAnOldClientRemovesNoAlternate(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t, "--machine-version", "6")
	run(t, n.Channel(), queue("a", durable), exchange("a", "direct", durable))
	setPolicy(t, n.Conn, "^a", ttlAndAlternate)
	interrupt(t, n)
	f := declaration.Unfinished{Vhost: "/", Changed: []access.Policy{policyFor("^a", ttlAndAlternate)}, AllOwn: true, Check: func() error { return nil }}
	_, err := f.Finish(t.Context(), n.Conn)
	require.NoError(t, err)
	awaitPolicy(t, n, "a", 0, "amq.fanout")
}

func TestDifferencesOutsideOfAChangeAreOnlyReported(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t, "--machine-version", "6")
	for _, name := range []string{"a", "b"} {
		run(t, n.Channel(), queue(name, durable), exchange(name, "direct", durable))
	}
	older, changed := policyFor("^a", ttlAndAlternate), policyFor("^b", ttlAndAlternate)
	older.Name = "older"
	interrupt(t, n, older, changed)
	finish(t, n, changed)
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
	finish(t, n, higher)
	awaitPolicy(t, n, "a", 0, "")
}

func TestFinishingAChangeEndsOnlyEarlierExceptionsFromAnOperatorPolicy(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t, "--machine-version", "6")
	run(t, n.Channel(), queue("q", durable))
	p := policyFor("", `{"message-ttl":1000}`)
	p.Operator = true
	require.NoError(t, declaration.SetPolicy(t.Context(), n.Conn, p))
	require.NoError(t, n.Conn.ChangeQueue(t.Context(), "q", client.QueueChange{Settings: client.QueueSettings{TTL: time.Hour}}))
	finish(t, n, p)
	assert.Equal(t, time.Hour, infoOf(t, n, "q").Settings.TTL)

	p.Definition = []byte(`{"message-ttl":1000,"max-length":5}`)
	interrupt(t, n, p)
	finish(t, n, p)
	assert.Equal(t, time.Second, infoOf(t, n, "q").Settings.TTL)
}
