package modeltest

import (
	"fmt"
	"slices"
	"strings"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

func goodName(name string) bool {
	if name == "" || len(name) > api.MaxNameBytes || name[0] == '$' || strings.HasSuffix(name, api.DeadLetterSuffix) {
		return false
	}
	const letters = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789_.-"
	return strings.Trim(name, letters) == ""
}

func (m *Model) create(x *command.QueueCreate) Outcome {
	s, fault := withDefaults(roundedRate(x.Settings, x.Options.Rules.DispatchQuota))
	change := api.OptionsChange{Set: x.Options}
	switch q := m.queues[x.Queue]; {
	case !goodName(x.Queue):
		return answer(api.CodeInvalid)
	case fault != api.CodeOK:
		return answer(fault)
	case wrongOptions(x.Queue, x.Options):
		return answer(api.CodeInvalid)
	case m.topics[x.Queue] != nil, q != nil && q.subscription != nil:
		return answer(api.CodeConflict)
	case m.locked(q, x.Session):
		return q.lock()
	case q != nil:
		o := m.existing(q.id, q.settings == s && q.options.after(change).equal(q.options), x.IfMissing)
		if accepted(o.Code) {
			q.lifetime.dormant = false
			q.renew()
		}
		return o
	}
	if code := m.refusesOptions(options{}, change); code != api.CodeOK {
		return answer(code)
	}
	q := m.newPair(x.Queue, s)
	m.setOptions(q, q.options.after(change))
	if x.Options.Rules.Owned {
		q.lifetime.owner = m.sessions[x.Session]
	}
	return Outcome{Code: api.CodeOK, Value: q.id}
}

// existing returns the outcome of creating a queue, topic or subscription that exists.
func (m *Model) existing(queueID uint64, same, ifMissing bool) Outcome {
	var o Outcome
	if !same && m.version >= 2 {
		o.Cause = api.CauseSettings
	}
	switch {
	case ifMissing:
		o.Code, o.Value = api.CodeDuplicate, queueID
	case same:
		o.Code, o.Value = api.CodeOK, queueID
	default:
		o.Code = api.CodeConflict
	}
	return o
}

// newPair creates a queue and its dead-letter queue.
func (m *Model) newPair(name string, s api.QueueSettings) *queue {
	q := m.newQueue(name, s)
	q.dlq = m.newQueue(name+api.DeadLetterSuffix, deadLetterSettings(s))
	q.dlq.source = q
	return q
}

func (m *Model) newQueue(name string, s api.QueueSettings) *queue {
	m.lastID++
	q := &queue{name: name, id: m.lastID, settings: s, passedOver: map[string]int32{}, weights: map[string]uint32{}}
	q.limitsIsolation, q.version, q.tenantsMax = m.version >= 3, &m.version, m.bounds.Tenants
	m.setBreaker(q)
	q.fullBucket(m.clock.LeaseMillis)
	m.queues[name], m.queuesByID[m.lastID] = q, q
	return q
}

// find returns a queue whose settings can be changed, or the code for a missing queue or a
// dead-letter queue.
func (m *Model) find(name string) (*queue, api.Code) {
	q := m.queues[name]
	switch {
	case q == nil:
		return nil, api.CodeNotFound
	case q.dlq == nil:
		return nil, api.CodeInvalid
	}
	return q, api.CodeOK
}

func (m *Model) update(x *command.QueueUpdate) Outcome {
	q, code := m.find(x.Queue)
	if q == nil {
		return answer(code)
	}
	s, quota := x.Settings, q.options.rules.DispatchQuota
	if quota.Count > 0 && s.DispatchRate == 0 {
		s.DispatchRate, s.DispatchBurst = q.settings.DispatchRate, q.settings.DispatchBurst
	}
	return m.updateTo(q, s, quota)
}

func (m *Model) updateTo(q *queue, wanted api.QueueSettings, quota api.Rate) Outcome {
	s, fault := withDefaults(wanted)
	if fault != api.CodeOK {
		return answer(fault)
	}
	if s != roundedRate(s, quota) {
		return answer(api.CodeInvalid)
	}
	if q.subscription != nil {
		if !validFor(s, q.subscription.required) {
			return answer(api.CodeInvalid)
		}
		s = adjustSettings(s, q.subscription.required)
	}
	if _, held := q.groups(); s.Fair != q.settings.Fair && (len(q.messages) > 0 || held > 0) {
		return answer(api.CodeConflict)
	}
	if q.needsRelist(s) && !affords(&m.work.subqueues, q.subqueueCount(), m.bounds.Subqueues) {
		return busy(api.CauseEntry)
	}
	q.fillBucket(m.clock.LeaseMillis)
	if quota != q.options.rules.DispatchQuota {
		q.setQuota(quota)
	}
	m.applySettings(q, s)
	return Outcome{Code: api.CodeOK, Value: q.id}
}

// applySettings replaces the settings of a queue.
func (m *Model) applySettings(q *queue, s api.QueueSettings) {
	old := q.settings
	q.settings, q.dlq.settings = s, deadLetterSettings(s)
	m.setBreaker(q)
	if old.Fair != s.Fair {
		q.weights = map[string]uint32{}
	}
	if old.DispatchRate != s.DispatchRate || old.DispatchBurst != s.DispatchBurst {
		if quota := q.options.rules.DispatchQuota; quota.Count > 0 && old.DispatchRate > 0 {
			q.setQuota(quota)
		} else {
			q.fullBucket(m.clock.LeaseMillis)
		}
	}
	if (s.Exclusive && !old.Exclusive) || (old.GroupFailure == api.GroupSkip && s.GroupFailure != api.GroupSkip) {
		for _, msg := range slices.Clone(q.messages) {
			m.unreserveMessage(q, msg)
		}
	}
	q.updateTurns()
}

func (m *Model) delete(x *command.QueueDelete) Outcome {
	if k := m.keptNamed(x.Queue); k != nil {
		return m.deleteKept(k)
	}
	q, code := m.find(x.Queue)
	if q == nil {
		return answer(code)
	}
	waiting := uint64(len(q.messages)+len(q.dlq.messages)) - q.count(ready) - q.count(leased)
	switch {
	case m.locked(q, x.Session) && !x.Force:
		return q.lock()
	case x.IfNoneWaiting && waiting > 0:
		return Outcome{Code: api.CodeInUse, Cause: api.CauseWaiting, Value: waiting}
	case x.OnlyReady:
		return m.deleteByReady(q, x)
	}
	messages := uint64(len(q.messages) + len(q.dlq.messages))
	consumers := uint64(0)
	for _, c := range slices.Concat(q.consumers, q.dlq.consumers) {
		if m.version < 2 || c.session.attached() || c.awaited() || len(c.leased) > 0 {
			consumers++
		}
	}
	switch {
	case x.IfEmpty && messages > 0:
		return Outcome{Code: api.CodeInUse, Value: messages}
	case x.IfUnused && consumers > 0:
		return Outcome{Code: api.CodeInUse, Value: consumers}
	case x.IfUnused && len(q.takes)+len(q.dlq.takes) > 0:
		return Outcome{Code: api.CodeInUse, Value: uint64(len(q.takes) + len(q.dlq.takes))}
	}
	m.removeQueue(q, "")
	m.removeQueue(q.dlq, "")
	return Outcome{Code: api.CodeOK, Value: messages}
}

// removeQueue deletes a queue and its consumers. The reason is that of the trace events: ""
// if the queue itself was deleted.
func (m *Model) removeQueue(q *queue, reason string) {
	m.drop(q, discardDrops[reason], len(q.messages))
	m.discard(&discarded{queue: q.name, kind: api.TraceQueueDeleted, reason: reason, messages: q.messages})
	for _, c := range slices.Clone(q.consumers) {
		if c.session.attached() && !c.closing {
			m.consumerClosed(c, api.CodeNotFound)
		}
		m.removeConsumer(c)
	}
	q.gone, q.messages, q.subqueues = true, nil, nil
	delete(m.queues, q.name)
	m.disconnect(q)
}

func (m *Model) disconnect(q *queue) {
	m.removeSchedules(q.name)
	m.removeBindingsTo(q)
}

// purge removes the messages that are not leased, with Taken also the taken ones, and the parked groups
// without messages.
func (m *Model) purge(x *command.QueuePurge) Outcome {
	if k := m.keptNamed(x.Queue); k != nil {
		return m.purgeKept(k)
	}
	q := m.queues[x.Queue]
	if q == nil {
		return answer(api.CodeNotFound)
	}
	if m.locked(q, x.Session) {
		return q.lock()
	}
	taken, ids := x.Taken && len(q.takes) > 0, x.DedupIDs && len(q.window.entries) > 0
	switch {
	case len(q.messages) == q.leaseCount() && !q.hasParkedGroups() && !taken && !ids:
		return answer(api.CodeOK)
	case !affords(&m.work.subqueues, q.purgeWork(), m.bounds.Subqueues):
		return busy(api.CauseEntry)
	}
	if ids {
		q.window.entries = nil
	}
	for taken && len(q.takes) > 0 { // a history has too few of them for the budget of an entry
		e := ending{cause: api.CauseRequeued}
		if q.dlq != nil {
			e.destination = behind
		}
		m.endLease(q.takes[0].leased[0], e)
	}
	h := &discarded{queue: q.name, kind: api.TracePurged}
	for _, msg := range slices.Clone(q.messages) {
		if msg.status != leased {
			h.messages = append(h.messages, msg)
			m.takeAway(q, msg)
		}
	}
	q.pruneParked()
	purged := uint64(len(h.messages))
	m.discard(h)
	q.purged += purged
	m.drop(q, api.DropPurged, len(h.messages))
	return Outcome{Code: api.CodeOK, Value: purged}
}

func (m *Model) pause(x *command.QueuePause) Outcome {
	q := m.queues[x.Queue]
	if q == nil {
		return answer(api.CodeNotFound)
	}
	q.paused = x.Paused
	return answer(api.CodeOK)
}

func (q *queue) sortBySeq() {
	slices.SortFunc(q.messages, func(a, b *message) int { return int(a.seq) - int(b.seq) })
}

// discarded has messages of a purged or deleted queue that the machine has not removed yet.
type discarded struct {
	queue    string
	entry    uint64 // entry that discarded them
	kind     string // of its trace events
	reason   string // why the queue was deleted: with its topic or session; "": for itself
	messages []*message
}

func (m *Model) discard(h *discarded) {
	h.entry = m.index
	if len(h.messages) > 0 {
		m.discarded = append(m.discarded, h)
	}
}

// collectDiscarded checks the removal of discarded messages by the trace events. In each
// entry the machine removes as many as it may, of the purge or deletion that was first, in
// any order. Then it answers the requests among them.
func (m *Model) collectDiscarded(events []fsm.TraceEvent) error {
	events = slices.DeleteFunc(slices.Clone(events), func(e fsm.TraceEvent) bool {
		return e.Kind != api.TracePurged && e.Kind != api.TraceQueueDeleted
	})
	n := 0
	for ; n < m.bounds.Collect && len(m.discarded) > 0; n++ {
		h := m.discarded[0]
		if n == len(events) {
			return fmt.Errorf("removed %d messages, and there are more of %s", n, h.queue)
		}
		if err := h.drop(m, events[n]); err != nil {
			return fmt.Errorf("removed %w", err)
		}
		if len(h.messages) == 0 {
			m.discarded = m.discarded[1:]
		}
	}
	if n < len(events) {
		return fmt.Errorf("removed %d messages, want %d", len(events), n)
	}
	return nil
}

// drop removes the message of a trace event.
func (h *discarded) drop(m *Model, e fsm.TraceEvent) error {
	i := slices.IndexFunc(h.messages, func(msg *message) bool { return msg.id == e.ID })
	if i < 0 || e.Queue != h.queue || e.Kind != h.kind || e.Detail != h.detail(m.index) {
		return fmt.Errorf("%+v, want one of %d messages of %s, %s, %q", e, len(h.messages), h.queue, h.kind, h.detail(m.index))
	}
	m.answerRequest(h.messages[i], api.CodeDeadLettered)
	h.messages = slices.Delete(h.messages, i, i+1)
	return nil
}

// detail returns the details of a trace event: the reason, and the entry that discarded the
// messages if it was an earlier one.
func (h *discarded) detail(now uint64) string {
	by := fmt.Sprintf("by entry %d", h.entry)
	switch {
	case h.entry == now:
		return h.reason
	case h.reason == "":
		return by
	}
	return h.reason + ", " + by
}
