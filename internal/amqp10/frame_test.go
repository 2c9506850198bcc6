package amqp10

import (
	"errors"
	"io"
	"math"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// received is a Buffer with all the bytes of a socket.
type received []byte

func (r *received) Peek(n int) ([]byte, error) {
	if n > len(*r) {
		return nil, io.EOF
	}
	return (*r)[:n:n], nil
}

func (r *received) Take(n int) ([]byte, error) {
	b, err := r.Peek(n)
	*r = (*r)[len(b):]
	return b, err
}

func TestFramesAreWrittenAsTheSpecificationSays(t *testing.T) {
	assert.EqualValues(t, unhex("00000008 02 00 0000"), AppendFrame(nil, 0, nil))
	assert.EqualValues(t, unhex("ff 0000000f 02 00 0102 005316 c0020143"), AppendFrame([]byte{0xff}, 258, Detach.With(Uint(0))))
	assert.EqualValues(t, unhex("ff 00000010 02 01 0000 005344 c003015000"), AppendFrame([]byte{0xff}, 0, SASLOutcome.With(Fixed(TypeUbyte, 0))))
	transfer := Delivery{Channel: 1, Handle: 2, ID: 3, Settled: true}.AppendTransfer(nil, 16, false)
	assert.EqualValues(t, unhex("00000031 02 00 0001 005314 c01406 7000000002 7000000003 a00400000003 43 41 42"), transfer)
	assert.Len(t, transfer, TransferOverhead)
}

func TestFramesAreReadInTurn(t *testing.T) {
	in := received(unhex("00000015 03 00 0007 deadbeef 005314 c0020143 abcd" + // with an extended header
		"0000000c 03 00 0000 deadbeef" + // a heartbeat with one
		"0000000c 02 01 0000 005341 45"))
	var f Frame
	require.NoError(t, f.Read(&in, 21))
	assert.Equal(t, Frame{Channel: 7, Fields: Fields{Code: Transfer, Items: [fieldsMax]Value{Uint(0)}}, Payload: []byte{0xab, 0xcd}}, f)
	require.NoError(t, f.Read(&in, 21))
	assert.Zero(t, f)
	require.NoError(t, f.Read(&in, 21))
	assert.True(t, f.SASL)
	assert.Equal(t, SASLInit, f.Code)
	assert.ErrorIs(t, f.Read(&in, 21), io.EOF)
}

func TestAWrongHeaderIsRefusedBeforeItsFrameIsAwaited(t *testing.T) {
	for name, text := range map[string]string{
		"above the limit": "00000201 02 00 0000", "highest size": "ffffffff 02 00 0000", "size within the header": "00000007 02 00 0000",
		"offset within the header": "00000010 01 00 0000", "offset beyond the end": "00000010 05 00 0000", "unknown type": "00000010 02 02 0000",
	} {
		assert.ErrorAs(t, new(Frame).Read(new(received(unhex(text))), MinFrameBytes), new(FrameError), name)
	}
}

func TestAWrongPerformativeIsMalformedAndLeavesTheNextFrame(t *testing.T) {
	for name, text := range map[string]string{
		"cut short": "005310 c005", "null": "40", "not described": "45", "unknown": "005331 45", "no list": "005310 c10100",
		"described null": "005310 40", "count that lies": "005314 c0020241", "damaged field": "005310 c0 03 01 c000",
	} {
		body := unhex(text)
		in := received(AppendFrame(append(appendHead(nil, 0, len(body)), body...), 0, Close.With()))
		var f Frame
		assert.ErrorIs(t, f.Read(&in, MinFrameBytes), ErrMalformed, name)
		assert.NoError(t, f.Read(&in, MinFrameBytes), name)
		assert.Equal(t, Close, f.Code, name)
	}
}

func TestFieldsHaveDefaultsAndKeepTheirFirstMistake(t *testing.T) {
	f := FieldsOf(Flow.With(Ushort(7), nil, Bool(true), Symbol("a"), Ulong(math.MaxUint32+1)))
	assert.Equal(t, []any{uint32(7), uint32(9), true, false, "a", ""}, []any{f.Uint(0, 9), f.Uint(1, 9), f.Bool(2), f.Bool(13), f.Text(3), f.Text(1)})
	f.Require(0, 2)
	require.NoError(t, f.Err)
	for want, read := range map[string]func(*Fields){
		"field 2 of flow must be present":              func(f *Fields) { f.Require(0, 1) },
		"field 3 of flow must be an unsigned integer":  func(f *Fields) { f.Uint(2, 0) },
		"field 5 of flow must be an unsigned integer":  func(f *Fields) { f.Uint(4, 0) },
		"field 1 of flow must be a boolean":            func(f *Fields) { f.Bool(0) },
		"field 1 of flow must be a string or a symbol": func(f *Fields) { f.Text(0) },
	} {
		f := f
		read(&f)
		f.Require(13)
		assert.ErrorContains(t, f.Err, want)
	}
	assert.Zero(t, FieldsOf(nil))
	assert.NoError(t, FieldsOf(Flow.With(append(make([]Value, fieldsMax), Uint(1))...)).Err, "further fields are ignored")
}

func FuzzFrames(f *testing.F) {
	f.Add(AppendFrame(AppendFrame(nil, 0, nil), 1, Attach.With(String("a"), Uint(1), Source.With(Array(TypeSymbol, Symbol("b"))))))
	f.Add(append(Delivery{}.AppendTransfer(nil, 2, true), 1, 2))
	f.Add([]byte(unhex("00000010 03 01 0000 deadbeef 005341 45")))
	f.Fuzz(func(t *testing.T, b []byte) {
		bounded(t, len(b), func() {
			for in := received(b); ; {
				var frame Frame
				before := len(in)
				err := frame.Read(&in, MinFrameBytes)
				if errors.Is(err, io.EOF) || errors.As(err, new(FrameError)) {
					return
				}
				if n := before - len(in); n < HeadBytes || n > MinFrameBytes || (err != nil && !errors.Is(err, ErrMalformed)) {
					t.Fatalf("a frame of %d bytes, with the error %v", n, err)
				}
				for i := range fieldsMax {
					frame.Uint(i, 0)
					frame.Bool(i)
					frame.Text(i)
					FieldsOf(frame.Items[i])
				}
			}
		})
	})
}
