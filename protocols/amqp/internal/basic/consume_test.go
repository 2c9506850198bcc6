package basic_test

import (
	"strings"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
)

// failures takes the ready messages of the queue, and returns how often each has failed.
func (p *program) failures() (counts []int) {
	taken, err := p.node.Conn.Take(p.t.Context(), p.queue, client.TakeOptions{Max: 100})
	p.must(err)
	for _, m := range taken {
		counts = append(counts, m.Failures)
	}
	return counts
}

func TestConsume(t *testing.T) {
	tests{
		"acks free the prefetch": func(t *testing.T, p *program) {
			p.send("abcdefgh")
			p.must(p.Qos(3, 0, false))
			deliveries := p.consume(p.queue, "", false)
			p.expect(deliveries, "abc")
			require.Equal(t, 5, p.ready())
			p.must(p.Ack(2, true))
			p.expect(deliveries, "de")
			require.Equal(t, 3, p.ready())
			p.must(p.Ack(0, true))
			require.EqualValues(t, 8, p.expect(deliveries, "fgh").DeliveryTag)
			p.must(p.Ack(5, false))
			p.expectClose(amqp.PreconditionFailed, "unknown delivery tag 5")
		},
		"a new prefetch is for later consumers": func(t *testing.T, p *program) {
			p.send("abcdef")
			p.must(p.Qos(1, 0, false))
			p.expect(p.consume(p.queue, "", false), "a")
			p.must(p.Qos(3, 0, false))
			p.expect(p.consume(p.queue, "", false), "bcd")
			require.Equal(t, 2, p.ready())
		},
		"running consumers of py-amqp follow the prefetch": func(t *testing.T, p *program) {
			p.send("abcdef")
			celery := connect(t, p.node, p.queue, amqp.Config{Properties: amqp.Table{"product": "py-amqp"}})
			celery.must(celery.Qos(1, 0, false))
			deliveries := celery.consume(p.queue, "", false)
			celery.expect(deliveries, "a")
			celery.must(celery.Qos(4, 0, false))
			last := celery.expect(deliveries, "bcd")
			celery.must(celery.Qos(1, 0, false))
			celery.must(last.Ack(true))
			celery.expect(deliveries, "e")
			require.Equal(t, 1, celery.ready())
		},
		"a busy worker of py-amqp leaves its other queues to an idle one": func(t *testing.T, p *program) {
			second := p.withQueue(".second", nil)
			task := amqp.Table{"task": "work", "lang": "py", "id": "1"}
			p.publish(amqp.Publishing{Headers: task, Body: []byte("a")})
			second.publish(amqp.Publishing{Headers: task, Body: []byte("x")})
			celery := connect(t, p.node, p.queue, amqp.Config{Properties: amqp.Table{"product": "py-amqp"}})
			celery.must(celery.Qos(1, 0, false))
			celery.expect(celery.consume(p.queue, "", false), "a")
			celery.consume(second.queue, "", false)
			p.eventually("the door holds it", func() bool { return second.info().Leased == 1 })
			second.expect(second.consume(second.queue, "", false), "x")
		},
		"py-amqp shares only a global prefetch with a quorum queue": func(t *testing.T, p *program) {
			second := p.withQueue(".second", amqp.Table{"x-queue-type": "quorum"})
			p.send("ab")
			second.publish(amqp.Publishing{Headers: amqp.Table{"task": "work", "lang": "py", "id": "1"}, Body: []byte("x")})
			py := connect(t, p.node, p.queue, amqp.Config{Properties: amqp.Table{"product": "py-amqp"}})
			py.must(py.Qos(1, 0, true))
			first := py.consume(p.queue, "", false)
			a := py.expect(first, "a")
			later := py.consume(second.queue, "", false)
			p.eventually("the door holds it", func() bool { return second.info().Leased == 1 })
			require.Empty(t, later)
			py.must(py.Qos(1, 0, false))
			py.expect(later, "x")
			py.must(a.Ack(false))
			py.expect(first, "b")
		},
		"each other consumer of py-amqp has the whole prefetch": func(t *testing.T, p *program) {
			replies := p.withQueue(".replies", nil)
			p.send("abc")
			replies.send("xyz")
			nameko := connect(t, p.node, p.queue, amqp.Config{Properties: amqp.Table{"product": "py-amqp"}})
			nameko.must(nameko.Qos(2, 0, false))
			nameko.expect(nameko.consume(p.queue, "", false), "ab")
			nameko.expect(nameko.consume(replies.queue, "", false), "xy")
			require.Equal(t, []int{1, 1}, []int{p.ready(), replies.ready()})
		},
		"consumers share a global prefetch": func(t *testing.T, p *program) {
			second := p.withQueue(".second", nil)
			p.send("ab")
			second.send("xy")
			p.must(p.Qos(2, 0, true))
			p.expect(p.consume(p.queue, "", false), "ab")
			later := p.consume(second.queue, "", false)
			p.eventually("the door holds both", func() bool { return second.info().Leased == 2 })
			p.must(p.Ack(1, false))
			require.EqualValues(t, 3, p.expect(later, "x").DeliveryTag)
			p.must(p.Ack(4, false))
			p.expectClose(amqp.PreconditionFailed, "unknown delivery tag 4")
			require.Equal(t, []int{0, 0}, second.failures())
		},
		"a full channel leaves its messages to an idle consumer": func(t *testing.T, p *program) {
			second := p.withQueue(".second", amqp.Table{"x-queue-type": "quorum"})
			p.send("a")
			second.send("x")
			p.must(p.Qos(1, 0, true))
			p.expect(p.consume(p.queue, "", false), "a")
			later := p.consume(second.queue, "", false)
			p.eventually("the door holds it", func() bool { return second.info().Leased == 1 })
			d := second.expect(second.consume(second.queue, "idle", false), "x")
			require.Equal(t, amqp.Table{"x-delivery-count": int64(0), "x-acquired-count": int64(1)}, d.Headers, "it is no failure")
			second.must(second.Cancel("idle", false))
			second.send("y")
			p.must(p.Ack(1, false))
			p.expect(later, "y")
		},
		"a queue that keeps nothing gives a burst to a consumer without a prefetch": func(t *testing.T, p *program) {
			many := strings.Repeat("m", 1000)
			for _, name := range []string{"x-max-length", "x-max-length-bytes", "x-message-ttl"} {
				q := p.withQueue("."+name, amqp.Table{name: 0})
				deliveries := p.consume(q.queue, "", false)
				q.must(q.Tx())
				q.send(many)
				q.must(q.TxCommit())
				require.EqualValues(t, len(many), q.info().Leased, name)
				p.expect(deliveries, many)
			}
		},
		"with automatic acks a prefetch raises the first credit, and never lowers it": func(t *testing.T, p *program) {
			for name, c := range map[string]struct{ prefetch, burst int }{".low": {1, 50}, ".high": {1000, 1000}} {
				q := p.withQueue(name, nil)
				p.must(p.Qos(c.prefetch, 0, false))
				deliveries := p.consume(q.queue, "", true)
				q.must(q.Tx())
				for range c.burst {
					q.publish(amqp.Publishing{Body: []byte("m"), Expiration: "0"})
				}
				q.must(q.TxCommit())
				p.expect(deliveries, strings.Repeat("m", c.burst))
			}
		},
		"without a prefetch a consumer holds many messages": func(t *testing.T, p *program) {
			many := strings.Repeat("m", 3000)
			p.send(many)
			p.expect(p.consume(p.queue, "", false), many)
		},
		"a consumer holds more bytes than its first credit": func(t *testing.T, p *program) {
			const messages = 24
			deliveries := p.consume(p.queue, "", false)
			for range messages {
				p.publish(amqp.Publishing{Body: make([]byte, 900<<10)})
			}
			for range messages {
				amqptest.Receive(t, deliveries)
			}
		},
		"hundreds of consumers fit into a connection": func(t *testing.T, p *program) {
			p.must(p.Qos(5000, 0, false))
			for range 300 {
				p.consume(p.queue, "", false)
			}
			require.Equal(t, 300, p.info().Consumers)
			p.must(p.Close())
			require.Zero(t, p.info().Consumers)
		},
		"without acks the door acks": func(t *testing.T, p *program) {
			many := strings.Repeat("m", 500)
			p.must(p.Qos(1, 0, true))
			p.send("g" + many)
			_, _, err := p.Get(p.queue, true)
			p.must(err)
			last := p.expect(p.consume(p.queue, "", true), many)
			p.must(last.Ack(false))
			p.expectClose(amqp.PreconditionFailed, "unknown delivery tag 501")
			require.EqualValues(t, 501, p.info().Acked)
		},
		"a requeued message keeps its position and counts": func(t *testing.T, p *program) {
			q := p.withQueue(".quorum", amqp.Table{"x-queue-type": "quorum"})
			q.send("ab")
			first := q.get()
			require.Equal(t, []any{uint32(1), amqp.Table(nil)}, []any{first.MessageCount, first.Headers})
			q.must(first.Nack(false, true))
			q.must(q.Qos(1, 0, false))
			deliveries := q.consume(q.queue, "", false)
			for count := range int64(3) {
				d := q.expect(deliveries, "a")
				require.True(t, d.Redelivered)
				require.Equal(t, amqp.Table{"x-delivery-count": count + 1, "x-acquired-count": count + 1}, d.Headers)
				q.must(d.Reject(count < 2))
			}
			require.False(t, q.expect(deliveries, "b").Redelivered)
		},
		"recover and close return messages without a failure": func(t *testing.T, p *program) {
			p.send("abcd")
			p.get()
			deliveries := p.consume(p.queue, "", false)
			p.expect(deliveries, "bcd")
			p.must(p.Ack(3, false))
			p.must(recoverAll(p.Channel, true))
			var again []string
			for range 3 {
				d := amqptest.Receive(t, deliveries)
				require.True(t, d.Redelivered)
				again = append(again, string(d.Body))
			}
			require.ElementsMatch(t, []string{"a", "b", "d"}, again)
			p.must(p.Close())
			require.Equal(t, []int{0, 0, 0}, p.failures())
		},
		"a lost connection counts for the oldest get, and the oldest message of a consumer": func(t *testing.T, p *program) {
			p.send("abcde")
			p.get()
			deliveries := p.consume(p.queue, "", false)
			p.must(p.expect(deliveries, "b").Ack(false))
			p.expect(deliveries, "cde")
			p.ready()
			p.must(p.socket.Close())
			p.eventually("all are back", func() bool { return p.info().Ready == 4 })
			require.Equal(t, []int{1, 1, 0, 0}, p.failures())
		},
		"a message can be acked after its consumer is cancelled": func(t *testing.T, p *program) {
			p.send("a")
			d := p.expect(p.consume(p.queue, "mine", false), "a")
			p.must(p.Cancel("mine", false))
			p.must(p.Cancel("unknown", false))
			p.send("b")
			p.must(d.Ack(false))
			p.must(p.Close())
			require.Equal(t, "b", p.other().drain(p.queue))
		},
		"deleting the queue cancels its consumer, whose tags stay valid": func(t *testing.T, p *program) {
			cancelled := p.NotifyCancel(make(chan string, 1))
			p.send("a")
			d := p.expect(p.consume(p.queue, "mine", false), "a")
			_, err := p.other().QueueDelete(p.queue, false, false, false)
			p.must(err)
			require.Equal(t, "mine", amqptest.Receive(t, cancelled))
			p.must(d.Ack(false))
			p.declare(p.queue, nil)
			p.send("b")
			p.expect(p.consume("", "mine", false), "b")
		},
		"the tags of gets stay valid after their queue is deleted": func(t *testing.T, p *program) {
			p.send("abc")
			acked, nacked := p.get(), p.get()
			p.get()
			_, err := p.other().QueueDelete(p.queue, false, false, false)
			p.must(err)
			p.must(acked.Ack(false))
			p.must(nacked.Nack(false, true))
			p.must(recoverAll(p.Channel, true))
			p.declare(p.queue, nil)
			require.Zero(t, p.ready())
		},
		"a recover returns more bytes than one settle may free": func(t *testing.T, p *program) {
			const messages = 40
			deliveries := p.consume(p.queue, "", false)
			for range messages {
				p.publish(amqp.Publishing{Body: make([]byte, 900<<10)})
			}
			for _, again := range []bool{false, true} {
				for range messages {
					require.Equal(t, again, amqptest.Receive(t, deliveries).Redelivered)
				}
				p.must(recoverAll(p.Channel, true))
			}
		},
		"the next single active consumer starts with the unacked messages": func(t *testing.T, p *program) {
			first := p.withQueue(".single", amqp.Table{"x-single-active-consumer": true})
			second, third := first.other(), first.other()
			first.send("abcde")
			first.must(first.Qos(2, 0, false))
			second.must(second.Qos(2, 0, false))
			first.expect(first.consume(first.queue, "", false), "ab")
			next, last := second.consume(first.queue, "", false), third.consume(first.queue, "", false)
			first.must(first.Close())
			second.expect(next, "ab")
			second.must(second.socket.Close())
			third.expect(last, "abcde")
		},
		"refusals have RabbitMQ's codes": func(t *testing.T, p *program) {
			_, err := p.Consume(p.queue, "mine", false, true, false, false, nil)
			p.must(err)
			_, err = p.other().Consume(p.queue, "", false, false, false, false, nil)
			amqptest.RequireError(t, err, amqp.AccessRefused, "in exclusive use")
			_, err = p.other().Consume("missing", "", false, false, false, false, nil)
			amqptest.RequireError(t, err, amqp.NotFound, "no queue 'missing' in vhost '/'")
			_, _, err = p.other().Get("", false)
			amqptest.RequireError(t, err, amqp.NotFound, "no previously declared queue")
			_, err = p.other().Consume(p.queue, "", false, false, false, false, amqp.Table{"x-stream-offset": "first"})
			amqptest.RequireError(t, err, amqp.PreconditionFailed, "invalid arg 'x-stream-offset'")
			sized := p.other() // the library refuses to send a basic.qos with a prefetch size
			_, err = sized.socket.Write([]byte{1, 0, 1, 0, 0, 0, 11, 0, 60, 0, 10, 0, 0, 0, 1, 0, 1, 0, 0xce})
			p.must(err)
			sized.expectClose(amqp.NotImplemented, "prefetch_size!=0")
			amqptest.RequireError(t, recoverAll(p.other().Channel, false), amqp.NotImplemented, "requeue=false")

			owned, err := p.QueueDeclare("", false, false, true, false, nil)
			p.must(err)
			_, _, err = p.other().Get(owned.Name, false)
			amqptest.RequireError(t, err, amqp.ResourceLocked, "RESOURCE_LOCKED")
			_, err = p.Consume(owned.Name, "mine", false, false, false, false, nil)
			amqptest.RequireError(t, err, amqp.NotAllowed, "attempt to reuse consumer tag 'mine'")
		},
	}.run(t)
}

func recoverAll(ch *amqp.Channel, requeue bool) error {
	return ch.Recover(requeue) //lint:ignore SA1019 programs use it
}
