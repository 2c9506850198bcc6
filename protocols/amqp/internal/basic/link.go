package basic

import (
	"cmp"
	"context"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/rabbit/message"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/channel"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/frame"
	"github.com/ferrymq/ferrymq/transport/api"
)

// A link of AMQP 1.0 is a Channel that only publishes, or has one consumer. Its worker names each outcome, so the rules
// of rejects.go and close.go that guess it do not apply.
//
// The credit of a link counts transfers. That in the cluster counts unsettled messages, and each change is a log entry.
// So it rises at once to the unsettled messages plus the link's credit. It falls only when messages have waited for the
// link's credit for surplusAfter, and these then return to their queue.

const surplusAfter = 250 * time.Millisecond

// Receiver is the client's end of a link. The deliverer calls it with its mutex held.
type Receiver interface {
	// Credit returns how many more messages the client takes.
	Credit() int
	// Deliver is like channel.Sender.SendContent. If it returns false, the message waits for Channel.Offer.
	Deliver(tag uint64, m *client.Delivery, content message.Content, written func()) bool
}

// demand is the deliverer's state of a link's consumer. Its mutex guards it.
type demand struct {
	receiver Receiver  // nil for AMQP 0-9-1
	consumer *consumer // nil before it runs
	limit    int       // the credit that the cluster was asked for
	peak     int       // of need, since the check was planned
	planned  bool
}

// NewPublishingLink returns the channel of a link on which the client sends. answer gets the outcomes in order, for
// each run of count equal ones: nil, client.ErrUnroutable, client.ErrRefused, or a *frame.Error. It must not block. A
// publish whose outcome is unknown fails the link instead.
func NewPublishingLink(link *channel.Link, shared *Shared, answer func(count int, outcome error)) *Channel {
	c := newChannel(link, shared, nil, &shared.jobs)
	c.publisher.outcomes, c.composer.HasPieces = answer, true
	return c
}

// NewConsumingLink returns the channel of a link on which the client receives.
func NewConsumingLink(link *channel.Link, shared *Shared, queues Queues, to Receiver) *Channel {
	c := newChannel(link, shared, queues, &shared.jobs)
	c.deliverer.demand.receiver = to
	return c
}

// Attach starts the consumer of a link, without credit, and returns the name of its queue.
func (c *Channel) Attach(ctx context.Context, m frame.BasicConsume) (queue string, err error) {
	m.NoWait = true
	if err := c.consumers.consume(ctx, &m); err != nil {
		return "", err
	}
	return cmp.Or(c.consumers.replyQueue(), m.Queue), nil
}

// Offer sends messages after the link's credit or the session's window has grown. Any goroutine may call it.
func (c *Channel) Offer() { c.deliverer.ask(false) }

// Drain waits until the link has been offered the messages that its queue has now.
func (c *Channel) Drain(ctx context.Context) error {
	if err := cmp.Or(c.settler.requested.wait(ctx), c.settler.automatic.wait(ctx)); err != nil {
		return err
	}
	return awaitChange(ctx, c.deliverer.ask(true)) // the answer to a change of credit follows the deliveries
}

func awaitChange(ctx context.Context, done <-chan struct{}) error {
	if done == nil {
		return nil
	}
	return awaitAll(ctx, []<-chan struct{}{done})
}

// ask raises the credit in the cluster to the link's need. With always it also sends a credit that is unchanged.
// The result is closed when the cluster has answered, or is nil.
func (d *deliverer) ask(always bool) (done <-chan struct{}) {
	d.mu.Lock()
	defer d.mu.Unlock()
	w := &d.demand
	if w.consumer == nil || w.consumer.state != running {
		return nil
	}
	need := d.need()
	w.peak = max(w.peak, need)
	if need > w.limit || always {
		w.limit = max(w.limit, need)
		done = w.consumer.credit.ask(w.limit, always)
	}
	d.offer(w.consumer)
	return done
}

// unsettled returns how many messages were sent and are still leased. The mutex is held.
func (d *deliverer) unsettled() int { return len(d.tags.list) - d.tags.holes + len(d.unwritten) }

// need returns the credit in the cluster that the link asks for. The mutex is held.
func (d *deliverer) need() int {
	return min(d.unsettled()+d.demand.receiver.Credit(), client.MaxStreamCredit)
}

// sendOverLink sends a message of a link's consumer, and reports whether the link has taken it. The mutex is held.
func (d *deliverer) sendOverLink(u *unacked) (sent bool) {
	c, m, written := u.consumer, u.delivery, d.ackNext
	if bytes := u.bytes; !c.noAck {
		written = func() { c.credit.addWritten(bytes) }
	}
	counting := c.from.counting
	if counting == message.CountsFailures { // the section header has them
		counting = message.CountsNothing
	}
	u.job = d.settler.jobs.add(u, m.ID, m.DedupID)
	content := message.ContentWithPieces(&m.Message, c.from.name, c.from.native, counting, m.Attempt, m.Failures)
	if sent = d.demand.receiver.Deliver(u.tag, m, content, written); sent {
		m.Message = client.Message{}
	} else {
		d.settler.jobs.remove(u.job)
	}
	return sent
}

// planSurplus plans a check if a link's consumer has messages held back. The mutex is held.
func (d *deliverer) planSurplus() {
	if w := &d.demand; w.consumer != nil && !w.planned && !d.stopped && len(w.consumer.heldBack) > 0 {
		w.planned, w.peak = true, d.need()
		time.AfterFunc(surplusAfter, d.returnSurplus)
	}
}

// hasSurplus reports whether the consumer holds more than its link has asked for lately. The mutex is held.
func (d *deliverer) hasSurplus() bool {
	w := &d.demand
	c := w.consumer
	return c.state == running && c.bodies != bodiesReturning && len(c.heldBack) > 0 &&
		w.receiver.Credit() == 0 && d.unsettled()+len(c.heldBack) > w.peak
}

// returnSurplus lowers the credit first, or the cluster would send the same messages again.
func (d *deliverer) returnSurplus() {
	w := &d.demand
	d.mu.Lock()
	var lowered <-chan struct{}
	if d.hasSurplus() {
		w.limit = min(w.limit, w.peak)
		lowered = w.consumer.credit.ask(w.limit, false)
	}
	d.mu.Unlock()

	_ = awaitChange(d.link.Context, lowered) // the connection is closing

	d.mu.Lock()
	defer d.mu.Unlock()
	if d.hasSurplus() && w.limit <= w.peak {
		d.settler.returnUnstarted(w.consumer, d.removeHeldBack(w.consumer))
	}
	w.planned = false
	d.planSurplus()
}

// Verdict is the outcome that the worker of a link gives a message.
type Verdict uint8

// The verdicts.
const (
	Accepted Verdict = iota
	Rejected         // it becomes a dead letter
	Failed           // it returns with a failure
	Released         // it returns without one
)

// Outcome is a verdict with its details.
type Outcome struct {
	Verdict
	Text  string        // for the history and the dead letter; may be empty
	Delay time.Duration // until the next attempt; 0: by the queue's policy
}

func (o *Outcome) settle(m *client.Delivery, done func(error)) {
	switch o.Verdict {
	case Accepted:
		m.AckAsync(done)
	case Rejected:
		m.RejectAsync(done, cmp.Or(o.Text, rejectText))
	case Failed:
		m.NackAsync(done, client.WithError(cmp.Or(o.Text, requeueText)), client.WithDelay(o.Delay))
	case Released:
		m.NackAsync(done, client.WithError(cmp.Or(o.Text, releaseText)), client.WithDelay(o.Delay), client.WithReason(client.Reason(api.ReasonReleased)))
	}
}

// Settle settles the message of a link with a tag, unless it has gone back already.
func (c *Channel) Settle(ctx context.Context, tag uint64, o Outcome) {
	list, _ := c.deliverer.remove(c.settling[:0], tag, false)
	lowerCredit(ctx, list)
	for _, u := range list {
		c.settler.requested.add(1)
		o.settle(u.delivery, c.settler.jobs.removeBefore(u.consumer.requestedDone, u.job))
	}
	c.settling = reuse(list)
}

// ReturnOverdue returns the unsettled messages of a link after its consumer timeout. Only the overdue one counts a
// failure. announce is called first, while no message is sent.
func (c *Channel) ReturnOverdue(ctx context.Context, announce func()) {
	d := c.deliverer
	d.mu.Lock()
	announce()
	list := d.tags.removeAll(nil)
	d.checksTimeouts = false
	d.mu.Unlock()
	lowerCredit(ctx, list)
	overdue, others := d.splitOverdue(list)
	c.settler.settleNow(overdue, timedOut)
	c.settler.settleNow(others, giveBack)
}
