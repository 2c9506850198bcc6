package declare_test

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/client/definitions"
	"github.com/ferrymq/ferrymq/internal/rabbit/declaration"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
	"github.com/ferrymq/ferrymq/transport/access"
)

const allSettings = `{"retry":"exponential","retry-base":"2s","retry-max":"1m","retry-factor":3,"failure-limit":30,"breaker":true,` +
	`"dispatch-rate":100,"dispatch-burst":10,"drop-dead-letters":false,"dlq-ttl":"14d"}`

func deleteOperatorPolicy(t *testing.T, n *amqptest.Node) {
	t.Helper()
	require.NoError(t, declaration.DeletePolicy(t.Context(), n.Conn, access.Policy{Vhost: "/", Name: "cap", Operator: true}))
}

func TestAPolicyProtectsPresentAndFutureQueuesUntilItIsDeleted(t *testing.T) {
	t.Parallel()
	n, plain := amqptest.StartSecure(t), amqptest.Start(t)
	ann, _ := login(t, n, owner("ann", ">"))
	declare := func(age string) {
		for _, c := range []policyClient{ann, newPolicyClient(t, plain, "")} {
			run(t, c.Channel, queue(age, durable), queue(age+".quorum", durable, queueType, "quorum"))
		}
	}
	declare("old")
	setOperatorPolicy(t, n, "/", "", allSettings)
	declare("old")
	declare("new")
	run(t, ann.Channel, queue("reply", exclusive))
	for _, name := range []string{"old", "old.quorum", "new", "new.quorum", "reply"} {
		q := infoOf(t, n, name)
		labels, err := declaration.LabelsOf(t.Context(), n.Conn, &q)
		require.NoError(t, err)
		assert.JSONEq(t, allSettings, declaration.EffectiveDefinition(&q, labels).String(), name)
		assert.Len(t, declaration.FromPolicy(&q, labels), 10, name)
	}
	deleteOperatorPolicy(t, n)
	assert.Equal(t, exported(t, plain), exported(t, n))
}

func TestTheFailureLimitOfAPolicyLosesNoMessage(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	c := newPolicyClient(t, n, "")
	run(t, c.Channel, queue("failed", durable), bind("amq.fanout", "failed", ""),
		queue("kept", durable), queue("policy", durable), queue("argument", durable, "x-dead-letter-exchange", "amq.fanout"))
	setPolicy(t, n.Conn, "^policy", `{"dead-letter-exchange":"amq.fanout"}`)
	setOperatorPolicy(t, n, "/", "", `{"failure-limit":1}`)
	for _, name := range []string{"kept", "policy", "argument"} {
		c.send("", name, name)
		require.NoError(t, c.expect(name, name).Nack(false, true))
		if name != "kept" {
			c.expect("failed", name)
		}
	}
	setOperatorPolicy(t, n, "/", "", `{"drop-dead-letters":false}`)
	c.sendAndReject("kept")
	require.Eventually(t, func() bool { return infoOf(t, n, "kept.dlq").Ready == 2 }, amqptest.Patience, 10*time.Millisecond)
	deleteOperatorPolicy(t, n)
	assert.EqualValues(t, 2, infoOf(t, n, "kept.dlq").Ready)
}

func TestUpdatesArgumentsAndLowerLimitsWinOverTheSettingsOfAPolicy(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	run(t, n.Channel(), retryQueue, queue("updated", durable), queue("ordinary", durable),
		queue("low", durable, queueType, "quorum", "x-delivery-limit", 2), queue("high", durable, queueType, "quorum", "x-delivery-limit", 99))
	require.NoError(t, n.Conn.ChangeQueue(t.Context(), "updated", client.QueueChange{Settings: client.QueueSettings{FailureLimit: 50}}))
	setPolicy(t, n.Conn, "^ordinary", `{"failure-limit":4,"dispatch-rate":0,"breaker":false}`)
	before, delayed := exported(t, n), infoOf(t, n, "q").Settings.Retry
	setOperatorPolicy(t, n, "/", "", allSettings)
	for name, limit := range map[string]int{"q": 30, "updated": 50, "ordinary": 4, "low": 3, "high": 30} {
		s := infoOf(t, n, name).Settings
		assert.Equal(t, []any{limit, true, 100}, []any{s.FailureLimit, s.Breaker, s.DispatchRate}, name)
	}
	assert.Equal(t, delayed, infoOf(t, n, "q").Settings.Retry)
	for _, step := range []struct {
		keys  string
		burst int
	}{{`200,"dispatch-burst":10`, 10}, {`200`, 20}, {`300`, 30}, {`300,"dispatch-burst":7`, 7}} {
		setOperatorPolicy(t, n, "/", "", `{"failure-limit":"unlimited","dispatch-rate":`+step.keys+`}`)
		s := infoOf(t, n, "low").Settings
		assert.Equal(t, []any{3, false, step.burst}, []any{s.FailureLimit, s.Breaker, s.DispatchBurst}, step.keys)
	}
	deleteOperatorPolicy(t, n)
	assert.Equal(t, before, exported(t, n))
}

func TestFilesCarryTheSettingsOfAPolicy(t *testing.T) {
	t.Parallel()
	const rabbit = `{"rabbit_version":"4.3.0","queues":[{"vhost":"/","name":"q"}],"policies":[{"vhost":"/","name":"p","pattern":"","definition":` + allSettings + `}]}`
	n, other := amqptest.Start(t), amqptest.Start(t)
	applyFile(t, n, rabbit)
	file := exported(t, n)
	assert.Empty(t, applyFile(t, n, file))
	applyFile(t, other, file)
	assert.Equal(t, file, exported(t, other))
	applyFile(t, other, strings.Replace(file, "      failure-limit: 30", "      failure-limit: 7", 1))
	assert.Equal(t, 7, infoOf(t, other, "q").Settings.FailureLimit)
}

func TestABadSettingOfAPolicyIsRefusedByName(t *testing.T) {
	t.Parallel()
	for keys, want := range map[string]string{
		`"retry":"soon"`: `retry: "soon" is none of`, `"breaker":1`: "breaker: ", `"breaker":null`: "breaker: ",
		`"failure-limit":0`: "failure-limit: ", `"failure-limit":1.5`: "failure-limit: ", `"dispatch-rate":-1`: "dispatch-rate: ",
		`"dlq-ttl":1000`: "dlq-ttl: ", `"dlq-ttl":"` + strings.Repeat("1s", 99) + `"`: "dlq-ttl: the value has more than",
		`"retry-base":"2s"`: "retry-base: it needs retry", `"dispatch-burst":5`: "dispatch-burst: it needs dispatch-rate",
		`"retry":"fixed","retry-base":"1h"`: "retry-base: 1h0m0s is above retry-max", `"lease":"1m"`: `"lease" is not supported`,
		`"dedup-window":"10m"`: "dedup-window: it needs dedup-capacity", `"dedup-capacity":0`: "both or neither", `"fair":"yes"`: "fair: ",
		`"unique":false,"unique-replace":true`: "unique-replace: it needs unique",
	} {
		assert.ErrorContains(t, declaration.CheckPolicy(policyFor("", "{"+keys+"}")), want)
	}
}

func TestAMessageAtTheFailureLimitOfAPolicyWaitsForARoute(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{"classic", "quorum"} {
		n := amqptest.Start(t)
		c := newPolicyClient(t, n, "")
		run(t, c.Channel, queue("q", durable, queueType, kind, "x-dead-letter-exchange", "amq.fanout"))
		setOperatorPolicy(t, n, "/", "", `{"failure-limit":1}`)
		c.send("", "q", "nacked")
		require.NoError(t, c.expect("q", "nacked").Nack(false, true))
		c.sendAndReject("q") // it is dropped, as in RabbitMQ
		require.Eventually(t, func() bool { q := infoOf(t, n, "q.dlq"); return q.Published == 2 && q.Acked > 0 }, amqptest.Patience, 10*time.Millisecond)
		require.EqualValues(t, 1, infoOf(t, n, "q.dlq").Ready, kind)
		effects, err := declaration.Preview(t.Context(), n.Conn, access.Policy{Vhost: "/"}, func(x *access.Extras) { x.Policies = nil })
		require.NoError(t, err)
		require.Equal(t, kind == "quorum", len(effects.Losses) > 0, "only a quorum queue drops it without the policy: %v", effects.Losses)
		run(t, c.Channel, queue("failed", durable), bind("amq.fanout", "failed", ""))
		c.expect("failed", "nacked")
	}
}

func TestARejectedMessageThatAPolicyKeepsWaitsForARoute(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	c := newPolicyClient(t, n, "")
	run(t, c.Channel, queue("q", durable))
	setOperatorPolicy(t, n, "/", "", `{"drop-dead-letters":false}`)
	setPolicy(t, n.Conn, "^q", `{"dead-letter-exchange":"amq.direct"}`)
	run(t, c.Channel, queue("failed", durable), bind("amq.direct", "failed", "routed"), bind("amq.fanout", "q", ""))
	c.sendAndReject("q")
	c.send("amq.fanout", "routed", "later")
	require.NoError(t, c.expect("q", "later").Reject(false))
	c.expect("failed", "later") // so the forwarder has seen the first letter
	require.EqualValues(t, 1, infoOf(t, n, "q.dlq").Ready)
	effects, err := declaration.Preview(t.Context(), n.Conn, access.Policy{Vhost: "/"}, func(x *access.Extras) {
		declaration.RemovePolicy(x, access.Policy{Vhost: "/", Name: "cap", Operator: true})
	})
	require.NoError(t, err)
	require.Contains(t, effects.Losses, `queue "q": drop_dead_letters: it has 1 dead letter, and those that wait for a route can be deleted permanently`)
	run(t, c.Channel, bind("amq.direct", "failed", "q"))
	require.Eventually(t, func() bool { return infoOf(t, n, "failed").Ready == 1 }, amqptest.Patience, 10*time.Millisecond)
}

func TestAFileWarnsIfAReplacedPolicyStopsKeepingMessages(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	run(t, n.Channel(), queue("kept", durable), queue("routed", durable))
	const (
		kept   = `{name: a, pattern: kept, definition: {drop-dead-letters: false}}`
		routed = `{name: b, pattern: routed, definition: {dead-letter-exchange: amq.fanout}}`
	)
	applyFile(t, n, "policies: ["+kept+", "+routed+"]")
	for file, want := range map[string]string{
		`policies: [{name: a, pattern: kept, definition: {breaker: true}}]`:                           `1 queue, such as "kept", will delete the rejected`,
		`policies: [{name: b, pattern: routed}]`:                                                      `1 queue, such as "routed", will have no dead-letter exchange`,
		`policies: [{name: b, pattern: routed, definition: {drop-dead-letters: false}}]`:              `^$`,
		`policies: [{name: a, pattern: kept, definition: {drop-dead-letters: false, breaker: true}}]`: `^$`,
		`{policies: [{name: a, pattern: kept}], queues: [{name: kept, dead-letter-to: routed}]}`:      `^$`,
	} {
		d, err := definitions.Read("f", []byte(file))
		require.NoError(t, err)
		result, err := definitions.Apply(t.Context(), n.Conn, d, definitions.Options{DryRun: true})
		require.NoError(t, err)
		assert.Regexp(t, want, strings.Join(result.Losses, "\n"), file)
		assert.Subset(t, result.Notes, result.Losses)
	}
}

func TestAFileWarnsOfThePolicyThatItDisplaces(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	run(t, n.Channel(), queue("q", durable))
	const keep, protect = `{name: keep, pattern: q, definition: {max-length: 9}}`, `{name: protect, pattern: q, definition: {retry: fixed}`
	applyFile(t, n, "policies: ["+keep+"]")
	for policies, want := range map[string]string{
		protect + ", priority: 1}": `protect.*"q", will lose the policy "keep"`,
		protect + "}":              `protect.*"q", will have the policy "keep" instead`,
		keep:                       `^$`,
		protect + ", priority: 1}, {name: keep, pattern: other, definition: {max-length: 9}}": `^$`,
	} {
		d, err := definitions.Read("f", []byte("policies: ["+policies+"]"))
		require.NoError(t, err)
		result, err := definitions.Apply(t.Context(), n.Conn, d, definitions.Options{DryRun: true})
		require.NoError(t, err)
		assert.Regexp(t, want, strings.Join(result.Notes, "\n"), policies)
	}
}
