package sections

import (
	"bytes"
	"encoding/binary"
	"slices"

	"github.com/ferrymq/ferrymq/internal/amqp10"
	"github.com/ferrymq/ferrymq/transport/record"
	"github.com/ferrymq/ferrymq/transport/table"
)

// Delivery has what a consumer learns beside the stored message.
type Delivery struct {
	Exchange, Key string
	Redelivered   bool
	Failures      int
}

// restoring is a message on its way out.
type restoring struct {
	table.Properties
	pieces table.Table
}

// Restore converts a message with well-formed properties, of any protocol. The payload is head, middle and tail. The
// middle is the body itself, or else empty.
func Restore(properties, body []byte, d Delivery) (head, middle, tail []byte) {
	var m restoring
	m.Properties, _ = table.ReadProperties(properties)
	pieces, _ := m.Headers.Get(record.PiecesHeader)
	m.pieces, _ = pieces.Table()

	var priority amqp10.Value
	if m.Flags&table.HasPriority != 0 {
		priority = amqp10.Fixed(amqp10.TypeUbyte, m.Priority)
	}
	head = amqp10.Header.Append(make([]byte, 0, 128+2*len(properties)),
		amqp10.Bool(m.DeliveryMode == persistent), priority, ttlOf(m.Expiration), amqp10.Bool(!d.Redelivered), amqp10.Uint(uint32(d.Failures)))

	section := m.section(pieceProperties, amqp10.Properties)
	fields := amqp10.FieldsOf(orNil(section))
	if restoreProperties(&fields, &m.Properties) {
		section = amqp10.Properties.With(fields.Items[:]...)
	}
	encoded := m.Type == encodedType && isEncodedBody(body)
	typed := m.Type != "" && !encoded
	notes, application := m.entries(&fields, typed)
	notes.add(annotationExchange, amqp10.String(validText(d.Exchange)))
	notes.add(annotationKey, amqp10.String(validText(d.Key)))
	if typed {
		notes.add(annotationType, stringValue(m.Type))
	}
	notes.addHidden(m.piece(annotations.hidden))
	application.addHidden(m.piece(applicationProperties.hidden))
	head = append(notes.appendTo(head, nil), section...)
	head = application.appendTo(head, m.piece(pieceApplication))
	middle = body
	if !encoded {
		head, middle = m.appendBody(head, body)
	}
	return head, middle, m.section(pieceFooter, amqp10.Footer)
}

func (m *restoring) piece(name string) []byte {
	v, _ := m.pieces.Get(name)
	return v.Raw
}

// section returns a piece if it is this section, and otherwise nil.
func (m *restoring) section(name string, want amqp10.Code) amqp10.Value {
	v, rest, ok := amqp10.Cut(m.piece(name))
	if code, inner := v.Described(); !ok || len(rest) > 0 || code != want || !fitsSection(code, inner) || v.Check() != nil {
		return nil
	}
	return v
}

// entryList has the entries of a section, each as its key and value.
type entryList struct {
	kind   *entryKind
	pieces map[string][]byte // by the name of a header; each is used once
	list   [][]byte
}

// entries converts the headers. properties are the fields of that section. typed says that the property type becomes
// an annotation.
func (m *restoring) entries(properties *amqp10.Fields, typed bool) (notes, application entryList) {
	notes, application = m.newList(annotations), m.newList(applicationProperties)
	_, died := m.Headers.Get("x-death")
	for header, v := range m.Headers.All() {
		name, to := string(header), &notes
		_, isApplication := application.pieces[name]
		if isApplication || kindOf(name) == applicationProperties {
			to = &application
		}
		switch {
		case name == record.PiecesHeader, holdsID(name, v, properties):
		case to == &application && isNested(v) && !isApplication: // the specification allows only simple values
		case to == &notes && (isOfDelivery(name) || (name == annotationType && typed) || (name == annotationDeaths && died)):
		case name == "x-death" && v.Type == table.TypeArray:
			notes.add(annotationDeaths, deathsOf(v))
		default:
			to.addHeader(name, v)
		}
	}
	return notes, application
}

func (m *restoring) newList(kind *entryKind) entryList {
	l := entryList{kind: kind}
	for name, piece := range table.Table(m.piece(kind.pieces)).All() {
		if l.pieces == nil {
			l.pieces = map[string][]byte{}
		}
		l.pieces[string(name)] = piece.Raw
	}
	return l
}

// holdsID reports whether a header only stands for an ID in the properties.
func holdsID(header string, v table.Value, properties *amqp10.Fields) bool {
	for _, x := range idHeaders {
		if id := properties.Items[x.field]; x.name == header {
			return needsHeader(id) && bytes.Equal(id.Data(), v.Raw)
		}
	}
	return false
}

func (l *entryList) add(name string, v amqp10.Value) {
	l.list = append(l.list, l.kind.appendPair(nil, name, v))
}

func (l *entryList) addHeader(name string, v table.Value) {
	entry, has := l.pieces[name]
	delete(l.pieces, name)
	if has && !l.converts(entry, name, v) {
		entry = slices.Concat(entry, v.Raw)
		has = l.converts(entry, name, v)
	}
	if !has {
		entry = l.kind.appendEntry(nil, name, v)
	}
	l.list = append(l.list, entry)
}

// converts reports whether an entry is well-formed, and converts to a header.
func (l *entryList) converts(entry []byte, name string, v table.Value) bool {
	key, value, rest, ok := cutEntry(entry)
	if !ok || len(rest) > 0 {
		return false
	}
	header, was, ok := l.kind.headerOf(key, value)
	return ok && header == name && was.Type == v.Type && bytes.Equal(was.Raw, v.Raw)
}

func cutEntry(b []byte) (key, value amqp10.Value, rest []byte, ok bool) {
	key, rest, _ = amqp10.Cut(b)
	value, rest, ok = amqp10.Cut(rest)
	const levels = 2 // a section and its map
	return key, value, rest, ok && key.CheckInside(levels) == nil && value.CheckInside(levels) == nil
}

// addHidden puts the entries that have no header at their positions, unless a header has taken their name since.
func (l *entryList) addHidden(hidden []byte) {
	if len(hidden) == 0 {
		return
	}
	taken := make(map[string]bool, len(l.list))
	for _, entry := range l.list {
		key, _, _ := amqp10.Cut(entry)
		taken[keyID(key)] = true
	}
	var merged [][]byte
	shown := l.list
	for range entriesMax {
		position, entry, _ := amqp10.Cut(hidden)
		key, _, rest, ok := cutEntry(entry)
		if !ok {
			break
		}
		hidden = rest
		if taken[keyID(key)] || (l.kind == annotations && isOfDelivery(key.Text())) {
			continue
		}
		for at, _ := position.Uint(); uint64(len(merged)) < at && len(shown) > 0; shown = shown[1:] {
			merged = append(merged, shown[0])
		}
		merged = append(merged, entry[:len(entry)-len(rest)])
	}
	l.list = append(merged, shown...)
}

// appendTo appends the section if it has entries, or start says how it began. start is a piece, or nil.
func (l *entryList) appendTo(b, start []byte) []byte {
	count, size := 2*len(l.list), 0
	for _, entry := range l.list {
		size += len(entry)
	}
	code, t := amqp10.Value(start).Described()
	began := code == l.kind.code && len(t) == 1 && fitsSection(code, t)
	switch {
	case !began && count == 0:
		return b
	case !began:
		b = amqp10.AppendCount(l.kind.code.AppendDescriptor(b), amqp10.TypeMap, count, size)
	case t.IsNull() && count == 0:
		return append(b, start...)
	case t[0] == byte(amqp10.TypeMap): // the long encoding
		b = binary.BigEndian.AppendUint32(append(b, start...), uint32(4+size))
		b = binary.BigEndian.AppendUint32(b, uint32(count))
	default:
		b = amqp10.AppendCount(append(b, start[:len(start)-1]...), amqp10.TypeMap, count, size)
	}
	for _, entry := range l.list {
		b = append(b, entry...)
	}
	return b
}

func isEncodedBody(body []byte) bool {
	s, err := Split(body)
	return err == nil && len(body) > 0 && len(s.Body) == len(body)
}

// appendBody appends the sections of a plain body, and returns the data that must follow them.
func (m *restoring) appendBody(b, body []byte) (_, data []byte) {
	piece, has := m.pieces.Get(pieceBody)
	heads, left := piece.Raw, len(body)
	if has && len(heads)+len(body) == 0 {
		return b, nil
	}
	for with, count := b, 0; len(heads) > 0 && count < entriesMax; count++ {
		n, size, ok := amqp10.Measure(heads)
		code, inner := amqp10.Value(heads[:n]).Described()
		isData := code == amqp10.Data && inner.Type() == amqp10.TypeBinary
		isValue := code == amqp10.AMQPValue && n == len(piece.Raw) && isPlain(inner.Type(), body)
		switch {
		case ok && (isData || isValue) && n == len(piece.Raw) && size == len(body):
			return append(b, heads...), body
		case isValue && inner.Type() == amqp10.TypeString: // it was edited
			return amqp10.AppendHead(amqp10.AMQPValue.AppendDescriptor(b), amqp10.TypeString, len(body)), body
		case !ok || !isData || size > left:
			return appendDataHead(b, len(body)), body
		}
		with = append(append(with, heads[:n]...), body[len(body)-left:][:size]...)
		if heads, left = heads[n:], left-size; len(heads) == 0 && left == 0 {
			return with, nil
		}
	}
	return appendDataHead(b, len(body)), body
}
