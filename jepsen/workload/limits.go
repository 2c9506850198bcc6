package workload

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/jepsen/check"
	"github.com/ferrymq/ferrymq/jepsen/history"
)

const (
	limitsReject = "limits-reject"
	limitsOldest = "limits-oldest" // the oldest become dead letters
	limitsNew    = "limits-new"    // new ones are dropped

	limitsMax   = 10
	limitsReads = 10 // of each queue in a second
)

var limitsQueues = []string{limitsReject, limitsOldest, limitsNew}

// Limits has queues that get twice as many messages as their consumers can handle,
// and are full most of the time.
type Limits struct{ *crew }

func (w *Limits) Name() string { return "limits" }

// Setup creates a queue for each overflow policy.
func (w *Limits) Setup(ctx context.Context, e *Env) error {
	w.crew = newCrew(e, w.Name())
	for i, queue := range limitsQueues {
		s := client.QueueSettings{
			FailureLimit: client.FailureLimitUnlimited, Retry: atOnce, MaxMessages: limitsMax,
			Overflow: []client.Overflow{client.OverflowReject, client.OverflowDropOldest, client.OverflowDropNew}[i],
		}
		if err := w.setup(ctx, s, queue); err != nil {
			return err
		}
	}
	return nil
}

// Run has one consumer of each queue, with one handler, and a client that reads the
// counts.
func (w *Limits) Run(ctx context.Context, e *Env) error {
	each := e.Rate / float64(len(limitsQueues))
	hold := time.Duration(2 / each * float64(time.Second))
	for i, queue := range limitsQueues {
		w.join(member{
			consuming: consuming{Queue: queue, Prefetch: 4, Concurrency: 1}, place: i,
			handle: func(d *Delivery) {
				d.Hold(hold)
				w.take(d)
			},
		})
		w.produce(ctx, i, each, func(ctx context.Context, p *producer) {
			w.check(p.publishOrDrop(ctx, queue, func(err error) { w.check(err) }))
		})
		w.produce(ctx, i+1, limitsReads, func(ctx context.Context, p *producer) {
			_, err := p.Read(context.WithoutCancel(ctx), queue)
			w.check(err)
		})
	}
	w.producing.Wait()
	return w.err()
}

// publishOrDrop publishes a message that the queue may drop.
func (p *producer) publishOrDrop(ctx context.Context, queue string, done func(error)) error {
	o, m := p.message(queue, p.key(), p.rand.IntN(256))
	return p.send(ctx, o, m, done)
}

func (w *Limits) take(d *Delivery) { d.AckThen(func(err error) { w.check(err, client.ErrLeaseLost) }) }

// Drain also empties the dead-letter queue with the dropped messages.
func (w *Limits) Drain(ctx context.Context, _ *Env) error {
	dlq := limitsOldest + ".dlq"
	w.join(member{consuming: consuming{Queue: dlq, Prefetch: 64}, handle: w.take})
	return w.drain(ctx, append([]string{dlq}, limitsQueues...)...)
}

func (w *Limits) Checkers(scale float64) []check.Checker {
	some := floor(200, scale)
	return []check.Checker{
		check.Limits{Workload: w.Name(), Queues: limitsQueues, Max: limitsMax, Floors: check.LimitsFloors{
			Reads: floor(100, scale), Full: floor(30, scale), Refused: some, Dropped: some,
		}},
		check.Outcomes{Workload: w.Name(), Queues: []string{limitsReject}, Floors: check.OutcomesFloors{Confirmed: some, Delivered: some}},
		check.Outcomes{Workload: w.Name(), Queues: []string{limitsNew}, Floors: check.OutcomesFloors{Confirmed: some, Delivered: some}},
		check.Outcomes{Workload: w.Name(), Queues: []string{limitsOldest}, Deaths: []string{"overflow"}, Floors: check.OutcomesFloors{
			Confirmed: floor(500, scale), Delivered: floor(500, scale), Dead: some,
		}},
	}
}

const (
	throttleRated   = "brakes-rated"
	throttleBreaker = "brakes-breaker"

	throttleRate     = 40 // messages a second
	throttleBurst    = 8
	throttlePrefetch = 8
	throttleMembers  = 2

	throttleShut = 300 * time.Millisecond // how long the breaker stays open
	throttleOpen = 500 * time.Millisecond // pause between two openings

	// Every fourth of these pauses begins with an outage. It opens the breakers of the queue and its consumers.
	throttleOutageEvery = 4
	throttleOutage      = 200 * time.Millisecond
)

// Throttle has a queue with a rate limit, and one with a circuit breaker, which opens
// automatically and by an operator.
type Throttle struct {
	*crew
	down atomic.Bool // all attempts in the queue with the breaker fail
}

func (w *Throttle) Name() string { return "brakes" }

func (w *Throttle) Setup(ctx context.Context, e *Env) error {
	w.crew = newCrew(e, w.Name())
	s := client.QueueSettings{FailureLimit: client.FailureLimitUnlimited, Retry: atOnce}
	rated, breaker := s, s
	rated.DispatchRate, rated.DispatchBurst = throttleRate, throttleBurst
	breaker.Breaker = true
	if err := w.setup(ctx, rated, throttleRated); err != nil {
		return err
	}
	return w.setup(ctx, breaker, throttleBreaker)
}

// Run publishes less than the rate, in bursts that are larger than the queue's
// burst.
func (w *Throttle) Run(ctx context.Context, e *Env) error {
	for i := range throttleMembers {
		w.join(member{consuming: consuming{Queue: throttleRated, Prefetch: throttlePrefetch}, place: i, handle: w.take})
		w.join(member{consuming: consuming{Queue: throttleBreaker, Prefetch: throttlePrefetch}, place: i, handle: w.work})
	}
	for i, queue := range []string{throttleRated, throttleBreaker} {
		w.produce(ctx, i, min(e.Rate/2, throttleRate*3/4), func(ctx context.Context, p *producer) {
			w.check(p.PublishAsync(ctx, queue, p.key(), p.rand.IntN(256), func(err error) { w.check(err) }))
		})
	}
	w.startProducer(ctx, 1, func(p *producer) {
		for i := 1; sleep(ctx, throttleOpen); i++ {
			w.check(p.OpenBreaker(context.WithoutCancel(ctx), throttleBreaker))
			sleep(ctx, throttleShut)
			w.down.Store(i%throttleOutageEvery == 0)
			w.check(p.CloseBreaker(context.WithoutCancel(ctx), throttleBreaker))
			if w.down.Load() {
				sleep(ctx, throttleOutage)
				w.down.Store(false)
			}
		}
	})
	w.producing.Wait()
	return w.err()
}

// work nacks some messages with the reason "downstream", and all during an outage.
func (w *Throttle) work(d *Delivery) {
	if w.down.Load() || (d.base.Attempt == 1 && w.randOf(d).IntN(8) == 0) {
		w.check(d.Nack(context.Background(), client.ReasonDownstream), client.ErrLeaseLost)
		return
	}
	w.take(d)
}

func (w *Throttle) take(d *Delivery) {
	d.AckThen(func(err error) { w.check(err, client.ErrLeaseLost) })
}

// Drain closes the breaker, because the outcome of the last closing may be unknown.
func (w *Throttle) Drain(ctx context.Context, _ *Env) error {
	c, err := w.connect(ctx, w.name, 0)
	if err == nil {
		for c.CloseBreaker(ctx, throttleBreaker) != nil && sleep(ctx, drainPoll) {
		}
		w.check(c.close())
	}
	return w.drain(ctx, throttleRated, throttleBreaker)
}

// OpenBreaker opens a queue's circuit breaker.
func (c *Client) OpenBreaker(ctx context.Context, queue string) error {
	return c.control(check.OpenBreaker, queue, func(*history.Op) error { return c.conn.OpenBreaker(ctx, queue) })
}

// CloseBreaker closes it.
func (c *Client) CloseBreaker(ctx context.Context, queue string) error {
	return c.control(check.CloseBreaker, queue, func(*history.Op) error { return c.conn.CloseBreaker(ctx, queue) })
}

// Checkers returns the checkers of the workload. Deliveries may have been delayed
// on their way, but at most as many as consumers may hold.
func (w *Throttle) Checkers(scale float64) []check.Checker {
	confirmed := floor(60, scale)
	return []check.Checker{
		check.Rate{Workload: w.Name(), Queue: throttleRated, Rate: throttleRate, Burst: throttleBurst,
			Held: throttleMembers * throttlePrefetch, Floor: confirmed},
		check.Breaker{Workload: w.Name(), Queue: throttleBreaker, Floors: check.BreakerFloors{
			Shut: floor(4, scale), During: floor(8, scale),
		}},
		check.Accounting{Workload: w.Name(), Floors: check.AccountingFloors{
			Confirmed: 2 * confirmed, Delivered: 2 * confirmed, Settled: 2 * confirmed, Redelivered: floor(4, scale),
		}},
	}
}
