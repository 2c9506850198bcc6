package amqp10

import (
	"fmt"
	"math"
	"strings"
)

// The headers with which a client begins, and begins again after its login.
const (
	ProtocolSASL = "AMQP\x03\x01\x00\x00"
	Protocol     = "AMQP\x00\x01\x00\x00"
)

// Code says what a described value is.
type Code uint8

// The codes of performatives, of the values in their fields, of the frames of SASL, and of the sections of a message.
const (
	Unknown Code = 0

	Open, Begin, Attach, Flow, Transfer Code = 0x10, 0x11, 0x12, 0x13, 0x14
	Disposition, Detach, End, Close     Code = 0x15, 0x16, 0x17, 0x18

	Error, Source, Target, Coordinator               Code = 0x1d, 0x28, 0x29, 0x30
	Received, Accepted, Rejected, Released, Modified Code = 0x23, 0x24, 0x25, 0x26, 0x27

	SASLMechanisms, SASLInit, SASLChallenge, SASLResponse, SASLOutcome Code = 0x40, 0x41, 0x42, 0x43, 0x44

	Header, DeliveryAnnotations, MessageAnnotations, Properties Code = 0x70, 0x71, 0x72, 0x73
	ApplicationProperties, Data, Sequence, AMQPValue, Footer    Code = 0x74, 0x75, 0x76, 0x77, 0x78
)

// names has the symbols that a peer may send in place of the codes.
var names = [256]string{
	Open: "amqp:open:list", Begin: "amqp:begin:list", Attach: "amqp:attach:list", Flow: "amqp:flow:list", Transfer: "amqp:transfer:list",
	Disposition: "amqp:disposition:list", Detach: "amqp:detach:list", End: "amqp:end:list", Close: "amqp:close:list",
	Error: "amqp:error:list", Source: "amqp:source:list", Target: "amqp:target:list", Coordinator: "amqp:coordinator:list",
	Received: "amqp:received:list", Accepted: "amqp:accepted:list", Rejected: "amqp:rejected:list", Released: "amqp:released:list",
	Modified: "amqp:modified:list", SASLMechanisms: "amqp:sasl-mechanisms:list", SASLInit: "amqp:sasl-init:list",
	SASLChallenge: "amqp:sasl-challenge:list", SASLResponse: "amqp:sasl-response:list", SASLOutcome: "amqp:sasl-outcome:list",
	Header: "amqp:header:list", DeliveryAnnotations: "amqp:delivery-annotations:map", MessageAnnotations: "amqp:message-annotations:map",
	Properties: "amqp:properties:list", ApplicationProperties: "amqp:application-properties:map", Data: "amqp:data:binary",
	Sequence: "amqp:amqp-sequence:list", AMQPValue: "amqp:amqp-value:*", Footer: "amqp:footer:map",
}

// String returns the name, such as "attach".
func (c Code) String() string {
	if names[c] == "" {
		return "an unknown type"
	}
	return strings.Split(names[c], ":")[1]
}

// A frame on the wire:
//
//	size (4) | offset of the body in words (1) | type (1) | channel (2) | performative | payload
const (
	HeadBytes = 8
	// MinFrameBytes is the lowest limit of frames that a peer may ask for.
	MinFrameBytes = 512

	frameOfSASL = 1
)

// Frame is a frame that was read. It is valid until the next read.
type Frame struct {
	SASL    bool
	Channel uint16
	Fields  // of the performative. Their Code is Unknown in an empty frame, which is a heartbeat
	Payload []byte
}

// Buffer has the bytes of a socket.
type Buffer interface {
	// Peek waits for the next n bytes. Take also removes them.
	Peek(n int) ([]byte, error)
	Take(n int) ([]byte, error)
}

// FrameError says that the start of the next frame is unknown.
type FrameError struct{ error }

// Read reads the next frame, which may have limit bytes. An error is that of the buffer, a FrameError, or ErrMalformed.
func (f *Frame) Read(from Buffer, limit int) error {
	b, err := from.Peek(HeadBytes)
	if err != nil {
		return err
	}
	size, offset := int64(bigEndian.Uint32(b)), 4*int64(b[4])
	if size > int64(limit) {
		return FrameError{fmt.Errorf("a frame has %d bytes, and the limit is %d", size, limit)}
	}
	if offset < HeadBytes || offset > size || b[5] > frameOfSASL {
		return FrameError{fmt.Errorf("the header %x begins no frame", b)}
	}
	if b, err = from.Take(int(size)); err != nil {
		return err
	}
	*f = Frame{SASL: b[5] == frameOfSASL, Channel: bigEndian.Uint16(b[6:])}
	if offset == size {
		return nil
	}
	performative, payload, ok := Cut(b[offset:])
	if !ok {
		return Malformed("a frame does not begin with a performative")
	}
	f.Fields, f.Payload = FieldsOf(performative), payload
	if f.Err == nil && f.Code == Unknown {
		return Malformed("the performative of a frame is unknown")
	}
	if f.Err == nil && f.Code != Transfer { // only scalar fields of a transfer are used
		return performative.Check()
	}
	return f.Err
}

// AppendFrame appends a frame without a payload. A nil performative makes a heartbeat.
func AppendFrame(b []byte, channel uint16, performative Value) []byte {
	start := len(b)
	b = append(appendHead(b, channel, len(performative)), performative...)
	if code, _ := performative.Described(); code >= SASLMechanisms {
		b[start+5] = frameOfSASL
	}
	return b
}

func appendHead(b []byte, channel uint16, size int) []byte {
	return bigEndian.AppendUint16(append(bigEndian.AppendUint32(b, uint32(HeadBytes+size)), HeadBytes/4, 0), channel)
}

// Delivery has the fields that the transfers of one message share. Its ID is also its tag.
type Delivery struct {
	Channel    uint16
	Handle, ID uint32
	Settled    bool
}

// TransferOverhead is the number of bytes that AppendTransfer appends.
const TransferOverhead = HeadBytes + 6 + transferFields

const transferFields = 5 + 5 + 6 + 1 + 1 + 1

// AppendTransfer appends a transfer up to its payload, which has so many bytes.
func (d Delivery) AppendTransfer(b []byte, payload int, more bool) []byte {
	b = AppendCount(Transfer.AppendDescriptor(appendHead(b, d.Channel, TransferOverhead-HeadBytes+payload)), TypeList, 6, transferFields)
	b = bigEndian.AppendUint32(append(b, byte(TypeUint)), d.Handle)
	b = bigEndian.AppendUint32(append(b, byte(TypeUint)), d.ID)
	b = bigEndian.AppendUint32(AppendHead(b, TypeBinary, 4), d.ID)
	return append(b, codeUint0, Bool(d.Settled)[0], Bool(more)[0])
}

// fieldsMax is the number of fields of attach, which has the most. Further ones are ignored.
const fieldsMax = 14

// Fields are those of a described list. A method that finds a field of the wrong type returns zero, and sets Err.
type Fields struct {
	Code  Code
	Items [fieldsMax]Value
	Err   error
}

// FieldsOf returns the fields of a described list. Null has none.
func FieldsOf(v Value) (f Fields) {
	var list Value
	f.Code, list = v.Described()
	n := 0
	whole := list.Type() == TypeList && list.each(func(item Value) bool {
		if n < fieldsMax {
			f.Items[n] = item
		}
		n++
		return true
	})
	if !whole && !v.IsNull() {
		f.Err = Malformed("%v is not a list of fields", f.Code)
	}
	return f
}

// Has reports whether a field is present.
func (f *Fields) Has(i int) bool { return !f.Items[i].IsNull() }

// Require sets Err unless these fields are present.
func (f *Fields) Require(fields ...int) {
	for _, i := range fields {
		f.expect(i, "present", f.Has(i))
	}
}

func (f *Fields) expect(i int, want string, is bool) {
	if !is && f.Err == nil {
		f.Err = Malformed("field %d of %v must be %s", i+1, f.Code, want)
	}
}

// Uint returns an unsigned integer of up to 32 bits, or otherwise if it is missing.
func (f *Fields) Uint(i int, otherwise uint32) uint32 {
	if !f.Has(i) {
		return otherwise
	}
	n, ok := f.Items[i].Uint()
	f.expect(i, "an unsigned integer", ok && n <= math.MaxUint32)
	return uint32(n)
}

// Bool returns a boolean, which is false if it is missing.
func (f *Fields) Bool(i int) bool {
	f.expect(i, "a boolean", !f.Has(i) || f.Items[i].Type() == TypeBoolean)
	return f.Items[i].Bool()
}

// Text returns a string or a symbol, or "" if it is missing.
func (f *Fields) Text(i int) string {
	f.expect(i, "a string or a symbol", !f.Has(i) || f.Items[i].IsText())
	return f.Items[i].Text()
}
