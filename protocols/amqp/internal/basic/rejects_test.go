package basic_test

import (
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
)

// prefetch starts the consumer "c", and receives a message for each letter. Their tags begin with 1.
func (p *program) prefetch(letters string) {
	p.t.Helper()
	p.send(letters)
	p.must(p.Qos(len(letters), 0, false))
	p.expect(p.consume(p.queue, "c", false), letters)
}

// requeue rejects the messages with the tags from first to last.
func (p *program) requeue(first, last uint64) {
	p.t.Helper()
	for tag := first; tag <= last; tag++ {
		p.must(p.Reject(tag, true))
	}
}

// nack requeues the messages with the tags from first to last, each with its own basic.nack.
func (p *program) nack(first, last uint64) {
	p.t.Helper()
	for tag := first; tag <= last; tag++ {
		p.must(p.Nack(tag, false, true))
	}
}

// expectLeft checks which messages have not failed, after all that the channel has sent.
func (p *program) expectLeft(letters string, failed int) {
	p.t.Helper()
	p.ready()
	require.EqualValues(p.t, failed, p.info().Dead)
	require.Equal(p.t, letters, p.drain(p.queue))
}

// needsRealTime skips a test whose cancel must reach the node in time, which a busy machine may prevent.
func needsRealTime(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
}

func TestTheRejectsOfAConsumerThatStopsCountOneFailure(t *testing.T) {
	t.Parallel()
	node := amqptest.Start(t)
	for name, test := range (tests{
		"before the cancel": func(t *testing.T, p *program) {
			needsRealTime(t)
			p.prefetch("abcdefghijkl")
			p.requeue(1, 12)
			p.must(p.Cancel("c", false))
			p.expectLeft("bcdefghijkl", 1)
		},
		"across the cancel": func(t *testing.T, p *program) {
			needsRealTime(t)
			p.prefetch("abcd")
			p.requeue(1, 2)
			p.must(p.Cancel("c", false))
			p.requeue(3, 4)
			p.expectLeft("bcd", 1)
		},
		"after the cancel": func(_ *testing.T, p *program) {
			p.prefetch("abcd")
			p.must(p.Cancel("c", false))
			p.requeue(1, 4)
			p.expectLeft("bcd", 1)
		},
		"nacks after the cancel": func(_ *testing.T, p *program) {
			p.prefetch("abcde")
			p.must(p.Ack(1, false))
			p.must(p.Cancel("c", false))
			p.nack(2, 5)
			p.expectLeft("cde", 1)
		},
		"one nack for all after the cancel": func(_ *testing.T, p *program) {
			p.prefetch("abcde")
			p.must(p.Ack(1, false))
			p.must(p.Cancel("c", false))
			p.must(p.Nack(5, true, true))
			p.expectLeft("cde", 1)
		},
		"but all nacks count before a finished job": func(_ *testing.T, p *program) {
			p.prefetch("abcd")
			p.must(p.Ack(4, false))
			p.must(p.Cancel("c", false))
			p.nack(1, 3)
			p.expectLeft("", 3)
		},
		"but all nacks count if only a nack came before the cancel": func(_ *testing.T, p *program) {
			p.prefetch("abc")
			p.nack(1, 1)
			p.must(p.Cancel("c", false))
			p.nack(2, 3)
			p.expectLeft("", 3)
		},
		"but all nacks count between acks": func(_ *testing.T, p *program) {
			p.prefetch("abcde")
			p.must(p.Ack(1, false))
			p.must(p.Cancel("c", false))
			p.nack(2, 2)
			p.must(p.Ack(3, false))
			p.nack(4, 5)
			p.expectLeft("", 3)
		},
		"thousands on a slow link": func(t *testing.T, p *program) {
			needsRealTime(t)
			p.prefetch(strings.Repeat("a", 3000))
			p.requeue(1, 10) // TCP's first window
			time.Sleep(150 * time.Millisecond)
			p.requeue(11, 3000)
			p.must(p.Cancel("c", false))
			require.Equal(t, 2999, p.ready())
		},
		"the job that fails after the cancel": func(t *testing.T, p *program) {
			needsRealTime(t)
			p.prefetch("abcd")
			p.requeue(2, 4)
			p.must(p.Cancel("c", false))
			p.requeue(1, 1)
			p.expectLeft("bcd", 1)
		},
		"the oldest if it is rejected last": func(t *testing.T, p *program) {
			needsRealTime(t)
			p.prefetch("abcd")
			p.requeue(2, 4)
			p.requeue(1, 1)
			p.must(p.Cancel("c", false))
			p.expectLeft("bcd", 1)
		},
		"the job whose handler has raised": func(t *testing.T, p *program) {
			needsRealTime(t)
			p.prefetch("abcdefghijkl")
			p.requeue(2, 12)
			p.must(p.Cancel("c", false))
			p.must(p.Close())
			p.other().expectLeft("bcdefghijkl", 1)
		},
		"but all count behind an unacked message without a cancel": func(_ *testing.T, p *program) {
			p.prefetch("abc")
			p.requeue(2, 3)
			p.eventually("both have failed", func() bool { return p.info().Dead == 2 })
		},
		"but all count without a cancel": func(_ *testing.T, p *program) {
			p.prefetch("abcdefghijkl")
			p.requeue(1, 12)
			p.eventually("all have failed", func() bool { return p.info().Dead == 12 })
		},
		"but all count before another method": func(_ *testing.T, p *program) {
			p.prefetch("abcd")
			p.requeue(1, 3)
			p.must(p.Ack(4, false))
			p.must(p.Cancel("c", false))
			p.expectLeft("", 3)
		},
		"but all count before a close": func(_ *testing.T, p *program) {
			p.prefetch("abcd")
			p.requeue(1, 3)
			p.must(p.Close())
			p.other().expectLeft("d", 3)
		},
		"but all count before the cancel of another consumer": func(_ *testing.T, p *program) {
			p.prefetch("abc")
			p.declare(p.queue+"-idle", nil)
			p.consume(p.queue+"-idle", "idle", false)
			p.requeue(1, 3)
			p.must(p.Cancel("idle", false))
			p.expectLeft("", 3)
		},
		"but all count with a prefetch of 1": func(_ *testing.T, p *program) {
			p.send("abc")
			p.must(p.Qos(1, 0, false))
			deliveries := p.consume(p.queue, "c", false)
			for _, letter := range "abc" {
				p.must(p.expect(deliveries, string(letter)).Reject(true))
			}
			p.must(p.Cancel("c", false))
			p.expectLeft("", 3)
		},
	}) {
		t.Run(name, func(t *testing.T) {
			p := connect(t, node, strings.ReplaceAll(name, " ", "-"), amqp.Config{})
			// One failure reaches the limit, so the dead letters show which messages have failed.
			p.declare(p.queue, amqp.Table{"x-queue-type": "quorum", "x-delivery-limit": 0})
			test(t, p)
		})
	}
}

func TestAWorkerThatCancelsBeforeItsBatchGetsPastItsPoison(t *testing.T) {
	t.Parallel()
	p := connect(t, amqptest.Start(t), "q", amqp.Config{})
	p.declare(p.queue, amqp.Table{"x-queue-type": "quorum", "x-delivery-limit": 3})
	p.send("axaxxxx" + strings.Repeat("a", 60))
	done := 0
	for range 10 {
		p.must(p.Qos(5, 0, false))
		deliveries := p.consume(p.queue, "c", false)
		var batch []amqp.Delivery
		for range 5 {
			batch = append(batch, amqptest.Receive(t, deliveries))
		}
		p.must(p.Cancel("c", false))
		for _, d := range batch {
			if d.Body[0] == 'x' {
				p.must(d.Nack(false, true))
			} else {
				p.must(d.Ack(false))
				done++
			}
		}
		p.reopen()
	}
	require.Equal(t, 30, done, "each poison message takes 4 of the 50 deliveries")
	require.EqualValues(t, 5, p.info().Dead)
}
