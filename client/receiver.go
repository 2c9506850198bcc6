package client

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/ferrymq/ferrymq/transport/api"
)

// Receiver is a consumer from which the program fetches several deliveries at a time, for example to
// write them to a database together. The client extends their leases until they are settled. A
// Receiver is safe for concurrent use.
type Receiver struct{ k *Consumer }

// NewReceiver attaches a consumer to a queue. It runs until ctx ends, Close is called or the queue is
// deleted, and survives a lost connection like the consumer of Consume.
//
// The prefetch does not adapt: it is 32, unless WithPrefetch sets it. It includes the received
// messages that are not settled yet, so it must not be less than a batch.
func (c *Conn) NewReceiver(ctx context.Context, queue string, opts ...ConsumeOption) (*Receiver, error) {
	// Setting a prefetch keeps it from adapting. This option comes last, so it sees whether the caller has set one.
	fixed := func(o *consumeOptions) {
		if o.prefetch == 0 {
			o.prefetch = defaultPrefetch
		}
	}
	k, err := c.consume(ctx, queue, nil, append(slices.Clip(opts), fixed)) // nil: no handler
	if err != nil {
		return nil, err
	}
	return &Receiver{k}, nil
}

// Receive waits for one delivery, and returns it with those that are prefetched already: 1 to n in
// all, in the order of delivery. If ctx ends first, it returns the error of ctx, and the Receiver
// keeps running. Any other error, except ErrInvalid for n, means that the Receiver has ended.
func (r *Receiver) Receive(ctx context.Context, n int) ([]*Delivery, error) {
	if n < 1 {
		return nil, errorf(api.CodeInvalid, "receive", r.k.queue, "%d messages: must be at least 1", n)
	}
	d, err := r.k.next(ctx)
	if err != nil {
		return nil, err
	}
	all := []*Delivery{d}
	for len(all) < n {
		if d, _ = r.k.poll(nil); d == nil { // none is prefetched; or an error, which the next Receive returns
			break
		}
		all = append(all, d)
	}
	return all, nil
}

// Close stops the Receiver, and returns all unsettled messages to the queue. That does not count as a
// failure. Close waits for the cluster until ctx ends, or for the request timeout if ctx has no
// deadline.
func (r *Receiver) Close(ctx context.Context) error {
	ctx, cancel := r.k.c.bounded(ctx)
	defer cancel()
	defer r.k.cancel(nil) // ends the contexts of the deliveries, after the nacks
	err := r.k.Stop(ctx)
	// Stop leaves the messages that the program has received. Nack them, and wait for all answers.
	unsettled := r.unsettled()
	answers := make(chan error, len(unsettled))
	for _, d := range unsettled {
		d.settleAsync("nack", nackItem(ReasonShutdown, ""), time.Time{}, func(err error) { answers <- err })
	}
	for range unsettled {
		select {
		case refused := <-answers:
			// After a lost lease or a closed Conn, the message returns to the queue without the nack.
			if err == nil && !errors.Is(refused, ErrLeaseLost) && !errors.Is(refused, ErrClosed) {
				err = refused
			}
		case <-ctx.Done():
			return ctxError(ctx)
		}
	}
	return err
}

// unsettled returns the deliveries that the program has received and not settled.
func (r *Receiver) unsettled() (all []*Delivery) {
	r.k.mu.Lock()
	defer r.k.mu.Unlock()
	for _, d := range r.k.leased {
		if d.state == stateStarted {
			all = append(all, d)
		}
	}
	return all
}
