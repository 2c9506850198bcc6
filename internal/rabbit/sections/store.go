package sections

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/ferrymq/ferrymq/internal/amqp10"
	"github.com/ferrymq/ferrymq/transport/record"
	"github.com/ferrymq/ferrymq/transport/table"
)

// The errors of a message, beside amqp10.ErrMalformed.
var (
	ErrTooLarge  = errors.New("the message is too large")
	ErrNotServed = errors.New("not supported")
	ErrDeferral  = fmt.Errorf("deferral tokens (%s) are %w: use %s alone", DeferralToken, ErrNotServed, DeliveryTime)
)

func tooLarge(format string, args ...any) error {
	return fmt.Errorf("%w: %s", ErrTooLarge, fmt.Sprintf(format, args...))
}

// Annotations with a meaning.
const (
	DeliveryTime  = "x-opt-delivery-time"
	DeferralToken = "x-opt-deferral-token"

	annotationType, annotationCC      = "x-basic-type", "x-cc"
	annotationExchange, annotationKey = "x-exchange", "x-routing-key"
	annotationDeaths                  = "x-opt-deaths"
)

// The fields of the section header.
const fieldDurable, fieldPriority, fieldTTL = 0, 1, 2

// The delivery modes of AMQP 0-9-1.
const transient, persistent = 1, 2

// propertiesSpare is room for the flags, numbers and lengths of stored properties.
const propertiesSpare = 64

// Stored is a message in the form of AMQP 0-9-1.
type Stored struct {
	Properties []byte
	Body       []byte // may be a part of the payload
	To         string // its address, or ""
}

// storing is a message on its way in.
type storing struct {
	table.Properties
	pieces table.Table
}

// Store converts the payload of a transfer.
func Store(payload []byte) (Stored, error) {
	s, err := Split(payload)
	if err != nil {
		return Stored{}, err
	}
	if err := checkAnnotations(valueOf(s.Annotations)); err != nil {
		return Stored{}, err
	}
	m, stored, err := convert(&s)
	if len(m.pieces) > 0 {
		m.Headers = table.Append(m.Headers, record.PiecesHeader, table.Nested(m.pieces))
	}
	stored.Properties = m.AppendTo(make([]byte, 0, len(m.Headers)+len(s.Properties)+propertiesSpare))
	return stored, err
}

func convert(s *Sections) (m storing, stored Stored, err error) {
	header, properties := amqp10.FieldsOf(orNil(s.Header)), amqp10.FieldsOf(orNil(s.Properties))
	m.DeliveryMode = transient
	if header.Bool(fieldDurable) {
		m.DeliveryMode = persistent
	}
	if header.Has(fieldPriority) {
		m.Flags, m.Priority = table.HasPriority, uint8(min(header.Uint(fieldPriority, 0), 255))
	}
	if header.Has(fieldTTL) {
		m.Expiration = strconv.FormatUint(uint64(header.Uint(fieldTTL, 0)), 10)
	}
	storeProperties(&properties, &m.Properties)
	m.keep(pieceProperties, s.Properties)
	stored.To, stored.Body = properties.Text(FieldTo), m.storeBody(s.Body)
	if len(m.UserID) > table.MaxName {
		return m, stored, tooLarge("the property user-id has %d bytes, and the limit is %d", len(m.UserID), table.MaxName)
	}
	m.keep(pieceApplication, unusualStart(s.Application))
	m.keep(pieceFooter, s.Footer)
	return m, stored, errors.Join(header.Err, properties.Err,
		m.storeEntries(valueOf(s.Annotations), annotations), m.storeEntries(valueOf(s.Application), applicationProperties))
}

// usualStart is the descriptor and the type with which Restore begins a short section of application properties.
var usualStart = amqp10.AppendCount(amqp10.ApplicationProperties.AppendDescriptor(nil), amqp10.TypeMap, 0, 0)[:4]

// unusualStart returns the descriptor and the type of a section of application properties, or nil if Restore needs
// neither. It leaves out the size, so that a repeated message with a longer trace context is still a duplicate.
func unusualStart(section amqp10.Value) []byte {
	entries := valueOf(section)
	if len(entries) == 0 {
		return nil
	}
	start := section[:len(section)-len(entries)+1]
	if bytes.Equal(start, usualStart) && len(entries.ItemBytes()) > 0 {
		return nil
	}
	return start
}

// checkAnnotations refuses those that would be stored, and not have the effect that their sender wants.
func checkAnnotations(all amqp10.Value) error {
	for key, value := range all.Entries() {
		_, isInteger := value.Int()
		switch name := key.Text(); {
		case name == DeferralToken:
			return ErrDeferral
		case name == "x-opt-delivery-delay":
			return fmt.Errorf("%s is %w: use %s", name, ErrNotServed, DeliveryTime)
		case name == DeliveryTime && !isInteger && !value.IsNull() && value.Type() != amqp10.TypeDouble:
			return fmt.Errorf("%s of this type is %w: use a timestamp, or milliseconds since 1970", name, ErrNotServed)
		case name == record.GroupHeader, name == record.TenantHeader:
			return fmt.Errorf("%s is %w as an annotation: make it an application property", name, ErrNotServed)
		}
	}
	return nil
}

// orNil returns nil for a section whose value is null.
func orNil(section amqp10.Value) amqp10.Value {
	if valueOf(section).IsNull() {
		return nil
	}
	return section
}

func (m *storing) keep(name string, piece []byte) {
	if len(piece) > 0 {
		m.pieces = table.Append(m.pieces, name, table.Value{Type: table.TypeBytes, Raw: piece})
	}
}

// storeBody returns the plain body if it has only data, a string or a binary, and otherwise the encoded sections.
func (m *storing) storeBody(sections []byte) (body []byte) {
	var heads []byte
	for rest := sections; len(rest) > 0; {
		var section amqp10.Value
		section, rest, _ = amqp10.Cut(rest)
		data := section.Data()
		if !isPlain(valueOf(section).Type(), data) {
			m.Type = encodedType
			return sections
		}
		if heads == nil {
			body = slices.Clip(data)
		} else {
			body = append(body, data...)
		}
		heads = append(heads, section[:len(section)-len(data)]...)
	}
	if !bytes.Equal(heads, appendDataHead(nil, len(body))) {
		m.pieces = table.Append(m.pieces, pieceBody, table.Value{Type: table.TypeBytes, Raw: heads})
	}
	return body
}

// isPlain reports whether a body can be the data of a value of this type.
func isPlain(t amqp10.Type, body []byte) bool {
	return t == amqp10.TypeBinary || (t == amqp10.TypeString && utf8.Valid(body))
}

func appendDataHead(b []byte, size int) []byte {
	return amqp10.AppendHead(amqp10.Data.AppendDescriptor(b), amqp10.TypeBinary, size)
}

// entryKind is one of the two sections whose entries become headers.
type entryKind struct {
	code           amqp10.Code
	pieces, hidden string
	key            amqp10.Type
}

var (
	annotations           = &entryKind{amqp10.MessageAnnotations, pieceAnnotations, pieceHiddenAnnotations, amqp10.TypeSymbol}
	applicationProperties = &entryKind{amqp10.ApplicationProperties, pieceEntries, pieceHiddenEntries, amqp10.TypeString}
)

// kindOf returns the section of a header that has no piece.
func kindOf(header string) *entryKind {
	if strings.HasPrefix(header, "x-") || header == "CC" {
		return annotations
	}
	return applicationProperties
}

// isBrokers reports whether the broker routes by a header, or may replace it. An application property with such a name
// must not become one.
func isBrokers(header string) bool {
	switch header {
	case "CC", "BCC", "ferry-failures", record.PiecesHeader, "x-death", "x-delivery-count", "x-acquired-count":
		return true
	}
	return strings.HasPrefix(header, "x-first-death-") || strings.HasPrefix(header, "x-last-death-")
}

// isOfDelivery reports whether each delivery gets its own annotation of this name.
func isOfDelivery(annotation string) bool {
	return annotation == annotationExchange || annotation == annotationKey
}

// headerOf returns the header for an entry, and reports whether it can have one.
func (k *entryKind) headerOf(key, value amqp10.Value) (name string, v table.Value, ok bool) {
	name = key.Text()
	v, ok = toValue(value, table.MaxDepth-1)
	switch {
	case !isName(key):
		return "", v, false
	case k == applicationProperties:
		return name, v, ok && !isBrokers(name)
	case name == annotationCC:
		return "CC", v, ok
	case name == DeliveryTime && value.Type() == amqp10.TypeTimestamp: // in whole seconds it would come early
		millis, _ := value.Int()
		return name, table.Int(millis), true
	}
	return name, v, ok && strings.HasPrefix(name, "x-")
}

// appendEntry appends the key and the value for a header that has no piece.
func (k *entryKind) appendEntry(b []byte, name string, v table.Value) []byte {
	if name == "CC" {
		name = annotationCC
	}
	return k.appendPair(b, validText(name), fromValue(v))
}

func (k *entryKind) appendPair(b []byte, key string, v amqp10.Value) []byte {
	b = slices.Grow(b, 2+len(key)+len(v)) // a key has a code and a size
	return append(append(amqp10.AppendHead(b, k.key, len(key)), key...), v...)
}

func (m *storing) storeEntries(entries amqp10.Value, kind *entryKind) error {
	var pieces table.Table
	var hidden, entry, usual []byte
	position := -1
	for key, value := range entries.Entries() {
		if position++; position == entriesMax {
			return tooLarge("the section %v has at most %d entries", kind.code, entriesMax)
		}
		name, v, ok := kind.headerOf(key, value)
		_, taken := m.Headers.Get(name)
		switch {
		case kind == annotations && isOfDelivery(name):
		case kind == annotations && name == annotationType && m.Type == "" && isName(value) && value.Text() != encodedType:
			m.Type = value.Text()
		case !ok || taken:
			hidden = append(append(append(hidden, amqp10.Uint(uint32(position))...), key...), value...)
		default:
			m.Headers = table.Append(m.Headers, name, v)
			entry, usual = append(append(entry[:0], key...), value...), kind.appendEntry(usual[:0], name, v)
			if kindOf(name) != kind || (kind == applicationProperties && isNested(v)) || !bytes.Equal(entry, usual) {
				pieces = table.Append(pieces, name, table.Value{Type: table.TypeBytes, Raw: bytes.TrimSuffix(entry, v.Raw)})
			}
		}
	}
	if pieces != nil {
		m.pieces = table.Append(m.pieces, kind.pieces, table.Nested(pieces))
	}
	m.keep(kind.hidden, hidden)
	if hidden != nil && repeatsKey(entries) { // only one entry with a key gets a header
		return amqp10.Malformed("the section %v has a key twice", kind.code)
	}
	return nil
}

func repeatsKey(entries amqp10.Value) bool {
	seen := map[string]bool{}
	for key := range entries.Entries() {
		id := keyID(key)
		if seen[id] {
			return true
		}
		seen[id] = true
	}
	return false
}

func isNested(v table.Value) bool { return v.Type == table.TypeTable || v.Type == table.TypeArray }

// Prune returns the well-formed properties of an edited message without what its pieces have of the former values.
func Prune(properties, body []byte) []byte {
	p, _ := table.ReadProperties(properties)
	if _, has := p.Headers.Get(record.PiecesHeader); !has {
		return properties
	}
	// These headers would return as pieces, and outlast a later edit.
	published := p
	published.Headers = p.Headers.Without("x-death", "BCC", "ferry-failures")
	head, body, tail := Restore(published.AppendTo(nil), body, Delivery{})
	p.Headers = p.Headers.Without(record.PiecesHeader)
	if s, err := Split(slices.Concat(head, body, tail)); err == nil {
		if m, _, err := convert(&s); err == nil && len(m.pieces) > 0 {
			p.Headers = p.Headers.With(record.PiecesHeader, table.Nested(m.pieces))
		}
	}
	return p.AppendTo(nil)
}
