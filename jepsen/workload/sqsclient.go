package workload

import (
	"bytes"
	"context"
	"crypto/md5"
	"encoding/json"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/jepsen/check"
	"github.com/ferrymq/ferrymq/jepsen/history"
	"github.com/ferrymq/ferrymq/protocols/door"
	"github.com/ferrymq/ferrymq/protocols/door/sigv4"
)

const (
	sqsPlaces    = 5 // the nodes of the largest cluster
	sqsBatch     = 10
	sqsPatience  = 4 * time.Second // for a request, with its long poll
	sqsAnswerMax = 1 << 20
	// sqsLongPatience outlasts the node's own, so the node must say whether the outcome is unknown.
	sqsLongPatience = door.RequestTimeout + sqsPatience
	// sqsEndpoint only fills the header Host: Env.DialSQS decides where a request goes.
	sqsEndpoint = "http://localhost/"
	sqsAccount  = "123456789012"
)

// sqsNodes sends requests in the JSON protocol of SQS and the Query protocol of SNS. Unlike an SDK it never
// repeats one, so the history has every attempt. It is safe for concurrent use.
type sqsNodes struct {
	transports [sqsPlaces]*http.Transport
	keys       client.AWSKeys // zero: requests are not signed
}

func newSQSNodes(e *Env) *sqsNodes {
	n := &sqsNodes{keys: e.AWSKeys}
	for i := range n.transports {
		n.transports[i] = &http.Transport{MaxIdleConnsPerHost: 32, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			conn, err := e.DialSQS(ctx, i)
			if err != nil {
				return nil, &sqsError{Code: check.CodeNotSent, Message: err.Error()}
			}
			return conn, nil
		}}
	}
	return n
}

func (n *sqsNodes) close() {
	for _, t := range n.transports {
		t.CloseIdleConnections()
	}
}

// sqsError is the error of a request, or of an entry of a batch.
type sqsError struct{ Code, Message string }

func (e *sqsError) Error() string { return e.Code + ": " + e.Message }

// sqsInput has the parameters of a request, or of an entry of a batch.
type sqsInput map[string]any

// call sends a request to a node, and decodes its answer into out. in is an sqsInput for SQS, and url.Values for SNS.
func (n *sqsNodes) call(ctx context.Context, place int, action string, in, out any) error {
	request, err := n.request(ctx, action, in)
	if err != nil {
		return err
	}
	response, err := n.transports[place].RoundTrip(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	body, err := io.ReadAll(io.LimitReader(response.Body, sqsAnswerMax))
	if err != nil {
		return err
	}
	decode := json.Unmarshal
	if _, sns := in.(url.Values); sns {
		decode = decodeSNS
	}
	if response.StatusCode == http.StatusOK && decode(body, out) == nil {
		return nil
	}
	var refusal struct {
		Type    string `json:"__type" xml:"Code"`
		Message string
	}
	if decode(body, &refusal) != nil || refusal.Type == "" {
		return &sqsError{Code: "malformed", Message: fmt.Sprintf("%s: %.200q", response.Status, body)}
	}
	return &sqsError{Code: refusal.Type[strings.IndexByte(refusal.Type, '#')+1:], Message: refusal.Message}
}

// decodeSNS decodes the first element in the root of an answer, which is its result or its error.
func decodeSNS(body []byte, out any) error {
	var root struct {
		Inner []byte `xml:",innerxml"`
	}
	if err := xml.Unmarshal(body, &root); err != nil {
		return err
	}
	return xml.Unmarshal(root.Inner, out)
}

func (n *sqsNodes) request(ctx context.Context, action string, in any) (r *http.Request, err error) {
	var body []byte
	service, signed := "sqs", "host;x-amz-date;x-amz-target"
	headers := http.Header{"Content-Type": {"application/x-amz-json-1.0"}, "X-Amz-Target": {"AmazonSQS." + action}}
	if form, sns := in.(url.Values); sns {
		service, signed = "sns", "host;x-amz-date"
		headers = http.Header{"Content-Type": {"application/x-www-form-urlencoded"}}
		body = fmt.Appendf(nil, "Action=%s&Version=%s&%s", action, snsAPIVersion, form.Encode())
	} else if body, err = json.Marshal(in); err != nil {
		return nil, err
	}
	if r, err = http.NewRequestWithContext(ctx, http.MethodPost, sqsEndpoint, bytes.NewReader(body)); err != nil {
		return nil, err
	}
	r.Header = headers
	if n.keys.AccessKeyID == "" {
		return r, nil
	}
	now := time.Now().UTC()
	header := fmt.Sprintf("AWS4-HMAC-SHA256 Credential=%s/%s/us-east-1/%s/aws4_request, SignedHeaders=%s, Signature=",
		n.keys.AccessKeyID, now.Format("20060102"), service, signed)
	r.Header.Set("X-Amz-Date", now.Format("20060102T150405Z"))
	r.Header.Set("Authorization", header+"0")
	signature, err := sigv4.Parse(r)
	if err != nil {
		return nil, err
	}
	r.Header.Set("Authorization", header+signature.Sum(n.keys.SecretAccessKey.Reveal(), body))
	return r, nil
}

// sqsClient uses one queue or topic, and records its operations as check.SQS describes them. One goroutine uses it.
type sqsClient struct {
	w        *SQS
	base     history.Op
	source   check.SQSQueue // of a receiver: its queue, or the one whose dead letters it receives
	rand     *rand.Rand
	patience time.Duration
	place    int
	roams    bool // each request goes to a random node; otherwise the client moves only after an error
}

func (c *sqsClient) hasTopic() bool { return slices.Contains(snsTopics, c.base.Queue) }

// call sends a request for the client's queue or topic.
func (c *sqsClient) call(ctx context.Context, action string, in sqsInput, out any) error {
	ctx, cancel := context.WithTimeout(ctx, c.patience)
	defer cancel()
	if c.roams {
		c.place = c.rand.IntN(sqsPlaces)
	}
	var parameters any = in
	if c.hasTopic() {
		parameters = snsForm(c.base.Queue, in)
	} else {
		in["QueueUrl"] = queueURL(c.base.Queue)
	}
	err := c.w.nodes.call(ctx, c.place, action, parameters, out)
	if err != nil {
		c.place = (c.place + 1) % sqsPlaces
	}
	return err
}

// complete records the outcome of an operation, and returns it.
func (c *sqsClient) complete(place int, result sqsResult, err error) history.Outcome {
	outcome, code := history.Unknown, ""
	if refusal, ok := errors.AsType[*sqsError](err); ok {
		code = refusal.Code
	}
	switch {
	case err == nil:
		outcome = history.OK
	case code != "" && !check.MeansUnknown(code):
		outcome = history.Fail
	}
	c.w.Recorder.Complete(place, outcome, func(o *history.Op) {
		o.Code, o.MessageID = code, result.MessageID
		if err != nil {
			o.Error = err.Error()
		} else if result.SequenceNumber != 0 {
			o.Value = result.SequenceNumber
		}
	})
	return outcome
}

// sqsEntry is an operation on one message.
type sqsEntry struct {
	op history.Op
	in sqsInput
}

// sqsResult is the answer to an sqsEntry.
type sqsResult struct {
	ID             int    `json:",string" xml:"Id"`
	MessageID      string `xml:"MessageId"`
	SequenceNumber uint64 `json:",string"`
	Code, Message  string
}

// do sends the entries in one request, which is a batch if there are several. It reports whether all succeeded.
func (c *sqsClient) do(action string, entries []sqsEntry) bool {
	if len(entries) == 0 {
		return true
	}
	var places []int
	for _, e := range entries {
		places = append(places, c.w.Recorder.Invoke(e.op))
	}
	results, err := c.results(action, entries)
	ok := true
	for i, place := range places {
		result, found := results[i]
		failure := err
		switch {
		case err != nil:
		case !found:
			failure = &sqsError{Code: "malformed", Message: "the answer lacks an entry"}
		case result.Code != "":
			failure = &sqsError{Code: result.Code, Message: result.Message}
		}
		c.complete(place, result, failure)
		ok = ok && failure == nil
	}
	return ok
}

// results sends the request of do, and returns the results by the index of their entry.
func (c *sqsClient) results(action string, entries []sqsEntry) (map[int]sqsResult, error) {
	if len(entries) == 1 {
		var result sqsResult
		err := c.call(context.Background(), action, entries[0].in, &result)
		return map[int]sqsResult{0: result}, err
	}
	var list []sqsInput
	for i, e := range entries {
		e.in["Id"] = strconv.Itoa(i)
		list = append(list, e.in)
	}
	var out struct {
		Successful []sqsResult `xml:"Successful>member"`
		Failed     []sqsResult `xml:"Failed>member"`
	}
	err := c.call(context.Background(), action+"Batch", sqsInput{"Entries": list}, &out)
	results := map[int]sqsResult{}
	for _, r := range append(out.Successful, out.Failed...) {
		results[r.ID] = r
	}
	return results, err
}

// send sends messages, and reports whether all were confirmed. kind is history.Publish or check.Republish.
func (c *sqsClient) send(kind history.Kind, keys []history.Key) bool {
	var entries []sqsEntry
	action := "SendMessage"
	for _, key := range keys {
		e := sqsEntry{c.base, sqsInput{"MessageBody": sqsBody(key)}}
		e.op.Kind, e.op.Key = kind, key
		if c.hasTopic() {
			action, e.in = "Publish", snsEntry(kind, key)
		}
		if isFIFO(c.base.Queue) {
			e.in["MessageGroupId"], e.in["MessageDeduplicationId"] = fmt.Sprint(key.Producer), key.String()
		}
		entries = append(entries, e)
	}
	return c.do(action, entries)
}

func sqsBody(key history.Key) string {
	return string(key.Body(bodySize(rand.New(rand.NewPCG(uint64(key.Producer), key.Seq)))))
}

// sqsMessage is a received message.
type sqsMessage struct {
	MessageID, ReceiptHandle, Body, MD5OfBody string
	Attributes                                struct {
		ApproximateReceiveCount int `json:",string"`
	}

	delivery history.Op
}

// receive returns up to most messages, and reports whether the request succeeded.
func (c *sqsClient) receive(ctx context.Context, attempt string, most int, wait, visibility time.Duration) ([]sqsMessage, bool) {
	o := c.base
	o.Kind, o.Consumer, o.Value = check.Take, c.w.Recorder.Consumer(), uint64(wait.Milliseconds())
	in := sqsInput{"MaxNumberOfMessages": most, "WaitTimeSeconds": wait.Seconds(), "MessageSystemAttributeNames": []string{"ApproximateReceiveCount"}}
	in["ReceiveRequestAttemptId"] = attempt
	if visibility != sqsVisibility {
		in["VisibilityTimeout"] = visibility.Seconds()
	}
	var out struct{ Messages []sqsMessage }
	place := c.w.Recorder.Invoke(o)
	err := c.call(ctx, "ReceiveMessage", in, &out)
	c.complete(place, sqsResult{}, err)
	if err != nil {
		return nil, false
	}
	if len(out.Messages) > most {
		c.w.fail(fmt.Errorf("a receive of %d messages from %s got %d", most, o.Queue, len(out.Messages)))
	}
	o.Kind, o.Value = history.Deliver, uint64(visibility.Milliseconds())
	for i, m := range out.Messages {
		text := m.Body
		if c.source.Envelope {
			text, o.Envelope = unwrap(c.source.Topic, m.Body)
		}
		o.Key, err = history.ParseKey([]byte(text))
		if err != nil || text != sqsBody(o.Key) || m.MD5OfBody != fmt.Sprintf("%x", md5.Sum([]byte(m.Body))) {
			c.w.fail(fmt.Errorf("message %q of %s: %w", m.MessageID, o.Queue, errWrong))
		}
		o.MessageID, o.Attempt = m.MessageID, m.Attributes.ApproximateReceiveCount
		o.Redelivered = o.Attempt > 1
		out.Messages[i].delivery = o
		c.w.Recorder.Event(o)
	}
	return out.Messages, true
}

// deletion returns the entry for DeleteMessage.
func (m sqsMessage) deletion() sqsEntry {
	e := sqsEntry{m.delivery, sqsInput{"ReceiptHandle": m.ReceiptHandle}}
	e.op.Kind, e.op.Value = history.Ack, 0
	return e
}

// change returns the entry for ChangeMessageVisibility.
func (m sqsMessage) change(visibility time.Duration) sqsEntry {
	e := sqsEntry{m.delivery, sqsInput{"ReceiptHandle": m.ReceiptHandle, "VisibilityTimeout": visibility.Seconds()}}
	e.op.Kind, e.op.Value = history.Extend, uint64(visibility.Milliseconds())
	return e
}
