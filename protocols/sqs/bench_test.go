package sqs_test

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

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
	r, _ := http.NewRequest(http.MethodPost, node.URL+"/123456789012/"+queue, strings.NewReader(body))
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
