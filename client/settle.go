package client

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// A settle is an ack, a nack, a reject or a lease extension for a message that a consumer holds. A busy
// consumer makes many, so they wait in the outbox and share frames. The outbox is where callers leave work
// for the manager, the goroutine that sends to a shard. The way of a settle:
//
//  1. pushSettle queues it. Until it is sent, a timeout can withdraw it, and it is then certainly not
//     applied.
//  2. The manager takes a frame of settles with nextSettles, and sends it.
//  3. finishSettles gets the result of each. A refusal that ends soon, such as a full log entry, queues
//     the settle again. For any other result, endSettle tells the delivery and the caller.
//
// The settles of a Tx or Reply travel in that operation instead; the end of the file has their part.
// For messages from Conn.Take, see settlement.go.

const (
	settleItems = api.MaxItems // the most settles in a frame
	// While settlesInFlight Settle frames are unanswered, the next one keeps growing.
	settlesInFlight = 2
)

// settleQueue holds the waiting settles. The number of leased deliveries limits them, because
// each delivery has at most one settle and one extension at a time.
type settleQueue struct {
	waiting   []*settle
	inFlight  []*settleBatch // sent and unanswered, oldest first
	notBefore time.Time      // end of the pause after a refusal
	pause     busyPause      // the length of that pause, which doubles until a settle succeeds
	timed     []*settle      // those with a deadline, by deadline; answered ones are removed now and then
	urgent    bool           // a message with a DedupID must not overtake the waiting ones, which may free that ID
}

// settle is one ack, nack, reject or extension of the delivery d.
type settle struct {
	d       *Delivery
	item    api.SettleItem
	op      string      // "ack", "nack" and so on, for errors
	done    func(error) // runs on the notifier, the goroutine for callbacks; may be nil; guarded by the outbox
	answer  chan error  // capacity 1; nil if no caller waits
	sent    bool        // guarded by the outbox
	refused *Error      // the last refusal after which it was repeated; guarded by the outbox
	gen     *generation // Flush waits for the settle from barrier.enter until barrier.leave
	at      time.Time   // when it was requested

	observer func(error) // from the function of OnSettle; may be nil

	deadline time.Time // zero: it waits for the answer without a timeout
	over     bool      // it was answered or timed out; guarded by the outbox
	timedOut bool      // it timed out before it was sent
}

// settleBatch is the content of a Settle frame. list has the item of each entry.
type settleBatch struct {
	entries []*settle
	list    []api.SettleItem
}

func (b *settleBatch) opcode() transport.Op { return transport.OpSettle }
func (b *settleBatch) items() int           { return len(b.entries) }
func (b *settleBatch) size() int {
	n := 0
	for i := range b.list {
		n += settleBytes + len(b.list[i].Error)
	}
	return n
}

func (b *settleBatch) appendTo(dst []byte, h transport.OpHeader) []byte {
	return transport.Settle{OpHeader: h, Items: b.list}.AppendTo(dst)
}

// pushSettle queues a settle and wakes the manager. It fails if the outbox is closed.
func (o *outbox) pushSettle(s *settle) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.err != nil {
		return o.err.about(s.op, s.d.Queue)
	}
	s.gen = o.barrier.enter()
	o.settles.waiting = append(o.settles.waiting, s)
	if !s.deadline.IsZero() {
		// Remove the answered settles only when the slice would have to grow, which keeps the cost low.
		if len(o.settles.timed) == cap(o.settles.timed) {
			o.settles.timed = slices.DeleteFunc(o.settles.timed, func(s *settle) bool { return s.over })
		}
		o.settles.timed = append(o.settles.timed, s)
	}
	signal(o.wake)
	return nil
}

// withdraw removes a settle that was not sent yet. It returns false if it was sent.
func (o *outbox) withdraw(s *settle) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	if s.sent {
		return false
	}
	for i, other := range o.settles.waiting {
		if other == s {
			o.settles.waiting = slices.Delete(o.settles.waiting, i, i+1)
			o.barrier.leave(s.gen)
			return true
		}
	}
	return false
}

// nextSettles returns the next settles to send, or nil. If flush is set, it does not wait
// for unanswered frames.
func (o *outbox) nextSettles(flush bool) *settleBatch {
	o.mu.Lock()
	defer o.mu.Unlock()
	n := len(o.settles.waiting)
	paused := time.Now().Before(o.settles.notBefore)
	o.settles.urgent = o.settles.urgent && n > 0 && !paused // a refused settle holds up no message
	keepsGrowing := !flush && !o.settles.urgent && len(o.settles.inFlight) >= settlesInFlight && n < settleItems
	if paused || n == 0 || keepsGrowing {
		return nil
	}
	n = min(n, settleItems)
	b, bytes := &settleBatch{entries: make([]*settle, 0, n), list: make([]api.SettleItem, 0, n)}, 0
	for _, s := range o.settles.waiting[:n] {
		// The error texts of nacks and rejects are the only part of a settle that can make the frame too large.
		bytes += len(s.item.Error)
		if bytes > batchBytes {
			break
		}
		s.sent = true
		b.entries = append(b.entries, s)
		b.list = append(b.list, s.item)
	}
	o.settles.waiting = slices.Delete(o.settles.waiting, 0, len(b.entries))
	o.settles.inFlight = append(o.settles.inFlight, b)
	return b
}

// unansweredSettles returns the number of settles that wait or are in flight.
func (o *outbox) unansweredSettles() int {
	o.mu.Lock()
	defer o.mu.Unlock()
	n := len(o.settles.waiting)
	for _, b := range o.settles.inFlight {
		n += len(b.entries)
	}
	return n
}

// finishSettles ends or repeats each settle of a frame, which has the result r or has failed with err.
func (o *outbox) finishSettles(b *settleBatch, r *transport.Result, node string, err *Error) {
	o.mu.Lock()
	if i := slices.Index(o.settles.inFlight, b); i >= 0 {
		o.settles.inFlight = slices.Delete(o.settles.inFlight, i, i+1)
	}
	o.mu.Unlock()
	for i, s := range b.entries {
		if err != nil {
			o.endSettle(s, err.about(s.op, s.d.Queue))
			continue
		}
		v := verdictOf(r, i)
		if v.Code.Accepted() {
			o.endSettle(s, nil)
			continue
		}
		refused := verdictError(s.op, s.d.Queue, node, v, r.Detail)
		// Only a refusal that the next log entry may lift is repeated.
		if !refused.endsSoon() || !o.repeatSettle(s, refused) {
			o.endSettle(s, refused)
		}
	}
}

// repeatSettle queues a settle again that was refused with err, after a pause. It returns
// false if the outbox is closed.
func (o *outbox) repeatSettle(s *settle, err *Error) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.err != nil {
		return false
	}
	s.sent, s.refused = false, err
	o.settles.waiting = append(o.settles.waiting, s)
	if now := time.Now(); !now.Before(o.settles.notBefore) { // the first that was refused in its frame
		o.settles.notBefore = now.Add(o.settles.pause.next(err.madeRoom(), err.RetryAfter))
	}
	return true
}

// endSettle reports the outcome of a settle to the delivery and to the caller.
func (o *outbox) endSettle(s *settle, refused *Error) {
	s.d.settled(s, refused)
	o.mu.Lock()
	defer o.mu.Unlock()
	s.over = true
	if refused == nil {
		o.settles.pause = busyPause{}
	}
	// With a callback, Flush also waits for that, so the notifier leaves the barrier after running it.
	if s.done == nil {
		o.barrier.leave(s.gen)
		return
	}
	o.queueCallback(callback{done: s.done, err: orNil(refused), gen: s.gen})
}

// awaitSettle waits for the answer to a settle. If ctx ends first, it withdraws the settle.
// If the settle was sent already, the outcome is unknown.
func (o *outbox) awaitSettle(ctx context.Context, s *settle) error {
	select {
	case err := <-s.answer:
		return err
	case <-ctx.Done():
	}
	// A settle that was not sent is certainly not applied. For one that was, the answer may just have come.
	if o.withdraw(s) {
		err := o.notApplied(s.op, s.d.Queue, s.refused, ctxError(ctx))
		s.d.settled(s, err)
		return err
	}
	select {
	case err := <-s.answer:
		return err
	default:
		return localError(api.CodeUnknownOutcome, s.op, s.d.Queue, "", ctxError(ctx))
	}
}

// callLater makes the notifier call done with err.
func (o *outbox) callLater(done func(error), err error) {
	if done == nil {
		return
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	o.queueCallback(callback{done: done, err: err, gen: o.barrier.enter()})
}

// Asynchronous settles have a timeout. If a settle was sent, it stays in the session until
// it is answered, and its delivery does not change; only its callback gets an unknown
// outcome. If it was not sent, it is withdrawn.

// expireSettles ends the settles that have reached their timeout. It returns when the next
// one will, or zero for never.
func (o *outbox) expireSettles(now time.Time) (next time.Time) {
	var late []*settle // timed out and withdrawn; they are ended below, because endSettle takes the mutex
	o.mu.Lock()
	for len(o.settles.timed) > 0 {
		s := o.settles.timed[0]
		if !s.over && now.Before(s.deadline) {
			next = s.deadline
			break
		}
		o.settles.timed = o.settles.timed[1:]
		switch {
		case s.over: // answered in time
		case !s.sent:
			s.over, s.timedOut = true, true
			late = append(late, s)
		default:
			s.over = true
			if s.done != nil {
				// The settle stays in flight, and leaves the barrier with its answer. So the callback enters the
				// barrier again for itself, and is cleared so that it runs only once.
				err := errorf(api.CodeUnknownOutcome, s.op, s.d.Queue, "no answer in time")
				o.queueCallback(callback{done: s.done, err: err, gen: s.gen.again()})
				s.done = nil
			}
		}
	}
	if len(late) > 0 {
		o.settles.waiting = slices.DeleteFunc(o.settles.waiting, func(s *settle) bool { return s.timedOut })
	}
	o.mu.Unlock()
	for _, s := range late {
		// The callback runs first, because it may settle the delivery again.
		done := s.done
		s.done = func(err error) {
			if done != nil {
				done(err)
			}
			s.d.nackAbandoned()
		}
		o.endSettle(s, o.notApplied(s.op, s.d.Queue, s.refused, nil))
	}
	return next
}

// nackAbandoned nacks a delivery whose handler has returned and whose ack was never sent (it is stateStarted),
// unless the callback has settled it. Otherwise the client would extend its lease forever.
// It is unknown whether the work is done, so the nack does not count as a failure.
func (d *Delivery) nackAbandoned() {
	d.k.mu.Lock()
	left := d.handlerReturned && d.state == stateStarted
	d.k.mu.Unlock()
	if left {
		d.settleAsync("nack", nackItem(ReasonShutdown, ""), time.Time{}, nil)
	}
}

// Settles of a Tx or a Reply succeed or fail together with it.

// beginInTx is like beginSettle, for a settle in a Tx or Reply.
func (d *Delivery) beginInTx(op string, item api.SettleItem) (*settle, error) {
	s, err := d.beginSettle(op, item)
	if err != nil {
		return nil, err
	}
	d.k.mu.Lock()
	d.lastSettle = &lastSettle{op: op, acks: item.Action == api.ActionAck}
	d.k.mu.Unlock()
	return s, nil
}

// endInTx ends the settles of a Tx or Reply. r is nil if no group answered. If a Tx fails
// because one lease is lost, the other deliveries stay leased.
func endInTx(began []*settle, r *transport.Result, refused *Error) {
	if refused == nil || refused.Code != api.CodeLeaseLost {
		for _, s := range began {
			if s != nil {
				s.d.endInTx(s, refused)
			}
		}
		return
	}
	lost := lostOf(began, r)
	if lost != nil {
		refused.Delivery = lost.d
	}
	// The other deliveries get an error that does not say "lease lost", or they would count as lost too.
	notSettled := errorf(api.CodeConflict, refused.Op, refused.Resource, "another delivery's lease is lost")
	for _, s := range began {
		switch s {
		case nil: // a message from Conn.Take
		case lost:
			s.d.endInTx(s, refused)
		default:
			s.d.endInTx(s, notSettled)
		}
	}
}

// endInTx handles the outcome for one delivery. If the Tx or Reply failed and the handler
// has returned, the delivery is nacked, because nothing else would settle it.
func (d *Delivery) endInTx(s *settle, refused *Error) {
	if refused != nil {
		d.k.mu.Lock()
		d.lastSettle = &lastSettle{op: s.op, failed: refused}
		d.k.mu.Unlock()
	}
	d.settled(s, refused)
	if refused == nil {
		return
	}
	d.k.mu.Lock()
	left := d.handlerReturned && d.state == stateStarted
	d.k.mu.Unlock()
	if left {
		d.settleAsync("nack", nackItem(ReasonMessage, refused.Error()), time.Time{}, nil)
	}
}

// lostOf returns the settle whose lost lease made a Tx fail, or nil if the answer does not
// say. The detail of the answer begins with "settle" and the index.
func lostOf(began []*settle, r *transport.Result) *settle {
	if r == nil {
		return nil
	}
	if n := lostIndex(r.Detail, len(began)); n >= 0 {
		return began[n]
	}
	return nil
}

// lostIndex returns which of so many settles the detail of a refusal names, or -1.
func lostIndex(detail string, settles int) (n int) {
	_, err := fmt.Sscanf(detail, "settle %d", &n)
	// Without an index, a single settle must be the lost one.
	if (err != nil && settles != 1) || n < 0 || n >= settles {
		return -1
	}
	return n
}
