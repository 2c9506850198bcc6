package sections

import (
	"bytes"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strconv"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/amqp10"
	"github.com/ferrymq/ferrymq/transport/record"
	"github.com/ferrymq/ferrymq/transport/table"
)

var delivery = Delivery{Exchange: "events", Key: "new"}

func restored(properties, body []byte) []byte {
	head, middle, tail := Restore(properties, body, delivery)
	return slices.Concat(head, middle, tail)
}

func split(t testing.TB, payload []byte) Sections {
	t.Helper()
	s, err := Split(payload)
	require.NoError(t, err, "%x", payload)
	return s
}

func store(t testing.TB, sections ...[]byte) (table.Properties, []byte) {
	t.Helper()
	stored, err := Store(slices.Concat(sections...))
	require.NoError(t, err)
	p, err := table.ReadProperties(stored.Properties)
	require.NoError(t, err)
	return p, stored.Body
}

func section(code amqp10.Code, v amqp10.Value) []byte { return v.AppendTo(code.AppendDescriptor(nil)) }

// bare returns the bare message and the footer.
func (s Sections) bare() []byte { return slices.Concat(s.Properties, s.Application, s.Body, s.Footer) }

// checkRoundTrip checks what must hold for any payload, and reports whether Store has accepted it.
func checkRoundTrip(t *testing.T, payload []byte) bool {
	sent := slices.Clone(payload)
	stored, err := Store(payload)
	if err != nil {
		require.True(t, errors.Is(err, amqp10.ErrMalformed) || errors.Is(err, ErrTooLarge) || errors.Is(err, ErrNotServed), err)
		return false
	}
	require.NoError(t, table.CheckProperties(stored.Properties), "%x", payload)
	if len(stored.Properties) > record.EnvelopeMax/2 { // with the annotations of a delivery, Split might refuse it
		return true
	}
	want := split(t, payload)
	for _, properties := range [][]byte{stored.Properties, Prune(stored.Properties, stored.Body)} {
		got := split(t, restored(properties, stored.Body))
		require.Equal(t, want.bare(), got.bare(), "%x", payload)
		for key, value := range valueOf(want.Annotations).Entries() {
			if name := key.Text(); !isOfDelivery(name) && name != annotationType && name != "x-death" && name != annotationDeaths {
				require.True(t, bytes.Contains(got.Annotations, slices.Concat(key, value)), "the annotation %x of %x", key, payload)
			}
		}
	}
	require.True(t, bytes.Equal(sent, payload), "the payload has changed")
	return true
}

// checkRestore checks what must hold for any well-formed properties.
func checkRestore(t *testing.T, properties, body []byte) {
	pruned := Prune(properties, body)
	require.NoError(t, table.CheckProperties(pruned))
	for _, properties := range [][]byte{properties, pruned} {
		s := split(t, restored(properties, body))
		fields := amqp10.FieldsOf(orNil(s.Properties))
		require.NoError(t, fields.Err)
		require.Equal(t, string(table.UserIDOf(properties)), string(fields.Items[fieldUserID].Data()))
		require.Equal(t, delivery.Exchange, valueOf(s.Annotations).Get(annotationExchange).Text())
		require.Equal(t, delivery.Key, valueOf(s.Annotations).Get(annotationKey).Text())
	}
}

func rounds() uint64 {
	if testing.Short() {
		return 1000
	}
	return 5000
}

func TestTheBareMessageReturnsByteForByte(t *testing.T) {
	var accepted uint64
	for seed := range rounds() {
		if checkRoundTrip(t, newGenerator(seed).payload()) {
			accepted++
		}
	}
	assert.Greater(t, accepted, rounds()/2)
}

func TestForgedPiecesStillGiveAWellFormedMessage(t *testing.T) {
	for seed := range rounds() {
		g := newGenerator(seed)
		checkRestore(t, g.properties(), oneOf(g, g.body(), []byte(g.text())))
	}
}

func FuzzStore(f *testing.F) {
	for seed := range uint64(30) {
		f.Add(newGenerator(seed).payload())
	}
	f.Fuzz(func(t *testing.T, payload []byte) { checkRoundTrip(t, payload) })
}

func FuzzRestore(f *testing.F) {
	for seed := range uint64(30) {
		g := newGenerator(seed)
		f.Add(g.properties(), g.body())
	}
	f.Fuzz(func(t *testing.T, properties, body []byte) {
		// Some values grow in AMQP 1.0, and Split would refuse a section that is too large.
		if table.CheckProperties(properties) == nil && len(properties) < record.EnvelopeMax/16 {
			checkRestore(t, properties, body)
		}
	})
}

// numbered returns a map with so many entries, which have the same value.
func numbered(count int, value amqp10.Value) amqp10.Value {
	var entries []amqp10.Value
	for i := range count {
		entries = append(entries, amqp10.String(strconv.Itoa(i)), value)
	}
	return amqp10.Map(entries...)
}

func TestWrongMessagesAreRefusedWithTheirCause(t *testing.T) {
	data, value := section(amqp10.Data, amqp10.Binary("a")), section(amqp10.AMQPValue, nil)
	application := func(entries ...amqp10.Value) []byte {
		return section(amqp10.ApplicationProperties, amqp10.Map(entries...))
	}
	a := amqp10.String("a")
	for _, x := range []struct {
		payload []byte
		is      error
		text    string
	}{
		{data[:len(data)-1], amqp10.ErrMalformed, "cut short"},
		{amqp10.Open.With(), amqp10.ErrMalformed, "open is not a section"},
		{a, amqp10.ErrMalformed, "not a section"},
		{slices.Concat(data, amqp10.Header.With()), amqp10.ErrMalformed, "header cannot follow data"},
		{slices.Concat(data, value), amqp10.ErrMalformed, "amqp-value cannot follow data"},
		{slices.Concat(value, value), amqp10.ErrMalformed, "amqp-value cannot follow amqp-value"},
		{section(amqp10.Data, nil), amqp10.ErrMalformed, "wrong type"},
		{section(amqp10.Footer, amqp10.List()), amqp10.ErrMalformed, "wrong type"},
		{amqp10.Header.With(a), amqp10.ErrMalformed, "must be a boolean"},
		{application(a), amqp10.ErrMalformed, "do not fit"},
		{application(a, nested(amqp10.MaxDepth-2)), amqp10.ErrMalformed, "nested"},
		{application(a, nil, a, nil), amqp10.ErrMalformed, "a key twice"},
		{application(a, amqp10.Binary(make([]byte, record.EnvelopeMax))), ErrTooLarge, "the limit is 131072"},
		{section(amqp10.ApplicationProperties, numbered(entriesMax+1, nil)), ErrTooLarge, "at most 1024 entries"},
		{bytes.Repeat(data, entriesMax+1), ErrTooLarge, "at most 1024 sections"},
		{amqp10.Properties.With(nil, amqp10.Binary(make([]byte, 256))), ErrTooLarge, "user-id"},
		{section(amqp10.MessageAnnotations, amqp10.Map(amqp10.Symbol(DeferralToken), a)), ErrDeferral, DeliveryTime},
	} {
		_, err := Store(x.payload)
		assert.ErrorIs(t, err, x.is, x.text)
		assert.ErrorContains(t, err, x.text)
	}
}

func allocated(f func()) uint64 {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	f()
	runtime.ReadMemStats(&after)
	return after.TotalAlloc - before.TotalAlloc
}

// copiesMax is how many times its size the conversion of a message may allocate. Quadratic work takes 500 times.
const copiesMax = 100

func TestTheLargestSectionsTakeLinearMemory(t *testing.T) {
	text := amqp10.Symbol(bytes.Repeat([]byte("v"), 30))
	for name, payload := range map[string][]byte{
		"entries with pieces": section(amqp10.ApplicationProperties, numbered(entriesMax, text)),
		"hidden entries":      section(amqp10.ApplicationProperties, numbered(entriesMax, section(amqp10.Source, text))),
		"sections of data":    bytes.Repeat(section(amqp10.Data, amqp10.Binary(text.Data())), entriesMax),
	} {
		require.True(t, checkRoundTrip(t, payload), name)
		assert.Less(t, allocated(func() {
			stored, _ := Store(payload)
			Restore(stored.Properties, stored.Body, delivery)
		}), uint64(copiesMax*len(payload)), name)
	}
}

func withPieces(headers table.Table, name string, piece table.Value) table.Table {
	return headers.With(record.PiecesHeader, table.Nested(table.Append(nil, name, piece)))
}

func TestForgedPiecesCannotMultiplyAMessage(t *testing.T) {
	// An empty array with a long descriptor converts to a header of a few bytes.
	items := slices.Concat([]byte{0}, amqp10.Symbol(make([]byte, 20_000)), []byte{byte(amqp10.TypeUint)})
	entry := slices.Concat(amqp10.Symbol("x-a"), amqp10.AppendCount(nil, amqp10.TypeArray, 0, len(items)), items)
	repeated := table.Table(bytes.Repeat(table.Append(nil, "x-a", table.Array()), 2000))
	for name, headers := range map[string]table.Table{
		"one piece for many headers": withPieces(repeated, pieceAnnotations, table.Nested(table.Append(nil, "x-a", bytesOf(entry)))),
		"too many sections":          withPieces(nil, pieceBody, bytesOf(bytes.Repeat(appendDataHead(nil, 0), entriesMax+1))),
	} {
		properties := (&table.Properties{Headers: headers}).AppendTo(nil)
		payload := restored(properties, nil)
		assert.Less(t, len(payload), 2*len(properties), name)
		split(t, payload)
	}
}

// usual returns a message such as programs send.
func usual() []byte {
	var entries []amqp10.Value
	for i := range 4 {
		entries = append(entries, amqp10.String(fmt.Sprint("name", i)), amqp10.String("value"))
	}
	return slices.Concat(amqp10.Header.With(amqp10.Bool(true)),
		amqp10.Properties.With(amqp10.String("order-1"), nil, amqp10.String("/queues/orders"), nil, nil, nil, amqp10.Symbol("application/json")),
		section(amqp10.ApplicationProperties, amqp10.Map(entries...)), section(amqp10.Data, amqp10.Binary(make([]byte, 256))))
}

var benchmarked = map[string][]byte{"only a body": section(amqp10.Data, amqp10.Binary(make([]byte, 256))), "usual": usual()}

func BenchmarkStore(b *testing.B) {
	for name, payload := range benchmarked {
		b.Run(name, func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				if _, err := Store(payload); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}

func BenchmarkRestore(b *testing.B) {
	for name, payload := range benchmarked {
		b.Run(name, func(b *testing.B) {
			stored, err := Store(payload)
			require.NoError(b, err)
			b.ReportAllocs()
			for b.Loop() {
				Restore(stored.Properties, stored.Body, delivery)
			}
		})
	}
}
