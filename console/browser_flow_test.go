//go:build console

package console_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/examples/orders"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/transport/api"
)

const scrollbar = 15 // pixels of a window that a page may lose

func TestTheFlowOfTheShopCanBeReadOnALaptop(t *testing.T) {
	t.Parallel()
	c, conn := startCluster(t)
	ctx := t.Context()
	require.NoError(t, orders.Declare(ctx, conn, 100))
	var stock []string
	for item := range orders.PriceList {
		stock = append(stock, orders.StockOf(item))
	}
	for _, s := range []struct {
		name, event string
		from, to    []string
	}{
		{"checkout", "order.created", []string{orders.Checkout}, []string{orders.Prices, orders.Ledger}},
		{"pricing", "", []string{orders.Prices}, nil},
		{"payment", "order.refused", []string{orders.Payment, orders.Refunds}, []string{orders.Inventory, orders.Ledger}},
		{"inventory", "", append(stock, orders.Inventory), append([]string{orders.Shipping, orders.Ledger}, stock...)},
		{"shipping", "order.shipped", []string{orders.Shipping}, []string{orders.Ledger}},
		{"accounting", "", []string{orders.Ledger}, nil},
		{"notify", "", []string{orders.Email, orders.Push}, nil},
		{"customers", "", nil, []string{orders.Checkout}},
	} {
		service := dial(t, c, s.name)
		for _, queue := range s.from {
			_, err := service.Consume(ctx, queue, func(_ context.Context, d *client.Delivery) error {
				if string(d.Body) == "poison" {
					return client.Permanent(errors.New("cannot read it"))
				}
				return nil
			})
			require.NoError(t, err)
		}
		for _, queue := range s.to {
			publish(t, service, queue, 1, "an order")
		}
		if s.event != "" {
			_, err := service.Publish(ctx, orders.Events, client.Message{Subject: s.event})
			require.NoError(t, err)
		}
	}
	publish(t, dial(t, c, "customers"), orders.Checkout, 1, "poison")
	require.NoError(t, conn.OpenBreaker(ctx, orders.Email))

	b := startBrowser(t)
	b.do(chromedp.EmulateViewport(1366-scrollbar, 650))
	b.open(c.Nodes()[0], "flow")
	// A node collects the publishers only once a second. The customers have published last.
	for _, text := range []string{"customers", "breaker open", "1 dead letter", "order.created", "notify\n1 replica"} {
		b.waitFor("#flow", text)
	}
	b.screenshot("flow-shop", chromedp.CaptureScreenshot())
	names := b.eval(`every(".flow-name").map(e => e.textContent)`)
	require.Subset(t, names, append(stock, "customers", "inventory", "shipping", "email"))
	const small = `every(".flow-name").filter(e => parseFloat(getComputedStyle(e).fontSize) * e.getScreenCTM().a < 11).map(e => e.textContent)`
	require.Empty(t, b.eval(small))
	require.Empty(t, b.eval(`[...beyondTheEdge(".flow"), ...every("#queue-email, #dead-queue-checkout").filter(e => e.getBoundingClientRect().bottom > innerHeight).map(nameOf)]`))
	require.Empty(t, b.eval(clipped))
	for box, finding := range map[string]string{"#queue-email": "finding-" + api.ExplainBreakerOpen + " email", "#dead-queue-checkout": "finding-dead checkout.dlq"} {
		colours := b.eval(fmt.Sprintf(`[getComputedStyle(document.querySelector("%s > rect")).stroke, getComputedStyle(document.querySelector("[id='%s'] .harm")).color]`, box, finding))
		require.Equal(t, colours[0], colours[1], box)
	}
	b.do(chromedp.EmulateViewport(1024, 650))
	require.Empty(t, b.eval(small), "a smaller window scrolls")

	b.do(chromedp.EmulateViewport(390, 800))
	b.open(c.Nodes()[0], "")
	require.Equal(t, []string{"findings", "charts"}, b.eval(`every("#charts, #findings").sort((a, b) => a.offsetTop - b.offsetTop).map(e => e.id)`))

	b.open(c.Nodes()[0], "flow")
	lost := c.Nodes()[2]
	require.NoError(t, lost.Kill())
	b.waitFor("#of-cluster", "Node "+lost.Name+" does not answer")
	require.NoError(t, lost.Start())
	b.waitFor("#of-cluster", "Node "+lost.Name+" was unavailable")
}

// clipped lists the texts of the flow that are wider than their place.
const clipped = `every(".flow text").filter(e => e.getComputedTextLength() > e.parentNode.width.baseVal.value).map(e => e.textContent)`

func TestFlowInABrowser(t *testing.T) {
	t.Parallel()
	c, conn := startCluster(t)
	const markup = `</title></svg><img src=x>`
	ctx, shop := t.Context(), vhost.Name("shop")
	_, err := conn.CreateExchange(ctx, shop.Map(markup), client.Exchange{Labels: map[string]string{vhost.NameLabel: markup}})
	require.NoError(t, err)
	for _, name := range []string{"orders", markup, strings.Repeat("注文", 30), longName} {
		_, err := conn.CreateQueueWithOptions(ctx, shop.Map(name), client.QueueSettings{}, client.QueueOptions{Labels: map[string]string{vhost.NameLabel: name}})
		require.NoError(t, err)
		require.NoError(t, conn.Bind(ctx, client.Binding{Source: shop.Map(markup), Destination: shop.Map(name), Key: name}))
	}
	b := startBrowser(t)
	b.open(c.Nodes()[0], "queues/"+shop.Map("orders"))
	b.open(c.Nodes()[0], "flow"+b.eval(`every("#state a[href*=flow]").map(a => a.search)`)[0])
	b.waitFor("#flow", "long-W")
	publisher := dial(t, c, "shop")
	publish(t, publisher, shop.Map("orders"), 1, "an order")
	hang(t, dial(t, c, "<img src=x>"), shop.Map(markup))
	b.waitFor("#flow", "1 message")
	b.waitFor("#flow", "<img src=x>\n1 replica")
	b.waitFor("#flow", "shop\n1 replica")
	const places = `every(".box > rect").map(r => JSON.stringify(r.getBoundingClientRect()))`
	before := b.eval(places)
	require.Len(t, before, 7)

	publish(t, publisher, shop.Map("orders"), 2, "an order")
	hang(t, dial(t, c, "<img src=x>"), shop.Map(markup))
	for _, text := range []string{"3 messages", "no consumer", "2 replicas", markup, "vhost shop"} {
		b.waitFor("#flow", text)
	}
	require.Equal(t, before, b.eval(places))
	require.Empty(t, b.eval(`every("main img").map(nameOf)`))
	require.NotContains(t, b.eval(`[document.getElementById("flow").textContent]`)[0], "vhost.shop")
	b.checkLooks("flow-amqp", func(look string) {
		require.Empty(t, b.eval(clipped), "clipped, %s", look)
	})
	b.do(chromedp.EmulateViewport(390, 800))
	scrolled := b.eval(`every("#flow").map(e => String(e.scrollLeft = 200))`)
	publish(t, publisher, shop.Map("orders"), 1, "an order")
	b.waitFor("#flow", "4 messages")
	require.Equal(t, scrolled, b.eval(`every("#flow").map(e => String(e.scrollLeft))`), "an update keeps the scroll position")
	b.do(chromedp.EmulateViewport(1280, 900), chromedp.Click(".box.marked"), chromedp.WaitVisible("#tiles"))
	require.Equal(t, []string{"/console/queues/vhost.shop.orders"}, b.eval("[location.pathname]"))
}

func TestFlowFitsAPipelineWithAMistypedKey(t *testing.T) {
	t.Parallel()
	c, conn := startCluster(t)
	ctx, sender := t.Context(), dial(t, c, "order")
	_, err := conn.CreateExchange(ctx, "events", client.Exchange{Type: client.ExchangeTopic})
	require.NoError(t, err)
	_, err = sender.Route(ctx, client.Route{Exchange: "events", Keys: []string{"order.craeted"}})
	require.ErrorIs(t, err, client.ErrUnroutable)
	key := "order.created"
	for _, step := range []string{"payment", "inventory", "shipping", "notification"} {
		require.NoError(t, conn.CreateQueue(ctx, step, client.QueueSettings{}))
		require.NoError(t, conn.Bind(ctx, client.Binding{Source: "events", Destination: step, Key: key}))
		_, err = sender.Route(ctx, client.Route{Exchange: "events", Keys: []string{key}})
		require.NoError(t, err)
		sender, key = dial(t, c, step), step+".completed"
		hang(t, sender, step)
	}
	b := startBrowser(t)
	b.do(chromedp.EmulateViewport(1440, 900))
	b.open(c.Nodes()[0], "flow")
	for _, text := range []string{"order.craeted", "events\nshipping.completed", "notification\n1 replica"} {
		b.waitFor("#flow", text)
	}
	b.screenshot("flow-pipeline", chromedp.FullScreenshot(100))
	for _, width := range []int64{1366, 1440, 1920} {
		b.do(chromedp.EmulateViewport(width, 900))
		require.Empty(t, b.eval(`every("#flow").filter(e => e.scrollWidth > e.clientWidth).map(e => String(e.scrollWidth))`), width)
	}
	b.do(chromedp.EmulateViewport(390, 800))
	b.open(c.Nodes()[0], "flow")
	require.Len(t, b.eval(`every(".flow").filter(visible).map(nameOf)`), 1)
	require.NoError(t, conn.PauseQueue(ctx, "notification"))
	publish(t, conn, "notification", 1, "a mail")
	b.waitFor("#flow", "paused")
	require.Empty(t, b.eval(`beyondTheEdge("#queue-notification")`), "a phone shows a new incident")
	b.open(c.Nodes()[0], "exchanges/events")
	b.waitFor("#unroutable", "order.craeted")
	b.checkLooks("unroutable", func(string) {})
}
