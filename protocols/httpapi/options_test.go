package httpapi_test

import (
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/api"
)

func queueOptions(c caller, q string) {
	const options = `{"max_ready":1,"max_priority":0,"drop_dead_letters":true,"expires_after_ms":3600000}`
	c.want(201, "PUT queues/"+q, options)
	c.want(200, "PUT queues/"+q, options).has("done", "exists")
	c.want(409, "PUT queues/"+q, `{"max_ready":2}`)
	c.want(400, "PATCH queues/"+q, `{"max_priority":32}`).says("invalid", "max_priority")
	c.want(200, "POST queues/"+q+"/messages", "old")
	c.want(200, "POST queues/"+q+"/messages", "new")
	c.want(200, "GET queues/"+q).has("ready", 1, "overflowed", 1, "max_ready", 1, "max_priority", 0, "max_ready_bytes", nil, "expires_after_ms", 3600000)
	c.want(200, "GET queues/"+q+api.DeadLetterSuffix).has("ready", 0)

	c.want(200, "PATCH queues/"+q, `{"refuse_when_full":true,"drop_dead_letters":false,"expires_after_ms":0}`)
	c.want(429, "POST queues/"+q+"/messages", "refused")
	c.want(200, "PATCH queues/"+q, `{"max_ready":-1}`)
	c.want(200, "POST queues/"+q+"/messages", "accepted")
	c.want(200, "GET queues/"+q).has("ready", 2, "max_ready", nil, "refuse_when_full", true, "drop_dead_letters", nil, "expires_after_ms", nil)
}

func dial(c caller) *client.Conn {
	conn, err := client.Dial(c.Context(), "ferry://"+c.node.Config.Listen)
	require.NoError(c, err)
	c.Cleanup(func() { _ = conn.Close() })
	return conn
}

func awaitDeleted(c caller, q string) {
	require.EventuallyWithT(c, func(t *assert.CollectT) {
		_, err := c.node.Conn.Queue(c.Context(), q)
		require.ErrorIs(t, err, client.ErrNotFound)
	}, time.Minute, 10*time.Millisecond)
}

func ownedQueue(c caller, q string) {
	ctx, owner := c.Context(), dial(c)
	longest := q + strings.Repeat("x", api.MaxNameBytes-len(q))
	for _, name := range []string{q, longest} {
		_, err := owner.CreateQueueWithOptions(ctx, name, client.QueueSettings{}, client.QueueOptions{Owned: true, Labels: map[string]string{"a": "1"}})
		require.NoError(c, err)
	}
	c.want(200, "GET queues/"+longest+api.DeadLetterSuffix)
	for range 3 {
		c.want(200, "POST queues/"+q+"/messages", "x")
	}
	c.want(200, "GET queues/"+q).has("owned", true, "owner_detached", nil)
	c.want(409, "DELETE queues/"+q).has("error.cause", "locked")
	_, err := c.node.Conn.TouchQueue(ctx, q)
	require.ErrorIs(c, err, client.ErrLocked)
	explained, err := c.node.Conn.Explain(ctx, q)
	require.NoError(c, err)
	require.Equal(c, api.ExplainOwned, explained.Reasons[len(explained.Reasons)-1].Kind)

	touched, err := owner.TouchQueue(ctx, q)
	require.NoError(c, err)
	require.Equal(c, []any{uint64(3), map[string]string{"a": "1"}}, []any{touched.Ready, touched.Labels})
	taken, err := owner.Take(ctx, q, client.TakeOptions{})
	require.NoError(c, err)
	require.EqualValues(c, 2, taken[0].Remaining)
	var deleted uint64
	require.NoError(c, c.node.Conn.DeleteQueue(ctx, q, client.Force(), client.OnlyReady(), client.CountDeleted(&deleted)))
	require.EqualValues(c, 2, deleted)

	_, err = owner.CreateQueueWithOptions(ctx, q, client.QueueSettings{}, client.QueueOptions{Owned: true})
	require.NoError(c, err)
	c.want(204, "DELETE queues/"+q+"?force=true")
	require.NoError(c, owner.Close())
	awaitDeleted(c, longest)
}

// No client sends anything after the publishes, so the leader has to end the times by itself.
func expiringQueue(c caller, q string) {
	c.want(201, "PUT queues/"+q+".target")
	c.want(201, "PUT queues/"+q, `{"ttl_ms":1,"expired_to_dlq":true,"dead_letter_target":"`+q+`.target"}`)
	_, err := c.node.Conn.PublishBatch(c.Context(), q, []client.Message{{Body: []byte("1")}, {Body: []byte("2")}, {Body: []byte("3")}})
	require.NoError(c, err)
	c.want(200, "PATCH queues/"+q, `{"expires_after_ms":1}`)
	awaitDeleted(c, q)
	taken, err := c.node.Conn.Take(c.Context(), q+".target", client.TakeOptions{Max: 5})
	require.NoError(c, err)
	var bodies string
	for _, m := range taken {
		bodies += string(m.Body)
	}
	require.Equal(c, "123", bodies)
}

func optionsOutliveRequestsThatDoNotNameThem(c caller, q string) {
	const options = `{"unique_replace":true,"dlq_ttl_ms":604800000}`
	c.want(201, "PUT topics/"+q+".topic")
	c.want(201, "PUT topics/"+q+".topic/subscriptions/"+q+".sub", options)
	c.want(200, "PUT topics/"+q+".topic/subscriptions/"+q+".sub").has("done", "exists")
	c.want(409, "PUT topics/"+q+".topic/subscriptions/"+q+".sub", `{"dlq_ttl_ms":1}`)
	c.want(201, "PUT queues/"+q, options)
	c.want(200, "PUT queues/"+q).has("done", "exists")
	for _, name := range []string{q, q + ".sub"} {
		_, err := c.node.Conn.Schedules().Create(c.Context(), client.Schedule{Target: name, Name: "daily", Every: 24 * time.Hour})
		require.NoError(c, err)
		c.want(200, "PATCH queues/"+name, `{"lease_ms":5000}`)
		c.want(200, "GET queues/"+name).has("unique", true, "unique_replace", true, "dlq_ttl_ms", 604800000)
		_, err = c.node.Conn.Schedules().Get(c.Context(), name, "daily")
		require.NoError(c, err)
		c.want(400, "PATCH queues/"+name, `{"unique":false,"unique_replace":true}`).says("invalid", "unique is switched off")
		c.want(200, "PATCH queues/"+name, `{"unique":false}`)
		c.want(200, "GET queues/"+name).has("unique", nil, "unique_replace", nil, "dlq_ttl_ms", 604800000)
	}
}

// No client writes anything after the change, so the leader has to end the time by itself.
func expiringDeadLetters(c caller, q string) {
	c.want(201, "PUT queues/"+q, `{"max_ready":0,"dlq_ttl_ms":3600000}`)
	c.want(200, "POST queues/"+q+"/messages", "x")
	expires, err := time.Parse(time.RFC3339, c.want(200, "GET queues/"+q+".dlq/messages").str("messages.0.expires_at"))
	require.NoError(c, err)
	require.WithinDuration(c, time.Now().Add(time.Hour), expires, time.Minute)
	c.want(200, "PATCH queues/"+q, `{"dlq_ttl_ms":300}`)
	require.EventuallyWithT(c, func(t *assert.CollectT) {
		letters, err := c.node.Conn.Queue(c.Context(), q+api.DeadLetterSuffix)
		require.NoError(t, err)
		require.Equal(t, []uint64{0, 1}, []uint64{letters.Ready, letters.Expired})
	}, time.Minute, 10*time.Millisecond)
}

func collectingTake(c caller, q string) {
	c.want(201, "PUT queues/"+q, `{"lease_ms":600000}`)
	c.want(400, "POST queues/"+q+"/take?wait_ms=60000&collect_ms=1").says("invalid", "together")
	c.want(200, "POST queues/"+q+"/messages", "first")
	var publisher sync.WaitGroup
	publisher.Go(func() {
		assert.Eventually(c, func() bool {
			info, err := c.node.Conn.Queue(c.Context(), q)
			return err == nil && info.Leased == 1
		}, time.Minute, 10*time.Millisecond)
		_, err := c.node.Conn.PublishBatch(c.Context(), q, []client.Message{{Body: []byte("second")}, {Body: []byte("third")}})
		assert.NoError(c, err)
	})
	c.want(200, "POST queues/"+q+"/take?max=2&collect_ms=60000").has("messages.0.body", "first", "messages.1.body", "second")
	publisher.Wait()
	c.want(200, "POST queues/"+q+"/take?max=2&collect_ms=50").has("messages.0.body", "third")

	c.want(200, "POST queues/"+q+"/messages", "short lease")
	began := time.Now()
	c.want(200, "POST queues/"+q+"/take?max=2&collect_ms=60000&lease_ms=1000").has("messages.0.body", "short lease")
	if !testing.Short() {
		require.Less(c, time.Since(began), 30*time.Second)
	}
}
