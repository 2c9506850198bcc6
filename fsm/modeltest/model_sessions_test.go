package modeltest

import (
	"slices"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

func (m *Model) open(x *command.Open) Outcome {
	idle := int64(x.IdleExpiryMillis)
	switch {
	case idle == 0:
		idle = api.DefaultIdleExpiryMillis
	case idle < api.MinIdleExpiryMillis || idle > api.MaxIdleExpiryMillis:
		return answer(api.CodeInvalid)
	}
	if s := m.sessions[x.Session]; s != nil {
		if s.secret != x.Secret || s.principal != x.Principal {
			return answer(api.CodeDenied)
		}
		return Outcome{Code: api.CodeOK, Value: s.lastNumber}
	}
	m.sessions[x.Session] = &session{
		id: x.Session, serial: m.nextSerial(), secret: x.Secret, principal: x.Principal, idle: idle, idleEnd: m.clock.LeaseMillis + idle,
		results: map[uint64]storedResult{}, consumers: map[uint32]*consumer{}, requests: map[uint64]*request{},
	}
	return answer(api.CodeOK)
}

// attach binds a session to a connection. It extends leases to at least half of their
// length, and delivers messages again that the client does not have.
func (m *Model) attach(x *command.Attach) Outcome {
	s := m.sessions[x.Session]
	switch {
	case s == nil:
		return answer(api.CodeSessionExpired)
	case s.secret != x.Secret:
		return answer(api.CodeDenied)
	case x.Epoch < s.epoch, x.Epoch == s.epoch && x.Again && s.isFenced(x.Connection):
		return Outcome{Code: api.CodeFenced, Value: s.epoch}
	case x.Epoch == 0 || x.Node == "" || len(x.Node) > api.MaxNodeBytes || !slices.IsSorted(x.Tokens):
		return answer(api.CodeInvalid)
	case !affords(&m.work.leased, s.attachWork(), m.bounds.Held):
		return busy(api.CauseEntry)
	}
	if s.attached() && (x.Epoch > s.epoch || s.isFenced(x.Connection)) {
		for _, c := range s.consumerList() {
			m.consumerClosed(c, api.CodeFenced)
		}
	}
	s.epoch, s.node, s.graceEnd, s.idleEnd = x.Epoch, x.Node, 0, 0
	if m.version >= 2 {
		s.connection = x.Connection
	}
	if m.version >= 4 && x.Boot != 0 {
		s.process = command.Process{Node: x.Node, Boot: x.Boot}
	}
	for _, c := range s.consumerList() {
		c.taken, c.untaken, c.timerAt, c.awaitedUntil = c.assigned, nil, 0, 0
		for _, msg := range c.leased {
			msg.deadline = max(msg.deadline, m.clock.LeaseMillis+msg.leaseMillis/2)
			c.setTimer(msg.deadline)
			if !slices.Contains(x.Tokens, msg.token) {
				m.effects = append(m.effects, c.delivery(msg))
			}
		}
		m.updateAvailable(c)
	}
	return Outcome{Code: api.CodeOK, Value: s.lastNumber}
}

func (m *Model) detach(x *command.Detach) Outcome {
	s := m.sessions[x.Session]
	switch {
	case s == nil:
		return answer(api.CodeSessionExpired)
	case m.fences(s, x.Epoch, x.Connection) || x.Node != s.node || !s.attached():
		return Outcome{Code: api.CodeFenced, Value: s.epoch}
	}
	grace := int64(api.GraceConnectionMillis)
	if x.Cause == command.DetachNodeLost {
		grace = api.GraceNodeMillis
	}
	m.detachSession(s, grace)
	return answer(api.CodeOK)
}

func (m *Model) detachSession(s *session, grace int64) {
	m.stopDeliveries(s)
	for _, c := range s.consumers {
		c.queue.pace.overlooked = c.queue.pace.due != 0 && !m.version.Brakes()
	}
	s.graceEnd = m.clock.LeaseMillis + grace
	s.idleEnd = m.clock.LeaseMillis + max(grace, s.idle)
	if m.version >= 7 && grace == api.GraceNodeMillis {
		for _, c := range s.consumers {
			c.awaitedUntil = m.clock.LeaseMillis + api.AwaitConsumerMillis
			free := max(0, int(c.options.CreditMessages)-len(c.leased)-len(c.untaken))
			bytes := uint64(c.options.CreditBytes)
			c.awaitedCredit = onlyIf(free > 0 && c.queue.mayReceive(c), amount{uint64(free), bytes - min(bytes, c.leasedBytes())})
		}
	}
}

func (c *consumer) awaited() bool { return c.awaitedUntil != 0 && !c.closing }

func (c *consumer) expected() bool { return c.awaited() || (c.session.attached() && !c.closing) }

// detachNode detaches the sessions that are attached through a node, or all sessions, and
// returns their number.
func (m *Model) detachNode(node string, all bool) Outcome {
	o := answer(api.CodeOK)
	for _, s := range m.sessionList() {
		if s.attached() && (all || s.node == node) {
			m.detachSession(s, api.GraceNodeMillis)
			o.Value++
		}
	}
	return o
}

// endProcess makes the deadlines of the detached sessions of a process due, and those of their takes.
func (m *Model) endProcess(p command.Process) Outcome {
	if m.version < 4 {
		return answer(api.CodeUnsupported)
	}
	o, now := answer(api.CodeOK), max(1, m.clock.LeaseMillis)
	for _, s := range m.sessionList() {
		if s.attached() || s.process != p {
			continue
		}
		o.Value++
		s.graceEnd, s.idleEnd = min(s.graceEnd, now), min(s.idleEnd, now)
		for _, c := range s.tiedTakes {
			c.timerAt = min(c.timerAt, now)
			for _, msg := range c.leased {
				msg.deadline = min(msg.deadline, now)
			}
		}
	}
	return o
}

// end ends a session. Its ID can be used again at once. Its messages return to their queues
// at the end of the entry, without a failure.
func (m *Model) end(x *command.End) Outcome {
	s := m.sessions[x.Session]
	switch {
	case s == nil:
		return answer(api.CodeSessionExpired)
	case m.fences(s, x.Epoch, x.Connection):
		return Outcome{Code: api.CodeFenced, Value: s.epoch}
	}
	m.stopDeliveries(s)
	s.requests = nil
	m.endedSessions = append(m.endedSessions, s)
	delete(m.sessions, s.id)
	return answer(api.CodeOK)
}

// stopDeliveries detaches the session from its node, so that its consumers get no more
// messages.
func (m *Model) stopDeliveries(s *session) {
	s.node = ""
	for _, c := range s.consumerList() {
		c.timerAt, c.awaitedUntil = 0, 0
		m.unreserve(c)
	}
}

// removeSession removes a session with its requests and subscriptions.
func (m *Model) removeSession(s *session) {
	if m.sessions[s.id] == s {
		delete(m.sessions, s.id)
	}
	s.requests = nil
	m.unsubscribe(s)
	m.removeOwned(s)
}

// endConsumer ends a consumer. Its messages return to the queue without a failure.
func (m *Model) endConsumer(c *consumer, why api.Cause) {
	started := map[*message]bool{}
	for _, msg := range c.leased {
		started[msg] = c.started(msg)
	}
	for _, msg := range slices.Clone(c.leased) {
		m.endLease(msg, ending{cause: why, responderLost: why == api.CauseSessionEnded || started[msg]})
	}
	m.removeConsumer(c)
}

// removeConsumer removes a consumer from its queue and session.
func (m *Model) removeConsumer(c *consumer) {
	if c.session.consumers[c.number] == c {
		delete(c.session.consumers, c.number)
	}
	c.queue.consumers = slices.DeleteFunc(c.queue.consumers, func(x *consumer) bool { return x == c })
	c.queue.removeAvailable(c)
	if c.queue.reservation.consumer == c {
		c.queue.reservation = reservation{}
	}
	for _, msg := range c.queue.messages {
		if msg.reservedFor == c {
			msg.reservedFor = nil
		}
	}
}

func (m *Model) consume(x *command.Consume) Outcome {
	asked := *x
	asked.OpHeader = command.OpHeader{}
	asked.CreditMessages = m.creditOf(asked.CreditMessages)
	fill(&asked.CreditBytes, api.DefaultCreditBytes)
	fill(&asked.Concurrency, api.DefaultConcurrency)
	switch {
	case asked.Sole && m.version < 3, asked.Priority != 0 && m.version < 11:
		return answer(api.CodeUnsupported)
	case !m.allowsCredit(asked.CreditMessages, asked.CreditBytes),
		asked.Concurrency > api.MaxConcurrency,
		asked.LeaseMillis != 0 && (asked.LeaseMillis < api.MinLeaseMillis || asked.LeaseMillis > api.MaxLeaseMillis):
		return answer(api.CodeInvalid)
	}
	s := m.sessions[x.Session]
	asked.Grows = asked.Grows && m.version >= 11
	if c := s.consumers[x.Consumer]; c != nil {
		if c.options.Priority == 0 { // a node may have left it out
			asked.Priority = 0
		}
		asked.Grows = c.options.Grows // a repeat need not agree
		if c.options != asked || c.closing {
			return answer(api.CodeConflict)
		}
		return Outcome{Code: api.CodeOK, Value: c.queue.id}
	}
	q := m.awake(x.Queue)
	if q == nil {
		return answer(api.CodeNotFound)
	}
	if m.locked(q, x.Session) {
		return q.lock()
	}
	if o, refused := q.refusesBeside(asked.Sole); refused {
		return o
	}
	if len(s.consumers) >= m.consumersMax() || m.creditBeside(s, nil)+int(asked.CreditMessages) > api.MaxSessionCredit {
		return busy(api.CauseSessions)
	}
	c := &consumer{session: s, number: x.Consumer, serial: m.nextSerial(), queue: q, options: asked}
	s.consumers[x.Consumer] = c
	q.consumers = append(q.consumers, c)
	q.noteConsumer()
	q.creditLapsed = q.creditLapsed && !asked.Grows
	m.updateAvailable(c)
	return Outcome{Code: api.CodeOK, Value: q.id}
}

func fill(v *uint32, value uint32) {
	if *v == 0 {
		*v = value
	}
}

// cancel ends a consumer at once, or after its last message is settled.
func (m *Model) cancel(x *command.Cancel) Outcome {
	c := m.sessions[x.Session].consumers[x.Consumer]
	if c == nil {
		return answer(api.CodeNotFound)
	}
	c.closing = true
	m.unreserve(c)
	if x.Return || len(c.leased) == 0 {
		m.endConsumer(c, api.CauseSettled)
	}
	return Outcome{Code: api.CodeOK, Value: c.queue.id}
}

// credit records how many of its assignments a consumer without acks has taken. The number
// never decreases.
func (m *Model) credit(x *command.Credit) Outcome {
	s := m.sessions[x.Session]
	if s == nil {
		return answer(api.CodeSessionExpired)
	}
	if m.fences(s, x.Epoch, x.Connection) {
		return Outcome{Code: api.CodeFenced, Value: s.epoch}
	}
	c := s.consumers[x.Consumer]
	switch {
	case c == nil:
		return answer(api.CodeNotFound)
	case !c.options.NoAck || x.Through > c.assigned:
		return answer(api.CodeInvalid)
	}
	for ; c.taken < x.Through; c.taken++ {
		c.untaken = c.untaken[1:]
	}
	m.updateAvailable(c)
	return Outcome{Code: api.CodeOK, Value: c.taken}
}
