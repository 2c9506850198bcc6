package basic

import (
	"context"
	"errors"
	"sync"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/channel"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/frame"
)

// keptBytes is the largest copy of a mandatory message whose memory is kept for a later one.
const keptBytes = 64 << 10

// publicationBytes is about the memory of a publish besides its message.
const publicationBytes = 128

// publisher publishes the messages of a channel, and reports their outcomes in order, although shards
// answer independently.
type publisher struct {
	link       *channel.Link
	stored     func(count uint64)             // gets the number of the first publishes that are done without a failure
	outcomes   func(count int, outcome error) // of a link, in place of confirms: see NewPublishingLink
	unanswered *pending
	count      uint64 // of publishes; only the channel's calls use it

	mu        sync.Mutex
	confirms  bool           // changed only by the channel's calls
	untagged  uint64         // publishes before confirm.select
	reported  uint64         // publishes before open
	open      []*publication // oldest first
	reporting bool           // a goroutine is about to report
	failure   error          // of the first publish that has failed
}

// publication is a publish whose outcome is not reported yet. It is reused, so that a publish needs no
// new callback.
type publication struct {
	done  func(client.Receipt, error)
	owner *publisher
	returnable
	bytes     int // of the connection's Inflow
	mandatory bool
	answered  bool
	refusal   error // client.ErrRefused for a full queue; a link also gets the others
	failure   error
}

var publications sync.Pool

func newPublication(owner *publisher) *publication {
	m, _ := publications.Get().(*publication)
	if m == nil {
		m = &publication{}
		m.done = func(_ client.Receipt, err error) { m.owner.answer(m, err) }
	}
	m.owner = owner
	return m
}

func (m *publication) recycle() {
	*m = publication{done: m.done, returnable: returnable{content: m.content[:0]}}
	publications.Put(m)
}

// returnable has the parts of a message that basic.return needs.
type returnable struct {
	exchange, key string
	content       []byte // the properties, then a small body
	bodyAt        int
	largeBody     []byte // not a copy
}

func (r *returnable) setAddress(route *client.Route) {
	r.exchange, r.key = route.Message.Envelope.Exchange, route.Message.Envelope.Keys[0]
}

func (r *returnable) copyContent(route *client.Route) {
	properties, body := route.Message.Envelope.Properties, route.Message.Body
	if channel.IsLarge(len(body)) {
		r.largeBody, body = body, nil
	}
	r.content, r.bodyAt = append(append(r.content[:0], properties...), body...), len(properties)
}

func (r *returnable) sendBack(to channel.Sender) {
	m := frame.BasicReturn{Code: frame.NoRoute, Text: "NO_ROUTE", Exchange: r.exchange, RoutingKey: r.key}
	body := r.largeBody
	if body == nil {
		body = r.content[r.bodyAt:]
	}
	to.SendContent(&m, r.content[:r.bodyAt], body, nil, nil)
}

func newPublisher(link *channel.Link, stored func(count uint64)) *publisher {
	return &publisher{link: link, stored: stored, unanswered: newPending()}
}

// selectConfirms turns confirms on. All earlier publishes are reported.
func (p *publisher) selectConfirms() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.confirms {
		p.confirms, p.untagged = true, p.count
	}
}

func (p *publisher) publish(route *client.Route, mandatory bool) error {
	m, err := p.begin()
	if err != nil {
		return err
	}
	m.setAddress(route)
	m.mandatory = mandatory
	if mandatory {
		m.copyContent(route)
	}
	m.bytes = publicationBytes + len(route.Message.Body) + route.Message.Envelope.Size() + len(m.content) + len(m.largeBody)
	p.link.Inflow.Add(m.bytes, 0)
	if err := p.link.Client.RouteAsync(p.link.Context, *route, m.done); err != nil {
		failure := p.errorOf(m, err)
		p.answer(m, err)
		if p.outcomes == nil { // a link gets it in its turn
			return failure
		}
	}
	return nil
}

// begin adds a publication, unless an earlier one has failed.
func (p *publisher) begin() (*publication, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.failure != nil {
		return nil, p.failure
	}
	m := newPublication(p)
	p.open = append(p.open, m)
	p.count++
	p.unanswered.add(1)
	return m, nil
}

// answer takes the outcome of a publish. The client calls it for each message of a batch in turn. Unless
// it is the last open one, a goroutine reports it a moment later, so that one confirm covers the batch.
func (p *publisher) answer(m *publication, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	defer p.unanswered.done(1)
	m.answered = true
	switch {
	case err == nil:
	case errors.Is(err, client.ErrUnroutable) && p.outcomes != nil:
		m.refusal = client.ErrUnroutable
	case errors.Is(err, client.ErrUnroutable):
		if m.mandatory && p.failure == nil {
			m.sendBack(p.link)
		}
	case errors.Is(err, client.ErrRefused):
		m.refusal = client.ErrRefused
		if p.outcomes != nil { // a link names the cause
			m.refusal = err
		}
	case p.outcomes != nil && !channel.ErrorOf(p.errorOf(m, err)).Hard():
		m.refusal = p.errorOf(m, err)
	default:
		m.failure = p.errorOf(m, err)
	}
	p.link.Inflow.Add(-m.bytes, 0)
	m.largeBody = nil
	if cap(m.content) > keptBytes || !p.open[0].answered { // behind a slow shard, no window limits the answered ones
		m.content = nil
	}
	switch {
	case m == p.open[len(p.open)-1]:
		p.report()
	case !p.reporting:
		p.reporting = true
		go p.reportLater()
	}
}

// errorOf returns the error with which a failed publish closes the channel or the connection.
func (p *publisher) errorOf(m *publication, err error) error {
	if e, ok := errors.AsType[*client.Error](err); ok && e.Is(client.ErrOtherShard) && e.Node != "" {
		// Later messages may have reached the new shard, so repeating this one would change the order.
		return frame.Errorf(frame.ConnectionForced, "the target of a publish has moved to another shard: connect again")
	}
	if m.exchange == "" {
		return p.link.ErrorAbout(err, "queue", m.key)
	}
	return p.link.ErrorAbout(err, "exchange", m.exchange)
}

func (p *publisher) reportLater() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.reporting = false
	p.report()
}

// report confirms the oldest publishes as far as they are answered, and closes the channel at the first
// that has failed. The mutex is held.
func (p *publisher) report() {
	n := 0
	for n < len(p.open) && p.open[n].answered && p.open[n].failure == nil {
		n++
	}
	if n > 0 {
		if p.confirms || p.outcomes != nil {
			p.confirm(p.open[:n])
		}
		for _, m := range p.open[:n] {
			m.recycle()
		}
		p.open = dropFront(p.open, n)
		p.reported += uint64(n)
		p.stored(p.reported)
	}
	if p.failure == nil && len(p.open) > 0 && p.open[0].failure != nil {
		p.failure = p.open[0].failure
		p.link.Fail(p.failure, new(frame.BasicPublish).ID())
	}
}

// confirm sends one ack or nack for each run of equal outcomes.
func (p *publisher) confirm(list []*publication) {
	first := 0
	for i, m := range list {
		if i+1 < len(list) && list[i+1].refusal == m.refusal {
			continue
		}
		tag := p.reported - p.untagged + uint64(i) + 1
		switch {
		case p.outcomes != nil:
			p.outcomes(i+1-first, m.refusal)
		case m.refusal != nil:
			p.link.Send(&frame.BasicNack{DeliveryTag: tag, Multiple: i > first})
		default:
			p.link.Send(&frame.BasicAck{DeliveryTag: tag, Multiple: i > first})
		}
		first = i + 1
	}
}

// flush waits for the outcomes of all publishes and reports them. It returns the first failure.
func (p *publisher) flush(ctx context.Context) error {
	if err := p.unanswered.wait(ctx); err != nil {
		return err
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	p.report()
	return p.failure
}
