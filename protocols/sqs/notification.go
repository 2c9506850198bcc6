package sqs

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"encoding/base64"
	"encoding/json"
	"encoding/json/jsontext"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/snstopic"
	"github.com/ferrymq/ferrymq/protocols/sqs/internal/wire"
)

const (
	maxNotificationBytes = 256 << 10 // with its attributes, and also of a whole batch
	maxLineCharacters    = 100
	typeStringArray      = "String.Array"
)

// notification is a message that a caller publishes to a topic.
type notification struct {
	Message    wire.Text
	Subject    string
	Structure  string             `json:"MessageStructure"`
	Attributes []messageAttribute `json:"MessageAttributes" is:"map" max:"100"`
	DedupID    string             `json:"MessageDeduplicationId"`
	GroupID    string             `json:"MessageGroupId"`
}

func (n *notification) size() int {
	return (&outgoing{Body: n.Message, Attributes: n.Attributes}).size()
}

func isLine(text string) bool {
	return utf8.RuneCountInString(text) <= maxLineCharacters && isText(text) && !strings.ContainsFunc(text, unicode.IsControl)
}

// rawMessage returns the message for subscriptions with RawMessageDelivery, or why the topic does not accept it.
// Its CorrelationID is the MessageId of SNS, by which ferry trace finds all copies.
func (n *notification) rawMessage(t topic) (m client.Message, err error) {
	switch size := n.size(); {
	case len(n.Message) == 0:
		return m, missing("Message")
	case size > maxNotificationBytes:
		return m, invalid("the message has %d bytes with its attributes, and can have %d", size, maxNotificationBytes)
	case !utf8.Valid(n.Message):
		return m, invalid("the Message is not UTF-8: send binary data in base64")
	case !isLine(n.Subject):
		return m, invalid("the Subject must be one line of at most %d characters", maxLineCharacters)
	}
	var id [16]byte
	rand.Read(id[:])
	id[6], id[8] = id[6]&0x0f|0x40, id[8]&0x3f|0x80 // version 4
	m = client.Message{Header: client.Header{}, CorrelationID: snstopic.UUID(id)}
	if err := addAttributes(m.Header, n.Attributes); err != nil {
		return m, wire.ParameterValueInvalid.Errorf("%s", errorText(err))
	}
	if m.Body, err = n.body(); err != nil {
		return m, err
	}
	return m, n.addIDs(&m, t)
}

// body returns the text for queues.
func (n *notification) body() ([]byte, error) {
	switch n.Structure {
	case "":
		return n.Message, nil
	case "json":
		var texts map[string]json.RawMessage
		var text string
		if json.Unmarshal(n.Message, &texts) != nil || json.Unmarshal(texts["default"], &text) != nil || text == "" {
			return nil, invalid(`with the MessageStructure json, the Message must be a JSON object that has a string as "default"`)
		}
		var own string
		_ = json.Unmarshal(texts[protocolSQS], &own) // as at Amazon, a value that is no string is ignored
		return []byte(cmp.Or(own, text)), nil
	}
	return nil, invalid("MessageStructure must be json, not %.40q", n.Structure)
}

// requireIDs returns an error if a FIFO topic needs an ID that the message lacks.
func (n *notification) requireIDs(t topic) error {
	switch {
	case isFIFO(t.name) && n.GroupID == "":
		return missing("MessageGroupId")
	case isFIFO(t.name) && n.DedupID == "" && t.attribute(attrByContent) != "true":
		return invalid("a FIFO topic without %s needs a MessageDeduplicationId", attrByContent)
	}
	return nil
}

func (n *notification) addIDs(m *client.Message, t topic) error {
	if err := checkIDForms(n.GroupID, n.DedupID); err != nil {
		return err
	}
	if !isFIFO(t.name) {
		m.Tenant = n.GroupID
		if n.DedupID != "" {
			return invalid("only a FIFO topic accepts a MessageDeduplicationId")
		}
		return nil
	}
	id, scope := n.DedupID, t.name // two topics may share a queue
	if id == "" {
		id = sha256Of(n.Message)
	}
	if t.attribute(attrTopicScope) == topicByGroup {
		scope += " " + n.GroupID
	}
	m.GroupKey, m.DedupID = n.GroupID, sha256Of([]byte(scope+"\n"+id))
	m.Header.Set(dedupHeader, id)
	return nil
}

// wrapped returns the message for the other subscriptions: a JSON document around the raw one.
func (n *notification) wrapped(raw client.Message, topicARN string) client.Message {
	b := make([]byte, 0, n.size()+n.size()/8+1024)
	add := func(before, name string, text []byte) {
		b, _ = jsontext.AppendQuote(append(b, before...), name) // all texts are UTF-8
		b, _ = jsontext.AppendQuote(append(b, ':'), text)
	}
	add("{", "Type", []byte("Notification"))
	add(",", "MessageId", []byte(raw.CorrelationID))
	add(",", "TopicArn", []byte(topicARN))
	if n.Subject != "" {
		add(",", "Subject", []byte(n.Subject))
	}
	add(",", "Message", raw.Body)
	add(",", "Timestamp", []byte(time.Now().UTC().Format("2006-01-02T15:04:05.000Z")))
	b = append(b, unsigned...)
	before := `,"MessageAttributes":{`
	for _, a := range n.Attributes {
		b, _ = jsontext.AppendQuote(append(b, before...), a.Name)
		add(":{", "Type", []byte(a.Value.DataType))
		if a.Value.StringValue != nil {
			add(",", "Value", []byte(*a.Value.StringValue))
		} else {
			add(",", "Value", base64.StdEncoding.AppendEncode(nil, a.Value.BinaryValue))
		}
		b, before = append(b, '}'), ","
	}
	if len(n.Attributes) > 0 {
		b = append(b, '}')
	}
	m := raw
	m.Body, m.Header = append(b, '}'), client.Header{}
	if bytes.Contains(b, []byte("\xef\xbf")) { // XML cannot carry these two
		m.Body = []byte(strings.NewReplacer("\ufffe", `\ufffe`, "\uffff", `\uffff`).Replace(string(m.Body)))
	}
	for _, name := range [...]string{dedupHeader, traceHeader} {
		if value := raw.Header.Get(name); value != "" {
			m.Header.Set(name, value)
		}
	}
	return m
}

// unsigned has placeholders, because the SDK for .NET parses no notification without a certificate at Amazon.
const unsigned = `,"SignatureVersion":"1","Signature":"","SigningCertURL":"https://sns.us-east-1.amazonaws.com/unsigned.pem"`

// attributeValues returns the attributes as a filter policy sees them. It ignores binary ones.
func (n *notification) attributeValues() map[string]any {
	values := make(map[string]any, len(n.Attributes))
	for _, a := range n.Attributes {
		if a.Value.StringValue == nil {
			continue
		}
		text := *a.Value.StringValue
		var list any // at Amazon a single value will do
		switch {
		case baseType(a.Value.DataType) == typeNumber:
			values[a.Name], _ = strconv.ParseFloat(text, 64) // infinite if it is too large
		case a.Value.DataType == typeStringArray && json.Unmarshal([]byte(text), &list) == nil:
			values[a.Name] = list
		default:
			values[a.Name] = text
		}
	}
	return values
}
