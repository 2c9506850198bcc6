package modeltest

import (
	"fmt"
	"slices"
	"sort"
	"strings"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/transport/api"
)

// largest has the sizes of the largest possible message: the first is larger than every
// queue of the model, the second is accepted by some small queues.
var largest = []uint32{api.MaxMessageBytes, 12}

// checkExplanations compares the causes that the state gives for missing deliveries with those of
// the model. There must be no others.
func checkExplanations(m *Model, s fsm.State) error {
	for i, q := range m.queueList() {
		largest := largest[i%len(largest)]
		x, ok := s.Explain(q.name, largest)
		if !ok {
			return fmt.Errorf("queue %s is not explained", q.name)
		}
		var got []fsm.ExplainedCause
		for _, y := range x.Reasons { // without those that the model does not look for
			if strings.HasPrefix(y.Kind, "target_") { // why dead letters are not forwarded, which is the leader's work
				continue
			}
			if y.Kind == api.ExplainAbandoned { // a hint that holds nothing back; a script tests it
				continue
			}
			if y.Kind == api.ExplainMissed || y.Kind == api.ExplainTopicRefuses {
				got = append(got, y)
			} else {
				got = append(got, fsm.ExplainedCause{Kind: y.Kind, Count: y.Count, Of: y.Of, Held: y.Held})
			}
		}
		want := append(m.causes(q, uint64(largest)), m.boundCauses(q)...)
		if !slices.Equal(got, want) {
			return fmt.Errorf("queue %s is explained by %+v, want %+v\n%s", q.name, got, want, q)
		}
		if q.count(ready) > 0 && !q.isForwarded() && !slices.ContainsFunc(want, func(y fsm.ExplainedCause) bool { return slices.Contains(readyCauses, y.Kind) }) {
			return fmt.Errorf("nothing holds back what is ready: %+v\n%s", want, q)
		}
	}
	return nil
}

// readyCauses are the causes that can hold back ready messages.
var readyCauses = []string{api.ExplainPaused, api.ExplainNoConsumer, api.ExplainConsumersDetached, api.ExplainNoCredit, api.ExplainAloneWaits, api.ExplainAwaitsRetry,
	api.ExplainAloneHeld, api.ExplainExclusiveWaits, api.ExplainGroupsBusy, api.ExplainGroupsBlocked, api.ExplainGroupsParked,
	api.ExplainBreakerOpen, api.ExplainBreakerProbing, api.ExplainBreakerNeedsAcks, api.ExplainConsumerBreaker, api.ExplainRate, api.ExplainPaced}

// causes returns the causes of a queue, in the order of the explanation.
func (m *Model) causes(q *queue, largest uint64) []fsm.ExplainedCause {
	all := m.reachedLimits(q)
	all.add(len(q.messages) == int(q.count(leased)), fsm.ExplainedCause{Kind: api.ExplainEmpty})
	all.add(q.paused, fsm.ExplainedCause{Kind: api.ExplainPaused})
	q.consumerCauses(&all)
	q.groupCauses(&all)
	if slices.Contains(q.takes, q.active) ||
		slices.ContainsFunc(all, func(y fsm.ExplainedCause) bool { return y.Kind == api.ExplainEmpty || y.Kind == api.ExplainGroupsBusy }) {
		all.some(api.ExplainTaken, uint64(len(q.takes)))
	}
	if b := q.breaker; b != nil {
		all.add(b.state == api.BreakerIsOpen, fsm.ExplainedCause{Kind: api.ExplainBreakerOpen})
		all.add(b.probing() && !b.allows(), fsm.ExplainedCause{Kind: api.ExplainBreakerProbing, Count: b.running})
	}
	vacant, _ := q.readyReservation()
	if q.idleConsumer() != nil {
		vacant = q.setAside()[0]
	}
	all.add(!q.hasToken() && (q.readyWithoutReservation() > 0 || vacant != nil), fsm.ExplainedCause{Kind: api.ExplainRate})
	all.add(q.pace.due != 0 && q.readyWithoutReservation() > 0, fsm.ExplainedCause{Kind: api.ExplainPaced, Of: max(uint64(q.pace.every), uint64(m.brake.EveryMillis))})
	q.orderCauses(&all)
	_, successors := q.countJobs()
	all.some(api.ExplainScheduled, q.count(scheduled)-successors)
	unreadable := uint64(0)
	for _, msg := range q.messages {
		if msg.status == retrying && msg.lastEnd == api.CauseUnreadable {
			unreadable++
		}
	}
	all.some(api.ExplainUnreadable, unreadable)
	all.some(api.ExplainRetrying, q.count(retrying)-unreadable)
	all.some(api.ExplainSuccessors, successors)
	all.some(api.ExplainParked, q.count(parked))
	if q.subscription != nil {
		m.topicRefuses(q, largest, &all)
	}
	use := q.beyondAwaited(q.readyUse())
	connected := slices.ContainsFunc(q.consumers, func(c *consumer) bool { return c.session.attached() && !c.closing })
	all.add(q.lifetime.owner != nil && !connected, fsm.ExplainedCause{Kind: api.ExplainOwned})
	held, most := uint64(len(q.messages)), q.settings
	all.add((most.MaxMessages > 0 && held >= most.MaxMessages) || (most.MaxBytes > 0 && q.bytes() >= most.MaxBytes), fsm.ExplainedCause{Kind: api.ExplainFull, Count: held})
	all.add(m.refusesPublish(q, 1) != api.CauseNone || q.readyLimitAt(amount{use.messages + 1, use.bytes + 1}) != api.CauseNone, fsm.ExplainedCause{Kind: api.ExplainReadyLimit, Count: q.readyUse().messages})
	all.add(q.lifetime.overdue || q.lifetime.dormant || q.lifetime.endsAt != 0, fsm.ExplainedCause{Kind: api.ExplainUnused})
	return all
}

// reachedLimits returns the limits at which a queue refuses, apart from those of its length.
func (m *Model) reachedLimits(q *queue) (all reasons) {
	add := func(used, most int) {
		all.add(most > 0 && used >= most, fsm.ExplainedCause{Kind: api.ExplainLimit, Count: uint64(used), Of: uint64(most)})
	}
	groups := 0
	for _, l := range q.countedSubqueues() {
		if m.countsAsGroup(l) {
			groups++
		}
	}
	add(len(q.window.entries), int(q.settings.DedupCapacity))
	add(groups, m.bounds.Groups)
	if m.version < 8 {
		add(len(q.tenants()), m.bounds.Tenants)
	}
	if sub := q.subscription; sub != nil {
		add(len(sub.topic.window.entries), int(sub.topic.settings.DedupCapacity))
	}
	add(len(m.takeList()), m.takesLimit(q))
	return all
}

// topicRefuses adds the causes of a subscription: that it missed messages, and that
// required subscriptions of its topic refuse some.
func (m *Model) topicRefuses(q *queue, largest uint64, all *reasons) {
	takes, full := m.takes(q, largest)
	all.add(q.missed > 0, fsm.ExplainedCause{Kind: api.ExplainMissed, Count: q.missed, Full: full, Takes: takes, Name: q.subscription.topic.name})
	y := fsm.ExplainedCause{Kind: api.ExplainTopicRefuses, Takes: int64(largest)}
	for _, other := range m.subscriptions(q.subscription.topic) {
		if !other.subscription.required {
			continue
		}
		if takes, full := m.takes(other, largest); full {
			y.Count++
			if takes < y.Takes {
				y.Takes, y.Name = takes, other.name
			}
		}
	}
	all.add(y.Count > 0, y)
}

// takes returns the size of the largest message that a queue accepts now, -1 for none, and
// whether it would accept a larger one if it was empty.
func (m *Model) takes(q *queue, largest uint64) (size int64, full bool) {
	had := q.hasShortfall
	defer func() { q.hasShortfall = had }()
	q.hasShortfall = false           // in the last entry
	fresh := Model{bounds: m.bounds} // without the evictions of that entry
	refuses := func(size int) bool {
		_, cause := fresh.victims(q, uint64(size), 0)
		return cause != api.CauseNone
	}
	size = int64(sort.Search(int(largest)+1, refuses)) - 1
	if limit := q.settings.MaxBytes; limit > 0 {
		largest = min(largest, limit)
	}
	return size, size < int64(largest)
}

type reasons []fsm.ExplainedCause

func (x *reasons) add(when bool, y fsm.ExplainedCause) {
	if when {
		*x = append(*x, y)
	}
}

func (x *reasons) some(kind string, n uint64) { x.add(n > 0, fsm.ExplainedCause{Kind: kind, Count: n}) }

// consumerCauses adds the causes why no consumer can get the next message.
func (q *queue) consumerCauses(all *reasons) {
	next := q.nextMessage()
	var members, live, standby, full, ofFull, alone, unacked, others, paused, failing, unsettled uint64
	for _, c := range q.consumers {
		switch {
		case c.closing:
			continue
		case !c.session.attached():
			members++
			continue
		}
		members++
		if !q.mayReceive(c) && q.active != nil {
			standby++
			continue
		}
		live++
		failing += onlyIf(c.breaker.tripped(), uint64(1))
		used := len(c.leased) + len(c.untaken)
		unsettled += uint64(used)
		switch {
		case c.isReserved():
			others++
		case c.hasSuspect():
			alone++
		case !c.breaker.allows():
			paused++
		case used >= int(c.options.CreditMessages),
			next != nil && !c.hasRoom(next.size()) && (!next.suspect || c.options.NoAck):
			full++
			ofFull += uint64(used)
		case c.options.NoAck && q.breaker.probing() && q.breaker.allows():
			unacked++
		}
	}
	all.add(members == 0 && !q.isForwarded(), fsm.ExplainedCause{Kind: api.ExplainNoConsumer})
	all.add(members > 0 && live+standby == 0, fsm.ExplainedCause{Kind: api.ExplainConsumersDetached, Count: members})
	all.add(paused > 0 && q.breaker.allows(), fsm.ExplainedCause{Kind: api.ExplainConsumerBreaker, Count: failing, Of: live})
	aside := uint64(len(q.setAside()))
	if q.readyWithoutReservation()+aside > 0 && full+alone+unacked+others+paused == live {
		all.add(full > 0, fsm.ExplainedCause{Kind: api.ExplainNoCredit, Count: full, Of: live, Held: ofFull})
		all.some(api.ExplainAloneHeld, alone)
		all.some(api.ExplainBreakerNeedsAcks, unacked)
		all.some(api.ExplainExclusiveWaits, standby)
	}
	waits := fsm.ExplainedCause{Kind: api.ExplainAloneWaits}
	for _, msg := range q.messages {
		if msg.reservedFor != nil && len(msg.reservedFor.leased) > 0 {
			waits.Count++
			waits.Held += uint64(len(msg.reservedFor.leased))
		}
	}
	if aside > 0 && unsettled > 0 && q.idleConsumer() == nil {
		waits.Count, waits.Held = aside, unsettled
	}
	all.add(waits.Count > 0, waits)
}

// isForwarded reports whether the leader moves the letters of a dead-letter queue on, so that it needs no consumer.
func (q *queue) isForwarded() bool { return q.source != nil && q.source.options.forwards() }

// readyWithoutReservation returns the number of ready messages that do not wait for a reserved consumer.
func (q *queue) readyWithoutReservation() (n uint64) {
	for _, msg := range q.messages {
		if msg.status == ready && !msg.waitsForConsumer() {
			n++
		}
	}
	return n
}

// groupCauses adds the causes why message groups with ready messages cannot be served.
func (q *queue) groupCauses(all *reasons) {
	var busy, blocked uint64
	for _, l := range q.subqueues {
		mine := q.messagesOf(l)
		switch {
		case l.group == "", l.parked, l.deadLettering,
			slices.ContainsFunc(mine, (*message).waitsForConsumer),
			!slices.ContainsFunc(mine, func(msg *message) bool { return msg.status == ready }):
		case q.blocked(l):
			blocked++
		case q.servable(l) == nil:
			busy++
		}
	}
	all.some(api.ExplainGroupsBusy, busy)
	all.some(api.ExplainGroupsBlocked, blocked)
	_, held := q.groups()
	all.some(api.ExplainGroupsParked, held)
}
