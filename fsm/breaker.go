package fsm

import (
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

// When the service behind a queue's workers is down, every delivery fails, and all messages would use up their
// failure limits. A circuit breaker then stops the deliveries, and lets only single messages through, the probes:
//
//	closed ──failures──> open ──pause ends──> half open ──probes delivered──> open, with a longer pause
//	open or half open ──ack──> closed
//	open or half open ──enough passed messages (rule 8)──> closed
//
// A failure "votes" if it adds to the count that opens a breaker. It "counts" if it is charged to the failure limit
// of its message. In a downstream failure, the consumer says that the service is to blame. A poison message fails
// in every attempt.
//
// A breaker must not stop healthy messages because others are poison, or because a worker is broken or hangs.
// The rules:
//
//  1. Ten failures without an ack open it, and so do five downstream failures in a row. A retry votes only if
//     its previous delivery also began after the last ack, so old poison messages do not open it. Neither
//     does a message that fails alone on its way to the failure limit. A reject is no failure in a queue with
//     KeepRejected: it judges the message, which is not lost.
//  2. It delivers a probe after each pause, and does not wait for the result. The pause grows up to 10 s.
//     After a long pause without a failure the probes double, for workers that settle late or in batches.
//  3. Probes are the messages with the fewest attempts, see probe.go.
//  4. Unless it is closed, a failure counts against its message only if none has counted for five minutes.
//     In a message group or an exclusive queue, where the message holds up others, this is one minute.
//  5. Any ack closes it, unless an operator has opened it.
//  6. The ack of a message that failed five times shows that failures are temporary. For a minute after it, no
//     message reaches the failure limit, unless it has had 50 attempts.
//  7. Each consumer has a breaker of its own, so that a broken worker gets only probes. While the queue's
//     breaker is open, no failure votes against a consumer. The ack that ends an outage closes all breakers.
//     The queue's probes go to the consumers in turn, whatever their priorities.
//  8. A worker that acks in batches nacks at once, so it can fail ten times before its first ack. Behind an open
//     breaker its batch might never fill. Such a worker keeps messages while later ones fail. These messages are
//     "passed", and count as probable successes against the failures (breaker_late.go). They can keep a breaker
//     closed. If it opens anyway, it closes without an ack once three are passed and its doubt is 0 or less (vote).
//
// The state is open during a pause, and half open while a probe waits for a message or a consumer.
// breaker_old.go has the rules of machine versions 1 to 5.

// These limits decide outcomes, so a change needs a new machine version. Package api has those that clients need.
const (
	breakerDownstream = 5    // downstream failures in a row that open it
	probesMax         = 1024 // in a round

	passingFailures   = 5      // rule 6: failures of the message that is acked
	spareMillis       = 60_000 // rule 6: how long messages are then spared
	sparedAttemptsMax = 50     // rule 6: attempts from which a message is not spared
)

// breaker is the circuit breaker of a queue or of a consumer. Its times are on the lease clock.
type breaker struct {
	state       api.BreakerState
	byHand      bool   // opened by an operator, until one closes it
	until       int64  // end of the pause; 0: by hand, or not open
	pauseMillis uint32 // length of this pause, or of the first one

	// While it is closed, the failures since the last ack. Then those that opened it.
	votes      uint32
	downstream uint32    // in a row
	ackToken   uint64    // last lease token at that ack; leases with higher tokens began after it
	lastVoter  messageID // the message whose failure voted last

	lastError       string // of the last failure since it was closed; "" in version 1
	lastErrorMillis int64  // wall clock; 0: none
	rejected        bool   // that failure was a reject, which has cost a message

	round  uint32 // number of probes in the last round
	spent  uint32 // half open: those that were delivered; before version 6, those that succeeded
	silent bool   // nothing has failed since the round began
	newest bool   // this round probes with the newest message; the first one does not

	countedAt  int64 // when a failure last counted against a message
	spareUntil int64 // until then no message reaches the failure limit (rule 6)

	lateAcks            // rule 8
	old      oldBreaker // only before machine version 6
}

// newBreaker returns a closed breaker. Here and below, ProbesWithoutResults means machine version 6 or later.
func (s *view) newBreaker() *breaker {
	if !s.version.ProbesWithoutResults() {
		return newOldBreaker()
	}
	return &breaker{state: api.BreakerClosed, pauseMillis: api.MinProbePauseMillis, ackToken: s.tokens}
}

func (b *breaker) clone() *breaker {
	if b == nil {
		return nil
	}
	c := *b
	return &c
}

// isClosed reports whether a breaker is closed, or there is none.
func (b *breaker) isClosed() bool { return b == nil || b.state == api.BreakerClosed }

func (b *breaker) isHalfOpen() bool { return b != nil && b.state == api.BreakerHalfOpen }

// probesLeft returns how many more messages a half-open breaker lets through. old.running counts the probes whose
// results an old breaker still waits for. It is 0 from version 6 on.
func (b *breaker) probesLeft() uint32 { return b.round - b.spent - b.old.running }

// allows reports whether one more message may be delivered.
func (b *breaker) allows() bool { return b.isClosed() || (b.isHalfOpen() && b.probesLeft() > 0) }

// allowsConsumer reports whether a consumer may get messages. One without acks gets no
// probes, because their outcome would stay unknown.
func (b *breaker) allowsConsumer(c *consumer) bool { return !c.noAck || b.isClosed() }

// report is the outcome of a lease for the breaker.
type report uint8

const (
	reportNothing report = iota
	reportSuccess
	reportFailure
	reportDownstream
)

// report returns the outcome for the breaker. A message that was returned unfinished, or
// lost with its consumer, says nothing about the work itself.
func (e *ending) report() report {
	switch {
	case e.outcome == toDone: // an ack
		return reportSuccess
	case e.outcome == toDead: // a reject
		return reportFailure
	case e.downstream:
		return reportDownstream
	case e.failed && e.cause != api.CauseSessionEnded:
		return reportFailure
	}
	return reportNothing
}

// recordOutcome passes the end of a lease to the breakers of its queue and its consumer. It reports whether a
// failure counts against the message. A breaker may open or close here, so the caller calls updateAvailable, which
// decides anew whether the consumer can get messages, and deliverLater.
func (s *state) recordOutcome(q *queue, c *consumer, l *lease, e *ending) (counts bool) {
	switch r := e.report(); {
	case q.breaker == nil: // without a breaker, every failure counts
	case !s.version.ProbesWithoutResults():
		return s.recordOldOutcome(q, l.token, r, e.note)
	case e.outcome == toDead && q.rules().KeepRejected: // rule 1
	case r == reportSuccess:
		s.recordAck(q, c, &l.message)
	case r != reportNothing:
		return s.recordFailure(q, c, l, e)
	// The session was lost, perhaps because the message crashed its consumer. That always counts, as only the
	// failure limit ends such a message. And the probes must not double, which would crash more consumers.
	case e.failed:
		q.breaker.stopDoubling()
		c.breaker.stopDoubling()
	}
	return true
}

// recordAck closes the breakers of a queue and of a consumer, which may be nil.
func (s *state) recordAck(q *queue, c *consumer, m *message) {
	b := q.breaker
	// An ack does not close what an operator has opened (rule 5). The old breaker gets its acks in recordOldOutcome.
	if b == nil || b.byHand || !s.version.ProbesWithoutResults() {
		return
	}
	if c != nil && c.breaker != nil {
		// A consumer that failed and works again shows that an outage is over. If the others went on waiting, it
		// would get the whole backlog. A consumer that has not failed shows nothing about the others.
		if !b.isClosed() || !c.breaker.isClosed() {
			s.closeConsumerBreakers(q)
		}
		c.breaker = nil
	}
	// The breaker begins anew, without a timer. Only the time of rule 6 is kept, or renewed by this ack.
	spareUntil := b.spareUntil
	if m.failures >= passingFailures {
		spareUntil = s.clock.LeaseMillis + spareMillis
	}
	s.timers.move(timerBreaker, q.id, &b.until, 0)
	*b = breaker{state: api.BreakerClosed, pauseMillis: api.MinProbePauseMillis, ackToken: s.tokens, spareUntil: spareUntil}
}

// closeConsumerBreakers removes the breakers of a queue's consumers. The caller calls deliverLater.
func (s *state) closeConsumerBreakers(q *queue) {
	q.members.Scan(func(serial uint64, _ struct{}) bool {
		if c, _ := s.consumers.Get(serial); c.breaker != nil {
			c = s.consumer(serial)
			s.timers.move(timerConsumerBreaker, serial, &c.breaker.until, 0)
			c.breaker = nil
			s.updateAvailable(q, c)
		}
		return true
	})
}

// recordFailure passes a failure to the breakers of the queue and of the consumer, and reports whether it
// counts against its message (rules 4 and 6). The queue's breaker decides that, or while it is closed the
// consumer's. A consumer gets its breaker with its first failure. A take gets none, because it ends with
// its leases.
func (s *state) recordFailure(q *queue, c *consumer, l *lease, e *ending) (counts bool) {
	b, now := q.breaker, s.clock.LeaseMillis
	if b.byHand { // while an operator holds it open, failures neither count nor vote
		return false
	}
	if c.breaker == nil && !c.isTake() {
		c.breaker = s.newBreaker()
		c.breaker.passedToken = b.ackToken // leases from before the queue's last ack do not count for rule 8
	}
	// Rule 8 comes first, because it may close a breaker. pass counts the messages that this failure has newly
	// passed, and recordPassed weighs them against the failures of each breaker.
	if own := c.breaker; own != nil {
		passed := c.pass(q, l)
		s.recordPassed(own, timerConsumerBreaker, c.serial, passed)
		s.recordPassed(b, timerBreaker, q.id, passed)
	}
	deciding := b
	if b.isClosed() && !c.breaker.isClosed() {
		deciding = c.breaker
	}
	countEvery := int64(api.BreakerCountMillis)
	if q.settings.Exclusive || q.isGroup(l.subqueue.get()) {
		countEvery = api.BreakerOrderedCountMillis
	}
	// Rule 4. While a breaker is not closed, a downstream failure never counts.
	counts = deciding.isClosed() || (!e.downstream && now-deciding.countedAt >= countEvery)
	if counts {
		deciding.countedAt = now
	}

	if own := c.breaker; own != nil {
		own.noteFailure(e, s.clock)
		if b.isClosed() && own.vote(q, l, e) { // rule 7
			s.trip(own, timerConsumerBreaker, c.serial)
		}
	}
	b.noteFailure(e, s.clock)
	if b.vote(q, l, e) {
		s.trip(b, timerBreaker, q.id)
	}
	// Rule 6 spares only the failure with which the message would reach its limit.
	spared := e.failed && now < b.spareUntil && q.failuresUsed(l.failures+1) && l.attempts < sparedAttemptsMax
	return counts && !spared
}

func (b *breaker) noteFailure(e *ending, now command.Clock) {
	b.lastError, b.lastErrorMillis, b.rejected = e.note, now.WallMillis, e.outcome == toDead
	b.stopDoubling()
}

// stopDoubling notes a failure for rule 2. It leaves at most one more probe in this round, and one in the next.
func (b *breaker) stopDoubling() {
	if b.isClosed() {
		return
	}
	b.silent = false
	if b.isHalfOpen() {
		b.round = b.spent + 1
	}
}

// vote counts a failure in a closed breaker, and reports whether the breaker must open (rule 1).
//
// It also applies rule 8. acksLate reports that at least three messages were passed since the last ack. doubt rises
// by 2 for each first attempt that fails, falls by 1 for each passed message, and stays within ±doubtMax, which is
// 20. With acksLate, votes open the breaker only at a doubt of 20, and recordPassed closes it at 0 or less. So doubt
// is counted in an open breaker too. After 10 failures, 4 passed messages leave 16, and 20 close the breaker.
func (b *breaker) vote(q *queue, l *lease, e *ending) (trips bool) {
	if l.attempts == 1 {
		b.doubt = min(b.doubt+2, doubtMax) // one failure weighs as much as two messages that a consumer keeps
	}
	if !b.isClosed() {
		return false
	}
	b.downstream++
	if !e.downstream {
		b.downstream = 0
	}
	// A first attempt always votes. A retry votes if its previous delivery (lastToken) began after the last ack:
	// a message that also failed while others were acked is probably poison. Workers that ack in batches send no
	// acks to show that, so none of their retries votes.
	if l.attempts == 1 || (l.lastToken.get() > b.ackToken && !b.acksLate()) {
		// The same message fails again and again. The failure limit will end it, so it need not stop the queue.
		alone := e.failed && q.settings.FailureLimit > 0 && l.id() == b.lastVoter
		b.votes, b.lastVoter = b.votes+1, l.id()
		// Workers that seem to ack in batches are stopped only when the failures clearly outweigh what they keep.
		mayBeBatching := b.acksLate() && b.doubt != doubtMax
		trips = b.votes >= api.BreakerFailures && !alone && !mayBeBatching
	}
	return trips || b.downstream >= breakerDownstream
}

// trip opens a closed breaker. The kind of its timer and the ID name its owner.
func (s *state) trip(b *breaker, kind timerKind, id uint64) {
	// endPause inverts newest, so the first probe is the oldest message.
	b.newest, b.countedAt = true, s.clock.LeaseMillis
	s.pauseBreaker(b, kind, id)
}

// pauseBreaker makes a breaker open, and sets its timer to the end of the pause.
func (s *state) pauseBreaker(b *breaker, kind timerKind, id uint64) {
	b.state, b.spent = api.BreakerIsOpen, 0
	s.timers.move(kind, id, &b.until, s.clock.LeaseMillis+int64(b.pauseMillis))
}

// longPauseMillis is the pause that slowly growing pauses reach in the first minute of an outage.
const longPauseMillis = 3000

// endPause makes a breaker half open, and begins a round of probes. A round has one probe, or twice as many
// as the last round if the pause is long and nothing has failed since (rule 2).
func (s *state) endPause(b *breaker, kind timerKind, id uint64) {
	s.timers.move(kind, id, &b.until, 0)
	if !s.version.ProbesWithoutResults() {
		b.beginOldRound(1)
		return
	}
	round, long := uint32(1), uint32(api.BreakerOpenMillis)
	if s.version.ProbesOften() && !b.rejected {
		long = longPauseMillis
	}
	if b.silent && b.pauseMillis >= long {
		round = min(2*b.round, probesMax)
	}
	// While probes fail, they alternate between the oldest and the newest message. Otherwise they take the oldest.
	b.newest = !b.silent && !b.newest
	b.state, b.round, b.silent = api.BreakerHalfOpen, round, true
}

// wakeConsumer ends the pause of a consumer's breaker. It returns false if the entry's budget is used up.
func (s *state) wakeConsumer(c *consumer) bool {
	if !s.work.budget.take(workTimed, 1) {
		return false
	}
	q := s.queue(c.queue)
	s.endPause(c.breaker, timerConsumerBreaker, c.serial)
	s.updateAvailable(q, c)
	s.deliverLater(q)
	return true
}

// recordLease counts a new lease as a probe of the breakers that are half open. That may open the consumer's
// breaker again, so the caller calls endTurn, which updates the consumer's place in the round robin.
func (s *state) recordLease(q *queue, c *consumer, token uint64) {
	if !s.version.ProbesWithoutResults() {
		q.breaker.addOldProbe(token)
		return
	}
	s.spendProbe(q.breaker, timerBreaker, q.id)
	s.spendProbe(c.breaker, timerConsumerBreaker, c.serial)
}

// spendProbe counts a probe of a half-open breaker. After the last probe of a round, it begins the next pause.
func (s *state) spendProbe(b *breaker, kind timerKind, id uint64) {
	if !b.isHalfOpen() {
		return
	}
	b.spent++
	if b.probesLeft() > 0 {
		return
	}
	if b.rejected || s.version.ProbesOften() {
		b.pauseMillis = api.NextProbePause(b.pauseMillis, b.rejected)
	} else {
		b.pauseMillis = min(b.pauseMillis+b.pauseMillis/2, api.BreakerOpenMillis)
	}
	s.pauseBreaker(b, kind, id)
}

// switchBreaker opens or closes a breaker by hand.
func (s *state) switchBreaker(_ *session, c *command.Breaker) Result {
	q := s.queueNamed(c.Queue)
	switch {
	case q == nil:
		return s.notFound(c.Queue, "")
	case q.breaker == nil:
		return Result{Code: api.CodeInvalid, Detail: "the queue has no circuit breaker"}
	case c.Action != api.BreakerOpen && c.Action != api.BreakerClose:
		return Result{Code: api.CodeInvalid, Detail: "action is unknown"}
	}
	// Both actions reset all breakers. One that is opened by hand has no timer, and so sends no probes.
	s.removeBreakers(q)
	q.breaker = s.newBreaker()
	if c.Action == api.BreakerOpen {
		q.breaker.state, q.breaker.byHand = api.BreakerIsOpen, true
	}
	s.deliverLater(q)
	return Result{}
}

// removeBreakers removes the breakers of a queue that has one, and of its consumers.
func (s *state) removeBreakers(q *queue) {
	s.timers.move(timerBreaker, q.id, &q.breaker.until, 0)
	q.breaker = nil
	s.closeConsumerBreakers(q)
}

// info describes a breaker for clients. From version 6 on it counts only failures, so these are all its outcomes.
func (b *breaker) info(v command.Version, now command.Clock) api.BreakerInfo {
	if b == nil {
		return api.BreakerInfo{}
	}
	failures := max(b.votes, b.downstream)
	i := api.BreakerInfo{State: b.state, ByHand: b.byHand, OpenMs: b.pauseMillis,
		Outcomes: failures, Failures: failures, Downstream: b.downstream, Probes: b.spent,
		LastError: b.lastError, LastErrorMs: b.lastErrorMillis}
	if !v.ProbesWithoutResults() {
		i.Outcomes, i.Failures, i.Probes = b.old.known, b.old.failures(), b.old.running
	}
	if b.until != 0 {
		i.UntilMs = now.OnWall(b.until) // from the lease clock to the wall clock
	}
	return i
}
