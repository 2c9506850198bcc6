package basic_test

import (
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"
)

func TestRedeliveriesCountTheFailuresOfAQueueWithALimit(t *testing.T) {
	// headers returns those of a first delivery, and after each nack those of a get and of two kinds of consumers.
	headers := func(p *program) (all []amqp.Table) {
		fail := func(d amqp.Delivery) {
			all = append(all, d.Headers)
			p.must(d.Nack(false, true))
		}
		p.send("a")
		fail(p.get())
		fail(p.get())
		for _, prefetch := range []int{0, 1} {
			p.must(p.Qos(prefetch, 0, false))
			d := p.expect(p.consume(p.queue, "c", false), "a")
			p.must(p.Cancel("c", false))
			fail(d)
		}
		return all
	}
	counted := []amqp.Table{nil, {"ferry-failures": "1"}, {"ferry-failures": "2"}, {"ferry-failures": "3"}}
	tests{
		"no limit": func(t *testing.T, p *program) { require.Equal(t, make([]amqp.Table, 4), headers(p)) },
		"argument": func(t *testing.T, p *program) {
			require.Equal(t, counted, headers(p.withQueue(".limited", amqp.Table{"x-delivery-limit": 9})))
		},
		"policy": func(t *testing.T, p *program) {
			p.setPolicy(`{"failure-limit":9}`)
			require.Equal(t, counted, headers(p))
		},
		"a publish removes the header before deduplication": func(t *testing.T, p *program) {
			p.setPolicy(`{"failure-limit":9,"dedup-window":"1m","dedup-capacity":100}`)
			p.must(p.Confirm(false))
			confirms := p.NotifyPublish(make(chan amqp.Confirmation, 2))
			for _, failures := range []string{"1", "2"} {
				p.publish(amqp.Publishing{Headers: amqp.Table{"x-deduplication-header": "7", "ferry-failures": failures}})
				require.True(t, (<-confirms).Ack, "other properties would get a nack")
			}
			require.Equal(t, 1, p.ready())
			require.Equal(t, amqp.Table{"x-deduplication-header": "7"}, p.get().Headers)
		},
	}.run(t)
}
