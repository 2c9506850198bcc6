//go:build console

package console_test

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/rabbit/declaration"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

var traffic = flag.Duration("traffic", 0, "let the shop work so long before its overview is shown: 10m for docs/console.png")

var longName = "long-" + strings.Repeat("W", api.MaxNameBytes-5)

// startShop returns a cluster with steady traffic and a few problems.
func startShop(t *testing.T) (*nodes.Cluster, *client.Conn) {
	t.Helper()
	c, conn := startCluster(t)
	var working sync.WaitGroup
	t.Cleanup(working.Wait)
	for i, q := range []struct {
		name, worker string
		perSecond    float64
		takes        time.Duration
	}{{"orders", "checkout", 16, 30 * time.Millisecond}, {"payments", "billing", 11, 40 * time.Millisecond}, {"emails", "mailer", 9, 110 * time.Millisecond}, {"shipping", "warehouse", 4, 0}} {
		require.NoError(t, conn.CreateQueue(t.Context(), q.name, client.QueueSettings{}))
		_, err := dial(t, c, q.worker).Consume(t.Context(), q.name, func(_ context.Context, d *client.Delivery) error {
			time.Sleep(q.takes) // the work
			if q.name == "payments" && strings.HasSuffix(string(d.Body), " 7}") && time.Now().Unix()%20 == 0 {
				return client.Permanent(errors.New("card declined"))
			}
			return nil
		}, client.WithConcurrency(1), client.WithPrefetch(8))
		require.NoError(t, err)
		working.Go(func() { publishInWaves(t.Context(), conn, q.name, q.perSecond, float64(i)) })
	}
	require.NoError(t, conn.CreateQueue(t.Context(), "invoices", client.QueueSettings{}))
	publishMany(t, conn, "invoices", 42)
	require.NoError(t, conn.CreateQueue(t.Context(), "videos", client.QueueSettings{Lease: 10 * time.Second}))
	publishMany(t, conn, "videos", 3)
	hang(t, dial(t, c, "encoder"), "videos")
	return c, conn
}

// publishInWaves publishes at a rate that rises and falls, until ctx ends.
func publishInWaves(ctx context.Context, conn *client.Conn, queue string, perSecond, phase float64) {
	ticker := time.NewTicker(time.Second)
	defer ticker.Stop()
	for second := 0.0; ctx.Err() == nil; second++ {
		messages := make([]client.Message, 1+int(perSecond*(1+0.4*math.Sin(second/45+phase)+0.1*math.Sin(second/7))))
		for i := range messages {
			messages[i].Body = fmt.Appendf(nil, `{"order": %.0f, "item": %d}`, second, i)
		}
		_, _ = conn.PublishBatch(ctx, queue, messages) // a gap in a chart does no harm
		<-ticker.C
	}
}

// screenshot writes a picture into the directory that FERRY_SCREENSHOTS names, if any.
func (b tab) screenshot(name string, take chromedp.Action[[]byte]) {
	b.Helper()
	if directory := os.Getenv("FERRY_SCREENSHOTS"); directory != "" {
		png, err := chromedp.Run(b.ctx, take)
		require.NoError(b, err)
		require.NoError(b, os.MkdirAll(directory, 0o755))
		require.NoError(b, os.WriteFile(filepath.Join(directory, name+".png"), png, 0o644))
	}
}

func TestOverviewOfAShop(t *testing.T) {
	c, _ := startShop(t)
	time.Sleep(*traffic)
	b := startBrowser(t)
	b.do(chromedp.EmulateViewport(1280, 835))
	b.open(c.Nodes()[0], "")
	b.waitFor("#findings", "“invoices” delivers nothing, and has 42 messages")
	require.NotContains(t, b.eval(`texts("#findings")`)[0], "orders")
	b.screenshot("console", chromedp.CaptureScreenshot())
}

func TestEveryPageFitsWithTheLongestNames(t *testing.T) {
	t.Parallel()
	c, conn := startShop(t)
	ctx, node := t.Context(), c.Nodes()[0]
	const text = "می\u200cخواهم 👩\u200d👩\u200d👧 "
	longTopic, longExchange := "t"+longName[1:], "x"+longName[1:]
	require.NoError(t, conn.CreateTopic(ctx, longTopic, client.TopicSettings{}))
	require.NoError(t, conn.Subscribe(ctx, client.Subscription{Topic: longTopic, Queue: longName}))
	publishMany(t, conn, longName, 3)
	failAll(t, conn, longName, 3, "cannot read "+longName)
	hang(t, dial(t, c, longName), longName)
	publishMany(t, conn, longName, 1234)
	missMessages(t, conn, "audit")
	for _, name := range []string{"shop", longExchange} {
		_, err := conn.CreateExchange(ctx, name, client.Exchange{Type: client.ExchangeTopic})
		require.NoError(t, err)
		for _, queue := range []string{"invoices", longName} {
			require.NoError(t, conn.Bind(ctx, client.Binding{Source: name, Destination: queue, Key: queue + ".#"}))
		}
	}
	for name, target := range map[string]string{"nightly": "invoices", longName: longName} {
		_, err := conn.Schedules().Create(ctx, client.Schedule{Name: name, Target: target, Cron: "0 3 * * *", Zone: "Europe/Berlin"})
		require.NoError(t, err)
	}
	declare(t, conn, vhost.Default, "p"+longName[1:], nil)
	require.NoError(t, declaration.SetPolicy(ctx, conn, access.Policy{Vhost: "/", Name: longName, Pattern: longName[1:], Operator: true,
		Definition: []byte(`{"dead-letter-exchange":"` + longExchange + `"}`)}))
	receipt, err := conn.Publish(ctx, "invoices", client.Message{Body: []byte(text + "\u202egpj.exe"), CorrelationID: text})
	require.NoError(t, err)
	long, err := conn.Publish(ctx, longName, client.Message{})
	require.NoError(t, err)
	pages := map[string]string{
		"overview": "", "queues": "queues", "queue": "queues/emails", "messages": "queues/invoices/messages", "message": "messages/" + receipt.ID.String() + "?queue=invoices",
		"dead": "dead", "topics": "topics", "topic": "topics/events", "exchanges": "exchanges", "exchange": "exchanges/shop", "schedules": "schedules",
		"cluster": "cluster", "shards": "shards", "design": "design?rate=200&handler=80ms", "failure": "nothing",
		"long-queue": "queues/" + longName, "long-messages": "queues/" + longName + "/messages", "long-letters": "dead/" + longName + ".dlq",
		"long-topic": "topics/" + longTopic, "long-exchange": "exchanges/" + longExchange,
		"policies": "policies", "long-policy": "policies/show?vhost=/&operator=true&name=" + longName,
		"flow": "flow", "long-flow": "flow?queue=" + longName, "long-trace": "trace?find=" + long.ID.String(), "no-trace": "trace?find=" + longName,
	}
	b := startBrowser(t)
	b.open(node, "")
	b.waitFor("#findings", "missed 691 messages")
	b.open(node, "queues?filter=long-")
	b.waitFor("tbody .wide .state:not(.good)", "") // its consumer hangs
	b.open(node, pages["message"])
	b.waitFor("main", text+`\u202egpj.exe`)

	for _, name := range slices.Sorted(maps.Keys(pages)) {
		b.open(node, pages[name])
		assert.Empty(t, b.eval("withoutSorting()"), name)
		b.checkLooks(name, func(look string) {
			if name == "queues" || name == "overview" {
				assert.Empty(t, b.eval(`beyondTheEdge(innerWidth > 400 ? "td" : "td:nth-child(-n+5)")`), "a long name must not push the numbers out: %s, %s", name, look)
			}
		})
	}
}

// checkLooks checks the page light, dark and narrow, and calls more for each.
func (b tab) checkLooks(name string, more func(look string)) {
	b.Helper()
	for _, look := range []struct {
		name, colors string
		width        int64
	}{{"light", "light", 1280}, {"dark", "dark", 1280}, {"narrow", "light", 400}} {
		b.do(chromedp.EmulateViewport(look.width, 800), call(emulation.SetEmulatedMedia, emulation.SetEmulatedMediaParams{
			Features: []*emulation.MediaFeature{{Name: "prefers-color-scheme", Value: look.colors}}}))
		b.screenshot(name+"-"+look.name, chromedp.FullScreenshot(100))
		assert.Empty(b, b.eval("[...tooWide(), ...hardToRead()]"), "%s, %s", name, look.name)
		assert.Empty(b, b.eval(`beyondTheEdge("button")`), "%s, %s", name, look.name)
		more(look.name)
	}
}
