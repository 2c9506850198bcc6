package modeltest

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

// A take is a consumer in queue.takes. It has the session of its command while that runs, and
// afterwards an empty one. The model has no users, so every session may settle its leases.

func (c *consumer) isTake() bool { return c.taker.User != "" }

// take carries out a take. If it is repeated, it sends the leases again that still exist.
func (m *Model) take(x *command.Take, run runner) Outcome {
	if s := m.sessions[x.Session]; s != nil && !s.attached() && !m.fences(s, x.Epoch, x.Connection) &&
		x.Number > max(s.lastNumber, s.answered, x.AnsweredThrough) {
		s.forgetResults(x.AnsweredThrough)
		return busy(api.CauseWindow)
	}
	o, _ := run(&x.OpHeader, 1, func() Outcome { return m.startTake(x) })
	if o.Code != api.CodeOK {
		return o
	}
	c, repeated := m.takeWith(o.Value), o.First != nil
	o.First, o.Value = nil, uint64(api.TookNothing)
	if c == nil {
		return o
	}
	if repeated && !affords(&m.work.leased, len(c.leased), m.bounds.Held) {
		return busy(api.CauseWindow)
	}
	receiver := &consumer{session: m.sessions[x.Session], number: x.Consumer, queue: c.queue}
	if repeated {
		m.sendLeased(c, x)
	}
	m.consumerClosed(receiver, api.CodeOK)
	o.Value = uint64(api.TookAll)
	q := c.queue
	q.fillBucket(m.clock.LeaseMillis)
	if q.nextMessage() != nil && !q.settings.Exclusive && !q.paused && q.breaker.allows() && q.hasToken() && !q.awaitsPace(q.nextMessage()) {
		o.Value = uint64(api.TookPart)
	}
	o.Value += 4 * q.count(ready)
	return o
}

// takesLimit returns how many takes the shard may have for a queue, with its part of the reserve.
func (m *Model) takesLimit(q *queue) int {
	if reserve := max(1, m.bounds.Takes/4); m.version >= 8 && 4*len(q.takes) < reserve {
		return m.bounds.Takes + reserve - 4*len(q.takes)
	}
	return m.bounds.Takes
}

// startTake makes the take and delivers from its queue. The value of the outcome is its serial.
func (m *Model) startTake(x *command.Take) Outcome {
	q := m.awake(x.Queue)
	switch {
	case m.version < 3:
		return answer(api.CodeUnsupported)
	case x.MaxMessages > api.MaxItems, x.MaxBytes > api.MaxTakeBytes, x.LeaseMillis > api.MaxLeaseMillis, len(x.AttemptID) > 128:
		return answer(api.CodeInvalid)
	case q == nil:
		return answer(api.CodeNotFound)
	case len(m.takeList()) >= m.takesLimit(q) && m.takeToRepeat(q, x) == nil:
		return busy(api.CauseSessions)
	case !affords(&m.work.leased, 1, m.bounds.Held):
		return busy(api.CauseEntry)
	case m.locked(q, x.Session):
		return q.lock()
	}
	q.renew()
	if c := m.takeToRepeat(q, x); c != nil {
		return m.repeatTake(c, x)
	}
	s := m.sessions[x.Session]
	c := &consumer{
		session: s, number: x.Consumer, serial: m.nextSerial(), queue: q, taker: api.Taker{User: cmp.Or(s.principal, "anonymous"), Door: x.Door},
		options: command.Consume{CreditMessages: cmp.Or(x.MaxMessages, 1), CreditBytes: cmp.Or(x.MaxBytes, api.MaxTakeBytes),
			Concurrency: api.MaxItems, LeaseMillis: x.LeaseMillis},
	}
	if m.version >= 10 {
		c.attemptID, c.takenAt = x.AttemptID, m.clock.LeaseMillis
	}
	if s.process.Boot != 0 {
		s.tiedTakes = append(s.tiedTakes, c)
	}
	if x.QueueLease {
		c.options.LeaseMillis = q.settings.LeaseMs
	}
	m.retryNow(q)
	m.runQueueTimers(q, false, m.clock.SteadyMillis)
	m.runQueueTimers(q, true, m.clock.WallMillis)
	m.trim(q, m.deliverInCommand)
	q.takes = append(q.takes, c)
	m.updateAvailable(c)
	m.deliverInCommand(q)
	m.work.leased += len(c.leased)
	c.session, c.number, c.closing = &session{}, 0, true
	m.updateAvailable(c)
	m.removeIfDone(c)
	return Outcome{Code: api.CodeOK, Value: c.serial}
}

// takeToRepeat returns the unchanged take of the last 5 minutes with the user and attempt ID of x, or nil.
func (m *Model) takeToRepeat(q *queue, x *command.Take) *consumer {
	user := cmp.Or(m.sessions[x.Session].principal, "anonymous")
	for _, c := range q.takes {
		if x.AttemptID != "" && c.attemptID == x.AttemptID && c.taker.User == user && m.clock.LeaseMillis < c.takenAt+300_000 {
			return c
		}
	}
	return nil
}

// repeatTake lets the leases of a take begin again, and sends them to the session of x.
func (m *Model) repeatTake(c *consumer, x *command.Take) Outcome {
	millis := int64(x.LeaseMillis)
	if x.QueueLease {
		millis = int64(c.queue.settings.LeaseMs)
	}
	c.repeated, c.timerAt = true, max(1, m.clock.LeaseMillis+millis)
	for _, msg := range c.leased {
		msg.leaseMillis, msg.deadline = millis, c.timerAt
	}
	m.sendLeased(c, x)
	m.work.leased += len(c.leased)
	return Outcome{Code: api.CodeOK, Value: c.serial}
}

// sendLeased sends the leases of a take to the session of x, as far as they fit into its bytes.
func (m *Model) sendLeased(c *consumer, x *command.Take) {
	receiver, bytes := &consumer{session: m.sessions[x.Session], number: x.Consumer, queue: c.queue}, uint64(0)
	for i, msg := range c.leased {
		bytes += msg.size()
		if i > 0 && bytes > uint64(cmp.Or(x.MaxBytes, api.MaxTakeBytes)) {
			return
		}
		e := receiver.delivery(msg)
		e.LeaseMillis = uint32(max(0, msg.deadline-m.clock.LeaseMillis))
		m.effects = append(m.effects, e)
	}
}

// deliverInCommand delivers what can be delivered from a queue, to all its consumers, and compares
// it with the next effects of the machine.
func (m *Model) deliverInCommand(q *queue) {
	got := slices.DeleteFunc(slices.Clone(m.machineEffects), func(e fsm.Effect) bool { return e.Kind == fsm.EffectAnswer })
	got = got[min(len(got), len(m.effects)):]
	rest, err := m.checkQueueDeliveries(q, got)
	if err != nil {
		m.takeFault = cmp.Or(m.takeFault, fmt.Errorf("take from %s: %w", q.name, err))
		return
	}
	for _, e := range got[:len(got)-len(rest)] {
		if e.Token != 0 && e.Token <= m.token {
			m.takeFault = cmp.Or(m.takeFault, fmt.Errorf("take from %s: token %d after %d", q.name, e.Token, m.token))
		}
		m.token, m.effects = max(m.token, e.Token), append(m.effects, e)
	}
}

// takeList returns the takes of all queues, the oldest first.
func (m *Model) takeList() (all []*consumer) {
	for _, q := range m.queues {
		all = append(all, q.takes...)
	}
	slices.SortFunc(all, func(a, b *consumer) int { return cmp.Compare(a.serial, b.serial) })
	return all
}

func (m *Model) takeWith(serial uint64) *consumer {
	for _, c := range m.takeList() {
		if c.serial == serial {
			return c
		}
	}
	return nil
}

// lateAcked returns the message that an ack removes although its taken lease has run out, or nil.
func (m *Model) lateAcked(it api.SettleItem) (*queue, *message) {
	q := m.queuesByID[it.Incarnation]
	if q == nil || it.Action != api.ActionAck {
		return nil, nil
	}
	msg := q.find(it.Place)
	if msg == nil || !msg.takeRanOut || msg.lastToken != it.Token || msg.subqueue.group != "" || msg.status == leased || msg.status == parked {
		return nil, nil
	}
	return q, msg
}

func (m *Model) ackLate(q *queue, msg *message) {
	m.closeBreakers(q, nil, msg)
	m.noteAck(q)
	m.takeAway(q, msg)
	m.answerRequest(msg, api.CodeOK)
}

// preferTakenGroup returns the next message of the group that a take has begun, unless it is the turn of
// another tenant or priority.
func (m *Model) preferTakenGroup(q *queue, next *message) *message {
	l := q.taking
	if next == nil || l == nil || l.group == "" || l.priority != next.subqueue.priority || l.tenant != next.subqueue.tenant {
		return next
	}
	if msg := q.servable(l); msg != nil && !m.hasExpired(msg) {
		return msg
	}
	return next
}
