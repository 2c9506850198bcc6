package logcheck

import (
	"strings"

	"github.com/ferrymq/ferrymq/internal/logs/logjson"
	"github.com/ferrymq/ferrymq/jepsen/history"
)

// An AMQP or SQS client sees no log position and no token. So its deliveries are compared with the leases of the
// log by queue and key: it cannot have got a message more often than the log leases it.

// knownByKey reports whether an AMQP or SQS client got a delivery.
func knownByKey(o *history.Op) bool { return o.Token == 0 && o.ID == history.LogPosition{} }

// target returns the queue or topic to which message i is published, or the exchange that routes it.
func target(queue string, m *logjson.Messages, i int) string {
	if i < len(m.Addresses) {
		return "exchange " + m.Addresses[i].Exchange
	}
	return queue
}

// The log has only the first bytes of a body. In an envelope of SNS they end within its MessageId, before the key.
const (
	envelopeStart   = `{"Type":"Notification","MessageId":"`
	envelopeIDBytes = 24
)

// shortID returns the part of a MessageId that the log has.
func shortID(id string) string { return id[:min(len(id), envelopeIDBytes)] }

// identify returns the key in a body of the log, and the target under which it may be stored once. A topic stores a
// message both raw and in an envelope. The key of an envelope is known only if a client has received it.
func (x *comparison) identify(to, body string) (message stored, ok bool) {
	if id, wrapped := strings.CutPrefix(body, envelopeStart); wrapped {
		key, ok := x.envelopes[shortID(id)]
		return stored{"envelopes of " + to, key}, ok
	}
	key, err := history.ParseKey([]byte(body))
	return stored{to, key}, err == nil
}

// deliveriesByKey compares the deliveries to such clients with the leases. It adds the tokens of their
// messages to seen.
func (x *comparison) deliveriesByKey(all []*history.Op, seen map[uint64]bool) {
	leased := map[stored]int{}
	for _, o := range all {
		leased[stored{o.Queue, o.Key}] = 0
	}
	for i := range x.r.leases {
		l := &x.r.leases[i]
		message := stored{l.queue, x.keys[l.id]}
		if _, got := leased[message]; got {
			leased[message]++
			seen[x.r.base+uint64(i)] = true
		}
	}
	for _, o := range all {
		message := stored{o.Queue, o.Key}
		if leased[message]--; leased[message] < 0 {
			x.wrong(o, "the log leases it less often")
		}
	}
}
