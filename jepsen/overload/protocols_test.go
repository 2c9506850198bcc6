//go:build e2e && linux

package overload

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"net"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"

	"github.com/ferrymq/ferrymq/client"
)

// protocol is a column of the table.
type protocol struct {
	name    string
	connect func(context.Context, addresses, dialer) (link, error)
}

var protocols = []protocol{
	{"native", connectNative}, {"amqp", connectAMQP}, {"sqs", connectSQS}, {"http", connectHTTP}, {"amqp10", connectAMQP10},
}

// addresses are the ports of a node.
type addresses struct{ native, amqp, api string }

// link is the connection of one client.
type link interface {
	// publish sends n messages as fast as the protocol allows, and waits until all are confirmed.
	publish(ctx context.Context, queue string, body []byte, n int) error
	// consume receives and acks messages until ctx ends.
	consume(ctx context.Context, queue string, received func(body []byte)) error
	close()
}

var errRefused = errors.New("refused for lack of memory")

// named wraps errRefused around an error that names the node's memory.
func named(err error) error {
	if err != nil && strings.Contains(err.Error(), "memory") {
		return fmt.Errorf("%w: %w", errRefused, err)
	}
	return err
}

type dialer func(ctx context.Context, address string) (net.Conn, error)

func dial(ctx context.Context, address string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, "tcp", address)
}

// dialPausing makes connections that stop reading within their first large message, until resume is closed.
func dialPausing(resume <-chan struct{}) dialer {
	return func(ctx context.Context, address string) (net.Conn, error) {
		nc, err := dial(ctx, address)
		if err != nil {
			return nil, err
		}
		closed := make(chan struct{})
		return &stallingConn{Conn: nc, left: 16 << 10, resume: resume, closed: closed, end: sync.OnceFunc(func() { close(closed) })}, nil
	}
}

type stallingConn struct {
	net.Conn
	left           int
	resume, closed <-chan struct{}
	end            func()
}

func (c *stallingConn) Read(b []byte) (int, error) {
	if c.left == 0 {
		select {
		case <-c.closed:
			return 0, net.ErrClosed
		case <-c.resume:
			c.left = math.MaxInt
			_ = c.SetReadDeadline(time.Time{}) // it has passed during the pause
		}
	}
	n, err := c.Conn.Read(b[:min(len(b), c.left)])
	c.left -= n
	return n, err
}

func (c *stallingConn) Close() error {
	c.end()
	return c.Conn.Close()
}

type nativeLink struct{ conn *client.Conn }

func connectNative(ctx context.Context, at addresses, d dialer) (link, error) {
	// Dial would wait until the node has room. Its error has the reason of the first attempt.
	attempt, giveUp := context.WithCancel(ctx)
	defer giveUp()
	var again atomic.Bool
	oneNode := func(ctx context.Context, _ string) (net.Conn, error) {
		if again.Swap(true) {
			giveUp()
		}
		return d(ctx, at.native)
	}
	conn, err := client.Dial(attempt, "ferry://"+at.native, client.WithDialer(oneNode), client.WithFollowLeader(false),
		client.WithRetryBusy(), client.WithRequestTimeout(patience))
	if err = named(err); unlessRefused(err) != nil && again.Load() && ctx.Err() == nil {
		return connectNative(ctx, at, d) // the attempt has timed out on a busy machine
	}
	return nativeLink{conn}, err
}

func (l nativeLink) publish(ctx context.Context, queue string, body []byte, n int) (err error) {
	results := make(chan error, n)
	for i := 0; i < n && err == nil; i++ {
		err = l.conn.PublishAsync(ctx, queue, client.Message{Body: body}, func(_ client.Receipt, err error) { results <- err })
	}
	for i := 0; i < n && err == nil; i++ {
		err = <-results
	}
	return err
}

func (l nativeLink) consume(ctx context.Context, queue string, received func([]byte)) error {
	k, err := l.conn.Consume(ctx, queue, func(_ context.Context, d *client.Delivery) error {
		received(d.Body)
		return nil
	}, client.WithPrefetch(32))
	if err != nil {
		return err
	}
	<-k.Done()
	return k.Err()
}

func (l nativeLink) close() { _ = l.conn.Close() }

type amqpLink struct {
	socket  net.Conn
	channel *amqp.Channel
	closed  chan *amqp.Error
}

func connectAMQP(ctx context.Context, at addresses, d dialer) (link, error) {
	socket, err := d(ctx, at.amqp)
	if err != nil {
		return nil, err
	}
	l := &amqpLink{socket: socket}
	defer context.AfterFunc(ctx, l.close)()
	conn, err := amqp.DialConfig("amqp://"+at.amqp, amqp.Config{Dial: func(_, _ string) (net.Conn, error) { return socket, nil }})
	if errors.Is(err, amqp.ErrVhost) {
		err = errRefused // the library hides the reason of every refused connection.open
	}
	if err == nil {
		l.channel, err = conn.Channel()
	}
	if err == nil {
		l.closed = l.channel.NotifyClose(make(chan *amqp.Error, 1))
		err = l.channel.Confirm(false)
	}
	if err != nil {
		l.close()
	}
	return l, named(err)
}

func (l *amqpLink) publish(ctx context.Context, queue string, body []byte, n int) (err error) {
	defer func() {
		if err != nil && l.channel.IsClosed() {
			err = fmt.Errorf("%w: %v", err, <-l.closed)
		}
	}()
	confirms := make([]*amqp.DeferredConfirmation, n)
	for i := range confirms {
		if confirms[i], err = l.channel.PublishWithDeferredConfirm("", queue, false, false, amqp.Publishing{Body: body}); err != nil {
			return err
		}
	}
	for i, c := range confirms {
		if acked, err := c.WaitContext(ctx); !acked {
			return errors.Join(fmt.Errorf("message %d of %d was not confirmed", i+1, n), err)
		}
	}
	return nil
}

func (l *amqpLink) consume(_ context.Context, queue string, received func([]byte)) error {
	deliveries, err := l.channel.Consume(queue, "", false, false, false, false, nil)
	if err != nil {
		return named(err)
	}
	for d := range deliveries {
		if d.Ack(false) == nil {
			received(d.Body)
		}
	}
	return fmt.Errorf("the consumer of %s has ended: %v", queue, <-l.closed)
}

func (l *amqpLink) close() { _ = l.socket.Close() }

// webLink is a connection to the port of HTTP and SQS.
type webLink struct {
	url       string
	transport *http.Transport
}

func newWebLink(at addresses, d dialer) webLink {
	return webLink{"http://" + at.api, &http.Transport{
		DialContext: func(ctx context.Context, _, address string) (net.Conn, error) { return d(ctx, address) },
	}}
}

// call returns the answer to a request. Like an SDK, it repeats one that the node has asked to send again.
func (l webLink) call(ctx context.Context, method, path string, header http.Header, body []byte) ([]byte, error) {
	for ; ; time.Sleep(200 * time.Millisecond) {
		request, err := http.NewRequestWithContext(ctx, method, l.url+path, bytes.NewReader(body))
		if err != nil {
			return nil, err
		}
		request.Header = header
		response, err := l.transport.RoundTrip(request)
		if err != nil {
			return nil, err
		}
		answer := bytes.NewBuffer(make([]byte, 0, response.ContentLength+2*bytes.MinRead))
		_, err = answer.ReadFrom(response.Body)
		switch err = errors.Join(err, response.Body.Close()); {
		case err != nil || response.StatusCode == http.StatusOK:
			return answer.Bytes(), err
		case response.Header.Get("Retry-After") == "":
			return nil, fmt.Errorf("%s: %s", response.Status, answer)
		}
	}
}

func (l webLink) close() { l.transport.CloseIdleConnections() }

// valuesOf returns the texts of a JSON field. Decoding the bodies would make the test slower than the node.
func valuesOf(answer []byte, field string) (values [][]byte) {
	for _, rest := range bytes.Split(answer, []byte(`"`+field+`":"`))[1:] {
		values = append(values, rest[:bytes.IndexByte(rest, '"')])
	}
	return values
}

func encode(f fields) []byte {
	text, err := json.Marshal(f)
	if err != nil {
		panic(err)
	}
	return text
}

type httpLink struct{ webLink }

func connectHTTP(ctx context.Context, at addresses, d dialer) (link, error) {
	l := httpLink{newWebLink(at, d)}
	_, err := l.call(ctx, http.MethodGet, "/v1/whoami", http.Header{}, nil)
	return l, err
}

func (l httpLink) post(ctx context.Context, path string, body []byte) ([]byte, error) {
	return l.call(ctx, http.MethodPost, "/v1/"+path, http.Header{}, body)
}

func (l httpLink) publish(ctx context.Context, queue string, body []byte, n int) (err error) {
	for i := 0; i < n && err == nil; i++ {
		_, err = l.post(ctx, "queues/"+queue+"/messages", body)
	}
	return err
}

func (l httpLink) consume(ctx context.Context, queue string, received func([]byte)) error {
	for {
		answer, err := l.post(ctx, "queues/"+queue+"/take?max=32&wait_ms=20000", nil)
		if err != nil {
			return err
		}
		var items []fields
		for _, handle := range valuesOf(answer, "handle") {
			items = append(items, fields{"handle": string(handle), "action": "ack"})
		}
		for _, body := range valuesOf(answer, "body") {
			received(body)
		}
		if items != nil {
			_, err = l.post(ctx, "settle", encode(fields{"items": items}))
		}
		if err != nil {
			return err
		}
	}
}

type sqsLink struct{ webLink }

func connectSQS(ctx context.Context, at addresses, d dialer) (link, error) {
	l := sqsLink{newWebLink(at, d)}
	_, err := l.ask(ctx, "ListQueues", encode(fields{"QueueNamePrefix": "none"}))
	return l, err
}

func (l sqsLink) ask(ctx context.Context, action string, body []byte) ([]byte, error) {
	return l.call(ctx, http.MethodPost, "/", http.Header{"X-Amz-Target": {"AmazonSQS." + action}}, body)
}

func (l sqsLink) publish(ctx context.Context, queue string, body []byte, n int) (err error) {
	request := fmt.Appendf(nil, `{"QueueUrl":"/1/%s","MessageBody":"%s"}`, queue, body)
	for i := 0; i < n && err == nil; i++ {
		_, err = l.ask(ctx, "SendMessage", request)
	}
	return err
}

// poll receives messages once, deletes those for which work succeeds, and returns all bodies.
func (l sqsLink) poll(ctx context.Context, queue string, work func(body []byte) bool) ([][]byte, error) {
	answer, err := l.ask(ctx, "ReceiveMessage", encode(fields{"QueueUrl": "/1/" + queue, "MaxNumberOfMessages": 10, "WaitTimeSeconds": 20}))
	if err != nil {
		return nil, err
	}
	var entries []fields
	bodies := valuesOf(answer, "Body")
	for i, handle := range valuesOf(answer, "ReceiptHandle") {
		if work(bodies[i]) {
			entries = append(entries, fields{"Id": fmt.Sprint(i), "ReceiptHandle": string(handle)})
		}
	}
	if entries != nil {
		_, err = l.ask(ctx, "DeleteMessageBatch", encode(fields{"QueueUrl": "/1/" + queue, "Entries": entries}))
	}
	return bodies, err
}

func (l sqsLink) consume(ctx context.Context, queue string, received func([]byte)) error {
	for {
		bodies, err := l.poll(ctx, queue, func([]byte) bool { return true })
		if err != nil {
			return err
		}
		for _, body := range bodies {
			received(body)
		}
	}
}
