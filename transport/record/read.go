package record

import (
	"encoding/binary"
	"fmt"
	"iter"
)

// Info has the values of a record that the state machine uses. The field of an
// attribute is valid only if Present has the attribute.
type Info struct {
	Size    int // of the whole record
	Logical int // size of headers and body, for limits
	Headers int // the part of Logical that is not the body
	Present Set

	Priority        uint8
	TTLMillis       uint64
	DelayMillis     uint64
	DeliverAtMillis uint64
	DeadlineMillis  uint64
	DedupID         []byte // these alias the record
	Group           []byte
	ReplyTo         []byte
	Tenant          []byte
	Subject         []byte
}

// Set is a set of known attributes.
type Set uint16

// Has reports whether the set has the attribute.
func (s Set) Has(t Tag) bool { return t <= tagLast && s&(1<<t) != 0 }

// Peek reads the lengths, the version and the attributes of the record b. It does not
// read headers and body, and does not verify the checksum. For the same bytes, it must
// return the same result on every replica and in every version.
func (i *Info) Peek(b []byte) error {
	h, err := scanHead(b)
	if err != nil {
		return err
	}
	i.Size, i.Logical, i.Headers = len(b), len(b)-HeadSize-h.attributes, h.headers
	return i.takeAll(h.eachAttribute(b))
}

// PeekAttributes reads attributes that AppendAttributes has copied. The sizes stay 0.
func (i *Info) PeekAttributes(b []byte) error { return i.takeAll(attributes{b: b, end: len(b)}) }

func (i *Info) takeAll(a attributes) error {
	i.Present = 0
	for a.more() {
		t, value, err := a.next()
		if err != nil {
			return err
		}
		if t < tagIgnorable {
			i.Present |= 1 << t
			i.take(t, value)
		}
	}
	return nil
}

// AppendAttributes copies the attributes of record b that are in the set.
func AppendAttributes(dst, b []byte, which Set) ([]byte, error) {
	h, err := scanHead(b)
	if err != nil {
		return dst, err
	}
	for a := h.eachAttribute(b); a.more(); {
		at := a.off
		t, _, err := a.next()
		if err != nil {
			return dst, err
		}
		if which.Has(t) {
			dst = append(dst, b[at:a.off]...)
		}
	}
	return dst, nil
}

func (i *Info) take(t Tag, value []byte) {
	switch t {
	case TagPriority:
		i.Priority = value[0]
	case TagTTL:
		i.TTLMillis = binary.BigEndian.Uint64(value)
	case TagDelay:
		i.DelayMillis = binary.BigEndian.Uint64(value)
	case TagDeliverAt:
		i.DeliverAtMillis = binary.BigEndian.Uint64(value)
	case TagDeadline:
		i.DeadlineMillis = binary.BigEndian.Uint64(value)
	case TagDedupID:
		i.DedupID = value
	case TagGroupKey:
		i.Group = value
	case TagReplyTo:
		i.ReplyTo = value
	case TagTenant:
		i.Tenant = value
	case TagSubject:
		i.Subject = value
	}
}

// head has the lengths in the fixed part. They are consistent with the length of the
// record.
type head struct {
	attributes int
	headers    int // or of the envelope
	envelope   bool
}

// body returns the offset of the body.
func (h head) body() int { return HeadSize + h.attributes + h.headers }

func fail(err error, part string, offset int, detail string) error {
	return &Error{Err: err, Part: part, Offset: offset, Detail: detail}
}

func unknownVersion(b []byte) error {
	return fail(ErrVersion, "head", offVersion, fmt.Sprintf("%d", b[offVersion]))
}

// IsLarge reports whether the record b has more than SmallMax bytes of headers and body.
func IsLarge(b []byte) bool {
	return len(b) > SmallMax && len(b)-HeadSize-int(binary.BigEndian.Uint16(b[offAttributes:])) > SmallMax
}

// RefuseLarge returns nil unless b is large, and then the error of a build whose limit is SmallMax.
func RefuseLarge(b []byte) (err error) {
	if IsLarge(b) {
		_, err = scanHeadUpTo(b, SmallMax)
	}
	return err
}

// scanHead decodes the fixed part of the record b.
func scanHead(b []byte) (head, error) { return scanHeadUpTo(b, MessageMax) }

func scanHeadUpTo(b []byte, messageMax int) (h head, err error) {
	if len(b) < HeadSize {
		return h, fail(ErrTruncated, "head", len(b), fmt.Sprintf("%d bytes, at least %d", len(b), HeadSize))
	}
	if h.envelope = b[offVersion] == VersionEnvelope; b[offVersion] != Version && !h.envelope {
		return h, unknownVersion(b)
	}
	if b[offFlags] != 0 {
		return h, fail(ErrFlags, "head", offFlags, fmt.Sprintf("%#x", b[offFlags]))
	}
	if n := binary.BigEndian.Uint32(b); uint64(n) != uint64(len(b)) {
		return h, fail(ErrLength, "head", 0, fmt.Sprintf("says %d bytes, has %d", n, len(b)))
	}
	h.attributes = int(binary.BigEndian.Uint16(b[offAttributes:]))
	headers := binary.BigEndian.Uint32(b[offHeaders:])
	left := len(b) - HeadSize - h.attributes
	switch {
	case h.attributes > AttributesMax:
		return h, fail(ErrTooLarge, "attributes", offAttributes, fmt.Sprintf("%d bytes, at most %d", h.attributes, AttributesMax))
	case left < 0:
		return h, fail(ErrLength, "attributes", offAttributes, "longer than the record")
	case headers > EnvelopeMax && h.envelope:
		return h, fail(ErrTooLarge, partEnvelope, offHeaders, fmt.Sprintf("%d bytes, at most %d", headers, EnvelopeMax))
	case headers > HeaderBytesMax && !h.envelope:
		return h, fail(ErrTooLarge, "headers", offHeaders, fmt.Sprintf("%d bytes, at most %d", headers, HeaderBytesMax))
	case int(headers) > left:
		return h, fail(ErrLength, "headers", offHeaders, "longer than the record")
	case left > messageMax:
		return h, fail(ErrTooLarge, "message", 0, fmt.Sprintf("%d bytes of headers and body, at most %d", left, messageMax))
	}
	h.headers = int(headers)
	return h, nil
}

// uvarint decodes the length of a value that must end before end. value is the offset
// of the value.
func uvarint(b []byte, off, end int, part string) (n, value int, err error) {
	v, size := binary.Uvarint(b[off:end])
	switch {
	case size <= 0 || v > 1<<32-1:
		return 0, 0, fail(ErrVarint, part, off, "")
	case size > 1 && b[off+size-1] == 0:
		return 0, 0, fail(ErrVarint, part, off, "not in its shortest form")
	case v > uint64(end-off-size):
		return 0, 0, fail(ErrTruncated, part, off, "a value is longer than what is left")
	}
	return int(v), off + size, nil
}

// attributes iterates over the attributes of a record.
type attributes struct {
	b    []byte
	off  int
	end  int
	last int // tag
}

func (h head) eachAttribute(b []byte) attributes {
	return attributes{b: b, off: HeadSize, end: HeadSize + h.attributes}
}

func (a *attributes) more() bool { return a.off < a.end }

// next returns the next attribute. It checks the size of known attributes.
func (a *attributes) next() (t Tag, value []byte, err error) {
	at := a.off
	t = Tag(a.b[at])
	if int(t) <= a.last {
		return 0, nil, fail(ErrOrder, "attributes", at, fmt.Sprintf("tag %d after %d", t, a.last))
	}
	a.last = int(t)
	if t > tagLast && t < tagIgnorable {
		return 0, nil, fail(ErrUnknownAttribute, "attributes", at, fmt.Sprintf("tag %d", t))
	}
	n, from, err := uvarint(a.b, at+1, a.end, "attributes")
	if err != nil {
		return 0, nil, err
	}
	a.off = from + n
	value = a.b[from:a.off:a.off]
	if t >= tagIgnorable {
		return t, value, nil
	}
	text, size := t.text()
	switch {
	case text && (n == 0 || n > KeyMax):
		return 0, nil, fail(ErrValue, t.String(), at, fmt.Sprintf("%d bytes, must be 1 to %d", n, KeyMax))
	case !text && n != size:
		return 0, nil, fail(ErrValue, t.String(), at, fmt.Sprintf("%d bytes, must be %d", n, size))
	case t == TagPriority && value[0] > PriorityMax:
		return 0, nil, fail(ErrValue, t.String(), at, fmt.Sprintf("%d, must be 0 to %d", value[0], PriorityMax))
	}
	return t, value, nil
}

// nextHeader decodes the header at off. next is the offset of the following one.
func nextHeader(b []byte, off, end int) (key, value []byte, next int, err error) {
	if key, next, err = nextText(b, off, end, "headers"); err == nil {
		value, next, err = nextText(b, next, end, "headers")
	}
	return key, value, next, err
}

// nextText decodes the length and the bytes at off. next is the offset behind them.
func nextText(b []byte, off, end int, part string) (text []byte, next int, err error) {
	n, from, err := uvarint(b, off, end, part)
	if err != nil {
		return nil, 0, err
	}
	return b[from : from+n : from+n], from + n, nil
}

// View gives access to a valid record. It aliases the record.
type View struct {
	b []byte
	h head
}

// Parse checks the record b and returns a View of it.
func Parse(b []byte) (View, error) { return ParseFrom(b, false) }

// ParseFrom is like Parse, but skips the checksum if this process has computed or verified it, and the record has
// not left its memory since.
func ParseFrom(b []byte, inProcess bool) (View, error) {
	h, err := scanHead(b)
	if err != nil {
		return View{}, err
	}
	if !inProcess {
		if want, sum := binary.BigEndian.Uint32(b[offCRC:]), checksum(b); want != sum {
			return View{}, fail(ErrChecksum, "head", offCRC, fmt.Sprintf("says %08x, is %08x", want, sum))
		}
	}
	switch err = checkAttributes(b, h); {
	case err != nil:
	case h.envelope:
		err = checkEnvelope(b, h)
	default:
		err = checkHeaders(b, h)
	}
	if err != nil {
		return View{}, err
	}
	return View{b: b, h: h}, nil
}

// Bytes returns the record.
func (v View) Bytes() []byte { return v.b }

// Body returns the body of the message.
func (v View) Body() []byte {
	if v.b == nil {
		return nil
	}
	return v.b[v.h.body():]
}

// LogicalSize returns the size of headers and body.
func (v View) LogicalSize() int { return v.h.headers + len(v.Body()) }

// Headers returns the headers in the producer's order. A record with an envelope has none.
func (v View) Headers() iter.Seq2[[]byte, []byte] {
	return func(yield func(key, value []byte) bool) {
		for off, end := HeadSize+v.h.attributes, v.h.body(); off < end && v.b != nil && !v.h.envelope; {
			key, value, next, err := nextHeader(v.b, off, end)
			if err != nil || !yield(key, value) { // Parse has checked the headers
				return
			}
			off = next
		}
	}
}

// Attributes returns the attributes, ordered by tag.
func (v View) Attributes() iter.Seq2[Tag, []byte] {
	return func(yield func(t Tag, value []byte) bool) {
		if v.b == nil {
			return
		}
		for a := v.h.eachAttribute(v.b); a.more(); {
			t, value, err := a.next()
			if err != nil || !yield(t, value) { // Parse has checked the attributes
				return
			}
		}
	}
}

// Text returns the value of a text attribute, or "" if it is missing.
func (v View) Text(t Tag) string {
	for tag, value := range v.Attributes() {
		if tag == t {
			return string(value)
		}
	}
	return ""
}

// ContentType returns the content type of the body.
func (v View) ContentType() string { return v.Text(TagContentType) }

// CorrelationID returns the correlation ID of the message.
func (v View) CorrelationID() string { return v.Text(TagCorrelationID) }

// Message returns a copy of the message.
func (v View) Message() Message {
	m := v.Shared()
	m.Body = append([]byte(nil), m.Body...)
	if m.Envelope != nil {
		m.Envelope.Properties = append([]byte(nil), m.Envelope.Properties...)
	}
	return m
}

// Shared returns the message. Its body and properties alias the record.
func (v View) Shared() Message {
	m := Message{Body: v.Body(), Envelope: v.Envelope()}
	for key, value := range v.Headers() {
		m.Headers = append(m.Headers, Header{Key: string(key), Value: string(value)})
	}
	for t, value := range v.Attributes() {
		m.set(t, value)
	}
	exchange, key := routedBy(v.b, v.h)
	m.Exchange, m.RoutingKey = string(exchange), string(key)
	m.ReplyQueue = string(ReplyQueue(v.b))
	return m
}

func (m *Message) set(t Tag, value []byte) {
	switch t {
	case TagContentType:
		m.ContentType = string(value)
	case TagCorrelationID:
		m.CorrelationID = string(value)
	case TagDedupID:
		m.DedupID = string(value)
	case TagGroupKey:
		m.GroupKey = string(value)
	case TagPriority:
		priority := value[0]
		m.Priority = &priority
	case TagTTL:
		m.TTLMillis = binary.BigEndian.Uint64(value)
	case TagDelay:
		m.DelayMillis = binary.BigEndian.Uint64(value)
	case TagDeliverAt:
		m.DeliverAtMillis = binary.BigEndian.Uint64(value)
	case TagReplyTo:
		m.ReplyTo = string(value)
	case TagTenant:
		m.Tenant = string(value)
	case TagDeadline:
		m.DeadlineMillis = binary.BigEndian.Uint64(value)
	case TagSubject:
		m.Subject = string(value)
	}
}
