package fsm

import (
	"cmp"

	"github.com/ferrymq/ferrymq/internal/limit"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// This file reports how much of each fixed limit is used, so that an operator can be warned before commands
// are refused. NoteLimits has the limits of the whole shard. The limits of single queues, topics and sessions
// are read in pages, because a shard may have very many of them.

func (s *view) NoteLimits(all *limit.Uses) {
	note := func(k limit.Kind, used, most int) { limit.Note(all, k, used, most, s.layout.NameOf(s.group)) }
	// A detached session that holds nothing is evicted for a new one, so it does not count as used. To find
	// those would take a scan. holders is an upper bound of the sessions that hold something.
	holders := s.consumers.Len() - s.takes + len(s.boundSubscriptions) + len(s.ownedQueues) + len(s.requests.count)
	// So at least detached minus holders sessions can be evicted.
	note(limit.Sessions, s.sessions.Len()-max(0, s.detached.Len()-holders), api.MaxSessions)
	note(limit.Takes, s.takes, s.bounds.Takes)
	note(limit.Queues, s.queues.Len(), api.MaxQueues)
	note(limit.Topics, s.topics.Len(), api.MaxTopics)
	exchanges, bindings := s.exchanges.Len()
	note(limit.Exchanges, exchanges, s.bounds.Exchanges)
	note(limit.Bindings, bindings, s.bounds.Bindings)
	note(limit.BindingBytes, s.exchanges.Bytes(), s.bounds.ExchangeBytes)
	note(limit.Schedules, s.schedules.Len(), s.bounds.Schedules)
	note(limit.ScheduleBytes, s.schedules.Bytes(), s.bounds.ScheduleBytes)
	note(limit.LabelBytes, int(s.labelMemory), s.bounds.Labels)
	if t := s.LargestFIFOTopic(); t.IDs > 0 {
		limit.Note(all, limit.Dedup, t.IDs, api.MaxDedupCapacity, t.Name)
	}
	s.noteShares(all)
}

// shareSamples is how many bindings or schedules stand for all, because a scan would hold up the shard.
const shareSamples = 256

// noteShares notes the users with the most queues and sessions, the exchange with the most bindings, and the
// target with the most schedules.
func (s *view) noteShares(all *limit.Uses) {
	shard := s.layout.NameOf(s.group)
	s.NoteLargestShare(all, limit.Queues)
	if all[limit.Sessions].High() {
		for principal, n := range s.sessionCounts {
			all.NoteShare(limit.Sessions, shard, cmp.Or(principal, access.AnonymousUser), n)
		}
	}
	sample := func(count, size limit.Kind, n int, at func(int) (name string, bytes int)) {
		if !all[count].High() && !all[size].High() {
			return
		}
		counts, sizes := map[string]int{}, map[string]int{}
		for i := 0; i < n; i += 1 + n/shareSamples {
			name, bytes := at(i)
			counts[name]++
			sizes[name] += bytes
		}
		all.NoteShares(count, shard, counts)
		all.NoteShares(size, shard, sizes)
	}
	// Exchanges and topics have no owner. If most names begin alike, the name in the middle is one of them.
	exchanges, bindings := s.exchanges.Len()
	if all[limit.Exchanges].High() {
		all.NoteShare(limit.Exchanges, shard, "names such as "+s.exchanges.NameAt(exchanges/2), exchanges)
	}
	if name, _, ok := s.topicNames.GetAt(s.topics.Len() / 2); ok && all[limit.Topics].High() {
		all.NoteShare(limit.Topics, shard, "names such as "+name, s.topics.Len())
	}
	sample(limit.Bindings, limit.BindingBytes, bindings, func(i int) (string, int) {
		b := s.exchanges.BindingAt(i)
		return b.Source, len(b.Arguments)
	})
	sample(limit.Schedules, limit.ScheduleBytes, s.schedules.Len(), func(i int) (string, int) {
		x := s.schedules.At(i)
		return x.Target, len(x.Record)
	})
}

func (s *view) NoteQueueLimits(all *limit.Uses, first uint64, count int) (next uint64) {
	shard, shares := s.layout.NameOf(s.group), all[limit.Takes].High() || all[limit.LabelBytes].High()
	s.queues.Ascend(first, func(id uint64, q *queue) bool {
		if count--; count < 0 {
			next = id
			return false
		}
		s.queueUses(q, func(k limit.Kind, used, most int) { limit.Note(all, k, used, most, q.name) })
		if shares {
			all.NoteShare(limit.Takes, shard, q.name, q.takes.Len())
			all.NoteShare(limit.LabelBytes, shard, q.name, int(q.options.memory()))
		}
		return true
	})
	return next
}

// queueUses reports the use of a queue's limits, apart from those of its length.
func (s *view) queueUses(q *queue, report func(k limit.Kind, used, most int)) {
	groups, tenants := s.subqueueCounts(q, nil)
	if s.sharesTurns(q) {
		tenants = 0 // the limit refuses no message
	}
	report(limit.Dedup, q.window.len(), int(q.settings.DedupCapacity))
	report(limit.Groups, groups, s.bounds.Groups)
	report(limit.Tenants, tenants, s.bounds.Tenants)
	report(limit.Consumers, q.members.Len(), s.version.MaxQueueConsumers())
}

func (s *view) NoteTopicLimits(all *limit.Uses, first uint64, count int) (next uint64) {
	s.topics.Ascend(first, func(id uint64, t *topic) bool {
		if count--; count < 0 {
			next = id
			return false
		}
		limit.Note(all, limit.Subscriptions, t.subscriptions.Len(), api.MaxSubscriptions, t.name)
		limit.Note(all, limit.Dedup, t.window.len(), int(t.settings.DedupCapacity), t.name)
		return true
	})
	return next
}

func (s *view) NoteSessionLimits(all *limit.Uses, highest map[limit.Kind]api.SessionID, first uint64, count int) (next uint64) {
	s.sessions.Ascend(first, func(serial uint64, x *session) bool {
		if count <= 0 {
			next = serial
			return false
		}
		count -= 1 + len(x.consumers)
		note := func(k limit.Kind, used, most int) {
			if x.attached && limit.Note(all, k, used, most, x.user()) { // without a client, nobody is refused
				highest[k] = x.id
			}
		}
		note(limit.SessionConsumers, len(x.consumers), s.version.MaxConsumers())
		note(limit.ExclusiveQueues, s.ownedQueues.count(serial), api.MaxOwnedQueues)
		note(limit.Requests, s.requests.count[serial], api.MaxRequests)
		if len(x.consumers) > 1 { // a single consumer may mean to have it all
			note(limit.SessionPrefetch, int(s.totalCredit(x)), api.MaxSessionCredit)
		}
		return true
	})
	return next
}

// reachedLimits adds the limits of this file at which the queue refuses messages, consumers or takes now.
func (e *explainer) reachedLimits() {
	add := func(k limit.Kind, used, most int, topic string) {
		e.add(most > 0 && used >= most, ExplainedCause{Kind: api.ExplainLimit, Reached: k, Count: uint64(used), Of: uint64(most), Name: topic})
	}
	e.s.queueUses(e.q, func(k limit.Kind, used, most int) { add(k, used, most, "") })
	if sub := e.q.subscription; sub != nil {
		t, _ := e.s.topics.Get(sub.topic)
		add(limit.Dedup, t.window.len(), int(t.settings.DedupCapacity), t.name)
	}
	add(limit.Takes, e.s.takes, e.s.takesLimit(e.q), "")
}
