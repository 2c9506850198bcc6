package snstopic

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/transport/record"
)

// The history of a topic has the first copy of each notification. That is an envelope if there is one, and otherwise a
// raw copy with all that an envelope needs. This file gives such a copy the form of any subscription.

// The headers that the SQS door adds to a message, beside those of its attributes.
const (
	// TypesHeader has the types other than String, in the form of a URL's query: count=Number&raw=Binary.
	// The header of a Binary attribute is in base64.
	TypesHeader = "ferry-types"
	// TraceHeader has the system attribute AWSTraceHeader.
	TraceHeader = "ferry-aws-trace"
)

// OwnHeaders has the headers that are no attributes.
var OwnHeaders = []string{TypesHeader, record.DedupHeaderSQS, TraceHeader, EnvelopeHeader, SubjectHeader, TopicHeader}

const typeString = "String"

// FilterValues returns attributes as a filter policy sees them. It ignores binary ones.
func FilterValues(attributes []MessageAttribute) map[string]any {
	values := make(map[string]any, len(attributes))
	for _, a := range attributes {
		var list any // at Amazon a single value will do
		switch base, _, _ := strings.Cut(a.Type, "."); {
		case base == "Binary":
		case base == "Number":
			values[a.Name], _ = strconv.ParseFloat(a.Value, 64) // infinite if it is too large
		case a.Type == "String.Array" && json.Unmarshal([]byte(a.Value), &list) == nil:
			values[a.Name] = list
		default:
			values[a.Name] = a.Value
		}
	}
	return values
}

// BodyValues returns a body as a filter policy sees it. One that is no JSON object passes no filter.
func BodyValues(body []byte) map[string]any {
	values := map[string]any{}
	into := values // null would make it nil again
	_ = json.Unmarshal(body, &into)
	return values
}

// Kept is a notification in the history of its topic.
type Kept struct {
	Notification
	copy    record.Message
	wrapped bool
}

// ReadKept reads the copy that the history of a topic has kept at a time.
func ReadKept(m record.Message, topic string, at time.Time) (*Kept, error) {
	if len(m.Body) == 0 { // the door has only counted it, because it was too large or the history was just created
		return nil, errors.New("its notification was not kept")
	}
	k := &Kept{copy: m, wrapped: header(&m, EnvelopeHeader) != ""}
	if k.wrapped {
		return k, k.readEnvelope()
	}
	// The copy lacks its topic only if there was no room for that, or it was published while the history was created.
	k.Notification = Notification{ID: m.CorrelationID, TopicARN: cmp.Or(header(&m, TopicHeader), "arn:aws:sns:us-east-1:000000000000:"+topic),
		Subject: header(&m, SubjectHeader), Time: at, Message: m.Body}
	types, _ := url.ParseQuery(header(&m, TypesHeader))
	for _, h := range m.Headers {
		if !slices.Contains(OwnHeaders, h.Key) {
			k.Attributes = append(k.Attributes, MessageAttribute{h.Key, cmp.Or(types.Get(h.Key), typeString), h.Value})
		}
	}
	return k, nil
}

func header(m *record.Message, name string) string {
	if i := slices.IndexFunc(m.Headers, func(h record.Header) bool { return h.Key == name }); i >= 0 {
		return m.Headers[i].Value
	}
	return ""
}

func (k *Kept) readEnvelope() error {
	var e struct {
		Subject, Message  string
		MessageAttributes map[string]struct{ Type, Value string }
	}
	if err := json.Unmarshal(k.copy.Body, &e); err != nil {
		return fmt.Errorf("its envelope: %w", err)
	}
	k.Subject, k.Message = e.Subject, []byte(e.Message)
	for name, a := range e.MessageAttributes {
		k.Attributes = append(k.Attributes, MessageAttribute{name, a.Type, a.Value})
	}
	slices.SortFunc(k.Attributes, func(a, b MessageAttribute) int { return strings.Compare(a.Name, b.Name) })
	return nil
}

// SeenBy returns the part of the notification that a filter looks at.
func (k *Kept) SeenBy(f Filter) map[string]any {
	if f.OfBody {
		return BodyValues(k.Message)
	}
	return FilterValues(k.Attributes)
}

// For returns the copy that a topic makes for a subscription, without a delay. ungrouped is for a standard queue.
func (k *Kept) For(topic string, wrapped, ungrouped bool) record.Message {
	m := k.copy
	m.DelayMillis = 0
	if group := cmp.Or(m.GroupKey, m.Tenant); IsFIFO(topic) && ungrouped {
		m.GroupKey, m.Tenant = "", group
	} else if IsFIFO(topic) {
		m.GroupKey, m.Tenant = group, ""
	}
	if wrapped == k.wrapped {
		return m
	}
	m.Headers = slices.DeleteFunc(slices.Clone(m.Headers), func(h record.Header) bool { return h.Key != record.DedupHeaderSQS && h.Key != TraceHeader })
	size := 0
	add := func(name, value string, optional bool) {
		const reserve = 4 << 10 // for the headers that were there
		n := record.HeaderSize(name, value)
		if value != "" && (!optional || (size+n <= record.HeaderBytesMax-reserve && len(m.Headers) < record.HeadersMax)) {
			m.Headers, size = append(m.Headers, record.Header{Key: name, Value: value}), size+n
		}
	}
	types := url.Values{}
	if wrapped {
		m.Body = k.Envelope()
		add(EnvelopeHeader, KindOf(topic), false)
	}
	for _, a := range k.Attributes {
		add(a.Name, a.Value, wrapped) // beside an envelope they are only for searches
		if a.Type != typeString {
			types.Set(a.Name, a.Type)
		}
	}
	if !wrapped {
		m.Body = k.Message
		add(TypesHeader, types.Encode(), false)
		add(SubjectHeader, k.Subject, true)
	}
	return m
}

// KindOf returns the value of EnvelopeHeader for a topic.
func KindOf(topic string) string {
	if IsFIFO(topic) {
		return FIFO
	}
	return Standard
}
