package sqs

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"math/big"
	"strings"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/sqsqueue"
	"github.com/ferrymq/ferrymq/protocols/sqs/internal/wire"
)

const (
	maxIDBytes     = 128 // of a group ID and a deduplication ID
	maxTraceBytes  = 512 // of the header X-Amzn-Trace-Id
	traceAttribute = "AWSTraceHeader"
)

// outgoing is a message that a caller sends.
type outgoing struct {
	Body             wire.Text          `json:"MessageBody"`
	DelaySeconds     *int               `json:"DelaySeconds"`
	Attributes       []messageAttribute `json:"MessageAttributes" query:"MessageAttribute" is:"map" max:"10"`
	SystemAttributes []messageAttribute `json:"MessageSystemAttributes" query:"MessageSystemAttribute" is:"map" max:"1"`
	DedupID          string             `json:"MessageDeduplicationId"`
	GroupID          string             `json:"MessageGroupId"`
}

// sent is the result for a message.
type sent struct {
	MessageID                    string `json:"MessageId"`
	MD5OfMessageBody             string
	MD5OfMessageAttributes       string
	MD5OfMessageSystemAttributes string
	SequenceNumber               string
}

type sendInput struct {
	queueRef
	outgoing
}

func sendMessage(c *call, in *sendInput) (any, error) {
	results, errs, err := c.send(in.queueRef, []*outgoing{&in.outgoing})
	if err != nil {
		return nil, err
	}
	return &results[0], errs[0]
}

type sendEntry struct {
	entryID
	outgoing
}

type sendBatchInput struct {
	queueRef
	Entries []sendEntry `query:"SendMessageBatchRequestEntry" is:"batch" max:"10"`
}

type sentEntry struct {
	entryID
	sent
}

type sendBatchResult struct {
	Successful []sentEntry `query:"SendMessageBatchResultEntry"`
	failures
}

func sendMessageBatch(c *call, in *sendBatchInput) (any, error) {
	if err := checkEntries(in.Entries); err != nil {
		return nil, err
	}
	list, size := make([]*outgoing, len(in.Entries)), 0
	for i := range in.Entries {
		list[i] = &in.Entries[i].outgoing
		size += list[i].size()
	}
	if size > sqsqueue.MaxMessageBytes {
		return nil, wire.BatchRequestTooLong.Errorf("the messages of a batch may have %d bytes together, and these have %d", sqsqueue.MaxMessageBytes, size)
	}
	results, errs, err := c.send(in.queueRef, list)
	if err != nil {
		return nil, err
	}
	good, failed := batchResult(in.Entries, errs, func(id entryID, i int) sentEntry { return sentEntry{id, results[i]} })
	return &sendBatchResult{good, failed}, nil
}

// send publishes the valid messages. Each has a result or an error, unless the whole request fails.
func (c *call) send(ref queueRef, list []*outgoing) (results []sent, errs []error, err error) {
	messages := make([]client.Message, len(list))
	q, errs, err := c.prepare(ref, len(list), func(q *queue, i int) (err error) {
		if messages[i], err = list[i].message(q); err == nil {
			c.addTrace(&messages[i])
		}
		return err
	})
	for i := 0; err == nil && i < len(list); i++ {
		err = list[i].requireIDs(q) // as in SQS, this fails the whole batch
	}
	results = make([]sent, len(list))
	if err == nil && q.copyTo != "" {
		err = c.forward(q, q.copyTo, list, results, errs)
	}
	if err == nil && q.moveTo != "" {
		err = c.forward(q, q.moveTo, list, results, errs)
	}
	if err != nil || q.moveTo != "" {
		return results, errs, err
	}
	good, places := accepted(messages, errs)
	published, err := c.conn.PublishBatch(c.context(), q.Name, good)
	if err != nil {
		return nil, nil, err
	}
	for j, i := range places {
		var id client.MessageID
		if id, errs[i] = storedID(published[j]); errs[i] == nil {
			results[i] = list[i].result(q, id)
		}
	}
	return results, errs, commonError(errs, places)
}

// addTrace gives a message without an AWSTraceHeader the trace of the request, which is how X-Ray and
// OpenTelemetry pass it on. It leaves out large messages, which might not fit with it.
func (c *call) addTrace(m *client.Message) {
	trace := c.request.HTTP.Header.Get("X-Amzn-Trace-Id")
	if trace != "" && len(trace) <= maxTraceBytes && isText(trace) && len(m.Body) <= sqsqueue.MaxMessageBytes/2 && m.Header.Get(traceHeader) == "" {
		m.Header.Set(traceHeader, trace)
	}
}

// storedID returns the ID under which the queue has a message. SQS deduplicates by the ID alone, so other
// content is no conflict.
func storedID(r client.PublishResult) (client.MessageID, error) {
	if r.Duplicate || (errors.Is(r.Err, client.ErrConflict) && r.First != (client.MessageID{})) {
		return r.First, nil
	}
	return r.ID, r.Err
}

func (o *outgoing) result(q *queue, id client.MessageID) sent {
	s := sent{
		MessageID: id.UUID(), MD5OfMessageBody: md5Of(o.Body),
		MD5OfMessageAttributes: md5OfAttributes(o.Attributes), MD5OfMessageSystemAttributes: md5OfAttributes(o.SystemAttributes),
	}
	if q.fifo() {
		s.SequenceNumber = sequenceNumber(id)
	}
	return s
}

// sequenceNumber returns index × 2³² + position, which exceeds 64 bits after a restore.
func sequenceNumber(id client.MessageID) string {
	n := new(big.Int).SetUint64(id.Index)
	return n.Lsh(n, 32).Add(n, big.NewInt(int64(id.Position))).String()
}

// size returns the bytes that count towards the limit of a message.
func (o *outgoing) size() int {
	n := len(o.Body)
	for i := range o.Attributes {
		n += o.Attributes[i].size()
	}
	return n
}

// message returns the message for a queue, or why the queue does not accept it.
func (o *outgoing) message(q *queue) (m client.Message, err error) {
	if err := cmp.Or(o.checkBody(q), o.requireIDs(q), o.checkIDs(q), o.checkDelay(q)); err != nil {
		return m, err
	}
	m = client.Message{Body: o.Body, DedupID: o.DedupID, Delay: seconds(q.delaySeconds())}
	if m.Header, err = o.header(); err != nil {
		return m, err
	}
	if !q.fifo() {
		m.Tenant = o.GroupID
		if o.DelaySeconds != nil {
			m.Delay = seconds(*o.DelaySeconds)
		}
		return m, nil
	}
	m.GroupKey = o.GroupID
	if m.DedupID == "" {
		m.DedupID = sha256Of(o.Body)
	}
	if q.dedupByGroup() {
		m.Header.Set(dedupHeader, m.DedupID)
		m.DedupID = sha256Of([]byte(o.GroupID + " " + m.DedupID)) // neither has a space
	}
	return m, nil
}

func sha256Of(b []byte) string {
	sum := sha256.Sum256(b)
	return hex.EncodeToString(sum[:])
}

func (o *outgoing) checkBody(q *queue) error {
	switch size := o.size(); {
	case len(o.Body) == 0:
		return missing("MessageBody")
	case size > q.maxBytes():
		return wire.InvalidParameterValue.Errorf("the message has %d bytes with its attributes, and the queue's %s is %d bytes",
			size, attrMaxBytes, q.maxBytes())
	case !wire.IsText(o.Body):
		return wire.InvalidMessageContents.Errorf("the body is not UTF-8, or has a control character or another one that XML " +
			"cannot carry: send binary data in base64")
	}
	return nil
}

// requireIDs returns an error if a FIFO queue needs an ID that the message lacks.
func (o *outgoing) requireIDs(q *queue) error {
	switch {
	case q.fifo() && o.GroupID == "":
		return missing("MessageGroupId")
	case q.fifo() && o.DedupID == "" && !q.dedupByContent():
		return wire.InvalidParameterValue.Errorf("a FIFO queue without %s needs a MessageDeduplicationId", attrByContent)
	}
	return nil
}

func checkIDForms(group, dedup string) error {
	for _, id := range [...]pair{{"MessageGroupId", group}, {"MessageDeduplicationId", dedup}} {
		if len(id.Value) > maxIDBytes || strings.ContainsFunc(id.Value, func(r rune) bool { return r <= ' ' || r > '~' }) {
			return wire.InvalidParameterValue.Errorf("%s has at most %d letters, digits and punctuation marks of ASCII", id.Name, maxIDBytes)
		}
	}
	return nil
}

func (o *outgoing) checkIDs(q *queue) error {
	if err := checkIDForms(o.GroupID, o.DedupID); err != nil {
		return err
	}
	if q.Settings.Dedup == 0 && !q.Rules.Unique && (q.fifo() || o.DedupID != "") {
		return wire.InvalidParameterValue.Errorf("MessageDeduplicationId and FIFO queues need a deduplication window or unique jobs, "+
			"and this queue has none: %s", addWindow(q.Name))
	}
	return nil
}

// checkDelay allows 0 in a FIFO queue, as SQS does. The delay of the queue applies then.
func (o *outgoing) checkDelay(q *queue) error {
	if q.fifo() && o.DelaySeconds != nil && *o.DelaySeconds != 0 {
		return wire.InvalidParameterValue.Errorf("a message of a FIFO queue cannot have DelaySeconds: set it on the queue")
	}
	return inRange("DelaySeconds", o.DelaySeconds, 0, sqsqueue.MaxDelaySeconds)
}

func (o *outgoing) header() (client.Header, error) {
	h := client.Header{}
	for _, a := range o.SystemAttributes {
		if a.Name != traceAttribute || a.Value.DataType != typeString || a.Value.fault() != "" {
			return nil, wire.InvalidParameterValue.Errorf("the system attribute %.80q: only %s can be sent, with a String", a.Name, traceAttribute)
		}
		h.Set(traceHeader, *a.Value.StringValue)
	}
	return h, addAttributes(h, o.Attributes)
}
