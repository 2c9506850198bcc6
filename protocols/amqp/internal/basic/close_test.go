package basic_test

import (
	"strings"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
)

// reopen closes the channel, and opens another.
func (p *program) reopen() {
	p.t.Helper()
	p.must(p.Close())
	p.Channel = amqptest.Channel(p.t, p.conn)
}

func TestACloseCountsAFailureOnlyForTheFirstJobOfAConsumer(t *testing.T) {
	t.Parallel()
	tests{
		"poison reaches the delivery limit alone": func(_ *testing.T, p *program) {
			q := p.withQueue(".limited", amqp.Table{"x-queue-type": "quorum", "x-delivery-limit": 2})
			q.send("abc")
			for range 3 {
				worker := q.other()
				worker.expect(worker.consume(q.queue, "", false), "abc")
				worker.must(worker.conn.Close())
			}
			q.expectLeft("bc", 1)
		},
		"a poller that dies counts its oldest get": func(t *testing.T, p *program) {
			p.send("abc")
			p.must(p.get().Ack(false))
			p.get()
			p.get()
			p.must(p.socket.Close())
			p.eventually("both are back", func() bool { return p.info().Ready == 2 })
			require.Equal(t, []int{1, 0}, p.failures())
		},
		"prefetched messages return without a failure": func(t *testing.T, p *program) {
			second := p.withQueue(".second", nil)
			second.send("x")
			p.prefetch("abc")
			p.expect(p.consume(second.queue, "second", false), "x")
			p.must(p.Cancel("c", false))
			p.must(p.Cancel("second", false))
			p.must(p.Nack(2, false, true))
			p.requeue(3, 4)
			p.must(p.Close())
			require.Equal(t, []int{1, 0, 0}, p.failures())
			require.Equal(t, []int{0}, second.failures())
		},
		"a worker that nacks and leaves blames no second message": func(t *testing.T, p *program) {
			p.prefetch("ab")
			p.must(p.Nack(1, false, true))
			p.must(p.Close())
			require.Equal(t, []int{1, 0}, p.failures())
		},
		"an ack without its commit finishes no job": func(t *testing.T, p *program) {
			p.prefetch("ab")
			p.must(p.Tx())
			p.must(p.Ack(1, false))
			p.must(p.Close())
			require.Equal(t, []int{1, 0}, p.failures())
		},
		"a committed ack finishes a job": func(t *testing.T, p *program) {
			p.prefetch("ab")
			p.must(p.Tx())
			p.must(p.Ack(1, false))
			p.must(p.TxCommit())
			p.must(p.Close())
			require.Equal(t, []int{0}, p.failures())
		},
		"the broker closes the channel": func(t *testing.T, p *program) {
			p.prefetch("ab")
			p.must(p.Ack(3, false))
			p.expectClose(amqp.PreconditionFailed, "unknown delivery tag")
			require.Equal(t, []int{0, 0}, p.failures())
		},
		"the broker closes the connection": func(t *testing.T, p *program) {
			p.prefetch("ab")
			require.Error(t, p.Qos(1, 1, false))
			p.eventually("both are back", func() bool { return p.info().Ready == 2 })
			require.Equal(t, []int{0, 0}, p.failures())
		},
		"a deploy of Celery blames no task": func(t *testing.T, p *program) {
			for _, kind := range []string{"classic", "quorum"} {
				q := p.withQueue("."+kind, amqp.Table{"x-queue-type": kind})
				q.publish(amqp.Publishing{Headers: amqp.Table{"task": "work", "lang": "py"}, Body: []byte("a")})
				q.expect(q.consume(q.queue, "", false), "a")
				q.must(q.Close())
				require.Equal(t, []int{0}, q.failures())
			}
		},
		"100 peeks": func(t *testing.T, p *program) {
			p.send("a")
			for range 100 {
				p.get()
				p.reopen()
			}
			require.Equal(t, []int{0}, p.failures())
		},
		"100 workers that ack one job and leave": func(_ *testing.T, p *program) {
			q := p.withQueue(".limited", amqp.Table{"x-delivery-limit": 0}) // any failure makes a dead letter
			q.send(strings.Repeat("a", 102))
			for range 100 {
				q.must(q.Qos(3, 0, false))
				q.expect(q.consume(q.queue, "", false), "aaa")
				q.must(q.Ack(1, false))
				q.reopen()
			}
			q.expectLeft("aa", 0)
		},
	}.run(t)
}
