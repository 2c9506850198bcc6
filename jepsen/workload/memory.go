package workload

import (
	"context"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/jepsen/check"
)

const (
	memoryQuick = "memory-quick"
	memorySlow  = "memory-slow" // has a backlog, which shows how much of the log has survived

	memoryHandlers = 4
)

// Memory uses two memory queues, and goes on when their shard loses its log and all sessions.
// Its Env must have the durability memory. It is not one of All.
type Memory struct{ *crew }

func (w *Memory) Name() string { return "memory" }

func (w *Memory) Setup(ctx context.Context, e *Env) error {
	w.crew = newCrew(e, w.Name())
	return w.setup(ctx, client.QueueSettings{FailureLimit: client.FailureLimitUnlimited, Retry: atOnce}, memoryQuick, memorySlow)
}

// Run consumes all messages of one queue, and about half of the other.
func (w *Memory) Run(ctx context.Context, e *Env) error {
	for i, queue := range []string{memoryQuick, memorySlow} {
		hold := time.Duration(float64(i) * 4 * memoryHandlers / e.Rate * float64(time.Second))
		w.join(member{
			consuming: consuming{Queue: queue, Prefetch: 64, Concurrency: memoryHandlers}, place: i,
			handle: func(d *Delivery) {
				if !w.draining.Load() {
					d.Hold(hold)
				}
				d.AckThen(func(err error) { w.check(err, client.ErrLeaseLost) })
			},
		})
		w.produce(ctx, i, e.Rate/2, func(ctx context.Context, p *producer) {
			w.check(p.PublishAsync(ctx, queue, p.key(), bodySize(p.rand), func(err error) { w.check(err) }))
		})
	}
	w.produce(ctx, 2, min(e.Rate/4, syncRate), func(ctx context.Context, p *producer) {
		w.check(p.Publish(context.WithoutCancel(ctx), memoryQuick, p.key(), bodySize(p.rand)))
	})
	w.producing.Wait()
	return w.err()
}

// Drain consumes the backlog at full speed.
func (w *Memory) Drain(ctx context.Context, _ *Env) error {
	return w.drain(ctx, memoryQuick, memorySlow)
}

// Checkers returns those that hold only if no majority has crashed: the promises of a disk queue.
func (w *Memory) Checkers(float64) []check.Checker {
	return []check.Checker{check.Accounting{Workload: w.Name()}, check.Conservation{Workload: w.Name()}, check.Automata{Workload: w.Name()}}
}
