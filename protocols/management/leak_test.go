package management_test

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
)

func TestEveryProtocolRefusesOnlyTheNewQueuesOfALeak(t *testing.T) {
	t.Parallel()
	const why = "and memory is short: use fewer queues, or raise --memory-limit"
	n := amqptest.Start(t, "--memory-limit", "32MiB")
	request := func(method, path, body string) string {
		r, err := http.NewRequestWithContext(t.Context(), method, n.Node.URL+path, strings.NewReader(body))
		require.NoError(t, err)
		r.Header.Set("Content-Type", "application/json")
		if path == "/" {
			r.Header = http.Header{"Content-Type": {"application/x-amz-json-1.0"}, "X-Amz-Target": {"AmazonSQS.CreateQueue"}}
		}
		answer, err := n.Client.Do(r)
		require.NoError(t, err)
		defer answer.Body.Close()
		text, err := io.ReadAll(answer.Body)
		require.NoError(t, err)
		return fmt.Sprint(answer.StatusCode, " ", string(text))
	}
	createAll := func(name, amqp, status string) {
		_, err := n.Channel().QueueDeclare(name+"-amqp", true, false, false, false, nil)
		require.Regexp(t, amqp, fmt.Sprint(err))
		require.Regexp(t, status, request("PUT", "/v1/queues/"+name+"-http", "{}"))
		require.Regexp(t, status, request("PUT", "/api/queues/%2F/"+name+"-management", "{}"))
		require.Regexp(t, status, request("POST", "/", `{"QueueName":"`+name+`-sqs"}`))
	}
	createAll("old", "<nil>", "^20")

	// Large labels fill the memory with few queues, and queues without labels take the rest.
	for round, labels := range []map[string]string{{"l": strings.Repeat("x", 32000)}, nil} {
		var err error
		for i := 0; i < 500 && err == nil; i++ {
			_, err = n.Conn.CreateQueueWithOptions(t.Context(), fmt.Sprint("q", round, "-", i), client.QueueSettings{}, client.QueueOptions{Labels: labels})
		}
		require.ErrorIs(t, err, client.ErrTooMany)
	}
	createAll("new", "406.*vhost / has .*"+why, "^4.*"+why)
	createAll("old", "<nil>", "^20")
	_, err := n.Channel().QueueDeclare("", false, true, true, false, nil)
	require.NoError(t, err, "a worker's temporary queue")
	_, err = amqptest.Channel(t, n.DialAs("guest", "guest", "shop")).QueueDeclare("orders", true, false, false, false, nil)
	require.NoError(t, err)
	_, err = n.Conn.Publish(t.Context(), "vhost.shop.orders", client.Message{Body: []byte("a chair")})
	require.NoError(t, err)
}
