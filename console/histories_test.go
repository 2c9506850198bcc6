package console_test

import (
	"fmt"
	"html"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console"
	"github.com/ferrymq/ferrymq/internal/admin/keep"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
	"github.com/ferrymq/ferrymq/internal/text/bytesize"
	"github.com/ferrymq/ferrymq/transport/access"
)

// keeper uses a console without a browser.
type keeper struct {
	*testing.T
	*doortest.Node
	console *console.Console
}

func keeperOf(t *testing.T, n *doortest.Node, conn *client.Conn) keeper {
	c := console.New(console.Options{Conn: conn, Write: true})
	t.Cleanup(c.Close)
	return keeper{t, n, c}
}

// startKeeper returns a node whose queue "orders" has a history.
func startKeeper(t *testing.T, start func(testing.TB, ...string) *doortest.Node) keeper {
	t.Parallel()
	n := start(t, "--trace-events", "40")
	k := keeperOf(t, n, n.Conn)
	k.create("orders", client.QueueSettings{})
	require.NoError(t, n.Conn.Keep(t.Context(), "orders", aDay))
	return k
}

var aDay = client.HistorySettings{For: 24 * time.Hour, MaxBytes: 1 << 20, MaxMemory: 1 << 20}

func (k keeper) create(queue string, s client.QueueSettings) {
	require.NoError(k, k.Conn.CreateQueue(k.Context(), queue, s))
}

// handle publishes and acks orders.
func (k keeper) handle(n int) (ids []string) {
	for i := range n {
		m := client.Message{Body: fmt.Appendf(nil, "<b>chair %d", i), CorrelationID: fmt.Sprint("order-", i), Header: client.Header{"customer": {fmt.Sprint(i)}},
			GroupKey: fmt.Sprint("g", i)}
		r, err := k.Conn.Publish(k.Context(), "orders", m)
		require.NoError(k, err)
		taken, err := k.Conn.Take(k.Context(), "orders", client.TakeOptions{})
		require.NoError(k, err)
		_, err = k.Conn.Settle(k.Context(), taken[0].Handle.Ack())
		require.NoError(k, err)
		ids = append(ids, r.ID.String())
	}
	return ids
}

func (k keeper) get(path string) string {
	k.Helper()
	answer := request(k.console, path, nil)
	require.Equal(k, http.StatusOK, answer.Code, answer.Body.String())
	require.NotContains(k, answer.Body.String(), "<b>chair")
	return html.UnescapeString(answer.Body.String())
}

func (k keeper) await(path, text string) (page string) {
	k.Helper()
	require.Eventually(k, func() bool {
		page = html.UnescapeString(request(k.console, path, nil).Body.String())
		return strings.Contains(page, text)
	}, time.Minute, 20*time.Millisecond, "%s shows %q", path, text)
	return page
}

var inputs = regexp.MustCompile(`<input (?:type="hidden"|id="[^"]*") name="([^"]*)"[^>]*? value="([^"]*)"`)

// submit sends the form of a page with some changes, and returns the next page.
func (k keeper) submit(status int, page, changes string) string {
	k.Helper()
	action := regexp.MustCompile(`method="post" action="/console/(do/[a-z-]+)"`).FindStringSubmatch(page)
	require.NotNil(k, action, page)
	_, form, _ := strings.Cut(page, action[0])
	form, _, _ = strings.Cut(form, "</form>")
	values, err := url.ParseQuery(changes)
	require.NoError(k, err)
	for _, m := range inputs.FindAllStringSubmatch(form, -1) {
		if !values.Has(m[1]) {
			values.Set(m[1], m[2])
		}
	}
	answer := request(k.console, action[1], values)
	require.Equal(k, status, answer.Code, answer.Body.String())
	if status == http.StatusSeeOther {
		return k.get(strings.TrimPrefix(answer.Header().Get("Location"), console.Path))
	}
	return html.UnescapeString(answer.Body.String())
}

// offered returns the actions for which a page has buttons.
func offered(page string) (actions []string) {
	for _, m := range regexp.MustCompile(`action="/console/do/([a-z-]+)"`).FindAllStringSubmatch(page, -1) {
		actions = append(actions, m[1])
	}
	return actions
}

func (k keeper) history(source string) client.HistoryInfo {
	h, err := k.Conn.History(k.Context(), source)
	require.NoError(k, err)
	return h
}

func (k keeper) queue(name string) client.QueueInfo {
	q, err := k.Conn.Queue(k.Context(), name)
	require.NoError(k, err)
	return q
}

func TestEachSourceOffersAHistoryWithSizesThatFit(t *testing.T) {
	k := startKeeper(t, doortest.Start)
	k.create("jobs", client.QueueSettings{})
	require.NoError(t, k.Conn.CreateTopic(t.Context(), "events", client.TopicSettings{}))
	_, err := k.Conn.CreateExchange(t.Context(), "shop", client.Exchange{})
	require.NoError(t, err)
	k.SNS("CreateTopic", "Name", "news")
	for path, on := range map[string]string{"queues/jobs": "jobs", "topics/events": "events", "exchanges/shop": "shop&kind=exchange", "exchanges/news": "news&kind=exchange"} {
		source, kind, _ := strings.Cut(on, "&")
		require.Contains(t, offered(k.get(path)), "keep", path)
		k.submit(http.StatusSeeOther, k.get("do/keep?source="+on), "")
		require.Equal(t, []any{7 * 24 * time.Hour, kind != ""}, []any{k.history(source).Settings.For, k.history(source).Settings.Exchange})
		require.Contains(t, k.get(path), "It is empty, and keeps messages for 7d.")
		require.Contains(t, k.get("queues/"+source+".history"), `href="/console/`+path+`">Show its source`)
		require.Contains(t, k.get("histories"), `id="row-`+source+`.history"`)
	}
	require.NotContains(t, k.get("queues/jobs.dlq"), `id="history"`)
	_, err = k.Conn.CreateExchange(t.Context(), "orders", client.Exchange{})
	require.NoError(t, err)
	require.NotContains(t, k.get("exchanges/orders"), `id="history"`, "it is the history of the queue")
}

func TestANewHistoryStartsOnlyWithSizesThatTheUserHasSeen(t *testing.T) {
	k := startKeeper(t, doortest.Start)
	k.create("jobs", client.QueueSettings{})
	form := k.submit(http.StatusBadRequest, k.get("do/keep?source=jobs"), "for=soon&max-bytes=0")
	require.Regexp(t, "(?s)write a time like 7d.*a history always has limits", form)
	form = k.submit(http.StatusOK, form, "for=2h&max-bytes=&max-memory=2MiB")
	_, err := k.Conn.History(t.Context(), "jobs")
	require.ErrorIs(t, err, client.ErrNotFound)
	k.submit(http.StatusSeeOther, form, "")
	s := k.history("jobs").Settings
	require.Equal(t, client.HistorySettings{For: 2 * time.Hour, MaxBytes: s.MaxBytes, MaxMemory: 2 << 20}, s)
	require.Contains(t, form, `value="`+bytesize.Bytes(s.MaxBytes).String()+`"`)
}

func TestALowerLimitAndAStopAskBeforeTheyDelete(t *testing.T) {
	k := startKeeper(t, doortest.Start)
	k.handle(3)
	old := k.get("do/keep?source=orders")
	k.submit(http.StatusSeeOther, old, "for=2d")
	require.Contains(t, k.submit(http.StatusBadRequest, old, "for=3d"), "Someone has changed this")
	require.Contains(t, k.submit(http.StatusBadRequest, old, "max-bytes="), "needs all three limits")
	form := k.submit(http.StatusBadRequest, old, "max-bytes=100")
	require.Contains(t, form, "permanently deletes its oldest messages")
	require.EqualValues(t, 3, k.history("orders").Messages)
	k.submit(http.StatusSeeOther, form, "typed=orders")
	require.Equal(t, client.HistorySettings{For: 48 * time.Hour, MaxBytes: 100, MaxMemory: 1 << 20}, k.history("orders").Settings)

	form = k.get("do/keep-stop?source=orders&back=/console/queues/orders.history")
	require.Contains(t, k.submit(http.StatusBadRequest, form, "typed=order"), "permanently deletes the history")
	require.Contains(t, k.submit(http.StatusSeeOther, form, "typed=orders"), "No history is listed")
	k.create("orders.history", client.QueueSettings{})
	k.submit(http.StatusNotFound, form, "typed=orders")
	require.Contains(t, offered(k.get("queues/orders.history")), "pause", "it is an ordinary queue")
}

func TestAReplayStartsOnlyAfterItsCount(t *testing.T) {
	k := startKeeper(t, doortest.Start)
	k.handle(3)
	k.create("audit", client.QueueSettings{})
	require.Regexp(t, `It reaches back \w+ of (1d|24h), and has 3 messages`, k.get("queues/orders"))
	form := k.get("do/replay?source=orders")
	require.Contains(t, k.submit(http.StatusBadRequest, form, "since=yesterday"), "is neither an age")
	require.Contains(t, k.submit(http.StatusBadRequest, form, "rate=-1"), "write a whole number")
	require.Contains(t, k.submit(http.StatusNotFound, form, "to=nowhere"), "nowhere")
	form = k.submit(http.StatusOK, form, "since=1h")
	require.Contains(t, form, "This publishes 3 messages to “orders”. The queue has had 3 of them before")
	form = k.submit(http.StatusOK, form, "to=audit") // another selection needs another count
	require.Contains(t, form, "This publishes 3 messages to “audit”.</p>")
	require.Nil(t, k.queue("orders").Replay)
	require.Nil(t, k.queue("audit").Replay)

	require.Contains(t, k.submit(http.StatusSeeOther, form, "rate=1000"), "The replay into “audit” has started.")
	require.NotContains(t, offered(k.await("queues/audit", ">done</span> 3 messages from")), "replay-cancel")
	require.EqualValues(t, 3, k.queue("audit").Ready)
	require.Equal(t, 1000, k.queue("audit").Replay.Options.Rate)
}

func TestAFormThatIsSentAgainStartsNoSecondReplay(t *testing.T) {
	k := startKeeper(t, doortest.Start)
	ids := k.handle(3)
	k.create("audit", client.QueueSettings{})
	start := func(form, changes, queue string) (page string, ready uint64) {
		page = k.submit(http.StatusSeeOther, form, changes)
		require.Eventually(t, func() bool { return k.queue(queue).Replay.State == client.ReplayDone }, time.Minute, 10*time.Millisecond)
		return page, k.queue(queue).Ready
	}
	whole := k.submit(http.StatusOK, k.get("do/replay?source=orders"), "")
	one := k.get("do/replay?source=orders&id=" + ids[0])
	start(whole, "", "orders")
	start(one, "", "orders")
	for _, form := range []string{whole, one} {
		page, ready := start(form, "", "orders")
		require.EqualValues(t, 4, ready)
		require.Contains(t, page, "This form has started its replay into “orders” before")
	}
	_, ready := start(one, "to=audit", "audit")
	require.EqualValues(t, 1, ready, "another queue is another replay")
	_, ready = start(k.submit(http.StatusOK, k.get("do/replay?source=orders"), ""), "", "orders")
	require.EqualValues(t, 7, ready, "a new form replays again")
}

func TestAnIncompleteRangeMustBeAccepted(t *testing.T) {
	k := startKeeper(t, doortest.Start)
	ids := k.handle(3)
	k.submit(http.StatusSeeOther, k.get("do/message-delete?queue=orders.history&id="+ids[1]), "")
	form := k.submit(http.StatusBadRequest, k.get("do/replay?source=orders"), "")
	require.Regexp(t, "(?s)This publishes 2 messages.*lacks 1 message of the range.*does not have the whole range", form)
	form = k.submit(http.StatusBadRequest, form, "")
	require.Nil(t, k.queue("orders").Replay)
	k.submit(http.StatusSeeOther, form, "partial=true")
	require.Contains(t, k.await("queues/orders", ">done</span> 2 messages from"), "Missing: 1 message.")
}

// blockReplay starts a replay into the queue "small", which takes one message.
func (k keeper) blockReplay() {
	k.create("small", client.QueueSettings{MaxMessages: 1})
	_, err := k.Conn.StartReplay(k.Context(), "orders", client.ReplayOptions{To: "small"})
	require.NoError(k, err)
}

func TestARunningReplayShowsItsProgressAndCanBeCancelled(t *testing.T) {
	k := startKeeper(t, doortest.Start)
	k.handle(4)
	k.blockReplay()
	var page string
	for _, path := range []string{"queues/small", "histories", "queues/orders.history"} {
		page = k.await(path, "25 % of the range")
		require.Contains(t, offered(page), "replay-cancel", path)
	}
	require.Contains(t, k.submit(http.StatusSeeOther, page, ""), "is cancelled")
	require.Contains(t, k.get("queues/small"), ">cancelled</span> 1 message from")

	_, err := k.Conn.StartReplay(t.Context(), "orders", client.ReplayOptions{To: "small"})
	require.NoError(t, err)
	k.submit(http.StatusConflict, page, "") // the button of the earlier replay
	require.Equal(t, client.ReplayRunning, k.queue("small").Replay.State)
}

func TestAnAckedOrderIsFoundAndReplayedAlone(t *testing.T) {
	k := startKeeper(t, doortest.Start)
	ids := k.handle(20) // the trace has forgotten the first ones
	for _, i := range []int{1, 19} {
		for _, find := range []string{ids[i], fmt.Sprint("order-", i)} {
			page := k.get("trace?find=" + find)
			require.Contains(t, page, ids[i]+"</a> is in the history of “orders”", find)
			require.Equal(t, []string{"replay"}, offered(page))
			require.NotRegexp(t, "Not finished yet|No recent message", page)
		}
	}
	for _, filter := range []string{"known=order-7", "header=customer%3D7", "text=chair+7&newer=1h", "group=g7"} {
		page := k.get("queues/orders.history/messages?" + filter)
		require.Equal(t, 1, strings.Count(page, `<tr id="m-`), filter)
		require.Contains(t, page, "m-"+ids[7])
		require.Equal(t, []string{"message-delete"}, offered(page))
	}
	require.Equal(t, []string{"replay", "message-delete"}, offered(k.get("messages/"+ids[7]+"?queue=orders.history")))
	require.Equal(t, []string{"replay", "keep", "keep-stop"}, offered(k.get("queues/orders.history")))

	k.submit(http.StatusSeeOther, k.get("do/replay?source=orders&id="+ids[7]), "")
	k.await("queues/orders", ">done</span> 1 message from")
	copied := regexp.MustCompile(`href="/console/(messages/[^"]+)"`).FindStringSubmatch(k.get("queues/orders/messages"))
	require.Regexp(t, "(?s)Replay of</dt><dd>"+ids[7]+".*chair 7", k.get(copied[1]))
}

func TestOneMessageThatNoFilterSelectsIsNotReplayedInSilence(t *testing.T) {
	k := startKeeper(t, doortest.Start)
	require.NoError(t, k.Conn.CreateTopic(t.Context(), "events", client.TopicSettings{}))
	require.NoError(t, k.Conn.Subscribe(t.Context(), client.Subscription{Topic: "events", Queue: "paid", Filter: "paid"}))
	require.NoError(t, k.Conn.Subscribe(t.Context(), client.Subscription{Topic: "events", Queue: "every"}))
	require.NoError(t, k.Conn.Keep(t.Context(), "events", aDay))
	r, err := k.Conn.Publish(t.Context(), "events", client.Message{Subject: "sent"})
	require.NoError(t, err)
	form := k.submit(http.StatusBadRequest, k.get("do/replay?source=events&id="+r.ID.String()), "to=paid")
	require.Contains(t, form, "do not select this message")
	k.submit(http.StatusSeeOther, form, "all=true")
	k.await("queues/paid", ">done</span> 1 message from")
}

func TestAHistoryIsNoBacklog(t *testing.T) {
	k := startKeeper(t, doortest.Start)
	k.handle(3)
	k.create("jobs", client.QueueSettings{})
	_, err := k.Conn.Publish(t.Context(), "jobs", client.Message{})
	require.NoError(t, err)
	require.NotContains(t, k.await("", `<span class="backlog">1</span>`), "orders.history")
	for _, path := range []string{"queues", "dead", "flow"} {
		require.NotContains(t, k.get(path), "orders.history", path)
	}
	require.Contains(t, k.get("do/purge?queue=orders.history"), "now 3 messages")
}

func TestAUserLearnsNothingOfAHistoryWithoutARightOnIt(t *testing.T) {
	k := startKeeper(t, doortest.StartSecure)
	ids := k.handle(20)
	k.blockReplay()
	as := func(name string, names ...string) keeper {
		u := access.User{Name: name, Look: names, Consume: names, Manage: names, Publish: names}
		return keeperOf(t, k.Node, k.Connect(client.WithCredentials(k.Credentials(k.AddUser(&u)))))
	}
	target := as("target", "small")
	target.await("queues/small", "a history on which you have no right")
	target.await("histories", "a history on which you have no right")
	for _, path := range []string{"", "queues/small", "histories", "trace?find=" + ids[1]} {
		require.NotContains(t, target.get(path), "orders", path)
	}
	source := as("source", "orders")
	for _, path := range []string{"queues/orders", "histories", "trace?find=order-1"} {
		require.NotRegexp(t, `orders\.history|id="history"|id="kept"|“small”`, source.get(path), path)
	}
	require.NotContains(t, as("reader", "orders.history").get("queues/orders.history"), "Show its source")
}

func TestAStoppedHistorySaysWhatItMisses(t *testing.T) {
	k := startKeeper(t, doortest.StartSecure)
	all := []string{access.All}
	u := access.User{Name: "ann", Consume: all, Manage: all}
	require.NoError(t, k.Connect(client.WithCredentials(k.Credentials(k.AddUser(&u)))).Keep(t.Context(), "orders", aDay))
	u.Consume = nil
	k.SetUser(u)
	k.handle(2)
	require.Contains(t, k.get("queues/orders"), "its owner ann lacks a right on the source")
	require.NotContains(t, k.await("", "The history of “orders” has missed 2 messages"), "bind or subscribe")
	k.submit(http.StatusSeeOther, k.get("do/keep?source=orders"), "")
	require.False(t, k.history("orders").Stopped)
}

func TestTheDesignerOffersAHistoryWithItsSizes(t *testing.T) {
	k := startKeeper(t, doortest.Start)
	k.create("jobs", client.QueueSettings{})
	page := k.get("design?rate=1&handler=80ms&history=1d")
	disk, memory := keep.Need(86_400, 1024)
	require.Contains(t, page, fmt.Sprintf("take %s of disk and %s of memory", bytesize.Bytes(disk).Rounded(), bytesize.Bytes(memory).Rounded()))
	_, button, _ := strings.Cut(page, `action="/console/do/keep"`)
	on := url.Values{}
	for _, m := range inputs.FindAllStringSubmatch(button, -1) {
		on.Set(m[1], m[2])
	}
	k.submit(http.StatusSeeOther, k.get("do/keep?"+on.Encode()), "")
	require.Contains(t, page, keep.Command("jobs", k.history("jobs").Settings).String())
}
