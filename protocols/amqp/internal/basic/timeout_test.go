package basic_test

import (
	"net"
	"strings"
	"sync"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/rabbit/declaration"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
	"github.com/ferrymq/ferrymq/transport/access"
)

const timeoutArgument = "x-consumer-timeout"

func (p *program) expectTimeout() {
	p.t.Helper()
	p.expectClose(amqp.PreconditionFailed, "delivery acknowledgement on channel 1 timed out. Timeout value used: 500 ms")
}

func (p *program) consumeWithTimeout(ms int) <-chan amqp.Delivery {
	p.t.Helper()
	deliveries, err := p.Consume(p.queue, "", false, false, false, false, amqp.Table{timeoutArgument: ms})
	p.must(err)
	return deliveries
}

// pausedSocket reads nothing while its mutex is locked.
type pausedSocket struct {
	net.Conn
	paused *sync.Mutex
}

func (s pausedSocket) Read(b []byte) (int, error) {
	n, err := s.Conn.Read(b)
	s.paused.Lock()
	defer s.paused.Unlock()
	return n, err
}

func TestAHungJobComesBack(t *testing.T) {
	t.Parallel()
	node := amqptest.Start(t)
	// One failure reaches the limit, so the dead letters show which messages have failed.
	limited := amqp.Table{"x-delivery-limit": 0}
	// A test that has further steps after a delivery sets the timeout after them, or it could close the channel first.
	var policies sync.Mutex
	setTimeout := func(p *program) {
		policies.Lock()
		defer policies.Unlock()
		policy := access.Policy{Vhost: "/", Name: p.queue, Pattern: p.queue, Definition: []byte(`{"consumer-timeout":500}`)}
		p.must(declaration.SetPolicy(t.Context(), node.Conn, policy))
	}
	for name, test := range (tests{
		"only the overdue message fails": func(t *testing.T, p *program) {
			p.declare(p.queue, limited)
			p.send("abcd")
			deliveries := p.consume(p.queue, "", false)
			p.must(p.expect(deliveries, "a").Ack(false))
			setTimeout(p)
			p.expectTimeout()
			require.Equal(t, "cd", p.other().drain(p.queue))
			require.EqualValues(t, 1, p.info().Dead)
		},
		"a message that always hangs reaches the limit": func(t *testing.T, p *program) {
			p.declare(p.queue, amqp.Table{timeoutArgument: 500, "x-queue-type": "quorum", "x-delivery-limit": 1})
			p.send("ab")
			for range 2 {
				worker := p.other()
				worker.expect(worker.consume(p.queue, "", false), "ab")
				worker.expectTimeout()
			}
			require.Equal(t, "b", p.drain(p.queue))
			require.EqualValues(t, 1, p.info().Dead)
		},
		"a get": func(t *testing.T, p *program) {
			p.declare(p.queue, limited)
			p.send("ab")
			p.get()
			p.get()
			setTimeout(p)
			p.expectTimeout()
			require.Equal(t, "b", p.other().drain(p.queue))
		},
		"an ack that is never committed": func(t *testing.T, p *program) {
			p.declare(p.queue, limited)
			p.send("abc")
			p.must(p.Tx())
			p.must(p.get().Ack(false))
			p.must(p.TxCommit())
			p.get()
			p.must(p.get().Ack(true))
			setTimeout(p)
			p.expectTimeout()
			require.Equal(t, "c", p.other().drain(p.queue))
		},
		"the argument of a consumer wins": func(t *testing.T, p *program) {
			p.declare(p.queue, amqp.Table{timeoutArgument: 1})
			p.send("ab")
			p.must(p.Qos(1, 0, false))
			untimed := p.consumeWithTimeout(0)
			leased := p.expect(untimed, "a")
			for range 2 {
				worker := p.other()
				worker.expect(worker.consumeWithTimeout(500), "b")
				worker.expectTimeout()
			}
			p.must(leased.Ack(false))
			p.expect(untimed, "b")
		},
		"a policy reaches a consumer that runs": func(t *testing.T, p *program) {
			p.declare(p.queue, nil)
			deliveries := p.consume(p.queue, "", false)
			setTimeout(p)
			p.other().send("a")
			p.expect(deliveries, "a")
			p.expectTimeout()
		},
		"a cancelled consumer": func(t *testing.T, p *program) {
			p.declare(p.queue, nil)
			p.send("a")
			p.expect(p.consume(p.queue, "c", false), "a")
			p.must(p.Cancel("c", false))
			setTimeout(p)
			p.expectTimeout()
			require.Equal(t, "a", p.other().drain(p.queue))
		},
		"a worker that reads nothing": func(t *testing.T, p *program) {
			p.declare(p.queue, amqp.Table{timeoutArgument: 500, "x-delivery-limit": 0})
			var paused sync.Mutex
			conn, err := node.TryDial(amqp.Config{Heartbeat: time.Hour, Dial: func(network, address string) (net.Conn, error) {
				socket, err := net.Dial(network, address)
				return pausedSocket{socket, &paused}, err
			}})
			p.must(err)
			_, err = amqptest.Channel(t, conn).Consume(p.queue, "", false, false, false, false, nil)
			p.must(err)
			paused.Lock()
			defer paused.Unlock()
			p.publish(amqp.Publishing{Body: make([]byte, 12<<20)}) // more than the socket takes
			p.eventually("the message fails", func() bool { return p.info().Dead == 1 })
		},
	}) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, connect(t, node, strings.ReplaceAll(name, " ", "-"), amqp.Config{}))
		})
	}
}
