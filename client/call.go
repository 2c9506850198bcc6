package client

import (
	"context"
	"time"

	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/routed"
)

// publisher runs a Publish or PublishBatch on the goroutine of its caller. It has to store the messages in their
// order, although the cluster may refuse some for a while, for example because the queue is full.
//
// So it works in attempts, each of which is a call. A call puts the first open messages, those without a final result,
// into the outbox, and waits for their results. It stops at the first refused message that is to be repeated: the
// later ones get errNotTried and stay open. After a pause the next call begins with the refused message, and the ramp
// limits how many it has. If another shard owns the queue now, the next call goes there.
//
// Example: of messages 0 to 4, the queue takes 0 and 1 and is then full. Message 2 is refused as busy, and 3 and 4
// are not tried. The next call begins with 2. If the context ends first, all three get the refusal as their error.
type publisher struct {
	conn    *Conn
	out     *outbox // of the shard that owns the queue
	queue   string
	address *routed.Address // of a Route; queue is then its name
	ms      []Message
	results []PublishResult

	open    []int  // indexes of the messages without a final result, in order
	since   uint64 // call.since of the first call, which the later calls keep
	ramp    ramp   // limits the size of a call after a refusal, and has the pause
	refused *Error // the last refusal as busy
	moved   *Error // the refusal of the last call, if another shard owns the queue
	detour  detour // waits for new routes after such a refusal
}

// errNotTried is the result of a message in a call that has stopped before it.
var errNotTried = &Error{Code: api.CodeOutOfOrder}

// run publishes the messages until each has its result.
func (p *publisher) run(ctx context.Context) {
	p.open = make([]int, len(p.ms))
	for i := range p.open {
		p.open[i] = i
	}
	last := lastAttempt(ctx) // a repeat that began later might get no answer before the deadline
	for repeats := false; ; {
		// The call takes as many messages as the ramp allows and as are likely to fit into one log entry.
		n := p.out.fitting(p.key(), p.ramp.limit(len(p.open)))
		c := &call{
			results: make([]PublishResult, n), locations: make([]location, n), left: n, done: make(chan struct{}),
			list: len(p.ms) > 1, repeats: repeats, since: p.since,
		}
		p.send(ctx, c)
		pause := p.collect(c)
		if len(p.open) == 0 {
			return
		}
		repeats = true
		if p.moved != nil {
			// Wait for new routes. If that fails, the open messages get the refusal of the wrong shard.
			if !p.detour.wait(ctx, p.conn) {
				p.refused = p.moved.about("publish", p.queue) // a copy
				break
			}
			// The new shard has refused nothing yet, so the next call counts as a first one.
			if out := p.conn.shardConnOf(p.queue).out; out != p.out {
				p.out, p.ramp, p.refused, repeats = out, ramp{}, nil, false
			}
			continue
		}
		// After a refusal, no call begins just before the deadline: it would turn a clear "busy" into an unknown
		// outcome.
		if (p.refused == nil && !sleep(ctx, pause)) || (p.refused != nil && !sleepBefore(ctx, pause, last)) {
			break
		}
	}
	// The time is up. The open messages get the last refusal, or else an error that says that nothing was applied.
	err := p.refused
	if err == nil {
		err = p.out.notApplied("publish", p.queue, nil, ctxError(ctx))
	} else {
		err.wrapped = ctxError(ctx)
	}
	for _, i := range p.open {
		p.results[i] = PublishResult{Err: err}
	}
}

// key identifies the send queue of the messages.
func (p *publisher) key() sendQueueKey {
	if p.address != nil {
		return sendQueueKey{} // all messages for exchanges share the send queue without a name
	}
	return sendQueueKey{queue: p.queue}
}

// fitting returns how many of n messages are likely to fit into a log entry. It takes the outbox's mutex.
func (o *outbox) fitting(key sendQueueKey, n int) int {
	if n == 1 {
		return n
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if l := o.sendQueues[key]; l != nil {
		return l.fitting(n)
	}
	return n
}

// send queues the messages of a call, which are the first open ones, and waits for their results.
func (p *publisher) send(ctx context.Context, c *call) {
	which := p.open[:len(c.results)]
	// The window is the Conn's limit of messages in flight. whenRoom runs the function again whenever the window
	// has space, until it returns true. A call uses no spare places of the window, so the argument is ignored.
	err := p.out.whenRoom(ctx, p.queue, func(bool) (bool, error) {
		for {
			// pushCall takes a limited number at a time. If it takes none, the window is full, and whenRoom waits.
			if before := c.pushed; p.out.pushCall(p, which, c) || c.pushed == before {
				return c.pushed == len(which), nil
			}
		}
	})
	if err != nil { // the wait for the window has failed: the messages that are not queued get this error
		p.out.mu.Lock()
		c.skipRest(err)
		p.out.mu.Unlock()
	}
	select {
	case <-c.done:
	case <-ctx.Done():
		p.out.abandon(c, p.queue, ctxError(ctx))
	}
}

// collect takes the final results of a finished call, and returns the pause before the next one.
func (p *publisher) collect(c *call) time.Duration {
	var busy *Error
	p.moved = nil
	n, accepted := len(c.results), 0
	// The loop runs backwards, and moves the messages that stay open to p.open[next:n]. There they are in order, and
	// just before the messages that the call did not have.
	next := n
	for j := n - 1; j >= 0; j-- {
		i, r := p.open[j], c.results[j]
		e, _ := r.Err.(*Error)
		// A case that ends with continue makes the result final. The others keep the message open.
		switch {
		case r.Err == nil:
			accepted++
			p.results[i] = r
			continue
		case e == errNotTried: // an earlier message has stopped the call
		case e != nil && e.isBusyFor(p.out.repeats): // a kind of "busy" that this Conn is set to retry
			busy = e
		// Another shard owns the queue. The loop runs backwards, so accepted counts the later messages. If one of
		// them was stored, a repeat of this one would break the order.
		case e != nil && e.misrouted() && accepted == 0:
			p.moved = e
		// The time ran out during a repeat. run gives the message the earlier refusal, which says more.
		case e != nil && e.Code == api.CodeTimeout && p.refused != nil:
		default:
			p.results[i] = r
			continue
		}
		next--
		p.open[next] = i
	}
	p.open, p.since = p.open[next:], c.since
	p.ramp.lower(c.nextMost)
	switch {
	case busy != nil:
		p.refused = busy
		return p.ramp.refused(accepted, busy)
	case c.nextMost > 0: // smaller calls must find the message that made a whole batch fail
	case next == n: // all messages of the call have their results
		p.ramp.passed()
	case next == 0: // none has, and none was busy: for example, the call followed a refused batch of another caller
		return p.ramp.pause.next(false, 0) // no progress, and no least pause from the cluster
	}
	return 0
}

// call is one attempt to publish messages of a publisher. The outbox's mutex guards it.
type call struct {
	results   []PublishResult
	locations []location    // of each message; zero once it has its result
	left      int           // messages without a result
	done      chan struct{} // closed when all messages have their results

	list    bool   // the publisher has several messages, which must keep their order
	repeats bool   // it is not the publisher's first call
	since   uint64 // the send queue's count of messages before the publisher's first one, see pushLocked

	pushed   int      // messages that were queued, or got their result without that; only the caller changes it
	queued   bool     // at least one message was queued
	sent     []*batch // its unanswered batches, in order; its next batch must follow the last one; only of a list
	stopped  bool     // a message will be repeated, so no later one may be sent
	nextMost int      // of its first batch that has one
}

// location is the position of a queued message in its batch.
type location struct {
	batch *batch
	index int
}

// set records the result of message i, and wakes the caller after the last one.
func (c *call) set(i int, r Receipt, err error) {
	c.results[i] = PublishResult{Receipt: r, Err: err}
	c.locations[i] = location{}
	c.left--
	if c.left == 0 {
		close(c.done)
	}
}

// skipRest ends the messages that are not queued yet.
func (c *call) skipRest(err error) {
	for ; c.pushed < len(c.results); c.pushed++ {
		c.set(c.pushed, Receipt{}, err)
	}
}

// pushCall adds some more messages of a call while the window of messages in flight allows, so that they share frames.
// It reports whether none is left. Invalid messages get their error at once. which has, for each message of the call,
// its index in p.ms.
func (o *outbox) pushCall(p *publisher, which []int, c *call) (all bool) {
	to := p.key()
	o.mu.Lock()
	defer o.mu.Unlock()
	if c.stopped {
		c.skipRest(errNotTried)
	}
	// At most one batch at a time, which bounds how long the mutex is held.
	for end := min(len(which), c.pushed+batchMessages); c.pushed < end; c.pushed++ {
		j := c.pushed
		r, err := recordFor(p.address, &p.ms[which[j]])
		if err != nil {
			c.set(j, Receipt{}, about(err, "publish", p.queue))
			continue
		}
		// false: the message may not use the spare places of the window.
		pushed, err := o.pushLocked(to, p.address, &r, message{call: c, index: j}, false)
		if err != nil {
			c.set(j, Receipt{}, err)
		} else if !pushed { // the window is full
			break
		}
	}
	return c.pushed == len(which)
}

// answerCalls gives the results of a finished batch to the waiting callers.
func (o *outbox) answerCalls(b *batch) {
	for i := range b.messages {
		m := &b.messages[i]
		c := m.call
		if c == nil { // asynchronous, or its caller has left
			continue
		}
		if c.nextMost == 0 { // set it first: the last result wakes the caller, which reads it without the mutex
			c.nextMost = b.nextMost
		}
		v := verdictOf(&b.result, i)
		if v.Code == api.CodeOutOfOrder { // not stored because of another message, so it stays open
			c.set(m.index, Receipt{}, errNotTried)
		} else {
			receipt, err := b.outcome(i)
			c.set(m.index, receipt, err)
		}
		// This message will be repeated, so the later ones of its call must not be sent before it.
		if o.repeats.At(v) && !c.stopped {
			c.stopped = true
			o.withdrawCall(c, func(*sendQueue) error { return errNotTried })
		}
	}
}

// withdrawCall ends the queued messages of a call that were not sent. why returns their error. The messages stay
// in their batches, without a call, until batch.compact removes them.
func (o *outbox) withdrawCall(c *call, why func(*sendQueue) error) {
	for i, at := range c.locations {
		if at.batch == nil || at.batch.sent { // it has its result, or can no longer be withdrawn
			continue
		}
		m := &at.batch.messages[at.index]
		m.call = nil
		at.batch.withdrawn++
		o.free(1, m.size) // its place in the window
		c.set(i, Receipt{}, why(at.batch.sendQueue))
	}
}

// abandon ends a call whose context has ended. It withdraws the messages that were not
// sent. The others have an unknown outcome.
func (o *outbox) abandon(c *call, queue string, cause error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.withdrawCall(c, func(l *sendQueue) error { return o.notAppliedLocked("publish", queue, l.refused, cause) })
	for i, at := range c.locations {
		if at.batch != nil {
			at.batch.messages[at.index].call = nil // answerCalls then ignores the late answer
			c.set(i, Receipt{}, localError(api.CodeUnknownOutcome, "publish", queue, "", cause))
		}
	}
}
