package snstopic

import (
	"bytes"
	"slices"
	"time"

	"github.com/ferrymq/ferrymq/internal/text/escape"
)

// The headers that the copies of a notification have from machine version 11 on.
const (
	// EnvelopeHeader marks a body that is an envelope. The other headers of such a copy repeat the attributes
	// for searches, as far as they fit. Its value is Standard or FIFO, like the topic.
	EnvelopeHeader = "ferry-sns"
	// SubjectHeader has the Subject of a raw copy, so that its envelope can still be made.
	SubjectHeader = "ferry-sns-subject"
	// TopicHeader has the TopicArn of a raw copy for the same reason, if its topic has a history.
	TopicHeader = "ferry-sns-topic"
)

// The values of EnvelopeHeader.
const (
	Standard = "standard"
	FIFO     = "fifo"
)

// Notification is the content of an envelope: the JSON document that a subscription gets unless it is Raw. All its
// texts must be UTF-8.
type Notification struct {
	ID, TopicARN, Subject string
	Time                  time.Time
	Message               []byte
	Attributes            []MessageAttribute
}

// MessageAttribute is an attribute of a notification. A binary Value is in base64.
type MessageAttribute struct{ Name, Type, Value string }

const (
	envelopeStart = `{"Type":"Notification"`
	// placeholders are for Amazon's parsers. The one of .NET needs a SignatureVersion and a certificate at Amazon.
	// Those of Powertools and of Java's SDK 1 need a well-formed UnsubscribeURL. Subscriptions share an envelope,
	// so that URL has a host that never resolves.
	placeholders = `,"SignatureVersion":"1","Signature":"","SigningCertURL":"https://sns.us-east-1.amazonaws.com/unsigned.pem"` +
		`,"UnsubscribeURL":"https://sns.invalid/?Action=Unsubscribe"`
	// namesBytes is more than the names, the punctuation and the time of an envelope without attributes.
	namesBytes = 160
	// attributeNamesBytes is the same for one attribute.
	attributeNamesBytes = 32
)

// EnvelopeSize returns at least the size of the envelope, and little more.
func (n *Notification) EnvelopeSize() int {
	size := len(envelopeStart) + len(placeholders) + namesBytes + escapedSize(n.ID) + escapedSize(n.TopicARN) + escapedSize(n.Subject) + escapedSize(n.Message)
	for _, a := range n.Attributes {
		size += attributeNamesBytes + escapedSize(a.Name) + escapedSize(a.Type) + escapedSize(a.Value)
	}
	return size
}

// escapedSize returns at least the size of a text between the quotes of JSON.
func escapedSize[T string | []byte](text T) int {
	b := []byte(text)
	return escape.JSON.Size(b) + bytes.Count(b, []byte("\xef\xbf"))*(len(`\uffff`)-len("\uffff")) // see Envelope
}

// Envelope returns the JSON document.
func (n *Notification) Envelope() []byte {
	b := append(make([]byte, 0, n.EnvelopeSize()), envelopeStart...)
	b = appendText(b, `,"MessageId":`, n.ID)
	b = appendText(b, `,"TopicArn":`, n.TopicARN)
	if n.Subject != "" {
		b = appendText(b, `,"Subject":`, n.Subject)
	}
	b = appendText(b, `,"Message":`, n.Message)
	b = appendText(b, `,"Timestamp":`, n.Time.UTC().Format("2006-01-02T15:04:05.000Z"))
	b = append(b, placeholders...)
	before := `,"MessageAttributes":{`
	for _, a := range n.Attributes {
		b = appendText(b, before, a.Name)
		b = appendText(b, `:{"Type":`, a.Type)
		b = appendText(b, `,"Value":`, a.Value)
		b, before = append(b, '}'), ","
	}
	if len(n.Attributes) > 0 {
		b = append(b, '}')
	}
	if bytes.Contains(b, []byte("\xef\xbf")) { // XML cannot carry these two
		b = bytes.ReplaceAll(b, []byte("\ufffe"), []byte(`\ufffe`))
		b = bytes.ReplaceAll(b, []byte("\uffff"), []byte(`\uffff`))
	}
	return append(b, '}')
}

func appendText[T string | []byte](b []byte, before string, text T) []byte {
	b = append(append(b, before...), '"')
	return append(escape.JSON.Append(b, []byte(text)), '"')
}

// IsEnvelope reports whether a body begins like an envelope. A worker may have published another body with the
// headers of one.
func IsEnvelope(body []byte) bool { return bytes.HasPrefix(body, []byte(envelopeStart+",")) }

// WithSequenceNumber returns a copy of an envelope with the decimal number of its message. The number comes from the
// log, so the stored envelope cannot have it.
func WithSequenceNumber(envelope []byte, number string) []byte {
	return slices.Concat([]byte(envelopeStart+`,"SequenceNumber":"`+number+`"`), envelope[len(envelopeStart):])
}
