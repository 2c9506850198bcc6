package record

import (
	"cmp"
	"slices"
	"unicode/utf8"

	"github.com/ferrymq/ferrymq/transport/table"
)

// A plain message is one without an envelope. This file converts between the two forms, for
// clients that know only plain messages.

// ReplyToHeader is the header that has the reply-to property of an envelope. It is any text,
// whereas TagReplyQueue is the native name of a queue and needs a right on it.
const ReplyToHeader = "reply-to"

// GroupHeader and TenantHeader give an AMQP message its group and its tenant. They have our own names, because programs
// use JMSXGroupID and x-group-id for other purposes, and a group would serialise their work.
const (
	GroupHeader  = "ferry-group"
	TenantHeader = "ferry-tenant"
)

// PiecesHeader is the header of an envelope that keeps what a message of AMQP 1.0 has lost in its conversion. Only
// consumers of that protocol get its content, and no client is shown the header.
const PiecesHeader = "ferry-amqp10"

// Plain returns the record b in version 1: b itself if it has no envelope or is corrupt, and else
// a new record of [Message.Plain].
func Plain(b []byte, messageMax int) []byte {
	if !HasEnvelope(b) {
		return b
	}
	v, err := Parse(b)
	if err != nil {
		return b
	}
	m := v.Shared().Plain(messageMax)
	plain, err := Append(make([]byte, 0, Size(&m)), &m)
	if err != nil {
		return b
	}
	return plain
}

// Plain returns m without its envelope. Content type and correlation ID become attributes, and
// reply-to and the envelope's headers become text (see table.Value.String). It leaves out what
// version 1 cannot hold, and each header with which the message would exceed messageMax.
func (m Message) Plain(messageMax int) Message {
	if m.Envelope == nil {
		return m
	}
	p, _ := table.ReadProperties(m.Envelope.Properties) // malformed properties are left out
	m.Envelope, m.Headers = nil, nil
	m.ContentType = cmp.Or(validText(p.ContentType), m.ContentType)
	m.CorrelationID = cmp.Or(validText(p.CorrelationID), m.CorrelationID)
	room := min(HeaderBytesMax, min(messageMax, MessageMax)-len(m.Body))
	add := func(key string, v table.Value) {
		if validText(key) == "" {
			return
		}
		value := v.String()
		if n := textSize(key) + textSize(value); n <= room {
			m.Headers, room = append(m.Headers, Header{key, value}), room-n
		}
	}
	if p.ReplyTo != "" {
		add(ReplyToHeader, table.Text(p.ReplyTo))
	}
	for name, v := range p.Headers.Without(PiecesHeader).All() {
		if len(m.Headers) == HeadersMax {
			break
		}
		add(string(name), v)
	}
	return m
}

// validText returns s if it is UTF-8, and else "".
func validText(s string) string {
	if !utf8.ValidString(s) {
		return ""
	}
	return s
}

// Enclose puts the plain message m into a copy of the envelope e. It writes the content type,
// correlation ID and headers in which m differs from shown into the properties, as text, and
// removes those that only shown has. So if shown is the plain form of a message and m an edit of
// that, everything that the editor did not change or could not see stays as it was.
func (m Message) Enclose(e Envelope, shown Message) (Message, error) {
	p, err := table.ReadProperties(e.filled().Properties)
	if err != nil {
		return m, fail(ErrValue, partEnvelope, 0, err.Error())
	}
	if max(len(m.ContentType), len(m.CorrelationID)) > table.MaxName {
		return m, errPropertyTooLong
	}
	if m.ContentType != shown.ContentType {
		p.ContentType, p.Flags = m.ContentType, p.Flags&^table.HasContentType
	}
	if m.CorrelationID != shown.CorrelationID {
		p.CorrelationID, p.Flags = m.CorrelationID, p.Flags&^table.HasCorrelationID
	}
	done := map[string]bool{}
	for _, h := range slices.Concat(m.Headers, shown.Headers) {
		if done[h.Key] {
			continue
		}
		done[h.Key] = true
		if values := m.values(h.Key); !slices.Equal(values, shown.values(h.Key)) {
			if err := setHeader(&p, h.Key, values); err != nil {
				return m, err
			}
		}
	}
	e.Properties = p.AppendTo(nil)
	m.Envelope, m.Headers, m.ContentType, m.CorrelationID = &e, nil, "", ""
	return m, nil
}

var errPropertyTooLong = fail(ErrTooLarge, partEnvelope, 0, "content type, correlation ID, reply-to and the names of headers have at most 255 bytes")

// values returns the values of a header.
func (m *Message) values(key string) (values []string) {
	for _, h := range m.Headers {
		if h.Key == key {
			values = append(values, h.Value)
		}
	}
	return values
}

// setHeader replaces the values of a header. The first value of ReplyToHeader is the property.
func setHeader(p *table.Properties, key string, values []string) error {
	if key == ReplyToHeader {
		p.ReplyTo, p.Flags = "", p.Flags&^table.HasReplyTo
		if len(values) > 0 {
			p.ReplyTo, values = values[0], values[1:]
		}
	}
	if max(len(key), len(p.ReplyTo)) > table.MaxName {
		return errPropertyTooLong
	}
	p.Headers = p.Headers.Without(key)
	for _, value := range values {
		p.Headers = p.Headers.With(key, table.Text(value))
	}
	return nil
}
