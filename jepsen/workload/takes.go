package workload

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/jepsen/check"
	"github.com/ferrymq/ferrymq/jepsen/history"
)

const (
	takers      = 4
	takesLeased = 512 // most messages of a taker that are not settled

	takeLong  = time.Hour // no run lasts so long, so a message whose take is lost never comes back
	takeShort = time.Second
	takeWait  = 500 * time.Millisecond
)

// Takes takes messages through one node and settles them at another. Most leases never run out, and
// many outlive the session that took them. Others are short, or are shortened, and are acked late.
type Takes struct {
	Twin bool // it is the second one of a run, in another shard
	*crew
}

func (w *Takes) Name() string {
	if w.Twin {
		return "twin-takes"
	}
	return "takes"
}

func (w *Takes) queue() string { return w.Name() + "-jobs" }

func (w *Takes) Setup(ctx context.Context, e *Env) error {
	w.crew = newCrew(e, w.Name())
	return w.setup(ctx, client.QueueSettings{FailureLimit: client.FailureLimitUnlimited, Retry: atOnce}, w.queue())
}

// Run starts the takers, and produces until ctx ends.
func (w *Takes) Run(ctx context.Context, e *Env) error {
	for i := range takers {
		r := w.fork()
		w.consuming.Go(func() { w.work(i, r) })
	}
	const producers = 2
	for i := range producers {
		w.produce(ctx, i, e.Rate/producers, func(ctx context.Context, p *producer) {
			w.check(p.PublishAsync(ctx, w.queue(), p.key(), bodySize(p.rand), func(err error) { w.check(err) }))
		})
	}
	w.producing.Wait()
	return w.err()
}

// work takes messages with one client after the other, and settles them with a client that begins at
// the next node, until the workload is drained.
func (w *Takes) work(i int, r *rand.Rand) {
	settler, err := w.connect(w.over, w.name, i+1)
	if err != nil {
		return // drained
	}
	var settling sync.WaitGroup
	leased := make(chan struct{}, takesLeased)
	for full := false; w.over.Err() == nil; i += 2 {
		c, err := w.connect(w.over, w.name, i)
		if err != nil {
			break
		}
		full = w.takeWith(c, r, full, func(m client.Taken, o history.Op) {
			leased <- struct{}{}
			settling.Go(func() {
				o.Client = settler.id
				w.handle(&Delivery{Key: o.Key, Token: m.Token, c: settler, base: o}, m.Handle)
				<-leased
			})
		})
		w.check(c.close())
	}
	settling.Wait()
	w.check(settler.close())
}

// takeWith takes messages for a while. After an unknown outcome it goes on to the end, because the
// library needs its session to give those messages back. full and the result say whether the last take
// got as many messages as it asked for.
func (w *Takes) takeWith(c *Client, r *rand.Rand, full bool, got func(client.Taken, history.Op)) bool {
	consumer := w.Recorder.Consumer()
	end, unsure := time.Now().Add(time.Second+time.Duration(r.IntN(4000))*time.Millisecond), false
	for w.over.Err() == nil && (unsure || time.Now().Before(end)) {
		o := client.TakeOptions{Max: 1 + r.IntN(20), Wait: takeWait, Lease: takeLong}
		if r.IntN(5) == 0 {
			o.Lease = takeShort
		}
		if full { // so that a slow cluster is drained in time
			o.Max = takesLeased / 2
		}
		taken, err := c.take(w.over, w.queue(), o)
		full = len(taken) == o.Max
		if err != nil && w.over.Err() == nil {
			unsure = unsure || OutcomeOf(err) == history.Unknown
			w.check(err, client.ErrUnsupported) // until an upgrade is done
			sleep(w.over, rejoin)
		}
		for _, m := range taken {
			key, err := history.ParseKey(m.Body)
			if err != nil || !bytes.Equal(m.Body, key.Body(len(m.Body))) {
				w.fail(fmt.Errorf("message %s: %w", m.ID, errWrong))
				continue
			}
			d := c.op(history.Deliver, m.Queue)
			d.Key, d.ID, d.Consumer, d.Token, d.Value = key, positionOf(m.ID), consumer, m.Token, uint64(o.Lease.Milliseconds())
			d.Attempt, d.Failures, d.Redelivered = m.Attempt, m.Failures, m.Attempt > 1
			w.Recorder.Event(d)
			got(m, d)
		}
	}
	return full
}

// take takes messages, and records the call.
func (c *Client) take(ctx context.Context, queue string, o client.TakeOptions) ([]client.Taken, error) {
	place := c.env.Recorder.Invoke(c.op(check.Take, queue))
	taken, err := c.conn.Take(ctx, queue, o)
	c.env.Recorder.Complete(place, OutcomeOf(err), func(o *history.Op) { refused(o, err) })
	return taken, err
}

// handle keeps some messages long enough for a fault, or for a short lease to run out, and acks most.
func (w *Takes) handle(d *Delivery, h client.Handle) {
	r := w.randOf(d)
	if r.IntN(10) == 0 {
		length := takeShort * time.Duration(1+r.IntN(2))
		d.base.Value = uint64(length.Milliseconds())
		w.settle(d, history.Extend, h.Extend(length))
	}
	if r.IntN(4) == 0 && !w.draining.Load() {
		sleep(w.over, time.Duration(r.IntN(2000))*time.Millisecond)
	}
	if r.IntN(10) == 0 {
		w.settle(d, history.Nack, h.Nack())
	} else {
		w.settle(d, history.Ack, h.Ack())
	}
}

// settle repeats a settle until the shard has accepted it or has said that the lease is lost.
func (w *Takes) settle(d *Delivery, kind history.Kind, s client.Settlement) {
	for more := true; more; more = sleep(w.over, rejoin) {
		place, key := d.invoke(kind)
		errs, _ := d.c.conn.Settle(context.Background(), s)
		d.settled(place, key, errs[0])
		if errs[0] == nil || errors.Is(errs[0], client.ErrLeaseLost) {
			return
		}
		w.check(errs[0])
	}
}

func (w *Takes) Drain(ctx context.Context, _ *Env) error { return w.drain(ctx, w.queue()) }

func (w *Takes) Checkers(scale float64) []check.Checker {
	return []check.Checker{
		check.Takes{Workload: w.Name(), Floors: check.TakesFloors{Leases: floor(4000, scale), Again: floor(200, scale)}},
		check.Conservation{Workload: w.Name(), Floors: check.ConservationFloors{Replicas: 1, Queues: 1, Published: floor(4000, scale)}},
	}
}
