// Command session records the frames between a node and the Go client that this command is
// compiled with. It prints one frame per line: ">" from the client, "<" from the node. The
// node must be without data, the only one of its cluster, and at its newest machine version.
// Start it with --node one and --message-max 2MiB.
// Purge a missing queue three times first, so that its log is longer than a new one. Run the
// command in a checkout of the released build:
//
//	go run ./cmd/ferry/internal/cli/testdata/session ferry://127.0.0.1:7700 > session.txt
package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log"
	"net"
	"os"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	prefaceSize = 32
	headerSize  = 16

	// pause after a consumer, so that its end is an entry of the log without other commands
	// in every recording.
	pause = 200 * time.Millisecond
)

// recorder prints the frames of one connection, in the order in which they ended.
type recorder struct {
	net.Conn
	mu   *sync.Mutex
	sent []byte
	got  []byte
	open bool // the preface is printed
}

func (r *recorder) Write(b []byte) (int, error) {
	r.mu.Lock()
	r.sent = append(r.sent, b...)
	if !r.open && len(r.sent) >= prefaceSize {
		fmt.Printf("> %x\n", r.sent[:prefaceSize])
		r.sent, r.open = r.sent[prefaceSize:], true
	}
	r.sent = printFrames(">", r.sent)
	r.mu.Unlock()
	return r.Conn.Write(b)
}

func (r *recorder) Read(b []byte) (int, error) {
	n, err := r.Conn.Read(b)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.got = printFrames("<", append(r.got, b[:n]...))
	return n, err
}

func printFrames(from string, b []byte) []byte {
	for len(b) >= headerSize {
		size := headerSize + int(binary.BigEndian.Uint32(b))
		if len(b) < size {
			break
		}
		fmt.Printf("%s %x\n", from, b[:size])
		b = b[size:]
	}
	return b
}

var steps = []func(context.Context, *client.Conn){queues, messages, topics, operators}

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	var mu sync.Mutex
	c, err := client.Dial(ctx, os.Args[1], client.WithName("billing"), client.WithHeartbeat(time.Minute),
		client.WithDialer(func(ctx context.Context, addr string) (net.Conn, error) {
			conn, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
			return &recorder{Conn: conn, mu: &mu}, err
		}))
	must(err)
	for _, step := range steps {
		step(ctx, c)
	}
	must(c.Close())
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// refused ends the program unless the cluster answered with this error.
func refused(err, with error) {
	if !errors.Is(err, with) {
		log.Fatalf("%v, and not %v", err, with)
	}
}

func queues(ctx context.Context, c *client.Conn) {
	must(c.CreateQueue(ctx, "jobs", client.QueueSettings{FailureLimit: 2, Retry: client.RetryPolicy{Kind: client.RetryImmediate}}))
	must(c.CreateQueue(ctx, "jobs", client.QueueSettings{FailureLimit: 2, Retry: client.RetryPolicy{Kind: client.RetryImmediate}}))
	refused(c.CreateQueue(ctx, "jobs", client.QueueSettings{}), client.ErrConflict)
	must(c.CreateQueue(ctx, "small", client.QueueSettings{
		MaxMessages: 2, Lease: time.Minute, DLQMessages: 5, DLQBytes: 1 << 20, TTL: time.Hour, ExpiredDead: true,
		StarvationGuard: 7, GroupFailure: client.GroupPark, GroupBatch: 3, Fair: true, Dedup: time.Hour, DedupCapacity: 10,
		Breaker: true, DispatchRate: 1000, DispatchBurst: 100,
	}))
	must(c.ChangeQueue(ctx, "small", client.QueueChange{Named: api.AllSettings, Settings: client.QueueSettings{
		MaxMessages: 2, GroupFailure: client.GroupPark, Fair: true, Dedup: time.Hour, DedupCapacity: 10, Breaker: true,
	}}))
	must(c.SetTenantWeight(ctx, "small", "acme", 3))
	must(c.CreateQueue(ctx, "unwanted", client.QueueSettings{}))
	must(c.DeleteQueue(ctx, "unwanted", client.IfEmpty(), client.IfUnused()))
	refused(c.DeleteQueue(ctx, "unwanted"), client.ErrNotFound)
}

func messages(ctx context.Context, c *client.Conn) {
	publish := func(queue string, m client.Message) {
		_, err := c.Publish(ctx, queue, m)
		must(err)
	}
	publish("jobs", client.Message{
		Body: []byte("one"), ContentType: "text/plain", CorrelationID: "c1", Header: client.Header{"trace": {"a", "b"}},
		Priority: client.Priority(9), TTL: time.Hour,
	})
	_, err := c.PublishBatch(ctx, "jobs", []client.Message{{Body: []byte("two")}, {Body: []byte("three")}, {Body: []byte("later"), Delay: time.Hour}})
	must(err)
	publish("small", client.Message{Body: []byte("first"), DedupID: "id", GroupKey: "g", Tenant: "acme"})
	publish("small", client.Message{Body: []byte("first"), DedupID: "id", GroupKey: "g", Tenant: "acme"})
	_, err = c.Publish(ctx, "small", client.Message{Body: []byte("other"), DedupID: "id"})
	refused(err, client.ErrConflict)
	_, err = c.Publish(ctx, "nowhere", client.Message{Body: []byte("lost")})
	refused(err, client.ErrNotFound)

	n := 0
	for d, err := range c.Messages(ctx, "jobs", client.WithPrefetch(1)) {
		must(err)
		switch n++; n {
		case 1:
			must(d.Ack(ctx))
		case 2:
			must(d.Extend(ctx))
			must(d.Nack(ctx, client.WithError("no connection"), client.WithReason(client.ReasonDownstream)))
		case 3:
			must(d.Reject(ctx, "no such customer"))
		case 4:
			tx := c.NewTx()
			tx.Ack(d)
			tx.Publish("small", client.Message{Body: []byte("result"), Tenant: "globex"})
			_, err := tx.Commit(ctx)
			must(err)
		}
		if n == 4 {
			break
		}
	}
	time.Sleep(pause)

	once, cancel := context.WithTimeout(ctx, 100*time.Millisecond) // less than the pause before it is sent again
	defer cancel()
	_, err = c.Publish(once, "small", client.Message{Body: []byte("no room")})
	refused(err, client.ErrBusy)
}

func topics(ctx context.Context, c *client.Conn) {
	must(c.CreateTopic(ctx, "events", client.TopicSettings{Dedup: time.Hour, DedupCapacity: 10}))
	must(c.Subscribe(ctx, client.Subscription{Topic: "events", Queue: "paid", Filter: "order.*.paid", Required: true}))
	must(c.Subscribe(ctx, client.Subscription{Topic: "events", Queue: "audit", Session: true}))
	refused(c.Subscribe(ctx, client.Subscription{Topic: "events", Queue: "paid", Filter: "order.>"}), client.ErrConflict)
	_, err := c.Publish(ctx, "events", client.Message{Body: []byte("order 7"), Subject: "order.7.paid"})
	must(err)
	_, err = c.Publish(ctx, "events", client.Message{Body: []byte("order 7"), Subject: "order.7.sent"})
	must(err)
	for d, err := range c.Messages(ctx, "paid", client.WithoutAcks(), client.WithLimit(1)) {
		must(err)
		log.Printf("paid: %s", d.Body)
		break
	}
	time.Sleep(pause)
	must(c.DeleteTopic(ctx, "events"))
}

func operators(ctx context.Context, c *client.Conn) {
	_, err := c.Queue(ctx, "small")
	must(err)
	for _, err := range c.Queues(ctx, "") {
		must(err)
	}
	for _, err := range c.Tenants(ctx, "small") {
		must(err)
	}
	_, err = c.Redrive(ctx, client.RedriveOptions{From: "jobs.dlq"})
	must(err)
	for m, err := range c.BrowseMessages(ctx, "jobs", client.Filter{}) {
		must(err)
		log.Printf("browsed: %d %s %s", m.Place, m.State, m.Message.Body)
	}
	_, err = c.Explain(ctx, "jobs")
	must(err)
	must(c.PauseQueue(ctx, "jobs"))
	must(c.ResumeQueue(ctx, "jobs"))
	must(c.OpenBreaker(ctx, "small"))
	must(c.CloseBreaker(ctx, "small"))
	_, err = c.ResumeGroup(ctx, "small", "g")
	log.Print("resumed: ", err)
	_, err = c.PurgeQueue(ctx, "jobs")
	must(err)
	_, err = c.Ping(ctx)
	must(err)
}
