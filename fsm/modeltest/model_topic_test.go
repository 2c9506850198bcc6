package modeltest

import (
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

// topic is a topic. Its subscriptions are queues.
type topic struct {
	name     string
	id       uint64
	settings api.TopicSettings
	window   dedupWindow

	published, duplicate uint64
}

// subscription has the fields of a queue that is the subscription of a topic.
type subscription struct {
	topic    *topic
	options  command.Subscribe // with defaults
	required bool
	session  *session // session with which it is deleted; nil: none
}

// subscriptions returns the subscriptions of a topic in the order in which they were
// created.
func (m *Model) subscriptions(t *topic) (all []*queue) {
	for _, q := range m.queueList() {
		if q.subscription != nil && q.subscription.topic == t {
			all = append(all, q)
		}
	}
	return all
}

// fanOut stores a message in every matching subscription. If a required one refuses it, no
// subscription gets it.
func (m *Model) fanOut(t *topic, d Draft, id api.MessageID) (v api.Verdict, queues uint64) {
	var into []*queue
	reserved := 0 // evictions that the required subscriptions so far need
	for _, q := range m.subscriptions(t) {
		if !matches(q.subscription.options.Filter, d.Subject) {
			continue
		}
		switch v, repeats := m.checkRepeat(q, d); {
		case repeats && q.subscription.required && v.Code == api.CodeOK:
			reserved--
		case repeats && q.subscription.required && v.Code != api.CodeDuplicate:
			return v, 0
		case repeats:
		case q.subscription.required && q.neverHolds(d.Size):
			return api.Verdict{Code: api.CodeTooLarge}, 0
		case q.subscription.required:
			cause, drops := m.refuses(q, d, reserved)
			if cause != api.CauseNone {
				m.addShortfall(q, d.Size, cause)
				m.refusedBy(q)
				return api.Verdict{Code: api.CodeBusy, Cause: cause}, 0
			}
			reserved += drops
		}
		into = append(into, q)
	}
	t.published++
	m.keepFor(t.name, d, id)
	if len(into) == 0 {
		m.count(nil, api.DropUnroutable)
	}
	for _, q := range into {
		if v, repeats := m.checkRepeat(q, d); repeats {
			m.storeRepeat(q, d, id, v)
			queues += onlyIf(v.Code == api.CodeOK, uint64(1))
			if v.Code != api.CodeOK && v.Code != api.CodeDuplicate {
				q.missed++
				m.count(q, api.DropMissed)
			}
		} else if !q.neverHolds(d.Size) && m.subqueueCause(q, d) == api.CauseNone && m.makeRoom(q, d.Size) == api.CauseNone {
			m.store(q, d, id)
			queues++
		} else {
			q.missed++
			m.count(q, api.DropMissed)
		}
	}
	return api.Verdict{}, queues
}

// refuses returns why a queue would refuse a message, or how many evictions it needs.
func (m *Model) refuses(q *queue, d Draft, reserved int) (cause api.Cause, drops int) {
	if cause = m.subqueueCause(q, d); cause != api.CauseNone {
		return cause, 0
	}
	victims, cause := m.victims(q, d.Size, reserved)
	return cause, len(victims) - 1
}

func goodWindow(millis, capacity uint32) bool {
	if millis == 0 && capacity == 0 {
		return true
	}
	return millis >= api.MinDedupMillis && millis <= api.MaxDedupMillis && capacity > 0 && capacity <= api.MaxDedupCapacity
}

func (m *Model) topicCreate(x *command.TopicCreate) Outcome {
	t := m.topics[x.Topic]
	switch {
	case !goodName(x.Topic), !goodWindow(x.Settings.DedupMs, x.Settings.DedupCapacity):
		return answer(api.CodeInvalid)
	case m.queues[x.Topic] != nil:
		return answer(api.CodeConflict)
	case t != nil:
		return m.existing(t.id, t.settings == x.Settings, x.IfMissing)
	}
	m.lastID++
	m.topics[x.Topic] = &topic{name: x.Topic, id: m.lastID, settings: x.Settings}
	return Outcome{Code: api.CodeOK, Value: m.lastID}
}

func (m *Model) topicDelete(x *command.TopicDelete) Outcome {
	t := m.topics[x.Topic]
	if t == nil {
		return answer(api.CodeNotFound)
	}
	all := m.subscriptions(t)
	if x.IfUnused && len(all) > 0 {
		return Outcome{Code: api.CodeInUse, Value: uint64(len(all))}
	}
	for _, q := range all {
		m.removeQueue(q, "with its topic")
		m.removeQueue(q.dlq, "with its topic")
	}
	delete(m.topics, t.name)
	m.removeSchedules(t.name)
	return Outcome{Code: api.CodeOK, Value: uint64(len(all))}
}

func (m *Model) subscribe(x *command.Subscribe) Outcome {
	want := *x
	want.OpHeader, want.IfMissing = command.OpHeader{}, false
	s, fault := withDefaults(roundedRate(want.Settings, x.Options.Rules.DispatchQuota))
	s = adjustSettings(s, x.Required)
	want.Settings = s
	t, q, change := m.topics[x.Topic], m.queues[x.Queue], api.OptionsChange{Set: x.Options}
	switch {
	case !goodName(x.Queue), !goodFilter(x.Filter):
		return answer(api.CodeInvalid)
	case fault != api.CodeOK:
		return answer(fault)
	case !validFor(s, x.Required):
		return answer(api.CodeInvalid)
	case !x.Options.Rules.FitSubscription():
		return answer(api.CodeInvalid)
	case t == nil:
		return answer(api.CodeNotFound)
	case m.topics[x.Queue] != nil:
		return answer(api.CodeConflict)
	case q != nil && q.subscription != nil && q.subscription.topic == t && q.subscription.same(want, m.sessions[x.OpHeader.Session]):
		return m.existing(q.id, q.settings == s && q.options.after(change).equal(q.options), x.IfMissing)
	case q != nil && m.version < 2:
		return answer(api.CodeConflict)
	case q != nil && q.subscription == nil:
		return Outcome{Code: api.CodeConflict, Cause: api.CausePlainQueue}
	case q != nil && q.subscription.topic != t:
		return Outcome{Code: api.CodeConflict, Cause: api.CauseOtherTopic}
	case q != nil:
		return Outcome{Code: api.CodeConflict, Cause: api.CauseFilter}
	}
	q = m.newPair(x.Queue, s)
	m.setOptions(q, q.options.after(change))
	q.subscription = &subscription{topic: t, options: want, required: x.Required}
	if x.Session {
		q.subscription.session = m.sessions[x.OpHeader.Session]
	}
	return Outcome{Code: api.CodeOK, Value: q.id}
}

// validFor reports whether a subscription can have these settings: deduplication is done by
// the topic, and a required subscription must not drop new messages.
func validFor(s api.QueueSettings, required bool) bool {
	return s.DedupMs == 0 && (!required || s.Overflow != api.OverflowDropNew)
}

// adjustSettings returns the settings of a subscription: one that is not required drops its
// oldest messages instead of refusing new ones.
func adjustSettings(s api.QueueSettings, required bool) api.QueueSettings {
	if !required && s.Overflow == api.OverflowReject {
		s.Overflow = api.OverflowDropOldest
	}
	return s
}

func (u *subscription) same(x command.Subscribe, by *session) bool {
	return u.options.Filter == x.Filter && u.required == x.Required && u.options.Session == x.Session &&
		(u.session == nil || u.session == by)
}

// unsubscribe deletes the subscriptions that end with a session.
func (m *Model) unsubscribe(s *session) {
	for _, q := range m.queueList() {
		if q.subscription != nil && q.subscription.session == s && !q.gone {
			m.moveDeadOf(q)
			m.removeQueue(q, "with its session")
			m.removeQueue(q.dlq, "with its session")
		}
	}
}
