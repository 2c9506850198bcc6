package broker

import (
	"errors"
	"fmt"
	"time"
	"unicode/utf8"

	"golang.org/x/time/rate"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
)

func (c *conn) publish(f transport.Frame) error {
	var m transport.Publish
	if err := m.Decode(f.Payload); err != nil {
		return err
	}
	o, head, ok := c.operation(&f, &m.OpHeader, int(m.Count))
	if !ok {
		return nil
	}
	o.terms = termsOf(&o, m.Stop != api.StopNever)
	if r, bad := checkChain(&m, o.terms); bad {
		c.answer(&o, r)
		return nil
	}
	var check recordCheck
	if r, bad := check.all(&c.b.o, m.Records, m.Count); bad {
		c.answer(&o, r)
		return nil
	}
	o.needsRoom = true
	if o.cost > smallBytes {
		c.bulkUntil = o.since + int64(onlyBulk)
	}
	o.bulk = o.since < c.bulkUntil
	c.submit(o, &command.Publish{OpHeader: head, Stop: m.Stop, Queue: m.Queue, Count: m.Count, Records: m.Records})
	return nil
}

func (c *conn) settle(f transport.Frame) error {
	m := transport.Settle{Items: c.settles}
	if err := m.Decode(f.Payload); err != nil {
		return err
	}
	c.settles = m.Items
	o, head, ok := c.operation(&f, &m.OpHeader, len(m.Items))
	if !ok {
		return nil
	}
	if r, bad := c.checkSettle(&m); bad {
		c.answer(&o, r)
		return nil
	}
	c.submit(o, &command.Settle{OpHeader: head, Items: m.Items})
	return nil
}

// count counts the messages that an allowed command publishes and settles, or returns a refusal if
// they exceed a publish rate. Call it before the answer can be sent.
func (c *conn) count(o *op, x command.Command) (transport.Result, bool) {
	var settles []api.SettleItem
	published := 0
	switch x := x.(type) {
	case *command.Publish, *command.Request:
		published = int(o.items)
	case *command.Commit:
		published, settles = int(o.items), x.Settles
	case *command.Settle:
		settles = x.Items
	}
	if published > 0 {
		if r, ok := c.takeRate(published); !ok {
			return r, false
		}
		c.countPublished(o.since, published)
	}
	if len(settles) > 0 {
		c.b.metrics.settling(settles)
		o.handle.work.settled(o.since, settles)
		o.handle.leases.settled(o.since, settles, c.b.metrics.handling)
	}
	return transport.Result{}, true
}

func (c *conn) checkSettle(m *transport.Settle) (transport.Result, bool) {
	switch {
	case len(m.Items) == 0:
		return refusal(api.CodeInvalid, "nothing to settle"), true
	case len(m.Items) > c.b.o.MessagesMax:
		return refusal(api.CodeTooLarge, fmt.Sprintf("%d settles, at most %d", len(m.Items), c.b.o.MessagesMax)), true
	}
	return checkSettles(m.Items)
}

// checkSettles refuses items that are invalid in every version of the state machine, and
// texts that are not UTF-8, because the state machine does not check them.
func checkSettles(items []api.SettleItem) (transport.Result, bool) {
	for i := range items {
		it := &items[i]
		switch {
		case it.Action < api.ActionAck || it.Action > api.ActionExtend:
			return refusal(api.CodeInvalid, fmt.Sprintf("settle %d: unknown action %d", i, it.Action)), true
		case it.Reason > api.ReasonUnstarted:
			return refusal(api.CodeInvalid, fmt.Sprintf("settle %d: unknown reason %d", i, it.Reason)), true
		case it.DelayMs > api.MaxRetryMillis:
			return refusal(api.CodeInvalid, fmt.Sprintf("settle %d: a delay of %d ms, at most %d", i, it.DelayMs, api.MaxRetryMillis)), true
		case !utf8.ValidString(it.Error):
			return refusal(api.CodeInvalid, fmt.Sprintf("settle %d: its error is not UTF-8", i)), true
		}
	}
	return transport.Result{}, false
}

func (c *conn) credit(f transport.Frame) error {
	var m transport.Credit
	if err := m.Decode(f.Payload); err != nil {
		return err
	}
	h := c.handles[m.Handle]
	if h == nil {
		return nil // a Credit has no answer, and the client will repeat it
	}
	o, ok := c.begin(&f, 0)
	if !ok {
		return nil
	}
	o.handle = h
	credit := &command.Credit{Session: h.session, Connection: h.connection.Load(), Epoch: h.epoch, Consumer: m.Consumer, Through: m.Through}
	if _, taken := h.dispatcher.submit(o, h.session, credit); !taken {
		c.sent(1, int(o.cost))
	}
	return nil
}

func (c *conn) commit(f transport.Frame) error {
	var m transport.Commit
	if err := m.Decode(f.Payload); err != nil {
		return err
	}
	messages := 0
	for i := range m.Publishes {
		messages += int(m.Publishes[i].Count)
	}
	o, head, ok := c.operation(&f, &m.OpHeader, messages)
	if !ok {
		return nil
	}
	o.terms = termsOf(&o, false)
	if r, bad := c.checkCommit(&m, messages); bad {
		c.answer(&o, r)
		return nil
	}
	x := &command.Commit{OpHeader: head, Settles: m.Settles}
	for _, p := range m.Publishes {
		x.Publishes = append(x.Publishes, command.CommitPublish(p))
	}
	o.needsRoom = o.handle.dispatcher.commitNeedsRoom(x)
	c.submit(o, x)
	return nil
}

func (c *conn) checkCommit(m *transport.Commit, messages int) (transport.Result, bool) {
	switch n := len(m.Settles) + messages; {
	case n == 0:
		return refusal(api.CodeInvalid, "nothing to commit"), true
	case n > c.b.o.MessagesMax:
		return refusal(api.CodeTooLarge, fmt.Sprintf("%d settles and messages, at most %d", n, c.b.o.MessagesMax)), true
	}
	if r, bad := checkSettles(m.Settles); bad {
		return r, true
	}
	var check recordCheck
	for i := range m.Publishes {
		p := &m.Publishes[i]
		if r, bad := check.all(&c.b.o, p.Records, p.Count); bad {
			r.Detail = fmt.Sprintf("publish %d: %s", i, r.Detail)
			return r, true
		}
	}
	return transport.Result{}, false
}

// request publishes a message that expects a response. The response is an effect of a later
// entry.
func (c *conn) request(f transport.Frame) error {
	var m transport.Request
	if err := m.Decode(f.Payload); err != nil {
		return err
	}
	o, head, ok := c.operation(&f, &m.OpHeader, 1)
	if !ok {
		return nil
	}
	if r, bad := c.checkRequest(&m); bad {
		c.answer(&o, r)
		return nil
	}
	o.needsRoom = true
	x := &command.Request{OpHeader: head, Queue: m.Queue, NoRetry: m.NoRetry, Taken: m.Taken, WithinMillis: m.WithinMs, Records: m.Records}
	c.submit(o, x)
	return nil
}

func (c *conn) checkRequest(m *transport.Request) (transport.Result, bool) {
	var check recordCheck
	if r, bad := check.all(&c.b.o, m.Records, 1); bad {
		return r, true
	}
	var info record.Info
	err := transport.EachRecord(m.Records, 1, info.Peek)
	if err != nil || !info.Present.Has(record.TagDeadline) {
		return refusal(api.CodeInvalid, "a request without a deadline"), true
	}
	return transport.Result{}, false
}

// reply settles the delivery of a request with its response.
func (c *conn) reply(f transport.Frame) error {
	var m transport.Reply
	if err := m.Decode(f.Payload); err != nil {
		return err
	}
	o, head, ok := c.operation(&f, &m.OpHeader, 1)
	if !ok {
		return nil
	}
	var check recordCheck
	r, bad := check.all(&c.b.o, m.Records, 1)
	if !bad && check.bytes > api.MaxAnswerBytes {
		r, bad = refusal(api.CodeTooLarge, fmt.Sprintf("an answer of %d bytes, at most %d", check.bytes, api.MaxAnswerBytes)), true
	}
	if bad {
		c.answer(&o, r)
		return nil
	}
	x := &command.Reply{OpHeader: head, Incarnation: m.Incarnation, Place: m.Place, Token: m.Token, Records: m.Records}
	c.b.metrics.replies.Inc() // before the answer can be sent
	o.handle.work.add(o.since, m.Incarnation, 1, 0)
	o.handle.leases.settled(o.since, []api.SettleItem{{Token: m.Token, Action: api.ActionAck}}, c.b.metrics.handling)
	c.submit(o, x)
	return nil
}

// await asks for the response to an earlier request. It has no operation number.
func (c *conn) await(f transport.Frame) error {
	var m transport.Await
	if err := m.Decode(f.Payload); err != nil {
		return err
	}
	o, head, ok := c.operation(&f, &transport.OpHeader{Handle: m.Handle}, 0)
	if !ok {
		return nil
	}
	x := &command.Await{Session: head.Session, Connection: head.Connection, Epoch: head.Epoch, Number: m.Number}
	c.submit(o, x)
	return nil
}

// recordCheck checks every record of an operation once, on arrival. Invalid records never
// reach the log. The state machine checks the rest.
type recordCheck struct {
	messages int // so far
	bytes    int // headers and bodies of those messages
}

// all checks the records for one queue. If one is invalid, it returns the answer to the
// operation and true.
func (k *recordCheck) all(o *Options, records []byte, count uint32) (transport.Result, bool) {
	switch {
	case count == 0:
		return refusal(api.CodeInvalid, "no message"), true
	case int(count) > o.MessagesMax-k.messages:
		return refusal(api.CodeTooLarge, fmt.Sprintf("%d messages, at most %d", k.messages+int(count), o.MessagesMax)), true
	}
	err := transport.EachRecord(records, count, func(r []byte) error { return k.one(o, r) })
	if err == nil {
		return transport.Result{}, false
	}
	code := api.CodeInvalid
	if errors.Is(err, record.ErrTooLarge) {
		code = api.CodeTooLarge
	}
	return refusal(code, fmt.Sprintf("message %d: %v", k.messages, err)), true
}

func (k *recordCheck) one(o *Options, r []byte) error {
	v, err := record.Parse(r)
	if err != nil {
		return err
	}
	n := v.LogicalSize()
	if n > o.MessageMax {
		return fmt.Errorf("%w: %d bytes, at most %d", record.ErrTooLarge, n, o.MessageMax)
	}
	if k.bytes += n; k.bytes > api.MaxMessageBytes {
		return fmt.Errorf("%w: the messages of an operation have more than %d bytes", record.ErrTooLarge, api.MaxMessageBytes)
	}
	k.messages++
	return nil
}

// publishRate limits the messages that one connection or user publishes per second. It does
// not apply to settles. Nil means no limit.
type publishRate struct {
	bucket *rate.Limiter
	of     string // "this connection", or a user
}

func newPublishRate(o *Options) *publishRate {
	if o.PublishRate == 0 {
		return nil
	}
	return &publishRate{bucket: rate.NewLimiter(rate.Limit(o.PublishRate), o.PublishBurst), of: "this connection"}
}

// take takes n messages from the token bucket, or returns a refusal with the necessary
// pause. An operation with more messages than the burst is accepted when the bucket is
// full, and delays the following ones.
func (p *publishRate) take(n int, now time.Time) (transport.Result, bool) {
	if p == nil || n == 0 {
		return transport.Result{}, true
	}
	burst := p.bucket.Burst()
	first := p.bucket.ReserveN(now, min(n, burst))
	if wait := first.DelayFrom(now); wait > 0 {
		first.CancelAt(now)
		r := refusal(api.CodeBusy, fmt.Sprintf("%s publishes more than %g messages a second", p.of, float64(p.bucket.Limit())))
		r.Cause = api.CauseRate
		r.RetryAfterMs = uint32(max(1, (wait+time.Millisecond-1)/time.Millisecond))
		return r, false
	}
	for n -= burst; n > 0; n -= burst {
		p.bucket.ReserveN(now, min(n, burst))
	}
	return transport.Result{}, true
}
