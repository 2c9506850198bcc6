package console

import (
	"cmp"
	"context"
	"crypto/subtle"
	"log/slog"
	"maps"
	"net/http"
	"slices"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/sys/webhost"
	"github.com/ferrymq/ferrymq/transport/access"
)

// Path is where the console is served.
const Path = "/console/"

// FormMax limits the bytes of a form, for example of an edited message.
const FormMax = 1 << 20

const (
	requestTimeout = 8 * time.Second

	keyCookie = "ferry-console"
)

// Options configures a console.
type Options struct {
	// Users gives each browser the rights of its own user. Without it, all browsers use Conn, which
	// the console does not close.
	Users Users
	Conn  *client.Conn
	// SignIn, if it is not nil, adds single sign-on to the logins of Users.
	SignIn SignIn
	// Write allows changes. Without it, the console only shows.
	Write bool
	// HideBodies hides headers and bodies of messages.
	HideBodies bool
	// Hosts are the names under which browsers may reach the console, beside localhost and IP
	// addresses. Without TLS, other names are refused unless every browser must log in: a foreign
	// website could lead its name here.
	Hosts []string
	// Key, if it is not empty, must be in the first address that a browser opens.
	Key string
	// Memory is the memory limit of the node, which limits the queues that the lists have; 0: none.
	Memory int64

	Logger *slog.Logger
}

// Console serves the pages. Close it to end its work.
type Console struct {
	o        Options
	samplers *samplers
	jobs     jobs
	reports  reports
	starts   starts
	handler  http.Handler
}

// New returns a console that begins to connect to the cluster.
func New(o Options) *Console {
	o.Logger = cmp.Or(o.Logger, slog.Default())
	c := &Console{o: o}
	c.samplers = startSamplers(&c.o)
	mux := http.NewServeMux()
	for pattern, handler := range c.routes() {
		mux.Handle(pattern, handler)
	}
	c.handler = c.guard(mux)
	return c
}

// Close ends the samplers and the redrives. It may be repeated.
func (c *Console) Close() {
	c.samplers.stop()
	c.jobs.stop()
}

// Routes returns the patterns of everything that the console serves, as http.ServeMux takes them.
func (c *Console) Routes() []string { return slices.Sorted(maps.Keys(c.routes())) }

func (c *Console) ServeHTTP(w http.ResponseWriter, r *http.Request) { c.handler.ServeHTTP(w, r) }

func (c *Console) routes() map[string]http.HandlerFunc {
	all := map[string]http.HandlerFunc{}
	for name, pattern := range staticFiles {
		all["GET "+Path+"static/"+name] = serveJoined(name, pattern)
	}
	for pattern, page := range map[string]func(*caller, *http.Request) (view, error){
		"{$}":                     (*caller).overview,
		"flow":                    (*caller).flow,
		"queues":                  (*caller).queues,
		"queues/{queue}":          (*caller).queue,
		"queues/{queue}/messages": (*caller).messages,
		"messages/{id}":           (*caller).message,
		"trace":                   (*caller).trace,
		"dead":                    (*caller).dead,
		"dead/{queue}":            (*caller).deadLetters,
		"histories":               (*caller).histories,
		"topics":                  (*caller).topics,
		"topics/{topic}":          (*caller).topic,
		"exchanges":               exchangesPage,
		"exchanges/{exchange}":    exchangePage,
		"policies":                policiesPage,
		"policies/show":           policyPage,
		"cluster":                 (*caller).cluster,
		"shards":                  (*caller).shards,
		"design":                  (*caller).design,
		"schedules":               schedulesPage,
		"do/{action}":             formPage,
	} {
		all["GET "+Path+pattern] = c.asCaller(func(from *caller, w http.ResponseWriter, r *http.Request) {
			v, err := page(from, r)
			from.show(w, r, v, err)
		})
	}
	for name := range actions {
		all["POST "+Path+"do/"+name] = c.asCaller(func(from *caller, w http.ResponseWriter, r *http.Request) { act(from, w, r, name) })
	}
	all["GET "+Path+"messages/{id}/body"] = c.asCaller(download)
	all[Path] = c.asCaller(func(from *caller, w http.ResponseWriter, r *http.Request) { from.show(w, r, view{}, errNoPage) })
	if c.o.Users != nil {
		all["GET "+Path+"login"], all["POST "+Path+"login"], all["POST "+Path+"logout"] = c.loginPage, c.logIn, logOut
	}
	if c.o.SignIn != nil {
		all["GET "+signInPath], all["GET "+CallbackPath] = c.beginSignIn, c.finishSignIn
	}
	return all
}

var errForeignHost = &Refusal{Status: http.StatusForbidden, Reason: "The console does not answer under this name while it needs no login. " +
	"Open it with an IP address, under a name without a dot such as localhost, or under the name that the node advertises."}

// knowsHost reports whether the host of a request cannot be the name of a foreign website.
func (c *Console) knowsHost(r *http.Request) bool {
	return r.TLS != nil || webhost.Known(r.Host, c.o.Hosts) // with TLS, the browser has checked the name
}

// needsLogin reports whether every browser must log in. A browser sends no login to a foreign name.
func (c *Console) needsLogin() bool {
	return c.o.Users != nil && c.o.Users.Rules().User(access.AnonymousUser) == nil
}

// guard refuses requests that a foreign website could cause, and those without the key.
func (c *Console) guard(next http.Handler) http.Handler {
	next = http.NewCrossOriginProtection().Handler(next)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		h := w.Header()
		h.Set("Content-Security-Policy", "default-src 'self'; base-uri 'none'; form-action 'self'; frame-ancestors 'none'")
		h.Set("X-Content-Type-Options", "nosniff")
		h.Set("Referrer-Policy", "same-origin")
		h.Set("Cache-Control", "no-store")
		if !c.knowsHost(r) && !c.needsLogin() {
			http.Error(w, errForeignHost.Reason, errForeignHost.Status)
			return
		}
		if c.o.Key != "" && !c.admitted(w, r) {
			return
		}
		r.Body = http.MaxBytesReader(w, r.Body, FormMax)
		ctx, cancel := context.WithTimeout(r.Context(), requestTimeout)
		defer cancel()
		next.ServeHTTP(w, r.WithContext(ctx))
	})
}

// admitted checks the key in the address, or in the cookie that replaces it after the first
// request.
func (c *Console) admitted(w http.ResponseWriter, r *http.Request) bool {
	same := func(key string) bool { return subtle.ConstantTimeCompare([]byte(key), []byte(c.o.Key)) == 1 }
	if same(r.URL.Query().Get("key")) {
		http.SetCookie(w, &http.Cookie{Name: keyCookie, Value: c.o.Key, Path: Path, HttpOnly: true, SameSite: http.SameSiteStrictMode})
		http.Redirect(w, r, r.URL.Path, http.StatusSeeOther)
		return false
	}
	if cookie, err := r.Cookie(keyCookie); err == nil && same(cookie.Value) {
		return true
	}
	http.Error(w, "Open the address that `ferry console` has printed: it contains a key.", http.StatusForbidden)
	return false
}
