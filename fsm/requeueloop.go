package fsm

import "github.com/ferrymq/ferrymq/transport/api"

// A consumer that returns a message without backoff gets it again at once, which can go on for ever and
// keep the cluster busy. This file detects such a requeue loop, for explanations, metrics and the console.
//
//  1. A return counts if it has no backoff, and the message has returned loopReturns times. Returns with and without
//     a failure are counted apart. Two returns are enough if the consumer has a streak: it has failed loopStreak
//     times without an ack, on messages that had failed before.
//  2. A step is such a return at least loopStepMillis after the last step. A loop needs two steps, so a
//     short burst is none. The time between two steps is a gap (pause in the names below).
//  3. The loop ends when the message that returned last is acked, or the returns stop for a while (recent).
//
// The counters of a queue cannot tell a loop from many retries with backoff, and a message has no history of
// returns without a failure. So each replica notes the returns as it applies them. Like the trace, these notes
// are in no snapshot and must never decide the outcome of an entry.

const (
	loopReturns       = 10     // returns of one message that are a loop
	loopStreak        = 50     // repeated failures at one consumer, without an ack, that are a loop too
	loopBackoffMillis = 10     // a shorter delay is no backoff
	loopStepMillis    = 1000   // returns within this time count as one step; a loop has at least two
	loopQuietMillis   = 3000   // a loop has ended after this time and two of its gaps without a return
	loopPauseMillis   = 60_000 // the longest gap within a loop
)

// LoopRemedy is what would end a requeue loop.
type LoopRemedy uint8

const (
	LoopNeedsBackoff  LoopRemedy = iota // the messages fail, and the queue has no backoff
	LoopNeedsLimit                      // they fail, and backoff would not delay them
	LoopNeedsPause                      // no failure counts, so no retry setting applies; the operator must pause the queue
	LoopNeedsFailures                   // the same, because workers of AMQP 1.0 release the messages
)

// RequeueLoop describes the last return of a message in a requeue loop.
type RequeueLoop struct {
	ID         api.MessageID
	Deliveries uint32
	Remedy     LoopRemedy
}

// requeueLoop has a queue's notes on the returns that count. It is a loop only from its second step on.
type requeueLoop struct {
	RequeueLoop
	stepAt int64 // wall clock of the last step
	pause  int64 // the longest recent gap; 0: there was only one step

	uncountedAt int64 // wall clock of the last return that needs LoopNeedsPause
}

// recent reports whether a return at the time at still counts at now. A slower loop is remembered longer, so that it
// does not seem to end between its steps: with 5 s between steps, a return counts for 3 + 2*5 = 13 s.
func (p *requeueLoop) recent(at, now int64) bool {
	return now-at <= min(loopQuietMillis+2*p.pause, loopPauseMillis)
}

func (s *view) RequeueLoop(queueID uint64, wallMillis int64) (_ RequeueLoop, running bool) {
	q, ok := s.queues.Get(queueID)
	// There is no gap until the second step (rule 2). A queue that is empty, or that an operator has paused,
	// delivers nothing, so its loop does not run.
	if !ok || q.loop == nil || q.loop.pause == 0 || q.paused || q.messageCount() == 0 {
		return RequeueLoop{}, false
	}
	return q.loop.RequeueLoop, q.loop.recent(q.loop.stepAt, wallMillis)
}

// noteLoop is called when the message of a lease returns to its queue after delay. If the return counts by
// rule 1, it updates the queue's loop, and chooses the remedy to suggest.
func (s *state) noteLoop(q *queue, c *consumer, l *lease, m *message, e *ending, delay int64) {
	returns := e.loopCount(c, l, m)
	released := e.reason == api.ReasonReleased && e.delay == 0    // its short wait ends no loop
	if (delay >= loopBackoffMillis && !released) || returns < 2 { // it has backoff, or is no repeated return
		return
	}
	// A consumer without a prefetch limit goes through the whole backlog before it sees a message again. Ten such
	// rounds can take hours, but the streak finds the loop in the second. The streak does not grow if the queue's
	// failure limit is at most loopReturns (failuresUsed), because that limit soon ends the retries.
	if e.failed && !q.failuresUsed(loopReturns) {
		c.streak++
	}
	if returns < loopReturns && c.streak < loopStreak {
		return
	}
	now := s.clock.WallMillis
	// Begin a new loop if the wall clock was set back, or the last step is too long ago.
	if q.loop == nil || now < q.loop.stepAt || now-q.loop.stepAt > loopPauseMillis {
		q.loop = &requeueLoop{stepAt: now}
	}
	if pause := now - q.loop.stepAt; pause >= loopStepMillis {
		// An old long gap fades by a quarter with each step.
		q.loop.stepAt, q.loop.pause = now, max(pause, q.loop.pause*3/4)
	}
	remedy := LoopNeedsPause
	switch {
	case released:
		remedy = LoopNeedsFailures
	case q.deadLetter == 0: // a dead-letter queue has no settings of its own
	// Backoff would delay a failure of the message, and also one of a service behind the consumer (downstream). It
	// would not replace a delay that the consumer has named. Nor would it help with SQS (sqsDoor; a door is the
	// protocol of a take): there a loop sets the visibility timeout to 0, which skips the backoff.
	case e.backsOff(s.version, m) && delay == 0 && c.taker.Door != sqsDoor:
		remedy = LoopNeedsBackoff
	// A failure limit ignores downstream failures, so one that backoff would not delay keeps LoopNeedsPause.
	case e.failed:
		remedy = LoopNeedsLimit
	}
	if remedy == LoopNeedsPause {
		q.loop.uncountedAt = now
	} else if q.loop.recent(q.loop.uncountedAt, now) {
		// Keep the advice to pause the queue. Suppose that a message makes its consumer close the channel, and so
		// returns without a failure. The client pika first rejects the other messages that it has prefetched. These
		// are healthy, but fail in each round. A failure limit would hit only them, and not the message that loops.
		return
	}
	q.loop.RequeueLoop = RequeueLoop{api.MessageID{Group: s.group, Index: m.index, Position: m.position}, m.attempts, remedy}
}

// noteSettled notes that a consumer has acked or failed a message. The ack of a looping message ends its loop.
func (s *state) noteSettled(q *queue, c *consumer, l *lease, e *ending) {
	// settledAt marks the last time at which the consumer was seen to work on a message. s.tokens is the newest lease
	// token. So a lease with a token up to settledAt was waiting behind that message, and loopCount does not blame it.
	//
	// Every outcome but toReady counts as work, such as an ack. So does a failure of the oldest message that the
	// consumer holds, as consumers normally work in the order of delivery. A failure of a newer one does not:
	// pika rejects prefetched messages while it still holds the one that loops.
	if e.outcome != toReady || ((e.failed || e.downstream) && !c.holdsOlder(l)) {
		c.settledAt = s.tokens
	}
	if e.outcome == toDone {
		c.streak = 0
	}
	if q.loop != nil && e.outcome == toDone && l.id() == (messageID{q.loop.ID.Index, q.loop.ID.Position}) {
		q.loop = nil
	}
}

// loopCount returns how often a message has returned with a failure, if this ending is one, and otherwise
// how often it has returned without a failure. It returns 0 if the ending is no sign of a loop.
func (e *ending) loopCount(c *consumer, l *lease, m *message) uint32 {
	failed := m.failedAttempts()
	switch {
	case e.cause == api.CauseExpired && l.millis > 0: // the lease was its backoff, as in SQS
		return 0
	case e.failed || e.downstream || e.unblamed():
		return failed
	// A consumer that stops also returns the messages that it had only prefetched, and these cause no loop. So a
	// return without a failure counts only if work on the message may have begun (e.lost). It is taken as not begun
	// if the consumer only peeked, has worked on another message since it got this one (noteSettled), or still holds
	// an older one.
	case !e.lost || c.taker.Door == peekingDoor || l.token <= c.settledAt || c.holdsOlder(l):
		return 0
	}
	return m.attempts - failed
}

// holdsOlder reports whether a consumer still holds a message that it got before a lease.
func (c *consumer) holdsOlder(l *lease) bool {
	oldest, _, holds := c.leased.Min()
	return holds && oldest < uint64(l.number)
}

// peekingDoor is the protocol that shows messages by taking and returning them, which is no loop.
const peekingDoor = "management"
