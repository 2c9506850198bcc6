package console

import (
	"cmp"
	"context"
	"errors"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console/internal/form"
	"github.com/ferrymq/ferrymq/transport/access"
)

const (
	loginCookie   = "ferry-login"
	loginLifetime = 8 * time.Hour
)

// Users connects a console to the users of a node.
type Users interface {
	// Identify returns the user of a request. login is the value of its cookie, or zero.
	Identify(r *http.Request, login access.Secret) (access.Principal, error)
	// LogIn verifies a token, or a name with a password, and returns a login that every node accepts until
	// the given time.
	LogIn(r *http.Request, name string, secret access.Secret, until time.Time) (access.Secret, error)
	// Connect returns a connection with the rights of a user. remote is for the audit log. It is ""
	// for a sampler, whose connection must not count as one of the user.
	Connect(ctx context.Context, p access.Principal, remote string) (*client.Conn, error)
	// Rules returns the current rules. The console reads them only to avoid requests that the node
	// would refuse, and to drop samples when a user loses a right.
	Rules() *access.Rules
}

// Refusal is an error, for example of Users, with its HTTP status.
type Refusal struct {
	Status int
	Reason string
	// RetryAfter is how long the caller must wait after too many failed logins.
	RetryAfter time.Duration
}

func (r *Refusal) Error() string { return r.Reason }

func loginOf(r *http.Request) access.Secret {
	if cookie, err := r.Cookie(loginCookie); err == nil {
		return access.NewSecret(cookie.Value)
	}
	return access.Secret{}
}

// setLogin sets the cookie, or deletes it if login is zero. Without TLS, browsers would not return a
// Secure cookie.
func setLogin(w http.ResponseWriter, login access.Secret, secure bool) {
	cookie := &http.Cookie{
		Name: loginCookie, Value: login.Reveal(), Path: Path, MaxAge: int(loginLifetime.Seconds()),
		HttpOnly: true, Secure: secure, SameSite: http.SameSiteStrictMode,
	}
	if login.IsZero() {
		cookie.MaxAge = -1
	}
	http.SetCookie(w, cookie)
}

// hasTLS reports whether the browser uses TLS. The origin of a form shows TLS that ends at a proxy.
func hasTLS(r *http.Request) bool {
	return r.TLS != nil || strings.HasPrefix(r.Header.Get("Origin"), "https://")
}

// loginView returns the login page. After the login, the browser goes to back.
func (c *Console) loginView(back, failure string) view {
	back = backTo(back).String()
	return view{Page: "login", Title: "Log in", Failure: failure, Data: struct{ Back, SignIn string }{back, c.signInLink(back)}}
}

// backTo returns the address if it is a page of the console, and otherwise that of the overview.
func backTo(address string) *url.URL { return cmp.Or(ownPage(address), &url.URL{Path: Path}) }

// ownPage returns the address if it is a page of the console, and otherwise nil.
func ownPage(address string) *url.URL {
	u, err := url.Parse(address)
	if err != nil || u.Host != "" || u.Scheme != "" {
		return nil
	}
	if u = u.JoinPath(); !strings.HasPrefix(u.Path, Path) { // JoinPath resolves ".."
		return nil
	}
	return &url.URL{Path: u.Path, RawQuery: u.RawQuery}
}

// refuse answers a request whose user is not known: with the login page, if a login can help.
func (c *Console) refuse(w http.ResponseWriter, r *http.Request, err error) {
	if statusOf(err) != http.StatusUnauthorized {
		c.write(w, r, statusOf(err), failureView(r, err))
		return
	}
	back, failure := Path, ""
	if r.Method == http.MethodGet {
		back = r.URL.RequestURI()
	}
	if !loginOf(r).IsZero() {
		failure = "Your login has ended. Log in again."
		setLogin(w, access.Secret{}, hasTLS(r))
	}
	w.Header().Set("WWW-Authenticate", "Bearer")
	c.write(w, r, http.StatusUnauthorized, c.loginView(back, failure))
}

func (c *Console) loginPage(w http.ResponseWriter, r *http.Request) {
	c.write(w, r, http.StatusOK, c.loginView(Path, ""))
}

// logIn takes the secret only from the body, because addresses end up in logs and in the history.
func (c *Console) logIn(w http.ResponseWriter, r *http.Request) {
	back := r.PostFormValue("back")
	name, secret := r.PostFormValue("name"), access.NewSecret(r.PostFormValue("token"))
	if name == "" {
		secret = pastedToken(secret.Reveal())
	}
	login, err := access.Secret{}, inputf("the password or token is missing")
	if !secret.IsZero() {
		login, err = c.o.Users.LogIn(r, name, secret, time.Now().Add(loginLifetime))
		// A password may have waited for its hash beyond the server's deadline.
		_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(requestTimeout))
	}
	if refusal, ok := errors.AsType[*Refusal](err); ok && refusal.RetryAfter > 0 {
		w.Header().Set("Retry-After", strconv.Itoa(int(refusal.RetryAfter/time.Second)+1))
	}
	if err != nil {
		c.write(w, r, statusOf(err), c.loginView(back, "You are not logged in: "+shown(err.Error())))
		return
	}
	setLogin(w, login, hasTLS(r))
	http.Redirect(w, r, backTo(back).String(), http.StatusSeeOther)
}

// pastedToken returns the token in a text, which may also be a credentials file or its line.
func pastedToken(text string) access.Secret {
	if _, rest, found := strings.Cut(text, "token:"); found {
		text, _, _ = strings.Cut(rest, "#") // some browsers paste lines without a separator
	}
	for word := range strings.FieldsSeq(text) {
		return access.NewSecret(word)
	}
	return access.Secret{}
}

func logOut(w http.ResponseWriter, r *http.Request) {
	setLogin(w, access.Secret{}, hasTLS(r))
	http.Redirect(w, r, Path, http.StatusSeeOther)
}

// statusOf returns the HTTP status of a failed page or action.
func statusOf(err error) int {
	_, mistaken := errors.AsType[form.Mistakes](err)
	switch refusal, refused := errors.AsType[*Refusal](err); {
	case refused:
		return refusal.Status
	case errors.Is(err, client.ErrDenied):
		return http.StatusForbidden
	case errors.Is(err, errNoPage), errors.Is(err, client.ErrNotFound):
		return http.StatusNotFound
	case mistaken, errors.Is(err, errInput), errors.Is(err, client.ErrInvalid):
		return http.StatusBadRequest
	case errors.Is(err, client.ErrConflict), errors.Is(err, client.ErrInUse):
		return http.StatusConflict
	}
	return http.StatusServiceUnavailable
}
