package declare_test

import (
	"math"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
)

const deliveryTime = "x-opt-delivery-time"

// sendWith publishes a message with headers, and waits for its confirm.
func (c policyClient) sendWith(exchange, key string, headers ...any) {
	c.t.Helper()
	confirm, err := c.PublishWithDeferredConfirm(exchange, key, false, false, amqp.Publishing{Body: []byte("job"), Headers: args(headers...)})
	require.NoError(c.t, err)
	require.True(c.t, confirm.Wait())
}

func TestADeliveryTimeDelaysAMessageExceptInClassicQueues(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	c := newPolicyClient(t, n, "")
	applyFile(t, n, "queues: [{name: native}]")
	run(t, c.Channel, queue("classic", durable), queue("quorum", durable, queueType, "quorum"),
		exchange("delayed", "x-delayed-message", durable, "x-delayed-type", "fanout"))
	names := []string{"classic", "quorum", "native"}
	for _, name := range names {
		run(t, c.Channel, bind("amq.fanout", name, ""), bind("delayed", name, ""))
	}
	later := time.Now().Add(time.Hour)
	for name, x := range map[string]struct {
		exchange string
		headers  []any
		delayed  []uint64 // in the order of names
	}{
		"milliseconds":        {"amq.fanout", []any{deliveryTime, later.UnixMilli()}, []uint64{0, 1, 1}},
		"a fraction":          {"amq.fanout", []any{deliveryTime, float64(later.UnixMilli()) + 0.5}, []uint64{0, 1, 1}},
		"a timestamp":         {"amq.fanout", []any{deliveryTime, later}, []uint64{0, 1, 1}},
		"the end of time":     {"amq.fanout", []any{deliveryTime, int64(math.MaxInt64)}, []uint64{0, 1, 1}},
		"the past":            {"amq.fanout", []any{deliveryTime, int64(math.MinInt64)}, []uint64{0, 0, 0}},
		"no number":           {"amq.fanout", []any{deliveryTime, "tomorrow"}, []uint64{0, 0, 0}},
		"an unused x-delay":   {"amq.fanout", []any{deliveryTime, later.UnixMilli(), "x-delay", 3_600_000}, []uint64{0, 1, 1}},
		"a delay and a time":  {"delayed", []any{deliveryTime, later.UnixMilli(), "x-delay", 3_600_000}, []uint64{1, 1, 1}},
		"the delay ends last": {"delayed", []any{deliveryTime, 1, "x-delay", 3_600_000}, []uint64{1, 1, 1}},
	} {
		c.sendWith(x.exchange, "", x.headers...)
		for i, native := range names {
			q := infoOf(t, n, native)
			assert.Equal(t, []uint64{x.delayed[i], 1 - x.delayed[i]}, []uint64{q.Scheduled, q.Ready}, "%s in %s", name, native)
			_, err := n.Conn.PurgeQueue(t.Context(), native)
			require.NoError(t, err)
		}
	}

	soon := time.Now().Add(200 * time.Millisecond).UnixMilli()
	c.sendWith("", "quorum", deliveryTime, soon)
	assert.Equal(t, soon, c.expect("quorum", "job").Headers[deliveryTime])
	assert.GreaterOrEqual(t, time.Now().UnixMilli(), soon)

	run(t, c.Channel, queue("dying", durable, dlx, "", deadKey, "quorum"))
	c.sendWith("", "dying", deliveryTime, later.UnixMilli())
	require.NoError(t, c.expect("dying", "job").Reject(false))
	c.expect("quorum", "job") // a dead letter is not delayed
}
