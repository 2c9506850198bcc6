package client

import (
	"cmp"
	"slices"
	"time"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
	"github.com/ferrymq/ferrymq/transport/routed"
	"github.com/ferrymq/ferrymq/transport/wire"
)

const aboveNodeLimit = "at most %d bytes of headers and body are taken: see --message-max of the node"

// outbox is where callers leave work for the manager of a shard connection (manager.go), which numbers
// and sends it. Callers never touch the network, and messages that arrive while earlier ones are
// unanswered can share a frame. The outbox holds messages, settles (settle.go), and controls, which are
// all other operations (control.go). This file has the way of a message:
//
//  1. push takes a place in the window, the Conn's limit of messages in flight (window.go). It adds the
//     message to a batch, the content of one frame, in the send queue of its target (sendqueue.go).
//  2. schedule puts the send queue on the ready list when it may send, and wakes the manager.
//  3. The manager takes the batch with nextBatch, and sends it.
//  4. finish gets the answer. report passes it to the waiting callers, or wakes the notifier, which
//     runs the callbacks of asynchronous messages (notify.go). That frees their place in the window.
type outbox struct {
	wake chan struct{} // capacity 1: there is work for the manager
	room chan struct{} // capacity 1: the window has free space; a goroutine that receives from it signals again if there is more

	timeout   time.Duration // of asynchronous operations
	retryBusy bool          // see WithRetryBusy
	repeats   api.Stop      // the kinds of ErrBusy after which a waiting call tries again

	*window           // its mutex guards the rest
	err        *Error // why the outbox is closed; nil while it is open
	reason     error  // why nothing is sent; nil while the session is attached
	sendQueues map[sendQueueKey]*sendQueue
	ready      []*sendQueue // those that may send a batch, in order; each has listed set
	paused     []*sendQueue // those that wait before they repeat refused messages
	settles    settleQueue
	controls   []*control
	repeated   []*control  // refused, and waiting to be sent again
	own        volume      // this outbox's part of the window: queued, but not answered or reported yet
	waiting    int         // goroutines that wait for space in the window
	runs       []run       // asynchronous messages in publish order
	credits    []*Consumer // whose credit must be sent
	checkAt    time.Time   // when to check leases and credits

	messageMax  int // bytes of headers and body in a message; 0: unknown
	messagesMax int // messages in a batch
	burst       int // messages that the publish rate allows at once; 0: no limit
}

func newOutbox(opts *options, w *window) *outbox {
	o := &outbox{
		wake: make(chan struct{}, 1), room: make(chan struct{}, 1), window: w,
		timeout: opts.requestTimeout, retryBusy: opts.retryBusy, repeats: opts.repeats,
		sendQueues: map[sendQueueKey]*sendQueue{}, messagesMax: batchMessages,
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.outboxes = append(w.outboxes, o)
	w.startNotifier()
	return o
}

// signal wakes the receiver of a channel with capacity 1, unless a signal is waiting already.
func signal(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// earliest returns the earlier of two times. The zero time means never.
func earliest(a, b time.Time) time.Time {
	if a.IsZero() || (!b.IsZero() && b.Before(a)) {
		return b
	}
	return a
}

// push adds the message m to the send queue to. each says how its result is reported: to a callback, or
// to a waiting call. Only a message for an exchange has an address a. useSpare says that the caller may
// be a callback, which cannot wait for the window and so may get a spare place above its limit.
//
// push returns false if the window is full. The caller must then wait (see whenRoom).
func (o *outbox) push(to sendQueueKey, a *routed.Address, m *record.Message, each message, useSpare bool) (pushed bool, err error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.pushLocked(to, a, m, each, useSpare)
}

func (o *outbox) pushLocked(to sendQueueKey, a *routed.Address, m *record.Message, each message, useSpare bool) (pushed bool, err error) {
	size := a.Size() + record.Size(m)          // a nil address has the size 0
	each.size = size + wire.BytesLenSize(size) // in a batch, each message follows its length
	if o.err != nil {
		return false, o.err.about("publish", to.queue)
	}
	// The limit is for headers and body (LogicalSize). size is never smaller, so it saves measuring most messages.
	if o.messageMax > 0 && size > o.messageMax && record.LogicalSize(m) > o.messageMax {
		return false, errorf(api.CodeTooLarge, "publish", to.queue, aboveNodeLimit, o.messageMax)
	}
	if !o.hasRoom(each.size) && (!useSpare || !o.hasSpare(each.size)) {
		return false, nil
	}
	o.spare = max(o.spare-1, 0) // spare counts the messages that running callbacks may still add
	sq := o.sendQueue(to)
	// A confirm has the number of queues only as a sum over the messages of a frame. So a single message
	// that may reach several queues gets a frame of its own, if its caller waits for the Receipt.
	mayFanOut := m.Subject != "" || a != nil
	alone := mayFanOut && each.call != nil && !each.call.list // list: the caller has several messages
	b := o.open(sq, &each, alone)
	if err := b.add(a, m, size); err != nil {
		o.discardEmpty(b)
		return false, recordError(to.queue, err)
	}
	i := len(b.messages)
	b.messages = append(b.messages, each)
	// Record where the message is, for its result: in its waiting call, or else in the publish order of the
	// asynchronous messages.
	if c := each.call; c != nil {
		// This is the caller's first message. since notes its position in the send queue. The call's batches must
		// follow the asynchronous batches that began before it (see predecessor).
		if !c.queued && !c.repeats {
			c.since = sq.pushed
		}
		c.locations[each.index], c.queued = location{b, i}, true
	} else {
		o.runs = appendRun(o.runs, b, i)
	}
	if m.DedupID != "" && len(o.settles.waiting) > 0 {
		o.settles.urgent = true
		signal(o.wake)
	}
	sq.pushed++
	o.occupy(1, each.size)
	o.schedule(sq)
	return true, nil
}

func (o *outbox) sendQueue(key sendQueueKey) *sendQueue {
	l := o.sendQueues[key]
	if l == nil {
		l = &sendQueue{sendQueueKey: key}
		o.sendQueues[key] = l
	}
	return l
}

// open returns the batch for a new message: the last one of the send queue if the message can join it,
// or else a new batch.
func (o *outbox) open(l *sendQueue, m *message, alone bool) *batch {
	if n := len(l.batches); n > 0 && !alone && l.batches[n-1].accepts(m, o.messagesMax) {
		return l.batches[n-1]
	}
	// sharing says which kind of messages may join the batch. The barrier makes Flush wait for it.
	b := newBatch(l, m.sharing(), o.barrier.enter())
	b.single, b.first = alone, l.pushed // first is its position among all messages of the send queue
	if b.async {
		b.deadline = time.Now().Add(o.timeout)
	}
	l.batches = append(l.batches, b)
	return b
}

// discardEmpty removes a batch whose first message could not be encoded.
func (o *outbox) discardEmpty(b *batch) {
	if len(b.messages) == 0 {
		o.removeBatch(b)
		o.barrier.leave(b.gen)
		b.recycle()
	}
}

// removeBatch removes a waiting batch from its send queue. The next batch may then be ready to send.
func (o *outbox) removeBatch(b *batch) {
	l := b.sendQueue
	for i, other := range l.batches {
		if other == b {
			l.batches = slices.Delete(l.batches, i, i+1)
			break
		}
	}
	o.schedule(l)
	o.dropIdle(l)
}

// dropIdle resets a send queue that has nothing to do, and deletes it if the outbox has too many.
func (o *outbox) dropIdle(l *sendQueue) {
	// It is in use while it has waiting or unanswered batches, is on the ready list (listed), or pauses (notBefore).
	if len(l.batches) > 0 || l.inFlight > 0 || l.listed || !l.notBefore.IsZero() {
		return
	}
	l.refused, l.ramp.pause = nil, busyPause{} // forget the last refusal, and begin with short pauses again
	if len(o.sendQueues) > idleSendQueues {
		delete(o.sendQueues, l.sendQueueKey)
	}
}

// schedule adds the send queue to the ready list if it may send a batch. While batchesInFlight batches
// are unanswered, its only batch stays and keeps growing until it is full.
func (o *outbox) schedule(l *sendQueue) {
	// waits is true during the pause after a refusal, and while the order needs the answer to an earlier batch.
	if l.listed || len(l.batches) == 0 || l.waits() {
		return
	}
	if l.inFlight < batchesInFlight || len(l.batches) > 1 || l.batches[0].full(o.messagesMax) {
		l.listed = true
		o.ready = append(o.ready, l)
		signal(o.wake)
	}
}

// nextBatch returns the next batch to send, as the operation with this number, or nil.
func (o *outbox) nextBatch(number uint64) payload {
	o.mu.Lock()
	defer o.mu.Unlock()
	for len(o.ready) > 0 && !o.settles.urgent {
		sq := o.ready[0]
		o.ready = o.ready[1:]
		sq.listed = false
		// Since it was listed, the send queue may have lost its batches or begun to wait.
		if len(sq.batches) == 0 || sq.waits() {
			o.dropIdle(sq)
			continue
		}
		b := sq.batches[0]
		sq.batches = slices.Delete(sq.batches, 0, 1)
		if len(b.messages) == 0 { // the callers of all its messages have stopped waiting
			o.barrier.leave(b.gen)
			b.recycle()
			o.schedule(sq)
			o.dropIdle(sq)
			continue
		}
		// Only as many messages are sent as the cluster is likely to accept. The rest stays in the send queue.
		// fitting lowers n if each message is copied to many queues, and the ramp after refusals.
		n := sq.fitting(min(len(b.messages), o.messagesMax, cmp.Or(o.burst, batchMessages)))
		if b.async {
			n = sq.ramp.limit(n)
		}
		if n < len(b.messages) {
			o.split(b, n)
		}
		b.number = number
		sq.link(b, o.retryBusy, o.repeats) // records that b is in flight, and which batch it must follow
		o.schedule(sq)
		return b
	}
	return nil
}

// setStalled records why nothing is sent, or nil if operations are sent. Calls that time
// out before anything was sent return this reason.
func (o *outbox) setStalled(reason error) {
	o.mu.Lock()
	o.reason = reason
	o.wakeBlocked()
	o.mu.Unlock()
}

// recordError returns the error for a message that cannot be encoded.
func recordError(queue string, err error) *Error {
	code := api.CodeInvalid
	if isTooLarge(err) {
		code = api.CodeTooLarge
	}
	return localError(code, "publish", queue, "", err)
}

// setLimits records a node's limits: the bytes of a message, and the messages of a batch. 0 means not known.
func (o *outbox) setLimits(messageMax, messagesMax uint32) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.messageMax = int(messageMax)
	o.messagesMax = batchMessages
	if messagesMax > 0 {
		o.messagesMax = min(batchMessages, int(messagesMax))
	}
}

// copyLimits takes the limits of another outbox, which hold until the first handshake.
func (o *outbox) copyLimits(from *outbox) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.messageMax, o.messagesMax = from.messageMax, from.messagesMax
}

// setTerms records the burst of the publish rate from the result of an Attach.
func (o *outbox) setTerms(r *transport.Result) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.burst = int(r.Burst)
}

// The following methods report the answers to batches.

// finish ends a sent batch with its result r, or with err if r is nil. group and node say who has answered. A batch
// is decided once its callers' outcome is fixed, and finished once it is no longer in flight.
func (o *outbox) finish(b *batch, r *transport.Result, group uint32, node string, err *Error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	b.finished = true
	sq := b.sendQueue
	sq.unlink(b)
	if r != nil {
		o.burst = int(r.Burst) // as in setTerms
	}
	if !b.decided { // otherwise it has timed out, and its callbacks have got an unknown outcome
		b.err, b.group, b.node = err, group, node
		if r != nil {
			b.setResult(r)
			sq.noteWidth(b) // notes to how many queues its messages were copied, for fitting
			if b.async {
				o.repeat(b) // moves the refused messages that are tried again to a new batch
			}
		}
		b.decided = true
	}
	o.report(b)
	o.schedule(sq)
	o.dropIdle(sq)
}

// report gives the results of a finished batch to the waiting callers, or wakes the
// notifier for the callbacks.
func (o *outbox) report(b *batch) {
	if b.async {
		// unfreed counts messages whose callbacks ran after a timeout. They have kept their place in the window.
		o.free(b.unfreed, b.unfreedBytes)
		b.unfreed, b.unfreedBytes = 0, 0
		// The batch is complete if all callbacks have run, except those of the messages that moved to another batch.
		if b.notified == len(b.messages)-b.moved {
			o.release(b)
		} else {
			signal(o.notifierWake)
		}
		return
	}
	o.answerCalls(b)
	o.free(len(b.messages), len(b.records)) // their places in the window; records is the encoded messages
	o.release(b)
}

// release tells Flush that a batch is complete, and reuses its memory.
func (o *outbox) release(b *batch) {
	if b.gen != nil { // nil: an unconfirmed batch, which left the barrier when it was sent
		o.barrier.leave(b.gen)
	}
	b.recycle()
}

// close closes the outbox and ends everything that waits with err. The session ends the
// sent operations through finish.
func (o *outbox) close(err *Error) {
	o.mu.Lock()
	if o.err != nil {
		o.mu.Unlock()
		return
	}
	o.err = err
	for _, l := range o.sendQueues {
		o.closeSendQueue(l, err)
	}
	settles, controls := o.settles.waiting, append(o.controls, o.repeated...)
	o.ready, o.settles.waiting, o.controls, o.repeated = nil, nil, nil, nil
	o.mu.Unlock()

	// Settles and controls end outside of the mutex, because ending them locks it again.
	for _, s := range settles {
		o.endSettle(s, err.about(s.op, s.d.Queue))
	}
	for _, c := range controls {
		c.end(nil, err.about(c.name, c.resource))
	}
	signal(o.notifierWake)
	signal(o.room)
}

// closeSendQueue ends the messages that wait in a send queue.
func (o *outbox) closeSendQueue(l *sendQueue, err *Error) {
	for _, b := range l.batches {
		b.compact() // drops the messages whose callers have stopped waiting
		b.decided, b.finished, b.err = true, true, err.about("publish", l.queue)
		if !b.async { // the notifier reports the asynchronous ones, now that they are decided
			o.report(b)
		}
	}
	l.batches, l.listed = nil, false
}
