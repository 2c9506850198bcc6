package sections

import (
	"slices"
	"strings"
	"testing"
	"time"

	amqp "github.com/Azure/go-amqp"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/amqp10"
	"github.com/ferrymq/ferrymq/transport/record"
	"github.com/ferrymq/ferrymq/transport/table"
)

// These tests use another library to encode and decode.

var (
	someUUID = amqp.UUID{0x55, 0x0e, 0x84, 0x00, 0xe2, 0x9b, 0x41, 0xd4, 0xa7, 0x16, 0x44, 0x66, 0x55, 0x44, 0x00, 0x00}
	someTime = time.UnixMilli(1_700_000_000_123)
	longID   = strings.Repeat("i", 256)
)

const someURN = "urn:uuid:550e8400-e29b-41d4-a716-446655440000"

func marshal(t *testing.T, m *amqp.Message) []byte {
	t.Helper()
	payload, err := m.MarshalBinary()
	require.NoError(t, err)
	return payload
}

// consume returns what a consumer of AMQP 1.0 gets.
func consume(t *testing.T, p table.Properties, body []byte) *amqp.Message {
	t.Helper()
	m := new(amqp.Message)
	require.NoError(t, m.UnmarshalBinary(restored(p.AppendTo(nil), body)))
	return m
}

func headerOf(p table.Properties, name string) table.Value {
	v, _ := p.Headers.Get(name)
	return v
}

func tableOf(entries ...any) (t table.Table) {
	for pair := range slices.Chunk(entries, 2) {
		v, ok := pair[1].(table.Value)
		if !ok {
			v = table.Text(pair[1].(string))
		}
		t = table.Append(t, pair[0].(string), v)
	}
	return t
}

func TestEachKindOfBodyReturnsAndOnlyTextsAndBytesArePlain(t *testing.T) {
	const encoded = "encoded"
	for name, x := range map[string]struct {
		m    amqp.Message
		body string
	}{
		"none":          {amqp.Message{}, ""},
		"data":          {amqp.Message{Data: [][]byte{[]byte("a")}}, "a"},
		"empty data":    {amqp.Message{Data: [][]byte{{}}}, ""},
		"long data":     {amqp.Message{Data: [][]byte{[]byte(longID)}}, longID},
		"several data":  {amqp.Message{Data: [][]byte{[]byte("a"), {}, []byte("bc")}}, "abc"},
		"string":        {amqp.Message{Value: "ü"}, "ü"},
		"binary":        {amqp.Message{Value: []byte{0xff}}, "\xff"},
		"number":        {amqp.Message{Value: int64(7)}, encoded},
		"symbol":        {amqp.Message{Value: amqp.Symbol("a")}, encoded},
		"map":           {amqp.Message{Value: map[string]any{"a": []any{true, "b"}}}, encoded},
		"array":         {amqp.Message{Value: []int32{1, 2}}, encoded},
		"two sequences": {amqp.Message{Sequence: [][]any{{"a", int64(1)}, {true}}}, encoded},
	} {
		t.Run(name, func(t *testing.T) {
			m := x.m
			m.Properties = &amqp.MessageProperties{MessageID: someUUID, Subject: new("s"), CreationTime: &someTime, GroupSequence: new(uint32(3))}
			m.Annotations = amqp.Annotations{"x-symbol": amqp.Symbol("s"), "x-time": someTime, "other": uint64(1), int64(5): "five"}
			m.ApplicationProperties = map[string]any{
				"bool": true, "int8": int8(-1), "uint16": uint16(2), "int32": int32(3), "uint64": uint64(1 << 63), "float": float32(1.5),
				"text": "t", "bytes": []byte("b"), "uuid": someUUID, "time": someTime, "null": nil, "x-mine": "m", "CC": "c",
			}
			m.Footer = amqp.Annotations{"x-sum": []byte{1}}
			payload := marshal(t, &m)
			require.True(t, checkRoundTrip(t, payload))
			p, body := store(t, payload)
			if x.body == encoded {
				assert.Equal(t, encodedType, p.Type)
				assert.Equal(t, split(t, payload).Body, body)
			} else {
				assert.Empty(t, p.Type)
				assert.Equal(t, x.body, string(body))
			}
			var want amqp.Message
			require.NoError(t, want.UnmarshalBinary(payload))
			got := consume(t, p, body)
			want.Header, want.Annotations[annotationExchange], want.Annotations[annotationKey] = got.Header, "events", "new"
			assert.Equal(t, &want, got)
		})
	}
}

func TestPropertiesBecomeThoseOfRabbitMQ(t *testing.T) {
	payload := marshal(t, &amqp.Message{
		Header: &amqp.MessageHeader{Durable: true, Priority: 9, TTL: 5 * time.Second},
		Annotations: amqp.Annotations{annotationCC: []any{"k"}, annotationType: "order", DeliveryTime: someTime,
			annotationExchange: "earlier", "other": "o"},
		Properties: &amqp.MessageProperties{UserID: []byte("ann"), To: new("/queues/q"), ReplyTo: new("/queues/a%20b"),
			ContentType: new("text/plain"), ContentEncoding: new("gzip"), CreationTime: &someTime, GroupID: new("shop")},
		ApplicationProperties: map[string]any{"n": uint64(7), "BCC": "secret", "x-death": "forged"},
	})
	stored, err := Store(payload)
	require.NoError(t, err)
	assert.Equal(t, "/queues/q", stored.To)
	p, _ := store(t, payload)
	p.Flags, p.Headers = 0, p.Headers.Without(record.PiecesHeader).Sorted()
	assert.Equal(t, table.Properties{
		DeliveryMode: persistent, Priority: 9, Expiration: "5000", Type: "order", UserID: "ann", ReplyTo: "a b", ContentType: "text/plain",
		ContentEncoding: "gzip", Timestamp: 1_700_000_000, AppID: "shop",
		Headers: tableOf("CC", table.Array(table.Text("k")), "n", table.Int(7), DeliveryTime, table.Int(someTime.UnixMilli())),
	}, p)

	p, _ = store(t, section(amqp10.Data, amqp10.Binary("a")))
	assert.Equal(t, table.Properties{Flags: table.HasDeliveryMode, DeliveryMode: transient}, p, "it needs no piece")
	p, _ = store(t, amqp10.Header.With(nil, amqp10.Fixed(amqp10.TypeUbyte, 0), amqp10.Uint(0)))
	assert.NotZero(t, p.Flags&table.HasPriority)
	assert.Equal(t, "0", p.Expiration)
}

func TestIDsBecomeTextsOrHeaders(t *testing.T) {
	for _, x := range []struct {
		id     any
		text   string
		header table.Value
	}{
		{"a", "a", table.Value{}}, {uint64(12), "12", table.Value{}}, {someUUID, someURN, table.Value{}},
		{[]byte{1, 2}, "", bytesOf([]byte{1, 2})}, {longID, "", table.Text(longID)},
	} {
		p, body := store(t, marshal(t, &amqp.Message{Properties: &amqp.MessageProperties{MessageID: x.id, CorrelationID: x.id}}))
		assert.Equal(t, []any{x.text, x.text, x.header, x.header},
			[]any{p.MessageID, p.CorrelationID, headerOf(p, "x-message-id"), headerOf(p, "x-correlation-id")})
		m := consume(t, p, body)
		assert.Equal(t, &amqp.MessageProperties{MessageID: x.id, CorrelationID: x.id}, m.Properties)
		assert.Len(t, m.Annotations, 2)
	}
	for text, want := range map[string]any{"12": "12", someURN: someUUID, "urn:uuid:x": "urn:uuid:x", "\xff": []byte{0xff}} {
		m := consume(t, table.Properties{MessageID: text, CorrelationID: text, Headers: tableOf("x-message-id", "other")}, nil)
		assert.Equal(t, &amqp.MessageProperties{MessageID: want, CorrelationID: want}, m.Properties)
		assert.Equal(t, "other", m.Annotations["x-message-id"])
	}
}

func TestAMessageOf091BecomesThatOfRabbitMQ(t *testing.T) {
	at := time.Unix(1_700_000_000, 0)
	death := tableOf("queue", "q", "reason", "expired", "count", table.Int(2), "time", table.Time(at), "exchange", "x",
		"routing-keys", table.Array(table.Text("k")), "original-expiration", "100")
	m := consume(t, table.Properties{
		DeliveryMode: persistent, Priority: 200, Expiration: "5000", Type: "order", UserID: "ann", ReplyTo: "a b/c", ContentType: "text/plain",
		ContentEncoding: "gzip", Timestamp: 1_700_000_000, AppID: "shop",
		Headers: tableOf("CC", table.Array(table.Text("k")), "text", "t", "binary", "\xff", "n", table.Int(7), "nested", table.Array(),
			"x-mine", table.Bool(true), annotationExchange, "forged", "x-death", table.Array(table.Nested(death)), annotationDeaths, "earlier"),
	}, []byte("body"))
	assert.Equal(t, &amqp.MessageHeader{Durable: true, Priority: 200, TTL: 5 * time.Second, FirstAcquirer: true}, m.Header)
	assert.True(t, at.Equal(*m.Properties.CreationTime))
	assert.Equal(t, &amqp.MessageProperties{UserID: []byte("ann"), ReplyTo: new("/queues/a%20b%2Fc"), ContentType: new("text/plain"),
		ContentEncoding: new("gzip"), CreationTime: m.Properties.CreationTime, GroupID: new("shop")}, m.Properties)
	assert.Equal(t, map[string]any{"text": "t", "binary": []byte{0xff}, "n": int64(7)}, m.ApplicationProperties)
	assert.Equal(t, [][]byte{[]byte("body")}, m.Data)
	assert.NotNil(t, m.Annotations[annotationDeaths])
	delete(m.Annotations, annotationDeaths)
	assert.Equal(t, amqp.Annotations{annotationCC: []any{"k"}, annotationType: "order", "x-mine": true, annotationExchange: "events", annotationKey: "new"},
		m.Annotations)

	// The library hides the types of a death.
	p := table.Properties{Headers: tableOf("x-death", table.Array(table.Nested(death)))}
	key, when := amqp10.Symbol[string], amqp10.Timestamp(at.UnixMilli())
	assert.Equal(t, amqp10.Array(amqp10.TypeMap, amqp10.Map(key("queue"), amqp10.String("q"), key("reason"), key("expired"),
		key("count"), amqp10.Ulong(2), key("first-time"), when, key("last-time"), when, key("exchange"), amqp10.String("x"),
		key("routing-keys"), amqp10.Array(amqp10.TypeString, amqp10.String("k")), key("ttl"), amqp10.Uint(100))),
		valueOf(split(t, restored(p.AppendTo(nil), nil)).Annotations).Get(annotationDeaths))
}

func TestTheHeaderOfARedeliveryCountsItsFailures(t *testing.T) {
	head, _, _ := Restore((&table.Properties{Expiration: "99999999999"}).AppendTo(nil), nil, Delivery{Redelivered: true, Failures: 3})
	assert.Equal(t, amqp10.Header.With(amqp10.Bool(false), nil, amqp10.Uint(1<<32-1), amqp10.Bool(false), amqp10.Uint(3)), split(t, head).Header)
}

func TestTheTypeReturnsAlsoBesideAnEncodedBody(t *testing.T) {
	for _, value := range []any{"plain", int64(1)} {
		p, body := store(t, marshal(t, &amqp.Message{Annotations: amqp.Annotations{annotationType: "order"}, Value: value}))
		assert.Equal(t, "order", consume(t, p, body).Annotations[annotationType])
	}
}

func TestAPieceCannotForgeTheUserOrTheRoute(t *testing.T) {
	forged := bytesOf(amqp10.Properties.With(nil, amqp10.Binary("admin"), nil, amqp10.String("subject")))
	for _, user := range []string{"", "ann"} {
		m := consume(t, table.Properties{UserID: user, Headers: withPieces(nil, pieceProperties, forged)}, nil)
		assert.Equal(t, user, string(m.Properties.UserID))
		assert.Equal(t, "subject", *m.Properties.Subject)
	}
	p, _ := store(t, amqp10.Properties.With(nil, amqp10.String("admin")))
	assert.Equal(t, "admin", p.UserID, "a user-id of the wrong type is checked too")

	hidden := bytesOf(slices.Concat(amqp10.Uint(9), amqp10.String(annotationExchange), amqp10.String("forged")))
	m := consume(t, table.Properties{Headers: withPieces(nil, pieceHiddenAnnotations, hidden)}, nil)
	assert.Equal(t, "events", m.Annotations[annotationExchange])
}

func TestAnEditWinsAndLeavesNoReplacedValueInThePieces(t *testing.T) {
	const secret = "secret-secret-16"
	type message = amqp.Message
	set := func(name string, v table.Value) func(*table.Properties) {
		return func(p *table.Properties) { p.Headers = p.Headers.Without(name).With(name, v) }
	}
	remove := func(name string) func(*table.Properties) {
		return func(p *table.Properties) { p.Headers = p.Headers.Without(name) }
	}
	setID := func(p *table.Properties) { p.CorrelationID = "new" }
	withID := func(id any) message { return message{Properties: &amqp.MessageProperties{CorrelationID: id}} }
	id := func(m *message) any { return m.Properties.CorrelationID }
	entry := message{ApplicationProperties: map[string]any{"x-a": amqp.UUID([]byte(secret))}}
	for name, x := range map[string]struct {
		sent message
		edit func(*table.Properties)
		get  func(*message) any
		want any
	}{
		"text ID":             {withID(secret), setID, id, "new"},
		"binary ID":           {withID([]byte(secret)), setID, id, "new"},
		"long ID":             {withID(secret + longID), setID, id, "new"},
		"removed ID":          {withID(secret), func(p *table.Properties) { p.CorrelationID = "" }, id, nil},
		"header of binary ID": {withID([]byte(secret)), set("x-correlation-id", bytesOf([]byte("new"))), id, []byte("new")},
		"header of long ID":   {withID(secret + longID), set("x-correlation-id", table.Text(longID)), id, longID},
		"short header of ID": {withID([]byte(secret)), set("x-correlation-id", table.Text("new")),
			func(m *message) any { return []any{id(m), m.Annotations["x-correlation-id"]} }, []any{nil, "new"}},
		"removed header of ID": {withID([]byte(secret)), remove("x-correlation-id"), id, nil},
		"entry":                {entry, set("x-a", table.Text("new")), func(m *message) any { return m.ApplicationProperties["x-a"] }, "new"},
		"removed entry":        {entry, remove("x-a"), func(m *message) any { return len(m.ApplicationProperties) }, 0},
		"annotation": {message{Annotations: amqp.Annotations{"x-a": []string{secret}}}, set("x-a", table.Text("new")),
			func(m *message) any { return m.Annotations["x-a"] }, "new"},
		"removed time": {message{Properties: &amqp.MessageProperties{CreationTime: &someTime}}, func(p *table.Properties) { p.Timestamp = 0 },
			func(m *message) any { return m.Properties.CreationTime == nil }, true},
		"dead letter": {withID("a"), set("x-death", table.Array(table.Nested(tableOf("queue", secret, "count", table.Int(1))))), id, "a"},
	} {
		t.Run(name, func(t *testing.T) {
			x.sent.Footer = amqp.Annotations{"x-sum": "kept"}
			p, body := store(t, marshal(t, &x.sent))
			x.edit(&p)
			pruned, err := table.ReadProperties(Prune(p.AppendTo(nil), body))
			require.NoError(t, err)
			assert.NotContains(t, string(headerOf(pruned, record.PiecesHeader).Raw), secret)
			assert.Equal(t, p.Headers.Without(record.PiecesHeader), pruned.Headers.Without(record.PiecesHeader))
			for _, p := range []table.Properties{p, pruned} {
				m := consume(t, p, body)
				assert.Equal(t, x.want, x.get(m))
				assert.Equal(t, x.sent.Footer, m.Footer)
			}
		})
	}
}

func TestAReplacedBodyKeepsItsKindIfItCan(t *testing.T) {
	data := func(s string) []byte { return section(amqp10.Data, amqp10.Binary(s)) }
	text := func(s string) []byte { return section(amqp10.AMQPValue, amqp10.String(s)) }
	for _, x := range []struct {
		sent []byte
		body string
		want []byte
	}{
		{text("secret"), "new", text("new")},
		{text("secret"), "\xff", data("\xff")},
		{text("secret"), "\xffecret", data("\xffecret")},
		{slices.Concat(data("secret"), data("2")), "new", data("new")},
		{slices.Concat(data("secret"), data("2")), "much longer", data("much longer")},
		{section(amqp10.AMQPValue, amqp10.Symbol("secret")), "new", data("new")},
		{nil, "new", data("new")},
	} {
		p, _ := store(t, x.sent)
		pruned := Prune(p.AppendTo(nil), []byte(x.body))
		assert.NotContains(t, string(pruned), "secret")
		for _, properties := range [][]byte{p.AppendTo(nil), pruned} {
			assert.Equal(t, x.want, split(t, restored(properties, []byte(x.body))).Body)
		}
	}
}

func TestARepeatIsADuplicateInAnyOrderAndWithAnotherTrace(t *testing.T) {
	canonical := func(payload []byte) []byte {
		p, body := store(t, payload)
		b, err := record.Append(nil, &record.Message{Body: body, Envelope: &record.Envelope{Properties: p.AppendTo(nil)}})
		require.NoError(t, err)
		return slices.Concat(slices.Collect(record.Canonical(b))...)
	}
	of := func(entries ...[]amqp10.Value) []byte {
		return canonical(section(amqp10.ApplicationProperties, amqp10.Map(slices.Concat(entries...)...)))
	}
	entry := func(name string, v amqp10.Value) []amqp10.Value { return []amqp10.Value{amqp10.String(name), v} }
	a, b, c := entry("a", amqp10.Symbol("s")), entry("x-b", amqp10.Ulong(1)), entry("c", amqp10.String("t"))
	assert.Equal(t, of(a, b, c), of(c, b, a))
	assert.NotEqual(t, of(a, b, c), of(a, b, entry("c", amqp10.String("u"))))

	traced := func(state string) []byte {
		return canonical(marshal(t, &amqp.Message{ApplicationProperties: map[string]any{"a": someUUID, "b": someTime, "tracestate": state}}))
	}
	assert.Equal(t, traced("a=1"), traced("a=1,b=2"))
}
