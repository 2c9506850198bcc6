package declare_test

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client/definitions"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
)

// applyFile applies definitions, and returns the changes.
func applyFile(t *testing.T, n *amqptest.Node, text string) []definitions.Change {
	t.Helper()
	d, err := definitions.Read("definitions", []byte(text))
	require.NoError(t, err)
	result, err := definitions.Apply(t.Context(), n.Conn, d, definitions.Options{})
	require.NoError(t, err)
	return result.Changes
}

func exported(t *testing.T, n *amqptest.Node) string {
	t.Helper()
	d, err := definitions.Export(t.Context(), n.Conn, definitions.ExportOptions{})
	require.NoError(t, err)
	var text strings.Builder
	require.NoError(t, definitions.Write(&text, d))
	return text.String()
}

// upgraded returns a node with the data of an old backup in testdata, at the current machine version.
func upgraded(t *testing.T, backup string) *amqptest.Node {
	t.Helper()
	n := amqptest.Start(t)
	n.Restore(filepath.Join("testdata", backup))
	require.Eventually(t, func() bool {
		info, err := n.Conn.Cluster(t.Context())
		return err == nil && info.Groups[0].MachineVersion == int(command.VersionCurrent)
	}, amqptest.Patience, 10*time.Millisecond)
	return n
}

// copyOf returns a new node with the exported definitions of another.
func copyOf(t *testing.T, n *amqptest.Node) *amqptest.Node {
	t.Helper()
	copied := amqptest.Start(t)
	applyFile(t, copied, exported(t, n))
	return copied
}

// policyClient publishes and gets messages.
type policyClient struct {
	*amqp.Channel
	t *testing.T
}

func newPolicyClient(t *testing.T, n *amqptest.Node, vhost string) policyClient {
	ch := amqptest.Channel(t, n.DialAs("guest", "guest", vhost))
	require.NoError(t, ch.Confirm(false))
	return policyClient{ch, t}
}

// send reports whether the last message is accepted.
func (c policyClient) send(exchange, key string, bodies ...string) (accepted bool) {
	for _, body := range bodies {
		confirm, err := c.PublishWithDeferredConfirm(exchange, key, false, false, amqp.Publishing{Body: []byte(body)})
		require.NoError(c.t, err)
		accepted = confirm.Wait()
	}
	return accepted
}

// expect takes the next message of a queue, and leaves it unacked.
func (c policyClient) expect(queue, body string) (d amqp.Delivery) {
	c.t.Helper()
	var err error
	require.Eventually(c.t, func() (got bool) {
		d, got, err = c.Get(queue, false)
		return got || err != nil
	}, amqptest.Patience, 10*time.Millisecond, "%s gets no message", queue)
	require.NoError(c.t, err)
	require.Equal(c.t, body, string(d.Body), queue)
	return d
}

func TestProgramsRunOnDefinitionsOfRabbitMQ(t *testing.T) {
	t.Parallel()
	data, err := os.ReadFile("../../../../client/definitions/testdata/rabbitmq/3.10.8.json")
	require.NoError(t, err)
	n := amqptest.Start(t)
	require.NotEmpty(t, applyFile(t, n, string(data)))
	before := exported(t, n)

	const odd = "café orders/1 🛒"
	c, shop := newPolicyClient(t, n, ""), newPolicyClient(t, n, "shop")
	run(t, c.Channel, queue("orders", durable, "x-max-length", 5), queue("short.long", durable, "x-message-ttl", 3600000),
		queue("full.classic", durable), queue("bills", durable, "x-queue-type", "quorum"), queue("scratch", 0), queue(odd, durable),
		queue("urgent", durable, "x-max-priority", 5, "x-queue-mode", "lazy", "x-team", "sales"),
		exchange("events", "topic", durable), exchange("by kind", "headers", durable), bind("amq.topic", odd, "odd.*"),
		bind("by kind", "reports", "", "x-match", "all", "kind", "report", "year", 2027, "final", true))
	run(t, shop.Channel, queue("orders", durable), exchange("sales", "direct", durable, "alternate-exchange", "amq.fanout"))
	amqptest.RequireError(t, queue("orders", durable, "x-max-length", 2)(n.Channel()), 406, "received '2' but current is '5'")
	assert.Equal(t, before, exported(t, n), "declaring again has changed something")
	assert.Empty(t, applyFile(t, n, string(data)))

	c.send("", "orders", "1", "2", "3")
	c.expect("dead", "1")
	c.expect("orders", "2")
	c.send("", "short.long", "old")
	assert.Equal(t, "late", c.expect("dead", "old").RoutingKey)
	assert.False(t, c.send("", "full.classic", "1", "2"))
	c.send("", "bills", "poison")
	for range 3 {
		require.NoError(t, c.expect("bills", "poison").Nack(false, true))
	}
	c.expect("dead", "poison")
	c.send("events", "order.paid", "paid")
	c.expect("archive", "paid")
	c.send("events", "other", "rest")
	c.expect("unrouted", "rest")
	c.send("amq.topic", "odd.one", "odd")
	c.expect(odd, "odd")
	shop.send("sales", "any", "1", "2")
	shop.expect("orders", "2")

	other := amqptest.Start(t)
	applyFile(t, other, before)
	assert.Equal(t, before, exported(t, other))
}

func TestDefinitionsOfRabbitMQMakeWhatDeclarationsMake(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	run(t, n.Channel(), exchange("later!", "x-delayed-message", durable|internal, "x-delayed-type", "topic", "alternate-exchange", "a b"),
		queue("q 1", durable, "x-queue-type", "quorum", "x-expires", 600000, "x-message-ttl", 0, "x-dead-letter-exchange", "later!",
			"x-dead-letter-routing-key", "k", "x-max-length-bytes", 0, "x-single-active-consumer", true),
		queue("q2", durable|autoDelete, "x-max-priority", 200), bind("later!", "q2", "#", "n", int16(7)))
	assert.Empty(t, applyFile(t, n, `{"rabbit_version":"4.1.0","vhosts":[{"name":"/","metadata":{"default_queue_type":"classic"}}],
		"exchanges":[{"vhost":"/","name":"later!","type":"x-delayed-message","durable":true,"internal":true,
			"arguments":{"alternate-exchange":"a b","x-delayed-type":"topic","team":"a"}}],
		"queues":[{"vhost":"/","name":"q 1","durable":true,"arguments":{"x-single-active-consumer":true,"x-max-length-bytes":0,
			"x-dead-letter-routing-key":"k","x-dead-letter-exchange":"later!","x-message-ttl":0,"x-expires":600000,"x-queue-type":"quorum"}},
			{"vhost":"/","name":"q2","durable":true,"auto_delete":true,"arguments":{"x-queue-type":"classic","x-max-priority":200}}],
		"bindings":[{"vhost":"/","source":"later!","destination":"q2","destination_type":"queue","routing_key":"#","arguments":{"n":7}}]}`))
}

func TestProgramsNeedNotNameTheDefaultQueueTypeOfRabbitMQ(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	applyFile(t, n, `{"vhosts":[{"name":"/","metadata":{"default_queue_type":"quorum"}}],
		"queues":[{"vhost":"/","name":"q","durable":true,"arguments":{"x-queue-type":"quorum"}}]}`)
	run(t, n.Channel(), queue("q", durable), queue("q", durable, "x-queue-type", "quorum"))
}

func TestALimitOfBodiesSurvivesAnExport(t *testing.T) {
	t.Parallel()
	from, to := amqptest.Start(t), amqptest.Start(t)
	setPolicy(t, from.Conn, "^policy", `{"max-length-bytes":3}`)
	declarations := func(n *amqptest.Node) {
		run(t, n.Channel(), queue("policy", durable), queue("argument", durable, "x-max-length-bytes", 3))
	}
	declarations(from)
	applyFile(t, to, exported(t, from))
	declarations(to)
	for _, n := range []*amqptest.Node{from, to} {
		for _, name := range []string{"policy", "argument"} {
			newPolicyClient(t, n, "/").send("", name, "a", "b", "c", "d")
			assert.EqualValues(t, 3, infoOf(t, n, name).Ready, name)
		}
	}
}
