package load

import (
	"bytes"
	"context"
	"encoding/json"
	"encoding/xml"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/client"
)

// Ways to publish, take and ack.
const (
	ByClient = "take" // the Go client
	ByHTTP   = "http"
	BySQS    = "sqs" // in the JSON form, without a signature
	BySNS    = "sns" // publishes to a topic, and takes by SQS from each of its queues
)

const (
	// BatchSize is the number of messages in a request of RunBatches: the most that SQS allows.
	BatchSize = 10
	// Subscribers is the number of queues that get a copy of each message with BySNS.
	Subscribers = 3
	// batchWait is the wait of a take whose messages another connection has got.
	batchWait = time.Second
)

// batcher is one connection to one queue.
type batcher interface {
	publish(context.Context) error // BatchSize messages
	take(context.Context) (handles []string, err error)
	ack(ctx context.Context, handles []string) error
}

// RunBatches lets each connection publish a batch, take a batch and ack it, one request after the
// other, on new queues. It counts the acked messages. api is the URL of a node's --api.
func RunBatches(ctx context.Context, o Options, way, api string) (r Result, err error) {
	if err := o.Validate(); err != nil {
		return r, err
	}
	o = o.withDefaults()
	r = Result{Workload: way, Size: o.Size, Connections: o.Connections, Seconds: o.Duration.Seconds()}
	measure := func(connections []publisher) error {
		m := newMeter(o, time.Now())
		var work []func() error
		for _, p := range connections {
			work = append(work, func() error { return p.cycle(ctx, m) })
		}
		err := together(work...)
		r.Messages, r.Total = m.counted.Load(), m.total.Load()
		r.PerSecond = float64(r.Messages) / r.Seconds
		return err
	}
	if way == BySNS {
		err = withTopic(ctx, o, api, measure)
		return r, err
	}
	err = withQueue(ctx, o, func(_ *client.Conn, queue string) error {
		all, closeBatchers, err := openBatchers(ctx, o, way, api, queue)
		defer closeBatchers()
		if err != nil {
			return err
		}
		var connections []publisher
		for _, b := range all {
			connections = append(connections, publisher{b.publish, []batcher{b}})
		}
		return measure(connections)
	})
	return r, err
}

// publisher is one connection, with the queues that its batches reach.
type publisher struct {
	publish func(context.Context) error
	queues  []batcher
}

func (p publisher) cycle(ctx context.Context, m *meter) error {
	for m.next() {
		if err := p.publish(ctx); err != nil {
			return err
		}
		for _, b := range p.queues {
			handles, err := b.take(ctx)
			if err == nil && len(handles) > 0 {
				err = b.ack(ctx, handles)
			}
			if err != nil {
				return err
			}
			now := time.Now()
			for range handles {
				m.done(now)
			}
		}
	}
	return nil
}

func openBatchers(ctx context.Context, o Options, way, api, queue string) (all []batcher, closeBatchers func(), err error) {
	body := strings.Repeat("x", o.Size)
	if way == ByClient {
		conns, err := dial(ctx, o, o.Connections)
		for _, c := range conns {
			all = append(all, clientBatcher{c, queue, []byte(body)})
		}
		return all, func() { closeAll(conns) }, err
	}
	web := newWeb(o.Connections, o.Timeout+batchWait)
	for range o.Connections {
		if way == BySQS {
			all = append(all, newSQSBatcher(web, api, queue, body))
		} else {
			all = append(all, newHTTPBatcher(web, api, queue, body))
		}
	}
	return all, web.CloseIdleConnections, nil
}

type clientBatcher struct {
	conn  *client.Conn
	queue string
	body  []byte
}

func (b clientBatcher) publish(ctx context.Context) error {
	batch := make([]client.Message, BatchSize)
	for i := range batch {
		batch[i].Body = b.body
	}
	results, err := b.conn.PublishBatch(ctx, b.queue, batch)
	for _, r := range results {
		err = errors.Join(err, r.Err)
	}
	return err
}

func (b clientBatcher) take(ctx context.Context) (handles []string, err error) {
	taken, err := b.conn.Take(ctx, b.queue, client.TakeOptions{Max: BatchSize, Wait: batchWait})
	for i := range taken {
		handles = append(handles, string(taken[i].Handle))
	}
	return handles, err
}

func (b clientBatcher) ack(ctx context.Context, handles []string) error {
	acks := make([]client.Settlement, len(handles))
	for i, h := range handles {
		acks[i] = client.Handle(h).Ack()
	}
	errs, err := b.conn.Settle(ctx, acks...)
	return errors.Join(append(errs, err)...)
}

// web sends requests to the port of the doors.
type web struct{ *http.Client }

func newWeb(connections int, timeout time.Duration) web {
	return web{&http.Client{Timeout: timeout, Transport: &http.Transport{MaxIdleConnsPerHost: connections, DisableCompression: true}}}
}

// post sends a request and decodes its answer, which is XML or JSON.
func (w web) post(ctx context.Context, url string, header http.Header, body []byte, answer any) error {
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, url, bytes.NewReader(body))
	if err != nil {
		return err
	}
	if header != nil {
		request.Header = header
	}
	response, err := w.Do(request)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil {
		return err
	}
	if response.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s: %s", url, response.Status, bytes.TrimSpace(text))
	}
	if bytes.HasPrefix(text, []byte("<")) {
		return xml.Unmarshal(text, answer)
	}
	return json.Unmarshal(text, answer)
}

// jsonList returns a list of n items in JSON. Bodies, names and handles of this package need no escapes.
func jsonList(n int, item func(i int) string) string {
	items := make([]string, n)
	for i := range items {
		items[i] = item(i)
	}
	return "[" + strings.Join(items, ",") + "]"
}

type httpBatcher struct {
	web
	api, queue string
	batch      []byte
}

func newHTTPBatcher(w web, api, queue, body string) httpBatcher {
	batch := `{"messages":` + jsonList(BatchSize, func(int) string { return `{"body":"` + body + `"}` }) + `}`
	return httpBatcher{w, api + "/v1/", queue, []byte(batch)}
}

func (b httpBatcher) publish(ctx context.Context) error {
	return b.postItems(ctx, "queues/"+b.queue+"/batch", b.batch)
}

func (b httpBatcher) take(ctx context.Context) ([]string, error) { return b.takeWithin(ctx, batchWait) }

func (b httpBatcher) takeWithin(ctx context.Context, wait time.Duration) (handles []string, err error) {
	var answer struct {
		Messages []struct{ Handle, Body string }
	}
	err = b.post(ctx, fmt.Sprintf("%squeues/%s/take?max=%d&wait_ms=%d", b.api, b.queue, BatchSize, wait.Milliseconds()), nil, nil, &answer)
	for _, m := range answer.Messages {
		handles = append(handles, m.Handle)
	}
	return handles, err
}

func (b httpBatcher) ack(ctx context.Context, handles []string) error {
	items := jsonList(len(handles), func(i int) string { return `{"handle":"` + handles[i] + `","action":"ack"}` })
	return b.postItems(ctx, "settle", []byte(`{"items":`+items+`}`))
}

// postItems also returns the error of an item.
func (b httpBatcher) postItems(ctx context.Context, path string, body []byte) error {
	var answer struct {
		Results []struct{ Error json.RawMessage }
	}
	err := b.post(ctx, b.api+path, nil, body, &answer)
	for _, r := range answer.Results {
		if r.Error != nil {
			return fmt.Errorf("%s: %s", path, r.Error)
		}
	}
	return err
}

type sqsBatcher struct {
	web
	api   string
	begin string // of each request, with the URL of the queue
	batch []byte
}

func newSQSBatcher(w web, api, queue, body string) sqsBatcher {
	b := sqsBatcher{web: w, api: api + "/", begin: `{"QueueUrl":"` + api + "/123456789012/" + queue + `",`}
	b.batch = b.entries(BatchSize, func(int) string { return `"MessageBody":"` + body + `"` })
	return b
}

func (b sqsBatcher) entries(n int, field func(i int) string) []byte {
	return []byte(b.begin + `"Entries":` + jsonList(n, func(i int) string { return `{"Id":"` + strconv.Itoa(i) + `",` + field(i) + `}` }) + `}`)
}

func (b sqsBatcher) publish(ctx context.Context) error {
	_, err := b.call(ctx, "SendMessageBatch", b.batch)
	return err
}

func (b sqsBatcher) take(ctx context.Context) ([]string, error) {
	return b.call(ctx, "ReceiveMessage", fmt.Appendf(nil, `%s"MaxNumberOfMessages":%d,"WaitTimeSeconds":%d}`, b.begin, BatchSize, batchWait/time.Second))
}

func (b sqsBatcher) ack(ctx context.Context, handles []string) error {
	_, err := b.call(ctx, "DeleteMessageBatch", b.entries(len(handles), func(i int) string { return `"ReceiptHandle":"` + handles[i] + `"` }))
	return err
}

// call returns the handles of the messages in an answer, or the error of an entry.
func (b sqsBatcher) call(ctx context.Context, action string, body []byte) (handles []string, err error) {
	var answer struct {
		Messages []struct{ ReceiptHandle, Body string }
		Failed   []json.RawMessage
	}
	err = b.post(ctx, b.api, http.Header{"Content-Type": {"application/x-amz-json-1.0"}, "X-Amz-Target": {"AmazonSQS." + action}}, body, &answer)
	if len(answer.Failed) > 0 {
		return nil, fmt.Errorf("%s: %s", action, answer.Failed[0])
	}
	for _, m := range answer.Messages {
		handles = append(handles, m.ReceiptHandle)
	}
	return handles, err
}

// withTopic runs f with publishers to a new SNS topic, whose queues have raw subscriptions. It deletes them afterwards.
func withTopic(ctx context.Context, o Options, api string, f func([]publisher) error) (err error) {
	conns, err := dial(ctx, o, 1)
	defer closeAll(conns)
	if err != nil {
		return err
	}
	w, name := newWeb(o.Connections, o.Timeout+batchWait), randomName()
	defer w.CloseIdleConnections()
	if err := w.sns(ctx, api, "CreateTopic&Name="+name); err != nil {
		return err
	}
	topic := "&TopicArn=arn:aws:sns:us-east-1:123456789012:" + name
	defer func() { err = errors.Join(err, w.sns(context.WithoutCancel(ctx), api, "DeleteTopic"+topic)) }()

	batch, body := "PublishBatch"+topic, strings.Repeat("x", o.Size)
	for i := range BatchSize {
		batch += fmt.Sprintf("&%[1]s.%[2]d.Id=%[2]d&%[1]s.%[2]d.Message=%[3]s", "PublishBatchRequestEntries.member", i+1, body)
	}
	p := publisher{publish: func(ctx context.Context) error { return w.sns(ctx, api, batch) }}
	for range Subscribers {
		var queue string
		if queue, err = newQueue(ctx, conns[0]); err != nil {
			return err
		}
		defer func() { err = errors.Join(err, deleteQueue(ctx, conns[0], queue, o.Timeout)) }()
		if err = w.sns(ctx, api, "Subscribe"+topic+"&Protocol=sqs&Endpoint=arn:aws:sqs:us-east-1:123456789012:"+queue+
			"&Attributes.entry.1.key=RawMessageDelivery&Attributes.entry.1.value=true"); err != nil {
			return err
		}
		p.queues = append(p.queues, newSQSBatcher(w, api, queue, body))
	}
	return f(slices.Repeat([]publisher{p}, o.Connections))
}

// sns calls an action, which its parameters follow. It also returns the error of an entry.
func (w web) sns(ctx context.Context, api, action string) error {
	var answer struct {
		Failed []string `xml:"PublishBatchResult>Failed>member>Message"`
	}
	header := http.Header{"Content-Type": {"application/x-www-form-urlencoded"}}
	err := w.post(ctx, api+"/", header, []byte("Version=2010-03-31&Action="+action), &answer)
	if len(answer.Failed) > 0 {
		return fmt.Errorf("PublishBatch: %s", answer.Failed[0])
	}
	return err
}
