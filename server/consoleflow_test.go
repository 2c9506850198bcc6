package server_test

import (
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/access"
)

func TestFlowShowsEachUserOnlyTheirPart(t *testing.T) {
	t.Parallel()
	n, ctx := startSecureConsole(t), t.Context()
	require.NoError(t, n.conn.CreateTopic(ctx, "secret-topic", client.TopicSettings{}))
	for _, name := range []string{"shop.news", "secret-queue"} {
		require.NoError(t, n.conn.Subscribe(ctx, client.Subscription{Topic: "secret-topic", Queue: name}))
	}
	_, err := n.conn.CreateQueueWithOptions(ctx, "shop.orders", client.QueueSettings{}, client.QueueOptions{DeadLetterRoute: &client.DeadLetterRoute{Exchange: "secret-letters"}})
	require.NoError(t, err)
	for _, name := range []string{"shop.events", "secret-exchange"} {
		_, err = n.conn.CreateExchange(ctx, name, client.Exchange{Alternate: "secret-rest"})
		require.NoError(t, err)
		for _, queue := range []string{"shop.orders", "secret-queue"} {
			require.NoError(t, n.conn.Bind(ctx, client.Binding{Source: name, Destination: queue, Key: "<b>" + name + queue}))
		}
	}
	_, err = n.conn.Schedules().Create(ctx, client.Schedule{Name: "secret-schedule", Target: "secret-queue", Every: time.Hour})
	require.NoError(t, err)
	n.publish("secret-queue", "1")

	page := n.logIn(n.addUser(&access.User{Name: "boss", Look: []string{">"}})).waitFor("/console/flow", ">no consumer</text>")
	for _, text := range []string{"secret-topic", "secret-queue", "secret-exchange", "secret-schedule", "secret-letters", "secret-rest", "does not exist"} {
		require.Contains(t, page, ">"+text+"</text>")
	}
	require.NotContains(t, page, "amq.", "unused standard exchanges")

	shop := n.logIn(n.addUser(&access.User{Name: "shop", Look: []string{"shop.>"}}))
	page = shop.waitFor("/console/flow", "&lt;b&gt;shop.events")
	require.Contains(t, page, "(hidden)")
	require.NotRegexp(t, "secret|does not exist|incomplete|<b>shop.events", page)
	require.Contains(t, shop.want(http.StatusOK, "/console/flow?queue=secret-queue"), "You see no queue with this name")

	page = n.logIn(n.addUser(&access.User{Name: "worker", Consume: []string{"shop.orders"}, Publish: []string{"shop.events"}})).waitFor("/console/flow", ">shop.orders</text>")
	require.NotRegexp(t, "secret|does not exist|incomplete|no bindings", page)
}
