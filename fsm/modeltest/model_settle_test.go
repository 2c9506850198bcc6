package modeltest

import (
	"cmp"
	"slices"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

// settle settles deliveries one by one. An ordered settle settles all or none.
func (m *Model) settle(x *command.Settle) Outcome {
	s, n := m.sessions[x.Session], len(x.Items)
	switch {
	case n == 0:
		return answer(api.CodeInvalid)
	case n > api.MaxItems:
		return answer(api.CodeTooLarge)
	case x.Ordered:
		if v := m.firstRefused(s, x.Items, true); v.Code != api.CodeOK {
			return Outcome{Code: v.Code, Cause: v.Cause}
		}
	}
	items := make([]api.Verdict, n)
	for i, it := range x.Items {
		var msg *message
		if q, late := m.lateAcked(it); late != nil {
			m.ackLate(q, late)
		} else if msg, items[i] = m.checkSettle(s, it); msg != nil {
			m.settleOne(msg, it)
		}
	}
	return Outcome{Items: items}
}

// firstRefused returns the result of the first item that cannot be settled, or CodeOK.
func (m *Model) firstRefused(s *session, items []api.SettleItem, lateAcks bool) api.Verdict {
	ended := map[*message]bool{}
	for _, it := range items {
		msg, v := m.checkSettle(s, it)
		if _, late := m.lateAcked(it); late != nil && lateAcks {
			msg, v = late, api.Verdict{}
		}
		if v.Code != api.CodeOK {
			return v
		}
		if ended[msg] {
			return api.Verdict{Code: api.CodeLeaseLost, Cause: api.CauseSettled}
		}
		ended[msg] = it.Action != api.ActionExtend
	}
	return api.Verdict{}
}

func (m *Model) checkSettle(s *session, it api.SettleItem) (*message, api.Verdict) {
	switch {
	case it.Action == api.ActionHold && m.version >= 4:
		return m.checkHold(it)
	case it.Action < api.ActionAck || it.Action > api.ActionExtend,
		it.Action == api.ActionNack && (it.Reason < api.ReasonMessage || it.Reason > api.ReasonReleased),
		it.Action == api.ActionNack && it.Reason == api.ReasonAbandoned && m.version < 8,
		it.Action == api.ActionNack && it.Reason == api.ReasonLeft && m.version < 9,
		it.Action == api.ActionNack && it.Reason == api.ReasonReleased && m.version < 11,
		it.Action == api.ActionNack && it.DelayMs > api.MaxRetryMillis:
		return nil, api.Verdict{Code: api.CodeInvalid}
	}
	msg, cause := m.lookup(s, it)
	if msg == nil {
		return nil, api.Verdict{Code: api.CodeLeaseLost, Cause: cause}
	}
	if msg.holder.isTake() && it.Action == api.ActionExtend && it.DelayMs > api.MaxLeaseMillis {
		return nil, api.Verdict{Code: api.CodeInvalid}
	}
	if msg.holder.repeated && it.Action == api.ActionNack && it.Reason == api.ReasonUnstarted {
		return nil, api.Verdict{Code: api.CodeLeaseLost, Cause: api.CauseNotHolder}
	}
	return msg, api.Verdict{}
}

func (m *Model) settleOne(msg *message, it api.SettleItem) {
	e := ending{cause: api.CauseSettled, text: it.Error}
	switch it.Action {
	case api.ActionHold:
		msg.refused = true
		m.arrived++
		return
	case api.ActionExtend:
		msg.extended = true
		if c := msg.holder; c.isTake() {
			c.attemptID = ""
			msg.leaseMillis = int64(cmp.Or(it.DelayMs, c.queue.settings.LeaseMs))
			c.setTimer(m.clock.LeaseMillis + msg.leaseMillis)
		}
		msg.deadline = m.clock.LeaseMillis + msg.leaseMillis
		return
	case api.ActionAck:
		e.destination, e.outcome = done, succeeded
	case api.ActionReject:
		e.destination, e.outcome, e.recorded = dead, failed, true
	case api.ActionNack:
		q := msg.holder.queue
		ordered := q.settings.Exclusive || msg.subqueue.group != ""
		if it.Reason == api.ReasonReleased && it.DelayMs == 0 && q.settings.Exclusive && !q.keepsOrder() {
			it.Reason = api.ReasonShutdown
		}
		if ordered {
			switch it.Reason {
			case api.ReasonAbandoned:
				it.Reason = api.ReasonMessage
			case api.ReasonLeft:
				it.Reason = api.ReasonShutdown
			}
		}
		e.abandoned = it.Reason >= api.ReasonAbandoned
		e.recorded = it.Reason < api.ReasonShutdown || e.abandoned
		e.responderLost = it.Reason == api.ReasonShutdown || e.abandoned
		e.retryDelay, e.delay = e.recorded, int64(it.DelayMs)
		switch it.Reason {
		case api.ReasonMessage:
			e.failed, e.outcome = true, failed
		case api.ReasonDownstream:
			e.outcome = downstream
		case api.ReasonLeft, api.ReasonReleased: // the model has no quorum queues, whose retry type could delay a release
			attempts := min(msg.attempts, msg.forgotten+uint32(len(msg.history))+1)
			e.retryDelay = msg.expires == 0 && (m.version < 10 || attempts >= 3)
			life := msg.expires - m.clock.SteadyMillis
			e.stays = ordered || (msg.expires != 0 && life < m.clock.WallMillis-msg.enqueued)
			if m.version >= 10 && attempts < 10 {
				e.longest = 1000 << (2 * attempts) / 16
			} else if m.version >= 10 && msg.expires != 0 && !e.stays && life < 3_600_000 && q.nextLasts(msg) {
				e.stays, e.stepsAside = true, min(4000<<min(2*(attempts-10), 20), life/4)
			}
			if it.Reason == api.ReasonReleased {
				e.longest = min(10*int64(attempts), 1000)
			}
		}
	}
	m.endLease(msg, e)
}

// nextLasts reports whether the first message that is ready beside a leased one, or leased behind it, has no TTL.
func (q *queue) nextLasts(given *message) bool {
	for _, msg := range q.messages {
		waits := msg.status == ready && msg.subqueue == given.subqueue && !msg.aside && msg.reservedFor == nil
		if waits || (msg.status == leased && msg.seq > given.seq) {
			return msg.expires == 0
		}
	}
	return false
}

// unread ends the lease of a message that the consumer did not get.
func (m *Model) unread(x *command.Unread) Outcome {
	if len(x.Node) > api.MaxNodeBytes {
		return answer(api.CodeInvalid)
	}
	q := m.queuesByID[x.Incarnation]
	if q == nil || q.gone {
		return answer(api.CodeNotFound)
	}
	msg := q.find(x.Place)
	if msg == nil || msg.status != leased || msg.token != x.Token {
		return answer(api.CodeNotFound)
	}
	m.endLease(msg, ending{cause: api.CauseUnreadable, recorded: true, unread: true, delay: 30_000,
		text: "node " + x.Node + " cannot read the message from its disk, and no other node has sent it"})
	return answer(api.CodeOK)
}

// lookup returns the leased message of an item, or why the session does not have this
// lease.
func (m *Model) lookup(s *session, it api.SettleItem) (*message, api.Cause) {
	q := m.settledIn(it.Incarnation)
	switch {
	case it.Incarnation == 0 || it.Incarnation > m.lastID:
		return nil, api.CauseUnknownToken
	case q == nil || q.gone: // or it is a topic
		return nil, api.CauseQueueGone
	case it.Token == 0 || it.Token > m.token || it.Place == 0 || it.Place > q.lastSeq:
		return nil, api.CauseUnknownToken
	}
	msg := q.find(it.Place)
	switch {
	case msg == nil && slices.Contains(q.requeuedTokens, it.Token):
		return nil, api.CauseRequeued
	case msg == nil:
		return nil, api.CauseSettled
	case msg.status == leased && msg.token == it.Token && msg.holder.session != s && !msg.holder.isTake():
		return nil, api.CauseNotHolder
	case msg.status == leased && msg.token == it.Token:
		return msg, api.CauseNone
	case msg.lastToken == it.Token:
		return nil, msg.lastEnd
	case msg.status == leased:
		return nil, api.CauseNotHolder
	}
	return nil, api.CauseUnknownToken
}

// ending has the consequences of the end of a lease.
type ending struct {
	cause         api.Cause // result of a later settle with the same token
	destination   destination
	failed        bool    // counts as a failure of the message
	recorded      bool    // is added to the message's history
	retryDelay    bool    // the message waits for its next attempt, by the queue's policy
	delay         int64   // the same with the delay that the client chose; 0: none
	outcome       outcome // for the breaker
	responderLost bool    // a request without retry ends with CodeResponderLost
	reset         bool    // removes earlier attempts from the message
	uncounted     bool    // the failure does not count, as the circuit breaker was open
	unread        bool    // the consumer did not get the message
	abandoned     bool    // the consumer has closed during its first job, which is no failure
	stays         bool    // the message keeps its position, however often it was abandoned
	stepsAside    int64   // the time that it waits instead of going to the back
	longest       int64   // of its backoff; 0: no bound
	crash         bool    // the consumer was lost while it processed the message
	text          string
}

// destination is where the message goes when its lease ends.
type destination uint8

const (
	back   destination = iota // ready again, at once or after a delay
	done                      // removed
	dead                      // to the dead-letter queue
	behind                    // ready again, behind all others
)

// endLease ends a lease and moves the message to its destination.
func (m *Model) endLease(msg *message, e ending) {
	c := msg.holder
	q := c.queue
	attempt := api.Attempt{AtMs: m.clock.WallMillis, Session: c.session.id, Consumer: c.number, Token: msg.token, Error: m.truncate(e.text)}
	probe := msg.probe
	c.attemptID = ""
	c.drop(msg)
	if m.version >= 6 {
		e.uncounted = !m.recordInBreakers(c, msg, e)
	}
	m.updateAvailable(c)
	if next := c.reservedMessage(); e.destination != done && next != nil && next.subqueue == msg.subqueue && msg.subqueue.group != "" {
		msg.status = nowhere // its lease no longer holds the group
		m.unreserve(c)
	}
	msg.lastToken, msg.lastEnd = msg.token, e.cause
	if m.version >= 8 && c.taker.Door == "sqs" && e.failed && e.cause == api.CauseSettled { // a visibility timeout of 0
		msg.lastEnd = api.CauseExpired
	}
	msg.takeRanOut = c.isTake() && msg.lastEnd == api.CauseExpired
	msg.holder, msg.token, msg.extended, msg.probe = nil, 0, false, 0
	msg.status = ready
	if m.version < 6 {
		e.uncounted = !m.recordOutcome(q, e.outcome, probe, e.text)
	} else if (e.failed || e.outcome == downstream) && q.holder(msg.subqueue) == nil {
		msg.subqueue.last = nil
	}
	q.failed += onlyIf(m.version >= 6 && (e.failed || e.outcome == downstream || e.destination == dead), uint64(1))
	if e.recorded {
		// The budget for details is none, or more than a test can use. The only long errors are single lines.
		if m.version >= 8 && (m.bounds.History == 0 || q.pace.due != 0 || m.hasWindow(q)) {
			if n := len(e.text); n > 256 {
				e.text = e.text[:126] + "…" + e.text[n-126:]
			}
			attempt.Error, msg.history, msg.forgotten = e.text, nil, msg.forgotten+uint32(len(msg.history))
		}
		msg.record(attempt)
	}
	if e.failed && !e.uncounted {
		msg.failures++
	}
	if e.crash && q.dlq != nil && (m.version < 3 || q.settings.FailureLimit != api.FailureLimitUnlimited) {
		msg.suspect = msg.suspect || msg.crashed || m.version < 3
		msg.crashed = m.version >= 3
	}
	msg.suspect = q.mustIsolate(msg)
	if s := q.settings; m.version >= 4 && c.taker.Door == "sqs" && e.failed && e.cause == api.CauseSettled && e.delay == 0 && msg.failures >= 10 &&
		s.Retry == api.RetryImmediate && s.FailureLimit == api.FailureLimitUnlimited && !s.Exclusive && q.dlq != nil {
		e.delay = 1000
	}
	m.moveMessage(q, msg, e)
	m.releaseSuccessor(q, msg)
	q.leaseEnded(msg.subqueue)
	m.removeIfDone(c)
}

func (m *Model) moveMessage(q *queue, msg *message, e ending) {
	switch {
	case e.destination == done:
		m.noteAck(q)
		q.freed = amount{q.freed.messages + 1, q.freed.bytes + msg.size()}
		q.remove(msg)
		m.answerRequest(msg, api.CodeOK)
	case e.responderLost && msg.noRetry:
		q.expired++
		m.drop(q, api.DropResponderLost, 1)
		q.remove(msg)
		m.answerRequest(msg, api.CodeResponderLost)
	case e.destination == behind && m.yields(q, msg):
	case e.destination == behind:
		m.requeue(q, msg, e.reset)
	case e.destination == dead:
		q.headFailed(msg.subqueue)
		m.deadLetter(q, msg, api.DeathRejected, e.text)
	case e.failed && !e.uncounted && q.failureLimitReached(msg), e.recorded && !e.responderLost && !e.unread && msg.noRetry:
		q.headFailed(msg.subqueue)
		m.deadLetter(q, msg, api.DeathFailures, e.text)
	case msg.subqueue.deadLettering:
		m.deadLetter(q, msg, api.DeathGroup, e.text)
	case !m.yields(q, msg):
		m.retry(q, msg, e)
	}
}

// failureLimitReached reports whether the message has failed as often as the queue allows.
// Dead letters have no limit.
func (q *queue) failureLimitReached(msg *message) bool {
	limit := q.settings.FailureLimit
	return q.dlq != nil && limit != api.FailureLimitUnlimited && msg.failures >= uint32(limit)
}

// record adds an attempt to the message's history.
func (msg *message) record(a api.Attempt) {
	msg.history = append(slices.Clone(msg.history), a)
	if over := len(msg.history) - api.MaxHistory; over > 0 {
		msg.history, msg.forgotten = msg.history[over:], msg.forgotten+uint32(over)
	}
}

func (m *Model) truncate(text string) string {
	if m.version >= 4 {
		return api.ShortenError(text)
	}
	return text[:min(len(text), api.MaxErrorBytes)]
}

// removeIfDone removes a cancelled consumer without messages.
func (m *Model) removeIfDone(c *consumer) {
	switch {
	case !c.closing || len(c.leased) > 0:
	case c.isTake():
		c.queue.takes = slices.DeleteFunc(c.queue.takes, func(x *consumer) bool { return x == c })
	default:
		m.removeConsumer(c)
	}
}

// commit settles and publishes, all or nothing. Acks make space for the published messages.
// Messages that are given back return after these are stored.
func (m *Model) commit(x *command.Commit, c Command, got fsm.Result) (o Outcome) {
	switch n := commitItems(x); {
	case n == 0:
		return answer(api.CodeInvalid)
	case n > api.MaxItems:
		return answer(api.CodeTooLarge)
	}
	s := m.sessions[x.Session]
	if v := m.firstRefused(s, x.Settles, false); v.Code != api.CodeOK {
		return Outcome{Code: v.Code, Cause: v.Cause}
	}
	parts, o := m.parts(x, c)
	if o.Code != api.CodeOK {
		return o
	}
	m.attempt(func() bool {
		o = m.settleAndPublish(s, x, parts, got)
		return o.accepted()
	})
	return o
}

// commitItems returns the number of settles and messages.
func commitItems(x *command.Commit) int {
	n := len(x.Settles)
	for _, p := range x.Publishes {
		n += int(p.Count)
	}
	return n
}

func (m *Model) settleAndPublish(s *session, x *command.Commit, parts []part, got fsm.Result) (o Outcome) {
	m.settleActions(s, x.Settles, api.ActionAck, api.ActionExtend, api.ActionHold)
	m.startSubqueueCount()
	position := got.Position
	m.position = position
	for i, p := range parts {
		part := m.storeAll(p.to, p.drafts, position)
		o.Items, o.Value = append(o.Items, part.Items...), o.Value+part.Value
		position += uint32(len(p.drafts))
		if !o.accepted() {
			parts[i].drafts = p.drafts[len(part.Items)-1:]
			return m.refuseWhole(o, parts[i:])
		}
	}
	m.settleActions(s, x.Settles, api.ActionNack, api.ActionReject)
	return o
}

func (m *Model) settleActions(s *session, items []api.SettleItem, actions ...api.Action) {
	for _, it := range items {
		if slices.Contains(actions, it.Action) {
			msg, _ := m.checkSettle(s, it)
			m.settleOne(msg, it)
		}
	}
}

// part has the messages that a commit publishes to one target.
type part struct {
	to     target
	drafts []Draft
}

// parts returns the parts of a commit, or the outcome if one is invalid. It ends their expired jobs.
func (m *Model) parts(x *command.Commit, c Command) (all []part, o Outcome) {
	rest, bytes, spread := c.Drafts, uint64(0), 0
	for i, p := range x.Publishes {
		to, code := m.target(p.Queue)
		if p.Routed() && m.version >= 3 {
			to, code = target{routed: true}, api.CodeOK
		}
		switch {
		case code != api.CodeOK:
			return nil, answer(code)
		case p.Count == 0, c.Broken && i == len(x.Publishes)-1:
			return nil, answer(api.CodeInvalid)
		}
		all = append(all, part{to, rest[:p.Count]})
		bytes += m.total(to, rest[:p.Count])
		spread += m.fanOutSize(to, rest[:p.Count])
		rest = rest[p.Count:]
	}
	if bytes > api.MaxMessageBytesV4 || (m.version < 11 && bytes > api.MaxOperationBytes) {
		return nil, answer(api.CodeTooLarge)
	}
	if !affords(&m.work.fanOut, spread, m.bounds.FanOut) {
		return nil, busy(api.CauseEntry)
	}
	for _, p := range all {
		m.expireJobs(p.to, p.drafts)
	}
	for _, p := range all {
		if o := m.faults(p.to, p.drafts); !o.accepted() {
			return nil, o
		}
	}
	return all, answer(api.CodeOK)
}
