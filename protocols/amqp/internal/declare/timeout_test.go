package declare_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client/definitions"
	"github.com/ferrymq/ferrymq/internal/admin/view"
	"github.com/ferrymq/ferrymq/internal/rabbit/declaration"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
)

const (
	consumerTimeout = "x-consumer-timeout"
	timeoutKey      = `{"consumer-timeout":60000}`
)

func timeoutOf(t *testing.T, n *amqptest.Node, native string) time.Duration {
	t.Helper()
	return time.Duration(shown(t, n, native).ConsumerTimeoutMs) * time.Millisecond
}

// shown returns what `ferry queue show` has from the declaration of a queue.
func shown(t *testing.T, n *amqptest.Node, native string) view.Queue {
	t.Helper()
	info := infoOf(t, n, native)
	v := view.QueueOf(info)
	require.NoError(t, v.AddDeclaration(t.Context(), n.Conn, &info))
	return v
}

// timeoutFile returns RabbitMQ's export with the queue q, which has an argument, and the queue p, which has a policy.
func timeoutFile(timeout time.Duration) string {
	return fmt.Sprintf(`{"rabbit_version":"3.13.7",
		"queues":[{"vhost":"/","name":"q","arguments":{"x-consumer-timeout":%[1]d}},{"vhost":"/","name":"p"}],
		"policies":[{"vhost":"/","name":"p","pattern":"^p","definition":{"consumer-timeout":%[1]d}}]}`, timeout.Milliseconds())
}

func TestTheLowestConsumerTimeoutOfArgumentAndPoliciesApplies(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	expect := func(want map[string]time.Duration) {
		t.Helper()
		for name, timeout := range want {
			require.Equal(t, timeout, timeoutOf(t, n, name), name)
		}
	}
	run(t, n.Channel(), queue("plain", durable), queue("zero", durable, consumerTimeout, 0), queue("text", durable, consumerTimeout, "1m"),
		queue("short", durable, consumerTimeout, 1000), queue("long", durable, queueType, "quorum", consumerTimeout, 3600000))
	run(t, n.Channel(), queue("plain", durable, consumerTimeout, 5), queue("short", durable), queue("short", durable, consumerTimeout, 5))
	declared := map[string]time.Duration{"plain": 0, "zero": 0, "text": 0, "short": time.Second, "long": time.Hour}
	expect(declared)

	setPolicy(t, n.Conn, "", timeoutKey)
	run(t, n.Channel(), queue("new", durable))
	expect(map[string]time.Duration{"plain": time.Minute, "zero": time.Minute, "short": time.Second, "long": time.Minute, "new": time.Minute})
	require.Empty(t, applyFile(t, n, exported(t, n)))

	operator := policyFor("plain", `{"consumer-timeout":2000}`)
	operator.Operator = true
	require.NoError(t, declaration.SetPolicy(t.Context(), n.Conn, operator))
	expect(map[string]time.Duration{"plain": 2 * time.Second})

	require.NoError(t, declaration.DeletePolicy(t.Context(), n.Conn, operator))
	setPolicy(t, n.Conn, "", `{"consumer-timeout":"1m"}`)
	expect(declared)
}

func TestAQueueWithoutOptionsShowsItsDeclaration(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	run(t, n.Channel(), queue("q", durable, queueType, "quorum", consumerTimeout, 1000))
	setOperatorPolicy(t, n, "/", "", `{"drop-dead-letters":false}`)
	v := shown(t, n, "q")
	require.Zero(t, infoOf(t, n, v.Name).Rules)
	require.Equal(t, "cap", v.OperatorPolicy)
	require.EqualValues(t, 1000, v.ConsumerTimeoutMs)
}

func TestDefinitionsKeepConsumerTimeouts(t *testing.T) {
	t.Parallel()
	n, copied := amqptest.Start(t), amqptest.Start(t)
	applyFile(t, n, timeoutFile(time.Minute))
	require.Empty(t, applyFile(t, n, timeoutFile(time.Minute)))
	applyFile(t, copied, exported(t, n))
	for _, name := range []string{"q", "p"} {
		require.Equal(t, time.Minute, timeoutOf(t, n, name))
		require.Equal(t, time.Minute, timeoutOf(t, copied, name))
	}
}

func TestAnUpgradeGivesNoQueueAConsumerTimeout(t *testing.T) {
	t.Parallel()
	n := upgraded(t, "timeout-5.backup")
	run(t, n.Channel(), queue("q", durable, consumerTimeout, 60000), queue("p2", durable))
	require.Empty(t, applyFile(t, n, timeoutFile(time.Minute)))
	other := policyFor("", `{"max-length":5}`)
	other.Name, other.Priority = "other", -1
	require.NoError(t, declaration.SetPolicy(t.Context(), n.Conn, other))
	for _, name := range []string{"q", "p", "p2"} {
		require.Zero(t, timeoutOf(t, n, name))
	}
	d, err := definitions.Export(t.Context(), n.Conn, definitions.ExportOptions{})
	require.NoError(t, err)
	require.Contains(t, fmt.Sprint(d.Notes), "consumer-timeout has no effect")
	require.Len(t, shown(t, n, "p").PolicyWarnings, 1)
	require.Equal(t, []string{consumerTimeout}, shown(t, n, "q").WithoutEffect)

	setPolicy(t, n.Conn, "^p", timeoutKey)
	require.Empty(t, shown(t, n, "p").PolicyWarnings)
	require.Equal(t, time.Minute, timeoutOf(t, n, "p"))
	applyFile(t, n, timeoutFile(time.Hour))
	require.Equal(t, time.Hour, timeoutOf(t, n, "q"), "an edit counts")
	require.Empty(t, shown(t, n, "q").WithoutEffect)
	require.Equal(t, time.Hour, timeoutOf(t, n, "p2"))
}
