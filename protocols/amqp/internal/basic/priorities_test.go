package basic_test

import (
	"strings"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
)

// sendRanked publishes a, b, c and so on with these priorities.
func (p *program) sendRanked(priorities ...uint8) {
	p.t.Helper()
	for i, priority := range priorities {
		p.publish(amqp.Publishing{Body: []byte{'a' + byte(i)}, Priority: priority})
	}
	p.ready()
}

func (p *program) consumeRanked(priority int64) <-chan amqp.Delivery {
	p.t.Helper()
	deliveries, err := p.Consume(p.queue, "", false, false, false, false, amqp.Table{"x-priority": priority})
	p.must(err)
	return deliveries
}

func TestPriorities(t *testing.T) {
	tests{
		"a queue has the levels that it declares, unscaled": func(t *testing.T, p *program) {
			for name, c := range map[string]struct {
				arguments amqp.Table
				want      string
			}{
				".255":    {amqp.Table{"x-max-priority": 255}, "gfedcba"},
				".100":    {amqp.Table{"x-max-priority": 100}, "efgdcba"},
				".31":     {amqp.Table{"x-max-priority": 31}, "bcdefga"},
				".quorum": {amqp.Table{"x-queue-type": "quorum"}, "bcdefga"},
			} {
				to := p.withQueue(name, c.arguments)
				to.sendRanked(30, 31, 32, 33, 100, 101, 255)
				to.declare(to.queue, c.arguments)
				require.Equal(t, c.want, to.drain(to.queue), name)
			}
		},
		"a native consumer can read a priority above 31": func(t *testing.T, p *program) {
			to := p.withQueue(".100", amqp.Table{"x-max-priority": 100})
			to.sendRanked(40, 100)
			taken, err := p.node.Conn.Take(t.Context(), to.queue, client.TakeOptions{Max: 1})
			p.must(err)
			require.Equal(t, "b", string(taken[0].Body))
			require.EqualValues(t, client.MaxPriority, *taken[0].Priority)
		},
		"a moved message keeps a priority above 31": func(t *testing.T, p *program) {
			to := p.withQueue(".100", amqp.Table{"x-max-priority": 100})
			p.sendRanked(40, 100, 50)
			var refs []client.MessageRef
			var shown []uint8
			for m, err := range p.node.Conn.BrowseMessages(t.Context(), p.queue, client.Filter{}) {
				p.must(err)
				refs, shown = append(refs, m.MessageRef), append(shown, m.Priority)
			}
			require.Equal(t, []uint8{40, 100, 50}, shown)
			_, err := p.node.Conn.MoveMessages(t.Context(), p.queue, client.Move{To: to.queue}, refs...)
			p.must(err)
			require.Equal(t, "bca", to.drain(to.queue))
		},
		"a dead letter keeps a priority above 31": func(t *testing.T, p *program) {
			to := p.withQueue(".100", amqp.Table{"x-max-priority": 100})
			routed := p.withQueue(".routed", amqp.Table{"x-max-length": 0, "x-dead-letter-exchange": "", "x-dead-letter-routing-key": to.queue})
			moved := p.withQueue(".moved", amqp.Table{"x-max-length": 0})
			p.must(p.node.Conn.ChangeQueue(t.Context(), moved.queue, client.QueueChange{OptionsChange: client.OptionsChange{DeadLetterTarget: &to.queue}}))
			for _, from := range []*program{routed, moved} {
				from.sendRanked(40, 100, 50)
				p.eventually("all have arrived", func() bool { return to.info().Ready == 3 })
				require.Equal(t, "bca", to.drain(to.queue), from.queue)
			}
		},
		"a standby consumer gets only what the others have no prefetch for": func(t *testing.T, p *program) {
			standby := p.other().consumeRanked(-5)
			p.must(p.Qos(3, 0, false))
			first := p.consumeRanked(1 << 40)
			p.send("abcd")
			last := p.expect(first, "abc")
			p.expect(standby, "d")
			p.must(last.Ack(true))
			p.eventually("they are acked", func() bool { return p.info().Acked == 3 })
			p.send("ef")
			p.expect(first, "ef")
		},
		"a preferred consumer without a prefetch gets a whole backlog": func(t *testing.T, p *program) {
			p.must(p.node.Conn.PauseQueue(t.Context(), p.queue))
			p.other().consume(p.queue, "", false)
			first := p.consumeRanked(1)
			backlog := strings.Repeat("abcdefghij", 30)
			p.send(backlog)
			p.must(p.node.Conn.ResumeQueue(t.Context(), p.queue))
			p.expect(first, backlog)
		},
	}.run(t)
}

func TestPrioritiesAreAcceptedAsBeforeUntilTheVersionIsRaised(t *testing.T) {
	p := connect(t, amqptest.Start(t, "--machine-version", "10"), "q", amqp.Config{})
	p.declare(p.queue, amqp.Table{"x-max-priority": 100})
	p.sendRanked(40, 100)
	require.Equal(t, "ab", p.drain(p.queue))
	standby, first := p.consumeRanked(-5), p.consumeRanked(10)
	p.send("cd")
	p.expect(standby, "c")
	p.expect(first, "d")
}
