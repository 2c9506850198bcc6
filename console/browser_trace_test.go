//go:build console

package console_test

import (
	"context"
	"errors"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
)

func TestFindingAMessageInABrowser(t *testing.T) {
	const markup = `"><img id=injected src=x>&amp;#`
	node := doortest.Start(t)
	u := user{startBrowser(t), serveConsole(t, console.Options{Conn: node.Conn}), node.Conn}
	u.create("payments", client.QueueSettings{}, "another order")
	_, err := u.conn.Publish(t.Context(), "payments", client.Message{CorrelationID: markup, Body: []byte("order 17")})
	require.NoError(t, err)
	_, err = node.Connect(client.WithName("billing"+markup)).Consume(t.Context(), "payments", func(context.Context, *client.Delivery) error {
		return client.Permanent(errors.New("the bank is down " + markup))
	})
	require.NoError(t, err)
	require.Eventually(t, func() bool { return u.queue("payments").Dead == 2 }, shownWithin, shownWithin/1000)

	u.visit("queues")
	u.click("#find input", "")
	u.do(chromedp.KeyEvent(markup[:9]))
	u.refreshed()
	u.do(chromedp.KeyEvent(markup[9:] + kb.Enter))
	u.sees("#timeline", "the bank is down "+markup)
	u.sees("#timeline", "billing"+markup)
	require.False(t, u.has("#injected"))
	u.looksGood()
	u.click("#timeline td:last-child a", "")
	u.sees("#body", "order 17")

	u.click("#find input", "")
	u.do(chromedp.KeyEvent(markup + "x" + kb.Enter))
	u.sees("#none", "No recent message")
	u.sees("#reach", "reaches back")
	require.False(t, u.has("#injected"))
	u.click("#older a", "“payments")
	u.sees("#none", "No message matches")
	u.click("[name=known]", "")
	u.do(chromedp.KeyEvent(kb.End + kb.Backspace + kb.Enter))
	u.sees("#messages tbody tr:only-child", "order 17")
}
