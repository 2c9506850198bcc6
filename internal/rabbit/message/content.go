package message

import (
	"maps"
	"math"
	"slices"
	"strconv"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/record"
	"github.com/ferrymq/ferrymq/transport/table"
)

const (
	// maxShortText is the length of the longest key, property or name of a header.
	maxShortText = math.MaxUint8
	// persistent is the delivery mode of a native message.
	persistent = 2
)

// The headers of a redelivery.
const (
	deliveryCountHeader = "x-delivery-count" // the failures
	acquiredCountHeader = "x-acquired-count" // the earlier deliveries, as in RabbitMQ 4.3
	failuresHeader      = "ferry-failures"   // text, because Watermill refuses other headers
)

// Counting says which headers the redeliveries of a queue have.
type Counting uint8

// The kinds of Counting.
const (
	CountsNothing  Counting = iota // a classic queue without a failure limit
	CountsFailures                 // one with a limit
	CountsAsQuorum
)

// CountingOf returns the Counting of a queue.
func CountingOf(q *client.QueueInfo, quorum bool) Counting {
	switch {
	case quorum:
		return CountsAsQuorum
	case q.Settings.FailureLimit > 0:
		return CountsFailures
	}
	return CountsNothing
}

// Content is a message as an AMQP client gets it, without the body.
type Content struct {
	Exchange, Key string
	Properties    []byte
}

// ContentOf returns the form in AMQP 0-9-1 of a message from a queue, which has a name for the client and a native one.
func ContentOf(m *client.Message, queue, native string, counting Counting, attempt, failures int) Content {
	c := ContentWithPieces(m, queue, native, counting, attempt, failures)
	if _, has := table.HeadersOf(c.Properties).Get(record.PiecesHeader); has {
		p, _ := table.ReadProperties(c.Properties) // a node accepts only well-formed envelopes
		if p.Headers = p.Headers.Without(record.PiecesHeader); len(p.Headers) == 0 {
			p.Flags &^= table.HasHeaders
		}
		c.Properties = p.AppendTo(nil)
	}
	return c
}

// ContentWithPieces is like ContentOf, and keeps record.PiecesHeader for package sections.
func ContentWithPieces(m *client.Message, queue, native string, counting Counting, attempt, failures int) Content {
	var c Content
	if e := m.Envelope; e != nil {
		c = Content{e.Exchange, e.Keys[0], e.Properties}
	} else {
		c = Content{"", queue, nativeProperties(m, vhost.Of(native))}
		if o := m.Origin; o != nil {
			c.Exchange, c.Key = vhost.Original(o.Exchange, nil), o.Key
		}
	}
	if counting != CountsNothing && attempt > 1 {
		c.Properties = counting.addTo(c.Properties, attempt, failures)
	}
	return c
}

// nativeProperties returns the properties of a message without an envelope. A header with several values
// becomes an array. Texts that are too long for AMQP are left out.
func nativeProperties(m *client.Message, v vhost.Name) []byte {
	p := table.Properties{DeliveryMode: persistent, ContentType: ifShort(m.ContentType), CorrelationID: ifShort(m.CorrelationID)}
	if m.Priority != nil {
		p.Flags, p.Priority = table.HasPriority, *m.Priority
	}
	if name := vhost.Original(m.ReplyTo, nil); v.Map(name) == m.ReplyTo {
		p.ReplyTo = name
	}
	for _, name := range slices.Sorted(maps.Keys(m.Header)) {
		if len(name) <= maxShortText {
			p.Headers = table.Append(p.Headers, name, textsValue(m.Header[name]))
		}
	}
	return p.AppendTo(nil)
}

func ifShort(text string) string {
	if len(text) > maxShortText {
		return ""
	}
	return text
}

func textsValue(texts []string) table.Value {
	if len(texts) == 1 {
		return table.Text(texts[0])
	}
	items := make([]table.Value, len(texts))
	for i, text := range texts {
		items[i] = table.Text(text)
	}
	return table.Array(items...)
}

func (c Counting) addTo(properties []byte, attempt, failures int) []byte {
	p, err := table.ReadProperties(properties)
	if err != nil {
		return properties // not reached: a node accepts only well-formed envelopes
	}
	if c == CountsAsQuorum {
		p.Headers = p.Headers.Without(deliveryCountHeader, acquiredCountHeader).
			With(deliveryCountHeader, table.Int(int64(failures))).With(acquiredCountHeader, table.Int(int64(attempt-1)))
	} else {
		p.Headers = p.Headers.Without(failuresHeader).With(failuresHeader, table.Text(strconv.Itoa(failures)))
	}
	return p.AppendTo(nil)
}
