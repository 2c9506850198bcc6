package server_test

import (
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"regexp"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
	"github.com/ferrymq/ferrymq/server/config"
	"github.com/ferrymq/ferrymq/transport/access"
)

// startSecureConsole returns a secured node. Its connection is the administrator's, and its HTTP
// requests have no credentials.
func startSecureConsole(t *testing.T) *consoleNode {
	t.Helper()
	n := consoleOf(t, "https://", doortest.StartSecure(t, "--console", config.ConsoleWrite, "--pprof"))
	n.waitFor("/console/", "Log in")
	return n
}

// setUser adds or replaces a user.
func (n *consoleNode) setUser(u access.User) { n.node.SetUser(u) }

// addUser gives a user a new token, in place of all others, and returns it.
func (n *consoleNode) addUser(u *access.User) string { return n.node.AddUser(u) }

// with returns the node for requests with a header.
func (n *consoleNode) with(name, value string) *consoleNode {
	other := *n
	other.header = http.Header{name: {value}}
	return &other
}

// logIn returns the node for requests with the cookie of a login.
func (n *consoleNode) logIn(token string) *consoleNode {
	n.Helper()
	answer, err := n.web.PostForm(n.http+"/console/login", url.Values{"token": {token}})
	require.NoError(n, err)
	require.NoError(n, answer.Body.Close())
	require.Len(n, answer.Cookies(), 1, answer.Status)
	cookie := answer.Cookies()[0]
	require.Contains(n, cookie.Raw, "; Path=/console/; Max-Age=28800; HttpOnly; Secure; SameSite=Strict")
	require.NotContains(n, cookie.Value, token)
	return n.with("Cookie", cookie.Name+"="+cookie.Value)
}

// want requires a status and returns the page.
func (n *consoleNode) want(status int, path string) string {
	n.Helper()
	got, page := n.get(path)
	require.Equal(n, status, got, "%s: %s", path, page)
	return page
}

func (n *consoleNode) waitForAudit(user, door, op, name, outcome string) {
	n.Helper()
	line := regexp.MustCompile(`"user":"` + user + `","address":"127\.0\.0\.1:\d+","door":"` + door + `","op":"` + op +
		`","name":"` + name + `","outcome":"` + outcome + `"`)
	require.Eventually(n, func() bool {
		text, _ := os.ReadFile(n.conf.AuditLog)
		return line.Match(text)
	}, time.Minute, 10*time.Millisecond, "the audit log has %v", line)
}

func TestConsoleShowsEachUserOnlyTheirQueues(t *testing.T) {
	t.Parallel()
	n := startSecureConsole(t)
	for _, queue := range []string{"orders", "salaries"} {
		require.NoError(t, n.conn.CreateQueue(t.Context(), queue, client.QueueSettings{}))
	}
	require.NoError(t, n.conn.CreateTopic(t.Context(), "salaries-paid", client.TopicSettings{}))
	n.publish("salaries", "1")
	n.kill("salaries", func(string) string { return "wrong" })
	n.publish("salaries", "1", "2", "3", "4", "5")
	n.publish("orders", "two chairs", "a table")
	boss := access.User{Name: "boss", Look: []string{">"}, Consume: []string{">"}}
	all, some := n.logIn(n.addUser(&boss)), n.logIn(n.addUser(&access.User{Name: "shop", Look: []string{"orders"}}))

	page := all.waitFor("/console/", `<span class="backlog">7</span>`) // in the chart
	require.Contains(t, page, "“salaries” delivers nothing")
	require.Contains(t, all.want(http.StatusOK, "/console/queues/orders/messages"), "two chairs")

	seesOnlyOrders := func(n *consoleNode) {
		page := n.want(http.StatusOK, "/console/")
		for _, text := range []string{"“orders” delivers nothing", "Ready</dt><dd>2<", `dead">0<`, "Show all 1<"} {
			require.Contains(t, page, text)
		}
		require.NotContains(t, page, "[&#34;7&#34;]")
		for _, path := range []string{"", "queues", "dead", "topics", "cluster", "queues/orders", "queues/orders/messages", "dead/orders.dlq"} {
			require.NotRegexp(t, "salaries|two chairs|/console/do/", n.want(http.StatusOK, "/console/"+path))
		}
		n.want(http.StatusForbidden, "/console/queues/salaries")
		n.want(http.StatusForbidden, "/console/queues/missing")
	}
	some.waitFor("/console/", `<span class="backlog">2</span>`)
	seesOnlyOrders(some)
	boss.Look, boss.Consume = []string{"orders"}, nil
	n.setUser(boss)
	seesOnlyOrders(all)
}

func TestConsoleTellsNobodyWhoMayNotLookThatAllIsWell(t *testing.T) {
	t.Parallel()
	n := startSecureConsole(t)
	require.NoError(t, n.conn.CreateQueue(t.Context(), "orders", client.QueueSettings{}))
	n.publish("orders", "a table")
	for want, u := range map[string]*access.User{
		"There is no queue on which you have a right": {Name: "stranger", Look: []string{"other"}},
		"Its state: no consumer":                      {Name: "shop", Publish: []string{"orders"}},
	} {
		token := n.addUser(u)
		page := n.logIn(token).waitFor("/console/", want)
		require.NotContains(t, page, "Nothing needs you")
		require.Contains(t, page, "You lack the right “look” on all queues")

		// `ferry console` does not know the rights of its connection.
		page = overviewOf(t, n.node.Connect(client.WithCredentials(n.node.Credentials(token))))
		require.Contains(t, page, want)
		require.Contains(t, page, "You lack the right “look” on all queues")
	}
	require.NotContains(t, overviewOf(t, n.conn), "You lack")
}

// overviewOf returns the first page of a console without users.
func overviewOf(t *testing.T, conn *client.Conn) string {
	c := console.New(console.Options{Conn: conn})
	defer c.Close()
	page := httptest.NewRecorder()
	c.ServeHTTP(page, httptest.NewRequest(http.MethodGet, "http://localhost/console/", nil))
	return page.Body.String()
}

func TestConsoleLoginEndsWithItsToken(t *testing.T) {
	t.Parallel()
	n := startSecureConsole(t)
	u := access.User{Name: "ann", Manage: []string{"orders"}}
	token := n.addUser(&u)
	require.Contains(t, n.want(http.StatusUnauthorized, "/console/queues?sort=age"), `name="back" value="/console/queues?sort=age"`)
	for back, want := range map[string]string{
		"/console/queues?sort=age": "/console/queues?sort=age", "//foreign.example/console/": "/console/", `/console/../\foreign.example`: "/console/",
	} {
		_, to := n.post("/console/login", url.Values{"token": {"url: ferrys://a token: " + token + "# a comment"}, "back": {back}})
		require.Equal(t, want, to)
	}
	status, _ := n.post("/console/login?token="+token, nil)
	require.Equal(t, http.StatusBadRequest, status, "a token in the address")
	status, _ = n.post("/console/login", url.Values{"token": {token}}, "Sec-Fetch-Site", "cross-site")
	require.Equal(t, http.StatusForbidden, status, "a form on another website")
	n.with("Cookie", "ferry-login="+token).want(http.StatusUnauthorized, "/console/")

	ann := n.logIn(token)
	ann.post("/console/do/create", url.Values{"queue": {"orders"}})
	ann.post("/console/do/create", url.Values{"queue": {"bills"}})
	n.with("Authorization", "Bearer "+token).want(http.StatusForbidden, "/metrics")
	n.waitForAudit("ann", "console", "login", "", "ok")
	n.waitForAudit("ann", "console", "queue create", "orders", "ok")
	n.waitForAudit("ann", "console", "queue create", "bills", "denied")
	n.waitForAudit("ann", "http", "metrics", "/metrics", "denied")

	n.addUser(&u)
	require.Contains(t, ann.want(http.StatusUnauthorized, "/console/"), "Your login has ended")
	n.waitForAudit("", "console", "login", "", "denied")
	for range 10 {
		status, page := n.post("/console/login", url.Values{"token": {token}})
		require.NotContains(t, page, token)
		require.Equal(t, http.StatusUnauthorized, status, "the same wrong token counts once")
	}
	var statuses []int
	for _, letter := range "abcdefghij" {
		status, _ := n.post("/console/login", url.Values{"token": {token + string(letter)}})
		statuses = append(statuses, status)
	}
	require.Contains(t, statuses, http.StatusTooManyRequests)
}

func TestNodeWithoutUsersIgnoresForeignCredentials(t *testing.T) {
	t.Parallel()
	n := startConsoleNode(t, config.ConsoleRead)
	n.with("Authorization", "Bearer of.another.service").want(http.StatusOK, "/metrics")
	n.with("Authorization", "Basic YTpi").want(http.StatusOK, "/metrics")
	require.NotContains(t, n.with("Cookie", "ferry-login=old").want(http.StatusOK, "/console/"), "Log in")
}

func TestMetricsLeaveOutTheHistoriesThatAUserMayNotLookAt(t *testing.T) {
	t.Parallel()
	n := startSecureConsole(t)
	for _, name := range []string{"team", "team.mine", "other"} {
		require.NoError(t, n.node.Conn.CreateQueue(t.Context(), name, client.QueueSettings{}))
		require.NoError(t, n.node.Conn.Keep(t.Context(), name, client.HistorySettings{For: time.Hour, MaxBytes: 1 << 20, MaxMemory: 1 << 20}))
	}
	ann := n.with("Authorization", "Bearer "+n.addUser(&access.User{Name: "ann", Look: []string{"team.>", "other"}}))
	require.Contains(t, ann.want(http.StatusOK, "/metrics/queues"), `source="team.mine"`)
	for _, path := range []string{"/metrics", "/metrics/queues"} {
		require.NotRegexp(t, `source="(team|other)"`, ann.want(http.StatusOK, path), path)
	}
}
