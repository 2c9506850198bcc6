package amqp

import (
	"io"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/channel"
)

const (
	// writeBytes limits one write, so that a slow client's progress is seen.
	writeBytes = 256 << 10
	// pooledBytes is the size of the largest buffer that is used again.
	pooledBytes = 4 << 20
	// Consumers wait when the unwritten bytes reach one part in deliveriesPart of the pool's spare memory, within
	// these bounds. That is far below unwrittenMax, because many clients read nothing while they write.
	deliveriesPart = 32
	deliveriesMin  = 16 << 10
	deliveriesMax  = 8 << 20
)

// writer gathers the frames of a connection, and writes all that have gathered at once. Sending never
// blocks. The senders limit the unwritten bytes.
type writer struct {
	direct   *directWriter // nil with TLS
	pool     *budget.Pool
	memory   *budget.Account // of the pool; has the capacity of the batches, and the shared bodies that are not large
	large    *budget.Account // has the large bodies
	progress gate            // notified after each write
	wake     chan struct{}   // has a value if next, waiting or closed has changed
	sent     atomic.Int64    // bytes
	written  atomic.Int64    // bytes
	reported atomic.Int64    // bytes that are written, and whose callbacks have returned

	mu      sync.Mutex
	next    *batch        // nil if nothing has gathered, so that an idle connection has no buffer
	waiting []func()      // see WhenRoom
	bodies  []*sharedBody // that are not written yet, in their order
	closed  bool
}

// batch is a sequence of frames.
type batch struct {
	bytes   []byte
	marks   []mark
	bodies  int // marks that have a body
	counted int // in the account
}

// mark says what follows when the bytes of a batch are written up to end: a shared body, and then a call.
type mark struct {
	end     int
	body    *sharedBody // may be nil
	written func()      // may be nil
}

var batches = sync.Pool{New: func() any { return new(batch) }}

func newWriter(memory channel.Accounts) *writer {
	return &writer{pool: memory.Small.Pool(), memory: memory.Small, large: memory.Large, wake: make(chan struct{}, 1)}
}

// Unwritten returns how many bytes have been sent, but not yet taken by the socket.
func (w *writer) Unwritten() int {
	written := w.written.Load()
	return int(w.sent.Load() - written)
}

// Room implements channel.Socket.
func (w *writer) Room() int {
	return min(max(w.pool.Spare()/deliveriesPart, deliveriesMin), deliveriesMax) - w.Unwritten()
}

// WhenRoom implements channel.Socket.
func (w *writer) WhenRoom(resume func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.waiting = append(w.waiting, resume)
	w.signal() // the last write may have ended since the caller has asked for room
}

// resumeWaiting calls the waiting functions as long as there is room.
func (w *writer) resumeWaiting() {
	for w.Room() > 0 {
		resume := w.nextWaiting()
		if resume == nil {
			return
		}
		resume()
	}
}

func (w *writer) nextWaiting() (resume func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.waiting) > 0 {
		resume, w.waiting[0] = w.waiting[0], nil
		w.waiting = w.waiting[1:]
	}
	return resume
}

// add appends frames, unless the writer is closed or muted is set. muted may be nil. It is read under the
// mutex, so no frame of a muted channel follows one that was sent after muting.
func (w *writer) add(muted *atomic.Bool, then mark, appendTo func([]byte) []byte) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.closed || (muted != nil && muted.Load()) {
		return false
	}
	if w.next == nil {
		w.next = w.newBatch()
		w.signal()
	}
	b, before := w.next, len(w.next.bytes)
	b.bytes = appendTo(b.bytes)
	if more := cap(b.bytes) - b.counted; more > 0 {
		w.memory.Force(more)
		b.counted += more
	}
	if then.body != nil {
		w.memory.Force(then.body.frames.HeadLen())
		w.accountOf(then.body).Force(then.body.size)
		w.bodies = append(w.bodies, then.body)
		w.sent.Add(int64(then.body.frames.Len()))
		b.bodies++
	}
	then.end = len(b.bytes)
	if then.written != nil || then.body != nil {
		b.marks = append(b.marks, then)
	}
	w.sent.Add(int64(len(b.bytes) - before))
	return true
}

// newBatch returns an empty batch. A used one may be far larger than needed.
func (w *writer) newBatch() *batch {
	if w.pool.Spare() == 0 {
		return new(batch)
	}
	return batches.Get().(*batch)
}

func (w *writer) signal() {
	select {
	case w.wake <- struct{}{}:
	default:
	}
}

// awaitWritten waits until all that was sent before is written, or stop is closed.
func (w *writer) awaitWritten(stop <-chan struct{}) {
	w.mu.Lock() // waits for a sender that has just passed its check
	sent := w.sent.Load()
	w.mu.Unlock()
	w.progress.await(stop, func() bool { return w.reported.Load() >= sent })
}

// close makes run return when it has written the earlier frames.
func (w *writer) close() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.closed = true
	w.signal()
}

func (w *writer) take() (b *batch, last bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	b, w.next = w.next, nil
	return b, w.closed
}

// run writes until close or an error. It sends a heartbeat if it has written nothing else since the
// last tick. ticks may be nil.
func (w *writer) run(to io.Writer, ticks <-chan time.Time, heartbeat []byte) error {
	defer w.discard()
	for idle := true; ; {
		select {
		case <-w.wake:
			idle = false
		case <-ticks:
			if idle {
				w.add(nil, mark{}, func(b []byte) []byte { return append(b, heartbeat...) })
				w.unsignal()
			}
			idle = true
		}
		b, last := w.take()
		if err := w.write(to, b); err != nil || last {
			return err
		}
		w.resumeWaiting()
	}
}

// discard closes the writer, and frees the frames that it has not written.
func (w *writer) discard() {
	w.close()
	w.memory.Close()
	w.large.Close()
	w.mu.Lock()
	defer w.mu.Unlock()
	w.next, w.bodies = nil, nil
}

// skipUnwritten ends all waits for frames after run has failed. It does not call their callbacks.
func (w *writer) skipUnwritten() {
	sent := w.sent.Load()
	w.written.Store(sent)
	w.reported.Store(sent)
	w.progress.notify()
}

// unsignal may only precede take.
func (w *writer) unsignal() {
	select {
	case <-w.wake:
	default:
	}
}

func (w *writer) write(to io.Writer, b *batch) error {
	if b == nil {
		return nil
	}
	marks := b.marks
	for done := 0; done < len(b.bytes) || len(marks) > 0; {
		end := min(done+writeBytes, len(b.bytes))
		if b.bodies > 0 {
			end = min(end, marks[slices.IndexFunc(marks, func(m mark) bool { return m.body != nil })].end)
		}
		if done < end {
			done += w.writeNow(b.bytes[done:end])
		}
		if done < end {
			w.memory.Stall()
			if err := w.writePart(to, b.bytes[done:end]); err != nil {
				return err
			}
		}
		for done = end; len(marks) > 0 && marks[0].end <= done; marks = marks[1:] {
			m := &marks[0]
			if m.body != nil {
				if err := w.writeBody(to, m.body); err != nil {
					return err
				}
				b.bodies--
			}
			if m.written != nil {
				m.written()
			}
			if m.body != nil && b.bodies > 0 { // the next one may take long
				w.report()
			}
		}
		w.report()
	}
	w.memory.Resume()
	w.memory.Give(b.counted)
	if cap(b.bytes) <= min(pooledBytes, 2*w.pool.Spare()/deliveriesPart) {
		clear(b.marks)
		*b = batch{bytes: b.bytes[:0], marks: b.marks[:0]}
		batches.Put(b)
	}
	return nil
}

// report tells the waiting goroutines that the written bytes have had their callbacks.
func (w *writer) report() {
	w.reported.Store(w.written.Load())
	w.progress.notify()
}

// writeNow writes as much of the parts as the socket takes without waiting.
func (w *writer) writeNow(parts ...[]byte) int {
	n := w.direct.write(parts...)
	w.written.Add(int64(n))
	return n
}

// writePart waits until the socket has taken the frames.
func (w *writer) writePart(to io.Writer, frames []byte) error {
	if _, err := to.Write(frames); err != nil {
		return err
	}
	w.written.Add(int64(len(frames)))
	return nil
}
