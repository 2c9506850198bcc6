package sqs_test

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/snstopic"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
	"github.com/ferrymq/ferrymq/protocols/sqs"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// awaitTraffic waits until a topic has counted so many publishes, copies and unroutable messages.
func (c *caller) awaitTraffic(topic string, in, out, unroutable uint64) {
	c.Helper()
	require.EventuallyWithT(c, func(t *assert.CollectT) {
		e, err := c.node.Conn.Exchange(c.Context(), nameOf(topic))
		require.NoError(t, err)
		drops, err := c.node.Conn.Drops(c.Context(), "")
		require.NoError(t, err)
		got := []uint64{e.PublishedIn, e.PublishedOut, 0}
		for _, d := range drops {
			if d.Name == e.Name && d.Reason == api.DropUnroutable {
				got[2] = d.Messages
			}
		}
		assert.Equal(t, []uint64{in, out, unroutable}, got)
	}, time.Minute, 10*time.Millisecond)
}

func TestTopicsKnowTheirNotifications(t *testing.T) {
	paid := typed(1, "type", "String", "paid")
	onOneNode(t, map[string]func(c *caller){
		"each publish counts once": func(c *caller) {
			topic := c.topic()
			c.subscriber(topic, "FilterPolicy", `{"type":["paid"]}`)
			c.subscribe(topic, c.queue(), "FilterPolicy", `{"type":["paid"]}`)
			c.publish(topic, "both", paid...)
			c.awaitTraffic(topic, 1, 2, 0)
			c.publish(topic, "nobody")
			c.awaitTraffic(topic, 2, 2, 1)
			nobody := []string{"Message", "nobody"}
			c.snsOK("PublishBatch", batch(topic, nobody, nobody)...)
			c.snsOK("PublishBatch", batch(topic, nobody, slices.Concat(paid, []string{"Message", "both"}))...)
			c.awaitTraffic(topic, 6, 4, 4)
		},
		"another protocol cannot publish": func(c *caller) {
			topic, queue := c.topic(), c.queue()
			require.NoError(c, c.node.Conn.Bind(c.Context(), client.Binding{Source: nameOf(topic), Destination: queue}))
			_, err := c.node.Conn.Route(c.Context(), client.Route{Exchange: nameOf(topic)})
			require.ErrorIs(c, err, client.ErrDenied)
			require.ErrorContains(c, err, "denied: the exchange "+nameOf(topic)+" is a topic of SNS: publish through SNS")
			require.Equal(c, "0 0 0", c.counts(queue))
		},
		"a FIFO topic decides by the first message with an ID": func(c *caller) {
			topic := c.topic("FifoTopic", "true")
			queue := c.subscriber(topic, "FilterPolicy", `{"type":["paid"]}`)
			first := c.publish(topic, "nobody", inGroup("g", "1")...).Result.SequenceNumber
			require.NotEmpty(c, first)
			require.Equal(c, first, c.publish(topic, "repeated", slices.Concat(paid, inGroup("g", "1"))...).Result.SequenceNumber)
			c.publish(topic, "new", slices.Concat(paid, inGroup("g", "2"))...)
			require.Equal(c, []string{"new"}, bodies(c.receive(queue)))
			info, err := c.node.Conn.Queue(c.Context(), queue)
			require.NoError(c, err)
			require.Zero(c, info.DedupIDs)
		},
		"a standard queue gets each message of a FIFO topic once, and its groups do not block": func(c *caller) {
			topic, standard := c.topic("FifoTopic", "true"), c.queue()
			ordered := c.subscriber(topic)
			c.subscribe(topic, standard, "RawMessageDelivery", "true")
			c.publish(topic, "a", inGroup("g", "1")...)
			c.publish(topic, "a", inGroup("g", "1")...)
			require.Equal(c, "g", c.one(standard).Attributes["MessageGroupId"])
			require.Equal(c, "a", c.one(ordered).Body)
			c.publish(topic, "b", inGroup("g", "2")...)
			require.Equal(c, []string{"b"}, bodies(c.receive(standard)))
			require.Empty(c, c.receive(ordered))
		},
	})
}

// It changes the answers to all nodes of the process, and so runs alone.
func TestAPublishThatTheRaiseOvertakesIsStoredOnce(t *testing.T) {
	sqs.ReportVersion10(t)
	c := &caller{T: t, node: doortest.Start(t)}
	topic, wrapped := c.topic("FifoTopic", "true"), c.queue("FifoQueue", "true")
	raw := c.subscriber(topic)
	c.subscribe(topic, wrapped)
	for range 2 {
		c.publish(topic, "a", inGroup("g", "1")...)
	}
	require.Equal(t, []string{"1 0 0", "1 0 0"}, []string{c.counts(raw), c.counts(wrapped)})
	c.awaitTraffic(topic, 2, 2, 0)
}

func TestTheQueuesOfAFIFOTopicDeduplicateUntilTheRaise(t *testing.T) {
	t.Parallel()
	c := &caller{T: t, node: doortest.Start(t, "--machine-version", "10")}
	topic, wrapped := c.topic("FifoTopic", "true"), c.queue("FifoQueue", "true")
	c.publish(topic, "nobody", inGroup("g", "0")...)
	raw := c.subscriber(topic)
	c.subscribe(topic, wrapped)
	for range 2 {
		c.publish(topic, "a", inGroup("g", "1")...)
	}
	require.Equal(t, []string{"1 0 0", "1 0 0"}, []string{c.counts(raw), c.counts(wrapped)})
	c.snsRefused("InvalidParameter", "machine version 11", "Subscribe", subscription(topic, c.queue())...)

	// A queue that would get two forms is no duplicate.
	require.NoError(t, c.node.Conn.Bind(t.Context(), client.Binding{Source: nameOf(topic), Destination: wrapped}))
	c.snsRefused("InvalidParameter", wrapped, "Publish", append(inGroup("g", "2"), "TopicArn", topic, "Message", "a")...)
}

func TestTheStatusNamesStoredWaysToATopic(t *testing.T) {
	t.Parallel()
	node, ctx := doortest.StartSecure(t, "--machine-version", "10"), t.Context()
	topic := nameOf(as(t, node, access.User{Name: "root", Admin: true}).topic())
	_, err := node.Conn.CreateExchange(ctx, "shop", client.Exchange{Alternate: topic})
	require.NoError(t, err)
	require.NoError(t, node.Conn.Bind(ctx, client.Binding{Source: "shop", Destination: topic, ToExchange: true}))
	await := func(conn *client.Conn, want string) {
		require.EventuallyWithT(t, func(t *assert.CollectT) {
			info, err := conn.Cluster(ctx)
			require.NoError(t, err)
			got := ""
			if i := slices.IndexFunc(info.Warnings, func(w client.NodeWarning) bool { return w.Kind == snstopic.WarningBypass }); i >= 0 {
				got = info.Warnings[i].Problem
			}
			assert.Equal(t, want, got)
		}, time.Minute, 20*time.Millisecond)
	}
	await(node.Conn, snstopic.Bypassed+". Topic "+topic+" is bound to exchange shop. Topic "+topic+" is the alternate of exchange shop")
	guest := node.AddUser(&access.User{Name: "guest", Publish: []string{"other"}})
	await(node.Connect(client.WithCredentials(node.Credentials(guest))), snstopic.Bypassed)
	require.NoError(t, node.Conn.DeleteExchange(ctx, "shop"))
	await(node.Conn, "")
}
