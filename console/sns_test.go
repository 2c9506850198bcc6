package console_test

import (
	"html"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console"
	"github.com/ferrymq/ferrymq/internal/snstopic"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/routed"
)

// awaitPage returns a page, without its escapes, when it has all the texts.
func awaitPage(t *testing.T, c *console.Console, path string, texts ...string) (page string) {
	t.Helper()
	require.EventuallyWithT(t, func(t *assert.CollectT) {
		page = html.UnescapeString(request(c, path, nil).Body.String())
		for _, text := range texts {
			assert.Contains(t, page, text)
		}
	}, time.Minute, 100*time.Millisecond, path)
	return page
}

func TestPagesShowAnSNSTopic(t *testing.T) {
	t.Parallel()
	node := doortest.Start(t)
	require.NoError(t, node.Conn.CreateQueue(t.Context(), "audit", client.QueueSettings{MaxMessages: 1}))
	require.NoError(t, node.Conn.CreateQueue(t.Context(), "paid", client.QueueSettings{}))
	topic := node.SNS("CreateTopic", "Name", "events")
	node.Subscribe(topic, "paid", snstopic.Raw, "true", snstopic.FilterScope, "MessageBody", snstopic.FilterPolicy, `{"kind": ["<img>"]}`)
	node.SNS("Publish", "TopicArn", topic, "Message", "no filter matches")
	node.Subscribe(topic, "audit")
	id := node.SNS("Publish", "TopicArn", topic, "Message", "audit is full now")

	c := console.New(console.Options{Conn: node.Conn})
	defer c.Close()
	require.NotContains(t, awaitPage(t, c, "", "“audit” is 100 % full", "1 unroutable message", "the filter of no subscription"), "routing key")
	require.NotContains(t, awaitPage(t, c, "exchanges/events", "1 message passed no filter"), "Bind “")
	awaitPage(t, c, "trace?find="+id, `Last seen in <a href="/console/queues/audit">`)
	awaitPage(t, c, "queues/paid", "subscription audit, which is full")
	awaitPage(t, c, "topics", `<a href="/console/exchanges">Exchanges</a> lists 1 SNS topic.`)
	require.Regexp(t, `(?s)>audit<[^\n]*?>queue full<`, awaitPage(t, c, "exchanges/events", ">works<"))
	for _, path := range []string{"exchanges/events", "queues/paid"} {
		awaitPage(t, c, path, "SNS subscription", `{"kind":["<img>"]}`, "filter on the body", "raw delivery")
		require.NotContains(t, request(c, path, nil).Body.String(), "<img>")
	}
	require.NoError(t, node.Conn.DeleteQueue(t.Context(), "paid"))
	require.Regexp(t, `>queue paid<[^\n]*?>no queue<`, awaitPage(t, c, "exchanges/events", ">no queue<"))
}

func TestPagesShowTheDropsOfAStoppedSNSSubscription(t *testing.T) {
	t.Parallel()
	node, ctx := doortest.StartSecure(t), t.Context()
	require.NoError(t, node.Conn.CreateQueue(ctx, "paid", client.QueueSettings{}))
	_, err := node.Conn.CreateExchange(ctx, "events", client.Exchange{Labels: map[string]string{snstopic.Label: "true"}})
	require.NoError(t, err)
	maker, key := node.Connect(client.WithCredentials(node.Credentials(node.AddUser(&access.User{Name: "maker", Admin: true})))), snstopic.Key("events", "paid")
	require.NoError(t, maker.Bind(ctx, client.Binding{Source: "events", Destination: "paid", Key: key}))
	node.SetUser(access.User{Name: "maker"})
	tx := node.Conn.NewTx()
	first := client.Route{Exchange: "events", Keys: []string{key}}
	client.Internal{}.MarkRoute(&first, routed.First)
	tx.Route(first)
	_, err = tx.Commit(ctx)
	require.NoError(t, err)

	c := console.New(console.Options{Conn: node.Conn})
	defer c.Close()
	awaitPage(t, c, "", "“events” has dropped 1 message: stopped")
	awaitPage(t, c, "flow", "(stopped)")
	awaitPage(t, c, "exchanges/events", "“maker” lacks a right")
	e, err := node.Conn.Explain(ctx, "paid")
	require.NoError(t, err)
	require.Contains(t, e.Reasons[0].Text, "the subscription to the SNS topic events is stopped")
}

func TestPagesSayThatABindingIsNoSNSSubscription(t *testing.T) {
	t.Parallel()
	node := doortest.Start(t)
	require.NoError(t, node.Conn.CreateQueue(t.Context(), "audit", client.QueueSettings{}))
	require.NoError(t, node.Conn.PauseQueue(t.Context(), "audit"))
	topic := node.SNS("CreateTopic", "Name", "events")
	c := console.New(console.Options{Conn: node.Conn, Write: true})
	defer c.Close()
	assert.True(t, strings.Contains(awaitPage(t, c, "flow", "SNS topic"), "no subscriptions"), "the badge")
	for _, path := range []string{"exchanges/events", "do/bind?exchange=events"} {
		require.Regexp(t, "no SNS subscription.*aws sns subscribe", request(c, path, nil).Body.String(), path)
	}
	require.NotContains(t, awaitPage(t, c, "do/bind?exchange=amq.topic", "Routing key"), "SNS")
	node.Subscribe(topic, "audit")
	awaitPage(t, c, "exchanges/events", ">queue paused<")
}

func TestPagesNameAnInvalidSNSFilter(t *testing.T) {
	t.Parallel()
	node := doortest.Start(t)
	node.Restore("../protocols/sqs/testdata/invalid-filters.backup")
	c := console.New(console.Options{Conn: node.Conn})
	defer c.Close()
	awaitPage(t, c, "", "Topic broken, queue payment", "Topic copied, queue loyalty")
	require.NotContains(t, awaitPage(t, c, "exchanges/broken", ">invalid filter<", "array of values"), ">works<")
}
