package declare_test

import (
	"fmt"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/rabbit/declaration"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
)

const retryKeys = `{"delayed-retry-type":"all","delayed-retry-min":2000,"delayed-retry-max":9000}`

var retryQueue = queue("q", durable, queueType, "quorum", "x-delayed-retry-type", "all", "x-delayed-retry-min", 3600000)

// retryFile returns an export with retryQueue, if the delay is an hour.
func retryFile(version string, delay time.Duration) string {
	return fmt.Sprintf(`{"rabbit_version":%q,"queues":[{"vhost":"/","name":"q","arguments":
		{"x-queue-type":"quorum","x-delayed-retry-type":"all","x-delayed-retry-min":%d}}]}`, version, delay.Milliseconds())
}

// expectOrder publishes messages with a low, no and a high priority to q, and takes them in an order.
func (c policyClient) expectOrder(bodies ...string) {
	c.t.Helper()
	for _, p := range []amqp.Publishing{{Body: []byte("low"), Priority: 3}, {Body: []byte("none")}, {Body: []byte("high"), Priority: 5}} {
		require.NoError(c.t, c.Publish("", "q", false, false, p))
	}
	for _, body := range bodies {
		c.expect("q", body)
	}
}

func TestANewQuorumQueueHasPrioritiesAndDelayedRetry(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	c := newPolicyClient(t, n, "")
	run(t, c.Channel, retryQueue, queue("q", durable, queueType, "quorum"))
	c.expectOrder("high", "none", "low")
	c.send("", "q", "bad", "good")
	require.NoError(t, c.expect("q", "bad").Reject(true))
	c.expect("q", "good")
	require.EqualValues(t, 1, infoOf(t, n, "q").Retrying)
	require.Empty(t, applyFile(t, n, retryFile("4.3.0", time.Hour)))
	applyFile(t, n, retryFile("3.13.7", time.Hour)) // the queue is not empty, so its priorities must stay
}

func TestAQuorumQueueOfRabbitMQ3IgnoresPriorities(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	applyFile(t, n, retryFile("3.13.7", time.Hour))
	newPolicyClient(t, n, "").expectOrder("low", "none", "high")
}

func TestAQuorumQueueFromBeforeAnUpgradeKeepsItsBehaviour(t *testing.T) {
	t.Parallel()
	restored := upgraded(t, "quorum-4.backup")
	for _, n := range []*amqptest.Node{restored, copyOf(t, restored)} {
		c := newPolicyClient(t, n, "")
		run(t, c.Channel, retryQueue)
		require.Empty(t, applyFile(t, n, retryFile("4.3.0", time.Hour)))
		require.Equal(t, client.RetryImmediate, infoOf(t, n, "q").Settings.Retry.Kind)

		require.Len(t, applyFile(t, n, retryFile("4.3.0", time.Minute)), 1, "an edit counts")
		require.Equal(t, time.Minute, infoOf(t, n, "q").Settings.Retry.Base)
		c.expectOrder("low", "none", "high")
	}
}

func TestAPolicyGivesOnlyQuorumQueuesDelayedRetry(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	run(t, n.Channel(), queue("classic", durable), queue("old", durable, queueType, "quorum"))
	before := infoOf(t, n, "old").Settings.Retry
	setPolicy(t, n.Conn, "", retryKeys)
	run(t, n.Channel(), queue("new", durable, queueType, "quorum", "x-delayed-retry-type", "disabled", "x-delayed-retry-max", 20000))
	want := client.RetryPolicy{Kind: client.RetryLinear, Base: 2 * time.Second, Max: 9 * time.Second, Factor: before.Factor}
	require.Equal(t, want, infoOf(t, n, "old").Settings.Retry)
	require.Equal(t, want, infoOf(t, n, "new").Settings.Retry)
	require.Equal(t, before, infoOf(t, n, "classic").Settings.Retry)

	operator := policyFor("new", `{"delayed-retry-min":3000,"delayed-retry-max":10000}`)
	operator.Operator, want.Base = true, 3*time.Second
	require.NoError(t, declaration.SetPolicy(t.Context(), n.Conn, operator))
	require.Equal(t, want, infoOf(t, n, "new").Settings.Retry)

	require.NoError(t, declaration.DeletePolicy(t.Context(), n.Conn, policyFor("", "")))
	require.Equal(t, before, infoOf(t, n, "old").Settings.Retry)
	for definition, cause := range map[string]string{
		`{"delayed-retry-type":"some"}`: "use all or", `{"delayed-retry-type":"all"}`: "needs delayed-retry-min",
		`{"delayed-retry-min":0}`: "0 is below 1", `{"delayed-retry-min":2,"delayed-retry-max":1}`: "is below delayed-retry-min",
	} {
		require.ErrorContains(t, declaration.CheckPolicy(policyFor("", definition)), cause)
	}
}

func TestARequeueLoopDoesNotBlockAQuorumQueue(t *testing.T) {
	t.Parallel()
	c := newPolicyClient(t, amqptest.Start(t), "")
	run(t, c.Channel, queue("q", durable, queueType, "quorum", "x-delivery-limit", -1))
	c.send("", "q", "bad", "good")
	require.NoError(t, c.Qos(1, 0, false))
	deliveries, err := c.Consume("q", "", false, false, false, false, nil)
	require.NoError(t, err)
	for range 10 {
		require.NoError(t, amqptest.Receive(t, deliveries).Nack(false, true))
	}
	good := amqptest.Receive(t, deliveries)
	require.Equal(t, "good", string(good.Body))
	require.NoError(t, good.Ack(false))
	require.EqualValues(t, 10, amqptest.Receive(t, deliveries).Headers["x-delivery-count"])
}
