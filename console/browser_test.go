//go:build console

package console_test

import (
	"context"
	_ "embed"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/cdproto/cdp"
	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes/nodestest"
)

const shownWithin = 90 * time.Second // the longest rest of a probe, a sample, a refresh of the page, and a busy machine

// checks are functions that the tests call in a page.
//
//go:embed testdata/checks.js
var checks string

// tab is a tab of a real browser.
type tab struct {
	*testing.T
	ctx context.Context
}

func startBrowser(t *testing.T, more ...chromedp.ExecAllocatorOption) tab {
	t.Helper()
	options := slices.Concat(chromedp.DefaultExecAllocatorOptions[:], more)
	if os.Geteuid() == 0 {
		options = append(options, chromedp.NoSandbox)
	}
	ctx, cancel := chromedp.NewExecAllocator(t.Context(), options...)
	t.Cleanup(cancel)
	return tab{t, ctx}.another(t)
}

func (b tab) another(t *testing.T) tab {
	t.Helper()
	ctx, cancel := chromedp.NewContext(b.ctx)
	t.Cleanup(cancel)
	b = tab{t, ctx}
	b.do(chromedp.EmulateViewport(1280, 900), call(emulation.SetFocusEmulationEnabled, emulation.SetFocusEmulationEnabledParams{Enabled: true}))
	return b
}

// call returns a step that sends a command of the browser's protocol.
func call[P any](command cdp.Command[P, cdp.Empty], p P) chromedp.Action[chromedp.Void] {
	return func(ctx context.Context, t *chromedp.Target) (none chromedp.Void, err error) {
		_, err = cdp.Call(ctx, t, command, p)
		return none, err
	}
}

func (b tab) do(steps ...chromedp.Action[chromedp.Void]) {
	b.Helper()
	require.NoError(b, chromedp.Do(b.ctx, steps...))
}

func (b tab) open(node *nodes.Node, path string) {
	b.Helper()
	b.do(chromedp.Navigate("http://" + node.HTTP() + "/console/" + path))
	b.eval(checks + "; window.opened = true; []")
}

// eval returns the strings that an expression has in the page.
func (b tab) eval(expression string) []string {
	b.Helper()
	list, err := chromedp.Run(b.ctx, chromedp.Evaluate[[]string](expression))
	require.NoError(b, err, expression)
	return list
}

// waitFor waits until an element contains the text, and checks that the page was not loaded
// again.
func (b tab) waitFor(selector, text string) {
	b.Helper()
	expression := fmt.Sprintf("window.opened && !!document.querySelector(%q)?.innerText.includes(%q)", selector, text)
	_, err := chromedp.Run(b.ctx, chromedp.Poll[bool](expression, chromedp.WithPollingInterval(100*time.Millisecond), chromedp.WithPollingTimeout(shownWithin)))
	require.NoError(b, err, "%s shows %q; the page is: %s", selector, text, b.eval("[document.body.innerText]"))
}

func startCluster(t *testing.T) (*nodes.Cluster, *client.Conn) {
	t.Helper()
	c := nodestest.Start(t, nodes.Options{Args: []string{"--console", "write"}}).Cluster
	return c, dial(t, c, "test")
}

func dial(t *testing.T, c *nodes.Cluster, name string) *client.Conn {
	t.Helper()
	return nodestest.Dial(t, c.URL(0), client.WithName(name), client.WithCredentials(c.Credentials()))
}

func publish(t *testing.T, conn *client.Conn, queue string, n int, body string) {
	t.Helper()
	for range n {
		_, err := conn.Publish(t.Context(), queue, client.Message{Body: []byte(body)})
		require.NoError(t, err)
	}
}

func TestConsoleInABrowser(t *testing.T) {
	t.Parallel()
	c, conn := startCluster(t)
	first := startBrowser(t)
	ctx := t.Context()
	const script = `<script>window.attacked = true</script><img src=x onerror="window.attacked = true">`

	t.Run("the overview says without a reload that a queue has no consumer", func(t *testing.T) {
		b := first.another(t)
		b.open(c.Nodes()[0], "")
		b.waitFor("#findings", "Nothing needs you")
		require.NoError(t, conn.CreateQueue(ctx, "mails", client.QueueSettings{}))
		publish(t, conn, "mails", 30, script)
		b.waitFor("#findings", "“mails” delivers nothing, and has 30 messages")
		b.do(chromedp.Click("#findings summary"))
		b.waitFor("#findings", "ferry message browse mails")
	})

	require.NoError(t, conn.CreateQueue(ctx, "orders", client.QueueSettings{}))
	for _, name := range []string{"good worker", "sleeper"} {
		_, err := dial(t, c, name).Consume(ctx, "orders", func(ctx context.Context, _ *client.Delivery) error {
			if name == "sleeper" {
				<-ctx.Done()
			}
			return nil
		}, client.WithPrefetch(1))
		require.NoError(t, err)
	}
	t.Run("the consumer that sleeps is on top", func(t *testing.T) {
		b := first.another(t)
		b.open(c.Nodes()[0], "queues/orders")
		publish(t, conn, "orders", 10, "an order")
		b.waitFor("#consumers tbody tr:first-child", "sleeper")
		b.waitFor("#consumers tbody tr:last-child", "good worker")
		b.waitFor("#consumers tbody tr:first-child", "settles nothing")
	})

	require.NoError(t, conn.CreateQueue(ctx, "bills", client.QueueSettings{}))
	publish(t, conn, "bills", 3, script)
	bills, err := conn.Consume(ctx, "bills", func(context.Context, *client.Delivery) error {
		return client.Permanent(errors.New("cannot read " + script))
	})
	require.NoError(t, err)
	require.Eventually(t, func() bool {
		q, err := conn.Queue(ctx, "bills")
		return err == nil && q.Dead == 3
	}, shownWithin, 10*time.Millisecond)
	require.NoError(t, bills.Stop(ctx))
	require.NoError(t, conn.CreateTopic(ctx, "events", client.TopicSettings{}))

	b := first.another(t)
	b.open(c.Nodes()[0], "dead/bills.dlq")
	b.waitFor("main", "3 dead letters: ")
	pages := []string{"", "queues", "queues/mails", "queues/orders", "queues/mails/messages", "dead", "dead/bills.dlq", "topics", "topics/events", "cluster", "shards", "design?rate=200&handler=80ms", "nothing"}
	for _, link := range b.eval(`[...document.querySelectorAll("article p a")].slice(0, 1).map(a => a.getAttribute("href"))`) {
		pages = append(pages, strings.TrimPrefix(link, "/console/"))
	}
	require.Contains(t, pages[len(pages)-1], "messages/")

	t.Run("a script in a body is text", func(t *testing.T) {
		b := first.another(t)
		for _, path := range []string{"queues/mails/messages", "dead/bills.dlq", pages[len(pages)-1]} {
			b.open(c.Nodes()[0], path)
			require.NotEmpty(t, b.eval(`[document.body.innerText, ...[...document.querySelectorAll("textarea")].map(t => t.value)].filter(t => t.includes("<script>window.attacked"))`), path)
			require.Empty(t, b.eval(`window.attacked ? ["the script ran"] : []`), path)
		}
	})

	t.Run("the designer shows the program of the new design", func(t *testing.T) {
		b := first.another(t)
		b.open(c.Nodes()[0], "design")
		b.do(chromedp.Click("#program summary"))
		b.waitFor("#program pre", `"jobs"`)
		b.eval(`{ const name = document.querySelector("input[name=queue]"); name.value = "parcels"; name.dispatchEvent(new Event("input", {bubbles: true})) }; []`)
		b.waitFor("#program[open] pre", `"parcels"`)
	})

	t.Run("the checks of pages find faults", func(t *testing.T) {
		b := first.another(t)
		b.open(c.Nodes()[0], "")
		b.eval(`watchFocus(); document.body.innerHTML = "<a href='/' tabindex='-1'>pale</a>"; Object.assign(document.body.firstChild.style, {display: "block", width: "2000px", color: "#ccc", background: "#fff"}); []`)
		b.do(chromedp.KeyEvent(kb.Tab))
		for _, check := range []string{"tooWide()", "hardToRead()", "notReached()"} {
			require.NotEmpty(t, b.eval(check), check)
		}
	})

	t.Run("every page is readable at 400 pixels, and dark", func(t *testing.T) {
		b := first.another(t)
		for _, colors := range []string{"light", "dark"} {
			b.do(call(emulation.SetEmulatedMedia, emulation.SetEmulatedMediaParams{
				Features: []*emulation.MediaFeature{{Name: "prefers-color-scheme", Value: colors}}}))
			for _, width := range []int64{400, 1280} {
				b.do(chromedp.EmulateViewport(width, 900))
				for _, path := range pages {
					b.open(c.Nodes()[0], path)
					require.Equal(t, []string{colors}, b.eval("[scheme()]"), path)
					require.Empty(t, b.eval("tooWide()"), "%s at %d pixels", path, width)
					require.Empty(t, b.eval("hardToRead()"), "%s, %s", path, colors)
				}
			}
		}
	})

	t.Run("the keyboard reaches everything", func(t *testing.T) {
		b := first.another(t)
		for _, path := range pages {
			b.open(c.Nodes()[0], path)
			b.eval("watchFocus(); []")
			var missed []string
			for range 8 { // the page may change on the way, and often does on a busy machine
				for range len(b.eval("notReached()")) + 5 {
					b.do(chromedp.KeyEvent(kb.Tab))
				}
				if missed = b.eval("notReached()"); len(missed) == 0 {
					break
				}
			}
			require.Empty(t, missed, path)
			require.Empty(t, b.eval("withoutOutline()"), path)
		}
		b.open(c.Nodes()[0], "queues/mails")
		for len(b.eval(`document.activeElement.innerText === "Pause" ? [] : ["not yet"]`)) > 0 {
			b.do(chromedp.KeyEvent(kb.Tab))
		}
		b.do(chromedp.KeyEvent(kb.Enter))
		require.Eventually(t, func() bool {
			q, err := conn.Queue(ctx, "mails")
			return err == nil && q.Paused
		}, shownWithin, 20*time.Millisecond)
	})

	t.Run("the page and its history continue when the leader is killed", func(t *testing.T) {
		leader, _, err := c.Leader(ctx, conn)
		require.NoError(t, err)
		follower := c.Nodes()[0]
		if follower == leader {
			follower = c.Nodes()[1]
		}
		b, lost := first.another(t), first.another(t)
		b.open(follower, "")
		b.waitFor("#charts", "Backlog")
		before := b.eval("chartPoints()")
		lost.open(leader, "")
		require.NoError(t, leader.Kill())
		b.waitFor("#findings", "Node "+leader.Name+" does not answer")
		lost.waitFor("#lost", "The node does not answer")
		publish(t, conn, "orders", 1, "another order")
		require.Eventually(t, func() bool {
			return len(b.eval("chartPoints()")) > len(before)
		}, shownWithin, 200*time.Millisecond, "the chart goes on, and keeps its %d points", len(before))

		require.NoError(t, leader.Start())
		require.Eventually(t, func() bool {
			return len(lost.eval(`window.opened && document.getElementById("lost").hidden ? [] : ["lost"]`)) == 0
		}, shownWithin, 200*time.Millisecond, "the page of the killed node continues")
	})
}
