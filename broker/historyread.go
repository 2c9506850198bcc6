package broker

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"strconv"
	"time"

	"github.com/ferrymq/ferrymq/broker/internal/frames"
	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/internal/snstopic"
	"github.com/ferrymq/ferrymq/internal/snstopic/filter"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
	"github.com/ferrymq/ferrymq/transport/table"
	"github.com/ferrymq/ferrymq/transport/wire"
)

// A browse with a transport.KeptQuery reads one page of a history, in four steps. The state stands still only
// during the first and the third.
//
//  1. list takes the next messages from the state.
//  2. load reads their records.
//  3. route asks the bindings or subscriptions whether each would reach the queue of the request.
//  4. add applies the filter and the form of an SNS subscription, and encodes the message.

const (
	// routedWords is the work of matching after which the state goes on with its entries.
	routedWords = 32 << 10
	// lookedTimes is how many messages a page with a filter looks at, for each that it may have.
	lookedTimes = 64
)

// keptReader answers one browse of a history.
type keptReader struct {
	o     *Options
	group Group
	q     *transport.BrowseQuery
	now   int64

	source   string
	receiver *fsm.Receiver
	delay    time.Duration // of the receiver, if it subscribes to a topic of SNS
	filter   snstopic.Filter
	matcher  filter.Matcher

	page  []keptMessage
	next  uint64 // the place up to which page is complete
	index uint64 // of the state
	reply transport.KeptReply
}

type keptMessage struct {
	fsm.KeptMessage
	data            []byte
	reaches, before bool // the receiver would get it now, and got it when it was published
	err             error
}

func readKept(ctx context.Context, o *Options, g Group, q *transport.BrowseQuery) (transport.QueryReply, error) {
	r := keptReader{o: o, group: g, q: q, now: g.Now().WallMillis, next: q.After}
	defer r.matcher.Release()
	err := r.inHistory(r.list)
	if err == nil && len(r.page) > 0 {
		r.load(ctx)
		err = cmp.Or(ctx.Err(), r.route())
	}
	if err != nil {
		return transport.QueryReply{}, err
	}
	handled := uint64(0)
	for i := range r.page {
		if int(r.reply.Count) == page(q.Limit) || !r.add(&r.page[i]) {
			r.next = r.page[i].Place - 1
			break
		}
		handled++
	}
	r.reply.Missing += r.next - q.After - handled
	reply := transport.BrowseReply{Next: r.next, More: r.next < r.reply.Range.Last, Kept: &r.reply}
	return transport.QueryReply{Stale: true, Index: r.index, Body: reply.AppendTo(make([]byte, 0, len(r.reply.Messages)+browseHead))}, nil
}

// inHistory calls f while the state stands still.
func (r *keptReader) inHistory(f func(fsm.View, fsm.History) error) (err error) {
	r.group.View(func(s fsm.View) {
		h, ok := s.History(r.q.Queue)
		switch in := &r.q.Kept.Range; {
		case !ok:
			err = transport.Errorf(api.CodeNotFound, "history %q", r.q.Queue)
		case in.Incarnation != 0 && (in.Incarnation != h.Incarnation() || in.Last > h.Last()):
			err = transport.Errorf(api.CodeNotFound, "the history %q was replaced or restored meanwhile", r.q.Queue)
		default:
			r.index, err = s.Index(), f(s, h)
		}
	})
	return err
}

func (r *keptReader) list(s fsm.View, h fsm.History) (err error) {
	k := r.q.Kept
	first := k.Range.Incarnation == 0
	if r.receiver, err = h.Receiver(k.Request.As, first); err != nil {
		return transport.Errorf(api.CodeInvalid, "%v", err)
	}
	if sub := r.receiver.Subscription; sub != nil {
		if r.filter, err = snstopic.ReadFilter(sub.Arguments); err != nil {
			return transport.Errorf(api.CodeInvalid, "the subscription of %s must be corrected: %v", k.Request.As, err)
		}
		seconds, _ := strconv.Atoi(delayOf(s, k.Request.As))
		r.delay = time.Duration(seconds) * time.Second
	}
	r.source, r.reply.Range = h.Source(), k.Range
	if first {
		var found bool
		if r.reply.Range, found = h.Range(&k.Request, r.now); !found {
			return transport.Errorf(api.CodeNotFound, "the history %q has no message %s", r.q.Queue, k.Request.Message.Text())
		}
		return nil
	}
	if r.q.After >= k.Range.Last {
		return nil
	}
	bytes, looked := r.o.smallMax(), page(r.q.Limit)
	if !r.needsRecords() {
		bytes = math.MaxInt
	}
	if r.receiver.Routes() || r.filter.Policy != nil || k.Request.UntilSubscribed {
		looked = min(looked*lookedTimes, pageMax)
	}
	var found []fsm.KeptMessage
	found, r.next = h.Read(make([]fsm.KeptMessage, 0, looked), r.q.After, k.Range.Last, bytes)
	r.page = make([]keptMessage, len(found))
	for i := range found {
		r.page[i].KeptMessage = found[i]
	}
	return nil
}

func (r *keptReader) needsRecords() bool {
	return r.q.Kept.Form != transport.KeptCounted || r.receiver.Routes() || r.filter.Policy != nil
}

// load reads the records. The page ends before a large message, unless the query has memory for that.
func (r *keptReader) load(ctx context.Context) {
	for i := 0; i < len(r.page) && r.needsRecords() && ctx.Err() == nil; i++ {
		m := &r.page[i]
		if m.Bytes > api.MaxMessageBytes && !r.q.Large {
			r.page, r.next, r.reply.Large = r.page[:i], m.Place-1, true
			return
		}
		if m.data, m.err = m.Body.Load(); m.err != nil {
			frames.LogUnreadable(r.o.Refusals, "kept message not read", r.group.ID(), m.ID.Index, m.ID.Position, m.err)
		}
	}
}

func (r *keptReader) route() (err error) {
	for i := 0; i < len(r.page) && err == nil; {
		err = r.inHistory(func(_ fsm.View, h fsm.History) error {
			for work := 0; i < len(r.page) && work < routedWords; i++ {
				if m := &r.page[i]; m.err == nil {
					var words int
					m.reaches, m.before, words, m.err = h.Reaches(r.receiver, &m.KeptMessage, m.data)
					work += words
				}
			}
			return nil
		})
	}
	return err
}

// add adds a message to the reply if the request selects it. It returns false if the reply has no room for it.
func (r *keptReader) add(m *keptMessage) bool {
	k, size := r.q.Kept, len(r.reply.Messages)
	inTime := m.WallMillis >= k.Range.SinceMs && (k.Range.UntilMs == 0 || m.WallMillis < k.Range.UntilMs)
	unsure := k.Request.UntilSubscribed && r.receiver.Unsure(&m.KeptMessage, m.before)
	if !inTime || (m.err == nil && (!m.reaches || (m.before && k.Request.UntilSubscribed && !unsure))) {
		return true
	}
	messages, selected, large, err := r.reply.Messages, false, false, m.err
	if err == nil {
		messages, selected, large, err = r.encode(m)
	}
	if selected && unsure {
		err = fmt.Errorf("it is not known whether %s got it at %s, because a binding or filter of that time is gone: end the range at a time to replay it all the same",
			k.Request.As, time.UnixMilli(m.WallMillis).UTC().Format(time.RFC3339Nano))
	}
	switch {
	case err != nil:
		r.reply.Missing++
		r.reply.Fault = cmp.Or(r.reply.Fault, fmt.Sprintf("message %s: %.300v", m.ID.Text(), err))
	case large && !r.q.Large:
		r.reply.Large = true
		return false
	case size > 0 && len(messages) > r.o.smallMax():
		return false
	case selected:
		r.reply.Messages = messages
		r.reply.Count++
		if m.before {
			r.reply.Repeats++
		}
	}
	return true
}

// encode returns the messages of the reply with one more, unless the filter of SNS leaves it out.
func (r *keptReader) encode(m *keptMessage) (messages []byte, selected, large bool, err error) {
	form, messages := r.q.Kept.Form, r.reply.Messages
	if messages == nil && form != transport.KeptCounted {
		messages = make([]byte, 0, r.pageBytes())
	}
	if form == transport.KeptAsIs {
		for _, n := range [...]uint64{m.Place, m.ID.Index, uint64(m.ID.Position), uint64(m.WallMillis)} {
			messages = wire.AppendUint(messages, n)
		}
		data := recordForm{envelopes: r.q.Envelopes, smallMax: record.SmallMax}.of(m.data)
		return wire.AppendBytes(messages, data), true, record.IsLarge(data), nil
	}
	if form == transport.KeptCounted && r.filter.Policy == nil {
		return messages, true, false, nil
	}
	v, err := record.ParseFrom(m.data, true) // Load has verified it
	if err != nil {
		return nil, false, false, err
	}
	again, selected := v.Shared(), true
	if r.receiver.SNS {
		again, selected, err = r.notification(again, m)
	}
	if err != nil || !selected || form == transport.KeptCounted {
		return messages, selected, false, err
	}
	if err := r.renew(&again, m); err != nil {
		return nil, false, false, err
	}
	messages, err = record.Append(wire.AppendBytesLen(messages, record.Size(&again)), &again)
	return messages, true, record.LogicalSize(&again) > api.MaxMessageBytes, err
}

// pageBytes returns about the size of the page's messages in a reply.
func (r *keptReader) pageBytes() (size int) {
	const beside = 48
	for i := range r.page {
		size += len(r.page[i].data) + beside
	}
	return size
}

// notification returns the copy of a notification for the receiver, and whether it passes the filter.
func (r *keptReader) notification(kept record.Message, m *keptMessage) (_ record.Message, passes bool, _ error) {
	n, err := snstopic.ReadKept(kept, r.source, time.UnixMilli(m.WallMillis))
	passes = err == nil
	if passes && r.filter.Policy != nil {
		r.matcher.Release()
		passes, err = r.matcher.Match(r.filter.Policy, n.SeenBy(r.filter))
	}
	if !passes {
		return kept, false, err
	}
	sub := r.receiver.Subscription
	wrapped := sub != nil && snstopic.Attribute(sub.Arguments, snstopic.Raw) != "true"
	again := n.For(r.source, wrapped, sub != nil && !snstopic.IsFIFO(sub.Destination))
	again.DelayMillis = uint64(max(0, r.delay.Milliseconds()))
	return again, true, nil
}

// renew removes from a message what applied only to its first publish. A delay that is not over stays.
func (r *keptReader) renew(again *record.Message, m *keptMessage) error {
	k := r.q.Kept
	ready := max(again.DeliverAtMillis, uint64(record.DeliveryTime(m.data, r.now+api.TenYearsMillis)))
	if again.DelayMillis > 0 {
		ready = max(ready, uint64(m.WallMillis)+again.DelayMillis)
	}
	again.TTLMillis, again.DelayMillis, again.DeliverAtMillis, again.DeadlineMillis = 0, 0, 0, 0
	again.ReplyTo, again.ReplyQueue, again.ReplayOf = "", "", m.ID.Text()
	if ready > uint64(r.now) {
		again.DeliverAtMillis = ready
	}
	if !k.KeepIDs {
		again.DedupID = ""
	}
	if again.Envelope == nil {
		return nil
	}
	p, err := table.ReadProperties(again.Envelope.Properties)
	removed := table.HasReplyTo | table.HasExpiration
	if k.UserID != "" && p.UserID != k.UserID {
		p.UserID, removed = "", removed|table.HasUserID
	}
	if p.Flags&removed != 0 {
		p.ReplyTo, p.Expiration, p.Flags = "", "", p.Flags&^removed
		again.Envelope.Properties = p.AppendTo(nil)
	}
	return err
}
