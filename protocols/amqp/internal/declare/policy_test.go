package declare_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/client/definitions"
	"github.com/ferrymq/ferrymq/internal/rabbit/declaration"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
	"github.com/ferrymq/ferrymq/transport/access"
)

func policyFor(pattern, definition string) access.Policy {
	return access.Policy{Vhost: "/", Name: "p", Pattern: pattern, Definition: []byte(definition)}
}

func setPolicy(t *testing.T, conn *client.Conn, pattern, definition string) {
	t.Helper()
	require.NoError(t, declaration.SetPolicy(t.Context(), conn, policyFor(pattern, definition)))
}

func infoOf(t *testing.T, n *amqptest.Node, native string) client.QueueInfo {
	t.Helper()
	info, err := n.Conn.Queue(t.Context(), native)
	require.NoError(t, err)
	return info
}

// login adds a user, and returns its clients.
func login(t *testing.T, n *amqptest.Node, u *access.User) (policyClient, *client.Conn) {
	token := n.AddUser(u)
	ch := amqptest.Channel(t, n.DialAs(u.Name, token, ""))
	require.NoError(t, ch.Confirm(false))
	return policyClient{ch, t}, n.Connect(client.WithCredentials(n.Credentials(token)))
}

func (c policyClient) sendAndReject(queue string) {
	c.t.Helper()
	c.send("", queue, queue)
	require.NoError(c.t, c.expect(queue, queue).Reject(false))
}

func TestAPolicyCoversEarlierAndLaterDeclarations(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	applyFile(t, n, "shards: [{name: shop, replicas: 1, names: ['"+vhost.Name("/shop").Prefix()+">']}]")
	for _, host := range []string{"/", "/shop", strings.Repeat("a.b", 40)} {
		c := newPolicyClient(t, n, host)
		run(t, c.Channel, queue("failed!", durable), bind("amq.fanout", "failed!", ""),
			queue("jobs old", durable), queue("jobs.mine", exclusive), exchange("jobs.old", "direct", durable))
		c.send("jobs.old", "", "lost")
		file := fmt.Sprintf(`policies: [{name: keep, vhost: %q, pattern: ^jobs, definition:
			{dead-letter-exchange: "", dead-letter-routing-key: "failed!", alternate-exchange: amq.fanout}}]`, host)
		assert.Len(t, applyFile(t, n, file), 4)
		run(t, c.Channel, queue("jobs old", durable), queue("jobs new", durable), exchange("jobs.old", "direct", durable), exchange("jobs.new", "direct", durable))
		for _, name := range []string{"jobs old", "jobs.mine", "jobs new"} {
			c.sendAndReject(name)
			c.expect("failed!", name)
		}
		for _, name := range []string{"jobs.old", "jobs.new"} {
			c.send(name, "", name)
			c.expect("failed!", name)
		}
		assert.Empty(t, applyFile(t, n, file))
	}
}

func TestAnExchangeLosesOnlyTheAlternateOfItsPolicy(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	run(t, n.Channel(), exchange("x", "direct", durable), exchange("x.own", "direct", durable, "alternate-exchange", "amq.fanout"))
	// An import by 0.3.0 has left the alternate of a policy that is not stored.
	applyFile(t, n, `exchanges: [{name: old, type: direct, alternate: amq.fanout, labels: {amqp.declaration: '{"type":"direct"}'}}]`)
	plain := exported(t, n)
	const definition = `{"alternate-exchange":"amq.fanout"}`
	for way, end := range map[string]func(){
		"deleted":       func() { require.NoError(t, declaration.DeletePolicy(t.Context(), n.Conn, policyFor("", ""))) },
		"other pattern": func() { setPolicy(t, n.Conn, "^y", definition) },
		"other keys":    func() { setPolicy(t, n.Conn, "", `{"max-length":5}`) },
		"by a file":     func() { applyFile(t, n, "policies: [{name: p, pattern: ^y, definition: "+definition+"}]\n"+plain) },
	} {
		setPolicy(t, n.Conn, "^x", definition)
		require.NotContains(t, exported(t, n), plain)
		end()
		assert.Contains(t, exported(t, n), plain, way)
	}
}

func TestAChangedPolicyChangesOnlyItsOwnSettings(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	run(t, n.Channel(), queue("q", durable, "x-queue-type", "quorum", "x-max-length", 5))
	require.NoError(t, n.Conn.ChangeQueue(t.Context(), "q", client.QueueChange{Settings: client.QueueSettings{TTL: time.Hour}}))
	applyFile(t, n, "queues: [{name: native}]")
	before := exported(t, n)

	setPolicy(t, n.Conn, "", `{"max-length":2,"max-length-bytes":9,"expires":900000,"overflow":"reject-publish","delivery-limit":-1,
		"dead-letter-exchange":"x","dead-letter-routing-key":"k","dead-letter-strategy":"at-least-once"}`)
	q := infoOf(t, n, "q")
	assert.EqualValues(t, 2, q.Rules.MaxReady.Max)
	assert.Equal(t, client.FailureLimitUnlimited, q.Settings.FailureLimit)
	assert.Contains(t, exported(t, n), vhost.AtLeastOnce)

	setPolicy(t, n.Conn, "", `{"max-length":7,"dead-letter-exchange":"y"}`)
	q = infoOf(t, n, "q")
	assert.EqualValues(t, 5, q.Rules.MaxReady.Max)
	assert.Equal(t, &client.DeadLetterRoute{Exchange: "y"}, q.Options().DeadLetterRoute)
	assert.Zero(t, infoOf(t, n, "native").Rules)

	_, err := n.Conn.ChangeExtras(t.Context(), func(_ *access.Document, x *access.Extras) error { x.Policies = nil; return nil })
	require.NoError(t, err) // as after a deletion that was interrupted
	require.ErrorIs(t, declaration.DeletePolicy(t.Context(), n.Conn, policyFor("", "")), client.ErrNotFound)
	assert.Equal(t, before, exported(t, n))
}

func TestADeclarationGetsAPolicyThatIsSetMeanwhile(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	setPolicy(t, n.Conn, "", `{"message-ttl":5000}`)
	current, err := n.Conn.Extras(t.Context())
	require.NoError(t, err)
	next := new(access.Extras)
	d := declaration.Declarer{Conn: n.Conn, Policies: func() (x *access.Extras) { x, next = next, &current; return x }}
	_, _, err = d.Queue(t.Context(), declaration.NewResource(declaration.KindQueue, "/", "q"), declaration.Queue{})
	require.NoError(t, err)
	assert.Equal(t, 5*time.Second, infoOf(t, n, "q").Settings.TTL)
}

func TestAPolicyHasTheRightsOfItsAdministratorAndGivesNoOthers(t *testing.T) {
	t.Parallel()
	n := amqptest.StartSecure(t)
	const definition = `{"dead-letter-exchange":"amq.fanout","dead-letter-routing-key":"k","alternate-exchange":"amq.fanout"}`
	boss, bossConn := login(t, n, &access.User{Name: "boss", Admin: true})
	ann, annConn := login(t, n, owner("ann", "jobs.>", "other"))
	require.ErrorIs(t, declaration.SetPolicy(t.Context(), annConn, policyFor("", definition)), client.ErrDenied)
	setPolicy(t, bossConn, "^jobs", definition)
	run(t, boss.Channel, queue("failed", durable), bind("amq.fanout", "failed", ""))
	run(t, ann.Channel, queue("jobs.a", durable), queue("jobs.a", durable), exchange("jobs.x", "direct", durable),
		queue("jobs.own", durable, "x-dead-letter-exchange", "jobs.x"))
	ann.sendAndReject("jobs.a")
	boss.expect("failed", "jobs.a")
	ann.send("jobs.x", "", "unrouted")
	boss.expect("failed", "unrouted")
	assert.Equal(t, "boss", infoOf(t, n, "jobs.a").DeadLetterOwner)

	labels, err := annConn.QueueLabels(t.Context(), "jobs.a")
	require.NoError(t, err)
	for name, route := range map[string]client.DeadLetterRoute{
		"other": {Exchange: "amq.fanout", Key: new("k")}, "jobs.key": {Exchange: "amq.fanout", Key: new("mine")}, "jobs.to": {Exchange: "amq.topic", Key: new("k")},
	} {
		_, err = annConn.CreateQueueWithOptions(t.Context(), name, client.QueueSettings{}, client.QueueOptions{Labels: labels, DeadLetterRoute: &route})
		assert.ErrorIs(t, err, client.ErrDenied, name)
	}
	_, err = annConn.CreateExchange(t.Context(), "jobs.y", client.Exchange{Labels: labels, Alternate: "amq.topic"})
	assert.ErrorIs(t, err, client.ErrDenied)

	bob, _ := login(t, n, &access.User{Name: "bob", Manage: []string{"jobs.>"}, Consume: []string{"failed"}})
	run(t, bob.Channel, queue("jobs.b", durable))
	amqptest.RequireError(t, queue("jobs.c", durable, "x-message-ttl", 1)(bob.Channel), 403, "lacks the right consume")

	setPolicy(t, n.Conn, "^jobs", definition)
	assert.Equal(t, "admin", infoOf(t, n, "jobs.a").DeadLetterOwner)
	setPolicy(t, n.Conn, "^jobs", `{"dead-letter-exchange":""}`)
	run(t, ann.Channel, queue("jobs.anywhere", durable))
	assert.Equal(t, "ann", infoOf(t, n, "jobs.anywhere").DeadLetterOwner)
	assert.Equal(t, "ann", infoOf(t, n, "jobs.own").DeadLetterOwner)
}

func TestAPolicyOutlivesItsAdministrator(t *testing.T) {
	t.Parallel()
	n := amqptest.StartSecure(t)
	boss, bossConn := login(t, n, &access.User{Name: "boss", Admin: true})
	ann, _ := login(t, n, owner("ann", "jobs.>"))
	bob, _ := login(t, n, owner("bob", "failed", "amq.fanout"))
	setPolicy(t, bossConn, "^jobs", `{"dead-letter-exchange":"amq.fanout","alternate-exchange":"amq.fanout"}`)
	run(t, bob.Channel, queue("failed", durable), bind("amq.fanout", "failed", ""))
	run(t, boss.Channel, queue("jobs.own", durable, dlx, "amq.fanout"))
	run(t, ann.Channel, queue("jobs.old", durable), exchange("jobs.old", "direct", durable))
	n.SetUser(access.User{Name: "boss"})
	run(t, ann.Channel, queue("jobs.new", durable), exchange("jobs.new", "direct", durable))
	for _, name := range []string{"jobs.old", "jobs.new"} {
		require.Equal(t, "admin", infoOf(t, n, name).DeadLetterOwner)
		ann.sendAndReject(name)
		bob.expect("failed", name)
		ann.send(name, "", "unrouted")
		bob.expect("failed", "unrouted")
	}
	assert.Equal(t, "boss", infoOf(t, n, "jobs.own").DeadLetterOwner)
	require.ErrorIs(t, declaration.DeletePolicy(t.Context(), n.Conn, access.Policy{Vhost: "/", Name: "other"}), client.ErrNotFound, "its updates end")
}

func TestOnlyAFileWithPoliciesPrunesThem(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	run(t, n.Channel(), queue("q", durable))
	plain := exported(t, n)
	setPolicy(t, n.Conn, "", `{"message-ttl":5000}`)
	full := exported(t, n)
	queues := full[strings.Index(full, "queues:"):]
	prune := func(text string) []definitions.Change {
		d, err := definitions.Read("f", []byte(text))
		require.NoError(t, err)
		result, err := definitions.Apply(t.Context(), n.Conn, d, definitions.Options{Prune: true})
		require.NoError(t, err)
		return result.Changes
	}
	for _, text := range []string{full, queues, plain} {
		assert.Empty(t, prune(text), text)
	}
	assert.Len(t, prune("policies: []\n"+queues), 2)
	assert.Equal(t, plain, exported(t, n))
	prune(queues)
	assert.Equal(t, 5*time.Second, infoOf(t, n, "q").Settings.TTL, "a cluster without the policy takes the settings of the file")
}

func TestAUserWhoCannotStorePoliciesStillImportsTheirSettings(t *testing.T) {
	t.Parallel()
	n := amqptest.StartSecure(t)
	_, ann := login(t, n, owner("ann", "q"))
	d, err := definitions.Read("f", []byte(`{"queues":[{"vhost":"/","name":"q"}],"policies":[{"name":"p","pattern":"","definition":{"message-ttl":5000}}]}`))
	require.NoError(t, err)
	result, err := definitions.Apply(t.Context(), ann, d, definitions.Options{})
	require.NoError(t, err)
	assert.Contains(t, strings.Join(result.Notes, "\n"), "not stored")
	setPolicy(t, n.Conn, "other", `{"max-length":1}`)
	assert.Equal(t, 5*time.Second, infoOf(t, n, "q").Settings.TTL)
}

func TestAListedVhostGivesNewQueuesItsDefaults(t *testing.T) {
	t.Parallel()
	n := amqptest.StartSecure(t)
	token := n.AddUser(owner("ann", ">"))
	_, err := n.TryDial(amqptest.Login("ann", token, "/4.1.0"))
	require.Error(t, err)
	for version, limit := range map[string]int{"4.1.0": 21, "3.13.7": client.FailureLimitUnlimited} {
		v := vhost.Name("/" + version)
		applyFile(t, n, fmt.Sprintf("vhosts: [{name: %s}]", v))
		ch := amqptest.Channel(t, n.DialAs("ann", token, string(v)))
		run(t, ch, queue("old", durable))
		applyFile(t, n, fmt.Sprintf(`{"rabbit_version":%q,"vhosts":[{"name":%q,"metadata":{"default_queue_type":"quorum"}}]}`, version, v))
		run(t, ch, queue("old", durable), queue("q", durable), queue("q", durable), queue("q", durable, "x-queue-type", "quorum"), queue("", exclusive))
		assert.Equal(t, limit, infoOf(t, n, v.Map("q")).Settings.FailureLimit)
	}
}

func TestAnInvalidPolicyIsRefused(t *testing.T) {
	for want, p := range map[string]access.Policy{
		"pattern: ":                  policyFor("(", "{}"),
		"definition: ":               policyFor("", "[]"),
		`"max-lenght" is not suppor`: policyFor("", `{"max-lenght":1}`),
		"expires: 0 is below 1":      policyFor("", `{"expires":0}`),
	} {
		assert.ErrorContains(t, declaration.CheckPolicy(p), want)
	}
}

func TestAPolicyThatComesAndGoesLeavesTheUpdatesThatKeepDeadLetters(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	run(t, n.Channel(), queue("routed", durable), queue("moved", durable), queue("kept", durable))
	applyFile(t, n, `queues: [{name: routed, expired-to-dlq: true, drop-dead-letters: true, dead-letter-exchange: amq.fanout},
		{name: moved, expired-to-dlq: true, drop-dead-letters: true, dead-letter-to: kept}, {name: kept, expired-to-dlq: true}]`)
	before := exported(t, n)
	setPolicy(t, n.Conn, "", `{"dead-letter-exchange":"x"}`)
	assert.Equal(t, "x", infoOf(t, n, "kept").Rules.DeadLetterRoute.Exchange)
	require.NoError(t, declaration.DeletePolicy(t.Context(), n.Conn, policyFor("", "")))
	assert.Equal(t, before, exported(t, n))
}

func TestAPolicyAcrossShardsAdvisesANarrowerPattern(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	applyFile(t, n, "shards: [{name: far, replicas: 1}]")
	run(t, newPolicyClient(t, n, "/").Channel, exchange("far.x", "fanout", durable), queue("far.q", durable), queue("q", durable))
	const definition = `{"dead-letter-exchange":"far.x"}`
	require.ErrorContains(t, declaration.SetPolicy(t.Context(), n.Conn, policyFor("q", definition)), "narrower pattern")
	setPolicy(t, n.Conn, "^far", definition)
}

func TestALetterWhoseOwnKeyIsInAnotherShardWaits(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	applyFile(t, n, "shards: [{name: far, replicas: 1}]")
	c := newPolicyClient(t, n, "/")
	run(t, c.Channel, queue("far.q", durable), queue("q", durable, dlx, ""), bind("amq.fanout", "q", ""))
	c.send("amq.fanout", "far.q", "letter")
	require.NoError(t, c.expect("q", "letter").Reject(false))
	require.Eventually(t, func() bool {
		why, _ := n.Conn.Explain(t.Context(), "q")
		return strings.Contains(fmt.Sprint(why), "target_missing")
	}, time.Minute, 10*time.Millisecond)
	require.EqualValues(t, 1, infoOf(t, n, "q.dlq").Ready)
	why, err := n.Conn.Explain(t.Context(), "q")
	require.NoError(t, err)
	require.Contains(t, fmt.Sprint(why), `with the key "far.q": it leads to the shard far`)
}
