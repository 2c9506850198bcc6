package load

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/cmd/ferry/internal/bench/latency"
)

// errorsMax is the number of errors that ends a run.
const errorsMax = 1000

var errTooManyErrors = errors.New("too many errors")

// publish sends as fast as the window permits.
func (r *run) publish(ctx context.Context, c *client.Conn, l latency.Set) error {
	queue := r.queueOf(c)
	for ctx.Err() == nil && r.next(ctx) {
		if r.meter.errors.Load() > errorsMax {
			return errTooManyErrors
		}
		sent := time.Now()
		err := c.PublishAsync(ctx, queue, client.Message{Body: r.body()}, func(_ client.Receipt, err error) {
			now := time.Now()
			if err != nil {
				r.meter.fail(err)
			} else if r.meter.done(now) {
				l.Add(now.Sub(sent))
			}
		})
		if err != nil {
			return err
		}
	}
	return flush(ctx, c)
}

// flush waits for outstanding confirms.
func flush(ctx context.Context, c *client.Conn) error {
	ctx, cancel := context.WithTimeout(ctx, drainTimeout)
	defer cancel()
	return c.Flush(ctx)
}

// single waits for each confirm.
func (r *run) single(ctx context.Context, c *client.Conn, l latency.Set) error {
	queue := r.queueOf(c)
	for ctx.Err() == nil && r.next(ctx) {
		sent := time.Now()
		_, err := c.Publish(ctx, queue, client.Message{Body: r.body()})
		now := time.Now()
		if err != nil {
			r.meter.fail(err)
			if r.meter.errors.Load() > errorsMax {
				return errTooManyErrors
			}
		} else if r.meter.done(now) {
			l.Add(now.Sub(sent))
		}
	}
	return ctx.Err()
}

// endToEnd publishes on one connection and consumes on another. All consumers share
// the queue, so the bound of the backlog is common to all connections.
func (r *run) endToEnd(ctx context.Context, producer, consumer *client.Conn, l latency.Set) error {
	consuming, stop := context.WithCancel(ctx)
	defer stop()
	var wg sync.WaitGroup
	var consumed error
	wg.Go(func() { consumed = r.consume(consuming, consumer, l) })
	produced := r.produce(ctx, producer)
	if produced == nil {
		produced = r.drained(ctx)
	}
	stop()
	wg.Wait()
	return errors.Join(produced, consumed)
}

// produce publishes, and waits while the backlog is full.
func (r *run) produce(ctx context.Context, c *client.Conn) error {
	queue := r.queueOf(c)
	for ctx.Err() == nil && r.next(ctx) {
		if err := r.room(ctx); err != nil {
			return err
		}
		r.flow.published.Add(1)
		err := c.PublishAsync(ctx, queue, client.Message{Body: r.body()}, func(_ client.Receipt, err error) {
			if err != nil {
				r.flow.published.Add(-1)
				r.meter.fail(err)
			}
		})
		if err != nil {
			r.flow.published.Add(-1)
			return err
		}
		if r.meter.errors.Load() > errorsMax {
			return errTooManyErrors
		}
	}
	return flush(ctx, c)
}

// drain consumes until all connections together have acked the messages of the queue.
func (r *run) drain(ctx context.Context, c *client.Conn, l latency.Set) error {
	ctx, stop := context.WithDeadline(ctx, r.meter.end)
	defer stop()
	var wg sync.WaitGroup
	var consumed error
	wg.Go(func() { consumed = r.consume(ctx, c, l) })
	err := r.until(ctx, func(left int64) bool { return left <= 0 })
	stop()
	wg.Wait()
	return errors.Join(err, consumed)
}

// consume acks all messages. A message counts when its ack is confirmed.
func (r *run) consume(ctx context.Context, c *client.Conn, l latency.Set) error {
	for d, err := range c.Messages(ctx, r.queueOf(c), client.WithPrefetch(prefetch), client.WithPrefetchBytes(32<<20)) {
		if err != nil {
			if ctx.Err() != nil {
				return nil // the run has ended
			}
			return err
		}
		got := time.Now()
		sent := time.Unix(0, int64(binary.BigEndian.Uint64(d.Body)))
		if !got.Before(r.meter.start) {
			l.Add(got.Sub(sent))
		}
		d.AckAsync(func(err error) {
			if err != nil {
				r.meter.fail(err)
				return
			}
			r.flow.acked.Add(1)
			r.flow.wake()
			r.meter.done(time.Now())
		})
	}
	return nil
}

// flow counts the messages of the end-to-end workload.
type flow struct {
	published, acked atomic.Int64
	moved            chan struct{}
}

func (f *flow) wake() {
	select {
	case f.moved <- struct{}{}:
	default:
	}
}

const flowPoll = 2 * time.Millisecond

// room waits until the backlog has room for a message.
func (r *run) room(ctx context.Context) error {
	return r.until(ctx, func(behind int64) bool { return behind < int64(backlogPerConnection*r.o.Connections) })
}

// drained waits until all messages are acked.
func (r *run) drained(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, drainTimeout)
	defer cancel()
	return r.until(ctx, func(behind int64) bool { return behind <= 0 })
}

func (r *run) until(ctx context.Context, enough func(behind int64) bool) error {
	if enough(r.flow.published.Load() - r.flow.acked.Load()) {
		return nil
	}
	// Several goroutines share the channel, so each also uses a timer.
	t := time.NewTicker(flowPoll)
	defer t.Stop()
	for !enough(r.flow.published.Load() - r.flow.acked.Load()) {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-r.flow.moved:
		case <-t.C:
		}
	}
	return nil
}

// neighbourRate is more than one consumer acks per second. Its queue is filled with
// this number of messages for each second of the run.
const neighbourRate = 30_000

// Neighbours is the result of RunNeighbours. Rates are in messages per second,
// latencies in milliseconds.
type Neighbours struct {
	Size        int     `json:"size"`
	Connections int     `json:"connections"`
	Seconds     float64 `json:"seconds"` // of each of the four measurements

	BulkAlone  float64 `json:"bulk_alone_per_s"`  // bulk producers alone
	BulkBeside float64 `json:"bulk_beside_per_s"` // with a small publisher and consumer on other queues
	SingleP50  float64 `json:"single_p50_ms"`     // of that publisher, which waits for each confirm
	SingleP99  float64 `json:"single_p99_ms"`
	Consumed   float64 `json:"consumed_per_s"` // by that consumer

	QueueIn  float64 `json:"queue_in_per_s"`  // producers and the same number of
	QueueOut float64 `json:"queue_out_per_s"` // consumers on one queue
}

// RunNeighbours measures bulk producers alone, with one publisher and one
// consumer on other queues, alone once more, and with as many consumers on
// their own queue.
func RunNeighbours(ctx context.Context, o Options) (r Neighbours, err error) {
	o.Workload, o.Count, o.Queue = Publish, 0, ""
	if err := o.Validate(); err != nil {
		return r, err
	}
	o = o.withDefaults()
	r.Size, r.Connections, r.Seconds = o.Size, o.Connections, o.Duration.Seconds()
	before, err := runClean(ctx, o)
	if err != nil {
		return r, err
	}
	if err := r.otherQueues(ctx, o); err != nil {
		return r, fmt.Errorf("with clients on other queues: %w", err)
	}
	after, err := runClean(ctx, o)
	if err != nil {
		return r, err
	}
	r.BulkAlone = (before.PerSecond + after.PerSecond) / 2 // the speed of the machine varies
	if err := r.oneQueue(ctx, o); err != nil {
		return r, fmt.Errorf("on one queue: %w", err)
	}
	return r, nil
}

// runClean is Run, and also returns an error if messages failed.
func runClean(ctx context.Context, o Options) (Result, error) {
	r, err := Run(ctx, o, nil)
	if err == nil {
		err = r.Err()
	}
	return r, err
}

// otherQueues runs the producers with a small publisher and consumer on other queues.
func (r *Neighbours) otherQueues(ctx context.Context, o Options) error {
	return withQueue(ctx, o, func(c *client.Conn, queue string) error {
		fill := o
		fill.Queue, fill.Count = queue, uint64(neighbourRate*(o.Duration+warmup).Seconds())
		if _, err := runClean(ctx, fill); err != nil {
			return err
		}
		one := o
		one.Workload, one.Connections = PublishSingle, 1
		var bulk, single Result
		err := together(
			func() (err error) { bulk, err = runClean(ctx, o); return err },
			func() (err error) { single, err = runClean(ctx, one); return err },
			func() (err error) { r.Consumed, err = consumed(ctx, o, []*client.Conn{c}, queue); return err },
		)
		r.BulkBeside, r.SingleP50, r.SingleP99 = bulk.PerSecond, single.P50, single.P99
		return err
	})
}

// oneQueue runs the producers and the same number of consumers on one queue.
func (r *Neighbours) oneQueue(ctx context.Context, o Options) error {
	return withQueue(ctx, o, func(_ *client.Conn, queue string) error {
		conns, err := dial(ctx, o, o.Connections)
		defer closeAll(conns)
		if err != nil {
			return err
		}
		o.Queue = queue
		var bulk Result
		err = together(
			func() (err error) { bulk, err = runClean(ctx, o); return err },
			func() (err error) { r.QueueOut, err = consumed(ctx, o, conns, queue); return err },
		)
		r.QueueIn = bulk.PerSecond
		return err
	})
}

// consumed returns the rate of confirmed acks of one consumer on each connection,
// after the warm-up.
func consumed(ctx context.Context, o Options, conns []*client.Conn, queue string) (float64, error) {
	start := time.Now().Add(warmup)
	end := start.Add(o.Duration)
	ctx, cancel := context.WithDeadline(ctx, end)
	defer cancel()
	var acked atomic.Uint64
	var opts []client.ConsumeOption
	if o.Prefetch > 0 {
		opts = append(opts, client.WithPrefetch(o.Prefetch))
	}
	var work []func() error
	for _, c := range conns {
		work = append(work, func() error {
			for d, err := range c.Messages(ctx, queue, opts...) {
				if err != nil {
					if ctx.Err() != nil {
						return nil // the run has ended
					}
					return err
				}
				d.AckAsync(func(err error) {
					if now := time.Now(); err == nil && now.After(start) && now.Before(end) {
						acked.Add(1)
					}
				})
			}
			return nil
		})
	}
	err := together(work...)
	return float64(acked.Load()) / o.Duration.Seconds(), err
}

// together runs functions concurrently and joins their errors.
func together(work ...func() error) error {
	errs := make([]error, len(work))
	var wg sync.WaitGroup
	for i, f := range work {
		wg.Go(func() { errs[i] = f() })
	}
	wg.Wait()
	return errors.Join(errs...)
}

// withQueue runs f with a new queue and a connection, and deletes the queue.
func withQueue(ctx context.Context, o Options, f func(c *client.Conn, queue string) error) error {
	conns, err := dial(ctx, o, 1)
	defer closeAll(conns)
	if err != nil {
		return err
	}
	queue, err := newQueue(ctx, conns[0])
	if err != nil {
		return err
	}
	return errors.Join(f(conns[0], queue), deleteQueue(ctx, conns[0], queue, o.Timeout))
}

// newQueue creates a queue with a random name.
func newQueue(ctx context.Context, c *client.Conn) (string, error) {
	queue := randomName()
	return queue, c.CreateQueue(ctx, queue, client.QueueSettings{})
}

// deleteQueue deletes a queue, also after the end of ctx.
func deleteQueue(ctx context.Context, c *client.Conn, queue string, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), timeout)
	defer cancel()
	return c.DeleteQueue(ctx, queue)
}
