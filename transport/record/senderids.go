package record

import (
	"bytes"
	"strconv"

	"github.com/ferrymq/ferrymq/transport/table"
)

// SenderIDs are the IDs by which its sender knows a message. Those that it lacks are empty.
type SenderIDs [senderIDKinds][]byte

const (
	idMessage = iota
	idCorrelation
	idDedup
	idCorrelationHeader
	idDedupHeader
	idTrace
	senderIDKinds
)

// The headers in which AMQP and SQS have the sender's deduplication ID. TagDedupID may be derived from it.
const (
	DedupHeaderAMQP = "x-deduplication-header"
	DedupHeaderSQS  = "ferry-dedup-id"
)

// Peek adds the IDs in the record b, as far as it can be read. They alias b. It does not touch the body.
func (ids *SenderIDs) Peek(b []byte) {
	h, err := scanHead(b)
	if err != nil {
		return
	}
	for a := h.eachAttribute(b); a.more(); {
		t, value, err := a.next()
		if err != nil || t > TagDedupID {
			break
		}
		switch t {
		case TagCorrelationID:
			ids[idCorrelation] = value
		case TagDedupID:
			ids[idDedup] = value
		}
	}
	if h.envelope {
		p, _ := scanEnvelope(b, h) // a malformed envelope has no properties
		ids.addProperties(p.properties)
		return
	}
	for off := HeadSize + h.attributes; off < h.body(); {
		var key, value []byte
		if key, value, off, err = nextHeader(b, off, h.body()); err != nil {
			return
		}
		ids.addHeader(key, table.Value{Type: table.TypeText, Raw: value})
	}
}

func (ids *SenderIDs) addProperties(properties []byte) {
	ids[idCorrelation], ids[idMessage], _ = table.IdentifiersOf(properties)
	for name, v := range table.HeadersOf(properties).All() {
		ids.addHeader(name, v)
	}
}

// IsIDHeader reports whether a header with this name has one of the SenderIDs.
func IsIDHeader(name string) bool { return idOfHeader([]byte(name)) < senderIDKinds }

// idOfHeader returns the kind of ID that a header has, or senderIDKinds.
func idOfHeader(name []byte) int {
	is := func(want string) bool { return len(name) == len(want) && bytes.EqualFold(name, []byte(want)) }
	switch {
	case is("correlation-id"):
		return idCorrelationHeader
	case is(DedupHeaderAMQP), is(DedupHeaderSQS):
		return idDedupHeader
	case is("traceparent"):
		return idTrace
	}
	return senderIDKinds
}

func (ids *SenderIDs) addHeader(name []byte, v table.Value) {
	switch kind := idOfHeader(name); kind {
	case idCorrelationHeader, idDedupHeader:
		ids[kind] = idText(v)
	case idTrace: // version-trace-span-flags
		const from, to = 3, 35
		if text := idText(v); len(text) > to && text[from-1] == '-' && text[to] == '-' {
			ids[idTrace] = text[from:to]
		}
	}
}

// idText returns a text of at most KeyMax bytes, or the digits of an integer, or nothing.
func idText(v table.Value) []byte {
	if (v.Type == table.TypeText || v.Type == table.TypeBytes) && len(v.Raw) <= KeyMax {
		return v.Raw
	}
	if n, ok := v.Int(); ok {
		return strconv.AppendInt(nil, n, 10)
	}
	return nil
}

// HasSenderID reports whether one of the SenderIDs of the record b is id.
func HasSenderID(b []byte, id string) bool {
	var ids SenderIDs
	ids.Peek(b)
	for _, x := range ids {
		if len(x) > 0 && string(x) == id {
			return true
		}
	}
	return false
}
