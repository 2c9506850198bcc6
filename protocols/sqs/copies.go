package sqs

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/snstopic"
	"github.com/ferrymq/ferrymq/protocols/door"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
)

// A notification is stored once for each form, delay and api.MaxRouteKeys subscriptions. This file makes the copies
// with an envelope, adds the headers that are only for searches, and reserves the memory of all copies.

// headersVersion is the first machine version in which every door hides the headers of package snstopic.
const headersVersion = 11

// envelope returns the content of the envelope around a raw message.
func (n *notification) envelope(raw *client.Message, topicARN string) *snstopic.Notification {
	return &snstopic.Notification{ID: raw.CorrelationID, TopicARN: topicARN, Subject: n.Subject, Time: time.Now(), Message: raw.Body, Attributes: n.attributeList(raw)}
}

// attributeList returns the attributes with the values in the headers of a raw message.
func (n *notification) attributeList(raw *client.Message) (list []snstopic.MessageAttribute) {
	for _, a := range n.Attributes {
		list = append(list, snstopic.MessageAttribute{Name: a.Name, Type: a.Value.DataType, Value: raw.Header.Get(a.Name)})
	}
	return list
}

// wrapped returns the message for the subscriptions without RawMessageDelivery.
func (p *publication) wrapped(topicARN string) client.Message {
	e, m := p.envelope(&p.raw, topicARN), p.raw
	m.Body, m.Header = e.Envelope(), client.Header{}
	for _, name := range [...]string{dedupHeader, traceHeader} {
		if value := p.raw.Header.Get(name); value != "" {
			m.Header.Set(name, value)
		}
	}
	if p.roomUpTo == 0 {
		return m
	}
	m.Header.Set(snstopic.EnvelopeHeader, snstopic.KindOf(topicARN))
	slices.SortStableFunc(e.Attributes, idsFirst)
	room := roomIn(&m, p.roomUpTo)
	for _, a := range e.Attributes {
		room.add(a.Name, a.Value)
	}
	return m
}

// keepSubject adds the Subject to the headers of the raw message, if it fits.
func (p *publication) keepSubject() {
	if p.Subject != "" {
		room := roomIn(&p.raw, p.roomUpTo)
		room.add(snstopic.SubjectHeader, p.Subject)
	}
}

// addKeptForm makes sure that the first copy has the whole notification, if the topic has a history. A further form
// has a key that no binding has.
func (p *publication) addKeptForm(topicARN string) {
	if !p.kept || p.err != nil || slices.ContainsFunc(p.forms, func(f formKeys) bool { return f.wrapped }) {
		return
	}
	room := roomIn(&p.raw, p.roomUpTo)
	room.add(snstopic.TopicHeader, topicARN)
	whole := p.raw.Header.Get(snstopic.TopicHeader) != "" && p.raw.Header.Get(snstopic.SubjectHeader) == p.Subject
	if !whole || len(p.forms) == 0 {
		p.forms = append(p.forms, formKeys{form{wrapped: !whole, forHistory: true}, []string{p.raw.CorrelationID}})
	}
}

// keepLess gives up a part of what addKeptForm has added, so that a history makes no publish too large. The history
// then has a raw copy without its topic and subject, or at worst a gap. It returns false if nothing is left to give up.
func (p *publication) keepLess() bool {
	switch i := slices.IndexFunc(p.forms, func(f formKeys) bool { return f.forHistory }); {
	case i >= 0 && p.forms[i].wrapped && len(p.forms) == 1:
		p.forms[i].wrapped = false
	case i >= 0:
		p.forms = slices.Delete(p.forms, i, i+1)
	case p.raw.Header.Get(snstopic.TopicHeader) != "":
		delete(p.raw.Header, snstopic.TopicHeader)
	default:
		return false
	}
	return true
}

// envelopeFirst moves a form with an envelope to the front. The publisher gets the SequenceNumber of the first
// copy, and so the same as that envelope shows.
func (p *publication) envelopeFirst() {
	if i := slices.IndexFunc(p.forms, func(f formKeys) bool { return f.wrapped }); i > 0 {
		p.forms[0], p.forms[i] = p.forms[i], p.forms[0]
	}
}

// idsFirst orders attributes by their use for searches: those that ferry trace knows, other IDs, and then short ones.
func idsFirst(a, b snstopic.MessageAttribute) int {
	rank := func(name string) int {
		switch {
		case record.IsIDHeader(name):
			return 0
		case strings.HasSuffix(strings.ToLower(name), "id"):
			return 1
		}
		return 2
	}
	return cmp.Or(cmp.Compare(rank(a.Name), rank(b.Name)), cmp.Compare(len(a.Value), len(b.Value)))
}

// headerRoom adds optional headers to a message while they fit. An envelope holds more attributes than the headers
// of a message do, and must not be refused for them.
type headerRoom struct {
	header client.Header
	bytes  int
}

// roomIn returns the room of a message whose size may reach most. A message that is not large stays so, because
// some consumers cannot get large ones.
func roomIn(m *client.Message, most int) headerRoom {
	used := headerBytes(m.Header)
	if len(m.Body)+used <= api.MaxMessageBytes {
		most = min(most, api.MaxMessageBytes)
	}
	return headerRoom{m.Header, min(client.MaxHeaderBytes, most-len(m.Body)) - used}
}

func (r *headerRoom) add(name, value string) {
	if size := record.HeaderSize(name, value); size <= r.bytes && len(r.header) < client.MaxHeaders {
		r.header.Set(name, value)
		r.bytes -= size
	}
}

func headerBytes(h client.Header) (size int) {
	for name := range h {
		size += record.HeaderSize(name, h.Get(name))
	}
	return size
}

// reserveCopies waits for the memory of the envelopes, and of the Tx with all copies.
func (c *call) reserveCopies(topicARN string, list []*publication) error {
	size, envelopes, copies := 0, 0, 0
	for _, p := range list {
		if p.err == nil {
			envelope, all := p.sizes(topicARN)
			size, envelopes, copies = size+p.size(), envelopes+envelope, copies+all
		}
	}
	bytes := envelopes + door.TxCopies*min(copies, api.MaxMessageBytesV4) // a Tx grows no further
	switch {
	case copies > api.MaxOperationBytes:
		return c.request.ReserveLarge(bytes)
	case size > smallPublishBytes && copies > 0:
		return c.request.Reserve(bytes)
	}
	return nil
}

// sizes returns about the bytes of the envelope, if a subscription gets one, and of all copies.
func (p *publication) sizes(topicARN string) (envelope, copies int) {
	headers := min(headerBytes(p.raw.Header), client.MaxHeaderBytes)
	for _, f := range p.forms {
		body := len(p.raw.Body)
		if f.wrapped && envelope == 0 {
			envelope = p.envelope(&p.raw, topicARN).EnvelopeSize()
		}
		if f.wrapped {
			body = envelope
		}
		copies += (headers + body) * ((len(f.keys) + api.MaxRouteKeys - 1) / api.MaxRouteKeys)
	}
	return envelope, copies
}
