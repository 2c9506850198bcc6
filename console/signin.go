package console

import (
	"encoding/base64"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/transport/access"
)

// A sign-in is a login at an identity provider. Between its two requests, only the browser keeps its data, so
// each request may reach another node. Each sign-in has its own cookie, named after its state, so that several
// tabs can sign in at once.

// CallbackPath is where the identity provider sends the browser back to.
const CallbackPath = signInPath + "/callback"

const (
	signInPath     = Path + "signin"
	signInCookie   = "ferry-signin-"
	signInTimeout  = 15 * time.Minute // for the person at the provider's pages
	signInLifetime = time.Hour        // short, because the provider cannot end the login

	// These limit the bytes of a browser's cookies.
	signInsMax    = 5
	signInBackMax = 700
)

// SignIn connects a console to an identity provider.
type SignIn interface {
	// Origin returns the scheme and host under which browsers reach the console.
	Origin() string
	// Begin returns the provider's page, the state that the callback will have, and the secret for Finish.
	Begin(r *http.Request) (address, state string, secret access.Secret, _ error)
	// Finish verifies the callback, and returns a login as Users.LogIn does. secret is zero if the
	// browser has none for the callback's state.
	Finish(r *http.Request, secret access.Secret, until time.Time) (access.Secret, error)
	// Failed logs why a sign-in has failed.
	Failed(r *http.Request, why error)
}

var errForeignReturn = &Refusal{Status: http.StatusBadRequest, Reason: "the return address is not a page of this console"}

// signInLink returns the address that begins a sign-in, or "". It has the callback's host, which needs the cookie.
func (c *Console) signInLink(back string) string {
	if c.o.SignIn == nil {
		return ""
	}
	return c.o.SignIn.Origin() + signInPath + "?back=" + url.QueryEscape(back)
}

func (c *Console) beginSignIn(w http.ResponseWriter, r *http.Request) {
	back := r.URL.Query().Get("back")
	if back != "" && ownPage(back) == nil {
		c.failSignIn(w, r, Path, errForeignReturn)
		return
	}
	address, state, secret, err := c.o.SignIn.Begin(r)
	if err != nil {
		c.failSignIn(w, r, back, err)
		return
	}
	var open []string // browsers send the oldest cookie first
	for _, cookie := range r.Cookies() {
		if old, ok := strings.CutPrefix(cookie.Name, signInCookie); ok {
			open = append(open, old)
		}
	}
	for ; len(open) >= signInsMax; open = open[1:] {
		c.setSignIn(w, open[0], "")
	}
	if len(back) > signInBackMax {
		back = Path
	}
	c.setSignIn(w, state, base64.RawURLEncoding.EncodeToString([]byte(back))+"."+secret.Reveal())
	http.Redirect(w, r, address, http.StatusSeeOther)
}

func (c *Console) finishSignIn(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Referrer-Policy", "strict-origin") // the address contains the code
	state, back, secret := r.URL.Query().Get("state"), Path, access.Secret{}
	if cookie, err := r.Cookie(signInCookie + state); err == nil {
		encoded, rest, _ := strings.Cut(cookie.Value, ".")
		address, _ := base64.RawURLEncoding.DecodeString(encoded) // backTo checks it
		back, secret = backTo(string(address)).String(), access.NewSecret(rest)
		c.setSignIn(w, state, "")
	}
	login, err := c.o.SignIn.Finish(r, secret, time.Now().Add(signInLifetime))
	if err != nil {
		c.failSignIn(w, r, back, err)
		return
	}
	setLogin(w, login, c.signInHasTLS())
	// A redirect would still count as coming from the provider's site, so it would lack the SameSite=Strict cookie.
	w.Header().Set("Refresh", "0; url="+back)
	c.write(w, r, http.StatusOK, view{Page: "signedin", Title: "You are signed in", Data: back})
}

func (c *Console) failSignIn(w http.ResponseWriter, r *http.Request, back string, err error) {
	c.o.SignIn.Failed(r, err)
	c.write(w, r, statusOf(err), c.loginView(back, "You are not signed in: "+shown(err.Error())))
}

// setSignIn sets the cookie of a sign-in, or deletes it if value is "". It is Lax, because the callback comes
// from the provider's site.
func (c *Console) setSignIn(w http.ResponseWriter, state, value string) {
	cookie := &http.Cookie{
		Name: signInCookie + state, Value: value, Path: signInPath, MaxAge: int(signInTimeout.Seconds()),
		HttpOnly: true, Secure: c.signInHasTLS(), SameSite: http.SameSiteLaxMode,
	}
	if value == "" {
		cookie.MaxAge = -1
	}
	http.SetCookie(w, cookie)
}

func (c *Console) signInHasTLS() bool { return strings.HasPrefix(c.o.SignIn.Origin(), "https://") }
