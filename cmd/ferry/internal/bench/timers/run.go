// Package timers contains the workload of `ferry bench timers`: many delayed messages
// that become due under a steady load. It measures how late they arrive. It uses a
// cluster only through package client. Start reading at Run in run.go.
package timers

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/cmd/ferry/internal/bench/latency"
)

// Queues of the run. The cluster has no others.
const (
	timersQueue     = "timers"
	backgroundQueue = "background"
)

// run is the state of a run.
type run struct {
	o          Options
	control    *client.Conn
	conns      []*client.Conn
	loading    time.Duration
	begin      time.Time // of the window
	timers     *tally
	due        []*arrivals // by consumer
	background *background
}

// Run publishes the timers, receives them under the steady load, and returns the
// measurements. Result.Verdict decides whether they are good enough.
func Run(ctx context.Context, o Options) (Result, error) {
	if err := o.Validate(); err != nil {
		return Result{}, err
	}
	r := &run{o: o}
	defer r.close()
	if err := r.open(ctx); err != nil {
		return Result{}, err
	}
	before, err := r.term(ctx)
	if err != nil {
		return Result{}, err
	}
	if r.begin, err = r.load(ctx); err != nil {
		return Result{}, err
	}
	if err := r.window(ctx); err != nil {
		return Result{}, err
	}
	left, err := r.left(ctx)
	if err != nil {
		return Result{}, err
	}
	after, err := r.term(ctx)
	if err != nil {
		return Result{}, err
	}
	return r.result(left, after-before), nil
}

func (r *run) open(ctx context.Context) (err error) {
	if r.control, err = r.dial(ctx); err != nil {
		return err
	}
	return r.control.CreateQueue(ctx, backgroundQueue, client.QueueSettings{})
}

func (r *run) dial(ctx context.Context) (*client.Conn, error) {
	c, err := client.Dial(ctx, r.o.URL, client.WithName("ferry-bench"), client.WithRequestTimeout(requestTimeout))
	if err != nil {
		return nil, fmt.Errorf("connect to %s: %w", r.o.URL, err)
	}
	r.conns = append(r.conns, c)
	return c, nil
}

// close closes the connections. Errors do not change the result.
func (r *run) close() {
	for _, c := range r.conns {
		_ = c.Close()
	}
}

// window consumes the timers and runs the steady load until both are finished, or far
// too late.
func (r *run) window(ctx context.Context) error {
	deadline := r.begin.Add(r.o.Window + drainTimeout)
	ctx, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()
	consuming, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	var wg sync.WaitGroup
	with := func(f func(context.Context, *client.Conn) error) error {
		c, err := r.dial(ctx)
		if err != nil {
			return err
		}
		wg.Go(func() {
			if err := f(consuming, c); err != nil {
				stop(err)
			}
		})
		return nil
	}
	r.timers = newTally(r.o.N)
	r.background = newBackground(r.o, r.begin)
	err := errors.Join(with(r.background.consume), with(r.background.produce))
	for range consumers {
		a := &arrivals{lateness: latency.New()}
		r.due = append(r.due, a)
		err = errors.Join(err, with(func(ctx context.Context, c *client.Conn) error { return a.receive(ctx, c, r.timers) }))
	}
	if err == nil {
		err = r.wait(consuming)
	}
	stop(nil)
	wg.Wait()
	return err
}

// wait waits until all messages have arrived and are acked, or until the deadline. The
// result shows missing ones.
func (r *run) wait(ctx context.Context) error {
	r.o.Say("the window begins in %.1f s", time.Until(r.begin).Seconds())
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	timers, background := r.timers.all, r.background.all
	for timers != nil || background != nil {
		select {
		case <-timers:
			timers = nil
		case <-background:
			background = nil
		case <-tick.C:
			r.o.Tick(uint64(r.timers.count().arrived))
		case <-ctx.Done():
			if errors.Is(context.Cause(ctx), context.DeadlineExceeded) {
				return nil
			}
			return context.Cause(ctx)
		}
	}
	return nil
}

// left returns the number of messages in the queues.
func (r *run) left(ctx context.Context) (n uint64, err error) {
	for _, name := range []string{timersQueue, backgroundQueue} {
		q, err := r.control.Queue(ctx, name)
		if err != nil {
			return 0, err
		}
		n += q.Ready + q.Leased + q.Scheduled + q.Retrying + q.Parked + q.Dead
	}
	return n, nil
}

// term returns the term of the cluster's only group, which rises with each election.
func (r *run) term(ctx context.Context) (uint64, error) {
	info, err := r.control.Cluster(ctx)
	if err != nil {
		return 0, err
	}
	return info.Groups[0].Term, nil
}

// load publishes all timers and returns the beginning of their window, which is some
// time after the last confirm.
func (r *run) load(ctx context.Context) (begin time.Time, err error) {
	lead := loadLeast + time.Duration(r.o.N)*time.Second/loadPerSecond
	for range loadTries {
		if err := r.control.CreateQueue(ctx, timersQueue, client.QueueSettings{}); err != nil {
			return begin, err
		}
		since := time.Now()
		begin = since.Add(lead).Truncate(time.Millisecond) // the precision of DeliverAt
		if err := r.publishTimers(ctx, begin); err != nil {
			return begin, err
		}
		r.loading = time.Since(since)
		r.o.Say("%d timers published in %.1f s", r.o.N, r.loading.Seconds())
		if r.loading < lead-loadSpare {
			return begin, nil
		}
		r.o.Say("publishing took too long, the first timers are due: repeating it with more time")
		if err := r.control.DeleteQueue(ctx, timersQueue); err != nil {
			return begin, err
		}
		lead *= loadMore
	}
	return begin, fmt.Errorf("%d timers could not be published within %s", r.o.N, lead/loadMore)
}

// publishTimers publishes with several goroutines. The first error ends all of them.
func (r *run) publishTimers(ctx context.Context, begin time.Time) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	ranges := make(chan [2]int)
	var wg sync.WaitGroup
	for range loaders {
		wg.Go(func() {
			for next := range ranges {
				if err := r.publishRange(ctx, begin, next[0], next[1]); err != nil {
					cancel(err)
				}
			}
		})
	}
	for from := 0; from < r.o.N && ctx.Err() == nil; from += batch {
		ranges <- [2]int{from, min(from+batch, r.o.N)}
	}
	close(ranges)
	wg.Wait()
	return context.Cause(ctx)
}

func (r *run) publishRange(ctx context.Context, begin time.Time, from, to int) error {
	messages := make([]client.Message, 0, to-from)
	for i := from; i < to; i++ {
		body := make([]byte, bodyBytes)
		binary.BigEndian.PutUint64(body, uint64(i))
		after := time.Duration(rand.Int64N(r.o.Window.Milliseconds())) * time.Millisecond
		messages = append(messages, client.Message{Body: body, DeliverAt: begin.Add(after)})
	}
	results, err := r.control.PublishBatch(ctx, timersQueue, messages)
	if err != nil {
		return err
	}
	for _, result := range results {
		if result.Err != nil {
			return fmt.Errorf("publish a timer: %w", result.Err)
		}
	}
	return nil
}

// pace is the shortest sleep of the producer. It then sends all messages that are due.
const pace = time.Millisecond

// background is the steady load: a producer and a consumer. The producer has a timetable,
// from which latencies are measured: messages delayed by a stall are sent as soon as
// possible and count as late. A rate limiter would hide the stall.
type background struct {
	*tally
	begin    time.Time
	total    int
	interval time.Duration

	mu      sync.Mutex
	last    time.Time   // of the last confirm of an ack
	confirm latency.Set // until the confirm of the publish
	through latency.Set // until the confirm of the ack
}

func newBackground(o Options, begin time.Time) *background {
	b := &background{begin: begin, last: begin, confirm: latency.New(), through: latency.New()}
	if o.Rate > 0 {
		b.interval = time.Second / time.Duration(o.Rate)
		b.total = int(o.Window / b.interval)
	}
	b.tally = newTally(b.total)
	return b
}

// due returns the planned time of a message.
func (b *background) due(number uint64) time.Time {
	return b.begin.Add(time.Duration(number) * b.interval)
}

// produce publishes according to the timetable.
func (b *background) produce(ctx context.Context, c *client.Conn) error {
	timer := time.NewTimer(0)
	defer timer.Stop()
	for i := range uint64(b.total) {
		if wait := time.Until(b.due(i)); wait > 0 {
			timer.Reset(max(wait, pace))
			select {
			case <-timer.C:
			case <-ctx.Done():
				return ctx.Err()
			}
		}
		body := make([]byte, bodyBytes)
		binary.BigEndian.PutUint64(body, i)
		err := c.PublishAsync(ctx, backgroundQueue, client.Message{Body: body}, func(_ client.Receipt, err error) {
			if err != nil {
				b.fail(err)
				return
			}
			b.note(b.confirm, i, time.Now())
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// consume acks all messages until ctx ends.
func (b *background) consume(ctx context.Context, c *client.Conn) error {
	return consume(ctx, c, backgroundQueue, b.tally, func(*client.Delivery, time.Time) {},
		func(number uint64, now time.Time) { b.note(b.through, number, now) })
}

func (b *background) note(set latency.Set, number uint64, now time.Time) {
	b.mu.Lock()
	defer b.mu.Unlock()
	set.Add(now.Sub(b.due(number)))
	b.last = now
}

// measured returns the latencies so far, and the time from the end of the timetable to
// the last ack. It copies them, because late answers may still arrive.
func (b *background) measured() (confirm, through latency.Set, behind time.Duration) {
	b.mu.Lock()
	defer b.mu.Unlock()
	confirm, through = latency.New(), latency.New()
	confirm.Merge(b.confirm)
	through.Merge(b.through)
	return confirm, through, max(0, b.last.Sub(b.due(uint64(b.total))))
}
