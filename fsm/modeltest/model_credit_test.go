package modeltest

import (
	"cmp"
	"slices"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

func (m *Model) allowsCredit(messages, bytes uint32) bool {
	return bytes <= api.MaxCreditBytes && (messages <= 4096 || (m.version >= 3 && messages <= 65535))
}

// creditOf returns the credit that a command asks for. Below version 11, api.NoCredit is just too much.
func (m *Model) creditOf(messages uint32) uint32 {
	if messages == api.NoCredit && m.version >= 11 {
		return 0
	}
	return cmp.Or(messages, api.DefaultCreditMessages)
}

func (m *Model) consumersMax() int {
	if m.version >= 3 {
		return 1024
	}
	return 256
}

// creditBeside returns the credit that the consumers of a session use, without one of them.
func (m *Model) creditBeside(s *session, without *consumer) (sum int) {
	for _, c := range s.consumers {
		switch used := len(c.leased) + len(c.untaken); {
		case c == without:
		case c.closing && m.version >= 3:
			sum += used
		default:
			sum += max(used, int(c.options.CreditMessages))
		}
	}
	return sum
}

// setCredit replaces the credit of a running consumer.
func (m *Model) setCredit(x *command.SetCredit) Outcome {
	s, messages, bytes := m.sessions[x.Session], m.creditOf(x.CreditMessages), x.CreditBytes
	fill(&bytes, api.DefaultCreditBytes)
	c := s.consumers[x.Consumer]
	switch {
	case m.version < 3:
		return answer(api.CodeUnsupported)
	case !m.allowsCredit(messages, bytes):
		return answer(api.CodeInvalid)
	case c == nil || c.closing:
		return answer(api.CodeNotFound)
	case m.creditBeside(s, c)+int(messages) > api.MaxSessionCredit:
		return busy(api.CauseSessions)
	}
	if c.options.Grows && messages != c.options.CreditMessages {
		c.queue.creditUntil, c.queue.creditLapsed = 0, false
	}
	c.options.CreditMessages, c.options.CreditBytes = messages, bytes
	if messages == 0 && c.queue.reservation.consumer == c {
		m.endReservation(c.queue)
	}
	m.updateAvailable(c)
	return Outcome{Code: api.CodeOK, Value: c.queue.id}
}

// awaitsCredit reports whether a queue keeps messages above its limits for a growing consumer.
func (q *queue) awaitsCredit() bool {
	grows := func(c *consumer) bool { return c.options.Grows && c.session.attached() && !c.closing }
	return !q.paused && !q.creditLapsed && slices.ContainsFunc(q.consumers, grows)
}

func (m *Model) reviewCreditWait(q *queue) {
	above := !q.options.rules.RefuseWhenFull && q.readyLimitAt(q.beyondAwaited(q.readyUse())) != api.CauseNone
	q.creditUntil = onlyIf(above && q.awaitsCredit(), cmp.Or(q.creditUntil, m.clock.LeaseMillis+api.AwaitConsumerMillis))
}

// refusesBeside returns the refusal of a new consumer if it, or one that runs, is sole.
func (q *queue) refusesBeside(sole bool) (o Outcome, refused bool) {
	for _, c := range q.consumers {
		switch {
		case c.closing || (!sole && !c.options.Sole):
		case c.session.attached():
			return Outcome{Code: api.CodeInUse, Cause: api.CauseSoleConsumer}, true
		default:
			o, refused = busy(api.CauseSoleDetached), true
		}
	}
	return o, refused
}
