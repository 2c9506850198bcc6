package view

import (
	"cmp"
	"strconv"
	"time"
	"unicode/utf8"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/table"
)

// Content is the JSON of the part of a message that its producer set. The body
// is text if it is UTF-8, otherwise base64 in body_base64.
type Content struct {
	Header        client.Header `json:"header,omitempty"`
	ContentType   string        `json:"content_type,omitempty"`
	CorrelationID string        `json:"correlation_id,omitempty"`
	DedupID       string        `json:"dedup_id,omitempty"`
	Subject       string        `json:"subject,omitempty"`
	ReplyTo       string        `json:"reply_to,omitempty"`
	Body          *string       `json:"body,omitempty"`
	BodyBase64    []byte        `json:"body_base64,omitempty"`
}

func contentOf(m *client.Message) Content {
	v := Content{
		Header: m.Header, ContentType: m.ContentType, CorrelationID: m.CorrelationID,
		DedupID: m.DedupID, Subject: m.Subject, ReplyTo: cmp.Or(m.ReplyTo, m.ReplyQueue),
	}
	if utf8.Valid(m.Body) {
		text := string(m.Body)
		v.Body = &text
	} else {
		v.BodyBase64 = m.Body
	}
	return v
}

// Delivery is the JSON of a delivery.
type Delivery struct {
	Queue       string    `json:"queue"`
	ID          string    `json:"id"`
	Attempt     int       `json:"attempt"`
	Failures    int       `json:"failures"`
	Token       uint64    `json:"token,omitempty"`
	Redelivered bool      `json:"redelivered"`
	EnqueuedAt  time.Time `json:"enqueued_at"`
	Priority    *uint8    `json:"priority,omitempty"`
	Group       string    `json:"group,omitempty"`
	Tenant      string    `json:"tenant,omitempty"`
	Request     bool      `json:"request,omitempty"`
	Deadline    string    `json:"deadline,omitempty"` // RFC 3339
	Content
	Death *Death `json:"death,omitempty"`
}

// DeliveryOf converts a delivery.
func DeliveryOf(d *client.Delivery) Delivery {
	return Delivery{
		Queue: d.Queue, ID: d.ID.String(), Attempt: d.Attempt, Failures: d.Failures, Token: d.Token,
		Redelivered: d.Redelivered, EnqueuedAt: d.EnqueuedAt.UTC(),
		Priority: d.Priority, Group: d.GroupKey, Tenant: d.Tenant,
		Request: d.IsRequest, Deadline: Time(d.Deadline),
		Content: contentOf(&d.Message), Death: deathOf(d.Death),
	}
}

// Taken is the JSON of a message that a take has leased.
type Taken struct {
	Handle     string `json:"handle"`
	LeaseUntil string `json:"lease_until"` // RFC 3339
	Delivery
}

// TakenOf converts a taken message.
func TakenOf(t *client.Taken) Taken {
	return Taken{Handle: string(t.Handle), LeaseUntil: Time(t.LeaseUntil.Truncate(time.Millisecond)), Delivery: DeliveryOf(&client.Delivery{
		Message: t.Message, Queue: t.Queue, ID: t.ID, Attempt: t.Attempt, Failures: t.Failures, Token: t.Token,
		Redelivered: t.Attempt > 1, EnqueuedAt: t.EnqueuedAt, Death: t.Death,
	})}
}

// Death says why a message was dead-lettered.
type Death struct {
	Queue     string    `json:"queue"`
	Reason    string    `json:"reason"`
	Attempts  int       `json:"attempts"`
	Failures  int       `json:"failures"`
	Error     string    `json:"error"`
	At        time.Time `json:"at"`
	History   []Attempt `json:"history,omitempty"` // the oldest first
	Forgotten int       `json:"forgotten,omitempty"`
}

func deathOf(d *client.Death) *Death {
	if d == nil {
		return nil
	}
	return &Death{Queue: d.Queue, Reason: d.Reason, Attempts: d.Attempts, Failures: d.Failures, Error: d.Error,
		At: d.At.UTC(), History: attemptsOf(d.History), Forgotten: d.Forgotten}
}

// Attempt is the JSON of a failed attempt.
type Attempt struct {
	At       time.Time `json:"at"`
	Session  string    `json:"session"` // hex
	Consumer uint32    `json:"consumer"`
	Token    uint64    `json:"token"`
	Error    string    `json:"error"`
}

func attemptsOf(in []client.Attempt) (all []Attempt) {
	for _, t := range in {
		all = append(all, Attempt{At: t.At.UTC(), Session: sessionText(t.Session), Consumer: t.Consumer, Token: t.Token, Error: t.Error})
	}
	return all
}

// Taker is the JSON of the holder of a taken message.
type Taker struct {
	User string `json:"user"`
	Door string `json:"door,omitempty"`
}

// Browsed is the JSON of a message in a queue.
type Browsed struct {
	ID         string    `json:"id"`
	Sequence   uint64    `json:"place"`
	State      string    `json:"state"`
	Bytes      int       `json:"bytes"`
	Attempts   int       `json:"attempts"`
	Failures   int       `json:"failures"`
	EnqueuedAt time.Time `json:"enqueued_at"`
	ReadyAt    string    `json:"ready_at,omitempty"`   // RFC 3339, as the other times
	ExpiresAt  string    `json:"expires_at,omitempty"` // absent: never
	Priority   uint8     `json:"priority"`
	Group      string    `json:"group,omitempty"`
	Tenant     string    `json:"tenant,omitempty"`
	Alone      bool      `json:"alone,omitempty"`
	Successor  bool      `json:"successor,omitempty"` // it waits for the leased message with its deduplication ID
	Exchange   string    `json:"exchange,omitempty"`  // of an AMQP publisher, like the routing key
	RoutingKey string    `json:"routing_key,omitempty"`

	Properties map[string]string `json:"amqp_properties,omitempty"` // with bodies; see PropertiesOf

	Token      uint64 `json:"token,omitempty"`
	Session    string `json:"session,omitempty"` // hex
	Consumer   uint32 `json:"consumer,omitempty"`
	Taker      Taker  `json:"taker,omitzero"`
	LeaseUntil string `json:"lease_until,omitempty"`

	Death     *Death    `json:"death,omitempty"`
	History   []Attempt `json:"history,omitempty"` // the oldest first
	Forgotten int       `json:"forgotten,omitempty"`

	*Content        // with bodies
	Error    string `json:"error,omitempty"` // of a corrupt message, which has no content
}

// BrowsedOf converts a message in a queue.
func BrowsedOf(m *client.BrowsedMessage) Browsed {
	v := Browsed{
		ID: m.ID.String(), Sequence: m.Place, State: m.State.String(), Bytes: m.Bytes,
		Attempts: m.Attempts, Failures: m.Failures, EnqueuedAt: m.EnqueuedAt.UTC(),
		ReadyAt: Time(m.ReadyAt), ExpiresAt: Time(m.ExpiresAt),
		Priority: m.Priority, Group: m.Group, Tenant: m.Tenant, Alone: m.Alone, Successor: m.Successor, Exchange: m.Exchange, RoutingKey: m.RoutingKey,
		Token: m.Token, Session: sessionText(m.Session), Consumer: m.Consumer, Taker: Taker(m.Taker), LeaseUntil: Time(m.LeaseUntil),
		Death: deathOf(m.Death), History: attemptsOf(m.History), Forgotten: m.Forgotten, Properties: PropertiesOf(m),
	}
	if m.Message != nil {
		content := contentOf(m.Message)
		v.Content = &content
	}
	if m.Err != nil {
		v.Error = m.Err.Error()
	}
	return v
}

// PropertiesOf returns the properties that an AMQP publisher has set, as texts. It leaves out those that
// every message can have: headers, content type, correlation ID and reply-to.
func PropertiesOf(m *client.BrowsedMessage) map[string]string {
	p := m.Properties
	if p == nil {
		return nil
	}
	all := map[string]string{}
	add := func(flag uint16, name, value string) {
		if p.Flags&flag != 0 {
			all[name] = value
		}
	}
	add(table.HasContentEncoding, "content_encoding", p.ContentEncoding)
	add(table.HasDeliveryMode, "delivery_mode", strconv.Itoa(int(p.DeliveryMode)))
	add(table.HasPriority, "priority", strconv.Itoa(int(p.Priority)))
	add(table.HasExpiration, "expiration", p.Expiration)
	add(table.HasMessageID, "message_id", p.MessageID)
	add(table.HasTimestamp, "timestamp", strconv.FormatUint(p.Timestamp, 10)) // some programs write milliseconds
	add(table.HasType, "type", p.Type)
	add(table.HasUserID, "user_id", p.UserID)
	add(table.HasAppID, "app_id", p.AppID)
	add(table.HasClusterID, "cluster_id", p.ClusterID)
	return all
}

// DeadLetters is the JSON of `ferry dlq list`.
type DeadLetters struct {
	Total  uint64      `json:"total"`
	Copies uint64      `json:"copies,omitempty"` // further copies of these letters in other queues; the causes include them
	Causes []DeadCause `json:"causes"`
}

// DeadCause describes the dead letters with one cause.
type DeadCause struct {
	Queue   string    `json:"queue"` // in which they wait
	DiedIn  string    `json:"died_in"`
	Reason  string    `json:"reason"`
	Cause   string    `json:"cause"`
	Example string    `json:"example"` // the whole error of one
	Letters int       `json:"letters"`
	First   time.Time `json:"first"`
	Last    time.Time `json:"last"`
	Command string    `json:"command,omitempty"` // returns them
	Others  int       `json:"others,omitempty"`  // letters of other causes that the command also returns
	Copied  bool      `json:"copied,omitempty"`  // other queues got copies

	Shortened bool `json:"shortened,omitempty"` // some errors were shortened to save memory
}
