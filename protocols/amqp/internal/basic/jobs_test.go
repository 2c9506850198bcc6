package basic_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
)

var uniqueJobs = amqp.Table{"x-message-deduplication": true}

func jobOf(id any, body string) amqp.Publishing {
	return amqp.Publishing{Body: []byte(body), Headers: amqp.Table{"x-deduplication-header": id}}
}

// withJobs returns another connection with a unique queue that has n jobs "a", whose IDs begin at 0.
func (p *program) withJobs(n int) *program {
	p = p.withQueue("-unique", uniqueJobs)
	for id := range n {
		p.publish(jobOf(id, "a"))
	}
	require.Equal(p.t, n, p.ready())
	return p
}

func TestAWorkerThatPublishesItsJobAgainKeepsIt(t *testing.T) {
	const jobs = 8
	all := tests{}
	for _, steps := range [][]string{
		{"ack", "publish"}, {"result", "ack", "publish"}, {"reject", "publish"},
		{"publish", "ack"}, {"publish", "reject"}, {"publish"},
		{"ack", "publish", "commit"}, {"publish", "ack", "commit"}, {"reject", "publish", "commit"},
		{"publish", "commit", "ack", "commit"}, {"ack", "rollback", "publish", "commit", "ack", "commit"},
	} {
		for _, by := range []string{"consume", "get"} {
			all[fmt.Sprint(by, steps)] = func(t *testing.T, results *program) {
				p, noAck := results.withJobs(jobs), len(steps) == 1
				if steps[len(steps)-1] == "commit" {
					p.must(p.Tx())
				}
				next := func() amqp.Delivery {
					d, _, err := p.Get(p.queue, noAck)
					p.must(err)
					return d
				}
				if by == "consume" {
					in := p.consume(p.queue, "", noAck)
					next = func() amqp.Delivery { return amqptest.Receive(t, in) }
				}
				for id := range jobs {
					d := next()
					for _, step := range steps {
						p.must(map[string]func() error{
							"ack":     func() error { return d.Ack(false) },
							"reject":  func() error { return d.Reject(false) },
							"publish": func() error { return p.Publish("", p.queue, false, false, jobOf(id, "b")) },
							"result":  func() error { return p.Publish("", results.queue, false, false, amqp.Publishing{}) },
							"commit":  p.TxCommit, "rollback": p.TxRollback,
						}[step]())
					}
				}
				p.ready()
				require.Zero(t, p.info().Duplicates)
				for range jobs {
					if by == "get" {
						p.eventually("a second run is ready", func() bool { return p.info().Ready > 0 })
					}
					require.Equal(t, "b", string(next().Body))
				}
			}
		}
	}
	all.run(t)
}

func TestDeduplicationBesideARunningJob(t *testing.T) {
	tests{
		"only the first copy of the job's own channel is stored": func(t *testing.T, p *program) {
			p = p.withJobs(1)
			d, sibling := p.get(), *p
			sibling.Channel = amqptest.Channel(t, p.conn)
			sibling.publish(jobOf(0, "x"))
			sibling.ready()
			p.publish(jobOf(0, "b"))
			p.publish(jobOf(0, "y"))
			require.Zero(t, p.ready(), "the copy waits for the ack")
			p.must(d.Ack(false))
			require.Equal(t, "b", p.drain(p.queue))
		},
		"another queue that runs the same message drops the copy": func(t *testing.T, p *program) {
			p, other := p.withJobs(0), p.withQueue("-other", uniqueJobs)
			m := jobOf(0, "a")
			m.Headers["CC"] = []any{other.queue}
			p.publish(m)
			p.get()
			other.get()
			p.publish(m)
			p.ready()
			require.Zero(t, p.info().Duplicates)
			require.EqualValues(t, 1, other.info().Duplicates)
		},
		"a pipeline does not wait for each ack": func(t *testing.T, p *program) {
			const jobs = 100
			for exchange, from := range map[string]*program{"": p.withJobs(0), "amq.direct": p} {
				to := p.withQueue("-next"+exchange, nil)
				p.must(p.QueueBind(to.queue, to.queue, "amq.direct", false, nil))
				for id := range jobs {
					from.publish(jobOf(id, "a"))
				}
				from.expect(from.consume(from.queue, "", false), strings.Repeat("a", jobs))
				for id := range jobs {
					p.must(from.Ack(uint64(id+1), false))
					p.must(from.Publish(exchange, to.queue, false, false, jobOf(id, "b")))
				}
				from.ready()
				taken, err := p.node.Conn.Take(t.Context(), to.queue, client.TakeOptions{Max: jobs})
				p.must(err)
				require.Len(t, taken, jobs)
				entries := slices.CompactFunc(taken, func(a, b client.Taken) bool { return a.ID.Index == b.ID.Index })
				require.Less(t, len(entries), jobs, "publishes share log entries")
			}
		},
		"a queue becomes unique under its consumer": func(t *testing.T, p *program) {
			in := p.consume(p.queue, "", false)
			unique := client.QueueChange{OptionsChange: client.OptionsChange{SetRules: client.QueueRules{Unique: true}}}
			for range 2 {
				for range 20 {
					p.publish(jobOf(0, "a"))
					d := p.expect(in, "a")
					p.must(p.Publish("amq.direct", "nowhere", false, false, amqp.Publishing{})) // delays the ack
					p.must(d.Ack(false))
				}
				p.ready()
				p.must(p.node.Conn.ChangeQueue(t.Context(), p.queue, unique))
			}
		},
		"a window ignores the order of headers, and lets no copy pass": func(t *testing.T, p *program) {
			p = p.withJobs(0)
			p.must(p.node.Conn.ChangeQueue(t.Context(), p.queue, client.QueueChange{Settings: client.QueueSettings{Dedup: time.Hour, DedupCapacity: 10}}))
			p.must(p.Confirm(false))
			m, inner := jobOf(0, "a"), amqp.Table{"a": 1, "b": 2, "c": 3}
			m.Headers["table"], m.Headers["array"] = inner, []any{inner, 1}
			confirmed := func() bool {
				c, err := p.PublishWithDeferredConfirm("", p.queue, false, false, m)
				p.must(err)
				return c.Wait()
			}
			require.True(t, confirmed())
			d := p.get()
			require.True(t, confirmed())
			m.Headers["array"] = []any{1, inner}
			require.False(t, confirmed())
			p.must(d.Ack(false))
			m.Headers["array"] = []any{inner, 1}
			for try := range 20 {
				m.Headers["traceparent"] = fmt.Sprint(try)
				require.True(t, confirmed())
			}
			require.Zero(t, p.ready())
		},
		"a Go worker publishes after AckAsync, or in a Tx": func(t *testing.T, p *program) {
			const jobs = 100
			p = p.withJobs(jobs)
			conn, receipts := p.node.Conn, make(chan client.Receipt, jobs)
			done := func(r client.Receipt, err error) {
				assert.NoError(t, err)
				receipts <- r
			}
			_, err := conn.Consume(t.Context(), p.queue, func(ctx context.Context, d *client.Delivery) error {
				next := client.Message{DedupID: d.DedupID, Delay: time.Hour}
				if d.DedupID != "0" {
					d.AckAsync(nil)
					return conn.PublishAsync(t.Context(), p.queue, next, done)
				}
				r, err := conn.Publish(ctx, p.queue, next)
				assert.True(t, err == nil && r.Duplicate, "before the ack, the receipt reports the duplicate")
				tx := conn.NewTx()
				tx.Publish(p.queue, next)
				tx.Ack(d)
				_, err = tx.Commit(t.Context())
				done(client.Receipt{}, err)
				return err
			})
			p.must(err)
			for range jobs {
				require.False(t, amqptest.Receive(t, receipts).Duplicate)
			}
			require.EqualValues(t, jobs, p.info().Scheduled)
		},
	}.run(t)
}
