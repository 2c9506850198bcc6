package basic_test

import (
	"strings"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
	"github.com/ferrymq/ferrymq/transport/api"
)

func TestNacksOfGetsAndDeliveriesKeepTheirOrder(t *testing.T) {
	// hold leaves a and c unacked from gets, and b and d from consumers.
	hold := func(p *program, arguments amqp.Table) (*program, <-chan amqp.Delivery) {
		p = p.withQueue(".source", arguments)
		p.send("ab")
		p.get()
		p.expect(p.consume(p.queue, "first", false), "b")
		p.must(p.Cancel("first", false))
		p.send("cd")
		p.get()
		deliveries := p.consume(p.queue, "second", false)
		p.expect(deliveries, "d")
		return p, deliveries
	}
	deadLetters := func(nack func(*program)) func(*testing.T, *program) {
		return func(_ *testing.T, dead *program) {
			p, _ := hold(dead, amqp.Table{"x-dead-letter-exchange": "", "x-dead-letter-routing-key": dead.queue})
			nack(p)
			dead.expect(dead.consume(dead.queue, "", true), "abcd")
		}
	}
	tests{
		"requeued": func(_ *testing.T, p *program) {
			p, deliveries := hold(p, nil)
			p.must(p.Nack(4, true, true))
			p.expect(deliveries, "abcd")
		},
		"one by one": deadLetters(func(p *program) {
			for tag := range uint64(4) {
				p.must(p.Nack(tag+1, false, false))
			}
		}),
		"in a transaction": deadLetters(func(p *program) {
			p.must(p.Tx())
			p.must(p.Nack(4, true, false))
			p.must(p.TxCommit())
		}),
	}.run(t)
}

func TestTransaction(t *testing.T) {
	tests{
		"a rollback drops publishes and makes tags valid again": func(t *testing.T, p *program) {
			target := p.withQueue(".target", nil)
			p.send("abc")
			p.must(p.Tx())
			p.get()
			p.must(p.Qos(1, 0, true))
			deliveries := p.consume(p.queue, "", false)
			p.expect(deliveries, "b")
			work := func(result string) {
				p.must(p.Publish("", target.queue, false, false, amqp.Publishing{Body: []byte(result)}))
				p.must(p.Ack(2, true))
				require.Equal(t, []int{1, 0}, []int{p.ready(), target.ready()})
			}
			work("withdrawn")
			p.must(p.TxRollback())
			work("result")
			p.must(p.TxCommit())
			p.expect(deliveries, "c")
			p.must(p.TxCommit())
			require.Equal(t, "result", target.drain(target.queue))
			require.EqualValues(t, 2, p.info().Acked)
		},
		"tags are checked at once, and a closed channel commits nothing": func(t *testing.T, p *program) {
			p.send("a")
			p.must(p.Tx())
			d := p.get()
			p.publish(amqp.Publishing{Body: []byte("b")})
			p.must(d.Ack(false))
			p.must(d.Ack(false))
			p.expectClose(amqp.PreconditionFailed, "unknown delivery tag 1")
			require.Equal(t, "a", p.other().drain(p.queue))
		},
		"a mandatory message returns before commit-ok": func(t *testing.T, p *program) {
			returns := p.NotifyReturn(make(chan amqp.Return, 3))
			p.must(p.Tx())
			p.must(p.Publish("", p.queue, true, false, amqp.Publishing{Body: []byte("stays")}))
			p.must(p.Publish("", "nowhere", false, false, amqp.Publishing{Body: []byte("dropped")}))
			p.must(p.Publish("", "nowhere", true, false, amqp.Publishing{Body: []byte("back")}))
			p.must(p.TxCommit())
			require.Len(t, returns, 1)
			require.Equal(t, "back", string((<-returns).Body))
			require.Equal(t, "stays", p.drain(p.queue))
		},
		"a refused commit returns the acked messages": func(t *testing.T, p *program) {
			full := p.withQueue(".full", amqp.Table{"x-max-length": 0, "x-overflow": "reject-publish"})
			p.send("a")
			p.must(p.Tx())
			p.must(p.expect(p.consume(p.queue, "", false), "a").Ack(false))
			p.must(p.Publish("", full.queue, false, false, amqp.Publishing{}))
			amqptest.RequireError(t, p.TxCommit(), amqp.PreconditionFailed, "a full queue")
			require.Equal(t, "a", full.drain(p.queue))
		},
		"a transaction is refused as soon as it is too large": func(t *testing.T, p *program) {
			large := p.other()
			large.must(large.Tx())
			large.publish(amqp.Publishing{Body: make([]byte, 9<<20)})
			large.publish(amqp.Publishing{Body: make([]byte, 9<<20)})
			large.expectClose(amqp.PreconditionFailed, "bytes: commit more often")
			p.must(p.Tx())
			for range api.MaxItems + 1 {
				p.publish(amqp.Publishing{})
			}
			p.expectClose(amqp.PreconditionFailed, "1000 publishes and acks")
		},
		"a transaction without publishes may settle any number of messages": func(t *testing.T, p *program) {
			const n = 2*api.MaxItems + 10
			p.send(strings.Repeat("a", n))
			p.must(p.Tx())
			deliveries := p.consume(p.queue, "", false)
			for range n {
				p.must(amqptest.Receive(t, deliveries).Ack(false))
			}
			p.must(p.TxRollback())
			require.Zero(t, p.info().Acked)
			p.must(p.Ack(n-1, true))
			p.must(p.Nack(n, false, true))
			p.must(p.TxCommit())
			require.EqualValues(t, n-1, p.info().Acked)
			require.True(t, amqptest.Receive(t, deliveries).Redelivered)
		},
		"a publish after too many acks commits nothing": func(t *testing.T, p *program) {
			const n = api.MaxItems + 1
			p.send(strings.Repeat("a", n))
			p.must(p.Tx())
			deliveries := p.consume(p.queue, "", false)
			for range n {
				p.must(amqptest.Receive(t, deliveries).Ack(false))
			}
			p.publish(amqp.Publishing{})
			p.expectClose(amqp.PreconditionFailed, "1000 publishes and acks")
			require.Len(t, p.other().drain(p.queue), n)
		},
		"the empty key reaches no queue": func(t *testing.T, p *program) {
			returns := p.NotifyReturn(make(chan amqp.Return, 2))
			p.must(p.Publish("", "", true, false, amqp.Publishing{}))
			p.must(p.Tx())
			p.must(p.Publish("", "", true, false, amqp.Publishing{}))
			p.must(p.TxCommit())
			require.Len(t, returns, 2)
		},
		"confirms and transactions exclude each other": func(t *testing.T, p *program) {
			amqptest.RequireError(t, p.other().TxCommit(), amqp.PreconditionFailed, "channel is not transactional")
			amqptest.RequireError(t, p.other().TxRollback(), amqp.PreconditionFailed, "channel is not transactional")
			confirming := p.other()
			p.must(confirming.Confirm(false))
			amqptest.RequireError(t, confirming.Tx(), amqp.PreconditionFailed, "from confirm to tx")
			p.must(p.Tx())
			amqptest.RequireError(t, p.Confirm(false), amqp.PreconditionFailed, "from tx to confirm")
		},
	}.run(t)
}

func TestATransactionWithMessagesOfADeletedQueue(t *testing.T) {
	// hold returns another queue, and leaves n messages of p's queue unacked, and then four of the other queue.
	hold := func(p *program, n int) (other *program) {
		other = p.withQueue(".other", nil)
		p.send(strings.Repeat("a", n))
		p.must(p.Tx())
		p.expect(p.consume(p.queue, "", false), strings.Repeat("a", n))
		other.send("bc")
		for range 2 {
			_, _, err := p.Get(other.queue, false)
			p.must(err)
		}
		other.send("de")
		p.expect(p.consume(other.queue, "", false), "de")
		return other
	}
	remove := func(p *program) {
		_, err := p.QueueDelete(p.queue, false, false, false)
		p.must(err)
	}
	settlesAll := func(n int) func(*testing.T, *program) {
		return func(t *testing.T, p *program) {
			remove(hold(p, n))
			p.must(p.Ack(0, true))
			p.must(p.TxCommit())
			require.EqualValues(t, n, p.info().Acked)
		}
	}
	tests{
		"settles the others":          settlesAll(2),
		"settles the others in parts": settlesAll(api.MaxItems + 1),
		"has nothing else to settle":  settlesAll(0),
		"settles those of a new queue with its name": func(t *testing.T, p *program) {
			other := hold(p, 1)
			remove(other)
			other.declare(other.queue, nil)
			other.send("f")
			_, _, err := p.Get(other.queue, false)
			p.must(err)
			p.must(p.Ack(0, true))
			p.must(p.TxCommit())
			require.EqualValues(t, []uint64{1, 1}, []uint64{p.info().Acked, other.info().Acked})
		},
		"fails as a whole if it publishes": func(t *testing.T, p *program) {
			remove(hold(p, 2))
			p.must(p.Ack(0, true))
			p.publish(amqp.Publishing{Body: []byte("result")})
			amqptest.RequireError(t, p.TxCommit(), amqp.PreconditionFailed, "lease lost")
			require.Equal(t, "aa", p.other().drain(p.queue))
		},
	}.run(t)
}

func TestACommitThatFailsAfterItsFirstPartClosesTheConnection(t *testing.T) {
	failsAfter := func(n, code int, text string) func(*testing.T, *program) {
		return func(t *testing.T, p *program) {
			other := p.withQueue(".other", nil)
			p.send(strings.Repeat("a", n))
			other.send("b")
			p.must(p.Tx())
			p.expect(p.consume(p.queue, "", false), strings.Repeat("a", n))
			_, _, err := p.Get(other.queue, false)
			p.must(err)
			_, err = p.node.Conn.Internal().PurgeQueueAndTaken(t.Context(), other.queue)
			p.must(err)
			p.must(p.Ack(0, true))
			amqptest.RequireError(t, p.TxCommit(), code, text)
			require.Equal(t, code == amqp.ConnectionForced, p.conn.IsClosed())
		}
	}
	tests{
		"first part":  failsAfter(1, amqp.PreconditionFailed, "lease lost"),
		"second part": failsAfter(api.MaxItems, amqp.ConnectionForced, "partly committed"),
	}.run(t)
}
