package client

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"time"

	"github.com/ferrymq/ferrymq/transport/api"
)

// To settle a delivery is to end its lease with an ack, a nack or a reject. The settle is sent through the outbox,
// and its answer arrives at Delivery.settled. A delivery goes through these states:
//
//	queued -> started -> settling -> settled
//
// If a settle fails or has an unknown outcome, the delivery returns to started, and may be settled again. Until it is
// settled, it can become lost: its lease has expired, or its session has ended.

// Reason is the reason of a nack.
type Reason uint8

const (
	ReasonMessage    = Reason(api.ReasonMessage)    // the message failed; counts towards the queue's failure limit
	ReasonDownstream = Reason(api.ReasonDownstream) // a service that the handler needs failed; not the message's fault
	ReasonShutdown   = Reason(api.ReasonShutdown)   // the consumer stopped; does not count, but a request with NoRetry fails
	ReasonUnstarted  = Reason(api.ReasonUnstarted)  // processing did not begin; does not count
)

// NackOption is an option of Nack.
type NackOption func(*nackOptions)

type nackOptions struct {
	reason Reason
	text   string
	delay  time.Duration
}

// WithReason sets the reason of a nack. The default is ReasonMessage.
func WithReason(r Reason) NackOption { return func(o *nackOptions) { o.reason = r } }

// WithError sets the error text of a nack. The message keeps it for its history and its dead
// letter. A text above 1,024 bytes loses its middle.
func WithError(text string) NackOption { return func(o *nackOptions) { o.text = text } }

// WithDelay delays the next attempt by up to 24 h, instead of the delay of the queue's
// retry policy. It is rounded up to milliseconds.
func WithDelay(d time.Duration) NackOption { return func(o *nackOptions) { o.delay = d } }

func nackOf(opts []NackOption) (api.SettleItem, error) {
	o := nackOptions{reason: ReasonMessage}
	for _, opt := range opts {
		opt(&o)
	}
	if o.delay < 0 || o.delay > MaxNackDelay {
		return api.SettleItem{}, errorf(api.CodeInvalid, "nack", "",
			"delay %v: must be 0s to %v", o.delay, MaxNackDelay)
	}
	return o.item(), nil
}

func (o nackOptions) item() api.SettleItem {
	return api.SettleItem{
		Action: api.ActionNack, Reason: api.Reason(o.reason), Error: cut(o.text),
		DelayMs: uint32(roundUp(o.delay)),
	}
}

func nackItem(reason Reason, text string) api.SettleItem {
	return nackOptions{reason: reason, text: text}.item()
}

// Delivery is a message that is leased to this consumer. The lease ends when the message is
// settled, or when its time runs out. Settle a delivery once, with Ack, Nack, Reject, Reply
// or a Tx. A second settle returns ErrLeaseLost.
type Delivery struct {
	Message
	Queue       string
	ID          MessageID
	Attempt     int // 1 for the first delivery
	Failures    int
	Token       uint64 // increases with every lease, so it can serve as a fencing token in other systems; 0 without acks
	Redelivered bool   // Attempt > 1
	EnqueuedAt  time.Time
	LeaseUntil  time.Time // on this process's clock, at delivery; see LeaseEnd for the current value
	Death       *Death    // why the message was dead-lettered; nil for other messages
	IsRequest   bool      // the sender waits for a Reply until Deadline
	Deadline    time.Time // of a request, on the requester's clock; otherwise zero

	k      *Consumer
	key    messageKey
	number uint64        // only without acks: numbers the deliveries, so that credit can be renewed
	lease  time.Duration // its full length, which an extension renews
	record []byte        // the encoded message; nil once it is decoded into Message

	// The consumer's mutex guards the following fields.
	state           deliveryState
	received        time.Time                   // when it arrived
	until           time.Time                   // when the lease ends
	inGrace         bool                        // until is the end of the session's grace period, not of the lease
	extending       bool                        // an automatic extension is not answered yet
	warned          bool                        // the warning that the lease ends soon was due; an extension resets it
	lastSettle      *lastSettle                 // nil before the first settle
	onSettle        func(op string) func(error) // see OnSettle; may be nil
	overdue         bool                        // its handler has exceeded the time limit
	handlerReturned bool                        // the handler has returned
	lost            *Error                      // why the lease was lost
	ctx             context.Context
	cancel          context.CancelCauseFunc
	hasContext      uint32 // 1: ctx is set; no atomic.Bool, so that programs may copy a Delivery

	// size is the result of Size, and does not change once the delivery is started. It stands here to use the padding
	// after hasContext.
	size    uint32
	sharers uint16 // see transport.Delivery
}

// messageKey identifies a message: the ID of its queue and its sequence number there.
type messageKey struct{ queueID, sequence uint64 }

type deliveryState uint8

const (
	stateQueued   deliveryState = iota // prefetched
	stateStarted                       // its handler, or the loop of Messages, processes it
	stateSettling                      // its settle is not answered yet
	stateSettled
	stateLost
)

// Context returns a context that ends when the message is settled, the lease is lost or the
// consumer ends. If the lease is lost, the cause is ErrLeaseLost.
func (d *Delivery) Context() context.Context {
	d.k.mu.Lock()
	defer d.k.mu.Unlock()
	return d.context()
}

// context returns the delivery's context, and creates it at the first call. The consumer's mutex
// is held.
func (d *Delivery) context() context.Context {
	if d.ctx == nil {
		d.ctx, d.cancel = context.WithCancelCause(d.k.ctx)
		if d.state == stateSettled || d.state == stateLost {
			d.endContext()
		}
		atomic.StoreUint32(&d.hasContext, 1)
	}
	return d.ctx
}

// handlerContext is the context that a handler gets. It creates the context of the delivery when
// it is first used, because that takes longer than a short handler.
type handlerContext struct{ d *Delivery }

func (c handlerContext) get() context.Context {
	if atomic.LoadUint32(&c.d.hasContext) == 1 { // ctx never changes once it is set, so no mutex is needed
		return c.d.ctx
	}
	return c.d.Context()
}

func (c handlerContext) Deadline() (time.Time, bool) { return c.get().Deadline() }
func (c handlerContext) Done() <-chan struct{}       { return c.get().Done() }
func (c handlerContext) Err() error                  { return c.get().Err() }
func (c handlerContext) Value(key any) any           { return c.get().Value(key) }

// endContext cancels the delivery's context. The consumer's mutex is held.
func (d *Delivery) endContext() {
	if d.cancel == nil { // there is no context yet; one that is made later ends at once
		return
	}
	if d.lost != nil {
		d.cancel(d.lost)
	} else {
		d.cancel(nil)
	}
}

// Size returns the bytes of the message's headers or envelope, and of its body. They count against the
// consumer's credit in bytes until the message is settled.
func (d *Delivery) Size() int { return int(d.size) }

// ShareOf returns the part of a message's size that a delivery has, if other deliveries of a broadcast share its body.
func (Internal) ShareOf(d *Delivery) int { return d.Size() / max(1, int(d.sharers)) }

// LeaseEnd returns when the lease ends, including extensions, on this process's clock.
// While the cluster has no leader, leases do not expire.
func (d *Delivery) LeaseEnd() time.Time {
	d.k.mu.Lock()
	defer d.k.mu.Unlock()
	return d.until
}

// Ack confirms that the message was processed, and deletes it from the queue. It waits for
// the answer of the cluster.
func (d *Delivery) Ack(ctx context.Context) error {
	return d.settleAndWait(ctx, "ack", api.SettleItem{Action: api.ActionAck})
}

// AckAsync is like Ack but does not wait. It calls done, which may be nil, with the result.
// Several acks can share a frame, which makes AckAsync faster.
//
// If there is no answer within the request timeout, done gets ErrUnknownOutcome, or
// ErrTimeout if the ack was never sent. After ErrTimeout the delivery can be settled again.
// If the handler has already returned, done is the last chance; after that the client nacks
// the message.
func (d *Delivery) AckAsync(done func(error)) {
	d.settleAsync("ack", api.SettleItem{Action: api.ActionAck}, d.settleDeadline(), done)
}

// settleDeadline returns when an asynchronous settle times out that begins now, or zero for never.
func (d *Delivery) settleDeadline() time.Time {
	if d.k.stream != nil { // the settles of a Stream have no timeout
		return time.Time{}
	}
	return time.Now().Add(d.k.c.opts.requestTimeout)
}

// Nack returns the message to its position in the queue for another attempt. The delay
// comes from the queue's retry policy or from WithDelay.
func (d *Delivery) Nack(ctx context.Context, opts ...NackOption) error {
	item, err := nackOf(opts)
	if err != nil {
		return about(err, "nack", d.Queue)
	}
	return d.settleAndWait(ctx, "nack", item)
}

// NackAsync is like Nack but does not wait. It calls done, which may be nil, with the result,
// like AckAsync.
func (d *Delivery) NackAsync(done func(error), opts ...NackOption) {
	item, err := nackOf(opts)
	if err != nil {
		d.k.out().callLater(done, about(err, "nack", d.Queue))
		return
	}
	d.settleAsync("nack", item, d.settleDeadline(), done)
}

// Reject moves the message to the dead-letter queue.
func (d *Delivery) Reject(ctx context.Context, reason string) error {
	return d.settleAndWait(ctx, "reject", rejectItem(reason))
}

// RejectAsync is like Reject but does not wait. It calls done, which may be nil, with the result,
// like AckAsync.
func (d *Delivery) RejectAsync(done func(error), reason string) {
	d.settleAsync("reject", rejectItem(reason), d.settleDeadline(), done)
}

func rejectItem(reason string) api.SettleItem {
	return api.SettleItem{Action: api.ActionReject, Error: cut(reason)}
}

// cut shortens a text to what a message keeps of an error, without splitting a character.
// It replaces invalid UTF-8, because nodes refuse a settle with invalid text.
func cut(text string) string {
	return api.ShortenError(strings.ToValidUTF8(text, "\uFFFD"))
}

// Extend renews the lease for its full duration.
func (d *Delivery) Extend(ctx context.Context) error {
	if d.k.opts.noAck {
		return nil
	}
	ctx, cancel := d.k.c.bounded(ctx)
	defer cancel()
	d.k.mu.Lock()
	err := d.settleError("extend")
	d.k.mu.Unlock()
	if err != nil {
		return err
	}
	s := d.newSettle("extend", api.SettleItem{Action: api.ActionExtend})
	s.answer = make(chan error, 1)
	if err := d.k.out().pushSettle(s); err != nil {
		return err
	}
	return d.k.out().awaitSettle(ctx, s)
}

// settleError returns why the delivery cannot be settled, or nil. The consumer's mutex is
// held.
func (d *Delivery) settleError(op string) error {
	switch d.state {
	case stateSettling, stateSettled:
		e := errorf(api.CodeLeaseLost, op, d.Queue, "")
		e.Cause = api.CauseSettled
		return e
	case stateLost:
		return d.lost.about(op, d.Queue)
	}
	return nil
}

// newSettle returns a settle for this delivery's lease. op names it in errors.
func (d *Delivery) newSettle(op string, item api.SettleItem) *settle {
	// The protocol calls the queue's ID Incarnation, and the message's sequence number Place.
	item.Incarnation, item.Place, item.Token = d.key.queueID, d.key.sequence, d.Token
	return &settle{d: d, item: item, op: op, at: time.Now()}
}

// beginSettle starts the settle of the delivery, or returns why it cannot be settled.
func (d *Delivery) beginSettle(op string, item api.SettleItem) (*settle, error) {
	d.k.mu.Lock()
	err, onSettle := d.settleError(op), d.onSettle
	if err == nil {
		d.state = stateSettling
		d.lastSettle = &lastSettle{op: op, item: item, acks: item.Action == api.ActionAck}
	}
	d.k.mu.Unlock()
	if err != nil {
		return nil, err
	}
	s := d.newSettle(op, item)
	if onSettle != nil {
		s.observer = onSettle(op)
	}
	return s, nil
}

// lastSettle is the last settle that was requested for a delivery. A settle that is part of
// a Reply or Tx has no item, and failed has the error if it failed.
type lastSettle struct {
	op     string
	item   api.SettleItem
	acks   bool // also in a Reply or Tx, unless that failed
	failed error
}

// settleAndWait settles the delivery and waits for the answer. Without acks there is nothing to settle.
func (d *Delivery) settleAndWait(ctx context.Context, op string, item api.SettleItem) error {
	if d.k.opts.noAck {
		return nil
	}
	ctx, cancel := d.k.c.bounded(ctx)
	defer cancel()
	s, err := d.beginSettle(op, item)
	if err != nil {
		return err
	}
	s.answer = make(chan error, 1)
	if err := d.k.out().pushSettle(s); err != nil {
		d.settled(s, asError(err)) // it was never queued: undo beginSettle
		return err
	}
	return d.k.out().awaitSettle(ctx, s)
}

// settleAsync settles the delivery and calls done on the goroutine of the callbacks. A zero
// deadline means no timeout.
func (d *Delivery) settleAsync(op string, item api.SettleItem, deadline time.Time, done func(error)) {
	if d.k.opts.noAck {
		d.k.out().callLater(done, nil)
		return
	}
	s, err := d.beginSettle(op, item)
	if err != nil {
		d.k.out().callLater(done, err)
		return
	}
	s.done, s.deadline = done, deadline
	if err := d.k.out().pushSettle(s); err != nil {
		d.settled(s, asError(err))
		d.k.out().callLater(done, err)
	}
}

// settled handles the answer to a settle or to an extension of the lease. refused is nil after a success.
func (d *Delivery) settled(s *settle, refused *Error) {
	if s.observer != nil {
		s.observer(orNil(refused))
	}
	k := d.k
	k.mu.Lock()
	defer k.mu.Unlock()
	defer k.checkDrained()
	if s.answer != nil { // before the context ends, because the caller may wait for both
		s.answer <- orNil(refused) // capacity 1
	}
	extension := s.item.Action == api.ActionExtend
	if extension {
		d.extending = false
	}
	switch {
	case d.state == stateLost || d.state == stateSettled: // a late answer changes no final state
	case refused == nil && extension:
		d.until = s.at.Add(d.lease) // counted from the request, so never later than in the cluster
		d.warned = false
	case refused == nil:
		// The adaptive prefetch depends on how long a settle takes.
		if k.opts.adaptive {
			k.pace.answerTime = average(k.pace.answerTime, time.Since(s.at))
		}
		d.state = stateSettled
		k.forget(d)
		d.endContext()
	case refused.Is(ErrLeaseLost) || refused.Is(ErrSessionExpired):
		d.loseLease(refused)
	// Without lastSettle, this was the client's own return of a message that no handler has got. Nobody would settle
	// it again, so the client gives it up, and its lease expires.
	case !extension && d.lastSettle == nil && k.state == consuming:
		d.loseLease(refused)
	// A failed extension has no case: the lease lasts until its old end.
	case !extension:
		d.state = stateStarted // not settled, or the outcome is unknown: it may be settled again
		k.out().checkLeasesBy(k.nextCheck(d))
	}
}

// loseLease ends the delivery with a lost lease. The consumer's mutex is held.
func (d *Delivery) loseLease(why *Error) {
	d.state = stateLost
	d.lost = why
	d.k.forget(d)
	d.endContext()
}

// asError returns err as *Error, and wraps it if it is something else.
func asError(err error) *Error {
	e, ok := err.(*Error)
	if !ok {
		e = localError(api.CodeInternal, "", "", "", err)
	}
	return e
}

// A handler marks its errors with the following functions. They can be combined:
// Downstream(RetryAfter(time.Minute, err)).

type permanent struct{ error }

func (p permanent) Unwrap() error { return p.error }

// Permanent marks an error as permanent: the message goes to the dead-letter queue without
// another attempt.
func Permanent(err error) error {
	if err == nil {
		return nil
	}
	return permanent{err}
}

// retryAfter is an error with the delay for the next attempt.
type retryAfter struct {
	error
	delay time.Duration
}

func (r retryAfter) Unwrap() error { return r.error }

// RetryAfter marks an error so that the next attempt starts after d, instead of the delay
// of the queue's retry policy. d is limited to the range from 1 ms to 24 h.
func RetryAfter(d time.Duration, err error) error {
	if err == nil {
		return nil
	}
	return retryAfter{err, min(max(d, time.Millisecond), MaxNackDelay)}
}

// downstream is an error of a service that the handler needs.
type downstream struct{ error }

func (d downstream) Unwrap() error { return d.error }

// Downstream marks an error as a failure of a service that the handler needs. It does not
// count towards the failure limit of the message, only towards the circuit breaker of the
// queue. The delay before the next attempt grows with the queue's backoff, as after any other
// error, unless an open breaker already slows the attempts.
func Downstream(err error) error {
	if err == nil {
		return nil
	}
	return downstream{err}
}

func isPermanent(err error) bool {
	var never permanent
	return errors.As(err, &never)
}

// settleFor returns the reject or nack for the error of a handler.
func settleFor(err error) (op string, item api.SettleItem) {
	if isPermanent(err) {
		return "reject", rejectItem(err.Error())
	}
	o := nackOptions{reason: ReasonMessage, text: err.Error()}
	if later, ok := errors.AsType[retryAfter](err); ok {
		o.delay = later.delay
	}
	if _, ok := errors.AsType[downstream](err); ok {
		o.reason = ReasonDownstream
	}
	return "nack", o.item()
}
