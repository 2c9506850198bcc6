package client

import (
	"time"

	"github.com/ferrymq/ferrymq/transport/api"
)

// run is a range of messages of one batch that were published one after the other. The runs
// have the order of all asynchronous publishes of a connection.
type run struct {
	batch    *batch
	from, to int
}

// callback is a function of the program, and the result that it gets.
type callback struct {
	done func(error)
	err  error
	gen  *generation
}

// appendRun appends message i of the batch to the publish order.
func appendRun(runs []run, b *batch, i int) []run {
	if n := len(runs); n > 0 && runs[n-1].batch == b && runs[n-1].to == i {
		runs[n-1].to = i + 1
		return runs
	}
	return append(runs, run{b, i, i + 1})
}

// notify runs the callbacks until the outbox is closed and all callbacks have run. All
// callbacks of a connection run on this goroutine. queueCallback starts it again if
// necessary.
func (o *outbox) notify() {
	for {
		due, r, ok, closed := o.nextCallbacks()
		for _, n := range due {
			n.done(n.err)
		}
		if ok {
			o.runCallbacks(r)
		}
		switch {
		case ok || len(due) > 0:
			o.callbacksDone(due, r, ok)
		case closed:
			return
		default:
			<-o.notifierWake
		}
	}
}

// nextCallbacks returns the callbacks of settles, and the oldest run if its batch has its
// outcome. It frees the room of the run first, so that each callback can publish again.
func (o *outbox) nextCallbacks() (due []callback, r run, ok, closed bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	due, o.callbacks = o.callbacks, nil
	if len(o.runs) > 0 && o.runs[0].batch.decided {
		r, ok = o.runs[0], true
		o.runs = o.runs[1:]
		o.freeRun(r)
	}
	closed = o.err != nil && len(o.runs) == 0
	o.notifierEnded = closed && !ok && len(due) == 0
	return due, r, ok, closed
}

// queueCallback adds a callback for the notifier. It starts the notifier again if that has
// ended, because a settle may be answered or requested after the connection is closed. The
// mutex is held.
func (o *outbox) queueCallback(n callback) {
	o.callbacks = append(o.callbacks, n)
	if o.notifierEnded {
		o.notifierEnded = false
		go o.notify()
	}
	signal(o.notifierWake)
}

func (o *outbox) freeRun(r run) {
	bytes := 0
	for _, m := range r.batch.messages[r.from:r.to] {
		bytes += m.size
	}
	if r.batch.finished {
		o.free(r.to-r.from, bytes)
	} else {
		r.batch.unfreed += r.to - r.from
		r.batch.unfreedBytes += bytes
	}
}

// runCallbacks calls the callbacks of a run. It needs no lock, because a batch with its
// outcome does not change.
func (o *outbox) runCallbacks(r run) {
	for i := r.from; i < r.to; i++ {
		if done := r.batch.messages[i].done; done != nil {
			done(r.batch.outcome(i))
		}
	}
}

func (o *outbox) callbacksDone(due []callback, r run, ok bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, n := range due {
		o.barrier.leave(n.gen)
	}
	if ok {
		r.batch.notified += r.to - r.from
		if r.batch.finished && r.batch.notified == len(r.batch.messages)-r.batch.moved {
			o.release(r.batch)
		}
	}
}

// expire ends the asynchronous batches that have reached their timeout. It returns when the
// next one will, or zero for never. A sent batch stays in the session until it is answered,
// but its callbacks get an unknown outcome now.
func (o *outbox) expire(now time.Time) (next time.Time) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, r := range o.runs {
		b := r.batch
		if b.decided || b.sendQueue.unconfirmed { // unconfirmed messages have no callback
			continue
		}
		if deadline := b.sendQueue.deadline(b, o.timeout); now.Before(deadline) {
			return deadline
		}
		b.decided = true
		if b.sent {
			b.err = errorf(api.CodeUnknownOutcome, "publish", b.sendQueue.queue, "no answer in time")
		} else {
			b.finished = true
			if o.retryBusy {
				b.sendQueue.giveUp(now)
			}
			b.err = o.notAppliedLocked("publish", b.sendQueue.queue, b.sendQueue.refused, nil)
			o.removeBatch(b)
		}
		signal(o.notifierWake)
	}
	return time.Time{}
}

// barrier reports when everything that entered before a certain moment has left. Flush
// waits for that. The outbox's mutex guards it.
type barrier struct {
	generations []*generation // oldest first; the last one is open
}

// generation counts what entered between two calls of Flush and has not left.
type generation struct {
	inside int
	empty  chan struct{} // closed when this generation and all earlier ones are empty
}

func newBarrier() barrier { return barrier{generations: []*generation{{empty: make(chan struct{})}}} }

func (b *barrier) enter() *generation {
	g := b.generations[len(b.generations)-1]
	g.inside++
	return g
}

// again enters the generation once more. The generation must not be empty.
func (g *generation) again() *generation {
	g.inside++
	return g
}

func (b *barrier) leave(g *generation) {
	g.inside--
	b.retire()
}

// seal closes the open generation. It returns a channel that is closed when everything so
// far has left, or nil if nothing is inside.
func (b *barrier) seal() <-chan struct{} {
	last := len(b.generations) - 1
	open := b.generations[last]
	switch {
	case open.inside > 0:
		b.generations = append(b.generations, &generation{empty: make(chan struct{})})
		return open.empty
	case last > 0:
		return b.generations[last-1].empty
	}
	return nil
}

func (b *barrier) retire() {
	for len(b.generations) > 1 && b.generations[0].inside == 0 {
		close(b.generations[0].empty)
		b.generations = b.generations[1:]
	}
}
