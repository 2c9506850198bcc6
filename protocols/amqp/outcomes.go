package amqp

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/amqp10"
	"github.com/ferrymq/ferrymq/internal/rabbit/sections"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/basic"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/frame"
	"github.com/ferrymq/ferrymq/transport/api"
)

// The fields of disposition, and of the outcome modified.
const (
	dispositionRole, dispositionFirst, dispositionLast, dispositionSettled, dispositionState = 0, 1, 2, 3, 4

	modifiedFailed, modifiedNotHere, modifiedAnnotations = 0, 1, 2
)

// sentMessage is a message that the client has not settled.
type sentMessage struct {
	link *link
	tag  uint64 // 0: it has timed out, and is back in its queue
}

// outcomeOf converts the state of a delivery. It returns nil for one that is no outcome.
func outcomeOf(state amqp10.Value) (*basic.Outcome, error) {
	f, o := amqp10.FieldsOf(state), new(basic.Outcome)
	switch f.Code {
	case amqp10.Accepted:
	case amqp10.Released:
		o.Verdict = basic.Released
	case amqp10.Rejected:
		why := amqp10.FieldsOf(f.Items[0])
		o.Verdict, o.Text = basic.Rejected, strings.Trim(why.Text(0)+": "+why.Text(1), ": ")
	case amqp10.Modified:
		o.Verdict = basic.Released
		if f.Bool(modifiedNotHere) {
			o.Verdict = basic.Rejected
		} else if f.Bool(modifiedFailed) {
			o.Verdict = basic.Failed
		}
		if err := readAnnotations(f.Items[modifiedAnnotations], o); err != nil {
			return nil, err
		}
	default:
		if state.IsNull() || f.Code == amqp10.Received {
			return nil, nil
		}
		return nil, notServed("the state of a delivery is no outcome: transactions are not supported in AMQP 1.0")
	}
	o.Text = api.ShortenError(strings.ToValidUTF8(o.Text, "?"))
	return o, f.Err
}

// readAnnotations takes the delay from the annotations of the outcome modified. The others become the error text.
func readAnnotations(annotations amqp10.Value, o *basic.Outcome) error {
	var texts []string
	for key, value := range annotations.Entries() {
		switch millis, isTime := value.Int(); key.Text() {
		case sections.DeferralToken:
			return sections.ErrDeferral
		case sections.DeliveryTime:
			if !isTime {
				return frame.Errorf(frame.CommandInvalid, "%s must be a timestamp, or milliseconds since 1970", sections.DeliveryTime)
			}
			o.Delay = min(max(time.Until(time.UnixMilli(min(millis, api.TenYearsMillis*100))), time.Millisecond), client.MaxNackDelay)
		default:
			texts = append(texts, key.Text()+": "+sections.Text(value))
		}
	}
	slices.Sort(texts)
	o.Text = strings.Join(texts, ", ")
	return nil
}

// dispose handles a disposition on the reader.
func (s *session10) dispose(f *amqp10.Frame) error {
	f.Require(dispositionRole, dispositionFirst)
	first := f.Uint(dispositionFirst, 0)
	last, ofReceiver, settled := f.Uint(dispositionLast, first), f.Bool(dispositionRole), f.Bool(dispositionSettled)
	o, refusal := outcomeOf(f.Items[dispositionState])
	if f.Err != nil || !ofReceiver || (o == nil && refusal == nil && !settled) {
		return f.Err
	}
	o = cmp.Or(o, &basic.Outcome{Verdict: basic.Released}) // the default outcome
	if int32(last-first) < 0 {
		return frame.Errorf(frame.CommandInvalid, "the last delivery of a disposition, %d, precedes its first, %d", last, first)
	}
	var state amqp10.Value // that the door must confirm
	if !settled {
		state = slices.Clone(f.Items[dispositionState])
	}
	for id := range s.unsettledIn(first, last) {
		m, ok := s.removeUnsettled(id)
		switch {
		case !ok:
		case refusal != nil:
			m.link.Fail(refusal, 0)
		default:
			m.link.settle(id, m.tag, *o, state)
		}
	}
	return nil
}

// unsettledIn yields the IDs in a range that may be unsettled, in order.
func (s *session10) unsettledIn(first, last uint32) func(yield func(uint32) bool) {
	return func(yield func(uint32) bool) {
		if last-first < publishCredit {
			for id := first; yield(id) && id != last; id++ {
			}
			return
		}
		s.conn.mu.Lock()
		ids := slices.Collect(maps.Keys(s.unsettled))
		s.conn.mu.Unlock()
		slices.SortFunc(ids, func(a, b uint32) int { return cmp.Compare(a-first, b-first) })
		for _, id := range ids {
			if id-first > last-first || !yield(id) {
				return
			}
		}
	}
}

func (s *session10) removeUnsettled(id uint32) (m sentMessage, ok bool) {
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	if m, ok = s.unsettled[id]; ok {
		delete(s.unsettled, id)
		s.conn.settling[m.link], m.link.out.overdue = struct{}{}, m.link.out.overdue && m.tag != 0
	}
	return m, ok && !m.link.closing
}

// forgetUnsettled is called when the link's messages have gone back. The mutex is held.
func (l *link) forgetUnsettled() {
	maps.DeleteFunc(l.session.unsettled, func(_ uint32, m sentMessage) bool { return m.link == l })
	delete(l.conn.settling, l)
}

// TimeOut implements channel.Closer. As in RabbitMQ 4.3, the link stays: libraries do not recover from a detach. Its
// messages go back, and it gets no others until the client has settled one of them.
func (l *link) TimeOut(queue, _ string, limit time.Duration) {
	l.conn.logClient(fmt.Sprintf("AMQP link paused: consumer timeout: a message of queue %.100q was not settled within %v. "+
		"Settle sooner, or raise x-consumer-timeout or the policy's consumer-timeout", queue, limit))
	l.submit(func() { l.channel.ReturnOverdue(l.conn.shared.Context, l.releaseUnsettled) })
}

// releaseUnsettled notifies the client that its messages return to their queue.
func (l *link) releaseUnsettled() {
	s := l.session
	l.conn.mu.Lock()
	defer l.conn.mu.Unlock()
	for id, m := range s.unsettled {
		if m.link == l && m.tag != 0 {
			s.unsettled[id], l.out.overdue = sentMessage{link: l}, true
			s.send(amqp10.Disposition.With(amqp10.Bool(false), amqp10.Uint(id), nil, amqp10.Bool(false), released))
		}
	}
}

// settle settles a message behind the link's earlier steps. If state is not nil, the client waits for the door to
// settle, which it does once the cluster has answered.
func (l *link) settle(id uint32, tag uint64, o basic.Outcome, state amqp10.Value) {
	ctx := l.conn.shared.Context
	switch {
	case tag == 0:
		l.channel.Offer()
	case l.steps.takeTurn():
		l.channel.Settle(ctx, tag, o)
		if waiting := l.steps.next(); waiting != nil {
			go l.work(waiting)
		}
	default:
		l.submitCounted(len(o.Text), func() { l.channel.Settle(ctx, tag, o) })
	}
	if state == nil {
		return
	}
	l.submitCounted(len(state), func() {
		if l.channel.Flush(ctx) != nil || l.failed() {
			return
		}
		l.conn.mu.Lock()
		defer l.conn.mu.Unlock()
		if !l.finished {
			l.session.send(amqp10.Disposition.With(amqp10.Bool(false), amqp10.Uint(id), nil, amqp10.Bool(true), state))
		}
	})
}
