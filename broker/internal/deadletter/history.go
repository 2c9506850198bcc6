package deadletter

import (
	"encoding/binary"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
	"github.com/ferrymq/ferrymq/transport/table"
)

// A message that goes through a dead-letter exchange can die again and again, and remembers its deaths in two
// ways:
//
//   - The history is for programs. It is the header x-death as RabbitMQ writes it: an array of tables, the
//     newest first, with one table and a count for each pair of queue and reason.
//   - The trail is for the broker. It has the queues that the message must not enter again, so that it does
//     not circle for ever.
//
// For example, a message expires in queue A, and then in queue B, whose exchange leads back to A. Its trail
// is A, B, so it does not enter A. If a consumer had rejected it in B, the trail would be empty: a circle in
// which a client takes part is allowed.

const (
	historyHeader = "x-death"
	firstPrefix   = "x-first-death-"
	lastPrefix    = "x-last-death-"

	reasonRejected = "rejected"
)

// reasons has RabbitMQ's names for the reasons of a death.
var reasons = map[string]string{
	api.DeathRejected: reasonRejected, api.DeathGroup: reasonRejected,
	api.DeathExpired: "expired", api.DeathOverflow: "maxlen", api.DeathFailures: "delivery_limit",
}

// death is one death of a message. Its names are those that AMQP programs know.
type death struct {
	queue, reason string
	at            time.Time
	exchange      string // of the publish that brought the message into the queue, like key
	key           string
	expiration    string // the property that the message had
}

// entry is one table of a history.
type entry struct {
	queue, reason string
	count         int64
	fields        table.Table // without the count
}

// history is the decoded header x-death.
type history []entry

// historyOf returns the history in a message's headers. A publisher can set the header to anything, so items that
// are no tables are skipped. Of several tables with the same queue and reason only the first is kept. If it has no
// count, the number of those tables becomes its count.
func historyOf(headers table.Table) (h history) {
	type place struct {
		index   int  // in h, of the first table with this queue and reason
		counted bool // that table has a count of its own
	}
	seen := map[[2]string]place{}
	list, _ := headers.Get(historyHeader)
	for item := range list.Items() {
		fields, ok := item.Table()
		if !ok {
			continue
		}
		e := entry{queue: textOf(fields, "queue"), reason: textOf(fields, "reason"), count: 1, fields: fields.Without("count")}
		key := [2]string{e.queue, e.reason}
		if first, again := seen[key]; again {
			if !first.counted {
				h[first.index].count++
			}
			continue
		}
		count, _ := fields.Get("count")
		n, counted := count.Int()
		e.count = max(n, 1)
		seen[key], h = place{len(h), counted}, append(h, e)
	}
	return h
}

func textOf(t table.Table, name string) string {
	v, _ := t.Get(name)
	text, _ := v.Text()
	return text
}

// with returns the history after one more death. An earlier death in the same queue for the same reason
// is counted again and moves to the front; its time and keys stay.
func (h history) with(d *death, headers table.Table) history {
	i := slices.IndexFunc(h, func(e entry) bool { return e.queue == d.queue && e.reason == d.reason })
	if i < 0 {
		return slices.Concat(history{{queue: d.queue, reason: d.reason, count: 1, fields: d.fields(headers)}}, h)
	}
	again := h[i]
	again.count = max(again.count, again.count+1) // max keeps the count from overflowing
	return slices.Concat(history{again}, h[:i], h[i+1:])
}

// fields returns the table for the first death with this queue and reason. As in RabbitMQ, its routing keys include
// those of the header CC, but not of BCC.
func (d *death) fields(headers table.Table) (t table.Table) {
	keys := []table.Value{table.Text(d.key)}
	copies, _ := headers.Get("CC")
	for key := range copies.Items() {
		if key.Type == table.TypeText {
			keys = append(keys, key)
		}
	}
	t = table.Append(t, "reason", table.Text(d.reason))
	t = table.Append(t, "queue", table.Text(d.queue))
	t = table.Append(t, "time", table.Time(d.at))
	t = table.Append(t, "exchange", table.Text(d.exchange))
	t = table.Append(t, "routing-keys", table.Array(keys...))
	if d.expiration != "" {
		t = table.Append(t, "original-expiration", table.Text(d.expiration))
	}
	return t
}

// write returns the headers with the history h, whose newest death is d.
func (h history) write(headers table.Table, d *death) table.Table {
	if _, diedBefore := headers.Get(historyHeader); !diedBefore { // the headers x-first-death-* are written only once
		headers = d.summarize(headers, firstPrefix)
	}
	items := make([]table.Value, len(h))
	for i, e := range h {
		items[i] = table.Nested(append(table.Append(nil, "count", table.Int(e.count)), e.fields...))
	}
	return d.summarize(headers.Without(historyHeader).With(historyHeader, table.Array(items...)), lastPrefix)
}

// summarize returns the headers with the exchange, queue and reason of d, each under a name that begins with
// prefix, such as x-last-death-queue. Former values are replaced.
func (d *death) summarize(headers table.Table, prefix string) table.Table {
	exchange, queue, reason := prefix+"exchange", prefix+"queue", prefix+"reason"
	headers = headers.Without(exchange, queue, reason).With(exchange, table.Text(d.exchange))
	return table.Append(table.Append(headers, queue, table.Text(d.queue)), reason, table.Text(d.reason))
}

// trail has the IDs of the queues in which a message has died since a client last published or rejected
// it, the oldest first. It must not enter them again, or it would circle without any client's doing.
// The trail is an attribute of the record, so it fits into a message of any size.
type trail []uint64

// trailMax is the number of IDs that always fit into the attribute.
const trailMax = record.TrailMax / binary.MaxVarintLen64

func decodeTrail(b []byte) (t trail) {
	for id, n := binary.Uvarint(b); n > 0 && len(t) < trailMax; id, n = binary.Uvarint(b) {
		t, b = append(t, id), b[n:]
	}
	return t
}

func (t trail) encode() string {
	var b []byte
	for _, id := range t {
		b = binary.AppendUvarint(b, id)
	}
	return string(b)
}

// with returns the trail after one more death. It reuses the memory of t.
func (t trail) with(queueID uint64, reason string) trail {
	switch i := slices.Index(t, queueID); {
	case reason == reasonRejected: // a client has taken part, so the trail starts again
		return nil
	// The queue is in the trail, so no exchange can have brought the message here. It was moved back, and may take
	// the same way again: the trail is cut at this queue.
	case i >= 0: // died here before
		t = t[:i]
	// A random queue is forgotten. If it were always the oldest, a circle longer than trailMax would never be
	// found.
	case len(t) == trailMax: // the trail is full
		i = rand.IntN(trailMax)
		t = slices.Delete(t, i, i+1)
	}
	return append(t, queueID)
}
