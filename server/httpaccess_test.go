package server

import (
	"log/slog"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/broker"
	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console"
	"github.com/ferrymq/ferrymq/internal/config"
	"github.com/ferrymq/ferrymq/internal/secure"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/certs"
)

// startSecureConsole returns a secured node. Its connection is the administrator's, and its HTTP
// requests have no credentials.
func startSecureConsole(t *testing.T) *consoleNode {
	t.Helper()
	c, folder := consoleConfig(t, config.ConsoleWrite), secure.Folder(t.TempDir())
	require.NoError(t, folder.Init([]secure.Node{{Name: c.Node, Hosts: []string{c.Listen}}}, 0))
	c.Secure, c.TLS, c.AuditLog = folder.Node(c.Node), config.TLSRequire, filepath.Join(t.TempDir(), "audit")
	c.TLSCert, c.TLSKey, c.TLSCA = filepath.Join(c.Secure, certs.NodeCertFile), filepath.Join(c.Secure, certs.NodeKeyFile), folder.CA()
	n := runConsoleNode(t, c, "https://"+c.HTTP, "ferrys://"+c.Listen, folder.Admin())
	ca, err := os.ReadFile(folder.CA())
	require.NoError(t, err)
	trust, err := certs.ClientConfig(ca, nil, nil, "127.0.0.1")
	require.NoError(t, err)
	n.web.Transport = &http.Transport{TLSClientConfig: trust}
	t.Cleanup(n.web.CloseIdleConnections)
	n.waitFor("/console/", "Log in")
	return n
}

// setUser adds or replaces a user.
func (n *consoleNode) setUser(u access.User) {
	n.Helper()
	_, err := n.conn.ChangeAccess(n.Context(), func(d *access.Document) error {
		d.Remove(u.Name)
		d.Users = append(d.Users, u)
		return nil
	})
	require.NoError(n, err)
}

// addUser gives a user a new token, in place of all others, and returns it.
func (n *consoleNode) addUser(u *access.User) string {
	n.Helper()
	token, secret := access.NewToken(u.Name, time.Now(), time.Time{})
	u.Tokens = []access.Token{token}
	n.setUser(*u)
	return secret.Reveal()
}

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
	line := regexp.MustCompile(`"user":"` + user + `","address":"(127\.0\.0|192\.0\.2)\.1:\d+","door":"` + door + `","op":"` + op +
		`","name":"` + name + `","outcome":"` + outcome + `"`)
	require.Eventually(n, func() bool {
		text, _ := os.ReadFile(n.conf.AuditLog)
		return line.Match(text)
	}, 20*time.Second, 10*time.Millisecond, "the audit log has %v", line)
}

func TestConsoleShowsEachUserOnlyTheirQueues(t *testing.T) {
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
	require.Contains(t, page, "salaries delivers nothing")
	require.Contains(t, all.want(http.StatusOK, "/console/queues/orders/messages"), "two chairs")

	seesOnlyOrders := func(n *consoleNode) {
		page := n.want(http.StatusOK, "/console/")
		for _, text := range []string{"orders delivers nothing", "Ready</dt><dd>2<", `dead">0<`, "Show all 1<"} {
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
		require.Contains(t, page, "You lack the right look on all queues")

		// `ferry console` does not know the rights of its connection.
		ca, err := os.ReadFile(n.conf.TLSCA)
		require.NoError(t, err)
		file := filepath.Join(t.TempDir(), "credentials")
		require.NoError(t, os.WriteFile(file, []byte("token: "+token+"\n"+string(ca)), 0o600))
		conn, err := client.Dial(t.Context(), n.url, client.WithCredentials(file))
		require.NoError(t, err)
		defer conn.Close()
		page = overviewOf(t, conn)
		require.Contains(t, page, want)
		require.Contains(t, page, "You lack the right look on all queues")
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
	var statuses []int
	for range 10 {
		status, page := n.post("/console/login", url.Values{"token": {token}})
		require.NotContains(t, page, token)
		statuses = append(statuses, status)
	}
	require.Equal(t, http.StatusUnauthorized, statuses[0])
	require.Contains(t, statuses, http.StatusTooManyRequests)
}

func TestNodeWithoutUsersIgnoresForeignCredentials(t *testing.T) {
	n := startConsoleNode(t, config.ConsoleRead)
	n.with("Authorization", "Bearer of.another.service").want(http.StatusOK, "/metrics")
	n.with("Authorization", "Basic YTpi").want(http.StatusOK, "/metrics")
	require.NotContains(t, n.with("Cookie", "ferry-login=old").want(http.StatusOK, "/console/"), "Log in")
}

func TestTokenFromAnotherMachineNeedsTLS(t *testing.T) {
	r := httptest.NewRequest(http.MethodGet, "/metrics", nil) // its address is not loopback
	_, token := access.NewToken("ann", time.Now(), time.Time{})
	c := consoleConfig(t, config.ConsoleRead)
	c.AuditLog = filepath.Join(t.TempDir(), "audit")
	n := runConsoleNode(t, c, "http://"+c.HTTP, "ferry://"+c.Listen, "")
	_, err := httpAccess{c, n.supervisor.runningBroker}.authenticate(r, broker.Credentials{Token: token}, broker.DoorHTTP)
	require.ErrorIs(t, err, errPlainToken)
	n.waitForAudit("", "http", "login", "", "denied")
}

func TestNodeRunsWithHTTPOff(t *testing.T) {
	c := consoleConfig(t, config.ConsoleRead)
	c.HTTP = config.HTTPOff
	s, err := Supervise(c, slog.New(slog.DiscardHandler), "test")
	require.NoError(t, err)
	require.Nil(t, s.http.server)
	s.Stop()
	require.NoError(t, s.Wait())
}
