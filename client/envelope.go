package client

import (
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
)

// MaxEnvelopeBytes limits an Envelope. Its bytes count as size of the message.
const MaxEnvelopeBytes = record.EnvelopeMax

// Envelope is what an AMQP 0-9-1 publisher sent beside the body. The cluster stores it as it
// is, and does not route by its exchange and keys.
type Envelope struct {
	// Exchange is the name that the publisher used, without the prefix of a vhost.
	Exchange string
	// Keys has the routing key, and then the keys of the headers CC and BCC. A received
	// Envelope has at least one.
	Keys []string
	// Properties are encoded as in a content header, from the flags on. Package
	// transport/table reads and writes them.
	Properties []byte
}

// Size returns the bytes that the envelope adds to the size of a message.
func (e *Envelope) Size() int { return record.Envelope(*e).Size() }

// restore gives a dead letter that has returned to this queue the exchange and key that it had before it died. stored
// is its record, which has them. e may be nil.
func (e *Envelope) restore(stored []byte, queue string) { (*record.Envelope)(e).Restore(stored, queue) }

// WithEnvelopes makes the Conn receive the messages of AMQP publishers with their Envelope.
// Header, ContentType and CorrelationID of such a message are then empty, because the envelope's
// properties have them.
//
// Without this option the node fills in those three fields, and leaves the Envelope out. Values
// of headers become text (tables and arrays JSON, bytes base64), the property reply-to becomes
// the header "reply-to", and headers beyond MaxHeaders or MaxHeaderBytes are missing.
//
// Edits, moves and restores keep the envelope, with or without this option.
func WithEnvelopes() Option { return func(o *options) { o.envelopes = true } }

// enclose puts r into an envelope, whose properties take its headers, content type and
// correlation ID.
func enclose(r record.Message, e *Envelope) (record.Message, error) {
	if len(r.Headers) == 0 && r.ContentType == "" && r.CorrelationID == "" { // nothing to move: share e, without a copy
		r.Envelope = (*record.Envelope)(e)
		return r, nil
	}
	r, err := r.Enclose(record.Envelope(*e), record.Message{}) // the empty Message: this is no edit of an earlier one
	if err != nil {
		return r, errorf(api.CodeInvalid, "message", "", "%v", err)
	}
	return r, nil
}
