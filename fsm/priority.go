package fsm

import (
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
)

// This file decides which priority a message has in a queue. turns.go delivers by it.
//
// Released clients and nodes refuse a priority above 31, both in a record and in the rules of a queue. AMQP has
// priorities up to 255. So in both places 31 stands for "31 or more", and the full number is where every release
// has kept it: in the envelope of the message, and in the declaration of the queue.
//
// A publish has the envelope in its entry. For a move it may be on disk, so a node reads it beforehand, and puts
// the priority into Amend.Priorities, as it does with the IDs of unique jobs (uniquemoves.go).

// plainPriority returns the priority of messages without one. They need no subqueue.
func (q *queue) plainPriority() uint8 {
	if q.rules().MaxPriority.Set { // as in RabbitMQ's priority queues, they have the lowest
		return 0
	}
	return api.DefaultPriority
}

// highestPriority returns the priority as which all higher ones count in a queue.
func (q *queue) highestPriority() uint8 {
	switch highest := q.rules().MaxPriority; {
	case !highest.Set:
		return api.HighestPriority
	case highest.Max < api.HighestPriority:
		return uint8(highest.Max)
	}
	return max(api.HighestPriority, q.options.labels().maxPriority())
}

// hasHighPriorities reports whether a queue has priorities above 31.
func (s *view) hasHighPriorities(q *queue) bool {
	return s.version.HasHighPriorities() && q.highestPriority() > api.HighestPriority
}

// priorityOf returns the priority that a message has in a queue.
func (q *queue) priorityOf(info *record.Info) uint8 {
	switch {
	case !info.Present.Has(record.TagPriority):
		return q.plainPriority()
	case info.Priority <= api.HighestPriority && q.rules().MaxPriority.Allows(uint64(info.Priority)):
		return info.Priority // without a look at the declaration
	}
	return min(info.Priority, q.highestPriority())
}

// RecordsToRank returns the record of each item of an Amend, or nil if the Amend needs no priorities.
func (s *view) RecordsToRank(c *command.Amend) MovedRecords {
	queueID, _ := s.names.Get(c.Target())
	to, ok := s.queues.Get(queueID)
	if !ok || c.Action != api.AmendMove || len(c.Items) > api.MaxItems || !s.hasHighPriorities(to) {
		return nil
	}
	return s.movedRecords(c)
}

// Priorities reads the records and returns the value of Amend.Priorities. Like DedupIDs, it may wait for the disk.
func (records MovedRecords) Priorities() (priorities []byte) {
	for _, r := range records {
		data, _ := r.Load() // an unreadable message keeps the priority in its attributes
		priorities = append(priorities, record.FullPriority(data, api.HighestPriority))
	}
	return priorities
}

// rankMoved gives info the full priority of an item of an Amend, if the queue to which it moves needs that.
func (s *view) rankMoved(to *queue, c *command.Amend, item int, info *record.Info) api.Verdict {
	if !s.hasHighPriorities(to) {
		return api.Verdict{}
	}
	if len(c.Priorities) != len(c.Items) { // the queue or the leader has changed; a repetition gets them
		return api.Verdict{Code: api.CodeBusy, Cause: api.CauseLag, RetryAfterMs: api.RetryEntryMillis}
	}
	if info.Priority == api.HighestPriority {
		info.Priority = max(info.Priority, c.Priorities[item])
	}
	return api.Verdict{}
}

// liftPriorities runs once, when the machine version gets priorities above 31. Until then such messages have waited
// with 31. They get the highest priority of their queue, or later messages with the same priority would overtake them.
func (s *state) liftPriorities() {
	for _, q := range s.queues.Values() {
		if q.subqueues == nil || !s.hasHighPriorities(q) {
			continue
		}
		o, highest := s.queue(q.id).subqueues, q.highestPriority()
		for _, l := range o.all.Values() {
			if l.priority != api.HighestPriority {
				continue
			}
			l = o.at(l.number)
			t, was := o.tenant(l.tenant), l.spot
			o.list(&l.spot, t, l.number, l.priority, 0, false)
			delete(o.named, l.key())
			l.priority = highest
			o.named[l.key()] = l.number
			o.list(&l.spot, t, l.number, l.priority, was.front, was.listed)
		}
	}
}
