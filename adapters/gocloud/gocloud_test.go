package ferrypubsub

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"gocloud.dev/gcerrors"
	"gocloud.dev/pubsub"
	"gocloud.dev/pubsub/driver"
	"gocloud.dev/pubsub/drivertest"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes/nodestest"
)

type harness struct {
	conn  *client.Conn
	names atomic.Int64
}

func (h *harness) newName() string { return fmt.Sprint("test-", h.names.Add(1)) }

func (h *harness) CreateTopic(ctx context.Context, _ string) (driver.Topic, func(), error) {
	t := &topic{shared{h.conn}, h.newName()}
	return t, func() {}, h.conn.CreateTopic(ctx, t.name, client.TopicSettings{})
}

func (h *harness) MakeNonexistentTopic(context.Context) (driver.Topic, error) {
	return &topic{shared{h.conn}, "missing"}, nil
}

func (h *harness) CreateSubscription(ctx context.Context, t driver.Topic, _ string) (driver.Subscription, func(), error) {
	s := newSubscription(h.conn, h.newName(), nil)
	return s, s.cancel, h.conn.Subscribe(ctx, client.Subscription{Topic: t.(*topic).name, Queue: s.queue})
}

func (h *harness) MakeNonexistentSubscription(context.Context) (driver.Subscription, func(), error) {
	s := newSubscription(h.conn, "missing", nil)
	return s, s.cancel, nil
}

func (*harness) Close()                              {}
func (*harness) MaxBatchSizes() (int, int)           { return 0, 0 }
func (*harness) SupportsMultipleSubscriptions() bool { return true }

// asTest checks the types that the documentation of the package lists.
type asTest struct{}

func want(ok bool, what string) error {
	if !ok {
		return errors.New("As gave no " + what)
	}
	return nil
}

func (asTest) Name() string { return "types of the client" }

func (asTest) TopicCheck(t *pubsub.Topic) error {
	var conn *client.Conn
	return want(t.As(&conn) && conn != nil, "connection")
}

func (asTest) SubscriptionCheck(s *pubsub.Subscription) error {
	var conn *client.Conn
	return want(s.As(&conn) && conn != nil, "connection")
}

func (asTest) TopicErrorCheck(t *pubsub.Topic, err error) error {
	var e *client.Error
	return want(t.ErrorAs(err, &e) && e.Is(client.ErrNotFound), "error")
}

func (asTest) SubscriptionErrorCheck(s *pubsub.Subscription, err error) error {
	var e *client.Error
	return want(s.ErrorAs(err, &e) && e.Is(client.ErrNotFound), "error")
}

func (asTest) BeforeSend(as func(any) bool) error {
	var m *client.Message
	if as(&m) {
		m.GroupKey = "set before the send"
	}
	return want(m != nil, "message")
}

func (asTest) AfterSend(as func(any) bool) error {
	var r client.Receipt
	return want(as(&r) && r.Queues == 1, "receipt")
}

func (asTest) MessageCheck(m *pubsub.Message) error {
	var d *client.Delivery
	return want(m.As(&d) && d.GroupKey == "set before the send", "delivery")
}

func TestConformance(t *testing.T) {
	h := &harness{conn: nodestest.Start(t, nodes.Options{Nodes: 1}).Dial(t)}
	drivertest.RunConformanceTests(t, func(context.Context, *testing.T) (drivertest.Harness, error) { return h, nil },
		[]drivertest.AsTest{asTest{}})
}

func TestURLsUseTheClusterOfTheEnvironment(t *testing.T) {
	cluster := nodestest.Start(t, nodes.Options{Nodes: 1, Secure: true})
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	require.NoError(t, cluster.Dial(t).CreateQueue(ctx, "shop.Orders", client.QueueSettings{}))
	assert.True(t, pubsub.DefaultURLMux().ValidTopicScheme(Scheme) && pubsub.DefaultURLMux().ValidSubscriptionScheme(Scheme))
	mux, opener := new(pubsub.URLMux), new(envOpener) // the registered one would outlive the cluster
	mux.RegisterTopic(Scheme, opener)
	mux.RegisterSubscription(Scheme, opener)

	t.Setenv("FERRY_URL", "no URL")
	t.Setenv("FERRY_CREDENTIALS", cluster.Credentials())
	_, err := mux.OpenTopic(ctx, "ferrymq://shop.Orders")
	require.ErrorContains(t, err, "FERRY_URL")
	t.Setenv("FERRY_URL", cluster.URL(0))
	orders, err := mux.OpenTopic(ctx, "ferrymq://shop.Orders")
	require.NoError(t, err)
	defer opener.conn.Close()
	require.NoError(t, orders.Send(ctx, &pubsub.Message{Body: []byte("two chairs")}))
	sub, err := mux.OpenSubscription(ctx, "ferrymq://shop.Orders?prefetch=5")
	require.NoError(t, err)
	m, err := sub.Receive(ctx)
	require.NoError(t, err)
	assert.Equal(t, "two chairs", string(m.Body))
	m.Ack()
	require.NoError(t, errors.Join(sub.Shutdown(ctx), orders.Shutdown(ctx)))

	for url, cause := range map[string]string{
		"ferrymq://":                    "looks like",
		"ferrymq://host:7700/orders":    "looks like",
		"ferrymq://orders?prefech=1":    `unknown parameter "prefech"`,
		"ferrymq://orders?prefetch=0":   "prefetch must be",
		"ferrymq://orders?prefetch=%zz": "invalid URL escape",
	} {
		_, err := mux.OpenSubscription(ctx, url)
		assert.ErrorContains(t, err, cause, url)
	}
	_, err = mux.OpenTopic(ctx, "ferrymq://orders?prefetch=1")
	assert.ErrorContains(t, err, "unknown parameter")
}

func TestDriver(t *testing.T) {
	conn := nodestest.Start(t, nodes.Options{Nodes: 1}).Dial(t)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()

	t.Run("Shutdown returns unsettled messages without a failure", func(t *testing.T) {
		require.NoError(t, conn.CreateQueue(ctx, "returned", client.QueueSettings{Lease: time.Hour}))
		_, err := conn.Publish(ctx, "returned", client.Message{})
		require.NoError(t, err)
		for range 2 {
			sub := OpenSubscription(conn, "returned")
			m, err := sub.Receive(ctx)
			require.NoError(t, err)
			var d *client.Delivery
			require.True(t, m.As(&d))
			assert.Zero(t, d.Failures)
			require.NoError(t, sub.Shutdown(ctx))
			m.Ack() // too late
		}
	})

	t.Run("Shutdown counts no failure for a backlog, and an earlier nack does", func(t *testing.T) {
		const jobs = 400
		require.NoError(t, conn.CreateQueue(ctx, "backlog", client.QueueSettings{FailureLimit: 1}))
		_, err := conn.PublishBatch(ctx, "backlog", make([]client.Message, jobs))
		require.NoError(t, err)
		letters := func() int {
			q, err := conn.Queue(ctx, "backlog.dlq")
			require.NoError(t, err)
			return int(q.Ready)
		}
		sub := OpenSubscription(conn, "backlog")
		for i := range jobs / 2 { // Go Cloud fetches more ahead the faster they go
			m, err := sub.Receive(ctx)
			require.NoError(t, err)
			time.Sleep(time.Millisecond) // the job
			if i == 0 {
				m.Nack()
			} else {
				m.Ack()
			}
		}
		require.Eventually(t, func() bool { return letters() == 1 }, time.Minute, 10*time.Millisecond)
		require.NoError(t, sub.Shutdown(ctx))
		assert.Equal(t, 1, letters())
	})

	t.Run("a refused message does not fail the others", func(t *testing.T) {
		require.NoError(t, conn.CreateQueue(ctx, "mixed", client.QueueSettings{}))
		topic := OpenTopic(conn, "mixed")
		defer topic.Shutdown(ctx)
		codes := make(chan gcerrors.ErrorCode)
		for _, size := range []int{1, 1, 17 << 20, 1, 1} {
			go func() { codes <- gcerrors.Code(topic.Send(ctx, &pubsub.Message{Body: make([]byte, size)})) }()
		}
		counts := map[gcerrors.ErrorCode]int{}
		for range 5 {
			counts[<-codes]++
		}
		assert.Equal(t, map[gcerrors.ErrorCode]int{gcerrors.OK: 4, gcerrors.InvalidArgument: 1}, counts)
	})
}
