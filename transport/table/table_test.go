package table

import (
	"bytes"
	"encoding/json"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func raw(typ byte, b string) Value { return Value{typ, []byte(b)} }

// samples has a value of each type, with its encoding and its text.
var samples = []struct{ encoded, text string }{
	{"t\x01", "true"},
	{"b\xff", "-1"},
	{"B\xff", "255"},
	{"s\xff\xfe", "-2"},
	{"u\xff\xfe", "65534"},
	{"I\xff\xff\xff\xfd", "-3"},
	{"i\xff\xff\xff\xfd", "4294967293"},
	{"l\x80\x00\x00\x00\x00\x00\x00\x00", "-9223372036854775808"},
	{"L\x00\x00\x00\x01\x00\x00\x00\x00", "4294967296"},
	{"f\x3d\xcc\xcc\xcd", "0.1"},
	{"d\x3f\xf8\x00\x00\x00\x00\x00\x00", "1.5"},
	{"d\x7f\xf0\x00\x00\x00\x00\x00\x00", "+Inf"},
	{"D\x02\x00\x00\x01\x3a", "3.14"},
	{"S\x00\x00\x00\x03a<\"", "a<\""},
	{"S\x00\x00\x00\x01\xff", "/w=="},
	{"x\x00\x00\x00\x02hi", "aGk="},
	{"A\x00\x00\x00\x09b\x01S\x00\x00\x00\x01\nV", `[1,"\n",null]`},
	{"A\x00\x00\x00\x00", "[]"},
	{"T\x00\x00\x00\x00\x00\x00\x00\x3c", "1970-01-01T00:01:00Z"},
	{"F\x00\x00\x00\x08\x01bt\x00\x01ab\x07", `{"b":false,"a":7}`},
	{"V", ""},
}

func everyType() (all Table) {
	for _, s := range samples {
		all = append(all, "\x01k"+s.encoded...)
	}
	return all
}

func nested(depth int) (t Table) {
	for range depth - 1 {
		t = Table(nil).With("n", Nested(t))
	}
	return t
}

func TestEachTypeIsReadAndWrittenAgain(t *testing.T) {
	for _, s := range samples {
		table := Table("\x01k" + s.encoded)
		require.NoError(t, table.Check(), "%q", s.encoded)
		v, ok := table.Get("k")
		require.True(t, ok)
		require.Equal(t, s.text, v.String())
		require.Equal(t, table, Table(nil).With("k", v))
		for n := 1; n < len(table); n++ {
			require.ErrorIs(t, table[:n].Check(), ErrMalformed, "%q cut at %d", s.encoded, n)
		}
	}
}

func TestCheckNamesTheFault(t *testing.T) {
	require.NoError(t, nested(MaxDepth).Check())
	require.ErrorContains(t, nested(MaxDepth+1).Check(), "more than 32 deep")
	require.ErrorContains(t, Table("\x01kU\x00\x00").Check(), "unknown type 'U'")
	require.ErrorContains(t, Table("\x01kA\x00\x00\x00\x01?").Check(), "unknown type '?'")
	require.ErrorContains(t, Table("\x01kS\xff\xff\xff\xff").Check(), "ends inside an entry")
}

func TestValueIsReadOnlyAsItsOwnKind(t *testing.T) {
	for i, v := range []Value{Int(1), Float(1), Text("1"), Bool(true), Time(time.Unix(1, 0)), Nested(nil), Array(Int(1)), {}, raw(TypeInt32, "short")} {
		_, isInt := v.Int()
		_, isFloat := v.Float()
		_, isText := v.Text()
		_, isBool := v.Bool()
		_, isTime := v.Time()
		_, isTable := v.Table()
		want := make([]bool, 7)
		if i < len(want) {
			want[i] = true
		}
		require.Equal(t, want, []bool{isInt, isFloat, isText, isBool, isTime, isTable, len(slices.Collect(v.Items())) > 0}, "value %d", i)
	}
}

func TestWithAndWithoutLeaveTheirTableUnchanged(t *testing.T) {
	all := Table(nil).With("a", Int(1)).With("b", Int(2)).With("a", Int(3))
	before := slices.Clone(all)
	first, _ := all.Get("a")
	require.Equal(t, Int(1), first)
	require.Equal(t, `{"b":2}`, all.Without("a", "c").String())
	require.Equal(t, `{"a":1,"c":true}`, all[:len(all)/3].With("c", Bool(true)).String())
	require.Equal(t, before, all)
}

func TestEqualComparesByMeaning(t *testing.T) {
	ab, ba := Table(nil).With("a", Int(1)).With("b", Int(2)), Table(nil).With("b", Float(2)).With("a", Int(1))
	classes := [][]Value{
		{Int(7), raw(TypeInt8, "\x07"), raw(TypeUint16, "\x00\x07"), Float(7), raw(TypeDecimal, "\x01\x00\x00\x00\x46")},
		{Float(1.5), raw(TypeFloat32, "\x3f\xc0\x00\x00")},
		{Int(-1), raw(TypeInt8, "\xff")}, {raw(TypeUint8, "\xff")},
		{Int(1 << 53), Float(1 << 53)}, {Int(1<<53 + 1)}, {Int(math.MaxInt64)}, {Float(1 << 63)},
		{Text("7"), raw(TypeBytes, "7")},
		{Bool(true), raw(TypeBool, "\x02")}, {Bool(false)}, {{Type: TypeVoid}}, {Time(time.Unix(7, 0))},
		{Array(Int(1), Int(2)), Array(Float(1), Int(2))}, {Array(Int(2), Int(1))}, {Array(Int(1))},
		{Nested(ab), Nested(ba), Nested(ab.With("a", Int(9)))}, {Nested(ab.Without("b"))}, {Nested(nil)},
	}
	for i, class := range classes {
		for j, other := range classes {
			for _, a := range class {
				for _, b := range other {
					require.Equal(t, i == j, Equal(a, b), "%c %v and %c %v", a.Type, a, b.Type, b)
				}
			}
		}
	}
}

func TestReadingAllocatesNothing(t *testing.T) {
	p := allProperties()
	encoded := p.AppendTo(nil)
	require.Zero(t, testing.AllocsPerRun(10, func() {
		v, _ := HeadersOf(encoded).Get("k")
		if CheckProperties(encoded) != nil || Equal(v, Value{Type: TypeVoid}) {
			t.Fail()
		}
	}))
}

func TestJSONOfStoredLabelsKeepsItsEscapes(t *testing.T) {
	got := Table(Append(nil, "a", Text("\t\r\b\f\n<\u2028"))).String()
	require.Equal(t, `{"a":"\u0009\u000d\u0008\u000c\n<`+"\u2028"+`"}`, got)
}

func TestJSONKeepsOrderAndWholeNumbers(t *testing.T) {
	const text = `{"z":9007199254740993,"a":[1.5,"é\"",null,{"t":true}],"z":{}}`
	var x struct{ T Table }
	require.NoError(t, json.Unmarshal([]byte(`{"T":`+text+`}`), &x))
	require.NoError(t, x.T.Check())
	again, err := json.Marshal(x.T)
	require.NoError(t, err)
	require.Equal(t, text, string(again))

	_, err = FromJSON([]byte(nested(MaxDepth).String()))
	require.NoError(t, err)
	for _, bad := range []string{
		``, `[]`, `1`, `{"a":1`, `{"a":1}{}`, `{"a":1e999}`, `{"a":]}`, `{"` + strings.Repeat("n", 256) + `":1}`, `{"n":` + nested(MaxDepth).String() + `}`,
	} {
		_, err := FromJSON([]byte(bad))
		require.ErrorIs(t, err, ErrMalformed, bad)
	}
}

func allProperties() Properties {
	return Properties{
		Flags: 0xfffc, ContentType: "ct", ContentEncoding: "ce", Headers: Table("\x01kt\x01"), DeliveryMode: 2, Priority: 9,
		CorrelationID: "co", ReplyTo: "re", Expiration: "10", MessageID: "id", Timestamp: 258, Type: "ty", UserID: "us", AppID: "ap", ClusterID: "cl",
	}
}

func TestPropertiesHaveTheEncodingOfAContentHeader(t *testing.T) {
	encoded := []byte("\xff\xfc\x02ct\x02ce\x00\x00\x00\x04\x01kt\x01\x02\x09\x02co\x02re\x0210\x02id\x00\x00\x00\x00\x00\x00\x01\x02\x02ty\x02us\x02ap\x02cl")
	p, err := ReadProperties(encoded)
	require.NoError(t, err)
	require.Equal(t, allProperties(), p)
	p.Flags = 0
	require.Equal(t, "before"+string(encoded), string(p.AppendTo([]byte("before"))), "a value needs no flag")

	empty := Properties{Flags: HasHeaders | HasPriority | HasReplyTo}
	require.Equal(t, "\x2a\x00\x00\x00\x00\x00\x00\x00", string(empty.AppendTo(nil)), "a flag needs no value")

	for n := range encoded {
		require.ErrorContains(t, CheckProperties(encoded[:n]), "end inside a property")
	}
	require.ErrorContains(t, CheckProperties(append(encoded, 0)), "bytes follow")
	require.ErrorContains(t, CheckProperties([]byte{0, 1}), "unknown property")
	require.ErrorContains(t, CheckProperties([]byte("\x20\x00\x00\x00\x00\x02\x00?")), "unknown type")
}

// FuzzTable checks that no bytes cause a panic, and that a valid table is written as it was read.
func FuzzTable(f *testing.F) {
	f.Add([]byte(everyType()), []byte(nested(MaxDepth+1)))
	f.Add([]byte("\x01at\x01\x01bb\x01"), []byte("\x01bB\x01\x01at\x02"))
	f.Fuzz(func(t *testing.T, a, b []byte) {
		require.True(t, json.Valid([]byte(Table(a).String())))
		equal := Equal(Nested(a), Nested(b))
		var again Table
		for name, v := range Table(a).All() {
			again = Append(again, string(name), v)
		}
		if Table(a).Check() == nil {
			require.True(t, bytes.Equal(a, again))
			require.True(t, Table(b).Check() != nil || equal == Equal(Nested(b), Nested(a)))
		}
	})
}

// FuzzProperties checks that the readers agree, and that valid properties are written as they came.
func FuzzProperties(f *testing.F) {
	all := allProperties()
	all.Headers = everyType()
	f.Add(all.AppendTo(nil))
	f.Add([]byte{0, 0})
	f.Fuzz(func(t *testing.T, b []byte) {
		headers := HeadersOf(b)
		p, err := ReadProperties(b)
		require.Equal(t, err, CheckProperties(b))
		if err == nil {
			require.Equal(t, b, p.AppendTo(nil))
			require.Equal(t, p.Headers, headers)
		}
	})
}

// FuzzFromJSON checks that each table from JSON is valid, and survives another round.
func FuzzFromJSON(f *testing.F) {
	f.Add(everyType().String())
	f.Fuzz(func(t *testing.T, text string) {
		table, err := FromJSON([]byte(text))
		if err != nil {
			return
		}
		require.NoError(t, table.Check())
		_, err = FromJSON([]byte(table.String()))
		require.NoError(t, err)
	})
}
