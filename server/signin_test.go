package server_test

import (
	"crypto/rand"
	"encoding/json"
	"maps"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/oauth2"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
	"github.com/ferrymq/ferrymq/internal/testkit/oidctest"
	"github.com/ferrymq/ferrymq/transport/access"
)

// provider is an issuer with a token endpoint. Its codes and the client's secret begin with "SECRET".
type provider struct {
	*oidctest.Issuer
	flags  []string
	tokens sync.Map // by code and PKCE's challenge
}

func startProvider(t *testing.T, consoleURL string) *provider {
	p, file := &provider{Issuer: oidctest.Start(t)}, filepath.Join(t.TempDir(), "client")
	require.NoError(t, os.WriteFile(file, []byte("SECRET-client\n"), 0o600))
	p.flags = append(p.Flags("ops:sub="+oidctest.Subject), "--console=read", "--oidc-name-claim=email",
		"--oidc-client-id=web", "--oidc-client-secret-file="+file, "--console-url="+consoleURL)
	p.Mux.HandleFunc("/token", func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		token, ok := p.tokens.LoadAndDelete(r.FormValue("code") + oauth2.S256ChallengeFromVerifier(r.FormValue("code_verifier")))
		answer := map[string]any{"access_token": "SECRET-access", "id_token": token}
		if _, secret, _ := r.BasicAuth(); !ok || secret != "SECRET-client" {
			w.WriteHeader(http.StatusBadRequest)
			answer = map[string]any{"error": "invalid_grant", "error_description": r.FormValue("code") + " of " + secret}
		}
		_ = json.NewEncoder(w).Encode(answer)
	})
	return p
}

// begin begins a sign-in, and returns the path of its callback, which ends with the code.
func (p *provider) begin(n *consoleNode, back string, claims oidctest.Claims) string {
	n.Helper()
	page := n.want(http.StatusSeeOther, "/console/signin?back="+back)
	asked, err := url.ParseQuery(page[strings.LastIndex(page, "?")+1:])
	require.NoError(n, err)
	require.Equal(n, n.conf.ConsoleURL+"/console/signin/callback", asked.Get("redirect_uri"))
	code, all := "SECRET"+rand.Text(), oidctest.Claims{"aud": "web", "nonce": asked.Get("nonce"), "email": "<i>@example.com"}
	maps.Copy(all, claims)
	p.tokens.Store(code+asked.Get("code_challenge"), p.Token(all))
	return "/console/signin/callback?state=" + asked.Get("state") + "&code=" + code
}

// oneBrowser returns two nodes for requests with the same cookies.
func oneBrowser(t *testing.T, scheme string, nodes ...*doortest.Node) (a, b *consoleNode) {
	jar, err := cookiejar.New(nil)
	require.NoError(t, err)
	a, b = consoleOf(t, scheme, nodes[0]), consoleOf(t, scheme, nodes[1])
	a.web.Jar, b.web.Jar = jar, jar
	a.setUser(access.User{Name: "ops", Look: []string{">"}})
	b.setUser(access.User{Name: "ops", Look: []string{">"}})
	return a, b
}

func TestSignInAcrossNodes(t *testing.T) {
	t.Parallel()
	p := startProvider(t, "https://mq.example.com")
	a, b := oneBrowser(t, "https://", doortest.StartCluster(t, true, p.flags, p.flags, p.flags)...)
	for _, n := range []*consoleNode{a, b} {
		n.with("Authorization", "Bearer "+p.Token(nil)).waitFor("/console/", "<b>person-1</b> as user <b>ops</b>")
	}
	refused := func(status int, path, cause string) string {
		t.Helper()
		page := b.want(status, path)
		require.Contains(t, page, cause)
		var log []byte
		require.Eventually(t, func() bool {
			log, _ = os.ReadFile(b.conf.AuditLog)
			return strings.Contains(string(log), cause)
		}, time.Minute, 10*time.Millisecond, cause)
		require.NotContains(t, page, "received:", "only the log tells what the rules look at")
		require.NotRegexp(t, "SECRET|eyJ", page+string(log))
		require.Contains(t, b.want(http.StatusUnauthorized, "/console/"), ">Sign in</a>")
		return page
	}
	for _, back := range []string{"https://foreign.example/console/", "//foreign.example/console/", "/console/../%5Cforeign.example"} {
		refused(http.StatusBadRequest, "/console/signin?back="+back, "the return address")
	}
	for cause, claims := range map[string]oidctest.Claims{
		"wrong nonce": {"nonce": "other"}, "has the audience": {"aud": oidctest.Audience}, "another client": {"azp": "other"}, "no rule": {"sub": "other"},
	} {
		refused(http.StatusUnauthorized, p.begin(a, "", claims), cause)
	}
	refused(http.StatusUnauthorized, strings.Replace(p.begin(a, "", nil), "state=", "state=0", 1), "wrong state")
	refused(http.StatusUnauthorized, p.begin(a, "", nil)+"0", "invalid_grant")
	require.Contains(t, refused(http.StatusUnauthorized, p.begin(a, "", nil)+"&error=access_denied&error_description=%3Cb%3Eno", "access_denied"), "&lt;b&gt;no")

	callback := p.begin(a, "", nil)
	p.Down.Store(true)
	for _, path := range []string{"/console/signin", callback} {
		require.Regexp(t, `(?s)provider is not available.*type="password"`, b.want(http.StatusServiceUnavailable, path))
	}
	a.logIn(a.addUser(&access.User{Name: "local"})).waitFor("/console/", "User <b>local</b>")
	a.logIn(p.Token(nil))
	require.Contains(t, b.want(http.StatusOK, "/console/"), "<b>person-1</b>")
	p.Down.Store(false)

	var tabs []string
	for range 6 {
		tabs = append(tabs, p.begin(a, "/console/queues", nil))
	}
	b.want(http.StatusUnauthorized, tabs[0]) // a browser keeps five
	for _, tab := range tabs[1:] {
		require.Contains(t, b.want(http.StatusOK, tab), `"/console/queues">Continue`)
		b.want(http.StatusUnauthorized, tab)
	}
	require.Contains(t, a.want(http.StatusOK, "/console/"), "<b>&lt;i&gt;@example.com</b> as user <b>ops</b>")

	_, err := b.conn.ChangeExtras(t.Context(), func(d *access.Document, _ *access.Extras) error {
		d.Users = slices.DeleteFunc(d.Users, func(u access.User) bool { return u.Name == "ops" })
		return nil
	})
	require.NoError(t, err)
	b.waitFor("/console/", "Your login has ended")
	refused(http.StatusUnauthorized, p.begin(a, "", nil), "user ops does not exist")
	log, err := os.ReadFile(b.conf.AuditLog)
	require.NoError(t, err)
	require.Contains(t, string(log), `sub is [\"other\"]`)
	require.True(t, slices.ContainsFunc(strings.Split(string(log), "\n"), func(line string) bool {
		return strings.Contains(line, `"op":"login","name":"","outcome":"ok"`) && strings.Contains(line, "@example.com")
	}), "the audit log names the person: %s", log)
}

func TestSignInWithoutClusterKeyIsValidAtOneNode(t *testing.T) {
	t.Parallel()
	p := startProvider(t, "http://localhost")
	a, b := oneBrowser(t, "http://", doortest.Start(t, p.flags...), doortest.Start(t, p.flags...))
	a.want(http.StatusOK, p.begin(a, "", nil))
	require.Contains(t, a.want(http.StatusOK, "/console/"), "as user <b>ops</b>")
	b.want(http.StatusUnauthorized, "/console/")
}

func TestSignInEndsWithItsRuleOrIssuer(t *testing.T) {
	t.Parallel()
	id, key, rule := oidctest.Start(t), filepath.Join(t.TempDir(), "key"), "ops:sub="+oidctest.Subject
	require.NoError(t, os.WriteFile(key, []byte(rand.Text()+rand.Text()), 0o600))
	start := func(t *testing.T, flags []string) *consoleNode {
		n := consoleOf(t, "http://", doortest.Start(t, append(flags, "--console=read", "--cluster-key-file="+key)...))
		n.setUser(access.User{Name: "ops", Look: []string{">"}})
		return n
	}
	first := start(t, id.Flags(rule))
	first.with("Authorization", "Bearer "+id.Token(nil)).waitFor("/console/", "as user <b>ops</b>")
	answer, err := first.web.PostForm(first.http+"/console/login", url.Values{"token": {id.Token(nil)}})
	require.NoError(t, err)
	require.NoError(t, answer.Body.Close())
	require.Len(t, answer.Cookies(), 1)
	cookie := answer.Cookies()[0]
	for name, c := range map[string]struct {
		flags []string
		want  string
	}{
		"a later rule":    {id.Flags(rule, "viewer:a=b"), "as user <b>ops</b>"},
		"an earlier rule": {id.Flags("viewer:sub="+oidctest.Subject, rule), "Your login has ended"},
		"another rule":    {id.Flags("ops:sub=other"), "Your login has ended"},
		"another issuer":  {oidctest.Start(t).Flags(rule), "Your login has ended"},
		"no issuer":       {nil, "Your login has ended"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			start(t, c.flags).with("Cookie", cookie.Name+"="+cookie.Value).waitFor("/console/", c.want)
		})
	}
}

func TestARedriveSaysThatItsLoginHasEnded(t *testing.T) {
	t.Parallel()
	n := startConsoleNode(t, "write")
	require.NoError(t, n.conn.CreateQueue(t.Context(), "orders", client.QueueSettings{}))
	n.publish("orders", "a", "b")
	n.kill("orders", func(string) string { return "bad" })
	withNewToken := func() *consoleNode {
		return n.with("Authorization", "Bearer "+n.addUser(&access.User{Name: "ops", Admin: true}))
	}
	status, text := withNewToken().post("/console/do/redrive", url.Values{"queue": {"orders.dlq"}, "error": {"rejected: bad"}, "rate": {"0.001"}})
	require.Equal(t, http.StatusSeeOther, status, text)
	withNewToken().waitFor("/console/dead/orders.dlq", "the login that started it has ended")
}
