package server

import (
	"bytes"
	"context"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/broker"
	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console"
	"github.com/ferrymq/ferrymq/protocols/door"
	"github.com/ferrymq/ferrymq/server/config"
	"github.com/ferrymq/ferrymq/transport/access"
)

// newConsole returns the web console of the node, and what ends it. It returns nil if the console
// is off.
func newConsole(a httpAccess, signIn console.SignIn, log *slog.Logger) (web *console.Console, end func()) {
	c := a.conf
	if !hasConsole(c) {
		return nil, func() {}
	}
	advertised, _, _ := net.SplitHostPort(c.AdvertiseClient)
	w := console.New(console.Options{
		Users: consoleUsers{a}, SignIn: signIn,
		Write: c.Console == config.ConsoleWrite, HideBodies: !c.ConsoleBodies,
		Hosts:  []string{advertised},
		Memory: memoryLimit(c) / int64(max(1, c.Nodes)),
		Logger: log,
	})
	return w, w.Close
}

func hasConsole(c *config.Config) bool {
	return c.HTTP != config.HTTPOff && (c.Console == config.ConsoleRead || c.Console == config.ConsoleWrite)
}

// apiHasConsole reports whether the port of --api may serve the console. It must not bring the console to a
// network that --http leaves out.
func apiHasConsole(c *config.Config) bool {
	host, _, _ := net.SplitHostPort(c.HTTP)
	apiHost, _, _ := net.SplitHostPort(c.API)
	return host == apiHost || host == "" || net.ParseIP(host).IsUnspecified()
}

// consoleDoor is a door.WebHandler that serves the console beside the management API, where users of RabbitMQ look for it.
type consoleDoor struct{ web *console.Console }

func (consoleDoor) Name() string  { return string(broker.ProtocolConsole) }
func (consoleDoor) ChecksOrigin() {}

func (consoleDoor) Owns(r *http.Request) bool {
	return strings.HasPrefix(r.URL.Path+"/", console.Path) && !door.FromAWS(r)
}

// Serve lets the port read a form, so that its limits for memory and slow callers apply.
func (d consoleDoor) Serve(w http.ResponseWriter, r *door.Request) {
	form, err := r.BodyUpTo(console.FormMax)
	if err != nil {
		d.Refuse(w, r.HTTP, err)
		return
	}
	read := *r.HTTP
	read.Body = io.NopCloser(bytes.NewReader(form))
	d.web.ServeHTTP(w, &read)
}

func (consoleDoor) Refuse(w http.ResponseWriter, _ *http.Request, err error) {
	p := door.ProblemOf(err)
	door.SetRetryAfter(w, p.RetryAfter)
	say(w, p.Status, p.Message)
}

// ConsoleURL returns the address of the node's web console for a browser, or "off".
func (s *Supervisor) ConsoleURL() string { return consoleURL(s.conf, s.http.addr) }

// consoleURL returns the address of a console that listens on bound. It prefers the host that
// clients use: an open console accepts no other name, and the certificate has it.
func consoleURL(c *config.Config, bound string) string {
	if !hasConsole(c) {
		return config.ConsoleOff
	}
	host, port, _ := net.SplitHostPort(bound)
	given, _, _ := net.SplitHostPort(c.HTTP)
	advertised, _, _ := net.SplitHostPort(c.AdvertiseClient)
	if given == advertised || net.ParseIP(host).IsUnspecified() {
		host = advertised
	}
	scheme := "http://"
	if c.TLSCert != "" {
		scheme = "https://"
	}
	return scheme + net.JoinHostPort(host, port) + console.Path
}

// consoleUsers implements console.Users.
type consoleUsers struct{ httpAccess }

func (u consoleUsers) Identify(r *http.Request, login access.Secret) (access.Principal, error) {
	// Without users, a cookie is that of another cluster on the same host.
	if login.IsZero() || !u.Rules().HasUsers() {
		return u.identify(r, broker.ProtocolConsole)
	}
	b, err := u.brokerFor(r, !u.conf.PasswordsWithoutTLS, broker.ProtocolConsole)
	if err != nil {
		return access.Principal{}, err
	}
	p, err := b.VerifyLogin(login, r.RemoteAddr)
	if err == nil && !b.Rules().ByPassword(p) { // the flag does not cover the login of a token
		_, err = u.brokerFor(r, true, broker.ProtocolConsole)
	}
	return p, asRefusal(err)
}

func (u consoleUsers) LogIn(r *http.Request, name string, secret access.Secret, until time.Time) (access.Secret, error) {
	b, err := u.broker()
	if err != nil {
		return access.Secret{}, err
	}
	c := broker.Credentials{Token: secret}
	if name != "" {
		c = namedSecret(r, name, secret)
	}
	p, err := u.authenticate(r, c, broker.ProtocolConsole)
	if err != nil {
		return access.Secret{}, err
	}
	return signLogin(b, r, p, secret, until)
}

// signLogin returns the login of an authenticated principal, and audits it.
func signLogin(b *broker.Broker, r *http.Request, p access.Principal, secret access.Secret, until time.Time) (access.Secret, error) {
	login, err := b.SignLogin(p, secret, until)
	if err == nil {
		b.Audit(broker.AuditEvent{User: p.User, Identity: p.Identity, Address: r.RemoteAddr, Protocol: broker.ProtocolConsole, Op: "login"})
	}
	return login, asRefusal(err)
}

func (u consoleUsers) Connect(ctx context.Context, p access.Principal, remote string) (*client.Conn, error) {
	return u.connect(ctx, p, broker.ProtocolConsole, remote, client.WithName("console of "+u.conf.Node))
}
