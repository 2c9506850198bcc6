//go:build e2e && long && linux

package overload

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
)

// This file draws and runs the random overloads in which each message is copied to many queues.

const (
	viaTopic    = "topic"
	viaExchange = "exchange"
	viaSNS      = "sns"

	subscriberPrefix = "sub"
	copiesMax        = 1_500_000 // more would take too long to drain
	snsBatch         = 10
)

// fanOut describes a service that publishes as fast as it can to many subscribers.
type fanOut struct {
	Via         string
	Subscribers int
	Publishers  int
	Groups      bool   `json:",omitzero"` // each message has its own; with SNS also a deduplication ID
	TTL         bool   `json:",omitzero"` // of an hour; SQS queues always have one
	Readers     string `json:",omitzero"` // a key of workerProtocols; "": the subscribers are away until the repair
}

// drawFanOut returns a harmless load of jobs beside a fan-out. Six seeds in a row have each way with and without groups.
func drawFanOut(seed uint64) load {
	r := rand.New(rand.NewPCG(seed, 1))
	l := load{Queues: 1, Jobs: 20_000, FailureLimit: 10, Protocol: "native", Batch: 100, Workers: ack, Rate: 1000, Delay: 10}
	l.drawNodes(seed, r)
	f := fanOut{Via: []string{viaTopic, viaExchange, viaSNS}[seed%3], Groups: seed/3%2 == 0}
	f.Subscribers, f.Publishers = pick(r, 20, 100, 100, 500, 500), pick(r, 1, 8, 8)
	f.TTL, f.Readers = f.Via == viaSNS || r.IntN(3) == 0, pick(r, "", "", "", "native", "amqp")
	l.FanOut, l.Forgotten = f, pick(r, 0, 0, 20, 35)
	// If the copies are too small to be held, the forgotten queue takes more of the node.
	l.Forgotten = max(l.Forgotten, min(nearlyFull, overfull-l.copies()*f.copyBytes()/l.percent(1)))
	return l
}

func (f fanOut) copyBytes() int {
	each := readyBytes
	if f.TTL {
		each = delayedBytes
	}
	if f.Groups {
		each += groupBytes
	}
	return each
}

// copies returns how many copies the publishers try to store.
func (l load) copies() int {
	if l.FanOut.Subscribers == 0 {
		return 0
	}
	return min(l.percent(300)/l.FanOut.copyBytes(), copiesMax/l.Nodes)
}

func (f fanOut) String() string {
	text := fmt.Sprintf("%d publishers via %s to %d subscribers", f.Publishers, f.Via, f.Subscribers)
	return fmt.Sprintf("%s (groups %t, TTL %t, readers %s)", text, f.Groups, f.TTL, cmp.Or(f.Readers, "away"))
}

// broadcast has the clients of a fanOut.
type broadcast struct {
	*service
	fanOut
	subscribers []string
	source      string // the topic or exchange
	topicARN    string
	publishing  atomic.Int64 // publishers that have not ended
}

func (v *service) newBroadcast() *broadcast {
	b := &broadcast{service: v, fanOut: v.load.FanOut}
	var suffix string
	var settings client.QueueSettings
	if b.TTL {
		settings.TTL = time.Hour
	}
	if b.Via == viaSNS && b.Groups {
		suffix = ".fifo"
	}
	for i := range b.Subscribers {
		b.subscribers = append(b.subscribers, fmt.Sprint(subscriberPrefix, i, suffix))
	}
	switch b.Via {
	case viaTopic:
		b.source = exchange
		require.NoError(v.t, v.admin.CreateTopic(v.ctx, exchange, client.TopicSettings{}))
		v.each(b.Subscribers, func(i int) error {
			return v.admin.Subscribe(v.ctx, client.Subscription{Topic: exchange, Queue: b.subscribers[i], Settings: settings, Required: true})
		})
	case viaExchange:
		b.source = "amq.fanout"
		v.each(b.Subscribers, func(i int) error {
			return errors.Join(v.admin.CreateQueue(v.ctx, b.subscribers[i], settings),
				v.admin.Bind(v.ctx, client.Binding{Source: b.source, Destination: b.subscribers[i]}))
		})
	case viaSNS:
		b.source = exchange + suffix
		b.subscribeToSNS(b.source)
	}
	return b
}

func (b *broadcast) subscribeToSNS(topic string) {
	l := sqsLink{newWebLink(b.at, dial)}
	defer l.close()
	withAttribute := func(form url.Values, name string, value any) url.Values {
		form.Set("Attributes.entry.1.key", name)
		form.Set("Attributes.entry.1.value", fmt.Sprint(value))
		return form
	}
	answer, err := l.askSNS(b.ctx, "CreateTopic", withAttribute(url.Values{"Name": {topic}}, "FifoTopic", b.Groups))
	require.NoError(b.t, err)
	_, rest, _ := strings.Cut(string(answer), "<TopicArn>")
	b.topicARN, _, _ = strings.Cut(rest, "<")
	for _, queue := range b.subscribers {
		request := fields{"QueueName": queue}
		if b.Groups {
			request["Attributes"] = fields{"FifoQueue": "true"}
		}
		_, err = l.ask(b.ctx, "CreateQueue", encode(request))
		require.NoError(b.t, err)
		arn := strings.Replace(strings.TrimSuffix(b.topicARN, topic), ":sns:", ":sqs:", 1) + queue
		form := url.Values{"TopicArn": {b.topicARN}, "Protocol": {"sqs"}, "Endpoint": {arn}}
		_, err = l.askSNS(b.ctx, "Subscribe", withAttribute(form, "RawMessageDelivery", true))
		require.NoError(b.t, err)
	}
}

// askSNS sends a request once. It also returns the answer with errRefused, if the node asks to send it again.
func (l webLink) askSNS(ctx context.Context, action string, form url.Values) ([]byte, error) {
	form.Set("Action", action)
	form.Set("Version", "2010-03-31")
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, l.url, strings.NewReader(form.Encode()))
	if err != nil {
		return nil, err
	}
	request.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	response, err := l.transport.RoundTrip(request)
	if err != nil {
		return nil, err
	}
	answer, err := io.ReadAll(response.Body)
	switch err = errors.Join(err, response.Body.Close()); {
	case err != nil || response.StatusCode == http.StatusOK:
		return answer, err
	case response.Header.Get("Retry-After") != "":
		return answer, errRefused
	}
	return nil, fmt.Errorf("%s: %s: %s", action, response.Status, answer)
}

// start starts the publishers and the subscribers. A publisher ends with ctx, once it knows the outcome of its batch.
func (b *broadcast) start(ctx context.Context) {
	if b.Subscribers == 0 {
		return
	}
	b.startReaders(ctx)
	var left atomic.Int64
	left.Store(int64(b.load.copies() / b.Subscribers))
	var together sync.WaitGroup
	together.Add(b.Publishers)
	b.publishing.Store(int64(b.Publishers))
	for range b.Publishers {
		publish, size := b.newPublisher()
		b.background(func() error {
			defer b.publishing.Add(-1)
			together.Done()
			together.Wait()
			for ctx.Err() == nil && left.Add(-int64(size)) > -int64(size) {
				confirmed, err := publish(int(b.copies.numbers.Add(int64(size))), size)
				b.copies.confirmed.Add(int64(confirmed * b.Subscribers))
				if err != nil {
					return fmt.Errorf("publish via %s: %w", b.Via, err)
				}
				if confirmed < size {
					left.Add(int64(size - confirmed))
					sleep(ctx, time.Second)
				}
			}
			return nil
		})
	}
}

// newPublisher returns a function that publishes a batch with the numbers from first on, and the size of its batches.
func (b *broadcast) newPublisher() (publish func(first, n int) (confirmed int, err error), size int) {
	switch b.Via {
	case viaTopic:
		conn := b.dialProducer()
		return func(first, n int) (int, error) {
			batch := make([]client.Message, n)
			for i := range batch {
				batch[i] = client.Message{Subject: "order.paid", GroupKey: b.group(first + i)}
			}
			refused, err := new(ledger).publish(b.ctx, conn, exchange, batch)
			return n - len(refused), err
		}, jobsBatch
	case viaExchange:
		l, err := b.connectThrough(workerProtocols["amqp"], dial)
		require.NoError(b.t, err)
		return func(first, n int) (int, error) { return b.publishAMQP(l.(*amqpLink).channel, first, n) }, jobsBatch
	}
	l, err := b.connectThrough(workerProtocols["sqs"], dial)
	require.NoError(b.t, err)
	return func(first, n int) (int, error) { return b.publishSNS(l.(sqsLink), first, n) }, snsBatch
}

func (b *broadcast) group(number int) string {
	if !b.Groups {
		return ""
	}
	return fmt.Sprint("order-", number)
}

func (b *broadcast) publishAMQP(channel *amqp.Channel, first, n int) (confirmed int, err error) {
	confirms := make([]*amqp.DeferredConfirmation, n)
	for i := range confirms {
		m := amqp.Publishing{Body: []byte("1")}
		if b.Groups {
			m.Headers = amqp.Table{"ferry-group": b.group(first + i)}
		}
		if confirms[i], err = channel.PublishWithDeferredConfirm(b.source, "", false, false, m); err != nil {
			return 0, err
		}
	}
	for i, c := range confirms {
		if acked, err := c.WaitContext(b.ctx); !acked {
			return i, errors.Join(errors.New("a message was not confirmed"), err)
		}
	}
	return n, nil
}

func (b *broadcast) publishSNS(l sqsLink, first, n int) (confirmed int, err error) {
	form := url.Values{"TopicArn": {b.topicARN}}
	for i := range n {
		entry := fmt.Sprintf("PublishBatchRequestEntries.member.%d.", i+1)
		form.Set(entry+"Id", fmt.Sprint(i))
		form.Set(entry+"Message", "1")
		if b.Groups {
			form.Set(entry+"MessageGroupId", b.group(first+i))
			form.Set(entry+"MessageDeduplicationId", fmt.Sprint(first+i))
		}
	}
	answer, err := l.askSNS(b.ctx, "PublishBatch", form)
	unknown := bytes.Count(answer, []byte("outcome unknown"))
	if errors.Is(err, errRefused) {
		unknown, err = unknown*n, nil
	}
	b.copies.unknown.Add(int64(unknown * b.Subscribers))
	return bytes.Count(answer, []byte("<MessageId>")), err
}

// startReaders starts the subscribers. Those that are away begin when ctx ends.
func (b *broadcast) startReaders(ctx context.Context) {
	const prefetch = 100
	w := b.newWorker(cmp.Or(b.Readers, "native"), b.subscribers, prefetch)
	var turn atomic.Int64
	for range 4 {
		b.background(func() error {
			if b.Readers == "" {
				<-ctx.Done()
			}
			for {
				queue := b.subscribers[int(turn.Add(1))%len(b.subscribers)]
				jobs, err := w.take(b.ctx, queue, jobsBatch, 0)
				if err == nil && jobs != nil {
					err = w.settle(b.ctx, queue, jobs, outcome{action: ack})
				}
				if err != nil {
					return fmt.Errorf("a subscriber: %w", err)
				}
				b.copies.done.Add(int64(len(jobs)))
				if jobs == nil {
					sleep(b.ctx, 50*time.Millisecond)
				}
			}
		})
	}
}

// drain waits until the publishers have their confirms, and the subscribers have all copies.
func (b *broadcast) drain() error {
	for done, since := int64(-1), time.Now(); b.publishing.Load() > 0 || b.copies.done.Load() < b.copies.confirmed.Load(); {
		if now := b.copies.done.Load(); now > done {
			done, since = now, time.Now()
		}
		if time.Since(since) > recoveryMax {
			return fmt.Errorf("the subscribers have %d of %d copies, and %d publishers wait", done, b.copies.confirmed.Load(), b.publishing.Load())
		}
		if !sleep(b.ctx, time.Second) {
			return context.Cause(b.ctx)
		}
	}
	return nil
}
