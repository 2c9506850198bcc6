package server_test

import (
	"fmt"
	"html"
	"net/http"
	"slices"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
	"github.com/ferrymq/ferrymq/server/config"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

func TestConsoleShowsUnroutableMessagesWithKeyAndSender(t *testing.T) {
	t.Parallel()
	n, ctx := startSecureConsole(t), t.Context()
	sender := n.node.Connect(client.WithName("secret-sender"))
	require.NoError(t, n.conn.CreateTopic(ctx, "secret-topic", client.TopicSettings{}))
	_, err := sender.Publish(ctx, "secret-topic", client.Message{Subject: "secret.subject"})
	require.NoError(t, err)
	for _, name := range []string{"celeryev", "shop.events"} {
		_, err := n.conn.CreateExchange(ctx, name, client.Exchange{})
		require.NoError(t, err)
		_, err = sender.Route(ctx, client.Route{Exchange: name, Keys: []string{"<b>secret"}})
		require.ErrorIs(t, err, client.ErrUnroutable)
	}
	boss := n.logIn(n.addUser(&access.User{Name: "boss", Look: []string{">"}}))
	page := boss.waitFor("/console/flow", ">&lt;b&gt;secret</text>")
	require.Contains(t, page, ">secret-sender</text>")
	require.Contains(t, page, ">secret.subject</text>")
	require.NotContains(t, page, "unroutable-celeryev")
	require.Contains(t, boss.waitFor("/console/exchanges/shop.events", "&lt;b&gt;secret"), "secret-sender")
	require.NotContains(t, boss.waitFor("/console/", "“shop.events” has dropped 1 unroutable message"), "celeryev")

	shop := n.logIn(n.addUser(&access.User{Name: "shop", Look: []string{"shop.>"}}))
	require.NotContains(t, shop.waitFor("/console/flow", ">1 dropped</text>"), "secret")
	require.NotContains(t, shop.want(http.StatusOK, "/console/exchanges/shop.events"), "secret")

	for _, queue := range []string{"shop.paid", "billing"} {
		require.NoError(t, n.conn.CreateQueue(ctx, queue, client.QueueSettings{}))
	}
	all, own := []string{access.All}, []string{"shop.>"}
	manager := n.logIn(n.addUser(&access.User{Name: "manager", Look: all, Manage: own, Publish: own}))
	require.NotContains(t, manager.waitFor("/console/exchanges/shop.events", "secret-sender"), "/console/do/bind", "it may not consume the exchange")
	binder := n.logIn(n.addUser(&access.User{Name: "binder", Look: all, Manage: own, Publish: own, Consume: own}))
	binder.waitFor("/console/exchanges/shop.events", "Bind “")
	require.NotContains(t, binder.waitFor("/console/do/bind?exchange=shop.events", `<option value="shop.paid">`), "billing")
}

func TestTheGroupsThatWaitedLongestAreNamed(t *testing.T) {
	t.Parallel()
	n, ctx := startConsoleNode(t, config.ConsoleRead), t.Context()
	require.NoError(t, n.conn.CreateQueue(ctx, "orders", client.QueueSettings{GroupFailure: client.GroupPark, Lease: time.Hour}))
	groups := []string{"late", "<b>failed", "parked", "taken", "held", "fifth"}
	var last client.Receipt
	for _, group := range slices.Concat(groups, groups[1:], groups[:1]) {
		var err error
		last, err = n.conn.Publish(ctx, "orders", client.Message{GroupKey: group})
		require.NoError(t, err)
		time.Sleep(2 * time.Millisecond) // ages are in milliseconds
	}
	taken, err := n.conn.Take(ctx, "orders", client.TakeOptions{Max: 4})
	require.NoError(t, err)
	errs, err := n.conn.Settle(ctx, taken[1].Handle.Nack(client.WithError("no stock"), client.WithDelay(time.Hour)), taken[2].Handle.Reject("bad"))
	require.NoError(t, err)
	require.Equal(t, []error{nil, nil}, errs)
	n.hold("sleeper", "orders", true)
	n.hold("sleeper", "orders", true)

	for _, path := range []string{"/console/queues/orders", "/console/trace?find=" + last.ID.String()} {
		page := n.waitFor(path, "sleeper at ")
		require.NotContains(t, page, "<b>failed")
		require.Regexp(t, fmt.Sprintf(`"<b>failed" with 2 messages has waited \w+: message %v waits for its retry after 1 attempt \("no stock"\)`, taken[1].ID)+
			`.*"parked" with 1 message [^<]*: it is parked.*"taken" [^<]*: a take.*"held" [^<]*: sleeper at `, html.UnescapeString(page))
	}
	e, err := n.conn.Explain(ctx, "orders")
	require.NoError(t, err)
	var named []string
	for _, r := range e.Reasons {
		if r.Kind == api.ExplainGroupWaits {
			named = append(named, r.Name)
		}
	}
	require.Equal(t, groups[1:], named)
}

func TestACancelledSingleActiveConsumerIsNamed(t *testing.T) {
	t.Parallel()
	node := amqptest.Start(t, "--console", config.ConsoleRead)
	n := consoleOf(t, "http://", node.Node)
	conn, err := node.TryDial(amqp.Config{Properties: amqp.Table{"connection_name": "old-worker"}})
	require.NoError(t, err)
	old := amqptest.Channel(t, conn)
	_, err = old.QueueDeclare("journal", true, false, false, false, amqp.Table{"x-single-active-consumer": true})
	require.NoError(t, err)
	require.NoError(t, old.Qos(1, 0, false))
	first, err := old.Consume("journal", "old", false, false, false, false, nil)
	require.NoError(t, err)
	n.publish("journal", "one", "two")
	leased := amqptest.Receive(t, first)
	standby, err := node.Channel().Consume("journal", "", false, false, false, false, nil)
	require.NoError(t, err)
	require.NoError(t, old.Cancel("old", false))

	require.Regexp(t, `still holds message 0-[1-9]`, n.waitFor("/console/queues/journal", "which is cancelled: old-worker"))
	require.NoError(t, leased.Ack(false))
	require.Equal(t, "two", string(amqptest.Receive(t, standby).Body))
}
