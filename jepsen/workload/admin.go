package workload

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/jepsen/check"
	"github.com/ferrymq/ferrymq/jepsen/history"
)

const (
	adminQueues   = 3
	adminFailures = 5 // the highest failure limit
)

// Admin creates, changes, pauses, purges, deletes and creates queues again while
// other clients use them.
type Admin struct{ *crew }

// churn has the errors that the workload's clients must expect.
var churn = []error{client.ErrNotFound, client.ErrConflict, client.ErrInUse, client.ErrLeaseLost}

func (w *Admin) Name() string { return "admin" }

func adminQueue(i int) string { return fmt.Sprintf("admin-%d", i) }

// adminSettings returns one of two conflicting settings.
func adminSettings(i int) client.QueueSettings {
	if i == 0 {
		return client.QueueSettings{FailureLimit: adminFailures, Retry: atOnce}
	}
	return client.QueueSettings{FailureLimit: 2, MaxMessages: 40, Lease: 2 * time.Second, Retry: atOnce}
}

func (w *Admin) Setup(ctx context.Context, e *Env) error {
	w.crew = newCrew(e, w.Name())
	for i := range adminQueues {
		if err := w.setup(ctx, adminSettings(0), adminQueue(i)); err != nil {
			return err
		}
	}
	return nil
}

// Run has two administrators for all queues, and producers and consumers for each.
func (w *Admin) Run(ctx context.Context, e *Env) error {
	for i := range adminQueues {
		queue := adminQueue(i)
		for place := range 2 {
			w.join(member{
				consuming: consuming{Queue: queue, Prefetch: 16}, place: i + place, absent: churn, handle: w.use,
			})
		}
		w.produce(ctx, i, min(e.Rate/10, syncRate/2), func(ctx context.Context, p *producer) {
			w.check(p.publishOnce(context.WithoutCancel(ctx), queue, p.key(), p.rand.IntN(512)), churn...)
		})
		w.produce(ctx, i+1, max(e.Rate/3-syncRate/2, e.Rate/5), func(ctx context.Context, p *producer) {
			done := func(err error) { w.check(err, churn...) }
			w.check(p.PublishAsync(ctx, queue, p.key(), p.rand.IntN(512), done), churn...)
		})
	}
	for i := range 2 {
		var first sync.Once
		w.produce(ctx, i, min(max(e.Rate/25, 1), 20), func(ctx context.Context, p *producer) {
			first.Do(func() { w.makeEachChange(context.WithoutCancel(ctx), p, adminQueue(i)) })
			w.administer(ctx, p)
		})
	}
	w.producing.Wait()
	return w.err()
}

// makeEachChange makes one change of each kind, because a short run may not draw them all.
func (w *Admin) makeEachChange(ctx context.Context, p *producer, queue string) {
	w.check(p.Update(ctx, queue, adminSettings(1)), churn...)
	w.check(p.Pause(ctx, queue), churn...)
	w.check(p.Purge(ctx, queue), churn...)
	w.check(p.Resume(ctx, queue), churn...)
	w.check(p.Delete(ctx, queue), churn...)
	w.check(p.Create(ctx, queue, adminSettings(0)), churn...)
}

// administer makes one random change of one queue.
func (w *Admin) administer(until context.Context, p *producer) {
	ctx := context.WithoutCancel(until)
	queue := adminQueue(p.rand.IntN(adminQueues))
	var err error
	switch n := p.rand.IntN(20); {
	case n < 4:
		_, err = p.Read(ctx, queue)
	case n < 8:
		err = p.Create(ctx, queue, adminSettings(p.rand.IntN(2)))
	case n < 10:
		err = p.Update(ctx, queue, adminSettings(p.rand.IntN(2)))
	case n < 12:
		err = p.Purge(ctx, queue+[]string{"", ".dlq"}[p.rand.IntN(2)])
	case n < 14:
		err = p.Pause(ctx, queue)
	case n < 17:
		err = p.Resume(ctx, queue)
	default:
		err = p.Delete(ctx, queue, deleteIf(p.rand.IntN(4))...)
		if err == nil && until.Err() == nil && p.rand.IntN(3) > 0 {
			err = p.Create(ctx, queue, adminSettings(p.rand.IntN(2)))
		}
	}
	w.check(err, churn...)
}

func deleteIf(n int) []client.DeleteOption {
	switch n {
	case 0:
		return []client.DeleteOption{client.IfEmpty()}
	case 1:
		return []client.DeleteOption{client.IfUnused()}
	}
	return nil
}

// use settles a message, if its queue still exists.
func (w *Admin) use(d *Delivery) {
	r := w.randOf(d)
	d.Hold(time.Duration(r.IntN(20)) * time.Millisecond)
	switch r.IntN(20) {
	case 0, 1:
		w.check(d.Nack(context.Background(), client.ReasonMessage), churn...)
	case 2:
		w.check(d.Reject(context.Background()), churn...)
	default:
		d.AckThen(func(err error) { w.check(err, churn...) })
	}
}

// Drain resumes every queue that exists, and waits until all are empty.
func (w *Admin) Drain(ctx context.Context, e *Env) error {
	c, err := e.connect(ctx, w.name, 0)
	if err != nil {
		return errors.Join(err, w.drain(ctx))
	}
	var queues []string
	for i := range adminQueues {
		queue, dlq := adminQueue(i), adminQueue(i)+".dlq"
		w.check(w.resume(ctx, c, queue), churn...)
		w.join(member{consuming: consuming{Queue: dlq, Prefetch: 16}, place: i, absent: churn, handle: func(d *Delivery) {
			d.AckThen(func(err error) { w.check(err, churn...) })
		}})
		queues = append(queues, queue, dlq)
	}
	return errors.Join(c.close(), w.drain(ctx, queues...))
}

// resume repeats the request until it has succeeded, or the queue does not exist.
func (w *Admin) resume(ctx context.Context, c *Client, queue string) error {
	for {
		err := c.Resume(ctx, queue)
		if err == nil || errors.Is(err, client.ErrNotFound) || !sleep(ctx, rejoin) {
			return err
		}
	}
}

func (w *Admin) Checkers(scale float64) []check.Checker {
	return []check.Checker{
		check.Accounting{
			Workload: w.Name(), Lease: time.Second, FailureLimit: adminFailures, DeadLetters: true, Churn: true,
			Floors: check.AccountingFloors{
				Confirmed: floor(1000, scale), Delivered: floor(800, scale), Settled: floor(800, scale),
			},
		},
		check.Conservation{Workload: w.Name(), Churn: true, Floors: check.ConservationFloors{Replicas: 1}},
		administered{floor(8, scale)},
	}
}

// administered checks that queues were changed often enough for the other checkers
// to be significant.
type administered struct{ floor int64 }

func (administered) Name() string { return "administered" }

// Check counts the successful changes of each kind.
func (a administered) Check(run *history.Run) check.Verdict {
	made := map[history.Kind]int64{}
	for _, o := range run.Ops {
		if o.Workload == "admin" && o.Outcome == history.OK {
			made[o.Kind]++
		}
	}
	v := check.NewVerdict(a.Name(), "admin")
	for _, kind := range []history.Kind{
		history.Create, history.Update, history.Delete, history.Purge, history.Pause, history.Resume, history.Read,
	} {
		v.Saw(string(kind), made[kind], a.floor)
	}
	return v.Done()
}
