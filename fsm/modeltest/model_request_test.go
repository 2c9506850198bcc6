package modeltest

import (
	"slices"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

// request is a request of a session. After its answer it is kept until its deadline, or
// until the client has the answer.
type request struct {
	code     api.Code // of the answer
	number   uint64
	id       api.MessageID // of the message
	deadline int64
	steady   bool // deadline is a time of the steady clock, else of the wall clock
	answered bool
	answerID api.MessageID
	body     []byte // nil without an answer
}

// publishRequest publishes a message that asks for an answer.
func (m *Model) publishRequest(x *command.Request, c Command, got fsm.Result) Outcome {
	q, s := m.awake(x.Queue), m.sessions[x.Session]
	if len(x.Taken) > api.MaxTaken {
		return answer(api.CodeInvalid)
	}
	for _, number := range x.Taken {
		if r := s.requests[number]; r != nil && r.answered {
			delete(s.requests, number)
		}
	}
	switch {
	case q == nil && m.topics[x.Queue] == nil:
		return answer(api.CodeNotFound)
	case q == nil, q.dlq == nil, c.Broken, len(c.Drafts) != 1:
		return answer(api.CodeInvalid)
	}
	d, to := c.Drafts[0], target{queue: q}
	if code := m.fault(to, d); code != api.CodeOK {
		return answer(code)
	}
	left := int64(d.Deadline) - m.clock.WallMillis
	if m.version >= 2 && x.WithinMillis != 0 {
		left = int64(x.WithinMillis)
	}
	wait, forWall := d.wait(m.clock.WallMillis)
	switch {
	case d.Deadline == 0, left > api.MaxRequestMillis:
		return answer(api.CodeInvalid)
	case left <= 0:
		return answer(api.CodeExpired)
	case wait >= left:
		return answer(api.CodeInvalid)
	case !q.hasResponder() && (!x.Polled || m.version < 4):
		return answer(api.CodeNoResponders)
	case len(s.requests) >= api.MaxRequests:
		return busy(api.CauseRequests)
	}
	m.expireJob(q, d)
	id := api.MessageID{Group: m.group, Index: m.index, Position: got.Position}
	m.requesting = true
	v, _ := m.storeMessage(to, d, id)
	m.requesting = false
	if v.Code == api.CodeOK {
		msg := q.messages[slices.IndexFunc(q.messages, func(msg *message) bool { return msg.id == id })]
		successor := msg.successor
		msg.request, msg.noRetry = true, x.NoRetry
		deadline := m.now() + left
		m.setTimes(msg, wait, forWall, ttlOf(q.settings, d), deadline)
		if successor {
			m.hold(msg)
		}
		s.requests[x.Number] = &request{number: x.Number, id: id, deadline: deadline, steady: m.version >= 2}
	}
	return m.refuseWhole(Outcome{Items: []api.Verdict{v}}, nil)
}

// hasResponder reports whether a connected consumer could get the request.
func (q *queue) hasResponder() bool {
	return slices.ContainsFunc(q.consumers, (*consumer).expected)
}

// requestOf returns the request that waits for a message, and its session.
func (m *Model) requestOf(msg *message) (*request, *session) {
	if !msg.request {
		return nil, nil
	}
	for _, s := range m.sessionList() {
		for _, r := range s.requests {
			if r.id == msg.id && !r.answered {
				return r, s
			}
		}
	}
	return nil, nil
}

// answerRequest ends the request that waits for a message. After CodeDeadLettered the
// message is no request any more.
func (m *Model) answerRequest(msg *message, code api.Code) {
	if r, s := m.requestOf(msg); r != nil {
		r.answered, r.code = true, code
		m.sendAnswer(s, r, code)
	}
	if code == api.CodeDeadLettered {
		msg.request, msg.noRetry = false, false
	}
}

func (m *Model) sendAnswer(s *session, r *request, code api.Code) {
	if s.attached() {
		m.answers = append(m.answers, fsm.Effect{
			Kind: fsm.EffectAnswer, Code: code, Session: s.id, Epoch: s.epoch, Node: s.node, Number: r.number, ID: r.answerID,
		})
	}
}

// replyTo settles the delivery of a request with an answer.
func (m *Model) replyTo(x *command.Reply, c Command, got fsm.Result) Outcome {
	if c.Broken || len(c.Drafts) != 1 {
		return answer(api.CodeInvalid)
	}
	d := c.Drafts[0]
	switch {
	case d.Fault != api.CodeOK:
		return answer(d.Fault)
	case d.Size > api.MaxAnswerBytes:
		return answer(api.CodeTooLarge)
	}
	it := api.SettleItem{Incarnation: x.Incarnation, Place: x.Place, Token: x.Token, Action: api.ActionAck}
	request, v := m.checkSettle(m.sessions[x.Session], it)
	switch {
	case request == nil:
		return Outcome{Code: v.Code, Cause: v.Cause}
	case request.holder.isTake():
		return Outcome{Code: api.CodeLeaseLost, Cause: api.CauseNotHolder}
	case !request.request:
		return answer(api.CodeInvalid)
	}
	if r, _ := m.requestOf(request); r != nil {
		r.answerID = api.MessageID{Group: m.group, Index: m.index, Position: got.Position}
		r.body = d.Record
	}
	m.settleOne(request, it)
	return answer(api.CodeOK)
}

// await sends an existing answer again.
func (m *Model) await(x *command.Await) Outcome {
	s := m.sessions[x.Session]
	switch {
	case s == nil:
		return answer(api.CodeSessionExpired)
	case m.fences(s, x.Epoch, x.Connection):
		return Outcome{Code: api.CodeFenced, Value: s.epoch}
	}
	r := s.requests[x.Number]
	switch {
	case r == nil:
		return answer(api.CodeNotFound)
	case !r.answered:
		return answer(api.CodeOK)
	}
	m.sendAnswer(s, r, r.code)
	return Outcome{Code: api.CodeOK, Value: 1}
}

// expireRequests ends the requests whose deadline on a clock has passed.
func (m *Model) expireRequests(steady bool, now int64) {
	for _, s := range m.sessionList() {
		for _, r := range s.requests {
			if r.steady == steady && r.deadline <= now {
				m.expireRequest(s, r)
			}
		}
	}
}

// expireRequest ends a request whose deadline has passed.
func (m *Model) expireRequest(s *session, r *request) {
	if !r.answered {
		m.sendAnswer(s, r, api.CodeExpired)
	}
	delete(s.requests, r.number)
}

// requestNumbers returns the operation numbers of the requests, in order.
func (s *session) requestNumbers() (all []uint64) {
	for number := range s.requests {
		all = append(all, number)
	}
	slices.Sort(all)
	return all
}
