package declare_test

import (
	"strings"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
)

func requireDurability(t *testing.T, n *amqptest.Node, prefix string, want client.Durability) {
	t.Helper()
	found := false
	for q, err := range n.Conn.Queues(t.Context(), prefix) {
		require.NoError(t, err)
		require.Equal(t, want, q.Durability, q.Name)
		found = true
	}
	require.True(t, found)
}

func TestAVhostInMemoryHasWhatAMemoryQueueAloneIsRefused(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	fast := n.DialAs("guest", "guest", "fast") // before the assignment
	applyFile(t, n, "queues: [{name: clicks, durability: memory}]\nexchanges: [{name: site, durability: memory}]")
	const advice = "declare both in a new vhost, after `ferry shard assign SHARD 'vhost.NAME.>'`"
	copied := func(ch *amqp.Channel) error {
		return ch.Publish("", "q", false, false, amqp.Publishing{Headers: args("CC", []any{"clicks"})})
	}
	long := strings.Repeat("n", 190)
	scripts := []script{
		fails("an exchange", 406, advice, exchange("x", "fanout", 0), bind("x", "clicks", "")),
		fails("a standard exchange", 406, advice, bind("amq.topic", "clicks", "#")),
		fails("a server-named queue", 406, advice, queue("", exclusive), bind("site", "", "")),
		fails("a long name", 406, advice, queue(long, 0), bind("site", long, "")),
		fails("an alternate", 406, advice, exchange("x", "direct", 0, alternate, "site")),
		fails("a dead-letter exchange", 406, advice, queue("q", 0, dlx, "site")),
		fails("a dead-letter key", 406, advice, queue("q", 0, dlx, "", dlk, "clicks")),
		fails("a transaction", 406, advice, queue("q", 0), (*amqp.Channel).Tx, publish("", "q"), publish("", "clicks"), (*amqp.Channel).TxCommit),
		fails("a copy", 406, advice, queue("q", 0), (*amqp.Channel).Tx, copied, (*amqp.Channel).TxCommit),
	}
	runAll(t, n.Dial(), scripts...)

	_, err := n.Conn.AssignNames(t.Context(), "memory", "vhost.fast.>")
	require.NoError(t, err)
	ch := amqptest.Channel(t, fast)
	run(t, ch, queue("clicks", durable), exchange("site", "direct", durable))
	for _, s := range scripts {
		runAll(t, fast, ok(s.name+" in memory", s.steps...))
	}

	const direct = "amq.rabbitmq.reply-to"
	replies, err := ch.Consume(direct, "", true, false, false, false, nil)
	require.NoError(t, err)
	run(t, ch, purge("clicks", 2))
	requests, err := ch.Consume("clicks", "", true, false, false, false, nil)
	require.NoError(t, err)
	require.NoError(t, ch.Publish("amq.topic", "a", false, false, amqp.Publishing{ReplyTo: direct}))
	run(t, ch, publish("", amqptest.Receive(t, requests).ReplyTo))
	require.Equal(t, "job", string(amqptest.Receive(t, replies).Body))

	const export = `{"rabbit_version": "4.0.0", "queues": [{"name": "imported", "vhost": "fast", "durable": true, "auto_delete": false, "arguments": {}}]}`
	require.NotEmpty(t, applyFile(t, n, export))
	require.Empty(t, applyFile(t, n, export))
	require.Empty(t, applyFile(t, n, exported(t, n)))
	requireDurability(t, n, "vhost.fast.", client.DurabilityMemory)
}

func TestOnlyAnAssignmentPutsADeclaredQueueIntoMemory(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	applyFile(t, n, "queues: [{name: q.old, durability: memory}]\nexchanges: [{name: site, durability: memory}]")
	runAll(t, n.Dial(),
		ok("not durable", queue("q.transient", autoDelete)),
		ok("the name of a deleted memory queue", deleteQueue("q.old", 0, 0), queue("q.old", 0)),
		fails("the name of a memory exchange", 406, "use another name", queue("site", 0)),
		fails("a missing queue", 404, "no queue", bind("site", "missing", "")),
	)
	requireDurability(t, n, "", client.DurabilityDisk)
}
