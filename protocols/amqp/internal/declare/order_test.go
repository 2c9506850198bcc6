package declare_test

import (
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/client/definitions"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	singleActive = "x-single-active-consumer"
	backoff      = `{"retry":"fixed","retry-base":"200ms"}`
)

// waitingQueues returns the names of the queues that have the setting wait-for-retry.
func waitingQueues(t *testing.T, n *amqptest.Node) (names []string) {
	t.Helper()
	for q, err := range n.Conn.Queues(t.Context(), "") {
		require.NoError(t, err)
		if q.Rules.WaitForRetry {
			names = append(names, q.Name)
		}
	}
	return names
}

func TestBackoffOfAPolicyKeepsTheOrderOfASingleActiveConsumer(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	c := newPolicyClient(t, n, "")
	setPolicy(t, n.Conn, "", backoff)
	run(t, c.Channel, queue("q", durable, singleActive, true))
	c.send("", "q", "first", "second")
	require.NoError(t, c.Qos(1, 0, false))
	deliveries, err := c.Consume("q", "", false, false, false, false, nil)
	require.NoError(t, err)
	require.NoError(t, amqptest.Receive(t, deliveries).Nack(false, true))
	for _, want := range []string{"first", "second"} {
		d := amqptest.Receive(t, deliveries)
		require.Equal(t, want, string(d.Body))
		require.NoError(t, d.Ack(false))
	}
}

func TestOnlyExclusiveQueuesWithTheBackoffOfAPolicyWaitForRetries(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	ch := n.Channel()
	require.NoError(t, n.Conn.CreateQueue(t.Context(), "native", client.QueueSettings{Exclusive: true}))
	run(t, ch, queue("old", durable, singleActive, true), queue("shared", durable), queue("updated", durable),
		queue("delayed", durable, singleActive, true, queueType, "quorum", "x-delayed-retry-type", "all", "x-delayed-retry-min", 1000))
	require.NoError(t, n.Conn.ChangeQueue(t.Context(), "updated", client.QueueChange{Settings: client.QueueSettings{Exclusive: true}}))
	before := exported(t, n)
	for _, keys := range []string{`{"failure-limit":3}`, `{"retry":"immediate"}`} {
		setOperatorPolicy(t, n, "/", "", keys)
		assert.Empty(t, waitingQueues(t, n), keys)
	}
	setOperatorPolicy(t, n, "/", "", backoff)
	assert.Equal(t, []string{"old", "updated"}, waitingQueues(t, n))
	deleteOperatorPolicy(t, n)
	assert.Equal(t, before, exported(t, n))

	setPolicy(t, n.Conn, "", backoff)
	run(t, ch, queue("old", durable, singleActive, true), queue("new", durable, singleActive, true, queueType, "quorum"))
	require.NoError(t, n.Conn.ChangeQueue(t.Context(), "old", client.QueueChange{OptionsChange: client.OptionsChange{RemoveRules: api.RuleWaitForRetry}}))
	setPolicy(t, n.Conn, "", `{"retry":"linear"}`)
	assert.Equal(t, []string{"new", "updated"}, waitingQueues(t, n), "an update of the queue stays")

	file, other := exported(t, n), amqptest.Start(t)
	assert.Empty(t, applyFile(t, n, file))
	applyFile(t, other, file)
	assert.Equal(t, file, exported(t, other))
	withoutPolicies, _, _ := strings.Cut(file[strings.Index(file, "\nqueues:"):], "\npolicies:")
	assert.Empty(t, applyFile(t, n, withoutPolicies))
}

func TestACopyOfAQueueOfVersion5WaitsForRetriesOnceItsPolicyIsSetAgain(t *testing.T) {
	t.Parallel()
	file, err := os.ReadFile("testdata/order-5.yaml")
	require.NoError(t, err)
	old, err := definitions.Read("f", file)
	require.NoError(t, err)
	restored, n := upgraded(t, "order-5.backup"), amqptest.Start(t)
	assert.Equal(t, []string{"a", "b"}, waitingQueues(t, restored))

	setPolicy(t, n.Conn, "", backoff)
	_, err = n.Conn.CreateQueueWithOptions(t.Context(), "a", old.Queues[0].Settings, old.Queues[0].Options)
	require.NoError(t, err)
	run(t, n.Channel(), queue("a", durable, singleActive, true))
	assert.Empty(t, waitingQueues(t, n))
	setPolicy(t, n.Conn, "", backoff)
	assert.Equal(t, []string{"a"}, waitingQueues(t, n))
	labels, err := n.Conn.QueueLabels(t.Context(), "a")
	require.NoError(t, err)
	raised, err := restored.Conn.QueueLabels(t.Context(), "a")
	require.NoError(t, err)
	assert.Contains(t, raised[vhost.DeclarationLabel], vhost.WaitsField)
	assert.Equal(t, raised, labels, "the state machine writes this label when its version is raised")
	applyFile(t, n, string(file))
	assert.Equal(t, []string{"a", "b"}, waitingQueues(t, n))
}

func TestAnExportOfAnOlderClientLeavesWaitForRetryAsItIs(t *testing.T) {
	t.Parallel()
	n, other := amqptest.Start(t), amqptest.Start(t)
	setPolicy(t, n.Conn, "", backoff)
	run(t, n.Channel(), queue("q", durable, singleActive, true))
	file := exported(t, n)
	older := strings.Replace(file, "    wait-for-retry: true\n", "", 1)
	require.NotEqual(t, file, older)
	assert.Empty(t, applyFile(t, n, older))
	applyFile(t, other, older)
	assert.Equal(t, file, exported(t, other))

	applyFile(t, n, strings.Replace(file, "wait-for-retry: true", "wait-for-retry: false", 1))
	applyFile(t, n, older)
	assert.Empty(t, waitingQueues(t, n))
}

func TestAFileOfRabbitMQKeepsTheOrderOfASingleActiveConsumer(t *testing.T) {
	t.Parallel()
	const file = `{"rabbit_version":"4.3.0","queues":[{"vhost":"/","name":"q","arguments":{"` + singleActive + `":true}}],` +
		`"policies":[{"vhost":"/","name":"p","pattern":"","definition":` + backoff + `}]}`
	n := amqptest.Start(t)
	applyFile(t, n, file)
	assert.Equal(t, []string{"q"}, waitingQueues(t, n))
	assert.Empty(t, applyFile(t, n, file))
}
