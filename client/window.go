package client

import (
	"context"
	"sync"
)

// window limits the published messages of a Conn that are in flight: queued or sent, but not reported
// to their callers yet (WithMaxInFlight). A publisher waits while the window is full. All shards share
// the limit, but the outage of one shard must not stop the others. So:
//
//   - A shard that can be reached does not count the messages for shards that cannot (hasRoom). The
//     total may then exceed the limit: the window is overfull.
//   - A callback may publish one message in place of its own. In an overfull window the end of its own
//     message frees no place, so it gets a spare place above the limit (hasSpare).
//
// Each shard has an outbox, in which its messages wait to be sent. An outbox embeds the window, and its
// field own is its part of total. Its field reason is not nil while it cannot send, as in an outage.
//
// The window also has all else that the outboxes of a Conn share: the barrier of Flush, and the state
// of the notifier, the goroutine that runs the callbacks (notify.go). Its mutex also guards the
// outboxes, and is held only for short operations in memory.
type window struct {
	notifierWake chan struct{} // capacity 1: there is work for the notifier
	limit        volume

	mu         sync.Mutex
	outboxes   []*outbox  // that are open, or still have callbacks
	lastOutbox int        // round-robin position of the notifier: the index of the outbox that it visited last
	total      volume     // in flight in all outboxes
	blocked    int        // goroutines that wait for the window, in all outboxes
	spare      int        // messages that the running callbacks may add to an overfull window
	callbacks  []callback // that wait for the notifier, such as those of settles
	barrier    barrier    // counts the unfinished work that Flush waits for
	notifying  bool       // the notifier runs
}

// volume counts messages and their bytes.
type volume struct{ messages, bytes int }

func (v *volume) add(messages, bytes int) {
	v.messages += messages
	v.bytes += bytes
}

// admits reports whether a message fits into the limit beside those in flight. A message that is
// larger than the limit is sent alone.
func (limit volume) admits(inFlight volume, size int) bool {
	return inFlight.messages == 0 || (inFlight.messages < limit.messages && inFlight.bytes+size <= limit.bytes)
}

func newWindow(o *options) *window {
	return &window{notifierWake: make(chan struct{}, 1), limit: volume{o.inFlight, o.inFlightBytes}, barrier: newBarrier()}
}

// seal returns a channel that is closed when all work so far is finished, or nil if it is already. Flush
// waits for it.
func (w *window) seal() <-chan struct{} {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.barrier.seal()
}

// isEmpty reports whether no message is in flight.
func (w *window) isEmpty() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.total.messages == 0
}

// wakeBlocked wakes one goroutine of each outbox that waits for the window. The mutex is held.
func (w *window) wakeBlocked() {
	if w.blocked == 0 {
		return
	}
	for _, o := range w.outboxes {
		if o.waiting > 0 {
			signal(o.room)
		}
	}
}

// hasRoom reports whether a message of this size fits into the window. If this outbox's shard can be
// reached (its reason is nil), the messages for shards that cannot do not count: they would stop it for
// the whole outage.
func (o *outbox) hasRoom(size int) bool {
	inFlight := o.total
	if fits := o.limit.admits(inFlight, size); fits || o.reason != nil {
		return fits
	}
	for _, other := range o.outboxes {
		if other.reason != nil {
			inFlight.add(-other.own.messages, -other.own.bytes)
		}
	}
	return o.limit.admits(inFlight, size)
}

// isOverfull reports whether more than the limit is in flight, which only an outage of a shard causes.
func (w *window) isOverfull() bool {
	// A single message may be larger than the limit of bytes: see admits.
	return w.total.messages > w.limit.messages || (w.total.messages > 1 && w.total.bytes > w.limit.bytes)
}

// hasSpare reports whether a message may take a spare place. A callback cannot wait for the window,
// because it runs on the notifier, which is the goroutine that would free it. An outbox grows to twice
// the limit at most.
func (o *outbox) hasSpare(size int) bool {
	return o.spare > 0 && volume{2 * o.limit.messages, 2 * o.limit.bytes}.admits(o.own, size)
}

// occupy counts messages as in flight.
func (o *outbox) occupy(messages, bytes int) {
	o.own.add(messages, bytes)
	o.total.add(messages, bytes)
}

// free counts messages as no longer in flight, and wakes the blocked goroutines.
func (o *outbox) free(messages, bytes int) {
	o.occupy(-messages, -bytes)
	o.wakeBlocked()
}

// whenRoom calls push until it returns true, and waits for space in the window between the
// calls. Only the first call may use a spare place: a goroutine that waits is no new callback.
func (o *outbox) whenRoom(ctx context.Context, queue string, push func(first bool) (bool, error)) error {
	pushed, err := push(true)
	if pushed || err != nil {
		return err
	}
	o.block(1)
	defer o.block(-1)
	for {
		// Try before each wait: space that was freed before block counted this goroutine has sent no signal.
		if pushed, err := push(false); pushed || err != nil {
			return err
		}
		select {
		case <-o.room:
		case <-ctx.Done():
			return o.notApplied("publish", queue, nil, ctxError(ctx))
		}
	}
}

// block adds n, which is 1 or -1, to the number of goroutines that wait for the window. A goroutine
// that ends its wait wakes the next one, because there may be space for both.
func (o *outbox) block(n int) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.waiting += n
	o.blocked += n
	// The connection may only be idle. Woken, it attaches its session and clears reason, and hasRoom then no longer
	// counts the messages of unreachable shards.
	if n > 0 && o.reason != nil {
		signal(o.wake)
	}
	// If the outbox is closed (err is set), the next goroutine must wake too, to return that error.
	if n < 0 && o.waiting > 0 && (o.err != nil || o.hasRoom(0)) {
		signal(o.room)
	}
}
