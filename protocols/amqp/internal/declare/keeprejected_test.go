package declare_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/client/definitions"
	"github.com/ferrymq/ferrymq/internal/rabbit/declaration"
	"github.com/ferrymq/ferrymq/internal/rabbit/policy"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

const keepAll, keepRejected = `{"drop-dead-letters":false}`, `{"keep-rejected":true}`

// awaitLetters waits until a queue has had so many dead letters, and has kept so many of them.
func awaitLetters(t *testing.T, n *amqptest.Node, queue string, had, kept uint64) {
	t.Helper()
	require.EventuallyWithT(t, func(c *assert.CollectT) {
		q := infoOf(t, n, queue+".dlq")
		assert.Equal(c, []uint64{had, kept}, []uint64{q.Published, q.Ready})
	}, amqptest.Patience, 10*time.Millisecond, queue)
}

func TestTheAdvisedPolicyKeepsABoundedQueueBounded(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	c := newPolicyClient(t, n, "")
	setOperatorPolicy(t, n, "/", "", policy.Protection.String())
	run(t, c.Channel, queue("failed", durable), bind("amq.direct", "failed", "routed"),
		queue("plain", durable, "x-max-length", 1), queue("expiring", durable, "x-message-ttl", 1),
		queue("routed", durable, "x-max-length", 1, "x-dead-letter-exchange", "amq.direct"),
		queue("unrouted", durable, "x-max-length", 1, "x-dead-letter-exchange", "amq.direct"))
	c.send("", "expiring", "old")
	for _, name := range []string{"plain", "routed", "unrouted"} {
		c.send("", name, "overflow")
		c.send("", name, "rejected")
		require.NoError(t, c.expect(name, "rejected").Reject(false))
	}
	awaitLetters(t, n, "plain", 1, 1)
	awaitLetters(t, n, "unrouted", 2, 1)
	c.expect("failed", "overflow")
	c.expect("failed", "rejected")
	run(t, c.Channel, bind("amq.direct", "failed", "unrouted"))
	c.expect("failed", "rejected")
	require.Eventually(t, func() bool { return infoOf(t, n, "expiring").Ready == 0 }, amqptest.Patience, 10*time.Millisecond)
	awaitLetters(t, n, "expiring", 0, 0)
}

func TestTheChangeToKeepRejectedDeletesNoDeadLetter(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	c := newPolicyClient(t, n, "")
	setPolicy(t, n.Conn, "", keepAll)
	run(t, c.Channel, queue("plain", durable, "x-max-length", 0), queue("failed", durable), bind("amq.direct", "failed", "routed"),
		queue("q", durable, queueType, "quorum", "x-delivery-limit", 0, "x-dead-letter-exchange", "amq.direct"), bind("amq.fanout", "q", ""))
	c.send("", "plain", "overflow")
	c.sendAndReject("q")
	c.send("", "q", "nacked")
	require.NoError(t, c.expect("q", "nacked").Nack(false, true))
	awaitLetters(t, n, "q", 2, 2)
	lossesOf := func(definition string) []string {
		effects, err := declaration.Preview(t.Context(), n.Conn, access.Policy{Vhost: "/"}, func(x *access.Extras) { x.SetPolicy(policyFor("", definition)) })
		require.NoError(t, err)
		return effects.Losses
	}
	assert.Empty(t, lossesOf(keepRejected))
	setPolicy(t, n.Conn, "", keepRejected)

	run(t, c.Channel, bind("amq.direct", "failed", "other")) // a new binding makes the forwarder judge all letters again
	c.send("amq.fanout", "routed", "later")
	require.NoError(t, c.expect("q", "later").Reject(false))
	c.expect("failed", "later")
	awaitLetters(t, n, "q", 3, 2)
	c.send("", "plain", "deleted")
	awaitLetters(t, n, "plain", 1, 1)
	assert.Contains(t, lossesOf(`{}`), `queue "q": keep_rejected: it has 2 dead letters, and those that wait for a route can be deleted permanently`)
	run(t, c.Channel, bind("amq.direct", "failed", "q"))
	require.Eventually(t, func() bool { return infoOf(t, n, "failed").Ready == 2 }, amqptest.Patience, 10*time.Millisecond)
}

func TestAGroupWaitsForARouteWithItsRejectedMessage(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	c := newPolicyClient(t, n, "")
	applyFile(t, n, `queues: [{name: q, keep-rejected: true, group-failure: dlq-group, dead-letter-exchange: amq.direct}]`)
	run(t, c.Channel, queue("failed", durable), bind("amq.direct", "failed", "routed"), bind("amq.fanout", "q", ""))
	for _, body := range []string{"head", "follower"} {
		_, err := n.Conn.Publish(t.Context(), "q", client.Message{GroupKey: "g", Body: []byte(body)})
		require.NoError(t, err)
	}
	require.NoError(t, c.expect("q", "head").Reject(false))
	awaitLetters(t, n, "q", 2, 2)
	c.send("amq.fanout", "routed", "later")
	require.NoError(t, c.expect("q", "later").Reject(false))
	c.expect("failed", "later") // so the forwarder has seen the group
	awaitLetters(t, n, "q", 3, 2)
}

func TestAPolicyThatDefeatsALimitIsReported(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	run(t, n.Channel(), queue("bytes", durable, "x-max-length-bytes", 9), queue("length", durable, "x-max-length", 9), queue("unlimited", durable),
		queue("refusing", durable, "x-max-length", 9, "x-overflow", "reject-publish"),
		queue("routed", durable, "x-max-length", 9, "x-dead-letter-exchange", "amq.direct"))
	explained := func() (names []string) {
		for _, name := range []string{"bytes", "length", "length.dlq", "unlimited", "refusing", "routed"} {
			e, err := n.Conn.Explain(t.Context(), name)
			require.NoError(t, err)
			if slices.ContainsFunc(e.Reasons, func(r client.Reasoned) bool { return r.Kind == api.ExplainKeepsOverflow }) {
				names = append(names, name)
			}
		}
		return names
	}
	const want = `2 queues, such as "bytes", ` + policy.OverflowWarning
	d, err := definitions.Read("f", []byte(`policies: [{name: p, pattern: ., definition: `+keepAll+`}]`))
	require.NoError(t, err)
	result, err := definitions.Apply(t.Context(), n.Conn, d, definitions.Options{})
	require.NoError(t, err)
	assert.Contains(t, strings.Join(result.Notes, "\n"), want)
	assert.Empty(t, result.Losses)
	warnings, err := declaration.Unbounded(t.Context(), n.Conn, "/")
	require.NoError(t, err)
	assert.Equal(t, []string{want}, warnings)
	assert.Equal(t, []string{"bytes", "length", "length.dlq"}, explained())

	applyFile(t, n, `policies: [{name: p, pattern: ., definition: `+keepRejected+`}]`)
	assert.Empty(t, explained())
}

func TestAnExportOfAnOlderClientLeavesKeepRejectedAsItIs(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	setPolicy(t, n.Conn, "", keepRejected)
	run(t, n.Channel(), queue("q", durable))
	const line = "\n    keep-rejected: true"
	file := exported(t, n)
	require.Contains(t, file, line)
	older := strings.Replace(file, line, "", 1)
	assert.Empty(t, applyFile(t, n, older))

	applyFile(t, n, strings.Replace(file, line, "\n    keep-rejected: false", 1))
	applyFile(t, n, older)
	assert.False(t, infoOf(t, n, "q").Rules.KeepRejected)
}
