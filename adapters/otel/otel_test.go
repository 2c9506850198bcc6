package ferryotel_test

import (
	"context"
	"errors"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.opentelemetry.io/otel/codes"
	sdk "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"go.opentelemetry.io/otel/trace"
	"go.opentelemetry.io/otel/trace/noop"

	ferryotel "github.com/ferrymq/ferrymq/adapters/otel"
	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes/nodestest"
)

const (
	foreignTrace  = "0af7651916cd43dd8448eb211c80319c"
	foreignParent = "00-" + foreignTrace + "-b7ad6b7169203331-01"
)

// traced is a connection whose spans are recorded.
type traced struct {
	*client.Conn
	t     *testing.T
	ctx   context.Context // has the span of the program
	spans *tracetest.SpanRecorder
}

func dial(t *testing.T, cluster nodestest.Cluster, o ferryotel.Options, queues ...string) traced {
	spans := tracetest.NewSpanRecorder()
	o.TracerProvider = sdk.NewTracerProvider(sdk.WithSpanProcessor(spans))
	conn := cluster.Dial(t, ferryotel.New(o).DialOptions()...)
	ctx, _ := o.TracerProvider.Tracer("test").Start(t.Context(), "checkout")
	for _, queue := range queues {
		require.NoError(t, conn.CreateQueue(ctx, queue, client.QueueSettings{FailureLimit: 1, Dedup: time.Minute, DedupCapacity: 10}))
	}
	return traced{conn, t, ctx, spans}
}

// span waits until a span with the name has ended, and returns the first one.
func (c traced) span(name string) (span sdk.ReadOnlySpan) {
	c.t.Helper()
	require.Eventually(c.t, func() bool {
		ended := c.spans.Ended()
		i := slices.IndexFunc(ended, func(s sdk.ReadOnlySpan) bool { return s.Name() == name })
		if i >= 0 {
			span = ended[i]
		}
		return i >= 0
	}, time.Minute, 5*time.Millisecond, "no span %q", name)
	return span
}

// chain checks that each span is the child of the one before it, and the first that of the program.
func (c traced) chain(names ...string) {
	c.t.Helper()
	parent := trace.SpanContextFromContext(c.ctx)
	for _, name := range names {
		span := c.span(name)
		assert.Equal(c.t, parent.SpanID(), span.Parent().SpanID(), "the parent of %q", name)
		parent = span.SpanContext()
	}
}

func (c traced) publish(queue string, m client.Message) client.Receipt {
	receipt, err := c.Publish(c.ctx, queue, m)
	require.NoError(c.t, err)
	return receipt
}

func (c traced) consume(queue string, h client.Handler) {
	_, err := c.Consume(c.ctx, queue, h)
	require.NoError(c.t, err)
}

func ack(context.Context, *client.Delivery) error { return nil }

func attributes(span sdk.ReadOnlySpan) map[string]any {
	all := map[string]any{}
	for _, a := range span.Attributes() {
		all[string(a.Key)] = a.Value.AsInterface()
	}
	return all
}

func TestSpans(t *testing.T) {
	cluster := nodestest.Start(t, nodes.Options{Nodes: 1})
	for name, test := range map[string]func(*testing.T, nodestest.Cluster){
		"follow the conventions":                   followTheConventions,
		"record errors":                            recordErrors,
		"follow a Tx":                              followATx,
		"follow a request":                         followARequest,
		"continue the trace of another program":    continueAForeignTrace,
		"begin a trace with NewTraces":             beginATrace,
		"do not make a duplicate a conflict":       keepDuplicates,
		"leave the headers alone without a tracer": leaveHeadersAlone,
	} {
		t.Run(name, func(t *testing.T) { test(t, cluster) })
	}
}

func followTheConventions(t *testing.T, cluster nodestest.Cluster) {
	c := dial(t, cluster, ferryotel.Options{}, "orders")
	receipt := c.publish("orders", client.Message{CorrelationID: "o-17"})
	c.consume("orders", ack)
	c.chain("publish orders", "process orders", "ack orders")
	for _, want := range []struct {
		op, opType string
		kind       trace.SpanKind
	}{{"publish", "send", trace.SpanKindProducer}, {"process", "process", trace.SpanKindConsumer}, {"ack", "settle", trace.SpanKindClient}} {
		span := c.span(want.op + " orders")
		assert.Equal(t, want.kind, span.SpanKind())
		assert.Equal(t, codes.Unset, span.Status().Code)
		assert.Subset(t, attributes(span), map[string]any{
			"messaging.system.name": "ferrymq", "messaging.operation.name": want.op, "messaging.operation.type": want.opType,
			"messaging.destination.name": "orders", "messaging.message.id": receipt.ID.String(), "messaging.message.conversation_id": "o-17",
		})
	}
	links := c.span("process orders").Links()
	require.Len(t, links, 1)
	assert.Equal(t, c.span("publish orders").SpanContext().SpanID(), links[0].SpanContext.SpanID())
}

func recordErrors(t *testing.T, cluster nodestest.Cluster) {
	c := dial(t, cluster, ferryotel.Options{}, "fails", "panics")
	require.NoError(t, c.PublishAsync(c.ctx, "missing", client.Message{}, nil))
	c.publish("fails", client.Message{})
	c.publish("panics", client.Message{})
	c.consume("fails", func(context.Context, *client.Delivery) error { return errors.New("no stock") })
	c.consume("panics", func(context.Context, *client.Delivery) error { panic("oops") })
	for name, errorType := range map[string]string{"publish missing": "not_found", "process fails": "*errors.errorString", "process panics": "panic"} {
		assert.Equal(t, codes.Error, c.span(name).Status().Code, name)
		assert.Equal(t, errorType, attributes(c.span(name))["error.type"], name)
	}
	c.chain("publish fails", "process fails", "nack fails")
	c.chain("publish panics", "process panics", "nack panics")
}

func followATx(t *testing.T, cluster nodestest.Cluster) {
	c := dial(t, cluster, ferryotel.Options{}, "in", "out")
	c.publish("in", client.Message{})
	c.consume("in", func(ctx context.Context, d *client.Delivery) error {
		tx := c.NewTx()
		tx.Ack(d)
		tx.Publish("out", d.Message) // with the context of the first publish in its header
		_, err := tx.Commit(ctx)
		return err
	})
	c.consume("out", ack)
	c.chain("publish in", "process in", "publish out", "process out", "ack out")
	c.chain("publish in", "process in", "ack in")
}

func followARequest(t *testing.T, cluster nodestest.Cluster) {
	c := dial(t, cluster, ferryotel.Options{}, "prices")
	_, err := c.Respond(c.ctx, "prices", func(context.Context, *client.Delivery) (client.Message, error) { return client.Message{}, nil })
	require.NoError(t, err)
	response, err := c.Request(c.ctx, "prices", client.Message{})
	require.NoError(t, err)
	c.chain("request prices", "process prices", "reply prices")
	c.chain("request prices", "process prices", "ack prices")
	carried := ferryotel.New(ferryotel.Options{}).Extract(t.Context(), response.Header)
	assert.Equal(t, c.span("reply prices").SpanContext().SpanID(), trace.SpanContextFromContext(carried).SpanID())
}

func continueAForeignTrace(t *testing.T, cluster nodestest.Cluster) {
	c, plain := dial(t, cluster, ferryotel.Options{}, "foreign", "untraced"), cluster.Dial(t)
	for queue, header := range map[string]client.Header{"foreign": {"Traceparent": {foreignParent}}, "untraced": {"traceparent": {"nonsense"}}} {
		_, err := plain.Publish(t.Context(), queue, client.Message{Header: header})
		require.NoError(t, err)
		c.consume(queue, ack)
	}
	assert.Equal(t, foreignTrace, c.span("process foreign").SpanContext().TraceID().String())
	assert.False(t, c.span("process untraced").Parent().IsValid(), "the span of Consume is no parent")
	assert.Empty(t, c.span("process untraced").Links())
}

func beginATrace(t *testing.T, cluster nodestest.Cluster) {
	c := dial(t, cluster, ferryotel.Options{NewTraces: true}, "jobs")
	c.publish("jobs", client.Message{})
	c.consume("jobs", ack)
	assert.False(t, c.span("process jobs").Parent().IsValid())
	assert.Len(t, c.span("process jobs").Links(), 1)
}

func keepDuplicates(t *testing.T, cluster nodestest.Cluster) {
	c := dial(t, cluster, ferryotel.Options{}, "once")
	first := c.publish("once", client.Message{DedupID: "a"})
	assert.True(t, c.publish("once", client.Message{DedupID: "a"}).Duplicate)
	assert.Equal(t, first.ID.String(), attributes(c.spans.Ended()[1])["messaging.message.id"])
}

func leaveHeadersAlone(t *testing.T, _ nodestest.Cluster) {
	m := client.Message{Header: client.Header{"traceparent": {foreignParent}}}
	tracer := ferryotel.New(ferryotel.Options{TracerProvider: noop.NewTracerProvider()})
	tracer.Publish(t.Context(), client.Outgoing{Op: "publish", Queue: "q", Message: &m})(client.Receipt{}, nil)
	assert.Equal(t, client.Header{"traceparent": {foreignParent}}, m.Header)
}
