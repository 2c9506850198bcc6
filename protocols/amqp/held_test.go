package amqp_test

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	amqp10 "github.com/Azure/go-amqp"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
)

const ordersHeld = "queue orders is held"

// holdOrders fills the queue "orders" until it is held. amq.topic leads to it and to "other", by the first word.
func holdOrders(t *testing.T, n *amqptest.Node) *amqp.Channel {
	ch := n.Channel()
	for _, queue := range []string{"orders", "other"} {
		require.NoError(t, declareQueue(queue, nil)(ch))
		require.NoError(t, ch.QueueBind(queue, queue+".#", "amq.topic", false, nil))
	}
	conn := n.Connect(client.WithoutRetryBusy())
	messages := make([]client.Message, 1000)
	for batch := range 2000 {
		for i := range messages { // groups and times take the most memory
			messages[i] = client.Message{GroupKey: fmt.Sprint(batch, ".", i), TTL: time.Hour}
		}
		results, err := conn.PublishBatch(t.Context(), "orders", messages)
		require.NoError(t, err)
		if err := results[0].Err; err != nil {
			require.ErrorContains(t, err, ordersHeld)
			return ch
		}
	}
	t.Fatal("the queue is not held")
	return nil
}

func requireConfirmed(t *testing.T, ch *amqp.Channel, key string, sizes ...int) {
	t.Helper()
	require.NoError(t, ch.Confirm(false))
	confirms := ch.NotifyPublish(make(chan amqp.Confirmation, len(sizes)))
	for _, size := range sizes {
		sent := make(chan error, 1)
		go func() { sent <- ch.Publish("amq.topic", key, false, false, amqp.Publishing{Body: make([]byte, size)}) }()
		require.NoError(t, amqptest.Receive(t, sent))
		require.True(t, amqptest.Receive(t, confirms).Ack)
	}
}

// requireQuietLog waits until the log has not grown for longer than the pause between two retries.
func requireQuietLog(t *testing.T, n *amqptest.Node) {
	t.Helper()
	var last uint64
	require.Eventually(t, func() bool {
		info, err := n.Conn.Cluster(t.Context())
		if err != nil {
			return false
		}
		before := last
		last = info.Groups[0].CommitIndex
		return last == before
	}, amqptest.Patience, 3*time.Second)
}

func TestManyHeldPublishersStopNeitherOthersNorWorkers(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	t.Parallel()
	const publishers = 500
	n := amqptest.Start(t, "--memory-limit", "256MiB", "--message-max", "5MiB")
	admin := holdOrders(t, n)
	for _, load := range []struct {
		name        string
		size, count int
		mandatory   bool
	}{
		{"a connection for each request", 7000, 1, false},
		{"pipelined", 1000, 100, false},
		{"medium", 200_000, 2, false},
		{"large", 5_000_000, 1, true},
	} {
		passed := t.Run(load.name, func(t *testing.T) {
			var running sync.WaitGroup
			defer running.Wait()
			var blocks []chan amqp.Blocking
			var starts []func()
			body := make([]byte, load.size)
			for i := range publishers {
				nc, err := net.Dial("tcp", n.Config.AMQP)
				require.NoError(t, err)
				defer nc.Close()
				require.NoError(t, nc.(*net.TCPConn).SetWriteBuffer(64<<10))
				conn, err := amqp.Open(nc, amqptest.Login("guest", "guest", "/"))
				require.NoError(t, err)
				blocks = append(blocks, conn.NotifyBlocked(make(chan amqp.Blocking, 1000)))
				ch := amqptest.Channel(t, conn)
				starts = append(starts, func() {
					for j := range load.count { // these calls end with the socket
						_ = ch.Publish("amq.topic", fmt.Sprint("orders.", i, ".", j), load.mandatory, false, amqp.Publishing{Body: body})
					}
					_ = conn.Close()
				})
			}
			for _, start := range starts {
				running.Go(start)
			}
			for _, blocked := range blocks {
				require.True(t, amqptest.Receive(t, blocked).Active)
			}
			requireConfirmed(t, n.Channel(), "other", 1000, 50_000, 5_000_000)
			requireQuietLog(t, n)

			worker := n.Channel()
			require.NoError(t, worker.Qos(1, 0, false))
			jobs, err := worker.Consume("orders", "", false, false, false, false, nil)
			require.NoError(t, err)
			job := amqptest.Receive(t, jobs)
			requireConfirmed(t, worker, "orders.0.0", 1000, 50_000, 5_000_000)
			require.NoError(t, job.Ack(false))
			amqptest.Receive(t, jobs)
			require.NoError(t, worker.Close())
		})
		require.True(t, passed)
		require.NoError(t, admin.QueueUnbind("orders", "orders.#", "amq.topic", nil))
		require.Eventually(t, func() bool { return strings.Contains(metrics(t, n), "ferry_amqp_blocked_connections 0\n") }, amqptest.Patience, 100*time.Millisecond)
		require.NoError(t, admin.QueueBind("orders", "orders.#", "amq.topic", false, nil))
	}
	info, err := n.Conn.Queue(t.Context(), "other")
	require.NoError(t, err)
	require.EqualValues(t, 4*3, info.Ready, "a question to the leader stores nothing")
}

func TestAHeldPublisherOutlastsItsLeader(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	t.Parallel()
	const count = 300
	nodes := amqptest.StartCluster(t, "--memory-limit", "32MiB")
	holdOrders(t, nodes[0])
	info, err := nodes[0].Conn.Cluster(t.Context())
	require.NoError(t, err)
	leader := int(info.Groups[0].Leader[1] - '1')
	n := nodes[(leader+1)%len(nodes)]
	conn := n.Dial()
	t.Cleanup(n.Stop) // after a failure, closing the connection would wait
	blocks, ch := conn.NotifyBlocked(make(chan amqp.Blocking, 1000)), amqptest.Channel(t, conn)
	require.NoError(t, ch.Confirm(false))
	confirms := ch.NotifyPublish(make(chan amqp.Confirmation, count))
	queues := []string{"other", "orders"}
	for i := range count {
		require.NoError(t, ch.Publish("amq.topic", queues[i%2], false, false, amqp.Publishing{Body: []byte(strconv.Itoa(i))}))
	}
	require.Contains(t, amqptest.Receive(t, blocks).Reason, ordersHeld)
	require.True(t, amqptest.Receive(t, confirms).Ack, "the message before the first held one")
	nodes[leader].Stop()
	requireQuietLog(t, n)

	_, err = n.Conn.PurgeQueue(t.Context(), "orders")
	require.NoError(t, err)
	for range count - 1 {
		require.True(t, amqptest.Receive(t, confirms).Ack)
	}
	deliveries, err := ch.Consume("other", "", true, false, false, false, nil)
	require.NoError(t, err)
	for i := 0; i < count; i += 2 {
		require.Equal(t, strconv.Itoa(i), string(amqptest.Receive(t, deliveries).Body))
	}
}

// losingConn breaks in place of writing the word "lost" for the first time.
type losingConn struct {
	net.Conn
	broke *atomic.Bool
}

func (c losingConn) Write(b []byte) (int, error) {
	if bytes.Contains(b, []byte("lost")) && !c.broke.Swap(true) {
		return len(b), c.Close()
	}
	return c.Conn.Write(b)
}

func TestEveryProtocolNamesAHeldQueueAndServesOthers(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t, "--memory-limit", "32MiB")
	holdOrders(t, n)
	for _, door := range []struct{ path, target, body, temporary string }{
		{"/v1/queues/NAME/messages", "", "x", "429"},
		{"/v1/exchanges/amq.topic/messages?key=NAME", "", "x", "429"},
		{"/api/exchanges/%2F/amq.topic/publish", "", `{"routing_key":"NAME","payload":"x","payload_encoding":"string","properties":{}}`, "429"},
		{"/", "SendMessage", `{"QueueUrl":"` + n.Node.URL + `/000000000000/NAME","MessageBody":"x"}`, "RequestThrottled"},
		{"/", "SendMessageBatch", `{"QueueUrl":"` + n.Node.URL + `/000000000000/NAME","Entries":[{"Id":"a","MessageBody":"x"},{"Id":"b","MessageBody":"y"}]}`, "RequestThrottled"},
	} {
		send := func(queue string) string {
			named := strings.NewReplacer("NAME", queue).Replace
			request, err := http.NewRequest(http.MethodPost, n.Node.URL+named(door.path), strings.NewReader(named(door.body)))
			require.NoError(t, err)
			request.SetBasicAuth("guest", "guest")
			if door.target != "" {
				request.Header = http.Header{"X-Amz-Target": {"AmazonSQS." + door.target}, "Content-Type": {"application/x-amz-json-1.0"}}
			}
			answer, err := n.Client.Do(request)
			require.NoError(t, err)
			defer answer.Body.Close()
			text, err := io.ReadAll(answer.Body)
			require.NoError(t, err)
			return answer.Status + " " + string(text)
		}
		refusal := send("orders")
		require.Regexp(t, "(?s)^4.*"+ordersHeld, refusal)
		require.Contains(t, refusal, door.temporary)
		require.NotContains(t, refusal, "the node has reached")
		require.Regexp(t, "^20", send("other"))
	}

	for path, want := range map[string]string{
		"nodes": `"disk_free_alarm":false.*"mem_alarm":true`, "health/checks/alarms": `"ok"`, "health/checks/local-alarms": `"ok"`,
	} {
		request, err := http.NewRequest(http.MethodGet, n.Node.URL+"/api/"+path, nil)
		require.NoError(t, err)
		request.SetBasicAuth("guest", "guest")
		answer, err := n.Client.Do(request)
		require.NoError(t, err)
		text, err := io.ReadAll(answer.Body)
		require.NoError(t, err)
		require.NoError(t, answer.Body.Close())
		require.Regexp(t, want, string(text))
	}

	var broke atomic.Bool
	conn := n.Connect(client.WithoutRetryBusy(), client.WithDialer(func(_ context.Context, address string) (net.Conn, error) {
		nc, err := net.Dial("tcp", address)
		return losingConn{nc, &broke}, err
	}))
	_, err := conn.Publish(t.Context(), "orders", client.Message{Body: []byte("lost")})
	require.ErrorContains(t, err, ordersHeld, "the outcome of a resend is known")
	require.True(t, broke.Load())

	var refused []bool
	for _, key := range []string{"other", "orders.1", "orders.2", "other", "orders.1"} {
		require.NoError(t, conn.RouteAsync(t.Context(), client.Route{Exchange: "amq.topic", Keys: []string{key}}, func(_ client.Receipt, err error) {
			refused = append(refused, err != nil)
		}))
	}
	require.NoError(t, conn.Flush(t.Context()))
	require.Equal(t, []bool{false, true, true, false, true}, refused)

	for queue, waits := range map[string]bool{"orders": true, "other": false} {
		before, err := conn.Queue(t.Context(), queue)
		require.NoError(t, err)
		require.Equal(t, waits, conn.Internal().RouteWaits(t.Context(), client.Route{Exchange: "amq.topic", Keys: []string{queue}}))
		after, err := conn.Queue(t.Context(), queue)
		require.NoError(t, err)
		require.Equal(t, before.Ready, after.Ready)
	}
}

func TestTheAcksOfABlockedPublisherGoOnInAMQP10(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t, "--memory-limit", "128MiB")
	holdOrders(t, n)
	p := connect(t, n, amqp10.ConnOptions{})
	r := p.receiver("other", &amqp10.ReceiverOptions{Credit: 10})
	blocked := p.sender("/exchanges/amq.topic/orders.new", nil)
	var receipts []amqp10.SendReceipt
	for range 1024 {
		receipt, err := blocked.SendWithReceipt(p.ctx, amqp10.NewMessage(make([]byte, 100)), nil)
		require.NoError(t, err)
		receipts = append(receipts, receipt)
	}
	large := p.sender("/exchanges/amq.topic/orders.large", nil)
	for sending := true; sending; { // the small ones must not have widened the window for these
		sent := make(chan error, 1)
		go func() { sent <- second(large.SendWithReceipt(p.ctx, amqp10.NewMessage(make([]byte, 100_000)), nil)) }()
		select {
		case err := <-sent:
			require.NoError(t, err)
		case <-time.After(300 * time.Millisecond):
			sending = false
		}
	}
	brief, cancel := context.WithTimeout(p.ctx, 200*time.Millisecond)
	defer cancel()
	require.ErrorContains(t, second(blocked.SendWithReceipt(brief, text("x"), nil)), "credit limit exceeded")
	require.NoError(t, second(n.Conn.PublishBatch(p.ctx, "other", make([]client.Message, 100))))
	for range 100 {
		require.NoError(t, r.AcceptMessage(p.ctx, p.receive(r)))
	}
	p.awaitQueue("other", 0, 0)
	require.Eventually(t, func() bool { return strings.Contains(metrics(t, n), "ferry_amqp_blocked_connections 1\n") }, amqptest.Patience, 10*time.Millisecond)

	connect(t, n, amqp10.ConnOptions{}).must("DELETE", "/queues/orders/messages", nil)
	for _, receipt := range receipts {
		state, err := receipt.Wait(p.ctx)
		require.NoError(t, err)
		require.IsType(t, &amqp10.StateAccepted{}, state)
	}
}

// No transfer tells the size of its message, so the door must ask the leader before it reads on.
func TestASplitMessageToAHeldQueueStaysInItsSocket(t *testing.T) {
	t.Parallel()
	const size = 3 << 20
	n := amqptest.Start(t, "--memory-limit", "128MiB", "--message-max", "3MiB")
	holdOrders(t, n)
	p := connect(t, n, amqp10.ConnOptions{})
	s, sent := p.sender("/queues/orders", nil), make(chan error, 1)
	go func() { sent <- s.Send(p.ctx, amqp10.NewMessage(make([]byte, size)), nil) }()
	require.Eventually(t, func() bool { return strings.Contains(metrics(t, n), "ferry_amqp_blocked_connections 1\n") }, amqptest.Patience, 10*time.Millisecond)
	pools := regexp.MustCompile(`ferry_budget_used_bytes\{pool="(?:publishes|large_in)"\} (\S+)`).FindAllStringSubmatch(metrics(t, n), -1)
	require.Len(t, pools, 2)
	for _, pool := range pools {
		used, err := strconv.ParseFloat(pool[1], 64)
		require.NoError(t, err)
		require.Less(t, used, float64(size/4), pool[0])
	}

	require.NoError(t, second(n.Conn.PurgeQueue(p.ctx, "orders")))
	require.NoError(t, amqptest.Receive(t, sent))
	p.awaitQueue("orders", 1, 0)
}
