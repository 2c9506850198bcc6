package modeltest

import (
	"cmp"
	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
	"slices"
	"strings"
)

// amend changes messages one by one. Each has its own result.
func (m *Model) amend(x *command.Amend) Outcome {
	if k := m.keptNamed(x.Queue); k != nil {
		return m.amendKept(k, x)
	}
	q, n := m.queues[x.Queue], len(x.Items)
	to := m.awake(x.To)
	switch {
	case n == 0, x.Action < api.AmendDelete, x.Action > api.AmendSchedule:
		return answer(api.CodeInvalid)
	case n > api.MaxItems:
		return answer(api.CodeTooLarge)
	case x.Ordered && n > 1, x.Action == api.AmendSchedule && x.AtMillis > m.clock.WallMillis+api.TenYearsMillis:
		return answer(api.CodeInvalid)
	case q == nil:
		return answer(api.CodeNotFound)
	case q.dlq == nil && x.Action > api.AmendMove, x.Action == api.AmendMove && x.To == x.Queue:
		return answer(api.CodeInvalid)
	case x.Action == api.AmendMove && x.To != "" && to == nil && m.topics[x.To] == nil:
		return answer(api.CodeNotFound)
	case x.Action == api.AmendMove && x.To != "" && (to == nil || to.dlq == nil):
		return answer(api.CodeInvalid)
	}
	q.lifetime.amended = q.lifetime.dormant
	var o Outcome
	for _, it := range x.Items {
		o.Items = append(o.Items, m.amendOne(q, to, x, it))
	}
	return o
}

func (m *Model) amendOne(q, to *queue, x *command.Amend, it api.AmendItem) api.Verdict {
	msg := q.find(it.Place)
	switch {
	case msg == nil || msg.id.Index != it.Index || msg.id.Position != it.Position:
		return api.Verdict{Code: api.CodeNotFound}
	case msg.status == leased && x.Action != api.AmendRequeue:
		return api.Verdict{Code: api.CodeInUse}
	case msg.successor && x.Action > api.AmendMove:
		return api.Verdict{Code: api.CodeConflict, Cause: api.CauseIDTaken}
	}
	switch x.Action {
	case api.AmendDelete:
		m.answerRequest(msg, api.CodeDeadLettered)
		q.purged++
		m.drop(q, api.DropPurged, 1)
		m.takeAway(q, msg)
	case api.AmendMove:
		return m.move(q, to, msg, x)
	case api.AmendRequeue:
		if msg.status == parked {
			if v := m.checkMovedID(q, msg, x); v.Code != api.CodeOK {
				return v
			}
		}
		if msg.status != leased {
			m.unreserveMessage(q, msg)
			if msg.status == scheduled || msg.status == parked {
				m.setTimes(msg, 0, false, ttlOf(q.settings, msg.draft), m.deadlineOf(msg))
			}
			m.requeue(q, msg, x.Reset)
			break
		}
		q.requeuedTokens = append(q.requeuedTokens, msg.token)
		m.endLease(msg, ending{cause: api.CauseRequeued, destination: behind, reset: x.Reset})
	case api.AmendSchedule:
		wait, deadline := max(0, x.AtMillis-m.clock.WallMillis), m.deadlineOf(msg)
		timed := msg.request && wait > 0 && m.now()+wait >= deadline
		if msg.status == parked || timed {
			return api.Verdict{Code: api.CodeInvalid}
		}
		m.unreserveMessage(q, msg)
		if wait > 0 || msg.status == scheduled {
			m.setTimes(msg, wait, true, ttlOf(q.settings, msg.draft), deadline)
		} else {
			msg.status, msg.at = ready, 0
		}
		q.updateTurns()
	}
	return api.Verdict{}
}

// edit gives a message another record and a new ID, and changes nothing else.
func (m *Model) edit(x *command.Amend, d Draft, got fsm.Result) Outcome {
	q := m.queues[x.Queue]
	switch {
	case len(x.Items) != 1, m.fault(target{}, d) != api.CodeOK:
		return answer(api.CodeInvalid)
	case q == nil:
		return answer(api.CodeNotFound)
	}
	it := x.Items[0]
	msg := q.find(it.Place)
	switch {
	case msg == nil || msg.id.Index != it.Index || msg.id.Position != it.Position:
		return answer(api.CodeNotFound)
	case msg.status == leased:
		return answer(api.CodeInUse)
	case msg.request, d.Group != msg.draft.Group, d.Tenant != msg.draft.Tenant, cmp.Or(q.source, q).priorityOf(d) != cmp.Or(q.source, q).priorityOf(Draft{Priority: msg.draft.Priority}):
		return answer(api.CodeInvalid)
	case d.Size > msg.size() && q.neverHolds(d.Size):
		return answer(api.CodeTooLarge)
	case d.Size > msg.size() && q.neverHolds(q.bytes()-msg.size()+d.Size):
		return busy(api.CauseBytes)
	case q.options.rules.Unique && msg.status != parked && d.DedupID != msg.draft.DedupID:
		return answer(api.CodeInvalid)
	}
	msg.id.Index, msg.id.Position, msg.draft = m.index, got.Position, m.remembered(d)
	msg.takeRanOut = false // the taker has not seen this record
	return answer(api.CodeOK)
}

func (d Draft) priority() uint8 {
	if d.Priority == nil {
		return api.DefaultPriority
	}
	return *d.Priority
}

// deadlineOf returns the deadline of a request, 0 for other messages.
func (m *Model) deadlineOf(msg *message) int64 {
	if !msg.request {
		return 0
	}
	deadline := int64(msg.draft.Deadline)
	if m.version < 2 {
		return deadline
	}
	if r, _ := m.requestOf(msg); r != nil {
		deadline = r.deadline
		if r.steady {
			return deadline
		}
	}
	return max(1, m.clock.SteadyMillis+deadline-m.clock.WallMillis)
}

// unreserveMessage ends the reservation of a message's consumer, or its wait for an idle one.
func (m *Model) unreserveMessage(q *queue, msg *message) {
	m.putBack(q, msg)
	if c := msg.reservedFor; c != nil {
		m.unreserve(c)
	}
}

func (m *Model) takeAway(q *queue, msg *message) {
	m.unreserveMessage(q, msg)
	q.remove(msg)
}

// move moves a message to the end of another queue.
func (m *Model) move(q, to *queue, msg *message, x *command.Amend) api.Verdict {
	if x.To == "" {
		if msg.death == nil {
			return api.Verdict{Code: api.CodeInvalid}
		}
		if to = m.queues[msg.death.Queue]; to == nil || (to != q && to.lifetime.dormant) {
			return api.Verdict{Code: api.CodeNotFound}
		}
		if to == q {
			return api.Verdict{Code: api.CodeInvalid}
		}
	}
	if to.highestPriority() > 31 && len(x.Priorities) == 0 {
		return api.Verdict{Code: api.CodeBusy, Cause: api.CauseLag}
	}
	if v := m.checkMovedID(to, msg, x); v.Code != api.CodeOK {
		return v
	}
	forwards := q.dlq == nil && m.queues[msg.death.Queue].options.target == to.name
	needsRoom := m.version >= 4 && !forwards
	if to.neverHolds(msg.size()) || (needsRoom && to.readyLimitAt(amount{0, to.limitedBytes(msg.draft)}) != api.CauseNone) {
		return api.Verdict{Code: api.CodeTooLarge}
	}
	full := m.refusesReady(to, to.limitedBytes(msg.draft))
	if use := to.beyondAwaited(to.readyUse()); needsRoom {
		full = to.readyLimitAt(amount{use.messages + 1, use.bytes + to.limitedBytes(msg.draft)})
	}
	if cause := cmp.Or(to.fits(msg.size()), full); cause != api.CauseNone {
		return api.Verdict{Code: api.CodeBusy, Cause: cause}
	}
	if cause := m.subqueueCause(to, msg.draft); cause != api.CauseNone {
		return api.Verdict{Code: api.CodeBusy, Cause: cause}
	}
	m.answerRequest(msg, api.CodeDeadLettered)
	m.takeAway(q, msg)
	q.moved++
	moved := *msg
	moved.restoreFromDLQ(q)
	if x.Reset {
		moved.reset()
	}
	if from := strings.TrimSuffix(q.name, api.DeadLetterSuffix); m.version >= 5 && from != to.name {
		moved.history = slices.Clone(moved.history)
		for i, a := range moved.history {
			moved.history[i].Queue = cmp.Or(a.Queue, from)
		}
	}
	moved.lastToken, moved.takeRanOut, moved.request = 0, false, false
	wait := int64(0)
	if m.version >= 11 && msg.status == scheduled {
		wait = msg.at - m.clock.WallMillis
		if msg.delayed {
			wait = msg.at - m.now()
		}
	}
	m.setTimes(&moved, max(0, wait), !msg.delayed, ttlOf(to.settings, msg.draft), 0)
	moved.moved = onlyIf(m.version >= 4, max(1, m.clock.WallMillis))
	moved.origin = nil
	if m.version >= 4 && forwards {
		moved.origin = new(*msg.death)
		moved.origin.History, moved.origin.Forgotten = nil, 0
	}
	to.add(&moved)
	m.countCopy(to, true)
	return api.Verdict{}
}

// restoreFromDLQ restores what a dead letter was before, and adds the attempts since. The
// attempts in the dead-letter queue q do not count; those of a parked message do.
func (msg *message) restoreFromDLQ(q *queue) {
	d := msg.death
	if d == nil {
		return
	}
	since, forgotten := msg.history, msg.forgotten
	if q.dlq == nil { // only a dead letter has new counters
		msg.attempts, msg.failures = msg.attempts+d.Attempts, msg.failures+d.Failures
	}
	msg.death, msg.history, msg.forgotten = nil, d.History, d.Forgotten+forgotten
	for _, a := range since {
		msg.record(a)
	}
}

// reset removes the attempts, failures and history.
func (msg *message) reset() {
	msg.attempts, msg.failures, msg.history, msg.forgotten, msg.suspect, msg.crashed = 0, 0, nil, 0, false, false
}

// requeue makes a message without a lease ready, behind all others.
func (m *Model) requeue(q *queue, msg *message, reset bool) {
	msg.restoreFromDLQ(q)
	if reset {
		msg.reset()
	}
	msg.status, msg.at = nowhere, 0
	q.updateTurns() // the turn of its tenant ends if it has no other message
	msg.status = ready
	q.lastSeq++
	msg.seq = q.lastSeq
	q.sortBySeq()
	q.updateTurns()
}
