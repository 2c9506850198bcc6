package amqp_test

import (
	"bytes"
	"crypto/rand"
	"errors"
	"net"
	"sync"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
)

func TestATransactionAboveOneMiBIsCommittedAtEachNode(t *testing.T) {
	t.Parallel()
	body := make([]byte, 400_000)
	rand.Read(body)
	for _, n := range amqptest.StartCluster(t) {
		ch := n.Channel()
		_, err := ch.QueueDeclare("q", true, false, false, false, nil)
		require.NoError(t, err)
		require.NoError(t, ch.Tx())
		for range 3 {
			require.NoError(t, ch.Publish("", "q", true, false, amqp.Publishing{Body: body}))
		}
		require.NoError(t, ch.TxCommit())
		for range 3 {
			d, _, err := ch.Get("q", true)
			require.NoError(t, err)
			require.True(t, bytes.Equal(body, d.Body))
		}
	}
}

func TestAClientThatPausesInTheMiddleOfBodiesGetsThemWhole(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	var reads sync.Mutex
	conn, err := amqp.DialConfig("amqp://guest:guest@"+n.Config.AMQP, amqp.Config{FrameSize: 10_000, Dial: func(network, addr string) (net.Conn, error) {
		nc, err := net.Dial(network, addr)
		if err == nil {
			err = nc.(*net.TCPConn).SetReadBuffer(64 << 10)
		}
		return gatedReads{nc, &reads}, err
	}})
	require.NoError(t, err)
	defer conn.Close()
	ch, publisher := amqptest.Channel(t, conn), n.Channel()
	_, err = ch.QueueDeclare("q", true, false, false, false, nil)
	require.NoError(t, err)
	deliveries, err := ch.Consume("q", "", true, false, false, false, nil)
	require.NoError(t, err)

	reads.Lock()
	require.NoError(t, publisher.Tx())
	var bodies [][]byte
	for i := range 16 { // more than the buffers of the socket
		body := make([]byte, []int{1_000_000 - i, 100 + i}[i%2])
		rand.Read(body)
		bodies = append(bodies, body)
		require.NoError(t, errors.Join(publisher.Publish("", "q", true, false, amqp.Publishing{Body: body}), publisher.TxCommit()))
	}
	reads.Unlock()
	for i, body := range bodies {
		require.True(t, bytes.Equal(body, amqptest.Receive(t, deliveries).Body), "message %d", i)
	}
}

// gatedReads begins no read while its mutex is locked.
type gatedReads struct {
	net.Conn
	gate *sync.Mutex
}

func (c gatedReads) Read(b []byte) (int, error) {
	c.gate.Lock()
	b = b[:min(len(b), 30_000)]
	c.gate.Unlock()
	return c.Conn.Read(b)
}

func TestLargeMessages(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	t.Parallel()
	n := amqptest.Start(t, "--message-max", "16MiB")
	largest := make([]byte, 16<<20)
	rand.Read(largest)
	large := largest[:2<<20]

	// Each case has a channel, and a queue with its name.
	run := func(name string, test func(t *testing.T, ch *amqp.Channel)) {
		t.Run(name, func(t *testing.T) {
			ch := n.Channel()
			_, err := ch.QueueDeclare(t.Name(), true, false, false, false, amqp.Table{"x-dead-letter-exchange": ""})
			require.NoError(t, err)
			test(t, ch)
		})
	}
	publish := func(t *testing.T, ch *amqp.Channel, key string, body []byte) {
		require.NoError(t, ch.Publish("", key, true, false, amqp.Publishing{Body: body, Headers: amqp.Table{"a": "b"}}))
	}
	consume := func(t *testing.T, ch *amqp.Channel, queue string, noAck bool) (next func(body []byte) amqp.Delivery) {
		deliveries, err := ch.Consume(queue, "", noAck, false, false, false, nil)
		require.NoError(t, err)
		return func(body []byte) amqp.Delivery {
			d := amqptest.Receive(t, deliveries)
			require.True(t, bytes.Equal(body, d.Body), "%d bytes instead of %d", len(d.Body), len(body))
			return d
		}
	}

	run("come in order beside unacked ones, and again as dead letters", func(t *testing.T, ch *amqp.Channel) {
		next := consume(t, ch, t.Name(), false)
		bodies := [][]byte{[]byte("first"), largest, large, []byte("last")}
		for _, body := range bodies {
			publish(t, ch, t.Name(), body)
		}
		for _, body := range bodies {
			next(body)
		}
		require.NoError(t, ch.Reject(2, false))
		headers := next(largest).Headers
		require.Equal(t, "b", headers["a"])
		require.Contains(t, headers, "x-death")
	})
	run("are returned", func(t *testing.T, ch *amqp.Channel) {
		returns := ch.NotifyReturn(make(chan amqp.Return, 1))
		publish(t, ch, "nowhere", large)
		require.True(t, bytes.Equal(large, amqptest.Receive(t, returns).Body))
	})
	run("share their limit in a transaction", func(t *testing.T, ch *amqp.Channel) {
		returns, closed := ch.NotifyReturn(make(chan amqp.Return, 1)), ch.NotifyClose(make(chan *amqp.Error, 1))
		require.NoError(t, ch.Tx())
		publish(t, ch, t.Name(), largest)
		require.NoError(t, ch.TxCommit())
		d, _, err := ch.Get(t.Name(), false)
		require.NoError(t, err)
		require.True(t, bytes.Equal(largest, d.Body))

		require.NoError(t, d.Ack(false))
		publish(t, ch, "nowhere", large)
		require.NoError(t, ch.TxCommit())
		require.True(t, bytes.Equal(large, amqptest.Receive(t, returns).Body))

		publish(t, ch, t.Name(), large)
		publish(t, ch, t.Name(), []byte("second"))
		require.NoError(t, ch.TxCommit())

		publish(t, ch, t.Name(), largest)
		publish(t, ch, t.Name(), large)
		amqptest.RequireError(t, amqptest.Receive(t, closed), amqp.PreconditionFailed, "a transaction with several messages")
	})
	run("are direct replies", func(t *testing.T, ch *amqp.Channel) {
		const direct = "amq.rabbitmq.reply-to"
		reply, worker := consume(t, ch, direct, true), n.Channel()
		require.NoError(t, ch.Publish("", t.Name(), false, false, amqp.Publishing{Body: large, ReplyTo: direct}))
		publish(t, worker, consume(t, worker, t.Name(), true)(large).ReplyTo, largest)
		reply(largest)
	})
	run("have a limit", func(t *testing.T, ch *amqp.Channel) {
		closed := ch.NotifyClose(make(chan *amqp.Error, 1))
		_ = ch.Publish("", t.Name(), false, false, amqp.Publishing{Body: make([]byte, len(largest)+1)}) // the channel may close meanwhile
		amqptest.RequireError(t, amqptest.Receive(t, closed), amqp.PreconditionFailed, "max size 16777216, with properties of 2 bytes: see --message-max")
	})
}
