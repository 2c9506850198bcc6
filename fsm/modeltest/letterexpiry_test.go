package modeltest

import (
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/api"
)

// The model of dead letters that expire.

// letterTTL returns after how long the messages of a dead-letter queue expire; 0: never.
func (q *queue) letterTTL() int64 {
	if q.source == nil || q.source.options.forwards() {
		return 0
	}
	return int64(q.source.options.rules.DeadLetterTTLMs)
}

// setOptions changes the options of a queue, and notes the clocks if its letters begin to expire.
func (m *Model) setOptions(q *queue, o options) {
	o.dropsRefused = q.options.dropsRefused
	if q.options.equal(options{}) {
		o.dropsRefused = m.version >= 4 && o.labels[vhost.DeclarationLabel] != ""
	}
	was := q.dlq.letterTTL()
	q.setOptions(o)
	q.creditUntil = onlyIf(o.rules != api.QueueRules{}, q.creditUntil)
	if was == 0 {
		q.dlq.expiringSince = m.clock
	}
	for _, msg := range q.messages {
		if q.keepsOrder() {
			m.putBack(q, msg)
		}
		if !o.rules.Unique && msg.status == leased {
			m.releaseSuccessor(q, msg)
		}
	}
}

// letterExpires returns when a message expires as a dead letter, on the steady clock; 0: never.
func (q *queue) letterExpires(msg *message) int64 {
	if q.letterTTL() == 0 {
		return 0
	}
	entered := msg.entered
	if since := q.expiringSince; entered == 0 {
		entered = since.SteadyMillis - max(0, since.WallMillis-msg.death.AtMs)
	}
	return max(1, entered+q.letterTTL())
}

// nextLetter returns the dead letter that expires next. Only the first ready one and the first waiting one
// count: the times of letters from before version 3 may be out of order.
func (q *queue) nextLetter() (first *message, at int64) {
	seen := map[bool]bool{}
	for _, msg := range q.messages {
		waits := msg.status == retrying || msg.waitsForConsumer()
		if msg.status == leased || seen[waits] {
			continue
		}
		seen[waits] = true
		if due := q.letterExpires(msg); due != 0 && (first == nil || due < at) {
			first, at = msg, due
		}
	}
	return first, at
}

// expireLetters deletes the dead letters whose time is over.
func (m *Model) expireLetters() {
	for _, q := range m.queueList() {
		for msg, at := q.nextLetter(); msg != nil && at <= m.clock.SteadyMillis; msg, at = q.nextLetter() {
			m.expire(q, msg)
		}
	}
}
