package client

import (
	"math"
	"slices"
	"time"

	"github.com/ferrymq/ferrymq/transport/api"
)

// The confirmed messages of one caller must be stored in the order of the calls. That is hard because
// several batches (the messages of one frame) are in flight at once, and a busy queue may refuse a
// message that the client then repeats. A later message must not be stored in the meantime.
//
// A send queue holds the batches for one queue or topic. A message is asynchronous (PublishAsync), or
// belongs to a call, whose caller waits (Publish and PublishBatch, see call.go). Three rules keep the
// order:
//
//  1. A send queue sends its batches in order. The predecessor of a batch is the last unanswered batch
//     that may have earlier messages of the same callers.
//  2. No message is stored behind one that will be repeated. The cluster sees to that if the batch is
//     chained: it names its predecessor, and the refusals that stop the chain (api.Stop).
//  3. Messages are repeated from the first refused one on, when all that were sent behind it are
//     answered. Asynchronous messages return to the front of their send queue. The messages of a call
//     return to the caller (see publisher), so that they leave the window to other queues.
//
// For example, the chained batches [1 2 3] and [4 5] are in flight. The cluster stores 1, refuses 2 as
// busy, and so stores none of 3, 4 and 5. The send queue waits for both answers (it is draining) and
// for a pause. Then it sends the messages from 2 on again.

const (
	// idleSendQueues is how many send queues without messages are kept in memory.
	idleSendQueues = 1024
	// manyQueues is the most queues that each message can go to without filling a log
	// entry. A connection has at most 12,000 messages in flight, and an entry puts at
	// most 100,000 into subscriptions: 8 * 12,000 fits, and 9 * 12,000 does not.
	manyQueues = 8
	// attemptCopies is how many copies of messages one batch should put into queues. It is half of the limit of
	// a log entry, because batches of other publishers share the entry, and what exceeds the limit is refused.
	attemptCopies = api.MaxFanOut / 2
)

// sendQueueKey identifies a send queue. Messages of PublishUnconfirmed have separate send queues, and
// messages for exchanges (routed messages) share the send queue without a name.
type sendQueueKey struct {
	queue       string
	unconfirmed bool
}

// sendQueue holds the messages for one queue that wait to be sent, in order. The outbox's mutex
// guards it.
type sendQueue struct {
	sendQueueKey
	batches  []*batch // waiting; only the last one grows
	inFlight int      // batches that are sent and unanswered
	async    []*batch // the asynchronous ones among them, in order
	listed   bool     // in the outbox's list of send queues that may send
	pushed   uint64   // number of messages ever added; a batch has the position of its first message in batch.first
	width    int      // queues that each message of the last batch went to, if more than manyQueues; otherwise 0

	// The rest is about repeating asynchronous messages.
	ramp      ramp      // limits the size of the attempts after a refusal
	draining  bool      // messages have returned, and batches that were sent behind them are unanswered
	notBefore time.Time // end of the pause after a refusal
	refused   *Error    // the last refusal that was repeated, since the send queue was empty
	extended  time.Time // with WithRetryBusy: no message times out before, because the queue took one
	stuck     bool      // with WithRetryBusy: messages have timed out, and the queue took none since
}

// predecessor returns the unanswered batch that b has to follow, or nil. If b's call has unanswered
// batches, that is the last of them. Otherwise it is the last unanswered asynchronous batch; for a
// batch that continues a call, the last that began before the call. The batches of other calls do not
// count, because concurrent calls have no order.
//
// It is enough to look at the first message of b. Only the first call in a batch can have earlier
// batches, and those follow the asynchronous messages already.
func (l *sendQueue) predecessor(b *batch) *batch {
	before := uint64(math.MaxUint64)
	if c := b.messages[0].call; c != nil {
		if n := len(c.sent); n > 0 {
			return c.sent[n-1]
		}
		// own means that b continues or repeats a call. since is the position at which that call began. Asynchronous
		// batches from there on were published after the call, so b need not follow them.
		if b.own {
			before = c.since
		}
	}
	for _, p := range slices.Backward(l.async) {
		if p.first < before {
			return p
		}
	}
	return nil
}

// waits reports whether the first batch has to wait: during the pause after a refusal, or for the
// answer to its predecessor.
func (l *sendQueue) waits() bool {
	if l.draining || !l.notBefore.IsZero() {
		return true
	}
	b := l.batches[0]
	b.compact() // removes the messages that their callers have withdrawn
	// A batch without messages has no order to keep.
	if len(b.messages) == 0 {
		return false
	}
	p := l.predecessor(b)
	switch {
	case p == nil:
		return false
	case l.ramp.slowed() && (b.async || (l.refused != nil && l.refused.held)): // a refusal is likely: one batch at a time
		return true
	case b.async && l.width*(len(p.messages)+len(b.messages)) > attemptCopies: // their copies may not fit into one log entry
		return true
	}
	// A batch can be chained only to a chained one. Unconfirmed messages have no order to keep.
	return !l.unconfirmed && !p.chained
}

// link prepares a batch for sending, and records that it is in flight. It sets the refusals that will
// be repeated (b.stop), the predecessor (b.follows), and whether it is chained. retryBusy and
// repeats are the options of the Conn.
func (l *sendQueue) link(b *batch, retryBusy bool, repeats api.Stop) {
	// Unconfirmed batches are chained only if they are for exchanges (routes). A lost one must not affect the
	// following ones.
	chains := l.routes() || !l.unconfirmed
	switch {
	// StopBusy repeats every busy refusal, and StopBrief only those that end within a few log entries. A stuck send
	// queue has waited out a whole timeout in vain, so it falls back to StopBrief. A call with a single message has
	// no later message to hold back, so it stops only at the refusals of its predecessor (below).
	case b.list: // of calls with several messages
		b.stop = repeats
	case b.async && retryBusy && !l.unconfirmed && !l.stuck:
		b.stop = api.StopBusy
	case b.async:
		b.stop = api.StopBrief
	}
	if p := l.predecessor(b); p != nil && chains {
		// The values of Stop rise with what they cover. b must stop at all refusals that its predecessor repeats.
		b.follows, b.stop = p.number, max(b.stop, p.stop)
	}
	b.chained = chains && b.stop != api.StopNever
	b.sent = true
	l.inFlight++
	if b.async {
		l.async = append(l.async, b)
	}
	for c := range b.lists {
		c.sent = append(c.sent, b)
	}
}

// sendAlone makes the successors of a session's first batch wait for its answer (see ahead). If its one message is
// refused, a whole burst chained to it would be written to the log in vain.
func (o *outbox) sendAlone(b *batch) {
	o.mu.Lock()
	defer o.mu.Unlock()
	b.chained = b.follows != 0
}

// unlink records that a batch is no longer in flight.
func (l *sendQueue) unlink(b *batch) {
	is := func(other *batch) bool { return other == b }
	l.inFlight--
	if b.async {
		l.async = slices.DeleteFunc(l.async, is)
		l.draining = l.draining && len(l.async) > 0 // draining ends with the last answer
	}
	for c := range b.lists {
		c.sent = slices.DeleteFunc(c.sent, is)
	}
}

// noteWidth estimates from an answered batch to how many queues each of the next messages will go. A
// topic or exchange copies a message to many queues, and a log entry has a limit of such copies. The
// Value of the result is the number of copies.
func (l *sendQueue) noteWidth(b *batch) {
	accepted := uint64(0)
	for i := range b.messages {
		if verdictOf(&b.result, i).Code.Accepted() {
			accepted++
		}
	}
	switch {
	case accepted == 0: // nothing to learn from, so the estimate stays
	case b.result.Value > manyQueues*accepted:
		// The average, rounded up. The limit lets fitting allow at least one message.
		l.width = int(min((b.result.Value+accepted-1)/accepted, attemptCopies))
	default:
		l.width = 0
	}
}

// fitting returns how many of n messages are likely to fit into a log entry. The others would be written to
// the log, refused, and written again. For example, if each message goes to 1,000 queues, 50 messages fit.
func (l *sendQueue) fitting(n int) int {
	if l.width == 0 {
		return n
	}
	return min(n, attemptCopies/l.width)
}

// insert adds a batch to the send queue, before the messages that were published after it.
func (l *sendQueue) insert(b *batch) {
	i := 0
	for i < len(l.batches) && l.batches[i].first <= b.first {
		i++
	}
	l.batches = slices.Insert(l.batches, i, b)
}

// deadline returns when an asynchronous batch times out. A batch that waits behind a refusal times out
// a little earlier. Otherwise a last attempt could be in flight at the deadline, and the callback would
// get an unknown outcome in place of the refusal.
func (l *sendQueue) deadline(b *batch, timeout time.Duration) time.Time {
	at := b.deadline
	if l.extended.After(at) {
		at = l.extended
	}
	if !b.sent && l.refused != nil {
		return at.Add(-answerMargin(timeout))
	}
	return at
}

// giveUp handles the timeout of a batch that was not sent. If it waited behind a refusal, the next
// messages are tried only once, and without a pause.
func (l *sendQueue) giveUp(now time.Time) {
	l.stuck = l.refused != nil
	if !l.notBefore.IsZero() {
		l.notBefore = now
	}
}

// repeat looks at an answered asynchronous batch, and puts the messages that must be published again
// back into the send queue. Those are the messages behind the last accepted one whose refusal is among
// b.stop. It also sets the pause and the size of the next attempt.
func (o *outbox) repeat(b *batch) {
	sq, now := b.sendQueue, time.Now()
	// from is the index behind the last accepted message. To repeat an earlier one would break the order.
	accepted, from := 0, 0
	for i := range b.messages {
		if verdictOf(&b.result, i).Code.Accepted() {
			accepted, from = accepted+1, i+1
		}
	}
	if sq.unconfirmed {
		from = 0 // they have no order to keep, and no callback that could report a refusal
	}
	// The queue makes progress, so the waiting messages get a full timeout again.
	if accepted > 0 && o.retryBusy {
		sq.extended, sq.stuck = now.Add(o.timeout), false
	}
	again := func(i int) bool { return i >= from && b.stop.At(verdictOf(&b.result, i)) }
	first := from
	for first < len(b.messages) && !again(first) {
		first++
	}
	if first == len(b.messages) {
		// Nothing is repeated, so the attempts may grow. But the next batch is likely to be refused if the node
		// itself is busy, or if messages go to many queues. Those behind it would be sent in vain, so slow
		// makes the send queue send one at a time.
		sq.ramp.passed()
		if (b.result.Code == api.CodeBusy && isNodeRefusal(&b.result)) || sq.width > 0 {
			sq.ramp.slow()
		}
		return
	}
	// Nothing is repeated after the outbox has closed, or when the time of unconfirmed messages is up.
	if o.err != nil || (sq.unconfirmed && !now.Before(b.deadline)) {
		return
	}
	if _, err := b.outcome(first); asError(err).Code == api.CodeBusy {
		sq.refused = asError(err)
		// Only the first refusal starts a pause. The outbox resumes the send queues in paused.
		if sq.notBefore.IsZero() {
			sq.notBefore = now.Add(sq.ramp.refused(accepted, sq.refused))
			o.paused = append(o.paused, sq)
		}
	}
	sq.ramp.lower(b.nextMost)
	next := o.move(b, again)
	next.repeated = true            // no new message may join it
	b.moved = len(next.messages)    // next reports the results of these messages in place of b
	sq.draining = len(sq.async) > 0 // rule 3
	if b.result.Code == api.CodeBusy && isNodeRefusal(&b.result) {
		for _, waiting := range sq.batches {
			waiting.shrink()
		}
	}
}

// split leaves n messages in a batch that is about to be sent, and returns the others to the
// send queue.
func (o *outbox) split(b *batch, n int) {
	rest := o.move(b, func(i int) bool { return i >= n })
	clear(b.messages[n:])
	b.messages, b.records = b.messages[:n], b.records[:len(b.records)-len(rest.records)]
}

// move copies the messages of b that moves selects, at least one, to a new batch in the send queue.
// From then on the new batch reports their results, so move updates the calls and runs that point to
// them.
func (o *outbox) move(b *batch, moves func(i int) bool) *batch {
	// Flush waits until everything in a generation has left it. The new batch joins the generation of b, so that a
	// Flush that waits for b also waits for the moved messages.
	gen := b.gen
	if gen == nil { // it was sent without confirm
		gen = o.barrier.enter()
	} else {
		gen.again()
	}
	next := newBatch(b.sendQueue, b.sharing, gen)
	next.deadline, next.repeated = b.deadline, b.repeated
	locations := make([]location, len(b.messages)) // the batch and index of each message afterwards
	from, to := 0, 0                               // the bytes of m in b.records
	all := true
	for i := range b.messages {
		all = all && moves(i)
	}
	if all { // as at each retry of a blocked publisher, which should copy nothing
		next.records, b.records = b.records, next.records
	}
	for i, m := range b.messages {
		from, to = to, to+m.size
		locations[i] = location{b, i}
		if !moves(i) {
			continue
		}
		if len(next.messages) == 0 {
			next.first = b.first + uint64(i)
		}
		locations[i] = location{next, len(next.messages)}
		if !all {
			next.records = append(next.records, b.records[from:to]...)
		}
		next.messages = append(next.messages, m)
		if m.call != nil {
			m.call.locations[m.index] = locations[i]
		}
	}
	b.sendQueue.insert(next)
	if b.async {
		o.runs = moveRuns(o.runs, b, locations)
	}
	return next
}

// moveRuns returns the publish order after the messages of b have got new locations. A run is a range of
// messages in one batch. The outbox lists its asynchronous messages as runs, to call their callbacks in order.
func moveRuns(old []run, b *batch, locations []location) []run {
	runs := make([]run, 0, len(old)+1)
	for _, r := range old {
		if r.batch != b {
			runs = append(runs, r)
			continue
		}
		for _, p := range locations[r.from:r.to] {
			runs = appendRun(runs, p.batch, p.index)
		}
	}
	return runs
}
