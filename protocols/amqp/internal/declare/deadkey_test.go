package declare_test

import (
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/rabbit/declaration"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

const deadKey = "x-dead-letter-routing-key"

func routeOf(t *testing.T, n *amqptest.Node, name string) *client.DeadLetterRoute {
	q := infoOf(t, n, name)
	return q.Options().DeadLetterRoute
}

func TestAPolicyGivesItsKeyToADeclaredDeadLetterExchange(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	c := newPolicyClient(t, n, "")
	run(t, c.Channel, exchange("x", "direct", durable), queue("jobs", durable, dlx, "x"), queue("jobs.own", durable, dlx, "x", deadKey, "own"),
		queue("jobs.updated", durable, dlx, "x"))
	for _, key := range []string{"first", "second", "jobs", "jobs.new", "own"} {
		run(t, c.Channel, queue("to."+key, durable), bind("x", "to."+key, key))
	}
	updated := &client.DeadLetterRoute{Exchange: "x", Key: new("updated")}
	require.NoError(t, n.Conn.ChangeQueue(t.Context(), "jobs.updated", client.QueueChange{
		OptionsChange: client.OptionsChange{SetRules: (&client.QueueOptions{DeadLetterRoute: updated}).Rules()}}))
	goesTo := func(name, key string) {
		t.Helper()
		c.sendAndReject(name)
		c.expect("to."+key, name)
		assert.Equal(t, "own", *routeOf(t, n, "jobs.own").Key)
		assert.Equal(t, updated, routeOf(t, n, "jobs.updated"))
	}

	setPolicy(t, n.Conn, "^jobs", `{"dead-letter-routing-key":"first"}`)
	require.Equal(t, new("first"), routeOf(t, n, "jobs").Key)
	run(t, c.Channel, queue("jobs", durable, dlx, "x"), queue("jobs.new", durable, dlx, "x"))
	goesTo("jobs", "first")

	assert.NotEmpty(t, applyFile(t, n, `policies: [{name: p, pattern: ^jobs, definition: {dead-letter-exchange: y, dead-letter-routing-key: second}}]`))
	goesTo("jobs", "second")
	goesTo("jobs.new", "second")
	assert.Empty(t, applyFile(t, n, exported(t, n)))

	require.NoError(t, declaration.DeletePolicy(t.Context(), n.Conn, policyFor("", "")))
	goesTo("jobs", "jobs")
	goesTo("jobs.new", "jobs.new")
}

// Otherwise a program could name the default exchange, wait until the key is removed, and reach every queue.
func TestTheKeyOfAPolicyLendsNoRightsToADeclaredExchange(t *testing.T) {
	t.Parallel()
	n := amqptest.StartSecure(t)
	ann, annConn := login(t, n, owner("ann", "jobs.>"))
	boss, _ := login(t, n, &access.User{Name: "boss", Admin: true})
	run(t, ann.Channel, queue("jobs.a", durable, dlx, ""), queue("jobs.failed", durable))
	run(t, boss.Channel, queue("jobs.boss", durable, dlx, ""))

	setPolicy(t, n.Conn, `^jobs\.(a|boss)`, `{"dead-letter-routing-key":"jobs.failed"}`)
	require.Equal(t, new("jobs.failed"), routeOf(t, n, "jobs.a").Key)
	assert.Equal(t, "ann", infoOf(t, n, "jobs.a").DeadLetterOwner)
	ann.sendAndReject("jobs.a")
	ann.expect("jobs.failed", "jobs.a")

	require.NoError(t, annConn.ChangeQueue(t.Context(), "jobs.boss", client.QueueChange{OptionsChange: client.OptionsChange{
		SetRules:  (&client.QueueOptions{DeadLetterRoute: &client.DeadLetterRoute{Key: new("secret")}}).Rules(),
		SetLabels: map[string]string{vhost.DeclarationLabel: `{"x-dead-letter-exchange":"","` + vhost.PolicyField + `":{"dead-letter-routing-key":"secret"}}`},
	}}))
	assert.Equal(t, "ann", infoOf(t, n, "jobs.boss").DeadLetterOwner, "a label that only claims a policy")

	require.NoError(t, declaration.DeletePolicy(t.Context(), n.Conn, policyFor("", "")))
	assert.Equal(t, &client.DeadLetterRoute{}, routeOf(t, n, "jobs.a"))
	assert.Equal(t, "ann", infoOf(t, n, "jobs.a").DeadLetterOwner)
}

func TestAnIgnoredKeyTakesEffectWithASyncAndNotWithTheUpgrade(t *testing.T) {
	t.Parallel()
	old, n := amqptest.Start(t, "--machine-version", "10"), amqptest.Start(t)
	for _, node := range []*amqptest.Node{old, n} {
		run(t, node.Channel(), queue("jobs", durable, dlx, "x"))
		setPolicy(t, node.Conn, "", `{"dead-letter-routing-key":"k"}`)
	}
	require.Nil(t, routeOf(t, old, "jobs").Key, "the administrator would become the owner")
	rules := infoOf(t, old, "jobs").Rules
	require.NoError(t, n.Conn.ChangeQueue(t.Context(), "jobs", client.QueueChange{
		OptionsChange: client.OptionsChange{SetRules: rules, RemoveRules: api.RuleDeadLetterRoute}}))
	require.Equal(t, exported(t, old), exported(t, n), "as after an upgrade")

	run(t, n.Channel(), queue("jobs", durable, dlx, "x"))
	require.Nil(t, routeOf(t, n, "jobs").Key)
	differences, err := declaration.Differences(t.Context(), n.Conn, "")
	require.NoError(t, err)
	require.Len(t, differences, 1)
	assert.Contains(t, differences[0], "policy sync")

	require.NoError(t, declaration.SyncPolicies(t.Context(), n.Conn, vhost.Default))
	assert.Equal(t, new("k"), routeOf(t, n, "jobs").Key)
	differences, err = declaration.Differences(t.Context(), n.Conn, "")
	require.NoError(t, err)
	assert.Empty(t, differences)
}

// RabbitMQ refuses this too, so no program relies on it.
func TestADeclaredKeyBesideTheExchangeOfAPolicyIsRefused(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	setPolicy(t, n.Conn, "", `{"dead-letter-exchange":"amq.direct"}`)
	amqptest.RequireError(t, queue("q", durable, deadKey, "k")(n.Channel()), 406, deadKey)
}
