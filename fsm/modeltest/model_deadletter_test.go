package modeltest

import (
	"maps"
	"math/big"
	"slices"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

// deadLetter moves a message without a lease to the dead-letter queue. While that is full,
// the message is parked. In a dead-letter queue it removes the message. Messages that
// timers end are moved at the end of the entry, in the order that the machine chose.
func (m *Model) deadLetter(q *queue, msg *message, reason, note string) {
	m.answerRequest(msg, api.CodeDeadLettered)
	m.release(msg)
	if q.dlq == nil {
		q.dead++
		m.drop(q, deathDrops[reason], 1)
		q.remove(msg)
		return
	}
	if q.dropsDead(reason) {
		q.dead++
		m.drop(q, deathDrops[reason], 1)
		m.takeAway(q, msg)
		return
	}
	msg.death = &api.Death{
		Queue: q.name, Reason: reason, Attempts: msg.attempts, Failures: msg.failures,
		Error: m.truncate(note), AtMs: m.clock.WallMillis, History: msg.history, Forgotten: msg.forgotten,
	}
	msg.history, msg.forgotten = nil, 0 // death has them
	m.unreserveMessage(q, msg)
	msg.at, msg.expires, msg.suspect, msg.crashed, msg.delayed, msg.steady = 0, 0, false, false, false, false
	if m.commandsDone {
		m.deadByTime[q] = append(m.deadByTime[q], msg)
		msg.status = parked
		q.updateTurns()
		return
	}
	m.moveOrPark(q, msg)
}

// moveOrPark moves a message to the dead-letter queue, or parks it while that is full.
func (m *Model) moveOrPark(q *queue, msg *message) {
	if q.dlq.fits(msg.size()) != api.CauseNone {
		msg.status = parked
		q.updateTurns()
		return
	}
	m.moveToDLQ(q, msg)
}

// moveToDLQ moves a message to the end of the dead-letter queue.
func (m *Model) moveToDLQ(q *queue, msg *message) {
	q.remove(msg)
	q.dead++
	q.moved++
	m.countCopy(q.dlq, true)
	q.dlq.add(&message{id: msg.id, draft: msg.draft, enqueued: msg.enqueued, released: msg.released, moved: msg.moved, status: ready, death: msg.death,
		entered: onlyIf(m.version >= 3, m.clock.SteadyMillis)})
}

// moveParked moves parked messages to their dead-letter queues in order, as many as fit.
func (m *Model) moveParked() {
	for _, q := range m.queueList() {
		for q.dlq != nil {
			i := slices.IndexFunc(q.messages, func(msg *message) bool { return msg.status == parked })
			if i < 0 || q.dlq.fits(q.messages[i].size()) != api.CauseNone {
				break
			}
			m.moveToDLQ(q, q.messages[i])
		}
	}
}

// moveDead moves the messages that timers ended to the dead-letter queues. The machine may
// choose the order of those that end together.
func (m *Model) moveDead(effects []fsm.Effect, look Look) {
	for _, q := range m.queueList() {
		if len(m.deadByTime[q]) > 0 {
			m.moveInOrder(q, newLetters(q.dlq, effects, look))
		}
	}
	m.deadByTime = map[*queue][]*message{}
}

// moveDeadOf moves these messages of a queue that is about to be deleted. Its dead-letter
// queue is deleted with it, so the order follows from the trace events.
func (m *Model) moveDeadOf(q *queue) {
	var order []api.MessageID
	for _, e := range m.traced {
		if e.Kind == api.TraceDead && e.Queue == q.name {
			order = append(order, e.ID)
		}
	}
	m.moveInOrder(q, order)
	delete(m.deadByTime, q)
}

// moveInOrder moves these messages of a queue, one for each ID in order. Messages that did
// not fit are not listed, and come last.
func (m *Model) moveInOrder(q *queue, order []api.MessageID) {
	dying := slices.Clone(m.deadByTime[q])
	for _, id := range order {
		if i := slices.IndexFunc(dying, func(msg *message) bool { return msg.id == id }); i >= 0 {
			m.moveOrPark(q, dying[i])
			dying = slices.Delete(dying, i, i+1)
		}
	}
	for _, msg := range dying {
		m.moveOrPark(q, msg)
	}
}

// newLetters returns, in order, the IDs of the dead letters that the machine has added and
// the model has not, including those that were delivered in this entry. Older letters must
// not count, because copies of a message have the same ID.
func newLetters(dlq *queue, effects []fsm.Effect, look Look) (order []api.MessageID) {
	ids := map[uint64]api.MessageID{}
	for _, e := range effects {
		if e.Kind == fsm.EffectDeliver && e.Incarnation == dlq.id {
			ids[e.Place] = e.ID
		}
	}
	for _, info := range look(dlq.name) {
		ids[info.Place] = info.ID
	}
	for _, seq := range slices.Sorted(maps.Keys(ids)) {
		if seq > dlq.lastSeq {
			order = append(order, ids[seq])
		}
	}
	return order
}

// blocked reports whether a message group waits, because one of its messages waits for a
// retry or for a reserved consumer.
func (q *queue) blocked(l *subqueue) bool {
	for _, msg := range q.messagesOf(l) {
		if (msg.status == retrying && q.settings.GroupFailure != api.GroupSkip) || msg.waitsForConsumer() {
			return true
		}
	}
	return false
}

// holder returns the consumer that has leases of a subqueue, or nil.
func (q *queue) holder(l *subqueue) *consumer {
	for _, msg := range q.messagesOf(l) {
		if msg.status == leased {
			return msg.holder
		}
	}
	return nil
}

// headFailed applies the group failure policy after a message of the group has failed
// finally.
func (q *queue) headFailed(l *subqueue) {
	if l.group == "" {
		return
	}
	switch q.settings.GroupFailure {
	case api.GroupPark:
		l.parked = true
	case api.GroupDead:
		l.deadLettering = true
	}
	q.updateTurns()
}

// deadLetterGroup moves the other messages of groups to the dead-letter queue after the
// failed one.
func (m *Model) deadLetterGroup() {
	for _, q := range m.queueList() {
		for _, l := range q.subqueues {
			if !l.deadLettering {
				continue
			}
			for _, msg := range q.messagesOf(l) {
				if msg.status == leased || msg.status == parked {
					continue
				}
				m.deadLetter(q, msg, api.DeathGroup, "")
			}
		}
	}
}

func (m *Model) resume(x *command.GroupResume) Outcome {
	q := m.queues[x.Queue]
	if q == nil {
		return answer(api.CodeNotFound)
	}
	for _, l := range q.subqueues {
		if l.group != "" && l.group == x.Group {
			l.parked = false
			q.prune()
			q.updateTurns()
			return Outcome{Code: api.CodeOK, Value: uint64(len(q.messagesOf(l)))}
		}
	}
	return answer(api.CodeNotFound)
}

// retry makes a message ready for its next attempt, at once or after a delay.
func (m *Model) retry(q *queue, msg *message, e ending) {
	wait := e.delay
	if wait == 0 && e.retryDelay {
		failures := msg.failures
		if e.abandoned || (m.version >= 6 && e.outcome == downstream && !e.uncounted) {
			failures = min(msg.attempts, msg.forgotten+uint32(len(msg.history)))
		}
		wait = delay(q.settings, msg, failures)
		if e.longest > 0 {
			wait = min(wait, e.longest)
		}
	}
	protected := m.version >= 9 && (q.settings.FailureLimit > 0 || delay(q.settings, msg, 1) > 0)
	passed := (wait > 0 || protected) && e.abandoned && q.dlq != nil && min(msg.attempts, msg.forgotten+uint32(len(msg.history))) >= 10
	if wait = max(wait, onlyIf(passed, e.stepsAside)); wait > 0 {
		msg.status, msg.at = retrying, m.clock.LeaseMillis+wait
	}
	if passed && !e.stays {
		q.lastSeq++
		msg.seq = q.lastSeq
		q.sortBySeq()
	}
}

// delay returns the delay before the next attempt. It computes with numbers of any size, so
// it cannot overflow.
func delay(s api.QueueSettings, msg *message, failures uint32) int64 {
	n := int64(max(1, failures))
	d := big.NewInt(int64(s.RetryBaseMs))
	switch s.Retry {
	case api.RetryImmediate:
		return 0
	case api.RetryLinear:
		d.Mul(d, big.NewInt(n))
	case api.RetryExponential:
		d.Mul(d, new(big.Int).Exp(big.NewInt(int64(s.RetryFactor)), big.NewInt(n-1), nil))
	}
	wait := int64(s.RetryMaxMs)
	if d.Cmp(big.NewInt(wait)) < 0 {
		wait = d.Int64()
	}
	return wait - int64(jitter(msg)%uint64(wait/4+1))
}

// jitter returns a number that depends only on the message and the attempt.
func jitter(msg *message) uint64 {
	return mix(mix(msg.id.Index) ^ uint64(msg.id.Position) ^ uint64(msg.attempts)<<32)
}

// mix is splitmix64.
func mix(x uint64) uint64 {
	x += 0x9e3779b97f4a7c15
	x ^= x >> 30
	x *= 0xbf58476d1ce4e5b9
	x ^= x >> 27
	x *= 0x94d049bb133111eb
	x ^= x >> 31
	return x
}

// firstRetry returns when the first message waiting for a retry is ready; 0: there is none.
func (q *queue) firstRetry() (first int64) {
	for _, msg := range q.messages {
		if msg.status == retrying && (first == 0 || msg.at < first) {
			first = msg.at
		}
	}
	return first
}

// retryNow makes the messages ready whose retry is due, by time and sequence number.
func (m *Model) retryNow(q *queue) {
	for at := q.firstRetry(); at != 0 && at <= m.clock.LeaseMillis; at = q.firstRetry() {
		for _, msg := range q.messages {
			if msg.status == retrying && msg.at == at {
				msg.status, msg.at = ready, 0
				q.updateTurns()
			}
		}
	}
}
