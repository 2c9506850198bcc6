package modeltest

import (
	"crypto/sha256"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

// The model of unique jobs, and their generator. The model has no index: it searches the drafts.

// Histories in which most queues have unique jobs, and most messages one of a few IDs.
func TestUniqueJobsAgainstModel(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	c := newCoverage()
	floors := []string{"unique jobs", "successors", "replaced jobs", "jobs that are leased"}
	reached := func() bool {
		return !slices.ContainsFunc(floors, func(what string) bool { return c.seen[what] < seenMin })
	}
	checkUntil(t, reached, func(t *rapid.T) {
		h := newHistory(t, c)
		h.generate.newest, h.generate.jobs = sinceVersion3(t), true
		h.apply(t, []Command{{Command: &command.SetVersion{Version: h.generate.newest}}})
		for range entries {
			h.step(t)
		}
		h.unpin(t)
		h.compare(t)
		h.replay(t)
	})
	if !t.Failed() && !reached() {
		t.Errorf("the histories have too few of %q: %v", floors, c.seen)
	}
}

func (q *queue) isJob(msg *message) bool {
	return q.options.rules.Unique && msg.draft.DedupID != "" && msg.status != parked
}

// job returns the newest message that has the ID of a draft, or nil.
func (q *queue) job(d Draft) (newest *message) {
	for _, msg := range q.messages {
		if q.isJob(msg) && msg.draft.DedupID == d.DedupID {
			newest = msg
		}
	}
	return newest
}

// countJobs returns the number of IDs that are taken, and of successors.
func (q *queue) countJobs() (ids, successors uint64) {
	for _, msg := range q.messages {
		switch {
		case !q.isJob(msg):
		case msg.successor:
			successors++
		default:
			ids++
		}
	}
	return ids, successors
}

// checkID returns the verdict of the deduplication window, unless a unique job overrules it.
func (m *Model) checkID(to target, d Draft) api.Verdict {
	v := m.window(to).check(d, m.clock.LeaseMillis)
	if q := to.queue; q != nil && q.job(d) != nil && (!q.options.rules.UniqueReplace || v.Code == api.CodeConflict) {
		return api.Verdict{}
	}
	return to.byIDAlone(v)
}

// checkRepeat returns the verdict of a duplicate or a replacement. It is false if the message needs a place.
func (m *Model) checkRepeat(q *queue, d Draft) (v api.Verdict, repeats bool) {
	old, rules := q.job(d), q.options.rules
	if old == nil || (rules.UniqueReplace && old.status == leased) {
		return v, false
	}
	v.FirstIndex, v.FirstPosition = old.id.Index, old.id.Position
	growth, limitedGrowth := less(d.Size, old.size()), less(q.limitedBytes(d), q.limitedBytes(old.draft))
	full := growth > 0 && q.neverHolds(q.bytes()+growth)
	switch cause := m.subqueueCause(q, d); {
	case !rules.UniqueReplace:
		v.Code = api.CodeDuplicate
	case growth+limitedGrowth > 0 && (q.neverHolds(d.Size) || m.neverReady(q, amount{1, q.limitedBytes(d)})):
		v = api.Verdict{Code: api.CodeTooLarge}
	case cause != api.CauseNone:
		v = api.Verdict{Code: api.CodeBusy, Cause: cause}
	case limitedGrowth > 0 && rules.RefuseWhenFull && !rules.MaxReadyBytes.Allows(m.readyUse(q).bytes+limitedGrowth),
		full && q.settings.Overflow != api.OverflowDropNew:
		v = api.Verdict{Code: api.CodeBusy, Cause: api.CauseBytes}
	case full:
		v = api.Verdict{Code: api.CodeDropped}
	}
	return v, true
}

// storeRepeat carries out a verdict of checkRepeat, if it is a success.
func (m *Model) storeRepeat(q *queue, d Draft, id api.MessageID, v api.Verdict) {
	if v.Code == api.CodeDuplicate {
		q.duplicate++
		m.count(q, api.DropDuplicate)
	}
	if v.Code != api.CodeOK {
		return
	}
	old, msg := q.job(d), m.newMessage(q, d, id)
	q.countReady(old, q.limitedBytes(d))
	msg.seq, msg.subqueue, msg.lastToken, msg.lastEnd = old.seq, q.subqueueOf(d), old.lastToken, old.lastEnd
	if old.successor {
		m.hold(msg)
	}
	m.answerRequest(old, api.CodeDeadLettered)
	if !old.isLimited() || msg.status != ready || msg.subqueue != old.subqueue {
		m.unreserveMessage(q, old)
		old.status = nowhere
		q.updateTurns() // the turn of its tenant ends if it has no other message
	}
	q.messages[slices.Index(q.messages, old)] = msg
	q.published, q.replaced = q.published+1, q.replaced+1
	m.countArrival(q, id)
	m.keepFor(q.name, d, id)
	m.drop(q, api.DropReplaced, 1)
	*m.evictionCount(q)--
	q.prune()
	q.updateTurns()
}

// countReady counts a job as ready and as having a size, until the end of an operation that is all or nothing.
func (q *queue) countReady(msg *message, size uint64) {
	if msg.countsReady {
		q.readied.bytes += less(size, q.limitedBytes(msg.draft))
		return
	}
	msg.countsReady = true
	q.readied = amount{q.readied.messages + 1, q.readied.bytes + size}
}

// hold makes a new message a successor.
func (m *Model) hold(msg *message) {
	msg.successor = true
	if msg.status != scheduled {
		msg.status, msg.at, msg.delayed = scheduled, m.clock.SteadyMillis, true
	}
}

// yields removes a message that would wait again, if it has a successor.
func (m *Model) yields(q *queue, msg *message) bool {
	if !q.isJob(msg) || q.job(msg.draft) == msg {
		return false
	}
	q.replaced++
	m.drop(q, api.DropReplaced, 1)
	q.remove(msg)
	m.answerRequest(msg, api.CodeDeadLettered)
	return true
}

// releaseSuccessor ends the wait of a message's successor, if it has one.
func (m *Model) releaseSuccessor(q *queue, first *message) {
	i := slices.IndexFunc(q.messages, func(msg *message) bool {
		return msg.successor && msg.status == scheduled && msg.draft.DedupID == first.draft.DedupID
	})
	if i < 0 {
		return
	}
	msg := q.messages[i]
	msg.successor = false
	if msg.delayed && !msg.request && msg.expires != 0 {
		msg.expires += max(0, m.clock.SteadyMillis-msg.at)
	}
	q.countReady(msg, q.limitedBytes(msg.draft))
	if (msg.delayed && msg.at <= m.clock.SteadyMillis) || (!msg.delayed && msg.at <= m.clock.WallMillis) {
		m.endDelay(q, msg)
	}
}

// expireJobs ends the expired jobs that have the IDs of new messages.
func (m *Model) expireJobs(to target, drafts []Draft) {
	for _, d := range drafts {
		switch {
		case m.fault(to, d) != api.CodeOK:
		case to.routed:
			for _, q := range m.allDestinations(d) {
				m.expireJob(q, d)
			}
		case to.topic != nil:
			for _, q := range m.subscriptions(to.topic) {
				if matches(q.subscription.options.Filter, d.Subject) {
					m.expireJob(q, d)
				}
			}
		default:
			m.expireJob(to.queue, d)
		}
	}
}

// expireJob ends the newest message with the ID of a draft, if its TTL has begun and ended.
func (m *Model) expireJob(q *queue, d Draft) {
	switch msg := q.job(d); {
	case msg == nil, msg.status == leased, msg.expires == 0, msg.expires > m.clock.SteadyMillis:
	case msg.status == scheduled && !msg.delayed, msg.successor && !msg.request:
	default:
		m.expire(q, msg)
	}
}

// checkMovedID returns why a stored message cannot enter a queue.
func (m *Model) checkMovedID(q *queue, msg *message, x *command.Amend) api.Verdict {
	if !q.options.rules.Unique {
		return api.Verdict{}
	}
	if len(x.DedupIDs) == 0 {
		return api.Verdict{Code: api.CodeBusy, Cause: api.CauseLag}
	}
	m.expireJob(q, msg.draft)
	if q.job(msg.draft) != nil {
		return api.Verdict{Code: api.CodeConflict, Cause: api.CauseIDTaken}
	}
	return api.Verdict{}
}

// identify mostly adds the deduplication IDs to a move or requeue, as the leader does.
func (g *generator) identify(t *rapid.T, x *command.Amend) {
	q := g.m.queues[x.Queue]
	if q == nil || g.m.version < 3 || (x.Action != api.AmendMove && x.Action != api.AmendRequeue) || percent(t, "without IDs") < 5 {
		return
	}
	for _, it := range x.Items {
		var sum [sha256.Size]byte
		i := slices.IndexFunc(q.messages, func(msg *message) bool { return msg.id.Index == it.Index && msg.id.Position == it.Position })
		if i >= 0 && q.messages[i].draft.DedupID != "" {
			sum = sha256.Sum256([]byte(q.messages[i].draft.DedupID))
		}
		x.DedupIDs = append(x.DedupIDs, sum[:16]...)
	}
}

// jobRules returns the rules of unique jobs, mostly none unless the history is about them.
func (g *generator) jobRules(t *rapid.T) (unique, replace bool) {
	p := percent(t, "unique jobs")
	if g.jobs {
		return p < 90, p < 65
	}
	return p < 20, p < 12
}
