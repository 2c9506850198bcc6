//go:build console

package console_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/cdproto/browser"
	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
	"github.com/ferrymq/ferrymq/transport/table"
)

func TestEveryActionInABrowser(t *testing.T) {
	t.Parallel()
	c, conn := startCluster(t)
	first, site := startBrowser(t), serveConsole(t, console.Options{Conn: conn, Write: true})
	stories := []struct {
		name string
		tell func(user)
	}{
		{"create a queue", createsAQueue},
		{"change settings beside another user", changesSettings},
		{"create from the designer", createsADesign},
		{"pause, breaker, purge and delete", operatesAQueue},
		{"publish", publishes},
		{"replace a unique job", replacesAJob},
		{"one message", repairsAMessage},
		{"several messages", selectsMessages},
		{"dead letters and a parked group", handlesDeadLetters},
		{"topics", managesTopics},
		{"exchanges", managesExchanges},
		{"a list of bindings that changes", keepsButtonsWithTheirBindings},
		{"names of dots", opensNamesOfDots},
		{"schedules", managesSchedules},
		{"a history and its replay", replaysAHistory},
		{"a node that does not answer", losesTheNode},
		{"without scripts", worksWithoutScripts},
		{"cluster", func(u user) { steersTheCluster(u, c) }},
		{"shards", steersAShard},
	}
	told := 0
	for _, story := range stories {
		t.Run(story.name, func(t *testing.T) {
			told++
			story.tell(user{first.another(t), site, conn})
		})
	}
	if told < len(stories) { // -run has chosen some
		return
	}
	actions := 0
	for _, route := range site.Routes() {
		if strings.HasPrefix(route, "POST "+console.Path+"do/") {
			_, done := site.done.Load(route)
			assert.True(t, done, "no test has done %s in a browser", route)
			actions++
		}
	}
	require.Greater(t, actions, 30)
}

func createsAQueue(u user) {
	u.visit("queues")
	u.press("New queue")
	u.fill("queue", "orders", "lease", "soon", "ttl", "7d", "retry", "linear", "unique", "on", "max-bytes", "1GB", "dedup-window", "1m", "dlq-ttl", "2d")
	u.refreshed()
	u.refused("lease", `"soon"`)
	u.sees("#about-dedup-window .mistake", "needs dedup-capacity")
	require.Equal(u, []string{"orders", "soon", "1GB"}, []string{u.value("queue"), u.value("lease"), u.value("max-bytes")})
	u.looksGood()
	u.fill("lease", "90s", "dedup-window", "")
	u.confirm("“orders” is created.")
	u.isAt("queues/orders")
	u.sees("#settings", "--ttl\n7d")
	u.sees("#settings", "--dlq-ttl\n2d")
	u.looksGood()
	q := u.queue("orders")
	require.Equal(u, []any{90 * time.Second, 7 * 24 * time.Hour, client.RetryLinear, uint64(1e9)}, []any{q.Settings.Lease, q.Settings.TTL, q.Settings.Retry.Kind, q.Settings.MaxBytes})
	require.Equal(u, client.QueueRules{Unique: true, DeadLetterTTLMs: 48 * 3600_000}, q.Rules)

	u.visit("queues?done=Call+us")
	require.False(u, u.has("#done"))
	u.press("New queue")
	u.sees("dialog", "Name")
	u.looksGood()
	u.fill("queue", "orders")
	u.refused("queue", "exists already")
	u.do(chromedp.KeyEvent(kb.Escape))
	await[bool](u, `return !document.querySelector("dialog[open]")`)
}

func changesSettings(u user) {
	_, err := u.conn.CreateQueueWithOptions(u.Context(), "shared", client.QueueSettings{TTL: time.Hour, Fair: true, MaxBytes: 1_000_001},
		client.QueueOptions{Labels: map[string]string{"team": "a"}, DeadLetterRoute: &client.DeadLetterRoute{Exchange: "amq.direct"}, MaxReady: new(uint64(0))})
	require.NoError(u, err)
	u.visit("queues/shared")
	u.press("Change settings")
	u.fill("ttl", "", "lease", "2m", "max-ready", "", "expires-after", "30d")

	want := u.queue("shared")
	want.Settings.MaxMessages, want.Settings.Lease = 77, 5*time.Minute
	require.NoError(u, u.conn.ChangeQueue(u.Context(), "shared", client.QueueChange{Settings: client.QueueSettings{MaxMessages: 77, Lease: 5 * time.Minute}}))
	u.refused("lease", `changed this to "5m"`)
	require.Equal(u, want.Settings, u.queue("shared").Settings)
	u.confirm("are saved")

	want.Settings.TTL, want.Settings.Lease = 0, 2*time.Minute
	got := u.queue("shared")
	require.Equal(u, want.Settings, got.Settings)
	require.Equal(u, client.QueueRules{DeadLetterRoute: want.Rules.DeadLetterRoute, ExpiresAfterMs: 30 * 24 * 3600_000}, got.Rules)
	labels, err := u.conn.QueueLabels(u.Context(), "shared")
	require.NoError(u, err)
	require.Equal(u, map[string]string{"team": "a"}, labels)
}

func createsADesign(u user) {
	const load = "design?rate=200&handler=80ms&queue="
	hasItsDesign := func(queue, command string) {
		s := u.queue(queue).Settings
		require.Contains(u, command, fmt.Sprintf("--max-messages %d ", s.MaxMessages))
	}
	u.visit(load + "designed")
	command := await[string](u, `return document.querySelector("#result .command").innerText`)
	require.Contains(u, await[string](u, `return document.querySelector("#amqp .command").innerText`), "ferry policy set designed '^designed$' '{")
	u.click("#result button", "New queue")
	u.confirm("“designed” is created.")
	hasItsDesign("designed", command)

	u.visit(load + "mailer&to=many")
	command = await[string](u, `return document.querySelectorAll("#result .command")[1].innerText`)
	u.click("#result button", "New topic")
	u.confirm("“mailer-events” is created.")
	u.click("#result button", "New subscription")
	u.confirm("“mailer” is subscribed.")
	hasItsDesign("mailer", command)
	require.Equal(u, strings.Contains(command, "--required"), u.queue("mailer").Required)
}

func operatesAQueue(u user) {
	u.create("work", client.QueueSettings{Breaker: true}, "1", "2", "3")
	u.visit("queues/work")
	for _, step := range []struct {
		button, report string
		paused         bool
		breaker        client.BreakerState
	}{
		{"Pause", "is paused", true, client.BreakerClosed}, {"Resume", "delivers again", false, client.BreakerClosed},
		{"Open the breaker", "an open breaker", false, client.BreakerOpen}, {"Close the breaker", "a closed breaker", false, client.BreakerClosed},
	} {
		u.press(step.button)
		u.sees("#done", step.report)
		q := u.queue("work")
		require.Equal(u, []any{step.paused, step.breaker}, []any{q.Paused, q.Breaker.State}, step.button)
	}
	u.press("Purge")
	u.sees("dialog .loses", "now 3 messages")
	u.fill("typed", "wor")
	u.refused("typed", "nothing was done")
	require.Len(u, u.bodies("work"), 3)
	u.fill("typed", "work")
	u.confirm("3 messages deleted")
	require.Empty(u, u.bodies("work"))

	publish(u.T, u.conn, "work", 1, "4")
	require.NoError(u, u.conn.Bind(u.Context(), client.Binding{Source: "amq.direct", Destination: "work"}))
	_, err := u.conn.Schedules().Create(u.Context(), client.Schedule{Target: "work", Name: "daily", Every: 24 * time.Hour})
	require.NoError(u, err)
	u.press("Delete")
	u.sees("dialog .loses", "1 message, 0 dead letters, 1 binding and 1 schedule")
	u.click("dialog a", "Cancel")
	u.press("Delete")
	u.fill("typed", "work")
	u.confirm("“work” is deleted.")
	u.isAt("queues")
	require.False(u, u.has("#row-work"))
	_, err = u.conn.Queue(u.Context(), "work")
	require.ErrorIs(u, err, client.ErrNotFound)
}

func publishes(u user) {
	const body = "\n<b>one</b> \n\ntwo\n"
	u.create("tests", client.QueueSettings{Dedup: time.Minute, DedupCapacity: 10})
	u.visit("queues/tests")
	for _, report := range []string{"is published", "Nothing was stored"} {
		u.press("Publish")
		u.fill("body", body, "headers", "customer=7\nkind=a=b", "delay", "1h", "priority", "99", "group", "g", "dedup-id", "once", "ttl", "1d")
		u.refused("priority", "0 and 31")
		u.fill("priority", "9")
		u.confirm(report)
	}
	all := u.messages("tests")
	require.Len(u, all, 1)
	m := all[0]
	require.Equal(u, client.Message{Body: []byte(body), Header: client.Header{"customer": {"7"}, "kind": {"a=b"}},
		Delay: time.Hour, TTL: 24 * time.Hour, Priority: client.Priority(9), GroupKey: "g", DedupID: "once"}, *m.Message)

	u.click("#done a", "Look at it")
	const layout = "2006-01-02 15:04:05 MST"
	for _, text := range []string{"Due\n" + m.ReadyAt.Format(layout), "Expires\n" + m.ExpiresAt.Format(layout), "Priority\n9", "Header customer\n7"} {
		u.sees("#fields", text)
	}
	u.looksGood()
}

func replacesAJob(u user) {
	u.visit("queues")
	u.press("New queue")
	u.fill("queue", "latest", "unique-replace", "on")
	u.confirm("“latest” is created.")
	for _, step := range []struct{ body, report string }{{"old", "is published"}, {"new", "has replaced"}} {
		u.press("Publish")
		u.fill("body", step.body, "dedup-id", "job")
		u.confirm(step.report)
	}
	u.sees("#totals", "1 replaced")
	u.click("#done a", "Look at it")
	u.sees("#body", "new")
	require.Equal(u, []string{"new"}, u.bodies("latest"))
}

func repairsAMessage(u user) {
	u.create("single", client.QueueSettings{})
	open := func(m client.Message) client.MessageID {
		r, err := u.conn.Publish(u.Context(), "single", m)
		require.NoError(u, err)
		u.visit(fmt.Sprintf("messages/%v?queue=single", r.ID))
		return r.ID
	}
	open(client.Message{Body: []byte(`{"order":1}`), Delay: time.Hour})
	u.press("Deliver now")
	u.sees("#done", "1 message made ready")
	require.Equal(u, client.Ready, u.messages("single")[0].State)
	u.press("Edit")
	u.fill("body", "{\n \"order\": 2\n}")
	u.confirm("The message is saved")
	publish(u.T, u.conn, "single", 1, "second")
	u.press("Requeue")
	u.sees("#done", "1 message requeued")
	require.Equal(u, []string{"second", `{"order":2}`}, u.bodies("single"))

	const page = "<script>alert(1)</script>\r\n\xff\x00"
	id, directory := open(client.Message{Body: []byte(page), ContentType: "text/html"}), u.TempDir()
	u.do(call(browser.SetDownloadBehavior, browser.SetDownloadBehaviorParams{Behavior: "allow", DownloadPath: directory}))
	u.click("#download", "")
	require.Eventually(u, func() bool {
		saved, err := os.ReadFile(filepath.Join(directory, fmt.Sprintf("message-%v.bin", id)))
		return err == nil && string(saved) == page
	}, shownWithin, 20*time.Millisecond)

	u.press("Delete")
	u.sees("dialog .loses", "permanently deletes 1 message")
	u.sees("dialog :focus", "Cancel")
	u.do(chromedp.KeyEvent(kb.Escape))
	u.press("Delete")
	u.confirm("1 message deleted")
	u.isAt("queues/single/messages")
	require.Len(u, u.bodies("single"), 2)
}

func selectsMessages(u user) {
	u.create("many", client.QueueSettings{}, "a", "b", "c", "d", "e", "f")
	u.create("aside", client.QueueSettings{})
	u.visit("queues/many/messages?older=soon")
	u.sees("#mistake", "duration")
	require.Equal(u, []string{"soon"}, u.eval(`[document.querySelector("#filter [name=older]").value]`))

	u.visit("queues/many/messages")
	u.tick("many", "a", "b")
	u.eval(`window.sent = []; addEventListener("submit", e => sent.push(e.submitter.innerText)); []`)
	u.do(chromedp.KeyEvent(kb.Enter))
	require.Empty(u, u.eval("sent.filter(Boolean)"), "Enter in a box must not choose an action")
	u.refreshed()
	u.looksGood()
	u.click("#selection button", "Requeue")
	u.sees("#done", "2 messages requeued")
	require.Equal(u, []string{"c", "d", "e", "f", "a", "b"}, u.bodies("many"))

	u.tick("many", "e", "f")
	u.click("#selection button", "Move")
	u.fill("to", "missing")
	u.submit()
	u.sees("dialog #failure", "not found")
	u.fill("to", "aside")
	u.confirm("2 messages moved to “aside”")
	require.Equal(u, []string{"e", "f"}, u.bodies("aside"))

	u.click("#select-all", "")
	u.click("#selection button", "Delete")
	u.sees("dialog .loses", "permanently deletes 4 messages")
	held := make(chan struct{})
	consumer, err := u.conn.Consume(u.Context(), "many", func(context.Context, *client.Delivery) error {
		<-held
		return nil
	}, client.WithPrefetch(1))
	require.NoError(u, err)
	defer func() {
		close(held)
		require.NoError(u, consumer.Stop(u.Context()))
	}()
	require.Eventually(u, func() bool { return u.queue("many").Leased == 1 }, shownWithin, 10*time.Millisecond)
	u.submit()
	u.sees("dialog #failure", "3 of 4 messages deleted")
	u.sees("dialog #failure", u.messages("many")[0].ID.String()+": it is leased to a consumer. To take it away, pause the queue")
	u.sees("dialog h2", "Delete 1 message")
	u.sees("#selected", "1 selected")
	u.looksGood()
	require.Equal(u, []string{"c"}, u.bodies("many"))
}

func handlesDeadLetters(u user) {
	u.create("calls", client.QueueSettings{GroupFailure: client.GroupPark}, "HTTP 503", "HTTP 503", "HTTP 404", "HTTP 400", "panic\n\tat main.go\r\n")
	for _, body := range []string{"first", "second"} {
		_, err := u.conn.Publish(u.Context(), "calls", client.Message{Body: []byte(body), GroupKey: "customer\n7"})
		require.NoError(u, err)
	}
	consumer, err := u.conn.Consume(u.Context(), "calls", func(_ context.Context, d *client.Delivery) error {
		return client.Permanent(errors.New(string(d.Body)))
	})
	require.NoError(u, err)
	dead := func(n uint64) {
		u.Helper()
		require.Eventually(u, func() bool { return u.queue("calls.dlq").Ready == n }, shownWithin, 10*time.Millisecond)
	}
	dead(6)
	require.NoError(u, consumer.Stop(u.Context()))

	u.visit("queues/calls")
	u.press("Resume a group")
	u.confirm("continues, with 1 message")
	require.Zero(u, u.queue("calls").GroupsParked)

	u.visit("dead/calls.dlq")
	u.looksGood()
	u.click(`[id*="HTTP 503"] button`, "Redrive")
	u.fill("rate", "fast")
	u.refused("rate", "not a number")
	u.fill("rate", "100")
	u.confirm("The redrive has begun")
	dead(4)
	u.click(`[id*="panic"] button`, "Redrive")
	u.confirm("The redrive has begun")
	dead(3)

	u.click("main a", "Search and select")
	u.tick("calls.dlq", "HTTP 404", "first")
	u.click("#selection button", "Redrive")
	u.confirm("2 messages redriven")
	require.Equal(u, []string{"HTTP 400"}, u.bodies("calls.dlq"))
	require.Len(u, u.bodies("calls"), 6)
}

func managesTopics(u user) {
	u.visit("topics")
	u.press("New topic")
	u.fill("topic", "events", "dedup-window", "1m", "dedup-capacity", "5")
	u.confirm("“events” is created")
	u.press("Publish")
	u.confirm("no queue has received it")
	for _, queue := range []string{"billing", "audit"} {
		u.press("New subscription")
		u.fill("queue", queue, "filter", "order..*", "required", "on", "unique", "on")
		u.refused("filter", "")
		u.fill("filter", "order.*")
		u.confirm("“" + queue + "” is subscribed")
	}
	q := u.queue("billing")
	require.Equal(u, []any{"events", "order.*", true, true}, []any{q.Topic, q.Filter, q.Required, q.Rules.Unique})
	u.press("Publish")
	u.fill("subject", "order.paid", "body", "a\nb", "line-ends", "CR")
	u.confirm("published to 2 queues")
	require.Equal(u, []string{"a\r\nb"}, u.bodies("billing"))
	u.looksGood()

	u.click("#row-audit button", "Delete")
	u.fill("typed", "audit")
	u.confirm("“audit” is deleted")
	u.isAt("topics/events")
	topic, err := u.conn.Topic(u.Context(), "events")
	require.NoError(u, err)
	require.Equal(u, []any{1, time.Minute}, []any{topic.Subscriptions, topic.Settings.Dedup})
	u.press("Delete")
	u.sees("dialog .items", "billing: 1 message")
	u.fill("typed", "events")
	u.confirm("“events” is deleted")
	u.isAt("topics")
	_, err = u.conn.Queue(u.Context(), "billing")
	require.ErrorIs(u, err, client.ErrNotFound)

	require.NoError(u, u.conn.CreateTopic(u.Context(), "unused", client.TopicSettings{}))
	u.visit("topics/unused")
	u.press("Delete")
	u.fill("typed", "unused")
	require.NoError(u, u.conn.Subscribe(u.Context(), client.Subscription{Topic: "unused", Queue: "late"}))
	u.submit()
	u.sees("dialog #failure", "A subscription was added")
	require.Equal(u, "unused", u.queue("late").Topic)
}

func managesExchanges(u user) {
	bindings := func() (all []client.Binding) {
		for b, err := range u.conn.Bindings(u.Context(), client.BindingFilter{Source: "shop"}) {
			require.NoError(u, err)
			all = append(all, b.Binding)
		}
		return all
	}
	u.create("eu", client.QueueSettings{})
	u.visit("exchanges")
	u.press("New exchange")
	u.fill("exchange", "shop", "type", "topic", "delayed", "on")
	u.confirm("“shop” is created")
	e, err := u.conn.Exchange(u.Context(), "shop")
	require.NoError(u, err)
	require.Equal(u, client.Exchange{Type: client.ExchangeTopic, Delayed: true}, e.Exchange)

	u.press("Bind")
	u.fill("destination", "eu", "key", "eu.#", "arguments", "{")
	u.refused("arguments", "write a JSON object")
	u.fill("arguments", `{"a": "b"}`)
	u.confirm("“eu” is bound to “shop”")
	typed := client.Binding{Source: "shop", Destination: "eu", Key: "eu.#", Arguments: table.Append(nil, "a", table.Text("b"))}
	require.Equal(u, []client.Binding{typed}, bindings())
	u.press("Publish")
	u.fill("key", "us.paid", "body", "routed")
	u.refused("key", "no binding")
	u.fill("key", "eu.paid")
	u.confirm("published to 1 queue")
	require.Equal(u, []string{"routed"}, u.bodies("eu"))
	u.looksGood()

	require.NoError(u, u.conn.Bind(u.Context(), client.Binding{Source: "shop", Destination: "eu", Key: " \r\n\xff"}))
	u.visit("queues/eu")
	u.click("#bindings td button", "Delete")
	u.confirm("The binding is deleted")
	require.Equal(u, []client.Binding{typed}, bindings())
	u.click("#bindings button", "Bind")
	u.fill("exchange", "shop")
	u.confirm("“eu” is bound to “shop”")

	u.visit("exchanges/shop")
	u.press("Delete")
	u.sees("dialog .loses", "2 bindings")
	u.fill("typed", "shop")
	u.confirm("“shop” is deleted")
	u.isAt("exchanges")
	_, err = u.conn.Exchange(u.Context(), "shop")
	require.ErrorIs(u, err, client.ErrNotFound)
}

func keepsButtonsWithTheirBindings(u user) {
	u.create("bound", client.QueueSettings{})
	bind := func(key string) {
		require.NoError(u, u.conn.Bind(u.Context(), client.Binding{Source: "amq.direct", Destination: "bound", Key: key}))
	}
	bind("second")
	u.visit("queues/bound")
	u.click("#bindings td button", "Delete")
	u.click("dialog a", "Cancel") // the button has the focus again
	bind("first")
	u.refreshed()
	u.sees("#bindings tbody tr:first-child", "first")
	u.click("#bindings tbody tr:first-child button", "Delete")
	u.sees("dialog[open] .items", "key first")
}

func opensNamesOfDots(u user) {
	for _, name := range []string{".", ".."} {
		u.create(name, client.QueueSettings{}, "in "+name)
		u.visit("queues?filter=.")
		u.click(fmt.Sprintf("a[title=%q]", name), "")
		u.press("Pause")
		u.sees("#done", "“"+name+"” is paused")
		u.click("#state a", "Look at its messages")
		u.sees("#messages", "in "+name)
	}
}

func managesSchedules(u user) {
	nightly := func() client.ScheduleInfo {
		s, err := u.conn.Schedules().Get(u.Context(), "reports", "nightly")
		require.NoError(u, err)
		return s
	}
	const button = `[id="row-reports:nightly"] button`
	u.create("reports", client.QueueSettings{})
	u.visit("")
	u.click("nav a", "Schedules")
	u.press("New schedule")
	u.fill("schedule", "nightly", "target", "report", "at", "0 25 1 1 *", "zone", "Berlin", "body", "make\nit", "dedup-id", "night")
	u.refused("at", "")
	u.fill("at", "0 3 29 2 *")
	u.refused("zone", "Berlin")
	u.fill("zone", "Europe/Berlin")
	u.refused("target", "no queue or topic")
	u.fill("target", "reports")
	u.confirm("“nightly” is added")
	want := client.Schedule{Target: "reports", Name: "nightly", Cron: "0 3 29 2 *", Zone: "Europe/Berlin", Message: client.Message{Body: []byte("make\nit"), DedupID: "night"}}
	require.Equal(u, want, nightly().Schedule)
	u.sees("main time", "02-29 03:00:00 CET")
	u.looksGood()

	u.click(button, "Run now")
	u.sees("#done", "is published")
	require.Equal(u, []string{"make\nit"}, u.bodies("reports"))
	u.click(button, "Pause")
	u.sees("#done", "is paused")
	require.True(u, nightly().Paused)

	u.click(button, "Change")
	u.fill("at", "", "zone", "", "every", "7d")
	want.Paused, want.Message.Body, want.Message.CorrelationID = true, []byte("\xff"), "no field has this"
	_, err := u.conn.Schedules().Set(u.Context(), want)
	require.NoError(u, err)
	u.confirm("“nightly” is saved")
	want.Cron, want.Zone, want.Every = "", "", 7*24*time.Hour
	require.Equal(u, want, nightly().Schedule)

	u.click(button, "Resume")
	u.sees("#done", "runs again")
	require.False(u, nightly().Paused)
	u.click(button, "Delete")
	u.confirm("“nightly” is deleted")
	_, err = u.conn.Schedules().Get(u.Context(), "reports", "nightly")
	require.ErrorIs(u, err, client.ErrNotFound)
}

func losesTheNode(u user) {
	u.create("patient", client.QueueSettings{})
	u.visit("queues/patient")
	u.press("Publish")
	u.fill("body", "a long text")
	u.site.broken.Store(true)
	defer u.site.broken.Store(false)
	u.submit()
	u.sees("dialog #failure", "It is unknown whether this was done")
	u.site.broken.Store(false)
	u.confirm("is published")
	require.Equal(u, []string{"a long text"}, u.bodies("patient"))

	require.NoError(u, u.conn.DeleteQueue(u.Context(), "patient"))
	u.press("Pause")
	u.sees("dialog #failure", "not found")
}

func worksWithoutScripts(u user) {
	u.do(call(emulation.SetScriptExecutionDisabled, emulation.SetScriptExecutionDisabledParams{Value: true}))
	u.visit("queues")
	u.press("New queue")
	u.click("main #field-queue", "")
	u.do(chromedp.KeyEvent("plain queue" + kb.Enter))
	u.sees("main .mistake", "")
	u.looksGood()
	u.click("main #field-queue", "")
	u.do(chromedp.KeyEvent(kb.End + strings.Repeat(kb.Backspace, len(" queue")) + kb.Enter))
	u.sees("#done", "“plain” is created")
	u.press("Pause")
	u.sees("#done", "“plain” is paused")
	u.isAt("queues/plain")
	require.True(u, u.queue("plain").Paused)
}

func steersTheCluster(u user, c *nodes.Cluster) {
	_, err := dial(u.T, c, "stray").Cluster(u.Context()) // after Dial alone, it may be on its way to the leader
	require.NoError(u, err)
	connections := func(name string) (ids []string) {
		for c, err := range u.conn.Connections(u.Context()) {
			require.NoError(u, err)
			if c.Name == name {
				ids = append(ids, c.ID)
			}
		}
		return ids
	}
	stray := connections("stray")[0]
	u.visit("cluster")
	u.click(fmt.Sprintf("form:has([value=%q]) button", stray), "Close")
	u.sees("dialog .items", "stray from 127.0.0.1")
	require.Contains(u, connections("stray"), stray)
	u.confirm("is closed")
	require.NotContains(u, connections("stray"), stray)

	u.press("Move leadership")
	u.sees("dialog", "To the node")
	next := u.value("node")
	u.confirm("Node " + next + " leads")
	leader, _, err := c.Leader(u.Context(), u.conn)
	require.NoError(u, err)
	require.Equal(u, next, leader.Name)
}

func steersAShard(u user) {
	for name, replicas := range map[string]int{"tax": 3, "solo": 1} {
		_, err := u.conn.CreateShard(u.Context(), name, client.ShardSettings{Replicas: replicas})
		require.NoError(u, err)
	}
	u.visit("shards")
	u.click("#row-tax button", "Move leadership")
	u.sees("dialog h2", "of the shard tax")
	u.sees("dialog .hint", "leads now")
	for _, node := range u.eval(`[...document.querySelectorAll("dialog option")].map(o => o.value)`) {
		require.NotContains(u, u.eval(`[document.querySelector("dialog").innerText]`)[0], "Node "+node+" leads now")
	}
	require.False(u, u.has("#row-solo button"), "no other node has a replica")
	u.looksGood()
	next := u.value("node")
	u.confirm("Node " + next + " leads the shard tax.")
	u.sees("#row-tax td:nth-child(8)", next)
	u.looksGood()
}
