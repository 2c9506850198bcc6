package declare_test

import (
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
)

// remind publishes a message to the queues behind the exchange "later", which is due in an hour.
func remind(ch *amqp.Channel) error {
	return ch.Publish("later", "", false, false, amqp.Publishing{Body: []byte("reminder"), Headers: args("x-delay", 3_600_000)})
}

// stopWorker lets a worker of a new auto-delete queue get a delayed message, and stop. It returns the name of the queue.
func stopWorker(t *testing.T, n *amqptest.Node, name string, f flags, more ...step) string {
	t.Helper()
	conn := n.Dial()
	ch := amqptest.Channel(t, conn)
	q, err := declareQueue(ch, name, f|autoDelete)
	require.NoError(t, err)
	run(t, ch, exchange("later", "x-delayed-message", durable, "x-delayed-type", "fanout"), bind("later", q.Name, ""), remind)
	run(t, ch, more...)
	run(t, ch, consume(q.Name))
	require.NoError(t, conn.Close())
	return q.Name
}

func requireMessages(t *testing.T, n *amqptest.Node, name string, ready, delayed uint64) {
	t.Helper()
	q, err := n.Conn.Queue(t.Context(), name)
	require.NoError(t, err)
	require.Equal(t, []uint64{ready, delayed}, []uint64{q.Ready, q.Scheduled})
}

func TestDelayedMessagesOutlastTheRestartOfTheirWorker(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	conn := n.Dial()
	stopWorker(t, n, "q", 0, bind("amq.direct", "q", "old"))

	// Spring declares and binds again only if the queue is missing. Other programs do so when a consume fails.
	for _, s := range []step{queue("q", passive), consume("q"), get("q"), bind("amq.direct", "q", "new")} {
		fails("", 404, "no queue 'q'", s).run(t, conn)
	}
	fails("", 406, "delayed messages", queue("q", autoDelete, ttl, 1000)).run(t, conn)
	ok("", publish("", "q"), publish("later", ""), remind, queue("other", 0)).run(t, conn)
	requireMessages(t, n, "q", 0, 1)

	// The next release of the worker has another binding, and gets a message before it consumes.
	ch := amqptest.Channel(t, conn)
	run(t, ch, queue("q", autoDelete), bind("amq.direct", "q", "new"), publish("amq.direct", "old"), publish("amq.direct", "new"), has("q", 1, 0))
	requireMessages(t, n, "q", 1, 1)
	for m, err := range n.Conn.BrowseMessages(t.Context(), "q", client.Filter{}) {
		require.NoError(t, err)
		_, err = n.Conn.ScheduleMessages(t.Context(), "q", time.Now(), m.MessageRef)
		require.NoError(t, err)
	}
	deliveries, err := ch.Consume("q", "", true, false, false, false, nil)
	require.NoError(t, err)
	require.ElementsMatch(t, []string{"job", "reminder"}, []string{string(amqptest.Receive(t, deliveries).Body), string(amqptest.Receive(t, deliveries).Body)})

	require.NoError(t, ch.Close())
	_, err = n.Conn.Queue(t.Context(), "q")
	require.ErrorIs(t, err, client.ErrNotFound, "no delayed message is left")
}

func TestADormantQueueLeavesItsExchangesAsADeletedOneDoes(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	stopWorker(t, n, "q", durable, queue("r", 0), queue("unrouted", 0), bind("amq.fanout", "unrouted", ""),
		exchange("temporary", "fanout", autoDelete), bind("temporary", "q", ""),
		exchange("hash", "x-consistent-hash", 0), bind("hash", "q", "100"), bind("hash", "r", "1"),
		exchange("x", "direct", 0, "alternate-exchange", "amq.fanout"), bind("x", "q", "k"))
	conn := n.Dial()
	fails("", 404, "no exchange 'temporary'", exchange("temporary", "fanout", passive)).run(t, conn)
	ok("", publish("hash", "a"), publish("hash", "b"), has("r", 2, 0), publish("x", "k"), has("unrouted", 1, 0)).run(t, conn)
	requireMessages(t, n, "q", 0, 1)

	// A program that needs other arguments deletes the queue first.
	ok("", deleteQueue("q", 0, 0), queue("q", autoDelete, ttl, 1000)).run(t, conn)
}

func TestServerNamedAndExclusiveQueuesEndWithTheirDelayedMessages(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	for name, f := range map[string]flags{"": 0, "spring.gen-1": exclusive} {
		_, err := n.Conn.Queue(t.Context(), stopWorker(t, n, name, f))
		require.ErrorIs(t, err, client.ErrNotFound)
	}
}
