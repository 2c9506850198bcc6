package httpapi_test

import (
	"strings"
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
