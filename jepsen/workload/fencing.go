package workload

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/jepsen/check"
	"github.com/ferrymq/ferrymq/jepsen/history"
)

const (
	fencingLocks = 3
	fencingLease = time.Second
	fencingHold  = 250 * time.Millisecond // the longest average time for which holders keep a lock

	// Leases outlast an outage, so a short run may hardly pass a lock on. The workload then goes on for a while.
	fencingGrants   = 50
	fencingOvertime = 6 * time.Second
)

// Fencing uses queues with one message as locks. The lease is the lock, and its
// token is the fencing token. The holder of a lock writes to a resource. Some
// holders sleep until their lease has expired, and write nevertheless.
type Fencing struct {
	*crew
	publisher *Client // publishes the locks' messages
	id        uint32  // its producer number
	seq       atomic.Uint64
	grants    atomic.Int64
	locks     [fencingLocks]resource
	hold      time.Duration
	ending    atomic.Bool // locks are removed
}

func (w *Fencing) Name() string { return "fencing" }

// Setup creates the locks' queues.
func (w *Fencing) Setup(ctx context.Context, e *Env) error {
	w.crew, w.id = newCrew(e, w.Name()), e.Recorder.Producer()
	cycles := min(max(e.Rate/10, fencingLocks), 60) // a second, of all locks
	w.hold = min(fencingHold, time.Duration(fencingLocks/cycles*float64(time.Second)))
	for i := range w.locks {
		w.locks[i].queue = fmt.Sprintf("fencing-%d", i)
		s := client.QueueSettings{Lease: fencingLease, FailureLimit: client.FailureLimitUnlimited, Retry: atOnce}
		if err := w.setup(ctx, s, w.locks[i].queue); err != nil {
			return err
		}
	}
	return nil
}

// Run has three consumers for each lock. One of them comes and goes; the library
// extends the lease of only one.
func (w *Fencing) Run(ctx context.Context, _ *Env) error {
	defer w.ending.Store(true)
	var err error
	if w.publisher, err = w.connect(ctx, w.name, 0); err != nil {
		return nil // ctx ended first
	}
	for i := range w.locks {
		l := &w.locks[i]
		for place := range 3 {
			m := member{
				consuming: consuming{Queue: l.queue, Prefetch: 1, Lease: fencingLease, NoExtend: place > 0},
				place:     i + place,
				handle:    func(d *Delivery) { w.holder(l, d, place) },
			}
			if place == 2 {
				m.life = 4 * time.Second
			}
			w.join(m)
		}
		w.release(ctx, l)
	}
	<-ctx.Done()
	overtime, cancel := context.WithTimeout(w.over, fencingOvertime)
	defer cancel()
	for w.grants.Load() < fencingGrants && overtime.Err() == nil {
		sleep(overtime, w.hold)
	}
	return w.err()
}

// holder works while it has the lock.
func (w *Fencing) holder(l *resource, d *Delivery, place int) {
	w.grants.Add(1)
	r := w.randOf(d)
	l.write(d)
	switch n := r.IntN(20); {
	case w.ending.Load():
	case n < 2:
		d.Oversleep(w.over, fencingLease+time.Duration(r.Int64N(int64(fencingLease))))
	case n < 5 && place > 0:
		w.check(d.Extend(context.Background()), client.ErrLeaseLost)
		fallthrough
	default:
		d.Hold(time.Duration(r.Int64N(int64(2 * w.hold))))
	}
	l.write(d)
	w.leave(l, d, r, place)
}

// leave releases the lock. Only a client that stays until the end may ack its
// message: a client that ends does not learn the outcome.
func (w *Fencing) leave(l *resource, d *Delivery, r *rand.Rand, place int) {
	if !w.ending.Load() && (place == 2 || r.IntN(20) > 0) {
		w.check(d.Nack(context.Background(), client.ReasonShutdown), client.ErrLeaseLost)
		return
	}
	acked := make(chan error, 1)
	d.AckThen(func(err error) { acked <- err })
	err := <-acked
	w.check(err, client.ErrLeaseLost)
	if err == nil {
		w.release(w.over, l)
	}
}

// release publishes the lock's next message. If the outcome is unknown, the lock is
// not used any more, because it must not have two messages.
func (w *Fencing) release(ctx context.Context, l *resource) {
	for !w.ending.Load() {
		err := w.publisher.Publish(context.WithoutCancel(ctx), l.queue, history.Key{Producer: w.id, Seq: w.seq.Add(1)}, 0)
		w.check(err)
		if OutcomeOf(err) != history.Fail || !sleep(ctx, rejoin) {
			return
		}
	}
}

// Drain waits until the consumers have removed the locks.
func (w *Fencing) Drain(ctx context.Context, _ *Env) error {
	var queues []string
	for i := range w.locks {
		queues = append(queues, w.locks[i].queue)
	}
	err := w.drain(ctx, queues...)
	if w.publisher != nil {
		err = errors.Join(err, w.publisher.close())
	}
	return err
}

func (w *Fencing) Checkers(scale float64) []check.Checker {
	return []check.Checker{
		check.Fencing{Workload: w.Name(), Lease: fencingLease, Floors: check.FencingFloors{
			Grants: floor(100, scale), Writes: floor(200, scale), Fenced: floor(2, scale),
		}},
		check.Automata{Workload: w.Name(), Lease: fencingLease, Floors: check.AutomataFloors{
			Messages: fencingLocks, Leases: floor(100, scale), Settles: floor(80, scale), Refused: floor(2, scale),
		}},
		check.Lock{Workload: w.Name(), Operations: floor(150, scale), Windows: floor(3, scale)},
	}
}

// resource is protected by a lock: it refuses writes with a token below one that it
// has seen. It does not use the queue.
type resource struct {
	queue string

	mu      sync.Mutex
	highest uint64
}

// write writes, and records the writes in their order.
func (l *resource) write(d *Delivery) {
	o := d.base
	o.Kind, o.Value = check.Write, 0
	l.mu.Lock()
	defer l.mu.Unlock()
	place := d.c.env.Recorder.Invoke(o)
	if d.Token < l.highest {
		d.c.env.Recorder.Complete(place, history.Fail, func(o *history.Op) { o.Code = check.CodeFenced })
		return
	}
	l.highest = d.Token
	d.c.env.Recorder.Complete(place, history.OK, nil)
}

const (
	exclusiveQueue = "exclusive"
	exclusiveLease = time.Second

	// exclusiveRate bounds the messages a second, because only one is worked on at
	// a time.
	exclusiveRate = 60
)

// Exclusive is a queue with one active consumer at a time, which gets one message
// at a time. Other consumers wait for their turn, come and go.
type Exclusive struct{ *crew }

func (w *Exclusive) Name() string { return "exclusive" }

func (w *Exclusive) Setup(ctx context.Context, e *Env) error {
	w.crew = newCrew(e, w.Name())
	return w.setup(ctx, client.QueueSettings{
		Lease: exclusiveLease, FailureLimit: client.FailureLimitUnlimited, Retry: atOnce, Exclusive: true,
	}, exclusiveQueue)
}

// Run has consumers. The lease of one of them is not extended, and expires if it
// sleeps.
func (w *Exclusive) Run(ctx context.Context, e *Env) error {
	for i := range 3 {
		w.join(member{
			consuming: consuming{Queue: exclusiveQueue, Prefetch: 1, Lease: exclusiveLease, NoExtend: i == 0},
			place:     i, life: 2 * time.Second, handle: w.work,
		})
	}
	w.produce(ctx, 0, min(e.Rate, exclusiveRate), func(ctx context.Context, p *producer) {
		w.check(p.PublishAsync(ctx, exclusiveQueue, p.key(), p.rand.IntN(256), func(err error) { w.check(err) }))
	})
	w.producing.Wait()
	return w.err()
}

// work returns some messages, which are then delivered before all others.
func (w *Exclusive) work(d *Delivery) {
	r := w.randOf(d)
	if r.IntN(100) == 0 && !w.draining.Load() {
		d.Oversleep(w.over, exclusiveLease+time.Duration(r.IntN(300))*time.Millisecond)
	}
	if r.IntN(10) == 0 {
		w.check(d.Nack(context.Background(), client.ReasonMessage), client.ErrLeaseLost)
		return
	}
	d.AckThen(func(err error) { w.check(err, client.ErrLeaseLost) })
}

// Drain waits until the consumers have acked the rest.
func (w *Exclusive) Drain(ctx context.Context, _ *Env) error { return w.drain(ctx, exclusiveQueue) }

// Checkers returns the checkers of the workload. One message at a time is leased,
// so the queue is like one group.
func (w *Exclusive) Checkers(scale float64) []check.Checker {
	confirmed := floor(100, scale)
	return []check.Checker{
		check.Groups{Workload: w.Name(), Queue: exclusiveQueue, Lease: exclusiveLease, Floors: check.GroupsFloors{
			Groups: 1, Grants: confirmed, Retried: floor(5, scale),
		}},
		check.Accounting{Workload: w.Name(), Lease: exclusiveLease, Floors: check.AccountingFloors{
			Confirmed: confirmed, Delivered: confirmed, Settled: confirmed,
		}},
	}
}
