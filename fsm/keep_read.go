package fsm

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"sort"
	"strings"

	"github.com/ferrymq/ferrymq/fsm/body"
	"github.com/ferrymq/ferrymq/fsm/exchange"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
)

// This file reads histories (keep.go): their figures, the places of a range of time, their messages, and which of
// those would reach a queue. Nothing here decides an outcome of Apply.

// keptReader implements History.
type keptReader struct {
	s *view
	q *queue
}

func (s *view) History(name string) (h History, ok bool) {
	id, _ := s.names.Get(name)
	q, ok := s.queues.Get(id)
	if !ok || q.kept == nil {
		return nil, false
	}
	return keptReader{s, q}, true
}

func (s *view) HasHistory(exchange string) bool { return s.keptID(exchange, true) != 0 }

func (s *view) Histories(prefix, after string, limit int) (page []api.QueueInfo, more bool) {
	var found []*queue
	for _, id := range s.keptIDs.Values() {
		if q, _ := s.queues.Get(id); strings.HasPrefix(q.name, prefix) && q.name > after {
			found = append(found, q)
		}
	}
	slices.SortFunc(found, func(a, b *queue) int { return strings.Compare(a.name, b.name) })
	shared, _ := s.sharedSize()
	for _, q := range found[:min(limit, len(found))] {
		page = append(page, s.keptInfo(q, shared))
	}
	return page, len(found) > limit
}

// keptInfo describes a history. shared is the result of sharedSize.
func (s *view) keptInfo(q *queue, shared api.HistorySize) api.QueueInfo {
	k := q.kept
	_, oldest, _ := q.packed.front()
	_, hasSource := s.publishedTo(&k.HistorySettings)
	h := &api.HistoryInfo{Settings: k.HistorySettings, Messages: q.packed.count, Size: q.keptSize(), Full: q.keptSize(), OldestMs: oldest.wall,
		LacksMs: k.lacks, Kept: q.published, Expired: q.expired, Cut: q.overflowed, Owner: k.owner, Stopped: k.stops(s.access.Rules), NoSource: !hasSource}
	if k.Shared {
		h.Full = shared
	}
	return api.QueueInfo{Name: q.name, Incarnation: q.id, Settings: q.settings, DeadLetter: q.name + api.DeadLetterSuffix, Shard: s.shardName(), History: h}
}

func (h keptReader) Incarnation() uint64 { return h.q.id }

func (h keptReader) Source() string { return h.q.kept.Source }

func (h keptReader) Last() uint64 { return h.q.sequences }

func (h keptReader) Range(r *api.ReplayRequest, now int64) (in api.HistoryRange, ok bool) {
	q, absolute := h.q, func(at int64) int64 {
		if at < 0 {
			return max(1, now+at)
		}
		return at
	}
	in = api.HistoryRange{Incarnation: q.id, Last: q.sequences, SinceMs: absolute(r.SinceMs), UntilMs: absolute(r.UntilMs)}
	if r.Message != (api.MessageID{}) {
		page, _ := h.s.Browse(q.name, BrowseQuery{Limit: 1, IDs: []api.MessageID{r.Message}})
		if len(page.Messages) == 0 || r.Message.Group != h.s.group {
			return in, false
		}
		in.After, in.Last = page.Messages[0].Place-1, page.Messages[0].Place
		return in, true
	}
	// The time of a missing message is not known, so a gap at either end counts as a part of the range.
	front, oldest := q.keptFrom(0)
	in.After = q.keptBefore(in.SinceMs)
	reachesLoss := in.SinceMs != 0 && in.SinceMs <= q.kept.lacks
	if reachesLoss && in.After < front {
		in.CutMs = cmp.Or(oldest.wall, now)
	}
	if !reachesLoss || in.After < front {
		first, _ := q.keptFrom(in.After + 1)
		in.After = first - 1
	}
	if in.UntilMs != 0 {
		next, _ := q.keptFrom(q.keptUntilTime(in.UntilMs) + 1)
		in.Last = max(in.After, next-1)
	}
	in.Missing = in.Last - in.After - q.countKept(in.After, in.Last)
	return in, true
}

// keptFrom returns the first message at a place or behind it. If there is none, it returns the next new place.
func (q *queue) keptFrom(place uint64) (uint64, packed) {
	w := q.packed.walk(place)
	if sequence, m, ok := w.next(); ok {
		return sequence, m
	}
	return q.sequences + 1, packed{}
}

// clockSpan returns the places of one keptClock. Within them, times do not go back.
func (q *queue) clockSpan(i int) span {
	if clocks := q.kept.clocks; i+1 < len(clocks) {
		return span{clocks[i].first - 1, clocks[i+1].first - 1}
	}
	return span{q.kept.clocks[i].first - 1, q.sequences}
}

// lastBefore returns the place of the last message of a span that was published before a time, or else in.after.
func (q *queue) lastBefore(in span, wall int64) uint64 {
	return in.after + uint64(sort.Search(int(in.last-in.after), func(i int) bool {
		sequence, m := q.keptFrom(in.after + uint64(i) + 1)
		return sequence > in.last || m.wall >= wall
	}))
}

// keptBefore returns a place up to which all messages were published before a time.
func (q *queue) keptBefore(wall int64) (place uint64) {
	for i := range q.kept.clocks {
		in := q.clockSpan(i)
		if last := q.lastBefore(in, wall); last > in.after {
			place = last
		}
		if next, _ := q.keptFrom(place + 1); next <= in.last {
			break
		}
	}
	return place
}

// keptUntilTime returns the place of the last message that was published before a time, or 0.
func (q *queue) keptUntilTime(wall int64) uint64 {
	for i := range slices.Backward(q.kept.clocks) {
		in := q.clockSpan(i)
		if last := q.lastBefore(in, wall); last > in.after {
			return last
		}
	}
	return 0
}

// countKept returns the number of messages behind a place, up to another.
func (q *queue) countKept(after, last uint64) (n uint64) {
	if front, _ := q.keptFrom(0); q.sequences-front+1 == q.packed.count { // there is no gap
		return last - min(last, max(after, front-1))
	}
	return q.packed.countBetween(after, last)
}

// KeptMessage is a message of a history.
type KeptMessage struct {
	Place      uint64
	ID         api.MessageID
	WallMillis int64
	Bytes      uint32
	Body       body.Ref

	keys string
}

func (h keptReader) Read(page []KeptMessage, after, last uint64, bytes int) (_ []KeptMessage, next uint64) {
	for w := h.q.packed.walk(after + 1); len(page) < cap(page) && bytes > 0; {
		sequence, p, ok := w.next()
		if !ok || sequence > last {
			return page, last
		}
		m := KeptMessage{Place: sequence, ID: api.MessageID{Group: h.s.group, Index: p.index, Position: p.position}, WallMillis: p.wall, Bytes: p.size}
		m.Body, _ = h.s.bodies.Get(p.index, p.position) // cannot fail: each message has a body
		m.keys, _ = h.q.kept.keys.Get(sequence)
		page, after, bytes = append(page, m), sequence, bytes-int(p.size)
	}
	return page, after
}

// rebound is the part of the log in which a queue had bindings or filters that it no longer has.
type rebound struct{ from, until exchange.Moment }

// forgetBinding notes that a binding has ended, or has got another filter.
func (s *state) forgetBinding(b *exchange.Binding) {
	if b.ToExchange || s.keptIDs.Len() == 0 {
		return
	}
	if q := s.queueNamed(b.Destination); q != nil {
		r := rebound{b.Made, s.madeNow()}
		if q.rebound != nil && r.from.After(q.rebound.from) {
			r.from = q.rebound.from
		}
		q.rebound = &r
	}
}

// Receiver says how the messages of a history reach a queue. The zero value gets all of them.
type Receiver struct {
	SNS          bool         // the source is a topic of SNS
	Subscription *api.Binding // of SNS, whose filter and form the caller applies; nil: it gets all, in raw form

	queue  string
	routes bool            // a walk or the filters of a topic decide
	made   exchange.Moment // of the one binding or subscription that leads to it
	isNew  bool            // it has got none of the messages before
	unsure *rebound
	walker exchange.Walker
	found  []uint64
}

// Routes reports whether Reaches needs the records.
func (r *Receiver) Routes() bool { return r.routes }

// Unsure reports whether the result then of Reaches may be wrong, because the bindings of that time are gone.
func (r *Receiver) Unsure(m *KeptMessage, then bool) bool {
	at := exchange.Moment{Index: m.ID.Index, Position: m.ID.Position}
	return r.unsure != nil && (r.Subscription != nil || !then) && at.After(r.unsure.from) && r.unsure.until.After(at)
}

func (h keptReader) Receiver(queue string, search bool) (*Receiver, error) {
	s, k := h.s, h.q.kept
	e := s.exchanges.Get(k.Source)
	r := &Receiver{queue: queue, SNS: k.Exchange && isSNSTopic(e)}
	id, _ := s.names.Get(queue)
	q, exists := s.queues.Get(id)
	topicID, isTopic := s.topicNames.Get(k.Source)
	switch {
	case queue == "":
		r.isNew = true
	case !k.Exchange && !isTopic: // the history of a queue has no bindings
		r.isNew = queue != k.Source
	case !k.Exchange && exists && q.subscription != nil && q.subscription.topic == topicID && !q.subscription.stopped:
		r.routes, r.made = true, q.subscription.made
	case !k.Exchange, e == nil, r.SNS && !h.findSubscription(r), !r.SNS && search && !s.exchanges.Leads(k.Source, queue):
		return nil, fmt.Errorf("no binding or subscription leads from %s to %s: add one, name a queue that has one (--as), or replay all messages (--all)", k.Source, queue)
	default:
		r.routes = !r.SNS
		if exists {
			r.unsure = q.rebound
		}
	}
	return r, nil
}

// findSubscription finds the binding that leads from a topic of SNS to a receiver.
func (h keptReader) findSubscription(r *Receiver) (found bool) {
	var revisions []*exchange.Binding
	for b := range h.s.exchanges.To(exchange.End{Name: r.queue}, nil) {
		switch {
		case b.Source != h.q.kept.Source || !h.s.exchanges.Active(b):
		case exchange.IsSubscription(&b.Binding):
			revisions = append(revisions, b)
		case !found || r.made.After(b.Made): // a binding of another protocol
			r.made, found = b.Made, true
		}
	}
	if len(revisions) > 0 {
		b := highest(revisions)
		r.Subscription, r.made = &b.Binding, b.Made
	}
	return found || r.Subscription != nil
}

var errTooMuchWork = errors.New("matching its bindings or filters takes too much work")

func (h keptReader) Reaches(r *Receiver, m *KeptMessage, data []byte) (now, then bool, words int, err error) {
	s, k, at := h.s, h.q.kept, exchange.Moment{Index: m.ID.Index, Position: m.ID.Position}
	if !r.routes {
		return true, !r.isNew && at.After(r.made), 1, nil
	}
	if !k.Exchange {
		var info record.Info
		topicID, _ := s.topicNames.Get(k.Source)
		t, ok := s.topics.Get(topicID)
		if err := info.Peek(data); err != nil || !ok {
			return false, false, 1, cmp.Or(err, errors.New("its topic was deleted"))
		}
		id, _ := s.names.Get(r.queue)
		if r.found, words = t.filters.collect(r.found[:0], string(info.Subject), s.bounds.Words); words > s.bounds.Words {
			return false, false, words, errTooMuchWork
		}
		now = slices.Contains(r.found, id)
		return now, now && at.After(r.made), words, nil
	}
	keys, e := splitKeys(m.keys), s.exchanges.Get(k.Source)
	if e == nil {
		return false, false, 1, errors.New("its exchange was deleted")
	}
	if _, key := record.Origin(data); keys == nil {
		keys = []string{string(key)}
	}
	walk := func(asOf exchange.Moment) (reaches bool, newest exchange.Moment) {
		r.walker.AsOf = asOf
		reach := r.walker.Walk(s.version, s.exchanges, e, keys, data, s.bounds.Words)
		words += reach.Words
		if reach.Words > s.bounds.Words {
			err = errTooMuchWork
		}
		return slices.Contains(reach.Queues, r.queue), reach.Newest
	}
	now, newest := walk(exchange.Moment{})
	then = now
	if now && newest.After(at) {
		then, _ = walk(at)
	}
	return now, then, words, err
}
