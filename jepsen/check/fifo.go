package check

import (
	"cmp"
	"maps"
	"slices"

	"github.com/ferrymq/ferrymq/jepsen/history"
	"github.com/ferrymq/ferrymq/transport/api"
)

// FIFO checks the order of first deliveries with only calls, returns and keys,
// without ids, tokens and log positions. Keys are unique, so two messages show any
// violation: one was published before the other, and delivered after it or never.
//
// Queues must have one consumer at a time, with one handler, and the next consumer
// must start after the end of the one before: several handlers start in another
// order than the messages were delivered in. Redeliveries are not checked, because
// a message may lose its position with its first lease.
type FIFO struct {
	Workload string
	Queues   []string // none: all of the workload

	Floor int64 // first deliveries
}

func (f FIFO) Name() string { return "fifo" }

// turn is a message with its publish and, from 1, its position among the first
// deliveries; 0 if it has none.
type turn struct {
	publish *history.Op
	place   int
	again   bool // delivered, perhaps only a second time
}

// Check takes n log n.
func (f FIFO) Check(run *history.Run) Verdict {
	v := NewVerdict(f.Name(), f.Workload)
	queues := map[string]*fifoQueue{}
	swept := map[string]bool{}
	for i, o := range pick(run, f.Workload, f.Queues) {
		if queues[o.Queue] == nil {
			queues[o.Queue] = &fifoQueue{turns: map[history.Key]*turn{}}
		}
		q := queues[o.Queue]
		switch {
		case o.Kind == history.Publish:
			q.turn(o.Key).publish = o
		case o.Kind == history.Deliver && !isDead(o):
			q.deliver(v, o, i+1)
		case o.Kind == history.Purge || o.Kind == history.Delete:
			swept[o.Queue] = true
		}
	}
	firsts := int64(0)
	for _, name := range slices.Sorted(maps.Keys(queues)) {
		firsts += queues[name].order(v)
		if run.Drained != 0 && !swept[name] {
			queues[name].skipped(v)
		}
	}
	v.Saw("first deliveries", firsts, f.Floor)
	return v.Done()
}

// fifoQueue is a queue as its clients see it.
type fifoQueue struct {
	turns map[history.Key]*turn
	list  []*turn // in the order of their first operations
}

func (q *fifoQueue) turn(k history.Key) *turn {
	t := q.turns[k]
	if t == nil {
		t = &turn{}
		q.turns[k] = t
		q.list = append(q.list, t)
	}
	return t
}

// deliver adds a delivery at its position in the history: a consumer with one
// handler records them in order.
func (q *fifoQueue) deliver(v *Verdict, d *history.Op, place int) {
	t := q.turn(d.Key)
	t.again = true
	switch {
	case d.Attempt > 1:
		v.Notes["redelivered"]++
	case t.place != 0:
		v.Add(KindRepeated, d.Call, "a first delivery for the second time: %s", d)
	default:
		t.place = place
	}
	switch {
	case t.publish == nil:
		v.Add(KindUnexpected, d.Call, "not published before: %s", d)
	case d.Call < t.publish.Call:
		v.Add(KindEarly, d.Call, "published at %.3fs: %s", float64(t.publish.Call)/1e9, d)
	}
}

// order goes from the last delivery to the first: no message may have been
// published before a message that was delivered earlier, and returned before that
// was called.
func (q *fifoQueue) order(v *Verdict) int64 {
	var delivered []*turn
	for _, t := range q.list {
		if t.place != 0 && t.publish != nil {
			delivered = append(delivered, t)
		}
	}
	slices.SortFunc(delivered, func(a, b *turn) int { return b.place - a.place })
	var earliest *turn // the first to return, of those delivered later
	for _, t := range delivered {
		if earliest != nil && until(earliest.publish) < t.publish.Call {
			v.Add(KindOrder, t.publish.Call, "delivered before %s, which had returned at %.3fs: %s",
				earliest.publish.Key, float64(earliest.publish.Return)/1e9, t.publish)
		}
		if earliest == nil || until(t.publish) < until(earliest.publish) {
			earliest = t
		}
	}
	return int64(len(delivered))
}

// skipped finds messages that were passed over and never delivered.
func (q *fifoQueue) skipped(v *Verdict) {
	var last *history.Op
	for _, t := range q.list {
		if t.place != 0 && t.publish != nil && (last == nil || t.publish.Call > last.Call) {
			last = t.publish
		}
	}
	for _, t := range q.list {
		if last != nil && !t.again && t.publish.Outcome == history.OK && t.publish.Return < last.Call {
			v.Add(KindSkipped, t.publish.Call, "never delivered, and %s was: %s", last.Key, t.publish)
		}
	}
}

// ProducerOrder checks a queue's order with the broker's ids and tokens: a
// producer's messages have ids, and get their first leases, in the order of its
// publishes, if one had returned before the next was called. Tokens rise with
// leases, so the queue may have several consumers.
type ProducerOrder struct {
	Workload string
	Queues   []string // none: all of the workload

	// InOrder: each producer publishes by rising Seq on one connection, and the
	// order also holds for publishes that overlap.
	InOrder bool

	Floors OrderFloors
}

// OrderFloors is how many messages must have been compared.
type OrderFloors struct {
	Published, Delivered int64
	Full                 int64 // publishes that a full queue refused, which show that the order was under pressure
}

func (p ProducerOrder) Name() string { return "producer-order" }

// placed is a publish with its position in the order.
type placed struct {
	publish *history.Op
	at      history.LogPosition // the id, or the token of the first lease as an index
}

// Check takes n log n.
func (p ProducerOrder) Check(run *history.Run) Verdict {
	v := NewVerdict(p.Name(), p.Workload)
	l := newLedger(run, p.Workload, p.Queues)
	type line struct {
		queue    string
		producer uint32
	}
	var lines []line
	known := map[line]bool{}
	ids, firsts := map[line][]placed{}, map[line][]placed{}
	var published, delivered, full int64
	for _, m := range l.messages {
		if m.publish == nil {
			continue
		}
		k := line{m.publish.Queue, m.key.Producer}
		if !known[k] {
			known[k] = true
			lines = append(lines, k)
		}
		if m.publish.Outcome == history.OK {
			ids[k] = append(ids[k], placed{m.publish, m.publish.At})
			published++
		}
		if c := m.publish.Cause; c == api.CauseMessages.String() || c == api.CauseBytes.String() {
			full++
		}
		for _, d := range m.source.deliveries {
			if d.Attempt == 1 && d.Token != 0 {
				firsts[k] = append(firsts[k], placed{m.publish, history.LogPosition{Group: d.ID.Group, Index: d.Token}})
				delivered++
				break
			}
		}
	}
	for _, k := range lines {
		p.rising(v, KindIDs, "id", ids[k])
		p.rising(v, KindOrder, "first token", firsts[k])
	}
	v.Saw("published", published, p.Floors.Published)
	v.Saw("delivered", delivered, p.Floors.Delivered)
	if p.Floors.Full > 0 {
		v.Saw("refused as full", full, p.Floors.Full)
	}
	return v.Done()
}

// rising finds publishes with a lower position than one that had returned before
// they were called.
func (p ProducerOrder) rising(v *Verdict, kind, what string, list []placed) {
	if p.InOrder {
		slices.SortFunc(list, func(a, b placed) int { return cmp.Compare(a.publish.Key.Seq, b.publish.Key.Seq) })
		for i := range list[min(1, len(list)):] {
			p.follow(v, kind, what, list[i], list[i+1])
		}
		return
	}
	calls := slices.Clone(list)
	slices.SortFunc(calls, func(a, b placed) int { return cmp.Compare(a.publish.Call, b.publish.Call) })
	slices.SortFunc(list, func(a, b placed) int { return cmp.Compare(until(a.publish), until(b.publish)) })
	var last placed // with the highest position, of those that had returned
	over := 0
	for _, x := range calls {
		for over < len(list) && until(list[over].publish) < x.publish.Call {
			if last.publish == nil || last.at.Before(list[over].at) {
				last = list[over]
			}
			over++
		}
		if last.publish != nil {
			p.follow(v, kind, what, last, x)
		}
	}
}

func (p ProducerOrder) follow(v *Verdict, kind, what string, a, b placed) {
	if a.at.Group == b.at.Group && !a.at.Before(b.at) {
		v.Add(kind, b.publish.Call, "%s %s, and %s published before it has %s", what, b.at, a.publish.Key, a.at)
	}
}
