package basic_test

import (
	"bytes"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
	"github.com/ferrymq/ferrymq/transport/api"
)

// subscribe replaces the queue of the program with an exclusive one, and consumes it without acks.
func (p *program) subscribe(settings client.QueueSettings) <-chan amqp.Delivery {
	q, err := p.QueueDeclare("", false, true, true, false, nil)
	p.must(err)
	p.queue = q.Name
	p.must(p.node.Conn.ChangeQueue(p.t.Context(), p.queue, client.QueueChange{Named: api.AllSettings, Settings: settings}))
	return p.consume(p.queue, "subscriber", true)
}

// requireEntries checks the log entries that a step needs on average, besides a few for gathered acks.
func (p *program) requireEntries(most int, step func()) {
	const steps = 100
	index := func() int {
		c, err := p.node.Conn.Cluster(p.t.Context())
		p.must(err)
		return int(c.Groups[0].AppliedIndex)
	}
	first, last, began := index(), 0, time.Now()
	for range steps {
		step()
		last = index() // also a pause, so that an ack does not share the entry of the next step by luck
	}
	byTimers := 3 * int(time.Since(began).Seconds())
	require.LessOrEqual(p.t, last-first, most*steps+steps/4+byTimers)
}

// requirePromptAcks publishes messages one at a time. They would need minutes if each ack waited.
func (p *program) requirePromptAcks(in <-chan amqp.Delivery, m client.Message) {
	m.Body = append(m.Body, 'a')
	began := time.Now()
	for range 2 * amqptest.Patience / time.Second {
		_, err := p.node.Conn.Publish(p.t.Context(), p.queue, m)
		p.must(err)
		amqptest.Receive(p.t, in)
		for p.info().Leased > 0 {
			require.Less(p.t, time.Since(began), amqptest.Patience)
		}
	}
}

func TestAutomaticAcks(t *testing.T) {
	t.Parallel()
	tests{
		"a call has entries for its request, its reply and the worker's ack": func(t *testing.T, p *program) {
			worker := p.other()
			requests, replies := worker.consume(p.queue, "", false), p.consume("amq.rabbitmq.reply-to", "", true)
			p.requireEntries(3, func() {
				p.publish(amqp.Publishing{ReplyTo: "amq.rabbitmq.reply-to"})
				d := amqptest.Receive(t, requests)
				p.must(d.Ack(false))
				p.must(worker.Qos(0, 0, false)) // waits for the ack
				p.must(worker.Publish("", d.ReplyTo, false, false, amqp.Publishing{Body: []byte("a")}))
				p.expect(replies, "a")
			})
		},
		"a broadcast has one entry, and the last acks follow by themselves": func(t *testing.T, p *program) {
			in := p.subscribe(client.QueueSettings{})
			p.must(p.QueueBind(p.queue, "", "amq.fanout", false, nil))
			p.requireEntries(1, func() {
				p.must(p.Publish("amq.fanout", "", false, false, amqp.Publishing{Body: []byte("a")}))
				p.expect(in, "a")
			})
			p.eventually("all are acked", func() bool { q := p.info(); return q.Acked == q.Published })
		},
		"a large broadcast counts with its share, so its acks wait too": func(t *testing.T, p *program) {
			both := []*program{p, p.other()}
			var all []<-chan amqp.Delivery
			for _, x := range both {
				all = append(all, x.subscribe(client.QueueSettings{}))
				p.must(x.QueueBind(x.queue, "", "amq.fanout", false, nil))
			}
			body, began := bytes.Repeat([]byte("a"), 100<<10), time.Now()
			p.must(p.Publish("amq.fanout", "", false, false, amqp.Publishing{Body: body}))
			for i, x := range both {
				require.True(t, bytes.Equal(body, amqptest.Receive(t, all[i]).Body))
				p.must(x.Flow(true))                                  // the writer has noted the message before it sends this answer
				p.must(p.node.Conn.ResumeQueue(t.Context(), x.queue)) // its entry would follow an ack
				require.True(t, x.info().Leased == 1 || time.Since(began) >= time.Second)
			}
			p.eventually("it is acked", func() bool { return p.info().Acked == 1 })
		},
		"a burst beyond the credit arrives": func(t *testing.T, p *program) {
			in, letters := p.subscribe(client.QueueSettings{}), strings.Repeat("abcde", 200)
			p.send(letters)
			p.expect(in, letters)
		},
		"they do not wait in a shared queue": func(t *testing.T, p *program) {
			p.requirePromptAcks(p.consume(p.queue, "", true), client.Message{})
		},
		"they do not wait if unacked messages fill the queue": func(t *testing.T, p *program) {
			p.requirePromptAcks(p.subscribe(client.QueueSettings{MaxMessages: 1}), client.Message{})
		},
		"they do not wait for groups, unique jobs and large messages": func(t *testing.T, p *program) {
			in := p.subscribe(client.QueueSettings{})
			for _, m := range []client.Message{{GroupKey: "g"}, {DedupID: "id"}, {Body: make([]byte, 64<<10)}} {
				p.requirePromptAcks(in, m)
			}
		},
		"they are sent before another channel deletes the queue": func(t *testing.T, p *program) {
			second, err := p.conn.Channel()
			p.must(err)
			in := p.subscribe(client.QueueSettings{})
			p.publish(amqp.Publishing{Body: []byte("a")})
			p.expect(in, "a")
			p.must(second.Flow(true)) // the writer has noted the message before it sends this answer
			_, err = second.QueueDelete(p.queue, false, false, false)
			p.must(err)
			drops, err := p.node.Conn.Drops(t.Context(), "")
			p.must(err)
			for _, d := range drops {
				require.NotEqual(t, p.queue, d.Name)
			}
		},
		"they are sent before the channel closes": func(t *testing.T, p *program) {
			q, err := p.QueueDeclare("", false, false, true, false, nil)
			p.must(err)
			p.queue = q.Name
			in := p.consume(p.queue, "", true)
			p.publish(amqp.Publishing{Body: []byte("a")})
			p.expect(in, "a")
			p.must(p.Close())
			require.EqualValues(t, 1, p.info().Acked)
		},
	}.run(t)
}
