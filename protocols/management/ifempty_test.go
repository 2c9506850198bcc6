package management_test

import (
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
)

// fillWithoutReady creates queues that each have one message, which is not ready.
func fillWithoutReady(c tool, n *amqptest.Node) {
	c.want(201, `PUT policies/%2F/p {"pattern": "", "definition": {"retry": "fixed", "retry-base": "5m", "drop-dead-letters": false}}`)
	ch := n.Channel()
	require.NoError(c, ch.Confirm(false))
	require.NoError(c, ch.ExchangeDeclare("later", "x-delayed-message", true, false, false, false, amqp.Table{"x-delayed-type": "direct"}))
	for queue, settle := range map[string]func(amqp.Delivery) error{
		"retry":   func(d amqp.Delivery) error { return d.Reject(true) },
		"dead":    func(d amqp.Delivery) error { return d.Reject(false) },
		"unacked": func(amqp.Delivery) error { return nil },
		"delayed": nil,
	} {
		c.want(201, "PUT queues/%2F/"+queue+" {}")
		require.NoError(c, ch.QueueBind(queue, queue, "later", false, nil))
		var m amqp.Publishing
		if settle == nil {
			m.Headers = amqp.Table{"x-delay": 3_600_000}
		}
		confirm, err := ch.PublishWithDeferredConfirm("later", queue, false, false, m)
		require.NoError(c, err)
		require.True(c, confirm.Wait())
		if settle != nil {
			d, _, err := ch.Get(queue, false)
			require.NoError(c, err)
			require.NoError(c, settle(d))
		}
	}
	require.Eventually(c, func() bool {
		retry, _ := n.Conn.Queue(c.Context(), "retry") // zero after an error
		dead, _ := n.Conn.Queue(c.Context(), "dead.dlq")
		return retry.Retrying == 1 && dead.Ready == 1
	}, time.Minute, 10*time.Millisecond)
}

func TestIfEmptyRefusesForMessagesInStatesThatRabbitMQLacks(t *testing.T) {
	c, n := start(t)
	fillWithoutReady(c, n)
	for _, queue := range []string{"retry", "dead", "delayed"} {
		text := c.want(400, "DELETE queues/%2F/"+queue+"?if-empty=true").text
		require.Contains(t, text, "wait for a retry", queue)
		require.Contains(t, text, "ferry dlq list", queue)
		require.NotContains(t, text, "cause 38", queue)
		for _, ifUnused := range []bool{false, true} {
			_, err := n.Channel().QueueDelete(queue, ifUnused, true, false)
			amqptest.RequireError(t, err, amqp.PreconditionFailed, "not empty: ")
			require.ErrorContains(t, err, "ferry dlq list")
		}
	}
	c.get("queues/%2F/retry").has(`{"messages": 1, "messages_ready": 0, "messages_unacknowledged": 0}`)
	c.get("vhosts/%2F").has(`{"messages": 2, "messages_ready": 0}`)

	c.want(204, "DELETE queues/%2F/unacked?if-empty=true") // as in RabbitMQ
	c.want(204, "DELETE queues/%2F/dead")
	require.NoError(t, n.Conn.DeleteQueue(t.Context(), "delayed", client.IfEmpty(), client.OnlyReady()))
	c.want(204, "DELETE queues/%2F/retry/contents")
	_, err := n.Channel().QueueDelete("retry", true, true, false)
	require.NoError(t, err)
}
