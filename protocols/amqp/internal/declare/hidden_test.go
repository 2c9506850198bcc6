package declare_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
)

func TestANameWithoutAnyRightIsDeniedWhateverItsShardIs(t *testing.T) {
	t.Parallel()
	n, ctx := amqptest.StartSecure(t), t.Context()
	applyFile(t, n, "shards: [{name: far, replicas: 1}]")
	ann, conn := login(t, n, owner("ann", "far.>", "near"))
	run(t, ann.Channel, queue("far.q", durable), exchange("near", "fanout", durable))
	assert.ErrorIs(t, conn.Bind(ctx, client.Binding{Source: "near", Destination: "far.q"}), client.ErrOtherShard)
	assert.ErrorIs(t, conn.Internal().ChangeOptions(ctx, "far.q", client.OptionsChange{DeadLetterTarget: new("other")}), client.ErrDenied)
	assert.ErrorIs(t, conn.Subscribe(ctx, client.Subscription{Topic: "other", Queue: "far.s"}), client.ErrDenied)
	amqptest.RequireError(t, bind("other", "far.q", "")(ann.Channel), 403, `no right on "other"`)
}

func TestTheHistoryHasOnlyErrorsOfVisibleQueues(t *testing.T) {
	t.Parallel()
	n, ctx := amqptest.StartSecure(t), t.Context()
	applyFile(t, n, "queues: [{name: secret, dead-letter-to: b}, {name: b, dead-letter-to: c}, {name: c}]")
	u := owner("ann", "b", "c")
	u.Look = u.Consume
	_, ann := login(t, n, u)
	take := func(conn *client.Conn, queue string) client.Taken {
		taken, err := conn.Take(ctx, queue, client.TakeOptions{Wait: time.Minute})
		require.NoError(t, err)
		return taken[0]
	}
	browse := func(conn *client.Conn, queue string) client.BrowsedMessage {
		for m, err := range conn.Browse(ctx, queue, client.Filter{}) {
			require.NoError(t, err)
			return m
		}
		return client.BrowsedMessage{}
	}
	errorsOf := func(history []client.Attempt) (all []string) {
		for _, a := range history {
			all = append(all, a.Error)
		}
		return all
	}
	_, err := n.Conn.Publish(ctx, "secret", client.Message{})
	require.NoError(t, err)
	for _, queue := range []string{"secret", "b", "c"} {
		m := take(n.Conn, queue)
		assert.NotContains(t, errorsOf(browse(ann, strings.Replace(queue, "secret", "b", 1)).History), "secret")
		_, err := n.Conn.Settle(ctx, m.Handle.Reject(queue))
		require.NoError(t, err)
	}
	assert.Equal(t, []string{"", "b", "c"}, errorsOf(browse(ann, "c.dlq").Death.History))
	assert.Equal(t, []string{"", "b", "c"}, errorsOf(take(ann, "c.dlq").Death.History))
	assert.Equal(t, []string{"secret", "b", "c"}, errorsOf(browse(n.Conn, "c.dlq").Death.History))
}

func TestTheKeyOfAWaitingLetterIsHiddenWithItsExchange(t *testing.T) {
	t.Parallel()
	n := amqptest.StartSecure(t)
	setPolicy(t, n.Conn, "", `{"dead-letter-exchange":"secret.x","dead-letter-routing-key":"secret: \"key","dead-letter-strategy":"at-least-once"}`)
	u := owner("ann", "q")
	u.Look = u.Consume
	ann, conn := login(t, n, u)
	run(t, ann.Channel, queue("q", durable, "x-queue-type", "quorum"))
	ann.sendAndReject("q")
	for c, want := range map[*client.Conn]string{n.Conn: `target secret.x with the key "secret: \"key": a letter`, conn: "target (hidden): a letter"} {
		require.Eventually(t, func() bool {
			why, _ := c.Explain(t.Context(), "q")
			return strings.Contains(fmt.Sprint(why), want)
		}, time.Minute, 10*time.Millisecond, want)
	}
}
