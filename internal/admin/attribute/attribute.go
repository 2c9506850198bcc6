// Package attribute has the table of the attributes that a producer can give a message, beside its body
// and headers. Flags, HTTP, the console's form and files of definitions read it, so a new attribute needs
// one row here, and its lines in openapi.yaml.
package attribute

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"time"
	"unicode/utf8"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/text/duration"
)

// Kind is the type of an attribute's value.
type Kind uint8

const (
	Text Kind = iota
	Priority
	Duration
	Time
)

// Attribute is a row of the table.
type Attribute struct {
	Flag    string // also the key in a file of definitions, and the name in a form
	JSON    string // a Duration is in milliseconds there
	Label   string
	Kind    Kind
	Help    string
	Example string
	Max     time.Duration      // of a Duration
	Check   func(string) error // a further check of a Text, or nil
	Once    bool               // the message of a schedule cannot have it

	at func(*client.Message) any // returns a pointer to the field
}

const exampleTime = "2027-01-31T08:00:00Z"

// All has the attributes in the order of forms and files.
var All = []*Attribute{
	{Flag: "subject", JSON: "subject", Label: "Subject", Check: client.CheckSubject,
		Help: "subject that subscriptions of a topic filter by, like order.created",
		at:   func(m *client.Message) any { return &m.Subject }},
	{Flag: "group", JSON: "group", Label: "Group",
		Help: "message group: its messages are delivered in order",
		at:   func(m *client.Message) any { return &m.GroupKey }},
	{Flag: "tenant", JSON: "tenant", Label: "Tenant",
		Help: "tenant: in a fair queue tenants take turns",
		at:   func(m *client.Message) any { return &m.Tenant }},
	{Flag: "priority", JSON: "priority", Label: "Priority", Kind: Priority, Example: "4",
		Help: "0 to 31; the highest is delivered first",
		at:   func(m *client.Message) any { return &m.Priority }},
	{Flag: "ttl", JSON: "ttl_ms", Label: "TTL", Kind: Duration, Max: client.MaxTTL, Example: "0s",
		Help: "time until the message expires; 0: the queue's setting",
		at:   func(m *client.Message) any { return &m.TTL }},
	{Flag: "delay", JSON: "delay_ms", Label: "Delay", Kind: Duration, Max: client.MaxDelay, Example: "0s",
		Help: "time until the message can be delivered",
		at:   func(m *client.Message) any { return &m.Delay }},
	{Flag: "deliver-at", JSON: "deliver_at", Label: "Deliver at", Kind: Time, Once: true,
		Help: "earliest time of delivery, like " + exampleTime,
		at:   func(m *client.Message) any { return &m.DeliverAt }},
	{Flag: "dedup-id", JSON: "dedup_id", Label: "Deduplication ID",
		Help: "deduplication ID, for a queue with unique jobs or a deduplication window",
		at:   func(m *client.Message) any { return &m.DedupID }},
	{Flag: "content-type", JSON: "content_type", Label: "Content type", Example: "application/json",
		Help: "media type of the body",
		at:   func(m *client.Message) any { return &m.ContentType }},
	{Flag: "correlation-id", JSON: "correlation_id", Label: "Correlation ID",
		Help: "ID that a request and its reply share",
		at:   func(m *client.Message) any { return &m.CorrelationID }},
	{Flag: "reply-to", JSON: "reply_to", Label: "Reply to", Check: client.CheckName, Once: true,
		Help: "queue for replies",
		at:   func(m *client.Message) any { return &m.ReplyTo }},
}

// Recurring has the attributes that the message of a schedule can have.
var Recurring = slices.DeleteFunc(slices.Clone(All), func(a *Attribute) bool { return a.Once })

// Format returns the text that Set reads, or "" if the message lacks the attribute.
func (a *Attribute) Format(m *client.Message) string {
	if a.field(m).IsZero() {
		return ""
	}
	switch p := a.at(m).(type) {
	case **uint8:
		return strconv.Itoa(int(**p))
	case *time.Duration:
		return duration.Format(*p)
	case *time.Time:
		return p.UTC().Format(time.RFC3339Nano)
	}
	return a.field(m).String()
}

// Set gives a message the attribute. After an error the message lacks it.
func (a *Attribute) Set(m *client.Message, text string) (err error) {
	switch p := a.at(m).(type) {
	case *string:
		*p, err = text, a.checkText(text)
	case **uint8:
		*p, err = parsePriority(text)
	case *time.Duration:
		if *p, err = duration.Parse(text); err == nil && (*p < 0 || *p > a.Max) {
			err = fmt.Errorf("%s is not within 0s and %s", text, duration.Format(a.Max))
		}
	case *time.Time:
		*p, err = ParseTime(text)
	}
	if err != nil {
		a.Clear(m)
	}
	return err
}

// Clear removes the attribute from a message.
func (a *Attribute) Clear(m *client.Message) { a.field(m).SetZero() }

func (a *Attribute) field(m *client.Message) reflect.Value { return reflect.ValueOf(a.at(m)).Elem() }

func (a *Attribute) checkText(text string) error {
	switch {
	case len(text) > client.MaxTextBytes:
		return fmt.Errorf("%d bytes, at most %d are possible", len(text), client.MaxTextBytes)
	case !utf8.ValidString(text):
		return fmt.Errorf("%q is not UTF-8", text)
	case a.Check == nil, text == "" && !a.Once: // an empty text removes the attribute from a schedule
		return nil
	}
	err := a.Check(text)
	if e, ok := errors.AsType[*client.Error](err); ok {
		return fmt.Errorf("%q: %s", text, e.Detail)
	}
	return err
}

func parsePriority(text string) (*uint8, error) {
	n, err := strconv.ParseUint(text, 10, 8)
	if err != nil || n > client.MaxPriority {
		return nil, fmt.Errorf("%q is no whole number within 0 and %d", text, client.MaxPriority)
	}
	return client.Priority(uint8(n)), nil
}

// ParseTime reads a time of delivery in RFC 3339.
func ParseTime(text string) (time.Time, error) {
	t, err := time.Parse(time.RFC3339Nano, text)
	switch {
	case err != nil:
		return t, fmt.Errorf("%q is no time like %s", text, exampleTime)
	case t.UnixMilli() <= 0:
		return t, fmt.Errorf("%q is before 1970", text)
	}
	return t, nil
}
