//go:build unix

package sqs_test

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
)

const (
	benchWorkers = 16
	benchBatch   = 10
)

var benchBody = strings.Repeat("x", 256)

// BenchmarkRound compares both forms with the Go client. In each round, a worker sends, receives and deletes a
// batch of 10 in its own queue. The workers share the processors with the node, and parse as little as they can.
func BenchmarkRound(b *testing.B) {
	node := doortest.Start(b)
	node.Client.Transport.(*http.Transport).MaxIdleConnsPerHost = benchWorkers
	for _, way := range []struct {
		name  string
		round func(b *testing.B, node *doortest.Node, queue string) error
	}{{"Take", takeRound}, {"JSON", jsonText.round}, {"Query", queryText.round}} {
		b.Run(way.name, func(b *testing.B) {
			queues := make([]string, benchWorkers)
			for i := range queues {
				queues[i] = newName()
				require.NoError(b, node.Conn.CreateQueue(b.Context(), queues[i], client.QueueSettings{Fair: true}))
			}
			b.ResetTimer()
			var workers errgroup.Group
			for i, queue := range queues {
				workers.Go(func() (err error) {
					for n := i; n < b.N && err == nil; n += benchWorkers {
						err = way.round(b, node, queue)
					}
					return err
				})
			}
			require.NoError(b, workers.Wait())
			b.ReportMetric(float64(b.N*benchBatch)/b.Elapsed().Seconds(), "msgs/s")
		})
	}
}

func takeRound(b *testing.B, node *doortest.Node, queue string) error {
	if _, err := node.Conn.PublishBatch(b.Context(), queue, slices.Repeat([]client.Message{{Body: []byte(benchBody)}}, benchBatch)); err != nil {
		return err
	}
	taken, err := node.Conn.Take(b.Context(), queue, client.TakeOptions{Max: benchBatch, Wait: time.Second})
	if len(taken) != benchBatch {
		return fmt.Errorf("took %d messages: %w", len(taken), err)
	}
	var acks []client.Settlement
	for _, m := range taken {
		acks = append(acks, m.Handle.Ack())
	}
	_, err = node.Conn.Settle(b.Context(), acks...)
	return err
}

// formText has the pieces of the requests of one form.
type formText struct {
	json                    bool
	batch, entry, separator string // an entry has the action, its number, and the name and value of a parameter
	receive                 string
	beforeHandle, endHandle string
}

var (
	jsonText = formText{
		true, `{"Entries":[%[2]s]}`, `{"Id":"%[2]d","%[3]s":"%[4]s"}`, ",",
		`{"MaxNumberOfMessages":10,"WaitTimeSeconds":1}`, `"ReceiptHandle":"`, `"`,
	}
	queryText = formText{
		false, "Action=%s&%s", "%[1]sRequestEntry.%[2]d.Id=%[2]d&%[1]sRequestEntry.%[2]d.%[3]s=%[4]s", "&",
		"Action=ReceiveMessage&MaxNumberOfMessages=10&WaitTimeSeconds=1", "<ReceiptHandle>", "<",
	}
)

func (f formText) round(_ *testing.B, node *doortest.Node, queue string) error {
	if err := f.postBatch(node, queue, "SendMessageBatch", "MessageBody", slices.Repeat([]string{benchBody}, benchBatch)); err != nil {
		return err
	}
	answer, err := f.post(node, queue, "ReceiveMessage", f.receive)
	handles := strings.Split(string(answer), f.beforeHandle)[1:]
	if len(handles) != benchBatch {
		return fmt.Errorf("received %d messages: %w", len(handles), err)
	}
	for i := range handles {
		handles[i], _, _ = strings.Cut(handles[i], f.endHandle)
	}
	return f.postBatch(node, queue, "DeleteMessageBatch", "ReceiptHandle", handles)
}

func (f formText) postBatch(node *doortest.Node, queue, action, name string, values []string) error {
	for i, value := range values {
		values[i] = fmt.Sprintf(f.entry, action, i+1, name, value)
	}
	_, err := f.post(node, queue, action, fmt.Sprintf(f.batch, action, strings.Join(values, f.separator)))
	return err
}

func (f formText) post(node *doortest.Node, queue, action, body string) ([]byte, error) {
	address := node.URL
	if queue != "" {
		address += "/123456789012/" + queue
	}
	r, _ := http.NewRequest(http.MethodPost, address, strings.NewReader(body))
	if f.json {
		r.Header.Set("X-Amz-Target", "AmazonSQS."+action)
	}
	response, err := node.Client.Do(r)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	answer, err := io.ReadAll(response.Body)
	if response.StatusCode != http.StatusOK || bytes.Contains(answer, []byte("SenderFault")) {
		return nil, fmt.Errorf("%s: %s", action, answer)
	}
	return answer, err
}

// BenchmarkPublish compares Publish with SendMessage, one request at a time, each on a new node. cpu-ns/op is the
// CPU time of the process, which has the node and its client.
func BenchmarkPublish(b *testing.B) {
	b.Run("SendMessage", func(b *testing.B) {
		node, queue := doortest.Start(b), newName()
		require.NoError(b, node.Conn.CreateQueue(b.Context(), queue, client.QueueSettings{Fair: true}))
		measure(b, node, []string{queue}, func() error {
			_, err := jsonText.post(node, queue, "SendMessage", `{"MessageBody":"`+benchBody+`"}`)
			return err
		})
	})
	raw := func(int) []string { return []string{"RawMessageDelivery", "true"} }
	filtered := func(i int) []string { return append(raw(i), "FilterPolicy", fmt.Sprintf(`{"shop":["%d"]}`, i)) }
	for _, way := range []struct {
		name            string
		queues, reached int
		attributes      func(i int) []string // of the subscription of each queue
		message         []string
	}{
		{"ThreeQueues", 3, 3, raw, nil},
		{"ThreeQueuesInEnvelopes", 3, 3, func(int) []string { return nil }, nil},
		{"OneOf100Filters", 100, 1, filtered, typed(1, "shop", "String", "0")},
		{"OneOf1000Filters", 1000, 1, filtered, typed(1, "shop", "String", "0")},
		{"OneOf3000Filters", 3000, 1, filtered, typed(1, "shop", "String", "0")},
		{"OneOf10000Filters", 10_000, 1, filtered, typed(1, "shop", "String", "0")},
	} {
		b.Run(way.name, func(b *testing.B) {
			node, name := doortest.Start(b), newName()
			node.Client.Transport.(*http.Transport).MaxIdleConnsPerHost = benchWorkers
			topic, queues := "arn:aws:sns:eu-west-1:123456789012:"+name, make([]string, way.queues)
			require.NoError(b, snsRequest(node, "CreateTopic", "Name", name)())
			var making errgroup.Group
			making.SetLimit(benchWorkers)
			for i := range queues {
				queues[i] = newName()
				making.Go(func() error {
					if err := node.Conn.CreateQueue(b.Context(), queues[i], client.QueueSettings{Fair: true}); err != nil {
						return err
					}
					return snsRequest(node, "Subscribe", subscription(topic, queues[i], way.attributes(i)...)...)()
				})
			}
			require.NoError(b, making.Wait())
			measure(b, node, queues[:way.reached], snsRequest(node, "Publish", append(way.message, "TopicArn", topic, "Message", benchBody)...))
		})
	}
}

// snsRequest encodes names and values that take turns, and returns a function that sends them.
func snsRequest(node *doortest.Node, action string, parameters ...string) func() error {
	body := "Version=2010-03-31&Action=" + action
	for pair := range slices.Chunk(parameters, 2) {
		body += "&" + pair[0] + "=" + url.QueryEscape(pair[1])
	}
	return func() error {
		_, err := queryText.post(node, "", action, body)
		return err
	}
}

// measure repeats send and reports its CPU time. It checks that each message has reached the queues.
func measure(b *testing.B, node *doortest.Node, queues []string, send func() error) {
	cpuTime := func() int64 {
		var usage syscall.Rusage
		require.NoError(b, syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
		return usage.Utime.Nano() + usage.Stime.Nano()
	}
	before := cpuTime()
	for b.Loop() {
		require.NoError(b, send())
	}
	b.ReportMetric(float64(cpuTime()-before)/float64(b.N), "cpu-ns/op")
	for _, queue := range queues {
		q, err := node.Conn.Queue(b.Context(), queue)
		require.NoError(b, err)
		require.EqualValues(b, b.N, q.Ready)
	}
}

func TestAPublishToThreeQueuesTakesOneCommit(t *testing.T) {
	t.Parallel()
	c := &caller{T: t, node: doortest.Start(t)}
	topic, wrapped, marks := c.topic(), c.queue(), c.queue()
	c.subscribe(topic, wrapped)
	queues := []string{wrapped, c.subscriber(topic), c.subscriber(topic)}
	logIndex := func() uint64 {
		receipt, err := c.node.Conn.Publish(t.Context(), marks, client.Message{})
		require.NoError(t, err)
		return receipt.ID.Index
	}
	var commits []uint64
	for range 5 { // the node may write an entry of its own in between
		before := logIndex()
		c.publish(topic, "x")
		commits = append(commits, logIndex()-before-1)
	}
	assert.EqualValues(t, 1, slices.Min(commits), "%v", commits)
	for _, queue := range queues {
		assert.Equal(t, "5 0 0", c.counts(queue))
	}
}
