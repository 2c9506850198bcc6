// Package sections converts a message of AMQP 1.0 to the properties and the body of AMQP 0-9-1, in which it is stored,
// and back. It follows the tables of RabbitMQ, except that a single string or binary becomes the plain body.
//
// What the conversion loses is kept in pieces, in the header record.PiecesHeader. With them the bare message comes back
// byte for byte. A piece is used only if it is well-formed and still converts to what is stored. So an edit wins, and
// no piece can forge the property user-id.
//
// store.go has the way in, restore.go the way out, and values.go and properties.go have the tables for both.
package sections

import (
	"github.com/ferrymq/ferrymq/internal/amqp10"
	"github.com/ferrymq/ferrymq/transport/record"
)

// The entries of the header with the pieces. They are stored, so they must not change.
const (
	pieceProperties  = "p" // the section
	pieceApplication = "a" // the section of application properties, up to its size, unless that is usual
	pieceBody        = "b" // each section of the body, up to its data
	pieceFooter      = "f" // the section

	// Tables by the name of a header. Each has a key and a value that would otherwise be encoded differently, or in
	// another section. It lacks its end if that is the header's value.
	pieceEntries     = "e" // of application properties
	pieceAnnotations = "m"

	// The entries that cannot be headers, each as a position, a key and a value.
	pieceHiddenEntries     = "h"
	pieceHiddenAnnotations = "n"
)

const (
	// encodedType is RabbitMQ's property type for a body that has encoded sections.
	encodedType = "amqp-1.0"
	// entriesMax limits the entries of a section, and the sections of a body.
	entriesMax = 1024
)

// Sections are those of a message. Each is described, or nil.
type Sections struct {
	Header, Annotations, Properties, Application, Footer amqp10.Value
	Body                                                 []byte // all its sections
}

// Split returns the sections of a message. It checks all but the values in the body.
func Split(payload []byte) (s Sections, err error) {
	last, bodyAt, bodies := amqp10.Unknown, 0, 0
	for rest := payload; len(rest) > 0; {
		section, next, ok := amqp10.Cut(rest)
		code, inner := section.Described()
		repeats := code == last && (code == amqp10.Data || code == amqp10.Sequence)
		switch {
		case !ok:
			return s, amqp10.Malformed("a section of the message is cut short")
		case code < amqp10.Header:
			return s, amqp10.Malformed("%v is not a section of a message", code)
		case !repeats && (code <= last || (isBody(code) && isBody(last))):
			return s, amqp10.Malformed("the section %v cannot follow %v", code, last)
		case !fitsSection(code, inner):
			return s, amqp10.Malformed("the section %v has a value of the wrong type", code)
		case !isBody(code) && len(section) > record.EnvelopeMax:
			return s, tooLarge("the section %v has %d bytes, and the limit is %d", code, len(section), record.EnvelopeMax)
		case !isBody(code):
			err = section.Check()
		case bodies == entriesMax:
			err = tooLarge("a body has at most %d sections", entriesMax)
		default:
			if bodies++; bodies == 1 {
				bodyAt = len(payload) - len(rest)
			}
			s.Body = payload[bodyAt : len(payload)-len(next)]
		}
		if err != nil {
			return s, err
		}
		s.set(code, section)
		last, rest = code, next
	}
	return s, nil
}

// set drops the delivery annotations, which are only for the next hop.
func (s *Sections) set(code amqp10.Code, section amqp10.Value) {
	switch code {
	case amqp10.Header:
		s.Header = section
	case amqp10.MessageAnnotations:
		s.Annotations = section
	case amqp10.Properties:
		s.Properties = section
	case amqp10.ApplicationProperties:
		s.Application = section
	case amqp10.Footer:
		s.Footer = section
	}
}

func isBody(c amqp10.Code) bool { return c >= amqp10.Data && c <= amqp10.AMQPValue }

// fitsSection reports whether a value has a type that a section allows.
func fitsSection(c amqp10.Code, v amqp10.Value) bool {
	switch c {
	case amqp10.AMQPValue:
		return true
	case amqp10.Data:
		return v.Type() == amqp10.TypeBinary
	case amqp10.Sequence:
		return v.Type() == amqp10.TypeList
	case amqp10.Header, amqp10.Properties:
		return v.Type() == amqp10.TypeList || v.IsNull()
	}
	return v.Type() == amqp10.TypeMap || v.IsNull()
}

// keyID returns a text that is the same for the short and the long encoding of a string or a symbol.
func keyID(key amqp10.Value) string {
	if key.IsText() {
		return string(append([]byte{byte(key.Type())}, key.Data()...))
	}
	return string(key)
}

func valueOf(section amqp10.Value) amqp10.Value {
	_, v := section.Described()
	return v
}
