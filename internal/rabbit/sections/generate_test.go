package sections

import (
	"encoding/binary"
	"math/rand/v2"
	"slices"
	"strings"

	"github.com/ferrymq/ferrymq/internal/amqp10"
	"github.com/ferrymq/ferrymq/transport/record"
	"github.com/ferrymq/ferrymq/transport/table"
)

// generator makes messages of both protocols, in all the encodings that a library might choose.
type generator struct{ *rand.Rand }

func newGenerator(seed uint64) generator { return generator{rand.New(rand.NewPCG(seed, 117))} }

func oneOf[T any](g generator, all ...T) T { return all[g.IntN(len(all))] }

// names has those with a meaning in one of the protocols, and some without.
var names = []string{
	"a", "b", "c", "", "\xff", "x-a", "x-b", "CC", "BCC", annotationCC, annotationType, annotationExchange, annotationKey, annotationDeaths,
	DeliveryTime, "x-death", "x-delivery-count", "x-first-death-queue", "x-message-id", "x-correlation-id", "ferry-failures",
	record.PiecesHeader, strings.Repeat("n", 255), strings.Repeat("n", 256),
}

func (g generator) bytes(n int) []byte {
	b := make([]byte, n)
	for i := range b {
		b[i] = oneOf(g, 0, 0, 1, 0xff, byte(g.Uint32()))
	}
	return b
}

func (g generator) text() string {
	return oneOf(g, "", "t", "ü", "12", "\xff\x00", "/queues/a%20b", "/queues/%", encodedType, strings.Repeat("t", 300))
}

// sized returns a string, a symbol or a binary, in the short or the long encoding.
func (g generator) sized(t amqp10.Type, s string) amqp10.Value {
	if g.IntN(4) == 0 {
		return append(binary.BigEndian.AppendUint32([]byte{byte(t)}, uint32(len(s))), s...)
	}
	return append(amqp10.AppendHead(nil, t, len(s)), s...)
}

// counted is like sized, for a list, a map or an array.
func (g generator) counted(t amqp10.Type, count int, items []byte) amqp10.Value {
	if g.IntN(3) == 0 {
		head := binary.BigEndian.AppendUint32([]byte{byte(t)}, uint32(4+len(items)))
		return append(binary.BigEndian.AppendUint32(head, uint32(count)), items...)
	}
	return append(amqp10.AppendCount(nil, t, count, len(items)), items...)
}

func (g generator) scalar() amqp10.Value {
	if g.IntN(2) == 0 {
		return g.sized(oneOf(g, amqp10.TypeString, amqp10.TypeSymbol, amqp10.TypeBinary), g.text())
	}
	code := oneOf[byte](g, 0x40, 0x41, 0x42, 0x43, 0x44, 0x45, 0x50, 0x51, 0x52, 0x53, 0x54, 0x55, 0x56, 0x60, 0x61,
		0x70, 0x71, 0x72, 0x73, 0x74, 0x80, 0x81, 0x82, 0x83, 0x84, 0x94, 0x98)
	_, size, _ := amqp10.Measure([]byte{code})
	return append([]byte{code}, g.bytes(size)...)
}

func (g generator) value() amqp10.Value {
	switch g.IntN(16) {
	case 0:
		return g.list(g.IntN(3))
	case 1:
		return g.entries(amqp10.TypeString, 2)
	case 2:
		return g.counted(amqp10.TypeArray, 2, oneOf(g, []byte{0x52, 1, 2}, []byte{0x41}, []byte{0, 0x53, 9, 0xa3, 1, 'a', 0}))
	case 3:
		return slices.Concat([]byte{0}, g.scalar(), g.value())
	case 4:
		return nested(oneOf(g, table.MaxDepth-1, table.MaxDepth, amqp10.MaxDepth-3))
	}
	return g.scalar()
}

// nested returns a null in so many lists.
func nested(levels int) (v amqp10.Value) {
	for range levels {
		v = amqp10.List(v)
	}
	return v
}

func (g generator) list(count int) amqp10.Value {
	var items []byte
	for range count {
		items = oneOf(g, nil, g.value()).AppendTo(items)
	}
	return g.counted(amqp10.TypeList, count, items)
}

// entries returns a map, whose keys mostly have one type.
func (g generator) entries(keys amqp10.Type, most int) amqp10.Value {
	var items []byte
	count := g.IntN(most + 1)
	for range count {
		key := g.sized(keys, oneOf(g, names...))
		if g.IntN(10) == 0 {
			key = g.scalar()
		}
		items = slices.Concat(items, key, g.value())
	}
	return g.counted(amqp10.TypeMap, 2*count, items)
}

func (g generator) section(code amqp10.Code, v amqp10.Value) []byte {
	descriptor := amqp10.Ulong(uint64(code))
	switch g.IntN(8) {
	case 0:
		descriptor = amqp10.Fixed(amqp10.TypeUlong, 0, 0, 0, 0, 0, 0, 0, byte(code))
	case 1:
		suffix := map[amqp10.Code]string{amqp10.Header: "list", amqp10.Properties: "list", amqp10.Sequence: "list", amqp10.Data: "binary", amqp10.AMQPValue: "*"}[code]
		if suffix == "" {
			suffix = "map"
		}
		descriptor = g.sized(amqp10.TypeSymbol, "amqp:"+code.String()+":"+suffix)
	}
	return slices.Concat([]byte{0}, descriptor, v)
}

// optional returns a section, which may also be missing or null.
func (g generator) optional(code amqp10.Code, v amqp10.Value) []byte {
	return oneOf(g, nil, g.section(code, oneOf(g, v, v, v, v, v, amqp10.Fixed(amqp10.TypeNull))), g.section(code, v))
}

func (g generator) body() (b []byte) {
	code := oneOf(g, amqp10.Data, amqp10.Data, amqp10.Sequence, amqp10.AMQPValue)
	if code == amqp10.AMQPValue {
		return g.section(code, g.value())
	}
	for range oneOf(g, 0, 1, 1, 2, 3) {
		v := g.sized(amqp10.TypeBinary, g.text())
		if code == amqp10.Sequence {
			v = g.list(g.IntN(3))
		}
		b = append(b, g.section(code, v)...)
	}
	return b
}

// payload returns a message of AMQP 1.0. Store refuses some.
func (g generator) payload() []byte {
	header := amqp10.List(amqp10.Bool(g.IntN(2) == 0), oneOf(g, nil, amqp10.Fixed(amqp10.TypeUbyte, 9)), oneOf(g, nil, amqp10.Uint(0), amqp10.Uint(5000)))
	fields := slices.Collect(g.list(g.IntN(16)).Items())
	if len(fields) > FieldTo {
		fields[FieldTo] = oneOf(g, nil, amqp10.String("/queues/q"))
	}
	return slices.Concat(
		g.optional(amqp10.Header, header),
		g.optional(amqp10.DeliveryAnnotations, g.entries(amqp10.TypeSymbol, 1)),
		g.optional(amqp10.MessageAnnotations, g.entries(amqp10.TypeSymbol, 4)),
		g.optional(amqp10.Properties, amqp10.List(fields...)),
		g.optional(amqp10.ApplicationProperties, g.entries(amqp10.TypeString, 6)),
		g.body(),
		g.optional(amqp10.Footer, g.entries(amqp10.TypeSymbol, 1)))
}

func (g generator) header(depth int) table.Value {
	sizes := map[byte]int{'t': 1, 'b': 1, 'B': 1, 's': 2, 'u': 2, 'I': 4, 'i': 4, 'l': 8, 'L': 8, 'f': 4, 'd': 8, 'D': 5, 'T': 8, 'V': 0}
	switch t := oneOf(g, []byte("tbBsuIilLfdDTVSSxxAAFF")...); {
	case t == table.TypeTable && depth > 0:
		return table.Nested(g.headers(depth-1, "reason", "count", "time", "original-expiration", "routing-keys", "\xff"))
	case t == table.TypeArray && depth > 0:
		return table.Array(g.header(depth-1), g.header(depth-1))
	case t == table.TypeText, t == table.TypeBytes:
		return table.Value{Type: t, Raw: []byte(g.text())}
	default:
		return table.Value{Type: t, Raw: g.bytes(sizes[t])}
	}
}

func (g generator) headers(depth int, names ...string) (t table.Table) {
	for range g.IntN(5) {
		t = table.Append(t, oneOf(g, names...), g.header(depth))
	}
	return t
}

// forged returns a piece that is nearly right.
func (g generator) forged(name string) table.Value {
	var b []byte
	switch name {
	case pieceProperties:
		b = g.section(amqp10.Properties, oneOf(g, g.value(), g.list(g.IntN(16))))
	case pieceFooter:
		b = g.section(amqp10.Footer, g.value())
	case pieceApplication:
		b = g.section(amqp10.ApplicationProperties, oneOf(g, g.value(), g.value()[:1], []byte{0xc1}, []byte{0xd1}))
	case pieceBody:
		for range g.IntN(3) {
			section := amqp10.Value(g.section(oneOf(g, amqp10.Data, amqp10.AMQPValue), g.scalar()))
			b = append(b, section[:len(section)-len(section.Data())]...)
		}
	case pieceEntries, pieceAnnotations:
		key := oneOf(g, names...)
		entry := append(g.sized(amqp10.TypeSymbol, key), oneOf(g, g.value(), g.value()[:1])...)
		return table.Nested(table.Append(nil, key, bytesOf(entry)))
	default:
		b = slices.Concat(g.scalar(), g.sized(amqp10.TypeSymbol, oneOf(g, names...)), oneOf(g, g.value(), nested(amqp10.MaxDepth-1)))
	}
	if len(b) > 0 && g.IntN(8) == 0 {
		b[g.IntN(len(b))] = byte(g.Uint32())
	}
	return oneOf(g, bytesOf(b), bytesOf(b), bytesOf(b), g.header(1))
}

// properties returns well-formed properties of AMQP 0-9-1 with forged pieces.
func (g generator) properties() []byte {
	var pieces table.Table
	for _, name := range []string{pieceProperties, pieceApplication, pieceBody, pieceFooter, pieceEntries, pieceAnnotations, pieceHiddenEntries, pieceHiddenAnnotations} {
		if g.IntN(2) == 0 {
			pieces = table.Append(pieces, name, g.forged(name))
		}
	}
	maybe := func() string { return oneOf(g, "", "", "", g.text()) }
	p := table.Properties{
		Headers: g.headers(3, names...).With(record.PiecesHeader, table.Nested(pieces)), DeliveryMode: uint8(g.IntN(3)), Priority: uint8(g.IntN(2)),
		ContentType: maybe(), ContentEncoding: maybe(), CorrelationID: maybe(), ReplyTo: maybe(), Expiration: maybe(), MessageID: maybe(),
		Type: maybe(), UserID: maybe(), AppID: maybe(), Timestamp: oneOf(g, 0, 0, 1, g.Uint64()),
	}
	return p.AppendTo(nil)
}

func bytesOf(b []byte) table.Value { return table.Value{Type: table.TypeBytes, Raw: b} }
