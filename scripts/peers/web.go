package main

import (
	"bytes"
	"context"
	"encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

// The brokers of this file drive FerryMQ's HTTP API, SQS and SNS. Each publish is a request. A worker takes up to ten
// messages with a long poll, and acks them with one request.

const takeMax = 10

// web sends requests to the nodes.
type web struct {
	c      *Cluster
	client *http.Client
}

func newWeb(c *Cluster) web {
	dial := func(ctx context.Context, _, addr string) (net.Conn, error) { return inZone{}.DialContext(ctx, addr) }
	return web{c, &http.Client{Timeout: answerTimeout, Transport: &http.Transport{DialContext: dial, MaxIdleConnsPerHost: 1024}}}
}

func (web) Version() string { return "main" }

var errNotFound = errors.New("not found")

// send sends a request such as "PUT /v1/queues/a", and decodes the JSON of the answer unless into is nil.
func (w web) send(ctx context.Context, node int, request string, header http.Header, body []byte, into any) error {
	method, path, _ := strings.Cut(request, " ")
	r, err := http.NewRequestWithContext(ctx, method, "http://"+w.c.Nodes[node].Addr+path, bytes.NewReader(body))
	if err != nil {
		return err
	}
	r.Header = header
	response, err := w.client.Do(r)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	answer, err := io.ReadAll(response.Body)
	switch {
	case err == nil && response.StatusCode == http.StatusNotFound:
		return fmt.Errorf("%s: %w", request, errNotFound)
	case err == nil && response.StatusCode >= 300:
		return fmt.Errorf("%s: %s: %s", request, response.Status, answer)
	case err != nil || into == nil:
		return err
	}
	return json.Unmarshal(answer, into)
}

func (w web) sendJSON(ctx context.Context, node int, request string, header http.Header, in, out any) error {
	body, err := json.Marshal(in)
	if err != nil {
		return err
	}
	return w.send(ctx, node, request, header, body, out)
}

// reset deletes a queue, lets create make it again, and returns its leader.
func (w web) reset(queue string, create func(context.Context) error) (leader int, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	err = retry(ctx, func(ctx context.Context) error {
		if err := w.send(ctx, 0, "DELETE /v1/queues/"+queue+"?force=true", http.Header{}, nil, nil); err != nil && !errors.Is(err, errNotFound) {
			return err
		}
		return create(ctx)
	})
	if err != nil {
		return 0, err
	}
	return w.c.leader(queue)
}

// A requester is a Producer whose publishes run beside each other.
type requester func(body []byte) error

func (r requester) Publish(body []byte) (Confirm, error) {
	done := make(chan error, 1)
	go func() { done <- r(body) }()
	return confirmBy(done), nil
}

func (requester) Close() {}

// poll calls round until stop is called, or it fails.
func poll(round func(context.Context) error) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() {
		for round(ctx) == nil {
		}
	})
	return func() {
		cancel()
		wg.Wait()
	}
}

type object = map[string]any

type httpBroker struct{ web }

func (b *httpBroker) rows() []string {
	return rowsOf([]string{"work"}, smallSize, largeSize, largestSize)
}

func (b *httpBroker) using(use string) Broker {
	if use != "work" && use != "drain" {
		return nil
	}
	return b
}

func (b *httpBroker) Reset(queue string) (int, error) {
	return b.reset(queue, func(ctx context.Context) error {
		return b.send(ctx, 0, "PUT /v1/queues/"+queue, http.Header{}, nil, nil)
	})
}

func (b *httpBroker) Producer(queue string, node int) (Producer, error) {
	return requester(func(body []byte) error {
		return b.send(context.Background(), node, "POST /v1/queues/"+queue+"/messages", http.Header{}, body, nil)
	}), nil
}

func (b *httpBroker) Consumer(queue string, node, prefetch int, handle func([]byte)) (func(), error) {
	take := fmt.Sprintf("POST /v1/queues/%s/take?wait_ms=1000&max=%d", queue, min(prefetch, takeMax))
	return poll(func(ctx context.Context) error {
		var taken struct {
			Messages []struct {
				Handle string `json:"handle"`
				Body   string `json:"body"`
			} `json:"messages"`
		}
		if err := b.send(ctx, node, take, http.Header{}, nil, &taken); err != nil || len(taken.Messages) == 0 {
			return err
		}
		var acks []object
		for _, m := range taken.Messages {
			handle([]byte(m.Body))
			acks = append(acks, object{"handle": m.Handle, "action": "ack"})
		}
		return b.sendJSON(ctx, node, "POST /v1/settle", http.Header{}, object{"items": acks}, nil)
	}), nil
}

// sqsBroker has the uses work, fifo, sns-raw and sns-envelope. With the last two, producers publish to a topic.
type sqsBroker struct {
	web
	use  string
	sent atomic.Int64
}

var sqsFeatures = []string{"fifo", "sns-raw", "sns-envelope"}

const arnPrefix = ":us-east-1:123456789012:"

func (b *sqsBroker) rows() []string {
	return slices.Concat(rowsOf([]string{"work"}, smallSize, largeSize, largestSize), rowsOf(sqsFeatures, smallSize, largeSize))
}

func (b *sqsBroker) using(use string) Broker {
	if use != "work" && use != "drain" && !slices.Contains(sqsFeatures, use) {
		return nil
	}
	return &sqsBroker{web: b.web, use: use}
}

func (b *sqsBroker) usesSNS() bool { return strings.HasPrefix(b.use, "sns") }

func (b *sqsBroker) nameOf(queue string) string {
	if b.use == "fifo" {
		return queue + ".fifo"
	}
	return queue
}

func (b *sqsBroker) urlOf(queue string) string {
	return "http://localhost/123456789012/" + b.nameOf(queue)
}

func (b *sqsBroker) sqs(ctx context.Context, node int, action string, in object, out any) error {
	header := http.Header{"X-Amz-Target": {"AmazonSQS." + action}, "Content-Type": {"application/x-amz-json-1.0"}}
	return b.sendJSON(ctx, node, "POST /", header, in, out)
}

// sns sends an action for the topic, with pairs of names and values.
func (b *sqsBroker) sns(ctx context.Context, node int, action string, pairs ...string) error {
	form := url.Values{"Action": {action}, "Version": {"2010-03-31"}}
	if action != "CreateTopic" {
		form.Set("TopicArn", "arn:aws:sns"+arnPrefix+topic)
	}
	for pair := range slices.Chunk(pairs, 2) {
		form.Set(pair[0], pair[1])
	}
	return b.send(ctx, node, "POST /", http.Header{"Content-Type": {"application/x-www-form-urlencoded"}}, []byte(form.Encode()), nil)
}

func (b *sqsBroker) Reset(queue string) (int, error) {
	return b.reset(b.nameOf(queue), func(ctx context.Context) error {
		attributes := object{}
		if b.use == "fifo" {
			attributes["FifoQueue"] = "true"
		}
		if err := b.sqs(ctx, 0, "CreateQueue", object{"QueueName": b.nameOf(queue), "Attributes": attributes}, nil); err != nil || !b.usesSNS() {
			return err
		}
		return errors.Join(b.sns(ctx, 0, "DeleteTopic"), b.sns(ctx, 0, "CreateTopic", "Name", topic),
			b.sns(ctx, 0, "Subscribe", "Protocol", "sqs", "Endpoint", "arn:aws:sqs"+arnPrefix+queue,
				"Attributes.entry.1.key", "RawMessageDelivery", "Attributes.entry.1.value", fmt.Sprint(b.use == "sns-raw")))
	})
}

func (b *sqsBroker) Producer(queue string, node int) (Producer, error) {
	return requester(func(body []byte) error {
		if b.usesSNS() {
			return b.sns(context.Background(), node, "Publish", "Message", string(body))
		}
		m := object{"QueueUrl": b.urlOf(queue), "MessageBody": string(body)}
		if n := b.sent.Add(1); b.use == "fifo" {
			m["MessageGroupId"], m["MessageDeduplicationId"] = fmt.Sprint("shop-", n%1000), fmt.Sprint("order-", n)
		}
		return b.sqs(context.Background(), node, "SendMessage", m, nil)
	}), nil
}

func (b *sqsBroker) Consumer(queue string, node, prefetch int, handle func([]byte)) (func(), error) {
	receive := object{"QueueUrl": b.urlOf(queue), "WaitTimeSeconds": 1, "MaxNumberOfMessages": min(prefetch, takeMax)}
	return poll(func(ctx context.Context) error {
		var received struct {
			Messages []struct{ ReceiptHandle, Body string }
		}
		if err := b.sqs(ctx, node, "ReceiveMessage", receive, &received); err != nil || len(received.Messages) == 0 {
			return err
		}
		var entries []object
		for i, m := range received.Messages {
			handle([]byte(m.Body))
			entries = append(entries, object{"Id": fmt.Sprint(i), "ReceiptHandle": m.ReceiptHandle})
		}
		return b.sqs(ctx, node, "DeleteMessageBatch", object{"QueueUrl": b.urlOf(queue), "Entries": entries}, nil)
	}), nil
}
