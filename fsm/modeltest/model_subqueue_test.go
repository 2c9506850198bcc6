package modeltest

import (
	"slices"

	"github.com/ferrymq/ferrymq/transport/api"
)

// subqueue has the messages of a queue that are delivered in one order: those of a priority
// (and tenant), or of a message group. It exists while it has messages or is parked.
type subqueue struct {
	number   int // lowest unused number; 0: default subqueue, for messages without attributes of order
	tenant   string
	priority uint8
	group    string
	plain    bool // the default subqueue

	parked        bool // a group whose first message failed: not delivered until it is resumed
	deadLettering bool // a group whose first message failed: the others follow it to the dead-letter queue
	given         uint32
	last          *consumer
}

// subqueueKey returns the group, tenant and priority of a message's subqueue.
func (q *queue) subqueueKey(d Draft) subqueue {
	want := subqueue{priority: api.DefaultPriority, plain: true}
	if q.dlq == nil {
		return want
	}
	if q.settings.Fair {
		want.tenant = d.Tenant
	}
	want.priority, want.group = q.priorityOf(d), d.Group
	want.plain = want.group == "" && want.tenant == "" && want.priority == q.priorityOf(Draft{})
	return want
}

// subqueueOf returns the subqueue of a message. It creates a missing one.
func (q *queue) subqueueOf(d Draft) *subqueue {
	want := q.subqueueKey(d)
	if known := q.tenantsOf(q.subqueues); *q.version >= 8 && !known[want.tenant] && len(known) >= q.tenantsMax {
		d.Tenant = ""
		want = q.subqueueKey(d)
	}
	if q.attemptSubqueues != nil {
		q.newTenants = append(q.newTenants, want.tenant)
	}
	if i := slices.IndexFunc(q.subqueues, want.sameKey); i >= 0 {
		return q.subqueues[i]
	}
	if !want.plain {
		want.number = q.freeNumber()
	}
	q.subqueues = append(q.subqueues, &want)
	if q.attemptSubqueues != nil && !slices.ContainsFunc(q.attemptSubqueues, want.sameKey) {
		q.attemptSubqueues = append(q.attemptSubqueues, &want)
	}
	return &want
}

// subqueueCause returns the limit that a queue would exceed with the subqueue of a message:
// that of message groups, or that of tenants.
func (m *Model) subqueueCause(q *queue, d Draft) api.Cause {
	want := q.subqueueKey(d)
	count, has := 0, false
	for _, l := range q.countedSubqueues() {
		has = has || l.sameKey(&want)
		if m.countsAsGroup(l) {
			count++
		}
	}
	known := q.tenants()
	switch {
	case q.dlq == nil, want.isDefault():
		return api.CauseNone
	case !has && m.countsAsGroup(&want) && count >= m.bounds.Groups:
		return api.CauseGroups
	case m.version < 8 && want.tenant != "" && !known[want.tenant] && len(known) >= m.bounds.Tenants:
		return api.CauseTenants
	}
	return api.CauseNone
}

func (m *Model) countsAsGroup(l *subqueue) bool {
	return l.group != "" || (m.version < 8 && !l.isDefault())
}

// countedSubqueues returns the subqueues that count for the limits. In an operation that is
// all or nothing, those that its evictions emptied count, too.
func (q *queue) countedSubqueues() []*subqueue {
	if q.attemptSubqueues != nil {
		return q.attemptSubqueues
	}
	return q.subqueues
}

// startSubqueueCount makes all current subqueues count until the end of an operation that
// is all or nothing.
func (m *Model) startSubqueueCount() {
	for _, q := range m.queues {
		q.attemptSubqueues, q.newTenants = append([]*subqueue{}, q.subqueues...), nil
	}
}

func (l *subqueue) isDefault() bool { return l.plain }

// tenants returns the tenants of a fair queue that have messages or a weight.
func (q *queue) tenants() map[string]bool {
	return q.tenantsOf(q.countedSubqueues(), q.newTenants...)
}

// tenantsOf returns the tenants of some subqueues, those with a weight, and more.
func (q *queue) tenantsOf(subqueues []*subqueue, more ...string) map[string]bool {
	known := map[string]bool{}
	for _, l := range subqueues {
		known[l.tenant] = true
	}
	for name, weight := range q.weights {
		if weight > 1 {
			known[name] = true
		}
	}
	for _, name := range more {
		known[name] = true
	}
	delete(known, "")
	return known
}

// sameKey reports whether x is the same subqueue. The key of a message group is only its
// name.
func (l *subqueue) sameKey(x *subqueue) bool {
	return l.group == x.group && (l.group != "" || (l.priority == x.priority && l.tenant == x.tenant))
}

func (q *queue) freeNumber() int {
	for n := 1; ; n++ {
		if !slices.ContainsFunc(q.subqueues, func(l *subqueue) bool { return l.number == n }) {
			return n
		}
	}
}

// messagesOf returns the messages of a subqueue in order of their sequence numbers.
func (q *queue) messagesOf(l *subqueue) (all []*message) {
	for _, msg := range q.messages {
		if msg.subqueue == l {
			all = append(all, msg)
		}
	}
	return all
}

// exists reports whether a subqueue has to be kept.
func (q *queue) exists(l *subqueue) bool { return l.parked || len(q.messagesOf(l)) > 0 }

// subqueueCount returns the number of subqueues without the default one.
func (q *queue) subqueueCount() (n int) {
	for _, l := range q.subqueues {
		if !l.isDefault() && q.exists(l) {
			n++
		}
	}
	return n
}

// queuesWithSubqueues returns the queues that have other subqueues than the default one.
func (m *Model) queuesWithSubqueues() (all []*queue) {
	for _, q := range m.queueList() {
		if q.dlq != nil && q.subqueueCount() > 0 {
			all = append(all, q)
		}
	}
	return all
}

// prune removes the subqueues that have ended. A parked group without messages stops moving
// to the dead-letter queue, as all of it has moved.
func (q *queue) prune() {
	q.subqueues = slices.DeleteFunc(q.subqueues, func(l *subqueue) bool { return !q.exists(l) })
	for _, l := range q.subqueues {
		l.deadLettering = l.deadLettering && len(q.messagesOf(l)) > 0
	}
}

// pruneParked removes all subqueues without messages, including parked ones.
func (q *queue) pruneParked() {
	for _, l := range q.subqueues {
		l.parked = l.parked && len(q.messagesOf(l)) > 0
	}
	q.prune()
}

// front returns the first message of a subqueue that can be delivered, or nil.
func (q *queue) front(l *subqueue) *message {
	if l.group != "" && (l.parked || l.deadLettering || q.blocked(l)) {
		return nil
	}
	for _, msg := range q.messagesOf(l) {
		if msg.status == ready && !msg.waitsForConsumer() {
			return msg
		}
	}
	return nil
}

// groups returns the number of message groups, and how many of them are parked.
func (q *queue) groups() (all, held uint64) {
	for _, l := range q.subqueues {
		if l.group != "" {
			all++
			if l.parked {
				held++
			}
		}
	}
	return all, held
}
