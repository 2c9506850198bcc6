package sqs

import (
	"cmp"
	"context"
	"encoding/base64"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/snstopic"
	"github.com/ferrymq/ferrymq/internal/sqsqueue"
	"github.com/ferrymq/ferrymq/protocols/sqs/internal/wire"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// encodingAttribute marks a body that is in base64, because XML cannot carry it. It is returned whether the
// caller has asked for it or not.
const encodingAttribute = "ferry-encoding"

type receiveInput struct {
	queueRef
	MaxNumberOfMessages *int
	VisibilityTimeout   *int
	WaitTimeSeconds     *int
	AttributeNames      []string `json:"MessageAttributeNames" query:"MessageAttributeName" max:"100"`
	SystemNames         []string `json:"MessageSystemAttributeNames" query:"MessageSystemAttributeName" max:"32"`
	OldSystemNames      []string `json:"AttributeNames" query:"AttributeName" max:"32"`
	// CelerySystemName is a parameter of the Query form that Celery's library kombu 5.3 and 5.4 puts into JSON.
	CelerySystemName string `json:"AttributeName.1"`
	// AttemptID lets a caller repeat a receive from a FIFO queue whose answer was lost.
	AttemptID string `json:"ReceiveRequestAttemptId"`
}

type received struct {
	MessageID              string `json:"MessageId"`
	ReceiptHandle          string
	MD5OfBody              string
	Body                   wire.Text
	Attributes             []pair `query:"Attribute" is:"map"`
	MD5OfMessageAttributes string
	MessageAttributes      []messageAttribute `query:"MessageAttribute" is:"map"`
}

type receiveResult struct {
	Messages []received `query:"Message"`
}

func receiveMessage(c *call, in *receiveInput) (any, error) {
	if err := cmp.Or(
		inRange("MaxNumberOfMessages", in.MaxNumberOfMessages, 1, sqsqueue.MaxBatch),
		inRange("VisibilityTimeout", in.VisibilityTimeout, 0, sqsqueue.MaxVisibilitySeconds),
		inRange("WaitTimeSeconds", in.WaitTimeSeconds, 0, sqsqueue.MaxWaitSeconds)); err != nil {
		return nil, err
	}
	q, _, err := c.prepare(in.queueRef, 0, nil)
	if err != nil {
		return nil, err
	}
	system := systemAttributesNamed(slices.Concat(in.SystemNames, in.OldSystemNames, []string{in.CelerySystemName}))
	return &receiveResult{}, c.request.Take(c.conn, q.Name, in.takeOptions(q), func(taken []client.Taken) error {
		var result receiveResult
		origins := c.originsOf(taken, system)
		for i := range taken {
			r := receivedOf(&taken[i], system, in.wants)
			if body := taken[i].Body; len(body) > sqsqueue.MaxMessageBytes && len(r.Body) > len(body) {
				c.request.KeepLarge(len(r.Body)) // its copy in base64, or with a SequenceNumber
			}
			if origin := origins[taken[i].ID]; origin != "" {
				r.Attributes = append(r.Attributes, pair{originAttribute, arnOf(c.realm, origin)})
			}
			result.Messages = append(result.Messages, r)
		}
		return c.answer(&result)
	})
}

func (in *receiveInput) takeOptions(q *queue) client.TakeOptions {
	o := client.TakeOptions{Max: *cmp.Or(in.MaxNumberOfMessages, new(1)), Wait: seconds(*cmp.Or(in.WaitTimeSeconds, new(q.waitSeconds())))}
	switch {
	case in.VisibilityTimeout != nil:
		o.Lease = cmp.Or(seconds(*in.VisibilityTimeout), client.ZeroLease)
	case q.visibleAtOnce():
		o.Lease = client.ZeroLease
	}
	if q.fifo() {
		o.AttemptID = in.AttemptID
	}
	if len(o.AttemptID) > api.MaxAttemptIDBytes { // longer than Amazon allows, but a refusal would protect nothing
		o.AttemptID = sha256Of([]byte(o.AttemptID))
	}
	return o
}

// wants reports whether the caller has asked for a message attribute: by its name, by a prefix like shop.*, or for all.
func (in *receiveInput) wants(name string) bool {
	return slices.ContainsFunc(in.AttributeNames, func(pattern string) bool {
		prefix, wild := strings.CutSuffix(pattern, "*")
		return pattern == name || pattern == allAttributes || (wild && strings.HasPrefix(name, strings.TrimSuffix(prefix, ".")))
	})
}

func receivedOf(m *client.Taken, system []systemAttribute, wants func(name string) bool) received {
	r := received{MessageID: m.ID.UUID(), ReceiptHandle: string(m.Handle), Body: m.Body}
	switch topic := m.Header.Get(snstopic.EnvelopeHeader); {
	case topic == "" || !snstopic.IsEnvelope(m.Body): // the attributes of an envelope are only in its body
		r.MessageAttributes = attributesOf(m.Header, wants)
	case topic == snstopic.FIFO:
		r.Body = snstopic.WithSequenceNumber(m.Body, sequenceNumber(m.ID))
	}
	if !wire.IsText(r.Body) {
		r.Body = base64.StdEncoding.AppendEncode(nil, r.Body)
		others := slices.DeleteFunc(r.MessageAttributes, func(a messageAttribute) bool { return a.Name == encodingAttribute })
		r.MessageAttributes = append(others, textAttribute(encodingAttribute, "base64"))
	}
	r.MD5OfBody, r.MD5OfMessageAttributes = md5Of(r.Body), md5OfAttributes(r.MessageAttributes)
	for _, a := range system {
		if value := a.of(m); value != "" {
			r.Attributes = append(r.Attributes, pair{a.name, value})
		}
	}
	return r
}

// systemAttribute is a fact about a received message. of returns "" if the message does not have it.
type systemAttribute struct {
	name string
	of   func(*client.Taken) string
}

var systemAttributes = []systemAttribute{
	{"SenderId", func(*client.Taken) string { return defaultAccount }},
	{"SentTimestamp", func(m *client.Taken) string { return unixMillis(m.EnqueuedAt) }},
	{"ApproximateReceiveCount", func(m *client.Taken) string { return strconv.Itoa(m.Attempt) }},
	{"ApproximateFirstReceiveTimestamp", func(m *client.Taken) string {
		if now := time.Now(); m.Attempt <= 1 && now.After(m.EnqueuedAt) {
			return unixMillis(now)
		}
		return unixMillis(m.EnqueuedAt) // the broker does not keep the time of the first delivery
	}},
	{"SequenceNumber", func(m *client.Taken) string {
		if !isFIFO(m.Queue) {
			return ""
		}
		return sequenceNumber(m.ID)
	}},
	{"MessageDeduplicationId", dedupIDOf},
	{"MessageGroupId", func(m *client.Taken) string { return cmp.Or(m.GroupKey, m.Tenant) }},
	{traceAttribute, func(m *client.Taken) string { return m.Header.Get(traceHeader) }},
	{originAttribute, func(*client.Taken) string { return "" }}, // see originsOf
}

const (
	originAttribute = "DeadLetterQueueSourceArn"
	originTimeout   = time.Second
)

// originsOf returns the queues in which forwarded letters died, if the caller asks for them and may browse.
// The messages are leased already, so an error only leaves out the attribute.
func (c *call) originsOf(taken []client.Taken, wanted []systemAttribute) map[client.MessageID]string {
	var moved client.Filter
	for i := range taken {
		if taken[i].Moved {
			moved.IDs = append(moved.IDs, taken[i].ID)
		}
	}
	if moved.IDs == nil || !slices.ContainsFunc(wanted, func(a systemAttribute) bool { return a.name == originAttribute }) {
		return nil
	}
	ctx, cancel := context.WithTimeout(c.request.HTTP.Context(), originTimeout)
	defer cancel()
	if checkRights(ctx, c.conn, taken[0].Queue, access.Look) != nil { // a denial would be in the audit log
		return nil
	}
	origins := map[client.MessageID]string{}
	for m, err := range c.conn.Browse(ctx, taken[0].Queue, moved) {
		if err == nil && m.Death != nil && client.CheckName(m.Death.Queue) == nil { // not hidden
			origins[m.ID] = m.Death.Queue
		}
	}
	return origins
}

// dedupIDOf returns the deduplication ID of a message. As in SQS, that of a FIFO dead letter is its message ID.
// A program that sent it back with the original one would lose it as a duplicate.
func dedupIDOf(m *client.Taken) string {
	if (m.Moved && isFIFO(m.Queue)) || (m.Death != nil && isFIFO(m.Death.Queue)) {
		return m.ID.UUID()
	}
	return cmp.Or(m.Header.Get(dedupHeader), m.DedupID)
}

func unixMillis(t time.Time) string { return strconv.FormatInt(t.UnixMilli(), 10) }

// systemAttributesNamed returns each of the named attributes once. It skips other names: SDKs offer those of a
// queue's attributes here.
func systemAttributesNamed(names []string) []systemAttribute {
	if slices.Contains(names, allAttributes) || slices.Contains(names, ".*") {
		return systemAttributes
	}
	return slices.DeleteFunc(slices.Clone(systemAttributes), func(a systemAttribute) bool { return !slices.Contains(names, a.name) })
}
