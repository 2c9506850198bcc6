package fsm

import (
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/fsm/exchange"
	"github.com/ferrymq/ferrymq/internal/snstopic"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
	"github.com/ferrymq/ferrymq/transport/routed"
)

// A publish to a topic of SNS is a notification. The SQS door evaluates the filters, and routes a copy for each form
// that the subscribers need. Marks (routed.Mark) say which copies belong together, so that:
//
//   - A notification counts once, also if it has passed no filter.
//   - A topic refuses all other messages, which have met no filter.
//   - A FIFO topic deduplicates a notification as a whole, by the ID of its first copy (fifotopic.go).
//   - A topic with a history refuses a notification whose door has not seen its newest subscription. That would get
//     it neither now, nor by a replay of the time before it was made.
//
// The queues are still asked about that ID. They know the IDs from before command.VersionMarks, and they store a
// new one if their window is longer than the topic's.

// isSNSTopic reports whether an exchange, which may be nil, is a topic of SNS.
func isSNSTopic(e *exchange.Exchange) bool { return e != nil && snstopic.IsTopic(e.Labels) }

// needsMarks reports whether an exchange, which may be nil, takes only the copies of notifications.
func (s *view) needsMarks(e *exchange.Exchange) bool {
	return s.version >= command.VersionMarks && isSNSTopic(e)
}

// checkMark returns why an exchange refuses a message with the mark and the checksum of an address, or CodeOK.
func (s *view) checkMark(e *exchange.Exchange, a *routed.Address) Result {
	switch needs, mark := s.needsMarks(e), a.Mark; {
	case needs && mark == routed.Unmarked:
		return Result{Code: api.CodeDenied, Cause: api.CauseSNSTopic, Detail: "the exchange " + e.Name + " is a topic of SNS: publish through SNS"}
	case !needs && mark != routed.Unmarked: // it has replaced the topic since the door looked
		return Result{Code: api.CodeNotFound, Cause: api.CauseNoExchange, Detail: "the exchange " + e.Name + " is no topic of SNS"}
	case a.Checksum != 0 && a.Checksum != e.Checksum():
		return Result{Code: api.CodeConflict, Detail: "the subscriptions of the topic " + e.Name + " have changed since they were read"}
	}
	return Result{}
}

// checkNotToTopic refuses a new binding or alternate that leads to a topic of SNS. role names that end.
func (s *view) checkNotToTopic(role, name string) Result {
	if !s.needsMarks(s.exchanges.Get(name)) {
		return Result{}
	}
	return Result{Code: api.CodeInvalid, Detail: "the " + role + " " + name + " is a topic of SNS, which takes messages only through SNS: bind its queues instead"}
}

// splitRouted returns the address and the record of a routed message.
func (s *view) splitRouted(message []byte) (address, content []byte, err error) {
	if s.version < command.VersionMarks {
		return routed.SplitUnmarked(message)
	}
	return routed.Split(message)
}

// notification is the notification that a batch or its plan has come to.
type notification struct {
	topic   string
	window  *topic      // which has checked its ID; nil: it has no ID
	id      newID       // without content, because the ID alone decides
	verdict api.Verdict // of the window
	kept    bool        // the window has got the ID
	queued  bool        // a queue has stored a copy
}

// enter returns the verdict of the topic on a marked message. p is nil in the real run.
func (n *notification) enter(c *copies, w *way, p *plan) api.Verdict {
	if w.mark.Begins() || w.exchange != n.topic {
		*n = notification{topic: w.exchange}
	}
	if s := c.b.s; w.mark.Begins() && c.m.present.Has(record.TagDedupID) {
		n.window = p.fifoTopic(&s.view, n.topic)
		n.id.dedupEntry = dedupEntry{id: hashOf(c.a.info.DedupID), index: c.a.index, position: c.a.position,
			due: s.clock.LeaseMillis + topicWindowMillis}
		n.verdict = (&target{topic: n.window}).checkID(s.version, p, &n.id)
	}
	c.topicDeduplicates, c.a.queued = n.window != nil, n.queued
	return n.verdict
}

// leave reports whether the topic must store the ID, after the queues have got a copy. It must not while all
// queues have known the ID: their window began earlier, and a new one would drop a later message.
func (n *notification) leave(c *copies, w *way) (keep bool) {
	keep = n.window != nil && !n.kept && (c.newToQueue || len(w.queues) == 0)
	n.kept, n.queued = n.kept || keep, c.a.queued
	return keep
}

// storeMarked stores a copy of a notification, and returns its verdict.
func (c *copies) storeMarked(w *way) api.Verdict {
	b, n := c.b, &c.b.notification
	v := n.enter(c, w, nil)
	if v.Code == api.CodeDuplicate && w.mark.Begins() {
		b.countRouted(w, 0)
		b.s.recordDuplicate(&target{topic: n.window}, v)
	}
	if v.Code != api.CodeOK {
		return v
	}
	if v = c.storeInQueues(w); v.Code != api.CodeBusy && n.leave(c, w) {
		b.s.storeTopicID(n.topic, &n.id)
	}
	return v
}

// storeMarked is the dry run of copies.storeMarked.
func (p *plan) storeMarked(c *copies, w *way) api.Verdict {
	n := &p.notification
	v := n.enter(c, w, p)
	if v.Code != api.CodeOK {
		return v
	}
	v = p.storeInQueues(c, w)
	if n.leave(c, w) {
		p.addID(n.window.id, &n.id)
	}
	return v
}

// isUnroutable reports whether message i, which has no queue, counts as unroutable. A notification does so only
// with its first copy, and only if the others match no binding either.
func (b *batch) isUnroutable(i int, mark routed.Mark) bool {
	if mark != routed.First {
		return mark != routed.Further
	}
	for i++; i < len(b.messages); i++ {
		w := b.wayOf(&b.messages[i])
		if w == nil || w.mark != routed.Further {
			break
		}
		if w.dropReason() != api.DropUnroutable {
			return false
		}
	}
	return true
}
