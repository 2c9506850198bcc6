//go:build console

package console_test

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
)

func TestFindingAMessageInABrowser(t *testing.T) {
	t.Parallel()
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
	u.visit("queues/payments.dlq/messages?known=" + url.QueryEscape(markup+"x"))
	u.sees("#none", "No message matches")
	u.click("[name=known]", "")
	u.do(chromedp.KeyEvent(kb.End + kb.Backspace + kb.Enter))
	u.sees("#messages tbody tr:only-child", "order 17")
}

func TestSearchingTheQueuesInABrowser(t *testing.T) {
	t.Parallel()
	node := doortest.Start(t, "--trace-events", "20")
	u := user{startBrowser(t), serveConsole(t, console.Options{Conn: node.Conn}), node.Conn}
	u.create("payments", client.QueueSettings{})
	for _, id := range []string{"order-17", "order-18"} {
		_, err := u.conn.Publish(t.Context(), "payments", client.Message{CorrelationID: id, Body: []byte("body of " + id)})
		require.NoError(t, err)
	}
	taken, err := u.conn.Take(t.Context(), "payments", client.TakeOptions{})
	require.NoError(t, err)
	_, err = u.conn.Settle(t.Context(), taken[0].Handle.Reject("card expired"))
	require.NoError(t, err)
	_, err = u.conn.PublishBatch(t.Context(), "payments", make([]client.Message, 50))
	require.NoError(t, err)

	u.visit("trace?find=order-17")
	u.sees("#timeline", "card expired")
	u.sees("#searched", "searched the dead letters: 1 message in 1 queue")
	u.looksGood()
	u.click("#held a", "")
	u.sees("#body", "body of order-17")

	u.visit("trace?find=order-18")
	u.sees("#none", "No recent message")
	u.click("#all button", "")
	u.sees("#held", "is ready in “payments”")

	// A step ends after findTime, which these few messages do not take. So the test adds its link.
	const step = `document.getElementById("searched").innerHTML = '<a data-continue href="?find=order-18&queues=all&from=%s&after=0">on</a><button id="stop">Stop</button>'; []`
	const updated = `document.dispatchEvent(new Event("page:updated")); [location.search]`
	u.eval(fmt.Sprintf(step, "z"))
	u.eval(updated)
	u.sees("#none", "this step")
	u.eval(fmt.Sprintf(step, "a"))
	u.click("#stop", "")
	require.Contains(t, u.eval(updated)[0], "from=z")
}
