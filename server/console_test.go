package server_test

import (
	"context"
	"errors"
	"io"
	"maps"
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
	"github.com/ferrymq/ferrymq/server/config"
)

// consoleNode is a node with a web console.
type consoleNode struct {
	*testing.T
	http   string
	url    string // for clients
	conn   *client.Conn
	conf   *config.Config
	node   *doortest.Node
	web    http.Client
	header http.Header // of each request
}

func startConsoleNode(t *testing.T, mode string, flags ...string) *consoleNode {
	t.Helper()
	n := consoleOf(t, "http://", doortest.Start(t, append(flags, "--console", mode, "--pprof")...))
	n.waitFor("/console/", "Nothing needs you")
	return n
}

func consoleOf(t *testing.T, scheme string, n *doortest.Node) *consoleNode {
	web := *n.Client
	web.CheckRedirect = func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	return &consoleNode{T: t, http: scheme + n.Config.HTTP, url: n.NativeURL, conn: n.Conn, conf: n.Config, node: n, web: web}
}

// do returns the status and the text of an answer, without following redirections.
func (n *consoleNode) do(r *http.Request) (int, string) {
	n.Helper()
	maps.Copy(r.Header, n.header)
	answer, err := n.web.Do(r)
	require.NoError(n, err)
	defer answer.Body.Close()
	body, err := io.ReadAll(answer.Body)
	require.NoError(n, err)
	return answer.StatusCode, string(body) + answer.Header.Get("Location")
}

func (n *consoleNode) get(path string) (int, string) {
	n.Helper()
	r, err := http.NewRequest(http.MethodGet, n.http+path, nil)
	require.NoError(n, err)
	return n.do(r)
}

func (n *consoleNode) post(path string, form url.Values, header ...string) (int, string) {
	n.Helper()
	r, err := http.NewRequest(http.MethodPost, n.http+path, strings.NewReader(form.Encode()))
	require.NoError(n, err)
	r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	for i := 0; i < len(header); i += 2 {
		r.Header.Set(header[i], header[i+1])
	}
	return n.do(r)
}

func (n *consoleNode) waitFor(path, text string) string {
	n.Helper()
	var page string
	require.Eventually(n, func() bool {
		_, page = n.get(path)
		return strings.Contains(page, text)
	}, time.Minute, 100*time.Millisecond, "%s shows %q", path, text)
	return page
}

func (n *consoleNode) publish(queue string, bodies ...string) {
	n.Helper()
	for _, b := range bodies {
		_, err := n.conn.Publish(n.Context(), queue, client.Message{Body: []byte(b), Header: client.Header{"customer": {"7"}}})
		require.NoError(n, err)
	}
}

// kill makes a consumer reject all messages of a queue with an error.
func (n *consoleNode) kill(queue string, reason func(body string) string) {
	n.Helper()
	c, err := n.conn.Consume(n.Context(), queue, func(_ context.Context, d *client.Delivery) error {
		return client.Permanent(errors.New(reason(string(d.Body))))
	})
	require.NoError(n, err)
	require.Eventually(n, func() bool {
		q, err := n.conn.Queue(n.Context(), queue)
		return err == nil && q.Ready+q.Leased == 0
	}, time.Minute, 10*time.Millisecond)
	require.NoError(n, c.Stop(n.Context()))
}

func TestConsoleShowsWhatIsWrong(t *testing.T) {
	t.Parallel()
	n := startConsoleNode(t, config.ConsoleRead)
	require.NoError(t, n.conn.CreateQueue(t.Context(), "orders", client.QueueSettings{Lease: 2 * time.Minute}))
	n.publish("orders", `{"order": 1, "note": "<script>alert(1)</script>"}`, "two\x1b[31m")

	page := n.waitFor("/console/", "“orders” delivers nothing, and has 2 messages")
	require.Contains(t, page, "ferry message browse orders")
	require.NotContains(t, page, "ferry consume ", "it would ack the messages")
	for path, want := range map[string]string{
		"/console/queues?sort=age":                            "no consumer",
		"/console/queues/orders":                              "--lease",
		"/console/queues/orders/messages":                     "&lt;script&gt;",
		"/console/queues/orders/messages?text=two":            `two\x1b[31m`,
		"/console/queues/orders/messages?text=three":          "No message matches",
		"/console/queues/orders/messages?header=customer%3D8": "No message matches",
		"/console/topics":                                     "There is no topic",
		"/console/cluster":                                    "leader",
		"/console/design?rate=200&handler=80ms":               "ferry queue create",
		"/console/design?rate=-1&handler=80ms":                "rate",
		"/console/dead":                                       "There are no dead letters",
	} {
		status, page := n.get(path)
		require.Equal(t, http.StatusOK, status, path)
		require.Contains(t, page, want, path)
		require.NotContains(t, page, "<script>alert", path)
	}
	for path, want := range map[string]int{
		"/":                           http.StatusFound,
		"/console/queues/missing":     http.StatusNotFound,
		"/console/nothing":            http.StatusNotFound,
		"/console/queues?sort=colour": http.StatusBadRequest,
		"/console/messages/x":         http.StatusBadRequest,
		"/console/static/layout.html": http.StatusNotFound,
		"/console/queues/orders/messages?older=soon": http.StatusBadRequest,
		"/metrics":             http.StatusOK,
		"/debug/pprof/cmdline": http.StatusOK,
	} {
		status, _ := n.get(path)
		require.Equal(t, want, status, path)
	}
}

// hold consumes a queue with a program of this name. Its handlers sleep until the test ends if
// sleeps is true.
func (n *consoleNode) hold(name, queue string, sleeps bool) {
	n.Helper()
	conn, err := client.Dial(n.Context(), n.url, client.WithName(name))
	require.NoError(n, err)
	awake := make(chan struct{})
	_, err = conn.Consume(n.Context(), queue, func(ctx context.Context, _ *client.Delivery) error {
		if sleeps {
			select {
			case <-awake:
			case <-ctx.Done():
			}
		}
		return nil
	}, client.WithPrefetch(1))
	require.NoError(n, err)
	n.Cleanup(func() {
		close(awake)
		_ = conn.Close()
	})
}

func TestConsoleShowsWhoHoldsMessages(t *testing.T) {
	t.Parallel()
	n := startConsoleNode(t, config.ConsoleWrite)
	require.NoError(t, n.conn.CreateQueue(t.Context(), "orders", client.QueueSettings{}))
	n.hold("good worker", "orders", false)
	n.hold("sleepy <b>", "orders", true)
	require.Eventually(t, func() bool {
		n.publish("orders", "1", "2")
		q, err := n.conn.Queue(t.Context(), "orders")
		return err == nil && q.Leased > 0 && q.Acked > 0
	}, time.Minute, 10*time.Millisecond)

	page := n.waitFor("/console/queues/orders", "sleepy &lt;b&gt;")
	require.Contains(t, page, "ferry consumer list orders")
	require.Less(t, strings.Index(page, "sleepy"), strings.Index(page, "good worker"), "the one that holds a message is first")

	_, page = n.get("/console/cluster")
	require.Contains(t, page, "ferry connection close ID")
	first := regexp.MustCompile(`(?s)sleepy.*?name="connection" value="([^"]+)"`).FindStringSubmatch(page)
	require.NotNil(t, first, page)
	require.Less(t, strings.Index(page, "sleepy"), strings.Index(page, "good worker"))
	status, text := n.post("/console/do/connection-close", url.Values{"connection": {"worker"}})
	require.Equal(t, http.StatusBadRequest, status)
	require.Contains(t, text, "node, a slash and a number")
	status, text = n.post("/console/do/connection-close", url.Values{"connection": {first[1]}, "back": {"/console/cluster"}})
	require.Equal(t, http.StatusSeeOther, status, text)
	for c, err := range n.conn.Connections(t.Context()) {
		require.NoError(t, err)
		require.NotEqual(t, first[1], c.ID)
	}
}

func TestConsoleRefusesOthers(t *testing.T) {
	t.Parallel()
	n := startConsoleNode(t, config.ConsoleRead)
	require.NoError(t, n.conn.CreateQueue(t.Context(), "orders", client.QueueSettings{}))
	form := url.Values{"queue": {"orders"}}
	status, text := n.post("/console/do/pause", form)
	require.Equal(t, http.StatusForbidden, status)
	require.Contains(t, text, "--console write")

	r, err := http.NewRequest(http.MethodGet, n.http+"/console/", nil)
	require.NoError(t, err)
	r.Host = "foreign.example"
	status, _ = n.do(r)
	require.Equal(t, http.StatusForbidden, status, "a foreign name that leads here")

	n = startConsoleNode(t, config.ConsoleWrite)
	require.NoError(t, n.conn.CreateQueue(t.Context(), "orders", client.QueueSettings{}))
	status, _ = n.post("/console/do/pause", form, "Sec-Fetch-Site", "cross-site")
	require.Equal(t, http.StatusForbidden, status, "a form on another website")
	q, err := n.conn.Queue(t.Context(), "orders")
	require.NoError(t, err)
	require.False(t, q.Paused)
}

func TestListsShowAnActionAtOnce(t *testing.T) {
	t.Parallel()
	n := startConsoleNode(t, config.ConsoleWrite)
	after := func(action, path string) string {
		status, text := n.post("/console/do/"+action, url.Values{"queue": {"orders"}, "typed": {"orders"}})
		require.Equal(t, http.StatusSeeOther, status, text)
		_, page := n.get(path)
		return page
	}
	require.Contains(t, after("create", "/console/queues"), "row-orders")
	require.Contains(t, after("publish", "/console/"), "“orders” delivers nothing, and has 1 message")
	require.Contains(t, after("purge", "/console/"), "Nothing needs you")
	require.Contains(t, after("pause", "/console/queues"), ">paused<")
	require.NotContains(t, after("delete", "/console/queues"), "row-orders")
}

// These are the forms of 80cf660b that a script could post twice.
func TestReleasedFormsCanBeRepeated(t *testing.T) {
	t.Parallel()
	n := startConsoleNode(t, config.ConsoleWrite)
	form := url.Values{"queue": {"orders"}, "typed": {"orders"}, "back": {""}}
	for _, action := range []string{"create", "pause", "resume", "purge"} {
		for range 2 {
			status, text := n.post("/console/do/"+action, form)
			require.Equal(t, http.StatusSeeOther, status, "%s: %s", action, text)
		}
	}
	form.Set("lease", "5m")
	status, text := n.post("/console/do/create", form)
	require.Equal(t, http.StatusBadRequest, status)
	require.Contains(t, text, "exists already, with other settings")
}

func TestConsoleChangesQueuesAndMessages(t *testing.T) {
	t.Parallel()
	n := startConsoleNode(t, config.ConsoleWrite)
	status, _ := n.post("/console/do/create", url.Values{"queue": {"two words"}})
	require.Equal(t, http.StatusBadRequest, status)
	status, _ = n.post("/console/do/create", url.Values{"queue": {"orders"}, "back": {"//foreign.example/console/"}})
	require.Equal(t, http.StatusSeeOther, status)

	n.publish("orders", "bad 1", "bad 1", "worse")
	n.kill("orders", func(body string) string { return "cannot read: " + body })
	page := n.waitFor("/console/dead/orders.dlq", "2 dead letters: cannot read: bad 1")
	require.Contains(t, page, "1 dead letter: cannot read: worse")
	require.Contains(t, page, "ferry dlq redrive orders.dlq --reset --reason rejected --error &#39;cannot read: worse&#39;")
	require.NotContains(t, page, "similar error")

	// One is repaired, and those with one error return.
	link := regexp.MustCompile(`/console/messages/([0-9-]+)\?queue=orders.dlq">[0-9-]+</a> </p>`).FindStringSubmatch(page[strings.Index(page, "worse"):])
	require.NotNil(t, link, page)
	status, done := n.post("/console/do/message-edit", url.Values{"queue": {"orders.dlq"}, "id": {link[1]}, "body": {"good\r\nagain"}})
	require.Equal(t, http.StatusSeeOther, status, done)
	_, page = n.get(done)
	require.Contains(t, page, `its ID was <a href="/console/messages/`+link[1])
	status, done = n.post("/console/do/redrive", url.Values{"queue": {"orders.dlq"}, "error": {"rejected: cannot read: worse"}})
	require.Equal(t, http.StatusSeeOther, status, done)
	status, done = n.post("/console/do/redrive", url.Values{"queue": {"orders.dlq"}, "error": {"rejected: cannot read: bad 1"}})
	require.Equal(t, http.StatusSeeOther, status, done)
	require.Eventually(t, func() bool {
		q, err := n.conn.Queue(t.Context(), "orders")
		return err == nil && q.Ready == 3
	}, time.Minute, 20*time.Millisecond)
	bodies := map[string]string{}
	for m, err := range n.conn.BrowseMessages(t.Context(), "orders", client.Filter{}) {
		require.NoError(t, err)
		bodies[string(m.Message.Body)] = m.Message.Header.Get("customer")
	}
	require.Equal(t, map[string]string{"bad 1": "7", "good\nagain": "7"}, bodies)

	_, page = n.get("/metrics")
	require.Contains(t, page, "ferry_broker_message_wait_seconds_count 3\n")
	require.Contains(t, page, "ferry_broker_message_handling_seconds_count 3\n")
	require.Regexp(t, "ferry_raft_commit_seconds_count [1-9]", page)

	status, text := n.post("/console/do/purge", url.Values{"queue": {"orders"}, "typed": {"order"}})
	require.Equal(t, http.StatusBadRequest, status)
	require.Contains(t, text, "nothing was done")
	status, _ = n.post("/console/do/purge", url.Values{"queue": {"orders"}, "typed": {"orders"}})
	require.Equal(t, http.StatusSeeOther, status)
	q, err := n.conn.Queue(t.Context(), "orders")
	require.NoError(t, err)
	require.Zero(t, q.Ready)
}
