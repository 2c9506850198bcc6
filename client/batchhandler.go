package client

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ferrymq/ferrymq/transport/api"
)

// ConsumeBatches gives a handler several messages at once. Each of the consumer's goroutines repeats four steps
// (batcher.work):
//
//  1. It collects a batch. Only one goroutine collects at a time, or each would get a part of the messages.
//  2. It waits for the earlier batches that have messages of the same message groups.
//  3. It removes the messages that must no longer run, for example because their leases were lost meanwhile.
//  4. It calls the handler, and settles the messages by the result.

// MaxBatchWait is the longest time for which a batch collects messages.
const MaxBatchWait = time.Hour

// BatchHandler processes several deliveries at once. Its result settles all of them, like that of a
// Handler: nil acks them, and an error or a panic fails them. It may settle single ones itself, for
// example reject an invalid one; the result applies to the others.
//
// The batch is never empty, and is in the order of delivery. ctx ends when the consumer stops, or when
// a lease is lost and no other is left. Delivery.Context ends with each single lease.
type BatchHandler func(ctx context.Context, batch []*Delivery) error

// BatchOptions say when a batch is complete.
type BatchOptions struct {
	Size int           // messages, 1 to MaxPrefetch
	Wait time.Duration // for more messages after the first, up to MaxBatchWait; 0: it has those that are there
}

// ConsumeBatches is like Consume, but calls h when b.Size messages have come, or b.Wait after the first
// of them. The client extends their leases while the batch collects and while it runs. If
// WithAutoExtend is off, a batch collects for at most half of the first lease. Stop and Drain let a batch
// that still collects run at once.
//
// WithConcurrency is the number of batches that run at the same time, and WithTimeLimit the time of one
// call of h. The prefetch is b.Size for each handler, unless WithPrefetch sets it. A batch is also limited
// by WithPrefetchBytes, which one large message may exceed. The time limit starts with the call of h. If ctx
// ends, the messages of a batch that still collects return to the queue.
//
// A message that has failed twice gets a batch of its own, in the order of delivery. So one bad message
// does not take the others to the dead-letter queue, if the queue's failure limit is at least 3.
//
// Batches that have messages of the same message group run one after the other. If such a message is not
// acked, the later ones of its group that have not begun return to the queue, without a failure. If the
// handler nacks a message itself, it must also nack the later messages of its group in the batch.
//
// By default a batch has only one message of each group. With few groups, raise QueueSettings.GroupBatch,
// or the batches never fill. A handler of Consume can then get a later message of a group before the retry
// of an earlier one. To keep the order, use ConsumeBatches, even with the size 1.
func (c *Conn) ConsumeBatches(ctx context.Context, queue string, b BatchOptions, h BatchHandler, opts ...ConsumeOption) (*Consumer, error) {
	if h == nil {
		return nil, errorf(api.CodeInvalid, "consume", queue, "no handler")
	}
	batches := &batcher{BatchOptions: b, handler: h, hooked: len(c.opts.handlerHooks) > 0,
		collecting: make(chan struct{}, 1), running: map[string]chan struct{}{}}
	// The consumer's Handler is the chain of hooks, with join at its end. Only callThroughHooks calls it.
	return c.consume(ctx, queue, c.opts.handlerHooks.around(batches.join),
		append(slices.Clip(opts), func(o *consumeOptions) { o.batches = batches }))
}

// batcher collects and runs the batches of a consumer.
type batcher struct {
	BatchOptions
	handler BatchHandler
	hooked  bool // the Conn has handler hooks

	collecting chan struct{} // capacity 1: one batch collects at a time, so that it fills up

	mu      sync.Mutex
	running map[string]chan struct{} // by message group: closed at the end of the last batch that has it
}

// check adds the mistakes in the batch options to p.
func (b *batcher) check(p *problems, o *consumeOptions) {
	p.number("batch size", b.Size, 1, MaxPrefetch)
	p.check(b.Wait >= 0 && b.Wait <= MaxBatchWait, "wait of a batch %v: must be 0s to %v", b.Wait, MaxBatchWait)
	// A batch could never fill with a smaller prefetch. But a size that is too large is reported above, and WithLimit
	// lowers the prefetch on purpose.
	p.check(o.prefetch >= b.Size || b.Size > MaxPrefetch || o.limit > 0, "prefetch %d: must not be less than a batch of %d", o.prefetch, b.Size)
}

// work runs one batch after the other. It is one of the consumer's goroutines.
func (b *batcher) work(k *Consumer) {
	for {
		b.collecting <- struct{}{}
		batch := b.collect(k)
		// enter runs before the next batch may collect, so batches enter in the order of delivery.
		earlier, end := b.enter(batch)
		<-b.collecting
		if len(batch) == 0 { // the consumer has stopped
			return
		}
		for _, ended := range earlier {
			<-ended
		}
		b.run(k, stillToRun(k, batch))
		end()
	}
}

// aloneAfter is the number of failures after which a message gets a batch of its own. After one
// failure, which often has a passing cause, the retry is still a whole batch.
const aloneAfter = 2

func (d *Delivery) runsAlone() bool { return d.Failures >= aloneAfter }

// collect waits for the next batch. It is empty if the consumer has stopped.
func (b *batcher) collect(k *Consumer) (batch []*Delivery) {
	d, err := k.next(context.Background()) // ends with the consumer, not with a context
	if err != nil {
		return nil
	}
	wait := b.Wait
	if k.opts.noExtend && !k.opts.noAck { // or the messages would fail before the handler has seen them
		wait = min(wait, time.Until(d.LeaseEnd())/2)
	}
	ctx, cancel := context.WithTimeout(context.Background(), wait)
	defer cancel()
	// The loop also ends at the timeout, or before a message that must run alone, which then begins the next batch.
	for ; err == nil; d, err = k.nextUnless(ctx, (*Delivery).runsAlone) {
		if batch = append(batch, d); len(batch) == b.Size || d.runsAlone() {
			break
		}
	}
	return batch
}

// enter notes the message groups of a batch. It returns the ends of the earlier batches that have one of
// them, and the function that ends this batch.
func (b *batcher) enter(batch []*Delivery) (earlier []chan struct{}, end func()) {
	b.mu.Lock()
	defer b.mu.Unlock()
	var groups []string
	ended := make(chan struct{})
	for _, d := range batch {
		last := b.running[d.GroupKey]
		if d.GroupKey == "" || last == ended { // no group, or this batch has noted it already
			continue
		}
		if last != nil {
			earlier = append(earlier, last)
		}
		groups, b.running[d.GroupKey] = append(groups, d.GroupKey), ended
	}
	return earlier, func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		for _, group := range groups {
			if b.running[group] == ended { // otherwise a later batch has the group now
				delete(b.running, group)
			}
		}
		close(ended)
	}
}

// stillToRun returns the deliveries of a batch that may still be handled after its wait. It leaves out those whose
// leases were lost. It also leaves out, and gives back to the queue, those whose context or whose consumer's context
// has ended, and those that would overtake a failed message of their group.
func stillToRun(k *Consumer, batch []*Delivery) []*Delivery {
	k.mu.Lock()
	defer k.mu.Unlock()
	return slices.DeleteFunc(batch, func(d *Delivery) bool {
		// Without acks the cluster has deleted the message, so it cannot be given back and must run.
		if d.state == stateStarted && !k.opts.noAck && (cmp.Or(k.ctx.Err(), d.context().Err()) != nil || k.order.overtakes(d)) {
			k.returnMessage(d) // changes d.state, so the message is left out
		}
		return d.state != stateStarted
	})
}

// run calls the handler, and settles the batch.
func (b *batcher) run(k *Consumer, batch []*Delivery) {
	if len(batch) == 0 {
		return
	}
	ctx, cancel := batchContext(k.ctx, batch)
	defer cancel()
	call := func(ctx context.Context) []error {
		if b.hooked {
			return b.callThroughHooks(ctx, k, batch)
		}
		return slices.Repeat([]error{b.call(ctx, k, batch)}, len(batch))
	}
	if k.limit != nil { // WithTimeLimit: limit.run also settles the messages
		k.limit.run(ctx, batch, call)
		return
	}
	for i, err := range call(ctx) {
		k.finish(batch[i], err)
	}
}

// call runs the handler, and converts a panic to an error.
func (b *batcher) call(ctx context.Context, k *Consumer, batch []*Delivery) (err error) {
	defer k.catchPanic(batch[0], &err)
	return b.handler(ctx, slices.Clone(batch)) // it may sort or filter them
}

// batchContext returns a context that ends when a lease of the batch is lost and no other is left.
func batchContext(parent context.Context, batch []*Delivery) (context.Context, func()) {
	ctx, cancel := context.WithCancelCause(parent)
	var ended atomic.Int32 // deliveries that are settled, lost or otherwise ended
	var lost atomic.Pointer[error]
	var stops []func() bool
	for _, d := range batch {
		own := d.Context()
		stops = append(stops, context.AfterFunc(own, func() {
			if why := context.Cause(own); errors.Is(why, ErrLeaseLost) {
				lost.Store(&why)
			}
			// If the handler has settled all messages itself, none was lost, and it may go on working.
			if int(ended.Add(1)) == len(batch) && lost.Load() != nil {
				cancel(*lost.Load())
			}
		}))
	}
	return ctx, func() {
		for _, stop := range stops {
			stop()
		}
		cancel(nil)
	}
}

// A HandlerHook is written for one message. So each message of a batch goes through the hooks on a
// goroutine of its own, and waits in the innermost Handler for the result of the batch.

// place connects the goroutine that runs the hooks for one message with the goroutine that runs the batch.
type place struct {
	batcher *batcher
	taken   atomic.Bool    // joined has its value, or is about to get it
	joined  chan *Delivery // capacity 1; nil if a hook has returned without calling the next Handler
	result  chan error     // capacity 1
}

type placeKey struct{}

// callThroughHooks calls the handler with the messages that the hooks pass on. The hooks decide the
// result of each message.
func (b *batcher) callThroughHooks(ctx context.Context, k *Consumer, batch []*Delivery) []error {
	results := make([]error, len(batch))
	var hooks sync.WaitGroup
	var passed []*Delivery
	var places []*place
	for i, d := range batch {
		p := &place{batcher: b, joined: make(chan *Delivery, 1), result: make(chan error, 1)}
		hooks.Go(func() {
			results[i] = k.callHandler(context.WithValue(ctx, placeKey{}, p), d)
			if !p.taken.Swap(true) { // a hook has returned without reaching join
				p.joined <- nil
			}
		})
		// Waiting here, before the next message starts, keeps the batch in order.
		if d := <-p.joined; d != nil {
			passed, places = append(passed, d), append(places, p)
		}
	}
	if len(passed) > 0 {
		err := b.call(ctx, k, passed)
		for _, p := range places {
			p.result <- err
		}
	}
	hooks.Wait()
	return results
}

// join is the innermost Handler. If a hook calls it again, or with an unrelated context, the message is a
// batch of its own.
func (b *batcher) join(ctx context.Context, d *Delivery) error {
	p, ok := ctx.Value(placeKey{}).(*place)
	if !ok || p.batcher != b || p.taken.Swap(true) { // no place, another consumer's, or used already
		return b.handler(ctx, []*Delivery{d})
	}
	p.joined <- d
	return <-p.result
}
