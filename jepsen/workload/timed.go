package workload

import (
	"context"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/jepsen/check"
	"github.com/ferrymq/ferrymq/jepsen/history"
)

const (
	timedLater = "timed-later"
	timedDrop  = "timed-drop" // expired messages are dropped
	timedDead  = "timed-dead" // expired messages are dead letters
	timedIdle  = "timed-idle" // has no consumer: expired messages are dropped, and only counted

	timedLaterMax = 1500 * time.Millisecond
	timedTTLMax   = 1200 * time.Millisecond // of a message
	timedTTL      = 700 * time.Millisecond  // of the queue with dead letters

	timedIdleRate = 60 // messages a second
	timedReads    = 20 // of that queue's counts in a second
)

// Timed has delayed messages, and messages with a time to live, about half of which
// are delivered in time.
type Timed struct{ *crew }

func (w *Timed) Name() string { return "timed" }

func (w *Timed) Setup(ctx context.Context, e *Env) error {
	w.crew = newCrew(e, w.Name())
	s := client.QueueSettings{FailureLimit: client.FailureLimitUnlimited, Retry: atOnce}
	if err := w.setup(ctx, s, timedLater, timedDrop, timedIdle); err != nil {
		return err
	}
	s.TTL, s.ExpiredDead = timedTTL, true
	return w.setup(ctx, s, timedDead)
}

// Run has one consumer with one slow handler for each queue with a time to live.
func (w *Timed) Run(ctx context.Context, e *Env) error {
	each := e.Rate / 3
	for i := range 2 {
		w.join(member{consuming: consuming{Queue: timedLater, Prefetch: 32}, place: i, handle: w.take})
	}
	hold := time.Duration(2 / each * float64(time.Second))
	for i, queue := range []string{timedDrop, timedDead} {
		w.join(member{
			consuming: consuming{Queue: queue, Prefetch: 4, Concurrency: 1}, place: i,
			handle: func(d *Delivery) {
				d.Hold(hold)
				w.take(d)
			},
		})
		w.produce(ctx, i, each, func(ctx context.Context, p *producer) { w.expiring(ctx, p, queue) })
	}
	w.join(member{consuming: consuming{Queue: timedDead + ".dlq", Prefetch: 64}, handle: w.take})
	w.produce(ctx, 0, each, w.later)
	w.produce(ctx, 1, min(each, timedIdleRate), func(ctx context.Context, p *producer) { w.expiring(ctx, p, timedIdle) })
	w.startProducer(ctx, 0, func(p *producer) {
		for sleep(ctx, time.Second/timedReads) {
			_, err := p.Read(context.WithoutCancel(ctx), timedIdle)
			w.check(err)
		}
	})
	w.producing.Wait()
	return w.err()
}

// later publishes a message with a delay or a time of delivery. Some have neither: they
// show whether the others are late.
func (w *Timed) later(ctx context.Context, p *producer) {
	o, m := p.message(timedLater, p.key(), p.rand.IntN(256))
	wait := millis(p, timedLaterMax)
	switch n := p.rand.IntN(9); {
	case n == 0:
		wait = 0
	case n%2 == 0:
		m.Delay = wait
	default:
		m.DeliverAt = time.Now().Add(wait)
	}
	o.Value = uint64(wait.Milliseconds())
	w.send(ctx, p, o, m)
}

// expiring publishes a message with a time to live. That of some begins after a delay, and
// a few have none and must stay.
func (w *Timed) expiring(ctx context.Context, p *producer, queue string) {
	o, m := p.message(queue, p.key(), p.rand.IntN(256))
	switch n := p.rand.IntN(16); {
	case n == 0 && queue == timedDrop:
	case n <= 2:
		m.Delay = millis(p, timedTTLMax/2)
		fallthrough
	default:
		m.TTL = millis(p, timedTTLMax)
	}
	ttl := m.TTL
	if queue == timedDead {
		ttl = min(ttl, timedTTL)
	}
	o.Value = uint64((m.Delay + ttl).Milliseconds())
	w.send(ctx, p, o, m)
}

// millis returns a random time of at least a millisecond and below a bound.
func millis(p *producer, most time.Duration) time.Duration {
	return time.Duration(1+p.rand.Int64N(most.Milliseconds()-1)) * time.Millisecond
}

func (w *Timed) send(ctx context.Context, p *producer, o history.Op, m client.Message) {
	w.check(p.send(ctx, o, m, func(err error) { w.check(err) }))
}

func (w *Timed) take(d *Delivery) { d.AckThen(func(err error) { w.check(err, client.ErrLeaseLost) }) }

// Drain waits until all messages have been delivered or have expired.
func (w *Timed) Drain(ctx context.Context, _ *Env) error {
	return w.drain(ctx, timedLater, timedIdle, timedDrop, timedDead, timedDead+".dlq")
}

func (w *Timed) Checkers(scale float64) []check.Checker {
	confirmed := floor(500, scale)
	return []check.Checker{
		check.Timed{
			Workload: w.Name(), Later: []string{timedLater}, Expiring: []string{timedDrop, timedDead}, Idle: timedIdle,
			Floors: check.TimedFloors{
				Later: confirmed, Plain: floor(50, scale), InTime: floor(300, scale), Expired: floor(60, scale), Reads: floor(50, scale),
			},
		},
		check.Accounting{Workload: w.Name(), Queues: []string{timedLater}, Floors: check.AccountingFloors{
			Confirmed: confirmed, Delivered: confirmed, Settled: confirmed,
		}},
		check.Outcomes{
			Workload: w.Name(), Queues: []string{timedDrop}, Vanish: func(q history.Queue) uint64 { return q.Expired },
			Floors: check.OutcomesFloors{Confirmed: confirmed, Delivered: floor(150, scale), Vanished: floor(60, scale)},
		},
		check.Outcomes{
			Workload: w.Name(), Queues: []string{timedIdle}, Vanish: func(q history.Queue) uint64 { return q.Expired },
			Floors: check.OutcomesFloors{Confirmed: floor(100, scale), Vanished: floor(100, scale)},
		},
		check.Outcomes{
			Workload: w.Name(), Queues: []string{timedDead}, Deaths: []string{"expired"},
			Floors: check.OutcomesFloors{Confirmed: confirmed, Delivered: confirmed, Dead: floor(60, scale)},
		},
	}
}
