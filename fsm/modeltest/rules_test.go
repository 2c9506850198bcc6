package modeltest

import (
	"cmp"
	"fmt"
	"slices"

	"pgregory.net/rapid"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/api"
)

// The model of the rules of queues, and their generator: owners, auto-delete, expiry, limits of ready
// messages and priorities.

// lifetime is what a queue knows about its end.
type lifetime struct {
	owner    *session
	consumed bool  // it is auto-delete, and has had a consumer
	dormant  bool  // it has lost its last consumer, and stays for its delayed messages
	amended  bool  // by an operator, while it was dormant
	overdue  bool  // it waits for its dead letters
	endsAt   int64 // lease clock; 0: no timer
}

func (q *queue) renew() { q.lifetime.overdue, q.lifetime.endsAt = false, 0 }

func (q *queue) hasDelayed() bool {
	return slices.ContainsFunc(q.messages, func(msg *message) bool { return msg.status == scheduled && !msg.successor })
}

// awake returns the queue of a name, or nil if it is missing or dormant.
func (m *Model) awake(name string) *queue {
	q := m.queues[name]
	return onlyIf(q != nil && !q.lifetime.dormant, q)
}

func (q *queue) noteConsumer() {
	q.lifetime.consumed = q.options.rules.AutoDelete
	q.renew()
}

// rulesAfter returns the rules after a change.
func rulesAfter(r api.QueueRules, c api.OptionsChange) api.QueueRules {
	kept := func(rule api.RuleSet) bool { return c.RemoveRules&rule == 0 }
	set, next := c.Set.Rules, api.QueueRules{Owned: r.Owned || c.Set.Rules.Owned}
	next.AutoDelete = set.AutoDelete || (r.AutoDelete && kept(api.RuleAutoDelete))
	next.RefuseWhenFull = set.RefuseWhenFull || (r.RefuseWhenFull && kept(api.RuleRefuseWhenFull))
	next.DropDeadLetters = set.DropDeadLetters || (r.DropDeadLetters && kept(api.RuleDropDeadLetters))
	next.WaitForRetry = set.WaitForRetry || (r.WaitForRetry && kept(api.RuleWaitForRetry))
	next.KeepRejected = set.KeepRejected || (r.KeepRejected && kept(api.RuleKeepRejected))
	next.UniqueReplace = set.UniqueReplace || (r.UniqueReplace && kept(api.RuleUnique) && kept(api.RuleUniqueReplace))
	next.Unique = set.Unique || set.UniqueReplace || (r.Unique && kept(api.RuleUnique))
	next.DeadLetterTTLMs = cmp.Or(set.DeadLetterTTLMs, onlyIf(kept(api.RuleDeadLetterTTL), r.DeadLetterTTLMs))
	next.MinAgeMs = cmp.Or(set.MinAgeMs, onlyIf(kept(api.RuleMinAge), r.MinAgeMs))
	next.DispatchQuota = cmp.Or(set.DispatchQuota, onlyIf(kept(api.RuleDispatchQuota), r.DispatchQuota))
	next.ExpiresAfterMs = cmp.Or(set.ExpiresAfterMs, onlyIf(kept(api.RuleExpiresAfter), r.ExpiresAfterMs))
	next.MaxReady = cmp.Or(set.MaxReady, onlyIf(kept(api.RuleMaxReady), r.MaxReady))
	next.MaxReadyBytes = cmp.Or(set.MaxReadyBytes, onlyIf(kept(api.RuleMaxReadyBytes), r.MaxReadyBytes))
	next.MaxPriority = cmp.Or(set.MaxPriority, onlyIf(kept(api.RuleMaxPriority), r.MaxPriority))
	next.DeadLetterRoute = cmp.Or(set.DeadLetterRoute, onlyIf(kept(api.RuleDeadLetterRoute) && c.Set.DeadLetterTarget == "", r.DeadLetterRoute))
	return next
}

func onlyIf[T any](condition bool, v T) (result T) {
	if condition {
		return v
	}
	return result
}

// refusesRules returns why a queue cannot get other rules, or CodeOK.
func (q *queue) refusesRules(next api.QueueRules) api.Code {
	switch was := q.options.rules; {
	case q.subscription != nil && !next.FitSubscription(), next.Owned != was.Owned:
		return api.CodeInvalid
	case next.Unique && !was.Unique && len(q.messages) > 0:
		return api.CodeConflict
	case next.MaxPriority != was.MaxPriority && (len(q.messages) > 0 || q.hasParkedGroups()):
		return api.CodeConflict
	}
	return api.CodeOK
}

func (q *queue) setOptions(o options) {
	if was := q.options.rules; o.rules.AutoDelete != was.AutoDelete || o.rules.ExpiresAfterMs != was.ExpiresAfterMs {
		q.lifetime.consumed = q.lifetime.consumed && o.rules.AutoDelete
		q.lifetime.dormant = q.lifetime.dormant && o.rules.AutoDelete
		q.renew()
	}
	if o.rules.DispatchQuota != q.options.rules.DispatchQuota {
		q.setQuota(o.rules.DispatchQuota)
	}
	q.options = o
}

// locked reports whether another session owns a queue.
func (m *Model) locked(q *queue, id api.SessionID) bool {
	return q != nil && q.lifetime.owner != nil && q.lifetime.owner != m.sessions[id]
}

func (q *queue) lock() Outcome {
	if q.lifetime.owner.attached() {
		return Outcome{Code: api.CodeInUse, Cause: api.CauseLocked}
	}
	return Outcome{Code: api.CodeInUse, Cause: api.CauseOwnerDetached}
}

func (m *Model) touch(x *command.QueueTouch) Outcome {
	q := m.queues[x.Queue]
	switch {
	case q == nil:
		return answer(api.CodeNotFound)
	case m.locked(q, x.Session):
		return q.lock()
	}
	q.renew()
	return Outcome{Code: api.CodeOK, Value: q.id}
}

// running returns the number of consumers that are not cancelled.
func (q *queue) running() (n uint64) {
	for _, c := range q.consumers {
		if !c.closing {
			n++
		}
	}
	return n
}

func (m *Model) deleteByReady(q *queue, x *command.QueueDelete) Outcome {
	n := q.count(ready)
	switch {
	case x.IfEmpty && n > 0:
		return Outcome{Code: api.CodeInUse, Value: n}
	case x.IfUnused && q.running() > 0:
		return Outcome{Code: api.CodeInUse, Value: q.running()}
	}
	m.removePair(q, "")
	return Outcome{Code: api.CodeOK, Value: n}
}

func (m *Model) removePair(q *queue, reason string) {
	m.moveDeadOf(q)
	m.removeQueue(q, reason)
	m.removeQueue(q.dlq, reason)
}

func (m *Model) removeOwned(s *session) {
	for _, q := range m.queueList() {
		if q.lifetime.owner == s {
			m.removePair(q, "with its session")
		}
	}
}

func (o options) forwards() bool { return o.target != "" || o.rules.DeadLetterRoute.Set }

func (q *queue) dropsDead(reason string) bool {
	dropped := []string{api.DeathOverflow}
	if !q.options.rules.KeepRejected {
		dropped = append(dropped, api.DeathRejected, api.DeathExpired)
	}
	return q.options.rules.DropDeadLetters && !q.options.forwards() && slices.Contains(dropped, reason)
}

// endUnused deletes a queue, unless it has dead letters to forward or is about to have some.
func (m *Model) endUnused(q *queue) {
	_, steady := q.nextOn(false)
	_, wall := q.nextOn(true)
	due := (steady != 0 && steady <= m.clock.SteadyMillis) || (wall != 0 && wall <= m.clock.WallMillis)
	if q.options.forwards() && (due || q.overfull() || len(q.dlq.messages) > 0 || q.count(parked) > 0) {
		q.lifetime.overdue, q.lifetime.endsAt = true, 0
		return
	}
	if r := q.options.rules; m.version >= 11 && q.lifetime.consumed && !r.Owned && q.hasDelayed() {
		m.disconnect(q)
		q.lifetime = lifetime{dormant: true, endsAt: onlyIf(r.ExpiresAfterMs > 0, m.clock.LeaseMillis+int64(r.ExpiresAfterMs))}
		return
	}
	m.removePair(q, "because it was unused")
}

// isLimited reports whether a message counts for the limits of ready messages.
func (msg *message) isLimited() bool {
	return msg.status == ready && !msg.aside && msg.reservedFor == nil
}

func (q *queue) readyUse() (a amount) {
	for _, msg := range q.messages {
		if msg.isLimited() {
			a = amount{a.messages + 1, a.bytes + q.limitedBytes(msg.draft)}
		}
	}
	return a
}

func (q *queue) readyBytes() (n uint64) {
	for _, msg := range q.messages {
		n += onlyIf(msg.isLimited(), msg.size())
	}
	return n
}

const bodyLimit = `{"x-max-length-bytes":50}`

// limitedBytes returns the bytes of a message that count against MaxReadyBytes.
func (q *queue) limitedBytes(d Draft) uint64 {
	return d.Size - onlyIf(*q.version >= 11 && q.options.labels[vhost.DeclarationLabel] == bodyLimit, d.headers)
}

// remembered returns a message as a queue stores it.
func (m *Model) remembered(d Draft) Draft {
	d.headers = onlyIf(m.version >= 11, d.headers)
	return d
}

// beyondAwaited returns the part of the ready messages for which the awaited consumers had no credit.
func (q *queue) beyondAwaited(a amount) amount {
	for _, c := range q.consumers {
		if c.awaited() {
			a = amount{a.messages - min(a.messages, c.awaitedCredit.messages), a.bytes - min(a.bytes, c.awaitedCredit.bytes)}
		}
	}
	return a
}

func (q *queue) readyLimitAt(a amount) api.Cause {
	switch r := q.options.rules; {
	case r.MaxReady.Set && a.messages > r.MaxReady.Max:
		return api.CauseMessages
	case r.MaxReadyBytes.Set && a.bytes > r.MaxReadyBytes.Max:
		return api.CauseBytes
	}
	return api.CauseNone
}

func (q *queue) overfull() bool {
	return !q.options.rules.RefuseWhenFull && !slices.ContainsFunc(q.consumers, (*consumer).awaited) && !q.awaitsCredit() &&
		q.readyLimitAt(q.readyUse()) != api.CauseNone
}

// refusesReady returns the limit of ready messages at which a queue refuses a message. In an operation
// that is all or nothing, each of its messages counts as ready, and no other one leaves.
func (m *Model) refusesReady(q *queue, size uint64) api.Cause {
	if !q.options.rules.RefuseWhenFull {
		return api.CauseNone
	}
	use := m.readyUse(q)
	return q.readyLimitAt(amount{use.messages + 1, use.bytes + size})
}

// readyUse returns the messages that count as ready for a queue that refuses at its limits.
func (m *Model) readyUse(q *queue) amount {
	if !m.attempting {
		return q.beyondAwaited(q.readyUse())
	}
	return amount{q.readyBefore.messages + q.stored.messages + q.readied.messages, q.readyBefore.bytes + q.storedLimited + q.readied.bytes}
}

// trim delivers and drops the messages above the limits of a queue, as many as the entry may.
func (m *Model) trim(q *queue, deliver func(*queue)) {
	if q.overfull() {
		deliver(q)
	}
	m.reviewCreditWait(q)
	if limit := q.options.rules.MaxReady; m.limitsTrims(q) && limit.Set && int(q.readyUse().messages)-q.arrived > 2*int(limit.Max)+1 {
		q.arrived = 0
	}
	before, step := m.work.trimmed, m.bounds.Evictions
	if m.version.TrimsInSmallSteps() && !q.dropsDead(api.DeathOverflow) {
		step = min(step, 2048)
	}
	for ; q.overfull() && m.work.trimmed < step+m.arrived; m.work.trimmed++ {
		if q.arrived == 0 && m.limitsTrims(q) {
			break
		}
		q.arrived = max(0, q.arrived-1)
		q.overflowed++
		m.deadLetter(q, q.messages[slices.IndexFunc(q.messages, (*message).isLimited)], api.DeathOverflow, "")
		if m.commandsDone { // the order is not the machine's choice
			m.moveInOrder(q, nil)
			delete(m.deadByTime, q)
		}
	}
	if m.work.trimmed != before {
		deliver(q)
		deliver(q.dlq)
	}
	m.trimRefused(q, deliver)
}

// enforceRules does what follows the deliveries of an entry. of has the machine's remaining deliveries by queue.
func (m *Model) enforceRules(of map[uint64][]fsm.Effect) (err error) {
	deliver := func(q *queue) {
		var fault error
		if of[q.id], fault = m.checkQueueDeliveries(q, of[q.id]); fault != nil && err == nil {
			err = fmt.Errorf("%s, after it has dropped messages: %w", q.name, fault)
		}
	}
	for _, q := range m.queueList() {
		m.trim(q, deliver)
		switch l, after := &q.lifetime, int64(q.options.rules.ExpiresAfterMs); {
		case q.running() > 0:
			q.noteConsumer()
		case l.consumed || l.overdue || (l.dormant && !q.hasDelayed() && (!l.amended || len(q.messages) == 0)):
			m.endUnused(q)
		case after > 0 && l.endsAt == 0:
			l.endsAt = m.clock.LeaseMillis + after
		}
	}
	return err
}

// priorityOf returns the priority of a message in a queue.
func (q *queue) priorityOf(d Draft) uint8 {
	switch highest := q.options.rules.MaxPriority; {
	case !highest.Set:
		return d.priority()
	case d.Priority == nil:
		return 0
	default:
		return min(max(*d.Priority, d.High), q.highestPriority())
	}
}

func (g *generator) rules(t *rapid.T) (r api.QueueRules) {
	r.Owned, r.AutoDelete = percent(t, "owned") < 15, percent(t, "auto-delete") < 25
	r.RefuseWhenFull, r.DropDeadLetters = percent(t, "refuse") < 35, percent(t, "drop dead letters") < 40
	r.ExpiresAfterMs = uint64(choose(t, "expires", 0, 0, 0, 3000, 20_000))
	r.MaxReady = choose(t, "max ready", api.Limit{}, api.Limit{}, api.LimitOf(0), api.LimitOf(1), api.LimitOf(3))
	r.MaxReadyBytes = choose(t, "max ready bytes", api.Limit{}, api.Limit{}, api.Limit{}, api.LimitOf(50))
	r.MaxPriority = choose(t, "max priority", api.Limit{}, api.Limit{}, api.LimitOf(0), api.LimitOf(5))
	r.DeadLetterTTLMs = uint64(choose(t, "letters expire", 0, 1, 1500, 20_000))
	if g.m.version >= 4 {
		r.MinAgeMs = uint64(choose(t, "minimum age", 0, 0, 2500, 30_000))
	}
	r.WaitForRetry = g.m.version >= 6 && percent(t, "wait for retry") < 50
	r.KeepRejected = g.m.version >= 7 && percent(t, "keep rejected") < 40
	if g.m.version >= 8 && percent(t, "has quota") < 15 {
		r.DispatchQuota = choose(t, "quota", api.Rate{Count: 12, Seconds: 60}, api.Rate{Count: 1300, Seconds: 60}, api.Rate{Count: 7000, Seconds: 3600})
	}
	r.Unique, r.UniqueReplace = g.jobRules(t)
	if percent(t, "route") < 20 {
		r.DeadLetterRoute = api.DeadLetterRoute{Set: true, Exchange: choose(t, "exchange", "", "x")}
	}
	return r
}

// touch pauses a queue before version 3.
func (g *generator) touch(t *rapid.T) Command {
	if g.m.version < 3 {
		return g.pause(t)
	}
	return Command{Command: &command.QueueTouch{OpHeader: g.header(t), Queue: g.queue(t)}}
}
