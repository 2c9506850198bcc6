//go:build console

package console_test

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/cdproto/input"
	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
)

// publishMany publishes n small messages at once.
func publishMany(t *testing.T, conn *client.Conn, target string, n int) {
	t.Helper()
	messages := make([]client.Message, n)
	for i := range messages {
		messages[i] = client.Message{Body: fmt.Appendf(nil, `{"number": %d}`, i)}
	}
	_, err := conn.PublishBatch(t.Context(), target, messages)
	require.NoError(t, err)
}

// failAll makes dead letters of the n messages of a queue.
func failAll(t *testing.T, conn *client.Conn, queue string, n uint64, text string) {
	t.Helper()
	consumer, err := conn.Consume(t.Context(), queue, func(context.Context, *client.Delivery) error { return client.Permanent(errors.New(text)) })
	require.NoError(t, err)
	require.Eventually(t, func() bool {
		q, err := conn.Queue(t.Context(), queue)
		return err == nil && q.Dead == n
	}, shownWithin, 10*time.Millisecond)
	require.NoError(t, consumer.Stop(t.Context()))
}

// hang starts a consumer that never finishes its first message.
func hang(t *testing.T, conn *client.Conn, queue string) {
	t.Helper()
	_, err := conn.Consume(t.Context(), queue, func(ctx context.Context, _ *client.Delivery) error {
		<-ctx.Done()
		return nil
	}, client.WithPrefetch(1))
	require.NoError(t, err)
}

// missMessages makes a subscription of the new topic "events" miss 691 messages.
func missMessages(t *testing.T, conn *client.Conn, subscription string) {
	t.Helper()
	require.NoError(t, conn.CreateTopic(t.Context(), "events", client.TopicSettings{}))
	require.NoError(t, conn.Subscribe(t.Context(), client.Subscription{Topic: "events", Queue: subscription, Settings: client.QueueSettings{MaxMessages: 9, Overflow: client.OverflowDropNew}}))
	publishMany(t, conn, "events", 700)
}

// at returns a place in an element, from 0 to 1 of its width.
func (b tab) at(selector string, part float64) (x, y float64) {
	b.Helper()
	place := b.eval(fmt.Sprintf("placeIn(%q, %v)", selector, part))
	x, errX := strconv.ParseFloat(place[0], 64)
	y, errY := strconv.ParseFloat(place[1], 64)
	require.NoError(b, errors.Join(errX, errY))
	return x, y
}

// awaitRefresh waits until the page has read itself again.
func (b tab) awaitRefresh() {
	b.Helper()
	b.eval(`window.refreshed = false; document.addEventListener("page:updated", () => { window.refreshed = true; }, {once: true}); []`)
	require.Eventually(b, func() bool { return len(b.eval(`window.refreshed ? [] : ["no"]`)) == 0 }, shownWithin, 100*time.Millisecond)
}

func TestOverviewOfAClusterInTrouble(t *testing.T) {
	c, conn := startCluster(t)
	ctx, node := t.Context(), c.Nodes()[0]
	create := func(queue string, s client.QueueSettings, messages int) {
		require.NoError(t, conn.CreateQueue(ctx, queue, s))
		publishMany(t, conn, queue, messages)
	}
	create("videos", client.QueueSettings{Lease: 2 * time.Second}, 3)
	hang(t, dial(t, c, "encoder"), "videos")
	for i := range 20 {
		create(fmt.Sprint("idle-", i), client.QueueSettings{}, 1+i)
	}
	create(longName, client.QueueSettings{}, 2)
	failAll(t, conn, longName, 2, "card declined")
	create("reports", client.QueueSettings{MaxMessages: 1}, 1)
	_, err := conn.Schedules().Create(ctx, client.Schedule{Name: "nightly", Target: "reports", Every: time.Second})
	require.NoError(t, err)
	require.NoError(t, conn.CreateQueue(ctx, "later", client.QueueSettings{}))
	_, err = conn.Publish(ctx, "later", client.Message{Delay: time.Hour})
	require.NoError(t, err)
	missMessages(t, conn, "audit")
	first := startBrowser(t)

	t.Run("the numbers and the five worst findings are on the first screen", func(t *testing.T) {
		b := first.another(t)
		b.do(chromedp.EmulateViewport(1280, 800))
		b.open(node, "")
		b.waitFor("#findings", "has leased a message")
		b.waitFor("#findings", "nightly")
		lines := b.eval(`texts(".findings > .problem > summary .what")`)
		require.Len(t, lines, 6, "%q", lines)
		for i, want := range []string{"“audit” has missed 691 messages", "schedule “nightly” cannot publish", "has 2 dead letters",
			"2 queues are full", "consumer of “videos” has leased a message for", "22 queues have no consumer"} {
			require.Contains(t, lines[i], want)
		}
		require.Empty(t, b.eval(`outOfSight("#tiles dd, .chart, .findings > .problem > summary .what")`))
		require.Empty(t, b.eval(`[...document.querySelectorAll(".findings > .problem")].filter(e => e.offsetHeight > 40).map(nameOf)`), "one line each")
		require.Equal(t, []string{"Ready", "222", "Leased", "1", "Waiting", "1", "Dead letters", "2"}, b.eval(`texts("#tiles dt, #tiles dd")`)[:8])
	})

	t.Run("the queue of a stuck consumer does not work", func(t *testing.T) {
		b := first.another(t)
		b.open(node, "queues")
		b.waitFor("#row-videos", "consumer stuck")
		b.open(node, "queues/videos")
		b.waitFor("#state", "consumer stuck")
	})

	t.Run("drops have their reason", func(t *testing.T) {
		b := first.another(t)
		for _, page := range []string{"dead", "queues/audit"} {
			b.open(node, page)
			b.waitFor("#drops", "691")
			b.waitFor("#drops", "the subscription had no room")
		}
	})

	t.Run("a finding unfolds, and stays open", func(t *testing.T) {
		b := first.another(t)
		b.open(node, "")
		require.NotContains(t, b.eval(`texts("#findings")`)[0], "ferry ")
		b.do(chromedp.Click(".findings > .problem:last-child > summary"), chromedp.Click(".findings > .problem:last-child .problem > summary"))
		b.awaitRefresh()
		b.waitFor("#findings", "ferry message browse idle-19")
	})

	t.Run("a chart has an axis and ranges, and tells its values to mouse, keyboard and finger", func(t *testing.T) {
		b := first.another(t)
		b.open(node, "")
		const backlog = ".chart:nth-child(2) "
		reading := func() []string { return b.eval(`texts("` + backlog + `output:not([hidden])")`) }
		require.Equal(t, []string{"300", "150", "0"}, b.eval(`texts("`+backlog+`.values span")`))
		x, y := b.at(backlog+".plot", 0.999)
		b.do(chromedp.MouseEvent(input.DispatchMouseEventTypeMouseMoved, x, y))
		b.awaitRefresh()
		require.Regexp(t, `\d:\d\d:\d\d.*\n224$`, reading()[0])
		b.do(chromedp.MouseEvent(input.DispatchMouseEventTypeMouseMoved, 1, 1))
		require.Empty(t, reading())

		b.eval(`document.querySelector("` + backlog + `.plot").focus(); []`)
		b.do(chromedp.KeyEvent(kb.Home))
		require.NotRegexp(t, `\n224$`, reading()[0])
		b.do(chromedp.KeyEvent(kb.End + kb.ArrowLeft))
		require.Regexp(t, `\n224$`, reading()[0])
		b.do(chromedp.KeyEvent(kb.Escape))
		require.Empty(t, reading())

		b.do(call(input.DispatchTouchEvent, input.DispatchTouchEventParams{Type: "touchStart", TouchPoints: []*input.TouchPoint{{X: x, Y: y}}}),
			call(input.DispatchTouchEvent, input.DispatchTouchEventParams{Type: "touchEnd", TouchPoints: []*input.TouchPoint{}}))
		b.waitFor(backlog+"output:not([hidden])", "224")

		b.do(chromedp.Click(".ranges a:last-child"))
		b.waitFor(backlog+".times", "1d ago")
		b.awaitRefresh()
		require.Equal(t, []string{"24 hours"}, b.eval(`texts(".ranges [aria-current]")`))
	})

	t.Run("nodes show what they use, and connections their user", func(t *testing.T) {
		b := first.another(t)
		b.open(node, "cluster")
		for title, want := range map[string]string{"Memory": `^[\d.]+ ?[KM]iB`, "Free disk": `iB\nof .*iB`, "Open files": `^\d+\nof \d`, "Uptime": `\d`} {
			cells := b.eval(fmt.Sprintf(`column("#nodes", %q)`, title))
			require.Len(t, cells, 3)
			for _, cell := range cells {
				require.Regexp(t, want, cell, title)
			}
		}
		require.Contains(t, b.eval(`column("#connections", "User")`), "anonymous")
	})

	t.Run("headings sort by value, across pages and refreshes", func(t *testing.T) {
		for i := range 90 {
			require.NoError(t, conn.CreateQueue(ctx, fmt.Sprint("empty-", i), client.QueueSettings{}))
		}
		b := first.another(t)
		b.open(node, "queues?sort=name")
		b.waitFor("#all", "115 queues")
		require.Equal(t, []string{"idle-19", "idle-18"}, func() []string {
			b.do(chromedp.Click(`thead a[href="?sort=ready"]`))
			b.waitFor("th[aria-sort=descending]", "Ready")
			return b.eval(`column("main", "Queue")`)[:2]
		}())
		b.do(chromedp.KeyEvent(kb.Enter)) // the heading has kept the focus
		b.waitFor("th[aria-sort=ascending]", "Ready")
		b.awaitRefresh()
		ready := b.eval(`column("main", "Ready")`)
		b.open(node, "queues"+b.eval(`[document.querySelector("a[rel=next]").search]`)[0])
		ready = append(ready, b.eval(`column("main", "Ready")`)...)
		numbers := make([]int, len(ready))
		for i, text := range ready {
			numbers[i], err = strconv.Atoi(text)
			require.NoError(t, err)
		}
		require.Len(t, numbers, 115)
		require.IsNonDecreasing(t, numbers)
	})
}

func TestBrokenWorkerIsShownWhileItsQueueFlows(t *testing.T) {
	t.Parallel()
	c, conn := startCluster(t)
	ctx, node := t.Context(), c.Nodes()[0]
	require.NoError(t, conn.CreateQueue(ctx, "mails", client.QueueSettings{Breaker: true}))
	for name, result := range map[string]error{"mailer-1": nil, "mailer-2": errors.New("no such template")} {
		_, err := dial(t, c, name).Consume(ctx, "mails", func(context.Context, *client.Delivery) error { return result })
		require.NoError(t, err)
	}
	var producer sync.WaitGroup
	t.Cleanup(producer.Wait)
	producer.Go(func() {
		for ctx.Err() == nil {
			_, _ = conn.Publish(ctx, "mails", client.Message{}) // it fails at the end of the test
			time.Sleep(100 * time.Millisecond)
		}
	})

	b := startBrowser(t)
	b.do(chromedp.EmulateViewport(1280, 1200))
	b.open(node, "")
	b.waitFor("#findings", "A consumer of “mails” keeps failing, and gets only probes")
	b.open(node, "queues/mails")
	b.waitFor("#consumers", "Its circuit breaker sends the next probe in")
	b.waitFor("#consumers", "last error: no such template")
	b.screenshot("broken-worker", chromedp.CaptureScreenshot())
}
