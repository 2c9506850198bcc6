package cli

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
)

// TestDefaultsOfEachProtocol checks each cell of the first table of semantics.md, and the policy that
// it links to. Delays and leases are read from the times that the cluster gives a message, and are not waited for.
func TestDefaultsOfEachProtocol(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile("../../../../docs/reference/semantics.md")
	require.NoError(t, err)
	_, table, _ := strings.Cut(string(page), "\n| | ")
	table, _, _ = strings.Cut(table, "\n\n")
	guide, err := os.ReadFile("../../../../docs/guides/policies.md")
	require.NoError(t, err)
	_, section, _ := strings.Cut(string(guide), "\n## Protect all queues\n")
	_, update, _ := strings.Cut(section, "```sh\nferry ")
	update, _, _ = strings.Cut(update, "\n")
	var lines [][]string
	for line := range strings.Lines(strings.ReplaceAll(table, "**", "")) {
		lines = append(lines, strings.Split(strings.Trim(line, "| \n"), " | "))
	}
	columns, rows := lines[0], lines[2:]
	require.Equal(t, []string{"Go", "AMQP classic", "AMQP quorum", "SQS", "HTTP"}, columns)
	checks := map[string]func(*defaultsRig, string){
		"Retry delay after a nack":                                (*defaultsRig).checkRetryDelay,
		"Failures until a message is dead-lettered":               (*defaultsRig).checkFailureLimit,
		"A rejected message is":                                   (*defaultsRig).checkReject,
		"Lease (visibility timeout)":                              (*defaultsRig).checkLease,
		"If the worker disconnects, its message":                  (*defaultsRig).checkDisconnect,
		"A publish that is resent after a lost confirm is stored": (*defaultsRig).checkResend,
		"With a deduplication window and ID, it is stored":        (*defaultsRig).checkDeduplication,
	}
	require.Len(t, rows, len(checks))

	node := amqptest.Start(t)
	for i, row := range rows {
		check := checks[row[0]]
		require.NotNil(t, check, "nothing checks the row %q", row[0])
		for j, column := range columns {
			name := fmt.Sprintf("jobs-%d-%d", i, j)
			t.Run(row[0]+"/"+column, func(t *testing.T) { check(newDefaultsRig(t, node, column, name), row[1+j]) })
			if i >= 3 || !strings.HasPrefix(column, "AMQP") {
				continue
			}
			t.Run(row[0]+"/"+column+" after the update", func(t *testing.T) {
				r := newDefaultsRig(t, node, column, name+"-updated")
				r.want(ExitOK, strings.NewReplacer("'.*'", r.name, "'", "").Replace(update)) // the other queues keep their defaults
				r.create()
				check(r, row[1])
			})
		}
	}
}

const (
	// manyFailures is above every default failure limit.
	manyFailures = 30
	// clockSlack allows for the conversion of the cluster's clock to wall time.
	clockSlack  = 100 * time.Millisecond
	defaultsJob = "a job for the defaults"
)

// defaultsRig uses one queue through one protocol.
type defaultsRig struct {
	surfaces
	name       string
	create     func()
	publish    func(dedupID string)
	resend     func()                       // publishes, and does what a client does that gets no confirm
	receive    func() (nack, reject func()) // reject is nil if the protocol has none
	disconnect func()
}

func newDefaultsRig(t *testing.T, node *amqptest.Node, protocol, name string) *defaultsRig {
	r := &defaultsRig{name: name, disconnect: node.Client.CloseIdleConnections}
	r.site = site{t, node.Node, map[string]string{"FERRY_URL": node.NativeURL}}
	r.resend = func() { r.publish(""); r.publish("") }
	switch protocol {
	case "Go":
		r.useGo()
	case "AMQP classic":
		r.useAMQP(node.Dial(), nil)
	case "AMQP quorum":
		r.useAMQP(node.Dial(), amqp.Table{"x-queue-type": "quorum"})
	case "SQS":
		r.useSQS()
	case "HTTP":
		r.useHTTP()
	}
	r.create()
	return r
}

func (r *defaultsRig) useGo() {
	conn, ctx := r.node.Connect(), r.Context()
	r.create = func() { r.must(conn.CreateQueue(ctx, r.name, client.QueueSettings{})) }
	r.publish = func(id string) {
		r.must(errorOf(conn.Publish(ctx, r.name, client.Message{Body: []byte(defaultsJob), DedupID: id})))
	}
	r.resend = func() {
		var sent atomic.Int32
		conn = r.node.Connect(client.WithDialer(func(ctx context.Context, addr string) (net.Conn, error) {
			c, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
			return &confirmLosingConn{Conn: c, sent: &sent}, err
		}))
		r.publish("")
		require.Greater(r, sent.Load(), int32(1), "the client has not resent the message")
	}
	r.receive = func() (nack, reject func()) {
		var d *client.Delivery
		var err error
		for d, err = range conn.Messages(ctx, r.name) {
			break
		}
		r.must(err)
		return func() { r.must(d.Nack(ctx)) }, func() { r.must(d.Reject(ctx, "invalid")) }
	}
	r.disconnect = func() { r.must(conn.Close()) }
}

// confirmLosingConn breaks when the answer to the first publish of defaultsJob arrives.
type confirmLosingConn struct {
	net.Conn
	sent   *atomic.Int32 // publishes on all connections of the client
	broken atomic.Bool
}

func (c *confirmLosingConn) Write(b []byte) (int, error) {
	if bytes.Contains(b, []byte(defaultsJob)) && c.sent.Add(1) == 1 {
		c.broken.Store(true)
	}
	return c.Conn.Write(b)
}

func (c *confirmLosingConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if c.broken.Load() {
		return 0, net.ErrClosed
	}
	return n, err
}

func (r *defaultsRig) useAMQP(conn *amqp.Connection, args amqp.Table) {
	ch := amqptest.Channel(r.T, conn)
	r.must(ch.Confirm(false))
	confirms := ch.NotifyPublish(make(chan amqp.Confirmation, 1))
	r.create = func() { r.must(errorOf(ch.QueueDeclare(r.name, true, false, false, false, args))) }
	r.publish = func(id string) {
		m := amqp.Publishing{Body: []byte(defaultsJob)}
		if id != "" {
			m.Headers = amqp.Table{"x-deduplication-header": id}
		}
		r.must(ch.PublishWithContext(r.Context(), "", r.name, false, false, m))
		require.True(r, amqptest.Receive(r.T, confirms).Ack)
	}
	r.receive = func() (nack, reject func()) {
		deliveries, err := ch.Consume(r.name, "", false, false, false, false, nil)
		r.must(err)
		d := amqptest.Receive(r.T, deliveries)
		r.must(ch.Cancel(d.ConsumerTag, false))
		return func() { r.must(d.Nack(false, true)) }, func() { r.must(d.Reject(false)) }
	}
	r.disconnect = func() { r.must(conn.Close()) }
}

func (r *defaultsRig) useSQS() {
	url := r.node.URL + "/123456789012/" + r.name
	call := func(action string, in map[string]any) {
		r.request("POST", "/", http.Header{"X-Amz-Target": {"AmazonSQS." + action}}, in)
	}
	r.create = func() { call("CreateQueue", map[string]any{"QueueName": r.name}) }
	r.publish = func(id string) {
		in := map[string]any{"QueueUrl": url, "MessageBody": defaultsJob}
		if id != "" {
			in["MessageDeduplicationId"] = id
		}
		call("SendMessage", in)
	}
	r.receive = func() (nack, reject func()) {
		var got struct {
			Messages []struct{ ReceiptHandle string }
		}
		r.must(json.Unmarshal([]byte(r.sqs("ReceiveMessage", r.name, "WaitTimeSeconds", 20)), &got))
		require.Len(r, got.Messages, 1)
		return func() {
			call("ChangeMessageVisibility", map[string]any{"QueueUrl": url, "ReceiptHandle": got.Messages[0].ReceiptHandle, "VisibilityTimeout": 0})
		}, nil
	}
}

func (r *defaultsRig) useHTTP() {
	path := "/v1/queues/" + r.name
	r.create = func() { r.request("PUT", path, nil, nil) }
	r.publish = func(id string) {
		h := http.Header{}
		if id != "" {
			h.Set("Idempotency-Key", id)
		}
		r.request("POST", path+"/messages", h, defaultsJob)
	}
	r.receive = func() (nack, reject func()) {
		var got struct{ Messages []struct{ Handle string } }
		r.must(json.Unmarshal([]byte(r.request("POST", path+"/take?wait_ms=60000", nil, nil)), &got))
		require.Len(r, got.Messages, 1)
		lease := "/v1/leases/" + got.Messages[0].Handle
		return func() { r.request("POST", lease+"/nack", nil, nil) }, func() { r.request("POST", lease+"/reject", nil, nil) }
	}
}

func (r *defaultsRig) messages(queue string) (all []client.BrowsedMessage) {
	for m, err := range r.node.Conn.Browse(r.Context(), queue, client.Filter{}) {
		r.must(err)
		all = append(all, m)
	}
	return all
}

// awaitSettled waits until no message is leased, because AMQP does not answer a nack or reject.
func (r *defaultsRig) awaitSettled() {
	for end := time.Now().Add(amqptest.Patience); r.queue(r.name).Leased > 0; time.Sleep(time.Millisecond) {
		require.True(r, time.Now().Before(end), "the message is still leased")
	}
}

// failRepeatedly nacks a new message until it leaves the queue or has manyFailures, and returns the number
// of nacks. It passes the message to waiting before each retry, and then ends the retry delay.
func (r *defaultsRig) failRepeatedly(waiting func(client.BrowsedMessage)) int {
	r.publish("")
	for n := 1; n <= manyFailures; n++ {
		nack, _ := r.receive()
		nack()
		r.awaitSettled()
		left := r.messages(r.name)
		if len(left) == 0 {
			return n
		}
		waiting(left[0])
		if !left[0].ReadyAt.IsZero() { // the result for the message is ignored: it may be ready by now
			r.must(errorOf(r.node.Conn.ScheduleMessages(r.Context(), r.name, time.Time{}, left[0].MessageRef)))
		}
	}
	return manyFailures
}

func (r *defaultsRig) duration(text string) time.Duration {
	d, err := time.ParseDuration(text)
	r.must(err)
	return d
}

// delayAfter returns the retry delay that a cell states for a number of failures.
func (r *defaultsRig) delayAfter(cell string, failures int) time.Duration {
	if first, ok := strings.CutSuffix(cell, ", doubling"); ok {
		return r.duration(first) << (failures - 1)
	}
	delay, from := "0s", 0
	if cell != "none" {
		r.must(errorOf(fmt.Sscanf(cell, "none; %s from failure %d", &delay, &from)))
	}
	if failures < from {
		return 0
	}
	return r.duration(delay)
}

func (r *defaultsRig) checkRetryDelay(cell string) {
	r.failRepeatedly(func(m client.BrowsedMessage) {
		want, failed := r.delayAfter(cell, m.Failures), m.History[len(m.History)-1].At
		earliest := failed.Add(want*3/4 - clockSlack) // jitter takes off up to a quarter
		if m.ReadyAt.IsZero() {
			require.True(r, time.Now().After(earliest), "ready too early after failure %d", m.Failures)
			return
		}
		require.WithinRange(r, m.ReadyAt, earliest, failed.Add(want+clockSlack), "after failure %d", m.Failures)
	})
}

func (r *defaultsRig) checkFailureLimit(cell string) {
	failures := r.failRepeatedly(func(client.BrowsedMessage) {})
	if cell == "no limit" {
		require.Len(r, r.messages(r.name), 1)
		require.Equal(r, client.FailureLimitUnlimited, r.queue(r.name).Settings.FailureLimit)
		return
	}
	require.Equal(r, cell, strconv.Itoa(failures))
	require.Len(r, r.messages(r.name+".dlq"), 1)
}

func (r *defaultsRig) checkReject(cell string) {
	r.publish("")
	_, reject := r.receive()
	if reject == nil {
		require.Equal(r, "(SQS has no reject)", cell)
		return
	}
	reject()
	r.awaitSettled()
	require.Empty(r, r.messages(r.name))
	require.Equal(r, cell, []string{"deleted", "dead-lettered"}[len(r.messages(r.name+".dlq"))])
}

func (r *defaultsRig) checkLease(cell string) {
	r.publish("")
	r.receive()
	m := r.messages(r.name)[0]
	require.WithinRange(r, m.LeaseUntil.Add(-r.duration(cell)), m.EnqueuedAt.Add(-clockSlack), time.Now().Add(clockSlack))
}

func (r *defaultsRig) checkDisconnect(cell string) {
	r.want(ExitOK, "queue update "+r.name+" --lease 1h") // so that only the disconnect can end it
	r.publish("")
	r.receive()
	r.disconnect()
	if cell == "returns" {
		r.awaitSettled()
		require.Len(r, r.messages(r.name), 1)
		return
	}
	require.Equal(r, "stays leased", cell)
	taken, err := r.node.Conn.Take(r.Context(), r.name, client.TakeOptions{Wait: 200 * time.Millisecond})
	r.must(err)
	require.Empty(r, taken)
	require.EqualValues(r, 1, r.queue(r.name).Leased)
}

func (r *defaultsRig) checkResend(cell string) {
	r.resend()
	r.requireStored(cell)
}

func (r *defaultsRig) checkDeduplication(cell string) {
	r.want(ExitOK, "queue update "+r.name+" --dedup-window 1h --dedup-capacity 10")
	r.publish("order-17")
	r.publish("order-17")
	r.requireStored(cell)
}

func (r *defaultsRig) requireStored(cell string) {
	require.Equal(r, cell, map[int]string{1: "once", 2: "twice"}[len(r.messages(r.name))])
}

// TestExamplesOfGuides runs the shell examples of each pattern guide, in order, on a new node. A comment
// "prints: a, b" gives the lines of a command's output.
func TestExamplesOfGuides(t *testing.T) {
	t.Parallel()
	for _, guide := range []string{"work-queues", "retries", "dead-letters", "publish-subscribe", "ordering", "ttl-and-delays", "exactly-once", "backpressure", "unique-jobs"} {
		t.Run(guide, func(t *testing.T) {
			page, err := os.ReadFile("../../../../docs/guides/" + guide + ".md")
			require.NoError(t, err)
			s, blocks := newSite(t), strings.Split(string(page), "\n```sh\n")[1:]
			require.NotEmpty(t, blocks)
			for _, block := range blocks {
				block, _, _ = strings.Cut(block, "```")
				for line := range strings.Lines(block) {
					line, comment, _ := strings.Cut(line, " # ")
					if strings.Contains(line, "--follow") { // it never ends
						continue
					}
					args := shellWords(line)[1:]
					if args[0] == "consume" { // --count ends it, also on a slow machine
						args = append(args, "--idle", "1m")
					}
					r := ferryContext(t.Context(), s.env, "", args...)
					require.Equal(t, ExitOK, r.code, "%s: %s", line, r.err)
					if want, ok := strings.CutPrefix(comment, "prints: "); ok {
						require.Equal(t, strings.ReplaceAll(want, ", ", "\n"), r.out, line)
					}
				}
			}
		})
	}
}
