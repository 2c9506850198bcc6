package client

import (
	"context"
	"slices"

	"github.com/ferrymq/ferrymq/transport"
)

// Hooks let a library, such as one for tracing, see every message of a Conn. A publish hook runs before
// a message is published, and may change it. A handler hook wraps the handler of a consumer. OnSettle
// observes the settles of one delivery.
//
// The ack comes after the handler has returned, so a handler hook cannot see it. That is why OnSettle exists.
//
// Publish and the other calls enter this file only if a hook is set, and pass messages by value. So a
// Conn without hooks copies and allocates nothing for them.

// Outgoing is a message that is about to be published.
type Outgoing struct {
	// Op is "request" for Request, "reply" for Delivery.Reply, "commit" for a message of a Tx,
	// "route" for Route and RouteAsync, and otherwise "publish". A response to a ReplyTo queue is part of a Tx.
	Op string
	// Queue is the queue, topic or exchange of the message. For a reply it is the queue of the request.
	Queue string
	// Message is a copy that the hook may change. Its Header is not nil, and is a copy too. The
	// bytes of its Body are not, so replace a body instead of writing to it.
	Message *Message
}

// PublishHook is called before a message is published, on the goroutine and with the context of the
// call. For a Tx that is each call of Commit. The client does not call the hook again when it repeats
// a message.
//
// The hook may return a function, which is called once with the result and must not block. A request
// has its result when Request returns, and PublishUnconfirmed when the message is queued. The Receipt
// is zero for these two and for a reply.
type PublishHook func(ctx context.Context, o Outgoing) (done func(Receipt, error))

// HandlerHook returns a Handler that runs in place of next, and usually calls it.
type HandlerHook func(next Handler) Handler

// WithPublishHook adds a hook for every message that the Conn publishes, in any way. Hooks run in the
// order in which they were added, and get their results in the opposite order.
func WithPublishHook(h PublishHook) Option {
	return func(o *options) {
		if h != nil {
			o.publishHooks = append(o.publishHooks, h)
		}
	}
}

// WithHandlerHook adds a hook around the handlers of Consume and Respond. The first hook is the
// outermost. Messages and Receiver have no handler, and do not use it.
//
// With ConsumeBatches the hooks run for each message of a batch, each on its own goroutine. Their next
// Handler returns the result of the batch, so a hook must not wait for the end of another message. The
// BatchHandler does not get the contexts that the hooks pass on.
func WithHandlerHook(h HandlerHook) Option {
	return func(o *options) {
		if h != nil {
			o.handlerHooks = append(o.handlerHooks, h)
		}
	}
}

// OnSettle sets a function that is called before each settle of the delivery, also before the one
// that follows its handler. It replaces an earlier function. op is "ack", "nack", "reject" or "reply".
//
// f may return a function, which is called once with the result. Neither may block or call the Conn,
// because they can run on the goroutine that manages the connection.
func (d *Delivery) OnSettle(f func(op string) (done func(error))) {
	if d.k == nil { // the delivery has no consumer: the program has made it, to test a handler
		return
	}
	d.k.mu.Lock()
	defer d.k.mu.Unlock()
	d.onSettle = f
}

type handlerHooks []HandlerHook

// around wraps h in all hooks, with the first hook outermost.
func (hooks handlerHooks) around(h Handler) Handler {
	for _, hook := range slices.Backward(hooks) {
		h = hook(h)
	}
	return h
}

type publishHooks []PublishHook

// before runs the hooks on a copy of m. It returns the copy, and a function that passes the result of
// the publish to the hooks.
func (hooks publishHooks) before(ctx context.Context, op, queue string, m Message) (Message, func(Receipt, error)) {
	// m is a copy already, but still shares its map and the slices in it with the caller.
	header := make(Header, len(m.Header))
	for name, values := range m.Header {
		header[name] = slices.Clone(values)
	}
	m.Header = header
	var waiting []func(Receipt, error)
	for _, hook := range hooks {
		if done := hook(ctx, Outgoing{Op: op, Queue: queue, Message: &m}); done != nil {
			waiting = append(waiting, done)
		}
	}
	return m, func(r Receipt, err error) {
		for _, done := range slices.Backward(waiting) {
			done(r, err)
		}
	}
}

// call runs the hooks around a call that publishes one message and has no receipt.
func (hooks publishHooks) call(ctx context.Context, op, queue string, m Message, publish func(Message) error) error {
	m, done := hooks.before(ctx, op, queue, m)
	err := publish(m)
	done(Receipt{}, err)
	return err
}

// batch runs the hooks around Publish and PublishBatch.
func (hooks publishHooks) batch(ctx context.Context, c *Conn, queue string, ms []Message, results []PublishResult) {
	changed, done := make([]Message, len(ms)), make([]func(Receipt, error), len(ms))
	for i, m := range ms {
		changed[i], done[i] = hooks.before(ctx, "publish", queue, m)
	}
	c.runPublisher(ctx, queue, changed, results)
	for i, r := range results {
		done[i](r.Receipt, r.Err)
	}
}

// async runs the hooks around PublishAsync, which either returns an error or calls its callback.
func (hooks publishHooks) async(ctx context.Context, c *Conn, queue string, m Message, callback func(Receipt, error)) error {
	m, done := hooks.before(ctx, "publish", queue, m)
	err := c.publishAsync(ctx, queue, &m, bothOf(done, callback))
	if err != nil { // the callback will not run, so the hooks get the result here
		done(Receipt{}, err)
	}
	return err
}

// commit runs the hooks for the messages of a Tx, and commits it. The hooks cannot run earlier, because
// Tx.Publish has no context and a Tx may be dropped.
//
// The Tx has its messages only in encoded form. So commit decodes each message, runs the hooks, and
// adds the changed message to a copy of t that has the same settles. t keeps its original messages for
// another Commit. If patient is set, only ctx limits the wait, and not the request timeout.
func (hooks publishHooks) commit(ctx context.Context, t *Tx, patient bool) (TxResult, error) {
	changed := *t
	// Remove the messages from the copy, with all counts and sizes of them. Route and Publish add them again.
	changed.publishes, changed.routed, changed.messages, changed.logical, changed.largest = nil, nil, 0, 0, 0
	for _, p := range t.publishes {
		changed.bytes -= len(p.Records)
	}
	var waiting []func(Receipt, error) // one for each message, in the order of result.Receipts
	for _, p := range t.publishes {
		err := transport.EachRecord(p.Records, p.Count, func(record []byte) error {
			if p.Queue == "" { // a message for an exchange
				r, err := routeOf(record)
				if err == nil {
					var done func(Receipt, error)
					r.Message, done = hooks.before(ctx, "commit", r.name(), r.Message)
					waiting = append(waiting, done)
					changed.Route(r)
				}
				return err
			}
			m, _, err := MessageOf(record)
			if err == nil {
				m, done := hooks.before(ctx, "commit", p.Queue, m)
				waiting = append(waiting, done)
				changed.Publish(p.Queue, m)
			}
			return err
		})
		if err != nil {
			changed.wrong(recordError(p.Queue, err)) // sets changed.err, unless it is set already
		}
	}
	result, err := TxResult{}, changed.err
	if err == nil {
		result, err = changed.send(ctx, patient)
	} else {
		changed.refuse(asError(err)) // fails the settles too, or a handler could ack its message without the publishes
	}
	t.done = changed.done // if the copy was committed, or may have been, t must not be committed again
	for i, done := range waiting {
		if err != nil {
			done(Receipt{}, err)
		} else {
			done(result.Receipts[i], nil)
		}
	}
	return result, err
}
