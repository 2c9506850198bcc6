package basic_test

import (
	"strings"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
	"github.com/ferrymq/ferrymq/transport/api"
)

func TestAByteLimitOfAMQPCountsOnlyBodies(t *testing.T) {
	send := func(p *program, n int) {
		for range n {
			p.publish(amqp.Publishing{Body: make([]byte, 50), Headers: amqp.Table{"traceparent": strings.Repeat("0", 100)}})
		}
	}
	tests{
		"of an argument": func(t *testing.T, p *program) {
			arguments := amqp.Table{"x-max-length-bytes": 1000}
			p = p.withQueue(".limited", arguments)
			send(p, 10)
			p.declare(p.queue, arguments)
			info := p.info()
			require.EqualValues(t, 500, info.Limits()[0].Used)
			whole, _ := info.ReadyBytes()
			require.Equal(t, info.Bytes, whole)
			send(p, 15)
			require.Equal(t, 20, p.ready())
		},
		"when the queue refuses": func(t *testing.T, p *program) {
			p = p.withQueue(".limited", amqp.Table{"x-max-length-bytes": 100, "x-overflow": "reject-publish"})
			send(p, 3)
			require.Equal(t, 2, p.ready())
		},
		"but not the native limit": func(t *testing.T, p *program) {
			p.must(p.node.Conn.ChangeQueue(t.Context(), p.queue, client.QueueChange{OptionsChange: client.OptionsChange{SetRules: client.QueueRules{MaxReadyBytes: api.LimitOf(1000)}}}))
			send(p, 25)
			require.Equal(t, 5, p.ready())
		},
	}.run(t)
}

func TestALengthLimitDropsNoBurstBesideAConsumerWithoutPrefetch(t *testing.T) {
	burst := func(noAck bool) func(*testing.T, *program) {
		return func(t *testing.T, p *program) {
			const n = 5000
			deliveries, sender := p.consume(p.queue, "", noAck), p.other()
			sender.send(strings.Repeat("a", n))
			info := p.info()
			require.Zero(t, info.Overflowed)
			for range n {
				amqptest.Receive(t, deliveries)
			}
		}
	}
	tests{
		"with acks":    burst(false),
		"without acks": burst(true),
		"a prefetch keeps the limit exact": func(t *testing.T, p *program) {
			p.must(p.Qos(2, 0, false))
			p.consume(p.queue, "", false)
			p.send(strings.Repeat("a", 20))
			require.Equal(t, 10, p.ready())
		},
	}.runWith(t, amqp.Table{"x-max-length": 10})
}
