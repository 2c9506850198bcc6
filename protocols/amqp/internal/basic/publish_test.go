package basic_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
)

func TestPublish(t *testing.T) {
	tests{
		"confirms count from confirm.select and nack only for a full queue": func(t *testing.T, p *program) {
			full := p.withQueue(".full", amqp.Table{"x-max-length": 1, "x-overflow": "reject-publish"})
			p.publish(amqp.Publishing{})
			p.must(p.Confirm(false))
			confirms := p.NotifyPublish(make(chan amqp.Confirmation, 4))
			for _, queue := range []string{full.queue, full.queue, p.queue, "nowhere"} {
				p.must(p.Publish("", queue, false, false, amqp.Publishing{}))
			}
			for i, ack := range []bool{true, false, true, true} {
				require.Equal(t, amqp.Confirmation{DeliveryTag: uint64(i + 1), Ack: ack}, amqptest.Receive(t, confirms))
			}
		},
		"only the stored messages of a batch are confirmed": func(t *testing.T, p *program) {
			const bodies, room = "abcdefghij", 3
			p = p.withQueue(".full", amqp.Table{"x-max-length": room, "x-overflow": "reject-publish"})
			p.must(p.Confirm(false))
			confirms := p.NotifyPublish(make(chan amqp.Confirmation, len(bodies)))
			p.send(bodies)
			for i := range len(bodies) {
				require.Equal(t, amqp.Confirmation{DeliveryTag: uint64(i + 1), Ack: i < room}, amqptest.Receive(t, confirms))
			}
			require.Equal(t, bodies[:room], p.drain(p.queue))
		},
		"a mandatory message returns before its confirm": func(t *testing.T, p *program) {
			p.must(p.Confirm(false))
			confirms, returns := p.NotifyPublish(make(chan amqp.Confirmation, 2)), p.NotifyReturn(make(chan amqp.Return, 2))
			p.must(p.Publish("", p.queue, true, false, amqp.Publishing{Body: []byte("stays")}))
			p.must(p.Publish("amq.direct", "no key", true, false, amqp.Publishing{MessageId: "7", Body: []byte("back")}))
			for range 2 {
				require.True(t, amqptest.Receive(t, confirms).Ack)
			}
			require.Len(t, returns, 1)
			require.Equal(t, amqp.Return{
				ReplyCode: amqp.NoRoute, ReplyText: "NO_ROUTE", Exchange: "amq.direct", RoutingKey: "no key", MessageId: "7", Body: []byte("back"),
			}, <-returns)
		},
		"CC and BCC reach further queues, and BCC is removed": func(t *testing.T, p *program) {
			open, blind := p.withQueue(".cc", nil), p.withQueue(".bcc", nil)
			p.publish(amqp.Publishing{Headers: amqp.Table{"CC": []any{open.queue, int32(1), p.queue}, "BCC": []any{blind.queue}}})
			require.Equal(t, 1, p.ready())
			for _, each := range []*program{p, open, blind} {
				d := each.get()
				require.Equal(t, p.queue, d.RoutingKey)
				require.Equal(t, amqp.Table{"CC": []any{open.queue, int32(1), p.queue}}, d.Headers)
			}
		},
		"a key of CC or BCC that no binding can have is skipped, and does not count": func(t *testing.T, p *program) {
			last, long := p.withQueue(".last", nil), strings.Repeat("k", 256)
			copies := append(slices.Repeat([]any{"k"}, 997), long, "", long)
			p.publish(amqp.Publishing{Headers: amqp.Table{"CC": copies, "BCC": []any{long, last.queue, long}}})
			require.Equal(t, 1, p.ready())
			require.Equal(t, amqp.Table{"CC": copies}, last.get().Headers)
		},
		"wrong properties close the channel": func(t *testing.T, p *program) {
			keys := slices.Repeat([]any{"k"}, 1000)
			for part, m := range map[string]amqp.Publishing{
				"invalid expiration 'soon': no_integer": {Expiration: "soon"},
				"value_negative":                        {Expiration: "-1"},
				"value_too_large":                       {Expiration: strings.Repeat("9", 30)},
				"user_id property set to 'bob'":         {UserId: "bob"},
				"'CC' must be an array":                 {Headers: amqp.Table{"CC": "a"}},
				"at most 1000 routing keys":             {Headers: amqp.Table{"CC": keys[:1], "BCC": keys[1:]}},
				"fast reply consumer does not exist":    {ReplyTo: "amq.rabbitmq.reply-to"},
			} {
				other := p.other()
				other.publish(m)
				other.expectClose(amqp.PreconditionFailed, part)
			}
			p.publish(amqp.Publishing{UserId: "guest"})
			require.Equal(t, 1, p.ready())
		},
		"an expiration of 0 is a limit": func(t *testing.T, p *program) {
			p.publish(amqp.Publishing{Body: []byte("a"), Expiration: "0"})
			p.publish(amqp.Publishing{Body: []byte("b"), Expiration: "600000"})
			p.ready()
			p.eventually("one has expired", func() bool { return p.info().Expired == 1 })
			require.Equal(t, "b", p.drain(p.queue))
		},
		"priorities count only where they are declared": func(t *testing.T, p *program) {
			ranked := p.withQueue(".ranked", amqp.Table{"x-max-priority": 5})
			for to, want := range map[*program]string{p: "0159", ranked: "5910"} {
				for _, priority := range []uint8{0, 1, 5, 209} {
					to.publish(amqp.Publishing{Body: []byte{'0' + priority%10}, Priority: priority})
				}
				require.Equal(t, want, to.drain(to.queue))
			}
		},
		"x-delay holds only behind a delayed exchange": func(t *testing.T, p *program) {
			p.must(p.ExchangeDeclare(p.queue, "x-delayed-message", true, false, false, false, amqp.Table{"x-delayed-type": "fanout"}))
			p.must(p.QueueBind(p.queue, "", p.queue, false, nil))
			m := amqp.Publishing{Headers: amqp.Table{"x-delay": time.Hour.Milliseconds()}}
			p.must(p.Publish(p.queue, "", false, false, m))
			p.publish(m)
			require.Equal(t, 1, p.ready())
			require.EqualValues(t, 1, p.info().Scheduled)
		},
		"x-deduplication-header is the ID of a unique job": func(t *testing.T, p *program) {
			p.must(p.node.Conn.ChangeQueue(t.Context(), p.queue, client.QueueChange{OptionsChange: client.OptionsChange{SetRules: client.QueueRules{UniqueReplace: true}}}))
			p.declare(p.queue, nil)
			for i, id := range []any{"7", "x", 7} {
				p.publish(amqp.Publishing{Body: []byte{'a' + byte(i)}, Headers: amqp.Table{"x-deduplication-header": id}})
			}
			require.Equal(t, 2, p.ready())
			require.Equal(t, "cb", p.drain(p.queue))
		},
		"a purge does not overtake publishes": func(t *testing.T, p *program) {
			for range 500 {
				p.publish(amqp.Publishing{})
			}
			purged, err := p.QueuePurge(p.queue, false)
			p.must(err)
			require.Equal(t, 500, purged)
		},
		"a job is not acked if its successor has failed": func(t *testing.T, p *program) {
			p.send("ab")
			deliveries := p.consume(p.queue, "", false)
			first, second := p.expect(deliveries, "a"), p.expect(deliveries, "b")
			p.publish(amqp.Publishing{Body: []byte("c")})
			p.must(first.Ack(false))
			p.must(p.Publish("missing", "", false, false, amqp.Publishing{}))
			_ = second.Ack(false) // the channel may be closed already
			p.expectClose(amqp.NotFound, "NOT_FOUND - no exchange 'missing' in vhost '/'")
			require.Equal(t, "bc", p.other().drain(p.queue))
		},
		"a direct reply reaches the channel that has asked": func(t *testing.T, p *program) {
			const replyTo = "amq.rabbitmq.reply-to"
			server, replies := p.other(), p.consume(replyTo, "replies", true)
			p.publish(amqp.Publishing{ReplyTo: replyTo, CorrelationId: "1"})
			request := amqptest.Receive(t, server.consume(p.queue, "", true))
			require.True(t, strings.HasPrefix(request.ReplyTo, replyTo+"."), request.ReplyTo)
			server.must(server.Publish("", request.ReplyTo, false, false, amqp.Publishing{CorrelationId: request.CorrelationId, Body: []byte("r")}))
			require.Equal(t, "1", p.expect(replies, "r").CorrelationId)

			_, err := server.Consume(replyTo, "", false, false, false, false, nil)
			amqptest.RequireError(t, err, amqp.PreconditionFailed, "reply consumer cannot acknowledge")
			_, err = p.Consume(replyTo, "", true, false, false, false, nil)
			amqptest.RequireError(t, err, amqp.PreconditionFailed, "reply consumer already set")
			p.eventually("the reply queue is gone", func() bool {
				_, err := p.node.Conn.Queue(t.Context(), request.ReplyTo)
				return err != nil
			})
		},
		"a native message reaches AMQP": func(t *testing.T, p *program) {
			_, err := p.node.Conn.Publish(t.Context(), p.queue, client.Message{
				Body: []byte("n"), ContentType: "text/plain", CorrelationID: "c", ReplyTo: p.queue, Priority: client.Priority(7),
				Header: client.Header{"one": {"1"}, "two": {"a", "b"}},
			})
			p.must(err)
			d := p.expect(p.consume(p.queue, "mine", true), "n")
			require.Equal(t, amqp.Delivery{
				Acknowledger: d.Acknowledger, ConsumerTag: "mine", DeliveryTag: 1, RoutingKey: p.queue, Body: []byte("n"),
				ContentType: "text/plain", CorrelationId: "c", ReplyTo: p.queue, Priority: 7, DeliveryMode: amqp.Persistent,
				Headers: amqp.Table{"one": "1", "two": []any{"a", "b"}},
			}, d)
		},
		"an AMQP message reaches the Go client": func(t *testing.T, p *program) {
			p.publish(amqp.Publishing{
				Body: []byte("a"), ContentType: "text/plain", CorrelationId: "c", ReplyTo: "any text", Headers: amqp.Table{"n": int32(5)},
			})
			taken, err := p.node.Conn.Take(t.Context(), p.queue, client.TakeOptions{Wait: amqptest.Patience})
			p.must(err)
			require.Len(t, taken, 1)
			require.Equal(t, client.Message{
				Body: []byte("a"), ContentType: "text/plain", CorrelationID: "c", Header: client.Header{"n": {"5"}, "reply-to": {"any text"}},
				ReplyQueue: vhost.Default.Map("any text"),
			}, taken[0].Message)
		},
	}.run(t)
}
