package deadletter

import (
	"slices"
	"time"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
	"github.com/ferrymq/ferrymq/transport/routed"
	"github.com/ferrymq/ferrymq/transport/table"
)

// A dead letter that goes through an exchange is published again as a copy, which must look as it would in
// RabbitMQ. This file makes the copy. As far as the limit of its size allows, the copy:
//
//   - loses its time to live, delay, deadline and deduplication ID;
//   - gets an envelope (AMQP's exchange, routing keys and properties) that names the dead-letter exchange,
//     with the route's key or else its old keys;
//   - gets this death added to its history, the header x-death, and to its trail: the queues that it must not
//     enter again, so that it cannot circle for ever (history.go);
//   - notes its home: the queue in which it died, and the exchange and key that had brought it there. If it
//     is moved back to that queue later, workers get it with this exchange and key again.
//
// Queues and exchanges have two names. The native name is the one in the state, and the original name is the
// one that AMQP programs use within their vhost.

// persistent is the delivery mode of a message that was not published by AMQP.
const persistent = 2

// rewriter makes the routed copies of one queue's dead letters.
type rewriter struct {
	route   api.DeadLetterRoute // the dead-letter exchange, and the key that replaces the letter's own if HasKey is set
	queue   string              // the native name
	queueID uint64

	// The names that AMQP programs know:
	queueName, exchangeName string
}

// originalName returns the name by which AMQP programs know a queue or exchange. A native name that ends
// with a hash cannot be converted back, so the label vhost.NameLabel keeps the original name.
func originalName(native string, labels []api.Label) string {
	if i := slices.IndexFunc(labels, func(l api.Label) bool { return l.Name == vhost.NameLabel }); i >= 0 {
		return vhost.Original(native, map[string]string{vhost.NameLabel: labels[i].Value})
	}
	return vhost.Original(native, nil)
}

// routedCopy is a letter as the exchange gets it.
type routedCopy struct {
	to     routed.Address // the state adds the trail's queues to its Except, because only it has their names
	trail  trail
	record []byte
}

// read loads a letter and rewrites it.
func (w *rewriter) read(letter *fsm.BrowsedMessage) (routedCopy, error) {
	stored, err := letter.Body.Load()
	if err != nil {
		return routedCopy{}, err
	}
	return w.rewrite(stored, letter.Death)
}

// rewrite returns the copy of a letter. died says why and when the letter died. It fails only for a corrupt record.
func (w *rewriter) rewrite(stored []byte, died *api.Death) (c routedCopy, err error) {
	v, err := record.ParseFrom(stored, true) // Load has verified a record from a file
	if err != nil {
		return c, err
	}
	m := v.Shared()
	m.TTLMillis, m.DelayMillis, m.DeliverAtMillis, m.DeadlineMillis, m.DedupID = 0, 0, 0, 0, ""
	// A letter that was moved back to this queue gets the exchange and key of its home again.
	m.Envelope.Restore(stored, w.queue)
	// From here on there are two candidates for the copy. letter always has an envelope, and gets the new exchange,
	// keys and history. m keeps its old form, and is stored only if letter does not fit.
	letter, enclosed := w.enclose(m)
	was := letter.Envelope
	p, err := table.ReadProperties(was.Properties)
	if err != nil {
		return c, err
	}
	d := death{
		queue: w.queueName, reason: reasons[died.Reason], at: time.UnixMilli(died.AtMs),
		exchange: was.Exchange, key: was.Keys[0], expiration: p.Expiration,
	}
	h, keys := historyOf(p.Headers).with(&d, p.Headers), was.Keys
	if w.route.HasKey {
		// The route's key replaces all old keys, also those in the header CC.
		keys, p.Headers = []string{w.route.Key}, p.Headers.Without("CC")
	}
	// AMQP's form of the time to live goes too. The history keeps its value (d.expiration).
	p.Expiration, p.Flags = "", p.Flags&^table.HasExpiration
	// The copy must avoid the queues in which it has died since a client last published or rejected it. The trail
	// has their IDs. Both candidates get the trail and the home.
	c.to, c.trail = w.address(keys), decodeTrail([]byte(v.Text(record.TagTrail))).with(w.queueID, d.reason)
	m.Trail = c.trail.encode()
	m.Home = record.Home{Queue: w.queue, Exchange: d.exchange, Key: d.key}.Encode()
	letter.Trail, letter.Home = m.Trail, m.Home

	messageMax := record.SmallMax // a letter never becomes large, because its consumer may be unable to read it then
	if record.IsLarge(stored) {
		messageMax = record.MessageMax
	}
	// The copy has as much as fits: the history, or else the new exchange and keys, or else nothing new.
	for _, headers := range [...]table.Table{h.write(p.Headers, &d), p.Headers} {
		p.Headers = headers
		letter.Envelope = &record.Envelope{Exchange: w.exchangeName, Keys: keys, Properties: p.AppendTo(nil)}
		if enclosed && record.LogicalSize(&letter) <= messageMax {
			if c.record, err = record.Append(nil, &letter); err == nil {
				return c, nil
			}
		}
	}
	c.record, err = record.Append(nil, &m)
	return c, err
}

// recordFor returns the record of the copy for the queues to which it is routed. It marks in the home whether
// these are several (Copied), and whether they include source, the queue in which the letter died (Looped).
// Without the second mark, the copy in source would look like a letter that was moved back. The marks are bits
// of an existing byte, so the size stays the same.
func (c *routedCopy) recordFor(source uint64, queues []uint64) []byte {
	home := record.HomeOf(c.record)
	home.Copied, home.Looped = len(queues) > 1, slices.Contains(queues, source)
	if !home.Copied && !home.Looped {
		return c.record
	}
	v, _ := record.ParseFrom(c.record, true) // rewrite has made it, so neither step fails
	m := v.Shared()
	m.Trail, m.Home = c.trail.encode(), home.Encode() // Shared leaves both out
	marked, _ := record.Append(nil, &m)
	return marked
}

// enclose gives a message of another protocol the envelope of a publish to its exchange, or else to its
// queue. If its headers do not fit into one, it returns false and a message that has only that envelope.
func (w *rewriter) enclose(m record.Message) (record.Message, bool) {
	if m.Envelope != nil {
		return m, true
	}
	p := table.Properties{DeliveryMode: persistent, ReplyTo: vhost.Original(m.ReplyTo, nil)}
	if m.Priority != nil {
		p.Priority = *m.Priority
	}
	e := record.Envelope{Keys: []string{w.queueName}, Properties: p.AppendTo(nil)}
	if m.Exchange != "" {
		e.Exchange, e.Keys[0] = vhost.Original(m.Exchange, nil), m.RoutingKey
	}
	m.Exchange, m.RoutingKey = "", ""
	if enclosed, err := m.Enclose(e, record.Message{}); err == nil {
		return enclosed, true
	}
	return record.Message{Envelope: &e}, false
}

// address returns where a letter with these keys goes.
func (w *rewriter) address(keys []string) routed.Address {
	host := vhost.Of(w.queue)
	to := routed.Address{Exchange: w.route.Exchange, DeadLetter: true}
	for _, key := range keys {
		if to.Exchange == "" { // for the default exchange, a key is the name of a queue
			key = w.native(host, key)
		}
		// Keys beyond the limits of an address are left out.
		if len(key) <= api.MaxRouteKeyBytes && len(to.Keys) < api.MaxRouteKeys { // the first key always fits
			to.Keys = append(to.Keys, key)
		}
	}
	return to
}

// native returns the native name of the queue with an original name. The letter's own queue is a special case: if
// AMQP did not create it, mapping its original name may give another name than its native one.
func (w *rewriter) native(host vhost.Name, queue string) string {
	if queue == w.queueName {
		return w.queue
	}
	return host.Map(queue)
}
