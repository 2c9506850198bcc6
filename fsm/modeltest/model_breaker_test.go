package modeltest

import (
	"slices"

	"github.com/ferrymq/ferrymq/transport/api"
)

// From version 6 on, breakers do not wait for the results of probes, and consumers have breakers too. A breaker's
// outcomes are the failures that have voted, and running is the number of probes that it has sent in a round.

const firstPauseMillis = 10

type breakerV6 struct {
	ackToken   uint64 // last token before the last ack
	voter      api.MessageID
	countedAt  int64
	spareUntil int64
	rejected   bool // the last failure
	failed     bool // something has failed since the last round began, or no round has
	newest     bool

	passed, doubt int
	passedToken   uint64
}

func (b *breaker) tripped() bool { return b != nil && b.state != api.BreakerClosed }

// recordInBreakers counts the end of a lease, and reports whether a failure counts for the message.
func (m *Model) recordInBreakers(c *consumer, msg *message, e ending) (counts bool) {
	q, now := c.queue, m.clock.LeaseMillis
	b := q.breaker
	switch {
	case b == nil, e.destination == dead && q.options.rules.KeepRejected:
		return true
	case e.outcome == succeeded:
		m.closeBreakers(q, c, msg)
		return true
	case e.outcome == noOutcome:
		if e.failed {
			b.endRounds()
			c.breaker.endRounds()
		}
		return true
	case b.byHand:
		return false
	case c.breaker == nil && !c.isTake():
		c.breaker = m.newBreaker()
		c.breaker.passedToken = b.ackToken
	}
	if c.breaker != nil {
		n := c.passedBy(msg)
		m.addPassed(c.breaker, n)
		m.addPassed(b, n)
	}
	counts = true
	if i := slices.IndexFunc([]*breaker{b, c.breaker}, (*breaker).tripped); i >= 0 {
		open, minutes := []*breaker{b, c.breaker}[i], int64(5)
		if q.settings.Exclusive || msg.subqueue.group != "" {
			minutes = 1
		}
		counts = e.outcome == failed && now >= open.countedAt+minutes*60_000
		if counts {
			open.countedAt = now
		}
	}
	if c.breaker != nil {
		m.fail(c.breaker, q, msg, e, !b.tripped())
	}
	m.fail(b, q, msg, e, true)
	if e.failed && now < b.spareUntil && msg.attempts < 50 && q.failureLimitReached(&message{failures: msg.failures + 1}) {
		return false
	}
	return counts
}

// passedBy returns how many first attempts a consumer has got since its last failed lease, and still holds.
func (c *consumer) passedBy(failed *message) (n int) {
	b := c.breaker
	if failed.token <= b.passedToken {
		return -onlyIf(failed.attempts == 1, 1)
	}
	before := slices.DeleteFunc(slices.Clone(c.leased), func(msg *message) bool { return msg.token > failed.token })
	for _, msg := range before[max(0, len(before)-20):] {
		n += onlyIf(msg.token > b.passedToken && msg.attempts == 1, 1)
	}
	b.passedToken = failed.token
	return max(0, n+1-int(c.options.Concurrency))
}

func (m *Model) addPassed(b *breaker, n int) {
	b.passed, b.doubt = max(0, b.passed+n), max(-20, b.doubt-max(0, n))
	if was := *b; b.tripped() && b.passed >= 3 && b.doubt <= 0 {
		*b = *m.newBreaker()
		b.passed, b.doubt, b.passedToken, b.spareUntil = was.passed, was.doubt, was.passedToken, was.spareUntil
	}
}

func (m *Model) fail(b *breaker, q *queue, msg *message, e ending, mayVote bool) {
	b.lastError, b.lastErrorMillis, b.rejected = m.truncate(e.text), m.clock.WallMillis, e.destination == dead
	b.endRounds()
	if mayVote && msg.attempts == 1 {
		b.doubt = min(20, b.doubt+2)
	}
	if b.tripped() || !mayVote {
		return
	}
	prompt := b.passed < 3
	b.downstream = onlyIf(e.outcome == downstream, b.downstream+1)
	opens := b.downstream == downstreamMax
	if msg.attempts == 1 || (prompt && msg.lastToken > b.ackToken) {
		b.outcomes = append(b.outcomes, true)
		limited := e.failed && q.settings.FailureLimit != api.FailureLimitUnlimited
		opens = opens || (len(b.outcomes) >= outcomesMin && (!limited || b.voter != msg.id) && (prompt || b.doubt == 20))
		b.voter = msg.id
	}
	if opens {
		b.open(m.clock.LeaseMillis)
		b.failed, b.newest, b.countedAt = true, true, m.clock.LeaseMillis
	}
}

// endRounds lets a breaker send single probes again.
func (b *breaker) endRounds() {
	if b.tripped() {
		b.failed = true
	}
	if b.probing() {
		b.round = b.running + 1
	}
}

// closeBreakers follows an ack. A late one has no consumer.
func (m *Model) closeBreakers(q *queue, c *consumer, msg *message) {
	was := q.breaker
	if m.version < 6 || was == nil || was.byHand {
		return
	}
	if c != nil && c.breaker != nil {
		if was.tripped() || c.breaker.tripped() {
			m.forgetConsumerBreakers(q)
		}
		c.breaker = nil
	}
	q.breaker = m.newBreaker()
	q.breaker.spareUntil = max(was.spareUntil, onlyIf(msg.failures >= 5, m.clock.LeaseMillis+60_000))
}

func (m *Model) forgetConsumerBreakers(q *queue) {
	for _, c := range q.consumers {
		if c.breaker != nil {
			c.breaker = nil
			m.updateAvailable(c)
		}
	}
}

func (m *Model) endPause(b *breaker) {
	round := uint64(1)
	if m.version >= 6 && !b.failed && (b.length >= 10_000 || (m.version >= 7 && !b.rejected && b.length >= 3000)) {
		round = min(2*b.round, 1024)
	}
	b.begin(round)
	b.newest, b.failed = b.failed && !b.newest, false
}

// sendProbe counts a delivery.
func (m *Model) sendProbe(b *breaker) {
	if !b.probing() {
		return
	}
	b.running++
	if b.running == b.round {
		next := b.length * 3 / 2
		if m.version >= 7 && !b.rejected {
			next = b.length*17/16 + 1
		}
		b.length = min(next, max(10_000, onlyIf(b.rejected, uint32(60_000))))
		b.state, b.until, b.running = api.BreakerIsOpen, m.clock.LeaseMillis+int64(b.length), 0
	}
}

// probe returns the message that a breaker sends in place of the next one.
func (q *queue) probe(b *breaker, next *message) *message {
	best := next
	for _, msg := range q.messages {
		l := msg.subqueue
		switch {
		case q.settings.Exclusive, msg.status != ready, msg.waitsForConsumer():
		case l != next.subqueue && (!b.newest || (l.tenant != next.subqueue.tenant && *q.version < 7)):
		case l.group != "" && msg != q.servable(l):
		case msg.attempts < best.attempts, b.newest && msg.attempts == best.attempts && msg.seq > best.seq:
			best = msg
		}
	}
	return best
}

// ownProbe returns the message that a consumer gets in place of the next one.
func (m *Model) ownProbe(c *consumer, next *message) *message {
	q := c.queue
	if !c.breaker.probing() || q.breaker.tripped() || next.subqueue.group != "" {
		return next
	}
	msg := q.probe(c.breaker, next)
	if msg.subqueue.group != "" || q.mustIsolate(msg) || m.hasExpired(msg) || !c.hasRoom(msg.size()) {
		return next
	}
	return msg
}

// convertBreakers follows the raise to version 6.
func (m *Model) convertBreakers() {
	for _, q := range m.queueList() {
		was := q.breaker
		if was == nil {
			continue
		}
		b := m.newBreaker()
		q.breaker = b
		if was.byHand {
			b.state, b.byHand = api.BreakerIsOpen, true
		} else if was.tripped() {
			b.outcomes, b.downstream = make([]bool, was.failures()), was.downstream
			b.lastError, b.lastErrorMillis, b.doubt, b.countedAt = was.lastError, was.lastErrorMillis, 20, m.clock.LeaseMillis
			b.begin(1)
		}
	}
}
