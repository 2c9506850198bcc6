package record

import (
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/ferrymq/ferrymq/transport/table"
)

// A record of version 2 has an envelope in place of the headers. Everything else is as in
// version 1.
//
//	exchange | number of keys uvarint | keys | properties
//
// The exchange and each key are a length (uvarint) and bytes, which need not be UTF-8. The
// properties are the rest, encoded as in AMQP 0-9-1 from the property flags on.

// VersionEnvelope is the version of a record with an envelope.
const VersionEnvelope = 2

// Limits of an envelope.
const (
	EnvelopeMax     = 128 << 10 // bytes; they count as size of the message
	EnvelopeKeysMax = 1024
	EnvelopeNameMax = 255 // bytes of the exchange and of the first key
)

const partEnvelope = "envelope"

// Envelope is what an AMQP publisher sent beside the body.
type Envelope struct {
	Exchange   string
	Keys       []string // the routing key, then those of CC and BCC; none is stored as one empty key
	Properties []byte   // see table.ReadProperties; empty is stored as no properties
}

// The stored forms of no keys and no properties.
var (
	emptyKey     = []string{""}
	noProperties = []byte{0, 0}
)

// filled returns e with the stored form of its empty fields.
func (e Envelope) filled() Envelope {
	if len(e.Keys) == 0 {
		e.Keys = emptyKey
	}
	if len(e.Properties) == 0 {
		e.Properties = noProperties
	}
	return e
}

// Size returns the bytes that the envelope adds to the size of a message.
func (e Envelope) Size() int {
	e = e.filled()
	n := textSize(e.Exchange) + uvarintSize(len(e.Keys)) + len(e.Properties)
	for _, key := range e.Keys {
		n += textSize(key)
	}
	return n
}

func (e Envelope) appendTo(dst []byte) []byte {
	e = e.filled()
	dst = binary.AppendUvarint(appendText(dst, e.Exchange), uint64(len(e.Keys)))
	for _, key := range e.Keys {
		dst = appendText(dst, key)
	}
	return append(dst, e.Properties...)
}

// check returns the first error in an envelope that is not encoded yet.
func (e Envelope) check() error {
	e = e.filled()
	if n := e.Size(); n > EnvelopeMax {
		return fail(ErrTooLarge, partEnvelope, 0, fmt.Sprintf("%d bytes, at most %d", n, EnvelopeMax))
	}
	return checkEnvelopeParts(len(e.Exchange), len(e.Keys), len(e.Keys[0]), e.Properties)
}

func checkEnvelopeParts(exchangeBytes, keys, keyBytes int, properties []byte) error {
	switch {
	case keys == 0:
		return fail(ErrValue, partEnvelope, 0, "no routing key")
	case keys > EnvelopeKeysMax:
		return fail(ErrTooMany, partEnvelope, 0, fmt.Sprintf("%d keys, at most %d", keys, EnvelopeKeysMax))
	case max(exchangeBytes, keyBytes) > EnvelopeNameMax:
		return fail(ErrTooLarge, partEnvelope, 0, fmt.Sprintf("exchange and routing key have at most %d bytes", EnvelopeNameMax))
	}
	if err := table.CheckProperties(properties); err != nil {
		return fail(ErrValue, partEnvelope, 0, err.Error())
	}
	return nil
}

// envelopeParts is an encoded envelope. It aliases the record.
type envelopeParts struct {
	exchange   []byte
	key        []byte // the first
	keys       int
	others     []byte // the further keys, encoded
	properties []byte
}

// scanEnvelope finds the parts of the envelope of the record b.
func scanEnvelope(b []byte, h head) (p envelopeParts, err error) {
	off, end := HeadSize+h.attributes, h.body()
	if p.exchange, off, err = nextText(b, off, end, partEnvelope); err != nil {
		return p, err
	}
	if p.keys, off, err = uvarint(b, off, end, partEnvelope); err != nil {
		return p, err
	}
	if p.key, off, err = nextText(b, off, end, partEnvelope); err != nil {
		return p, err
	}
	from := off
	for range p.keys - 1 {
		if _, off, err = nextText(b, off, end, partEnvelope); err != nil {
			return p, err
		}
	}
	p.others, p.properties = b[from:off], b[off:end:end]
	return p, nil
}

func checkEnvelope(b []byte, h head) error {
	p, err := scanEnvelope(b, h)
	if err != nil {
		return err
	}
	return checkEnvelopeParts(len(p.exchange), p.keys, len(p.key), p.properties)
}

// HasEnvelope reports whether the record b says that it has version 2. It checks nothing else.
func HasEnvelope(b []byte) bool { return len(b) >= HeadSize && b[offVersion] == VersionEnvelope }

// RefuseEnvelope returns nil, or for a record of version 2 the error of a release that knows
// only version 1. Below machine version 3 that error is a result, so it must not change.
func RefuseEnvelope(b []byte) error {
	if HasEnvelope(b) {
		return unknownVersion(b)
	}
	return nil
}

// EnvelopeHeaders returns the headers in the envelope of the record b, and false if it has no
// envelope. Like Peek it verifies nothing, allocates nothing and gives the same result on every
// replica: a malformed envelope has no headers.
func EnvelopeHeaders(b []byte) (table.Table, bool) {
	return table.HeadersOf(peekEnvelope(b).properties), HasEnvelope(b)
}

// BareProperties returns the properties in the envelope of the record b without their headers, or nothing.
func BareProperties(b []byte) []byte {
	p, err := table.ReadProperties(peekEnvelope(b).properties)
	if err != nil {
		return nil
	}
	p.Headers, p.Flags = nil, p.Flags&^table.HasHeaders
	return p.AppendTo(nil)
}

// UserID returns the property user-id in the envelope of the record b, or nothing. It verifies nothing.
func UserID(b []byte) []byte {
	if !HasEnvelope(b) {
		return nil
	}
	return table.UserIDOf(peekEnvelope(b).properties)
}

// FullPriority returns the priority of the record b, whose attribute has this value. The attribute ends at
// PriorityMax, and a higher priority is only in the envelope. It verifies nothing.
func FullPriority(b []byte, attribute uint8) uint8 {
	if attribute < PriorityMax || !HasEnvelope(b) {
		return attribute
	}
	return max(attribute, table.PriorityOf(peekEnvelope(b).properties))
}

// Identifiers returns three properties in the envelope of the record b. A record without an envelope has
// only a correlation ID. It verifies nothing.
func Identifiers(b []byte) (correlationID, messageID []byte, timestamp uint64) {
	if !HasEnvelope(b) {
		return peekAttribute(b, TagCorrelationID, len(b)), nil, 0
	}
	return table.IdentifiersOf(peekEnvelope(b).properties)
}

// Origin returns the exchange and the routing key in the envelope of the record b, or without one
// in its attributes, or nothing. It verifies nothing.
func Origin(b []byte) (exchange, key []byte) {
	if h, err := scanHead(b); err == nil && !h.envelope {
		return routedBy(b, h)
	}
	p := peekEnvelope(b)
	return p.exchange, p.key
}

// routedBy returns TagExchange and TagRoutingKey, as far as they can be read.
func routedBy(b []byte, h head) (exchange, key []byte) {
	for a := h.eachAttribute(b); a.more(); {
		switch t, value, err := a.next(); {
		case err != nil:
			return exchange, key
		case len(value) > EnvelopeNameMax:
		case t == TagExchange:
			exchange = value
		case t == TagRoutingKey:
			key = value
		}
	}
	return exchange, key
}

// ReplyQueue returns TagReplyQueue of the record b, or nil.
func ReplyQueue(b []byte) []byte { return peekAttribute(b, TagReplyQueue, EnvelopeNameMax) }

// ReplayOf returns TagReplayOf of the record b, or nil.
func ReplayOf(b []byte) []byte { return peekAttribute(b, TagReplayOf, EnvelopeNameMax) }

// DeliveryTime returns the Unix milliseconds in the header x-opt-delivery-time of the record b, at most latest, or 0.
// As in RabbitMQ 4.4, it is the earliest time at which the message is delivered.
func DeliveryTime(b []byte, latest int64) int64 {
	headers, _ := EnvelopeHeaders(b)
	v, _ := headers.Get("x-opt-delivery-time")
	if t, ok := v.Time(); ok {
		return min(max(t.Unix(), 0), latest/1000) * 1000
	}
	if millis, ok := v.Float(); ok && millis > 0 { // such as time.time()*1000 in Python
		return int64(min(millis, float64(latest)))
	}
	millis, _ := v.Int()
	return min(max(millis, 0), latest)
}

// peekAttribute returns an attribute of the record b that has at most so many bytes, or nil.
func peekAttribute(b []byte, tag Tag, most int) []byte {
	h, err := scanHead(b)
	for a := h.eachAttribute(b); err == nil && a.more(); {
		var t Tag
		var value []byte
		if t, value, err = a.next(); t == tag && len(value) <= most {
			return value
		}
	}
	return nil
}

// peekEnvelope returns the parts of an envelope that can be read.
func peekEnvelope(b []byte) (p envelopeParts) {
	if h, err := scanHead(b); err == nil && h.envelope {
		p, _ = scanEnvelope(b, h)
	}
	return p
}

// Envelope returns the envelope, or nil for a record of version 1. Its Properties alias the record.
func (v View) Envelope() *Envelope {
	if !v.h.envelope {
		return nil
	}
	p, _ := scanEnvelope(v.b, v.h) // Parse has checked the envelope
	// Most envelopes have one key, which then needs no allocation of its own.
	x := &struct {
		Envelope
		first [1]string
	}{first: [1]string{string(p.key)}}
	x.Envelope = Envelope{Exchange: string(p.exchange), Keys: slices.Grow(x.first[:], p.keys-1), Properties: p.properties}
	for off := 0; off < len(p.others); {
		var key []byte
		key, off, _ = nextText(p.others, off, len(p.others), partEnvelope)
		x.Keys = append(x.Keys, string(key))
	}
	return &x.Envelope
}
