package amqp10

import (
	"encoding/hex"
	"math"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// unhex returns bytes that are written in hexadecimal, with spaces at any place.
func unhex(text string) Value {
	b, err := hex.DecodeString(strings.ReplaceAll(text, " ", ""))
	if err != nil {
		panic(err)
	}
	return b
}

// encodings has each format code of part 1, section 1.6 of the specification, with the bytes up to its data.
var encodings = []struct {
	head, data string
	t          Type
}{
	{"40", "", TypeNull}, {"56", "01", TypeBoolean}, {"41", "", TypeBoolean}, {"42", "", TypeBoolean},
	{"50", "ff", TypeUbyte}, {"60", "fffe", TypeUshort},
	{"70", "00000100", TypeUint}, {"52", "ff", TypeUint}, {"43", "", TypeUint},
	{"80", "0000000000000100", TypeUlong}, {"53", "ff", TypeUlong}, {"44", "", TypeUlong},
	{"51", "80", TypeByte}, {"61", "8000", TypeShort}, {"71", "80000000", TypeInt}, {"54", "ff", TypeInt},
	{"81", "8000000000000000", TypeLong}, {"55", "ff", TypeLong},
	{"72", "3fc00000", TypeFloat}, {"82", "3ff8000000000000", TypeDouble},
	{"74", "22500001", TypeDecimal}, {"84", "2238000000000001", TypeDecimal}, {"94", "22080000000000000000000000000001", TypeDecimal},
	{"73", "000020ac", TypeChar}, {"83", "0000013167adb8a1", TypeTimestamp}, {"98", "000102030405060708090a0b0c0d0e0f", TypeUUID},
	{"a0 02", "00ff", TypeBinary}, {"b0 00000002", "00ff", TypeBinary},
	{"a1 02", "6869", TypeString}, {"b1 00000002", "6869", TypeString},
	{"a3 02", "6869", TypeSymbol}, {"b3 00000002", "6869", TypeSymbol},
	{"45", "", TypeList}, {"c0 03", "02 41 42", TypeList}, {"d0 00000006", "00000002 41 42", TypeList},
	{"c1 03", "02 41 42", TypeMap}, {"d1 00000006", "00000002 41 42", TypeMap},
	{"e0 04", "02 50 01 02", TypeArray}, {"f0 00000007", "00000002 50 01 02", TypeArray},
}

// book is the example of a composite value in figure 1.19 of the specification.
var book = slices.Concat(unhex("00 a3 11"), Value("example:book:list"), unhex("c0 40 03 a1 15"), Value("AMQP for & by Dummies"),
	unhex("e0 25 02 a1 0e"), Value("Rob J. Godfrey"), unhex("13"), Value("Rafael H. Schloming"), unhex("40"))

func TestEachEncodingIsCutAtItsEnd(t *testing.T) {
	for _, x := range encodings {
		whole := unhex(x.head + x.data)
		v, rest, ok := Cut(append(slices.Clone(whole), 0x40))
		require.True(t, ok, x.head)
		assert.Equal(t, whole, v)
		assert.Equal(t, []byte{0x40}, rest)
		assert.Equal(t, x.t, v.Type(), x.head)
		assert.Equal(t, []byte(unhex(x.data)), v.Data(), x.head)
		assert.NoError(t, v.Check(), x.head)
		for n := range len(whole) {
			_, _, ok := Cut(whole[:n])
			assert.False(t, ok, "%x", whole[:n])
		}
	}
}

func TestOtherCodesBeginNoValue(t *testing.T) {
	known := map[byte]bool{byte(TypeDescribed): true}
	for _, x := range encodings {
		known[unhex(x.head)[0]] = true
	}
	for code := range 256 {
		if b := append([]byte{byte(code)}, make([]byte, 32)...); !known[b[0]] {
			_, _, ok := Cut(b)
			assert.False(t, ok, "%#x", code)
			section, _ := Value{b[0], 0x53, 0x74, 0x40}.Described()
			assert.Equal(t, Unknown, section, "%#x", code)
		}
	}
}

func TestScalarsHaveTheirValues(t *testing.T) {
	for text, want := range map[string]int64{
		"50 ff": 255, "60 fffe": 65534, "43": 0, "44": 0, "52 ff": 255, "53 ff": 255, "70 ffffffff": math.MaxUint32,
		"51 80": -128, "61 8000": -32768, "54 ff": -1, "55 7f": 127, "71 80000000": math.MinInt32,
		"81 8000000000000000": math.MinInt64, "80 7fffffffffffffff": math.MaxInt64, "83 0000013167adb8a1": 1311704463521,
	} {
		n, ok := unhex(text).Int()
		assert.True(t, ok, text)
		assert.Equal(t, want, n, text)
	}
	for _, text := range []string{"", "40", "41", "80 8000000000000000", "72 3fc00000", "a1 01 31"} {
		_, ok := unhex(text).Int()
		assert.False(t, ok, text)
	}
	_, ok := unhex("54 01").Uint()
	assert.False(t, ok, "a signed type")
	for text, want := range map[string]bool{"41": true, "56 01": true, "42": false, "56 00": false, "50 01": false, "": false} {
		assert.Equal(t, want, unhex(text).Bool(), text)
	}
	for text, want := range map[string]string{"a1 02 6869": "hi", "b3 00000002 6869": "hi", "a0 02 6869": "", "": ""} {
		assert.Equal(t, want, unhex(text).Text(), text)
	}
}

func TestValuesAreWrittenAsTheSpecificationSays(t *testing.T) {
	long := strings.Repeat("a", 256)
	for _, x := range []struct {
		got  Value
		want string
	}{
		{Bool(true), "41"}, {Bool(false), "42"}, {Fixed(TypeUbyte, 7), "50 07"}, {Ushort(1), "60 0001"},
		{Uint(0), "43"}, {Uint(255), "52 ff"}, {Uint(256), "70 00000100"},
		{Ulong(0), "44"}, {Ulong(255), "53 ff"}, {Ulong(256), "80 0000000000000100"},
		{Int(-128), "54 80"}, {Int(127), "54 7f"}, {Int(128), "71 00000080"}, {Int(-129), "71 ffffff7f"},
		{Long(-128), "55 80"}, {Long(128), "81 0000000000000080"}, {Timestamp(1311704463521), "83 0000013167adb8a1"},
		{String(""), "a1 00"}, {Symbol("a"), "a3 01 61"}, {Binary([]byte{0}), "a0 01 00"},
		{String(long[1:]), "a1 ff" + strings.Repeat("61", 255)}, {String(long), "b1 00000100" + strings.Repeat("61", 256)},
		{List(), "c0 01 00"}, {List(nil, Bool(true)), "c0 03 02 40 41"}, {Map(Symbol("a"), nil), "c1 05 02 a30161 40"},
		{List(make([]Value, 254)...), "c0 ff fe" + strings.Repeat("40", 254)},
		{List(make([]Value, 255)...), "d0 00000103 000000ff" + strings.Repeat("40", 255)},
		{Array(TypeSymbol), "e0 02 00 b3"}, {Array(TypeString, String("a"), String("")), "e0 0b 02 b1 00000001 61 00000000"},
		{Array(TypeMap, Map(Uint(0), nil)), "e0 0c 01 d1 00000006 00000002 43 40"},
		{Detach.With(nil, Bool(true), nil, Fixed(TypeNull)), "00 53 16 c0 03 02 40 41"},
	} {
		assert.Equal(t, unhex(x.want), x.got)
		assert.NoError(t, x.got.Check(), x.want)
	}
}

func TestTheExampleOfTheSpecificationIsRead(t *testing.T) {
	v, rest, ok := Cut(book)
	require.True(t, ok)
	require.Empty(t, rest)
	require.NoError(t, v.Check())
	f := FieldsOf(v)
	assert.Equal(t, Unknown, f.Code)
	assert.Equal(t, "AMQP for & by Dummies", f.Text(0))
	assert.Equal(t, []Value{String("Rob J. Godfrey"), String("Rafael H. Schloming")}, slices.Collect(f.Items[1].Items()))
	assert.False(t, f.Has(2))
	assert.NoError(t, f.Err)
}

func TestADescriptorIsANumberOrASymbol(t *testing.T) {
	for name, code := range map[string]byte{
		"open:list": 0x10, "begin:list": 0x11, "attach:list": 0x12, "flow:list": 0x13, "transfer:list": 0x14, "disposition:list": 0x15,
		"detach:list": 0x16, "end:list": 0x17, "close:list": 0x18, "error:list": 0x1d, "received:list": 0x23, "accepted:list": 0x24,
		"rejected:list": 0x25, "released:list": 0x26, "modified:list": 0x27, "source:list": 0x28, "target:list": 0x29,
		"coordinator:list": 0x30, "sasl-mechanisms:list": 0x40, "sasl-init:list": 0x41, "sasl-challenge:list": 0x42,
		"sasl-response:list": 0x43, "sasl-outcome:list": 0x44, "header:list": 0x70, "delivery-annotations:map": 0x71,
		"message-annotations:map": 0x72, "properties:list": 0x73, "application-properties:map": 0x74, "data:binary": 0x75,
		"amqp-sequence:list": 0x76, "amqp-value:*": 0x77, "footer:map": 0x78,
	} {
		for _, descriptor := range []Value{{0x53, code}, {0x80, 0, 0, 0, 0, 0, 0, 0, code}, Symbol("amqp:" + name)} {
			got, inner := slices.Concat(Value{0}, descriptor, Value{0x45}).Described()
			assert.EqualValues(t, code, got, name)
			assert.Equal(t, Value{0x45}, inner)
			assert.True(t, strings.HasPrefix(name, got.String()+":"), name)
		}
	}
	for _, descriptor := range []Value{Ulong(0), Ulong(0x31), Ulong(1<<32 | 0x10), Symbol(""), Symbol("x"), String("amqp:open:list"), {0x40}} {
		got, _ := slices.Concat(Value{0}, descriptor, Value{0x45}).Described()
		assert.Equal(t, Unknown, got, "%x", descriptor)
	}
	assert.Equal(t, "an unknown type", Code(0x31).String())
}

func TestItemsOfArraysGetTheirSharedCode(t *testing.T) {
	for text, want := range map[string][]Value{
		"e0 04 02 52 01 02":                   {Uint(1), Uint(2)},
		"e0 02 03 41":                         {Bool(true), Bool(true), Bool(true)},
		"e0 02 00 a3":                         nil,
		"e0 01 00":                            nil, // some libraries write no code for no items
		"e0 09 02 00 53 99 a1 01 61 01 62":    {String("a"), String("b")},
		"e0 0a 01 00 a3 01 78 00 53 01 52 07": {Uint(7)},
		"e0 09 02 c0 02 01 41 03 02 42 42":    {List(Bool(true)), List(Bool(false), Bool(false))},
		"e0 06 01 e0 03 01 50 09":             {unhex("e0 03 01 50 09")},
		"a3 01 61":                            {Symbol("a")},
		"40":                                  nil,
	} {
		v, rest, ok := Cut(unhex(text))
		require.True(t, ok && len(rest) == 0, text)
		assert.NoError(t, v.Check(), text)
		assert.Equal(t, want, slices.Collect(v.Items()), text)
	}
	assert.True(t, Array(TypeSymbol, Symbol("a"), Symbol("b")).Has("b"))
	assert.False(t, Symbol("a").Has("b"))
}

func TestAMapIsSearchedByStringsAndSymbols(t *testing.T) {
	m := Map(Binary("a"), Uint(1), Symbol("a"), Uint(2), String("b"), nil)
	assert.Equal(t, Uint(2), m.Get("a"))
	assert.Equal(t, Value{0x40}, m.Get("b"))
	assert.Nil(t, m.Get("c"))
	assert.Nil(t, List(Symbol("a"), Uint(1)).Get("a"))
}

// damaged has values with the right size and wrong items.
var damaged = map[string]string{
	"no count":                     "c0 00",
	"half a count":                 "d0 00000002 0000",
	"count too high":               "c0 02 02 41",
	"count too low":                "c0 03 01 41 41",
	"highest count":                "d0 00000005 ffffffff 41",
	"item beyond the end":          "c0 03 01 a1 05",
	"unknown item":                 "c0 02 01 ff",
	"damage further in":            "c0 05 01 c0 02 02 41",
	"key without a value":          "c1 02 01 41",
	"array without a code":         "e0 01 01",
	"array of an unknown code":     "e0 03 01 ff 00",
	"array of only a descriptor":   "e0 04 01 00 53 01",
	"array with bytes to spare":    "e0 04 01 50 01 02",
	"array that lacks an item":     "e0 03 02 50 01",
	"billions of empty items":      "f0 00000005 ffffffff 40",
	"one empty item too many":      "e0 02 09 40",
	"damaged descriptor":           "00 c0 00 40",
	"damaged value behind its tag": "00 53 01 c0 00",
}

func TestCountsAndSizesThatLieAreMalformed(t *testing.T) {
	for name, text := range damaged {
		v, rest, ok := Cut(unhex(text))
		require.True(t, ok && len(rest) == 0, name)
		assert.ErrorIs(t, v.Check(), ErrMalformed, name)
	}
	for _, text := range []string{"b0 ffffffff 00", "d0 7fffffff 00", "00 b3 ffffffff 40", "00 53 01", "00 00 00"} {
		_, _, ok := Cut(unhex(text))
		assert.False(t, ok, text)
	}
}

// nestings has the ways to put a value into another one.
var nestings = map[string]func(Value) Value{
	"list":       func(v Value) Value { return List(v) },
	"key":        func(v Value) Value { return Map(v, nil) },
	"described":  func(v Value) Value { return append(Open.AppendDescriptor(nil), v...) },
	"descriptor": func(v Value) Value { return slices.Concat(Value{0}, v, Value{0x40}) },
	"array":      func(v Value) Value { return append(AppendCount(nil, TypeArray, 1, len(v)), v...) },
}

func nest(v Value, levels int, wrap func(Value) Value) Value {
	for range levels {
		v = wrap(v)
	}
	return v
}

func TestDepthIsLimited(t *testing.T) {
	for name, wrap := range nestings {
		deepest := nest(Uint(1), MaxDepth-1, wrap)
		assert.NoError(t, deepest.Check(), name)
		assert.ErrorContains(t, wrap(deepest).Check(), "nested more than 64 deep", name)
		assert.Error(t, deepest.CheckInside(1), name)
	}
}

func TestTheErrorOfManyDamagedDescriptorsNamesOnlyTheFirst(t *testing.T) {
	tree := nest(unhex("c0 00"), 10, func(v Value) Value { return slices.Concat(Value{0}, v, v) })
	assert.Less(t, len(tree.Check().Error()), 100)
}

func TestReadingAllocatesNothing(t *testing.T) {
	b := Attach.With(String("name"), Uint(1), Map(Symbol("a"), List(Long(-1))))
	assert.Zero(t, testing.AllocsPerRun(10, func() {
		v, _, _ := Cut(b)
		if f := FieldsOf(v); v.Check() != nil || f.Uint(1, 0) != 1 || f.Items[2].Get("a") == nil {
			t.Error("the value is not read")
		}
	}))
}

// bounded fails if reading so many bytes allocates more than a copy and a few small items for each level. Each step
// that reads no byte allocates an item, so this bounds the time too.
func bounded(t *testing.T, size int, read func()) {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	read()
	runtime.ReadMemStats(&after)
	require.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(1<<20+4*MaxDepth*size))
}

// readAll calls every method that reads, and returns the number of values that it has found.
func readAll(v Value, depth int) (values int) {
	v.Bool()
	v.Int()
	v.Uint()
	v.Text()
	v.Data()
	v.ItemBytes()
	v.Get("a")
	v.Has("a")
	code, inner := v.Described()
	_ = code.String()
	switch t := v.Type(); {
	case depth == 0:
	case t == TypeDescribed:
		values += readAll(inner, depth-1)
	case t == TypeList, t == TypeMap, t == TypeArray:
		v.each(func(item Value) bool {
			values += readAll(item, depth-1)
			return true
		})
	}
	return values + 1
}

func FuzzValue(f *testing.F) {
	f.Add([]byte(book))
	for _, x := range encodings {
		f.Add([]byte(unhex(x.head + x.data)))
	}
	for _, text := range damaged {
		f.Add([]byte(unhex(text)))
	}
	for _, wrap := range nestings {
		f.Add([]byte(nest(Binary(make([]byte, 300)), MaxDepth-1, wrap)))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		v, rest, ok := Cut(b)
		if !ok {
			return
		}
		require.Len(t, b, len(v)+len(rest))
		var err error
		bounded(t, len(v), func() { err = v.Check() })
		values := readAll(v, MaxDepth)
		if err != nil {
			require.ErrorIs(t, err, ErrMalformed)
			return
		}
		require.LessOrEqual(t, values, int(emptyItemsMax)*len(v))
		if v.Type() == TypeList {
			items := slices.Collect(v.Items())
			require.Equal(t, items, slices.Collect(List(items...).Items()))
		}
	})
}
