package doors

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes/nodestest"
	"github.com/ferrymq/ferrymq/internal/testkit/ports"
)

const (
	tokenForm     = "grant_type=client_credentials&client_id=" + programID + "&client_secret=" + programSecret
	localPassword = "password-of-the-shop"
)

// ssoSite is a cluster that trusts a provider. For a browser, the provider on localhost and the console on
// 127.0.0.1 are different sites.
type ssoSite struct {
	*site
	issuer, console string // URLs
	https           *http.Transport
	provider        atomic.Value // http.Handler
	stopProvider    func()
}

func TestSingleSignOnWithARealProvider(t *testing.T) {
	t.Parallel()
	s := startSSO(t)
	require.NoError(t, s.admin.CreateQueue(t.Context(), "jobs", client.QueueSettings{}))
	s.publish(t, "jobs", strings.Split("0123456789", "")...)

	t.Run("a browser signs in at one node and goes on at the others", s.signIn)
	t.Run("a worker keeps its messages through renewals, and an unrenewed connection ends", s.renew)
	t.Run("the provider changes its key", s.changeKey)
	t.Run("the provider goes down", s.loseProvider)

	var logs string
	for _, n := range s.cluster.Nodes() {
		log, err := os.ReadFile(n.Log)
		require.NoError(t, err)
		logs += string(log)
	}
	require.NotRegexp(t, `eyJ[\w-]+\.|`+consoleSecret, logs, "a token or secret is in a log")
}

func startSSO(t *testing.T) *ssoSite {
	provider, balancer := ports.ForTest(t), ports.ForTest(t)
	s := &ssoSite{issuer: "http://" + strings.Replace(provider, "127.0.0.1", "localhost", 1), console: "http://" + balancer}
	s.provider.Store(s.newProvider())
	s.stopProvider = serve(t, provider, func(w http.ResponseWriter, r *http.Request) { s.currentProvider().ServeHTTP(w, r) })

	secret := filepath.Join(t.TempDir(), "secret")
	require.NoError(t, os.WriteFile(secret, []byte(consoleSecret+"\n"), 0o600))
	s.site = startServers(t, true, "--oidc-issuer", s.issuer, "--oidc-audience", audience, "--oidc-name-claim", "email",
		"--oidc-user", "ops:email="+personEmail, "--oidc-user", "shop:sub="+programID,
		"--oidc-client-id", consoleID, "--oidc-client-secret-file", secret, "--console-url", s.console)
	require.NoError(t, s.cluster.Settled(nodestest.Step(t), s.admin))
	s.cluster.AddUser(t, "ops", "--look", ">")
	s.cluster.AddUser(t, "shop", "--consume", "jobs")
	env := []string{"FERRY_URL=" + s.cluster.URL(0), "FERRY_CREDENTIALS=" + s.cluster.Credentials(), "FERRY_TIMEOUT=1m"}
	require.NoError(t, start(t, env, "sh", "-c", `echo "$1" | "$0" user password shop`, s.cluster.Program, localPassword).wait(t))

	ca, err := os.ReadFile(s.ca)
	require.NoError(t, err)
	roots := x509.NewCertPool()
	require.True(t, roots.AppendCertsFromPEM(ca))
	s.https = &http.Transport{TLSClientConfig: &tls.Config{RootCAs: roots}, DisableKeepAlives: true}

	// Each page comes from the next node, so a sign-in never ends at the node where it began.
	var pages atomic.Int32
	all := s.cluster.Nodes()
	proxy := &httputil.ReverseProxy{Transport: s.https, Rewrite: func(r *httputil.ProxyRequest) {
		if r.In.Header.Get("Sec-Fetch-Mode") == "navigate" {
			pages.Add(1)
		}
		r.Out.URL.Scheme, r.Out.URL.Host = "https", all[int(pages.Load())%len(all)].HTTP()
	}}
	serve(t, balancer, proxy.ServeHTTP)
	return s
}

func serve(t *testing.T, address string, handler http.HandlerFunc) (stop func()) {
	l, err := net.Listen("tcp", address)
	require.NoError(t, err)
	server := &httptest.Server{Listener: l, Config: &http.Server{Handler: handler}}
	server.Start()
	t.Cleanup(server.Close)
	return server.Close
}

func (s *ssoSite) newProvider() http.Handler {
	return newProvider(s.issuer, s.console+"/console/signin/callback")
}

func (s *ssoSite) currentProvider() http.Handler { return s.provider.Load().(http.Handler) }

// tokenOf returns a token of the program. The provider need not be reachable.
func tokenOf(t *testing.T, provider http.Handler) string {
	r, w := httptest.NewRequest(http.MethodPost, "/oauth/token", strings.NewReader(tokenForm)), httptest.NewRecorder()
	r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	provider.ServeHTTP(w, r)
	require.Equal(t, http.StatusOK, w.Code, "%s", w.Body)
	var answer struct {
		Token string `json:"access_token"`
	}
	require.NoError(t, json.Unmarshal(w.Body.Bytes(), &answer))
	return answer.Token
}

// status returns the status with which the HTTP API of a node answers a token.
func (s *ssoSite) status(t require.TestingT, node int, token string) int {
	r, err := http.NewRequest(http.MethodGet, s.api[node]+"/v1/whoami", nil)
	require.NoError(t, err)
	r.Header.Set("Authorization", "Bearer "+token)
	answer, err := (&http.Client{Transport: s.https, Timeout: patience}).Do(r)
	require.NoError(t, err)
	defer answer.Body.Close()
	return answer.StatusCode
}

// awaitStatus is for a token with an unknown key: a node waits between two fetches of the keys.
func (s *ssoSite) awaitStatus(t *testing.T, node int, token string, want int) {
	t.Helper()
	require.EventuallyWithT(t, func(t *assert.CollectT) {
		assert.Equal(t, want, s.status(t, node, token))
	}, patience, 10*poll)
}

// pikaLogin returns "accepted", or the error of pika.
func (s *ssoSite) pikaLogin(t *testing.T, node int, password string) string {
	address := url.URL{Scheme: "amqps", User: url.UserPassword("shop", password), Host: s.amqp[node]}
	p := start(t, []string{"SSL_CERT_FILE=" + s.ca}, python, "-c", `import pika, sys
try:
    pika.BlockingConnection(pika.URLParameters(sys.argv[1])).close()
    print("accepted")
except pika.exceptions.AMQPConnectionError as error:
    print(repr(error))`, address.String())
	require.NoError(t, p.wait(t))
	return strings.TrimSpace(p.output())
}

func (s *ssoSite) signIn(t *testing.T) {
	ctx, cancel := chromedp.NewExecAllocator(nodestest.Step(t), append(chromedp.DefaultExecAllocatorOptions[:],
		chromedp.NoSandbox, chromedp.WSURLReadTimeout(patience),
		chromedp.Flag("disable-background-networking", true), chromedp.Flag("no-proxy-server", true),
		chromedp.Flag("host-resolver-rules", "MAP localhost 127.0.0.1, MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"))...)
	defer cancel()
	ctx, cancel = chromedp.NewContext(ctx)
	defer cancel()

	page := s.console + "/console/queues/jobs"
	require.NoError(t, chromedp.Do(ctx, chromedp.Navigate(page)))
	awaitText(ctx, t, "main", "Sign in")
	require.NoError(t, chromedp.Do(ctx, chromedp.Click("#signin")))
	awaitText(ctx, t, "form", "Username:")
	require.NoError(t, chromedp.Do(ctx,
		chromedp.SendKeys("#username", personLogin), chromedp.SendKeys("#password", personPassword), chromedp.Click(`button[type="submit"]`)))
	awaitText(ctx, t, "h1", "jobs") // the page that was asked for

	var served []string
	for range s.api {
		require.NoError(t, chromedp.Do(ctx, chromedp.Navigate(page)))
		require.Contains(t, awaitText(ctx, t, "#user", personEmail), "ops")
		served = append(served, awaitText(ctx, t, "#where b", "n"))
	}
	require.ElementsMatch(t, []string{"n1", "n2", "n3"}, served)

	require.NoError(t, chromedp.Do(ctx, chromedp.Click("#user button")))
	awaitText(ctx, t, "main", "Sign in")
}

// awaitText waits until an element of a loaded page contains a text, and returns all of its text.
func awaitText(browser context.Context, t *testing.T, selector, want string) (text string) {
	t.Helper()
	expression := fmt.Sprintf(`[document.readyState, document.querySelector(%q)?.innerText ?? "", document.body.innerText]`, selector)
	require.EventuallyWithT(t, func(t *assert.CollectT) {
		page, err := chromedp.Run(browser, chromedp.Evaluate[[]string](expression))
		require.NoError(t, err)
		require.Equal(t, "complete", page[0])
		text = page[1]
		require.Contains(t, text, want, "the page shows:\n%s", page[2])
	}, patience, 5*poll)
	return text
}

func (s *ssoSite) renew(t *testing.T) {
	worker := start(t, []string{
		"FERRY_AMQP=amqps://" + s.amqp[1], "SSL_CERT_FILE=" + s.ca, "TOKEN_URL=" + s.issuer + "/oauth/token", "TOKEN_FORM=" + tokenForm,
	}, python, "testdata/renew_pika.py")
	require.NoError(t, worker.wait(t))
	require.Contains(t, worker.output(), "the unrenewed connection ended with 320")
	s.awaitMessages(t, "jobs", 0)
}

func (s *ssoSite) changeKey(t *testing.T) {
	old := tokenOf(t, s.currentProvider())
	for node := range s.api {
		require.Equal(t, http.StatusOK, s.status(t, node, old))
	}
	s.provider.Store(s.newProvider())
	for node := range s.api {
		s.awaitStatus(t, node, tokenOf(t, s.currentProvider()), http.StatusOK)
	}
	for node := range s.api {
		s.awaitStatus(t, node, old, http.StatusUnauthorized)
	}
}

func (s *ssoSite) loseProvider(t *testing.T) {
	known, unknown := tokenOf(t, s.currentProvider()), tokenOf(t, s.newProvider())
	s.stopProvider()
	const restarted = 2
	n := s.cluster.Nodes()[restarted]
	require.NoError(t, n.Stop(nodestest.Step(t))) // no kill: the node may still be saving the new key
	s.cluster.Rejoin(t, s.admin, n)

	require.Equal(t, http.StatusServiceUnavailable, s.status(t, restarted, unknown))
	require.Contains(t, s.pikaLogin(t, restarted, unknown), "StreamLostError", "the socket closes without a refusal")
	for _, node := range []int{0, restarted} {
		require.Equal(t, http.StatusOK, s.status(t, node, known))
		require.Equal(t, "accepted", s.pikaLogin(t, node, known))
		require.Equal(t, "accepted", s.pikaLogin(t, node, localPassword))
	}
}
