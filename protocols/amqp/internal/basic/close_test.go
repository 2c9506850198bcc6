package basic_test

import (
	"strings"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/rabbit/declaration"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
	"github.com/ferrymq/ferrymq/transport/access"
)

var quorum = amqp.Table{"x-queue-type": "quorum"}

// reopen closes the channel, and opens another.
func (p *program) reopen() {
	p.t.Helper()
	p.must(p.Close())
	p.Channel = amqptest.Channel(p.t, p.conn)
}

// closeTable has the whole programs. These tests have the details.
func TestACloseCountsAFailureOnlyForTheFirstJobOfAChannel(t *testing.T) {
	t.Parallel()
	tests{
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
			second := p.withQueue(".second", quorum)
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
			require.Error(t, recoverAll(p.Channel, false))
			p.eventually("both are back", func() bool { return p.info().Ready == 2 })
			require.Equal(t, []int{0, 0}, p.failures())
		},
		"a deploy of Celery blames no task": func(t *testing.T, p *program) {
			for _, kind := range []string{"classic", "quorum"} {
				q := p.withQueue("."+kind, amqp.Table{"x-queue-type": kind})
				q.publish(amqp.Publishing{Headers: amqp.Table{"task": "work", "lang": "py", "id": "1"}, Body: []byte("a")})
				q.expect(q.consume(q.queue, "", false), "a")
				q.must(q.Close())
				require.Equal(t, []int{0}, q.failures())
			}
		},
		"another program with the headers task and lang is not Celery": func(t *testing.T, p *program) {
			p.publish(amqp.Publishing{Headers: amqp.Table{"task": "translate", "lang": "fr"}, Body: []byte("a")})
			p.expect(p.consume(p.queue, "", false), "a")
			p.must(p.Close())
			require.Equal(t, []int{1}, p.failures())
		},
		"the head of a second queue": func(t *testing.T, p *program) {
			second := p.withQueue(".second", quorum)
			second.send("x")
			for _, finishes := range []bool{true, false} {
				p.prefetch("a")
				p.expect(p.consume(second.queue, "second", false), "x")
				if finishes {
					p.must(p.Ack(1, false))
				}
				p.reopen()
			}
			require.Equal(t, []int{1}, p.failures())
			require.Equal(t, []int{0}, second.failures())
		},
	}.runWith(t, quorum)
}

func TestTheQueueDecidesWhetherACloseIsAFailure(t *testing.T) {
	t.Parallel()
	node := amqptest.Start(t)
	for name, c := range map[string]struct {
		arguments, headers amqp.Table
		policy             string
		failures           int
	}{
		"classic":         {},
		"failure-limit":   {policy: `{"failure-limit":10}`},
		"unlimited":       {arguments: amqp.Table{"x-delivery-limit": -1}, policy: `{"failure-limit":10}`},
		"tenant":          {headers: amqp.Table{"ferry-tenant": "a"}, policy: `{"fair":true}`},
		"quorum":          {arguments: quorum, failures: 1},
		"argument":        {arguments: amqp.Table{"x-delivery-limit": 5}, failures: 1},
		"delivery-limit":  {arguments: quorum, policy: `{"delivery-limit":5}`, failures: 1},
		"single-consumer": {arguments: amqp.Table{"x-single-active-consumer": true}, failures: 1},
		"group":           {headers: amqp.Table{"ferry-group": "a"}, failures: 1},
	} {
		t.Run(name, func(t *testing.T) {
			p := connect(t, node, name, amqp.Config{})
			p.declare(name, c.arguments)
			if c.policy != "" {
				p.setPolicy(c.policy)
			}
			p.publish(amqp.Publishing{Headers: c.headers, Body: []byte("a")})
			p.expect(p.consume(name, "", false), "a")
			p.must(p.Close())
			require.Equal(t, []int{c.failures}, p.failures())
		})
	}
	t.Run("restarts reach no limit and open no breaker", func(t *testing.T) {
		p := connect(t, node, "delayed", amqp.Config{})
		p.declare(p.queue, nil)
		p.setPolicy(`{"failure-limit":2,"breaker":true}`)
		p.send(strings.Repeat("a", 12))
		for range 3 {
			var workers []*program
			for range 12 {
				w := p.other()
				w.must(w.Qos(1, 0, false))
				w.expect(w.consume(p.queue, "", false), "a")
				workers = append(workers, w)
			}
			for _, w := range workers {
				w.must(w.conn.Close())
			}
			require.Equal(t, client.BreakerClosed, p.info().Breaker.State)
		}
		require.Equal(t, make([]int, 12), p.failures())
	})
}

func (p *program) setPolicy(definition string) {
	p.t.Helper()
	p.must(declaration.SetPolicy(p.t.Context(), p.node.Conn,
		access.Policy{Vhost: "/", Name: p.queue, Pattern: "^" + p.queue + "$", Definition: []byte(definition)}))
}

func TestACloseOnlyReturnsTheJobOfASecondQueue(t *testing.T) {
	t.Parallel()
	p := connect(t, amqptest.Start(t), "q", amqp.Config{})
	p.declare(p.queue, nil)
	second := p.withQueue(".second", amqp.Table{"x-queue-type": "quorum", "x-delivery-limit": 0})
	second.setPolicy(`{"retry":"fixed","retry-base":"5m"}`)
	second.send("x")
	p.prefetch("a")
	p.expect(p.consume(second.queue, "second", false), "x")
	p.must(p.Ack(1, false))
	p.reopen()
	q := second.info()
	require.Equal(t, []uint64{1, 0, 0}, []uint64{q.Ready, q.Retrying, q.Dead})
}
