//go:build console

package console_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/chromedp/cdproto/cdp"
	"github.com/chromedp/cdproto/input"
	"github.com/chromedp/cdproto/page"
	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console"
)

// clicksOf returns how often the user clicks on a way that begins at a page. The browser counts.
func (u user) clicksOf(path string, way func()) int {
	u.Helper()
	u.visit(path)
	_, err := chromedp.Run(u.ctx, func(ctx context.Context, t *chromedp.Target) (none chromedp.Void, err error) {
		_, err = cdp.Call(ctx, t, page.AddScriptToEvaluateOnNewDocument, page.AddScriptToEvaluateOnNewDocumentParams{
			Source: `onmousedown = () => { sessionStorage.clicks++ }`})
		return none, err
	})
	require.NoError(u, err)
	u.eval(`sessionStorage.clicks = 0; []`)
	u.visit(path)
	way()
	return await[int](u, `return Number(sessionStorage.clicks)`)
}

// types replaces the text of a field, which must have the focus.
func (u user) types(field, text string) {
	u.Helper()
	await[bool](u, `return document.activeElement.name === "`+field+`"`)
	u.eval(`document.activeElement.select(); []`)
	u.do(call(input.InsertText, input.InsertTextParams{Text: text}))
}

func (u user) opensFinding(key string) {
	u.Helper()
	u.click(`[id^="finding-`+key+`"] > summary a`, "Open")
}

func TestFromAFindingToItsRepair(t *testing.T) {
	t.Parallel()
	c, conn := startCluster(t)
	ctx, first, site := t.Context(), startBrowser(t), serveConsole(t, console.Options{Conn: conn, Write: true})
	u := user{first, site, conn}
	for _, path := range []string{"", "flow"} {
		u.visit(path)
		u.sees(".empty", "make shop")
	}
	work := func(queue string) {
		_, err := conn.Consume(ctx, queue, func(_ context.Context, d *client.Delivery) error {
			if string(d.Body) == "poison" {
				return errors.New("cannot read it")
			}
			return nil
		})
		require.NoError(t, err)
	}
	acks := func(u user, queue string) {
		require.Eventually(u, func() bool { return u.queue(queue).Acked == 1 }, shownWithin, 20*time.Millisecond)
	}
	var atOnce, late client.QueueSettings
	atOnce.Retry.Kind = client.RetryImmediate
	late.Retry.Base, late.Retry.Max = 24*time.Hour, 24*time.Hour
	u.create("videos", client.QueueSettings{Lease: 3 * time.Second}, "a film")
	hang(t, dial(t, c, "encoder"), "videos")
	u.create("orders", atOnce, "poison")
	work("orders")
	u.create("mails", late, "poison")
	work("mails")
	u.create("refunds", client.QueueSettings{})
	_, err := conn.CreateExchange(ctx, "events", client.Exchange{Type: client.ExchangeTopic})
	require.NoError(t, err)
	refund := client.Route{Exchange: "events", Keys: []string{`order."<b>&refunded`}}
	_, err = conn.Route(ctx, refund)
	require.ErrorIs(t, err, client.ErrUnroutable)

	t.Run("poison", func(t *testing.T) {
		u := user{first.another(t), site, conn}
		require.Equal(t, 5, u.clicksOf("", func() {
			u.opensFinding("dead orders")
			u.sees("article", "1 dead letter: cannot read it")
			u.sees("article", "it failed 10 times")
			require.False(t, u.has(".loss"), "nothing is lost yet")
			u.looksGood()
			u.click("article button", "Edit")
			u.types("body", "an order")
			u.confirm("is saved")
			u.press("Redrive")
			u.sees("dialog .loses", "earlier attempts are lost")
			u.confirm("redriven")
		}))
		acks(u, "orders")
	})

	t.Run("a missing binding", func(t *testing.T) {
		u := user{first.another(t), site, conn}
		require.Equal(t, 3, u.clicksOf("", func() {
			u.opensFinding("unroutable events")
			u.isAt("exchanges/events")
			u.looksGood()
			u.click("#unroutable button", "Bind")
			u.types("destination", "refunds")
			require.Equal(t, []string{"mails", "orders", "refunds", "videos"}, u.eval(`[...document.activeElement.list.options].map(o => o.value)`))
			u.confirm("is bound")
		}))
		require.False(t, u.has("#unroutable"))
		u.visit("")
		require.False(t, u.has(`[id^="finding-unroutable"]`), "the finding has ended")
		_, err := conn.Route(ctx, refund)
		require.NoError(t, err)
	})

	t.Run("a job that waits for a retry", func(t *testing.T) {
		u := user{first.another(t), site, conn}
		for _, path := range []string{"", "queues/mails"} {
			u.visit(path)
			u.looksGood()
			u.click("#retrying a, a#retrying", "1 ")
			require.Regexp(t, `(?s)Attempts\sNext try.*\s1\sin \d.*cannot read it`, await[string](u, `return document.getElementById("messages").innerText`))
		}
		u.looksGood()
	})

	t.Run("a hung worker", func(t *testing.T) {
		u := user{first.another(t), site, conn}
		require.Equal(t, 3, u.clicksOf("", func() {
			u.opensFinding("stuck videos")
			u.isAt("queues/videos")
			u.looksGood()
			u.click("#consumers tr:has(.blocked) button", "Close")
			u.sees("dialog", "encoder")
			work("videos") // any earlier, it would get the message if a busy machine let the lease expire
			u.confirm("is closed")
		}))
		acks(u, "videos")
	})
}
