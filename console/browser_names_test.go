//go:build console

package console_test

import (
	"fmt"
	"net/url"
	"regexp"
	"strings"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
)

// declareShop declares queues and exchanges whose names end with a suffix. One payment waits, and one has failed.
func (u user) declareShop(n *amqptest.Node, v vhost.Name, suffix string) {
	conn, err := n.TryDial(amqptest.Login("guest", "guest", string(v)))
	require.NoError(u, err)
	ch := amqptest.Channel(u.T, conn)
	events, dead, payments, failed := "events"+suffix, "dead"+suffix, "payments"+suffix, "failed"+suffix
	declare := func(exchange, queue string, ofExchange, ofQueue amqp.Table) {
		require.NoError(u, ch.ExchangeDeclare(exchange, "fanout", true, false, false, false, ofExchange))
		_, err := ch.QueueDeclare(queue, true, false, false, false, ofQueue)
		require.NoError(u, err)
		require.NoError(u, ch.QueueBind(queue, "", exchange, false, nil))
	}
	declare(dead, failed, nil, nil)
	declare(events, payments, amqp.Table{"alternate-exchange": dead}, amqp.Table{"x-dead-letter-exchange": dead})
	for range 2 {
		require.NoError(u, ch.Publish(events, "paid", false, false, amqp.Publishing{Body: []byte("an order"), CorrelationId: "<marquee>"}))
	}
	require.Eventually(u, func() bool {
		d, got, _ := ch.Get(payments, false)
		return got && d.Reject(false) == nil
	}, shownWithin, 10*time.Millisecond)
	_, err = u.conn.Schedules().Create(u.Context(), client.Schedule{Name: "yearly", Target: v.Map(payments), Cron: "0 3 1 7 *"})
	require.NoError(u, err)
}

var nativeName = regexp.MustCompile(`.*(vhost\.\w|--[0-9a-f]{16}).*`)

// walk reads all pages and forms to which links and buttons lead, and fails if one shows a native name.
func (u user) walk() (seen map[string]bool) {
	seen = map[string]bool{"": true}
	for next := []string{"", "trace?find=%3Cmarquee%3E", "trace?find=nothing"}; len(next) > 0; next = next[1:] {
		require.Less(u, len(seen), 500)
		// Parsing a page takes a small part of the time to draw it.
		texts := u.eval(fmt.Sprintf(`var request = new XMLHttpRequest(); request.open("GET", %q, false); request.send();
			var walked = new DOMParser().parseFromString(request.responseText.replaceAll("<", "\n<"), "text/html");
			[walked.documentElement.textContent, ...[...walked.querySelectorAll("input:not([type=hidden])")].map(e => e.value)]`, u.site.address+next[0]))
		for _, line := range nativeName.FindAllString(strings.Join(texts, "\n"), -1) {
			assert.Regexp(u, `^ferry .*\.dlq`, line, "on %s; only a command for a dead-letter queue needs a native name", next[0])
		}
		assert.Empty(u, u.eval(`[...walked.querySelectorAll("marquee")].map(e => e.outerHTML)`), "a name has become markup on %s", next[0])
		for _, link := range u.eval(`[...[...walked.querySelectorAll("a[href]:not([data-view], [download])")].map(a => new URL(a.getAttribute("href"), request.responseURL).href.split("#")[0]),
			...[...walked.querySelectorAll(".offers form[method=get]")].map(f => f.action + "?" + new URLSearchParams(new FormData(f)))]`) {
			if path, own := strings.CutPrefix(link, u.site.address); own && !seen[path] && !strings.Contains(path, "amq.") {
				seen[path], next = true, append(next, path)
			}
		}
	}
	return seen
}

func TestConsoleUsesTheNamesOfAMQP(t *testing.T) {
	t.Parallel()
	const eu vhost.Name = "/eu <marquee>"
	n := amqptest.Start(t)
	u := user{startBrowser(t), serveConsole(t, console.Options{Conn: n.Conn, Write: true}), n.Conn}
	u.create("native", client.QueueSettings{})
	u.visit("queues")
	u.sees("tbody", "native")
	for _, path := range []string{"", "queues", "dead", "exchanges", "schedules", "do/create", "do/bind"} {
		u.visit(path)
		require.False(t, u.has("[name=vhost], .vhost"), "%s: there are no vhosts", path)
	}

	u.declareShop(n, "shop", "")
	u.declareShop(n, eu, " <marquee>")
	u.visit("")
	u.sees("#findings", "2 queues have dead letters")
	u.sees("#findings", "“failed” in vhost “shop”")
	seen := u.walk()
	for _, path := range []string{"flow", "exchanges/vhost.shop.events", "dead/vhost.shop.failed", "do/settings?queue=vhost.shop.payments"} {
		require.True(t, seen[path], path)
	}
	for _, list := range []string{"queues", "dead", "exchanges", "schedules"} {
		u.visit(list + "?sort=vhost&vhost=" + url.QueryEscape(string(eu)))
		require.Equal(t, []string{string(eu)}, u.eval(`[...new Set([...document.querySelectorAll("td.vhost, option:checked")].map(e => e.textContent))]`), list)
		u.looksGood()
	}

	u.visit("exchanges?vhost=shop")
	u.press("New exchange")
	u.fill("exchange", "late orders")
	u.confirm("The exchange “late orders” in vhost “shop” is created.")
	u.press("Bind")
	u.fill("destination", "no such")
	u.submit()
	u.sees("dialog #failure", "“no such” in vhost “shop”")
	require.Equal(t, "no such", u.value("destination"))
	u.fill("destination", "failed")
	u.confirm("“failed” in vhost “shop” is bound to “late orders”")

	u.visit("queues/vhost.shop.payments")
	u.press("Change settings")
	u.confirm("You have changed nothing.")
	u.press("Change settings")
	u.fill("dead-letter-exchange", "late orders")
	u.confirm("are saved")
	require.Equal(t, vhost.Name("shop").Map("late orders"), u.queue("vhost.shop.payments").Rules.DeadLetterRoute.Exchange)

	u.visit("queues?vhost=shop")
	u.press("New queue")
	u.fill("queue", "gift cards")
	u.confirm("“gift cards” in vhost “shop” is created.")
	u.sees(".command", "ferry queue show 'gift cards' --vhost shop")
	u.press("Delete")
	u.fill("typed", "gift cards")
	u.confirm("“gift cards” in vhost “shop” is deleted.")

	u.declareShop(n, vhost.Default, ".dlq")
	u.visit("queues?vhost=/")
	u.sees("tbody", "failed.dlq")
	u.visit("exchanges/amq.topic")
	u.press("Bind")
	u.fill("destination", "failed.dlq")
	u.confirm("“failed.dlq” is bound to “amq.topic”")
}
