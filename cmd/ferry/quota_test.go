//go:build e2e && long

package main

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes/nodestest"
	"github.com/ferrymq/ferrymq/internal/testkit/ports"
)

// Each way to receive has a queue of its own, and all of them compete for one more.
func TestAQuotaHoldsWithAKilledLeader(t *testing.T) {
	t.Parallel()
	cluster := nodestest.Start(t, nodes.Options{Binary: itself, Addresses: func(i int) (a nodes.Addresses, err error) {
		if a, err = nodes.LoopbackWithAMQP(i); err == nil {
			_, a.API, err = ports.Free()
		}
		return a, err
	}})
	all, conn := cluster.Nodes(), nodestest.Dial(t, cluster.URL(0), client.WithRequestTimeout(time.Minute))
	queues := []string{"go", "amqp-consume", "amqp-get", "sqs-long", "sqs-short", "shared"}
	for _, q := range queues {
		cluster.Ferry(t, "", "queue", "create", q, "--dispatch-rate", "12/m", "--lease", "1h")
		_, err := conn.PublishBatch(t.Context(), q, slices.Repeat([]client.Message{{Body: []byte("x")}}, 100))
		require.NoError(t, err)
	}
	leader := cluster.SettledLeader(t, conn)
	survivor := all[(slices.Index(all, leader)+1)%len(all)]
	rabbit, err := amqp.Dial("amqp://guest:guest@" + survivor.AMQP())
	require.NoError(t, err)
	defer rabbit.Close()

	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	var mu sync.Mutex
	counts := map[string]int{}
	count := func(q string, n int) {
		mu.Lock()
		defer mu.Unlock()
		if ctx.Err() == nil {
			counts[q] += n
		}
	}
	poll := func(q string, receive func() int) {
		for ; ctx.Err() == nil; time.Sleep(100 * time.Millisecond) {
			count(q, receive())
		}
	}
	for _, q := range []string{"go", "shared"} {
		_, err := conn.Consume(ctx, q, func(context.Context, *client.Delivery) error {
			count(q, 1)
			return nil
		})
		require.NoError(t, err)
	}
	for _, q := range []string{"amqp-consume", "shared"} {
		deliveries, err := amqptest.Channel(t, rabbit).Consume(q, "", true, false, false, false, nil)
		require.NoError(t, err)
		go func() {
			for range deliveries {
				count(q, 1)
			}
		}()
	}
	for _, q := range []string{"amqp-get", "shared"} {
		channel := amqptest.Channel(t, rabbit)
		go poll(q, func() int {
			if _, got, _ := channel.Get(q, true); got {
				return 1
			}
			return 0
		})
	}
	for q, wait := range map[string]int{"sqs-long": 20, "sqs-short": 0, "shared": 1} {
		go poll(q, func() int { return receiveBySQS(ctx, "http://"+survivor.API(), q, wait) })
	}

	time.Sleep(41 * time.Second)
	leader, _ = cluster.AwaitLeader(t, conn)
	require.NotSame(t, survivor, leader, "the machine is too busy: there was an election")
	nodestest.Kill(t, leader)
	time.Sleep(30 * time.Second)
	nodestest.StartNodes(t, leader)
	<-ctx.Done()
	mu.Lock()
	defer mu.Unlock()
	t.Log(counts)
	for _, q := range queues {
		assert.LessOrEqual(t, counts[q], 2*12+1, q)
		assert.GreaterOrEqual(t, counts[q], 20, q) // the election and the pauses between polls take time
	}
}

// receiveBySQS returns the number of received messages, which is 0 after an error.
func receiveBySQS(ctx context.Context, url, queue string, waitSeconds int) int {
	body := fmt.Sprintf(`{"QueueUrl":"%s/123456789012/%s","MaxNumberOfMessages":10,"WaitTimeSeconds":%d}`, url, queue, waitSeconds)
	r, _ := http.NewRequestWithContext(ctx, "POST", url, strings.NewReader(body))
	r.Header.Set("X-Amz-Target", "AmazonSQS.ReceiveMessage")
	answer, err := http.DefaultClient.Do(r)
	if err != nil {
		return 0
	}
	defer answer.Body.Close()
	var received struct{ Messages []any }
	_ = json.NewDecoder(answer.Body).Decode(&received)
	return len(received.Messages)
}
