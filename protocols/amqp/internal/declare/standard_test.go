package declare_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/client/definitions"
	"github.com/ferrymq/ferrymq/internal/rabbit/declaration"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

const toAE = `{"alternate-exchange":"ae"}`

func notesOf(t *testing.T, n *amqptest.Node, text string) string {
	t.Helper()
	d, err := definitions.Read("definitions", []byte(text))
	require.NoError(t, err)
	result, err := definitions.Apply(t.Context(), n.Conn, d, definitions.Options{})
	require.NoError(t, err)
	return strings.Join(result.Notes, "\n")
}

func alternateOf(t *testing.T, n *amqptest.Node, native string) string {
	t.Helper()
	e, err := n.Conn.Exchange(t.Context(), native)
	require.NoError(t, err)
	return e.Alternate
}

func differencesOf(t *testing.T, n *amqptest.Node) string {
	t.Helper()
	all, err := declaration.Differences(t.Context(), n.Conn, "")
	require.NoError(t, err)
	return strings.Join(all, "\n")
}

func TestAPolicyGivesStandardExchangesItsAlternate(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	applyFile(t, n, "shards: [{name: shop, replicas: 1, names: ['"+vhost.Name("/shop").Prefix()+">']}]")
	for _, v := range []vhost.Name{"/", "/shop", vhost.Name(strings.Repeat("a.b", 40))} {
		c, p := newPolicyClient(t, n, string(v)), policyFor(`^(?!amq\.gen).*`, toAE)
		p.Vhost = string(v)
		require.NoError(t, declaration.SetPolicy(t.Context(), n.Conn, p))
		run(t, c.Channel, exchange("ae", "fanout", durable), queue("unrouted", durable), bind("ae", "unrouted", ""), queue("q", durable),
			exchange("amq.topic", "topic", durable), bind("amq.topic", "q", "k"))
		c.send("amq.topic", "k", "routed")
		c.expect("q", "routed")
		run(t, c.Channel, unbind("amq.topic", "q", "k"))
		for _, name := range api.StandardExchanges() {
			c.send(name, "k", name)
			c.expect("unrouted", name)
		}
		assert.Empty(t, differencesOf(t, n))

		p.Pattern = "topic$"
		require.NoError(t, declaration.SetPolicy(t.Context(), n.Conn, p))
		assert.Equal(t, v.Map("ae"), alternateOf(t, n, v.Map("amq.topic")))
		assert.Empty(t, alternateOf(t, n, v.Map("amq.direct")))
		require.NoError(t, declaration.DeletePolicy(t.Context(), n.Conn, p))
		assert.Empty(t, alternateOf(t, n, v.Map("amq.topic")))
	}
}

func TestAFileGivesAndPrunesTheAlternatesOfStandardExchanges(t *testing.T) {
	t.Parallel()
	n, copied := amqptest.Start(t), amqptest.Start(t)
	const file = `{exchanges: [{name: vhost.shop.amq.topic, type: topic}, {name: vhost.shop.ae, type: fanout}],
		policies: [{name: p, vhost: shop, pattern: ., definition: {alternate-exchange: ae}}]}`
	applyFile(t, n, file)
	assert.Empty(t, applyFile(t, n, file))
	export := exported(t, n)
	assert.NotContains(t, export, "amq.")
	assert.Empty(t, applyFile(t, n, export))
	applyFile(t, copied, export)
	for _, node := range []*amqptest.Node{n, copied} {
		assert.Equal(t, "vhost.shop.ae", alternateOf(t, node, "vhost.shop.amq.topic"))
		assert.Equal(t, "vhost.shop.ae", alternateOf(t, node, "vhost.shop.amq.direct"))
	}

	_, err := n.Conn.CreateShard(t.Context(), "far", client.ShardSettings{Replicas: 1, Names: []string{"vhost.shop.amq.direct"}})
	require.ErrorIs(t, err, client.ErrInUse, "it would lose its alternate")

	d, err := definitions.Read("definitions", []byte("{queues: [], policies: []}"))
	require.NoError(t, err)
	_, err = definitions.Apply(t.Context(), n.Conn, d, definitions.Options{Prune: true})
	require.NoError(t, err)
	for e, err := range n.Conn.Exchanges(t.Context(), vhost.Root) {
		assert.Fail(t, "an exchange is left", "%s %v", e.Name, err)
	}
}

func TestStandardExchangesInAnotherShardThanTheAlternateAreSkippedByName(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	setPolicy(t, n.Conn, "topic$", `{"alternate-exchange":"former"}`)
	const file = `{exchanges: [{name: ae, type: fanout, durability: memory}],
		policies: [{name: p, pattern: topic$, definition: {alternate-exchange: ae}}]}`
	const warning = "amq.topic do not go to the policy's alternate-exchange, because it is in another shard"
	assert.Contains(t, notesOf(t, n, file), warning)
	assert.Empty(t, alternateOf(t, n, "amq.topic"))
	assert.Empty(t, applyFile(t, n, file))

	setPolicy(t, n.Conn, ".*", toAE)
	skipped, err := declaration.SkippedAlternates(t.Context(), n.Conn, vhost.Default)
	require.NoError(t, err)
	require.Len(t, skipped, 1)
	assert.Contains(t, skipped[0], warning)
	assert.Equal(t, skipped[0], differencesOf(t, n))
}

func TestAStandardExchangeGetsItsAlternateWithASyncAndNotWithTheUpgrade(t *testing.T) {
	t.Parallel()
	old, n := amqptest.Start(t, "--machine-version", "10"), amqptest.Start(t)
	setPolicy(t, old.Conn, ".*", toAE)
	assert.Empty(t, alternateOf(t, old, "amq.topic"))
	assert.Contains(t, differencesOf(t, old), "needs machine version 11")

	stored := access.Extras{Policies: []access.Policy{policyFor(".*", toAE)}}
	_, err := n.Conn.ChangeExtras(t.Context(), func(_ *access.Document, x *access.Extras) error { x.SetPolicy(stored.Policies[0]); return nil })
	require.NoError(t, err)
	rest, err := declaration.Unfinished{Changes: []api.PolicyChange{{Next: stored.Encode()}}, Check: func() error { return nil }}.Finish(t.Context(), n.Conn)
	require.NoError(t, err)
	assert.Zero(t, rest, "the cluster stays healthy")
	assert.Empty(t, alternateOf(t, n, "amq.topic"))
	assert.Contains(t, differencesOf(t, n), "have not reached 5 exchanges")

	require.NoError(t, declaration.SyncPolicies(t.Context(), n.Conn, vhost.Default))
	assert.Equal(t, "ae", alternateOf(t, n, "amq.topic"))
	assert.Empty(t, differencesOf(t, n))
}

func TestOnlyAPolicyChangesTheAlternateOfAStandardExchange(t *testing.T) {
	t.Parallel()
	n := amqptest.StartSecure(t)
	_, ann := login(t, n, owner("ann", ">"))
	setPolicy(t, n.Conn, "topic$", toAE)
	for alternate, want := range map[string]client.Creation{"": client.Existed, "mine": client.ExistedWithOtherSettings, "amq.topic": client.ExistedWithOtherSettings} {
		found, err := ann.CreateExchange(t.Context(), "amq.topic", client.Exchange{Type: client.ExchangeTopic, Alternate: alternate})
		require.NoError(t, err)
		assert.Equal(t, want, found, alternate)
	}
	assert.Equal(t, "ae", alternateOf(t, n, "amq.topic"))
}
