package workload

import (
	"context"
	"slices"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/jepsen/check"
	"github.com/ferrymq/ferrymq/jepsen/history"
)

const (
	fifoQueue = "fifo"

	// fifoFull is a queue that cannot hold a burst, so that messages are refused and repeated. It
	// limits bytes: a small message can fit where the one before it did not.
	fifoFull      = "fifo-full"
	fifoFullBytes = 16 << 10
	fifoBurst     = 48      // messages
	fifoBurstBody = 1 << 10 // the largest one
	fifoBursts    = 1       // of a producer in a second

	// fifoNewClients send one burst each. Many of them would starve each other after an outage.
	fifoNewClients = 4
)

// FIFO has producers that publish in order, each on one connection, and one
// consumer at a time, with one handler, so that its messages come in the order of
// the queue. One of its two queues is often full.
type FIFO struct{ *crew }

func (w *FIFO) Name() string { return "fifo" }

func (w *FIFO) Setup(ctx context.Context, e *Env) error {
	w.crew = newCrew(e, w.Name())
	s := client.QueueSettings{FailureLimit: client.FailureLimitUnlimited, Retry: atOnce}
	if err := w.setup(ctx, s, fifoQueue); err != nil {
		return err
	}
	s.MaxBytes = fifoFullBytes
	return w.setup(ctx, s, fifoFull)
}

// Run has producers that wait for each confirmation, for that of a batch, or for
// none.
func (w *FIFO) Run(ctx context.Context, e *Env) error {
	for _, queue := range []string{fifoQueue, fifoFull} {
		w.join(member{
			consuming: consuming{Queue: queue, Prefetch: 256, Concurrency: 1},
			life:      3 * time.Second,
			handle:    func(d *Delivery) { d.AckThen(func(err error) { w.check(err, client.ErrLeaseLost) }) },
		})
	}
	w.produce(ctx, 0, fifoBursts, w.batchBurst)
	w.produce(ctx, 1, fifoBursts, w.asyncBurst, client.WithRetryBusy())
	w.produce(ctx, 2, fifoBursts, w.asyncBurst)
	waiting := min(e.Rate/4, syncRate)
	w.produce(ctx, 0, waiting, w.one)
	w.produce(ctx, 1, waiting/fifoBatch, w.batch)
	for i := range 2 {
		w.produce(ctx, i+2, e.Rate/2-waiting, w.async)
	}
	// A client that was refused sends one frame at a time, so only a new one has a chain in flight.
	for i := 0; i < fifoNewClients && sleep(ctx, time.Second/2); i++ {
		w.startProducer(ctx, i, func(p *producer) { w.unevenBurst(ctx, p) }, client.WithRetryBusy())
	}
	w.producing.Wait()
	return w.err()
}

// fifoBatch is the number of messages in a batch.
const fifoBatch = 5

func (w *FIFO) one(ctx context.Context, p *producer) {
	w.check(p.Publish(context.WithoutCancel(ctx), fifoQueue, p.key(), bodySize(p.rand)))
}

func (w *FIFO) batch(ctx context.Context, p *producer) {
	w.check(p.PublishBatch(context.WithoutCancel(ctx), fifoQueue, nextKeys(p, fifoBatch), p.rand.IntN(256)))
}

func nextKeys(p *producer, n int) []history.Key {
	keys := make([]history.Key, n)
	for i := range keys {
		keys[i] = p.key()
	}
	return keys
}

// batchBurst publishes a batch that is larger than the limit of its queue.
func (w *FIFO) batchBurst(ctx context.Context, p *producer) {
	w.check(p.PublishBatch(context.WithoutCancel(ctx), fifoFull, nextKeys(p, fifoBurst), fifoBurstBody/2))
}

// asyncBurst publishes more than the queue holds, in many frames, and waits for the outcomes.
func (w *FIFO) asyncBurst(ctx context.Context, p *producer) {
	for range fifoBurst {
		w.check(p.PublishAsync(ctx, fifoFull, p.key(), p.rand.IntN(fifoBurstBody), func(err error) { w.check(err) }))
		sleep(ctx, 100*time.Microsecond)
	}
	p.awaitOutcomes()
}

// unevenBurst publishes large and small messages in turn. The queue holds only one of the large ones, and
// has room for the small one behind a refused one.
func (w *FIFO) unevenBurst(ctx context.Context, p *producer) {
	w.one(ctx, p) // opens the session, or the burst would wait for that in one frame
	for _, size := range slices.Repeat([]int{fifoFullBytes/2 + 1, 0}, 4) {
		w.check(p.PublishAsync(ctx, fifoFull, p.key(), size, func(err error) { w.check(err) }))
		sleep(ctx, 100*time.Microsecond)
	}
}

func (w *FIFO) async(ctx context.Context, p *producer) {
	w.check(p.PublishAsync(ctx, fifoQueue, p.key(), bodySize(p.rand), func(err error) { w.check(err) }))
}

// Drain waits until the consumer has acked the rest.
func (w *FIFO) Drain(ctx context.Context, _ *Env) error { return w.drain(ctx, fifoQueue, fifoFull) }

func (w *FIFO) Checkers(scale float64) []check.Checker {
	return []check.Checker{
		check.FIFO{Workload: w.Name(), Floor: floor(3000, scale)},
		check.ProducerOrder{Workload: w.Name(), InOrder: true, Floors: check.OrderFloors{
			Published: floor(4000, scale), Delivered: floor(3000, scale), Full: floor(30, scale),
		}},
		check.Accounting{Workload: w.Name(), Floors: check.AccountingFloors{
			Confirmed: floor(4000, scale), Delivered: floor(4000, scale), Settled: floor(4000, scale),
		}},
	}
}
