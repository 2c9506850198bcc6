package workload

import (
	"context"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/jepsen/check"
)

const (
	plainQueue     = "plain"
	plainProducers = 4
	plainConsumers = 4
	plainBytes     = 256

	// plainTick is how often a producer publishes the messages that are due, and
	// plainLate the longest delay that it catches up with.
	plainTick = 10 * time.Millisecond
	plainLate = time.Second

	// plainHold is how long a message is kept, so that some are leased at any
	// time, which faults can affect.
	plainHold     = 20 * time.Millisecond
	plainHandlers = 64 // of a consumer

	// PlainFloor is how many messages the checkers of Plain require at scale 1.
	PlainFloor = 4000
)

// Plain is an even stream through one queue: producers that keep their rate, also
// on a busy machine, and consumers that ack every message after a moment. It is for
// measurements, and not one of All.
type Plain struct{ *crew }

func (w *Plain) Name() string { return "plain" }

func (w *Plain) Setup(ctx context.Context, e *Env) error {
	w.crew = newCrew(e, w.Name())
	return w.setup(ctx, client.QueueSettings{FailureLimit: client.FailureLimitUnlimited}, plainQueue)
}

// Run starts the consumers, and publishes until ctx ends.
func (w *Plain) Run(ctx context.Context, e *Env) error {
	take := consuming{Queue: plainQueue, Prefetch: 256, Concurrency: plainHandlers}
	for i := range plainConsumers {
		w.join(member{consuming: take, place: i, handle: w.take})
	}
	for i := range plainProducers {
		w.startProducer(ctx, i, func(p *producer) { w.stream(ctx, p, e.Rate/plainProducers) })
	}
	w.producing.Wait()
	return w.err()
}

// stream publishes rate messages a second until ctx ends.
func (w *Plain) stream(ctx context.Context, p *producer, rate float64) {
	tick := time.NewTicker(plainTick)
	defer tick.Stop()
	due := time.Now() // time of the next message
	between := time.Duration(float64(time.Second) / rate)
	for ctx.Err() == nil {
		now := time.Now()
		if now.Sub(due) > plainLate {
			due = now.Add(-plainLate)
		}
		for ; !due.After(now) && ctx.Err() == nil; due = due.Add(between) {
			w.check(p.PublishAsync(ctx, plainQueue, p.key(), plainBytes, func(err error) { w.check(err) }))
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
		}
	}
}

func (w *Plain) take(d *Delivery) {
	d.Hold(plainHold)
	d.AckThen(func(err error) { w.check(err, client.ErrLeaseLost) })
}

// Drain waits until the consumers have acked the rest.
func (w *Plain) Drain(ctx context.Context, _ *Env) error { return w.drain(ctx, plainQueue) }

func (w *Plain) Checkers(scale float64) []check.Checker {
	least := floor(PlainFloor, scale)
	return []check.Checker{
		check.Accounting{Workload: w.Name(), Floors: check.AccountingFloors{
			Confirmed: least, Delivered: least, Settled: least,
		}},
		check.Conservation{Workload: w.Name(), Floors: check.ConservationFloors{
			Replicas: 1, Queues: 1, Published: least,
		}},
		check.Automata{Workload: w.Name(), Floors: check.AutomataFloors{
			Messages: least, Leases: least, Settles: least,
		}},
	}
}

const (
	onceQueue  = "atmostonce"
	onceCredit = 32
)

// AtMostOnce is consumers without acks, which come and go, or crash. Messages on their
// way to one that ends are lost, and no message comes twice.
type AtMostOnce struct{ *crew }

func (w *AtMostOnce) Name() string { return "atmostonce" }

func (w *AtMostOnce) Setup(ctx context.Context, e *Env) error {
	w.crew = newCrew(e, w.Name())
	return w.setup(ctx, client.QueueSettings{Retry: atOnce}, onceQueue)
}

// Run has producers that wait for each confirmation, and others that do not.
func (w *AtMostOnce) Run(ctx context.Context, e *Env) error {
	for i := range 4 {
		m := member{
			consuming: consuming{Queue: onceQueue, Prefetch: onceCredit, Concurrency: 1, NoAck: true},
			place:     i, handle: func(*Delivery) {},
		}
		if i%2 == 1 {
			m.life, m.crash = 3*time.Second, i == 3
		}
		w.join(m)
	}
	waiting := min(e.Rate/4, syncRate)
	for i := range 2 {
		w.produce(ctx, i, waiting, func(ctx context.Context, p *producer) {
			w.check(p.Publish(context.WithoutCancel(ctx), onceQueue, p.key(), bodySize(p.rand)))
		})
		w.produce(ctx, i+1, e.Rate/2-waiting, func(ctx context.Context, p *producer) {
			w.check(p.PublishAsync(ctx, onceQueue, p.key(), bodySize(p.rand), func(err error) { w.check(err) }))
		})
	}
	w.producing.Wait()
	return w.err()
}

// Drain waits until the consumers have got the rest.
func (w *AtMostOnce) Drain(ctx context.Context, _ *Env) error { return w.drain(ctx, onceQueue) }

func (w *AtMostOnce) Checkers(scale float64) []check.Checker {
	return []check.Checker{check.AtMostOnce{
		Workload: w.Name(), LossMax: check.LossByCredit(w.Name(), onceCredit),
		Floors: check.AtMostOnceFloors{Confirmed: floor(4000, scale), Delivered: floor(3000, scale)},
	}}
}
