package table

import (
	"encoding/binary"
	"fmt"
)

// The bits of [Properties.Flags].
const (
	HasContentType uint16 = 1 << (15 - iota)
	HasContentEncoding
	HasHeaders
	HasDeliveryMode
	HasPriority
	HasCorrelationID
	HasReplyTo
	HasExpiration
	HasMessageID
	HasTimestamp
	HasType
	HasUserID
	HasAppID
	HasClusterID

	unknownFlags = HasClusterID - 1
)

var (
	errPropertiesCut  = fmt.Errorf("%w properties: they end inside a property", ErrMalformed)
	errPropertiesLong = fmt.Errorf("%w properties: bytes follow the last property", ErrMalformed)
	errPropertyFlags  = fmt.Errorf("%w properties: the flags name an unknown property", ErrMalformed)
)

// Properties are the properties of a message of the class basic.
type Properties struct {
	// Flags says which properties are present. [Properties.AppendTo] also
	// writes each field that is not zero, so a flag need only be set for an
	// empty or zero value. To remove a property, clear both field and flag.
	Flags uint16

	ContentType     string
	ContentEncoding string
	Headers         Table
	DeliveryMode    uint8 // 1 transient, 2 persistent
	Priority        uint8
	CorrelationID   string
	ReplyTo         string
	Expiration      string // milliseconds, in decimal
	MessageID       string
	Timestamp       uint64 // seconds since 1970
	Type            string
	UserID          string
	AppID           string
	ClusterID       string
}

// ReadProperties reads the part of a content header from the flags on, and
// checks the headers. Headers points into b; the texts are copies.
func ReadProperties(b []byte) (Properties, error) {
	r := readFlags(b)
	p := Properties{
		Flags:           r.flags,
		ContentType:     string(r.text(HasContentType)),
		ContentEncoding: string(r.text(HasContentEncoding)),
		Headers:         r.headers(),
		DeliveryMode:    uint8(r.number(HasDeliveryMode, 1)),
		Priority:        uint8(r.number(HasPriority, 1)),
		CorrelationID:   string(r.text(HasCorrelationID)),
		ReplyTo:         string(r.text(HasReplyTo)),
		Expiration:      string(r.text(HasExpiration)),
		MessageID:       string(r.text(HasMessageID)),
		Timestamp:       r.number(HasTimestamp, 8),
		Type:            string(r.text(HasType)),
		UserID:          string(r.text(HasUserID)),
		AppID:           string(r.text(HasAppID)),
		ClusterID:       string(r.text(HasClusterID)),
	}
	if err := r.finish(p.Headers); err != nil {
		return Properties{}, err
	}
	return p, nil
}

// CheckProperties returns the error that [ReadProperties] would, without
// allocating.
func CheckProperties(b []byte) error {
	r := readFlags(b)
	headers := r.skipToHeaders()
	r.skipThrough(HasClusterID)
	return r.finish(headers)
}

// UserIDOf returns the property user-id, without checking anything and without
// allocating.
func UserIDOf(properties []byte) []byte {
	r := readFlags(properties)
	if r.flags&HasUserID == 0 {
		return nil
	}
	r.skipToHeaders()
	r.skipThrough(HasType)
	return r.text(HasUserID)
}

// PriorityOf is like [UserIDOf], for the property priority.
func PriorityOf(properties []byte) uint8 {
	r := readFlags(properties)
	r.skipToHeaders()
	r.number(HasDeliveryMode, 1)
	return uint8(r.number(HasPriority, 1))
}

// IdentifiersOf is like [UserIDOf], for the properties correlation-id, message-id and timestamp.
func IdentifiersOf(properties []byte) (correlationID, messageID []byte, timestamp uint64) {
	r := readFlags(properties)
	r.skipToHeaders()
	r.skipThrough(HasPriority)
	correlationID = r.text(HasCorrelationID)
	r.text(HasReplyTo)
	r.text(HasExpiration)
	return correlationID, r.text(HasMessageID), r.number(HasTimestamp, 8)
}

// skipThrough skips the properties after the headers, up to and including last.
func (r *propertyReader) skipThrough(last uint16) {
	r.number(HasDeliveryMode, 1)
	r.number(HasPriority, 1)
	for flag := HasCorrelationID; flag >= last; flag >>= 1 {
		if flag == HasTimestamp {
			r.number(flag, 8)
		} else {
			r.text(flag)
		}
	}
}

// HeadersOf returns the headers of encoded properties, without checking
// anything and without allocating.
func HeadersOf(properties []byte) Table {
	r := readFlags(properties)
	return r.skipToHeaders()
}

// propertyReader reads properties in their order. After an error every read
// returns zero.
type propertyReader struct {
	flags uint16
	rest  []byte
	err   error
}

func readFlags(b []byte) propertyReader {
	if len(b) < 2 {
		return propertyReader{err: errPropertiesCut}
	}
	return propertyReader{flags: binary.BigEndian.Uint16(b), rest: b[2:]}
}

// take returns the next n bytes if the property is present.
func (r *propertyReader) take(flag uint16, n uint64) []byte {
	if r.flags&flag == 0 || r.err != nil {
		return nil
	}
	if n > uint64(len(r.rest)) {
		r.err = errPropertiesCut
		return nil
	}
	b := r.rest[:n:n]
	r.rest = r.rest[n:]
	return b
}

func (r *propertyReader) number(flag uint16, size uint64) (n uint64) {
	for _, c := range r.take(flag, size) {
		n = n<<8 | uint64(c)
	}
	return n
}

func (r *propertyReader) text(flag uint16) []byte { return r.take(flag, r.number(flag, 1)) }

func (r *propertyReader) headers() Table { return r.take(HasHeaders, r.number(HasHeaders, 4)) }

func (r *propertyReader) skipToHeaders() Table {
	r.text(HasContentType)
	r.text(HasContentEncoding)
	return r.headers()
}

func (r *propertyReader) finish(headers Table) error {
	switch {
	case r.flags&unknownFlags != 0:
		return errPropertyFlags
	case r.err != nil:
		return r.err
	case len(r.rest) > 0:
		return errPropertiesLong
	}
	return headers.Check()
}

// AppendTo appends the flags and the properties to b. Texts are cut at 255
// bytes. What [ReadProperties] returned is written as it came.
func (p *Properties) AppendTo(b []byte) []byte {
	w := propertyWriter{flags: p.Flags &^ unknownFlags, b: append(b, 0, 0)}
	w.text(HasContentType, p.ContentType)
	w.text(HasContentEncoding, p.ContentEncoding)
	w.number(HasHeaders, 4, uint64(len(p.Headers)))
	w.b = append(w.b, p.Headers...)
	w.number(HasDeliveryMode, 1, uint64(p.DeliveryMode))
	w.number(HasPriority, 1, uint64(p.Priority))
	w.text(HasCorrelationID, p.CorrelationID)
	w.text(HasReplyTo, p.ReplyTo)
	w.text(HasExpiration, p.Expiration)
	w.text(HasMessageID, p.MessageID)
	w.number(HasTimestamp, 8, p.Timestamp)
	w.text(HasType, p.Type)
	w.text(HasUserID, p.UserID)
	w.text(HasAppID, p.AppID)
	w.text(HasClusterID, p.ClusterID)
	binary.BigEndian.PutUint16(w.b[len(b):], w.flags)
	return w.b
}

// propertyWriter writes each property that has a value or a flag.
type propertyWriter struct {
	flags uint16
	b     []byte
}

func (w *propertyWriter) text(flag uint16, s string) {
	if s != "" || w.flags&flag != 0 {
		w.flags |= flag
		w.b = appendShort(w.b, s)
	}
}

func (w *propertyWriter) number(flag uint16, size int, n uint64) {
	if n != 0 || w.flags&flag != 0 {
		w.flags |= flag
		for i := size - 1; i >= 0; i-- {
			w.b = append(w.b, byte(n>>(8*i)))
		}
	}
}
