//go:build e2e && upgrade

package cli

import (
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
)

// The released program, and so the released Go client, works on a cluster that AMQP programs use.
func TestOldClientsReadWhatAMQPHasStored(t *testing.T) {
	program := releasedProgram(t)
	r, ctx, host := startShardRig(t, 3, nodes.Options{}), t.Context(), vhost.Name("shop")
	r.awaitOutput("cluster status", newestVersion)
	old := func(node int, args ...string) string {
		t.Helper()
		c := exec.CommandContext(r.step(), program, args...)
		c.Env = []string{"FERRY_URL=" + r.URL(node), "FERRY_TIMEOUT=" + patience}
		out, err := c.CombinedOutput()
		require.NoError(t, err, "%v: %s", args, out)
		return string(out)
	}
	original := "celery@" + string(make([]byte, 240)) // its native name is as long as any
	queue, exchange, conn := host.Map(original), host.Map("events"), dialEnvelopes(t, r.URL(0))
	_, err := conn.CreateExchange(ctx, exchange, client.Exchange{Type: client.ExchangeTopic})
	require.NoError(t, err)
	_, err = conn.CreateQueueWithOptions(ctx, queue, client.QueueSettings{}, client.QueueOptions{
		Labels: map[string]string{vhost.NameLabel: original}, MaxReady: new(uint64(100)), MaxPriority: client.Priority(9),
	})
	require.NoError(t, err)
	require.NoError(t, conn.Bind(ctx, client.Binding{Source: exchange, Destination: queue, Key: "order.#"}))

	const content = `"header":{"n":["7"],"reply-to":["any text"]},"content_type":"text/plain","body":"typo"`
	for node := range r.Nodes() {
		receipt, err := conn.Route(ctx, client.Route{Exchange: exchange, Keys: []string{"order.paid"}, Message: amqpMessage("typo")})
		require.NoError(t, err)
		require.Contains(t, old(node, "queue", "list"), queue)
		require.NotContains(t, old(node, "topic", "list"), exchange)
		require.Contains(t, old(node, "explain", queue), "consumer")
		require.Contains(t, old(node, "message", "browse", queue, "--header", "n=7", "--body", "-o", "json"), content)
		require.Contains(t, old(node, "consume", queue, "--count", "1", "--reject", "bad", "-o", "json"), content)
		require.Contains(t, old(node, "message", "browse", queue+".dlq", "--body", "-o", "json"), content)

		old(node, "message", "edit", queue+".dlq", receipt.ID.String(), "mended")
		old(node, "dlq", "redrive", queue, "--all")
		old(node, "queue", "update", queue, "--lease", "10s")
		require.Equal(t, []client.Message{amqpMessage("mended")}, storedIn(t, conn, queue))
		require.Equal(t, "mended\n", old(node, "consume", queue, "--count", "1"))
	}
}
