package server

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/ferrymq/ferrymq/broker"
	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console"
	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/protocols/door"
	"github.com/ferrymq/ferrymq/protocols/httpapi"
	"github.com/ferrymq/ferrymq/protocols/management"
	"github.com/ferrymq/ferrymq/protocols/sqs"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/certs"
)

// doors returns the doors of --api. The last one gets the requests that no other owns.
func doors(a httpAccess, node management.Node, web *console.Console, b *budget.Budget, version string, log *slog.Logger) []door.Handler {
	rabbit := management.Options{Version: version, Rules: a.Rules, Memory: &b.Connections, AMQP: a.conf.AMQP, QueueType: defaultQueueType(a.conf), Logger: log}
	rabbit.Node, rabbit.Listeners = node, slices.Concat([]string{a.conf.Listen, a.conf.HTTP, a.conf.API, a.conf.AMQP}, a.conf.Dev.API, a.conf.Dev.AMQP)
	all := []door.Handler{httpapi.Handler{}}
	if web != nil && apiHasConsole(a.conf) {
		all, rabbit.Console = append(all, consoleDoor{web}), console.Path
	}
	return append(all, management.New(rabbit), sqs.New(sqs.Options{EncryptedDisks: a.conf.EncryptedDisks, Account: a.conf.AWSAccount, Filters: &b.Filters}))
}

// startAPI opens the port of the doors. It returns nil without --api.
func startAPI(a httpAccess, node management.Node, web *console.Console, open <-chan struct{}, sec *security, b *budget.Budget, version string, metrics prometheus.Registerer, log *slog.Logger) (*door.Port, error) {
	c := a.conf
	if !c.HasAPI() {
		return nil, nil
	}
	l, err := listenForDoor(open, c.API, c.Dev.API)
	if err != nil {
		return nil, fmt.Errorf("listen for --api: %w", err)
	}
	advertised, _, _ := net.SplitHostPort(c.AdvertiseClient)
	hosts := []string{advertised}
	if u, err := url.Parse(c.APIURL); err == nil && u.Host != "" {
		hosts = append(hosts, u.Hostname())
	}
	port := door.Open(l, door.Options{
		Doors: doors(a, node, web, b, version, log), Node: doorNode{a}, URL: c.APIURL, Hosts: hosts, Logger: log,
		Connections: filesOf(c).api, Budget: b, MessageMax: int(c.LargestBody()),
		Encrypt: func(l net.Listener) net.Listener { return sec.tls.Listener(l, sec.refusals) }, RequireTLS: sec.tls.Required(),
		BehindProxy: c.TokensWithoutTLS,
	})
	metrics.MustRegister(port.Metrics()...)
	return port, nil
}

// doorNode implements door.Node.
type doorNode struct{ httpAccess }

// Login is stricter than the login for metrics: a malformed token is refused on an open cluster too.
func (n doorNode) Login(r *http.Request, name string) (access.Principal, error) {
	c := broker.Credentials{Token: bearerToken(r), Role: certs.PeerRole(r.TLS)}
	if login, password, ok := r.BasicAuth(); ok && broker.Protocol(name) == broker.ProtocolManagement { // elsewhere it is meant for a proxy
		c = namedSecret(r, login, access.NewSecret(password))
	}
	if c.Token.IsZero() && strings.EqualFold(strings.TrimSpace(r.Header.Get("Authorization")), "Bearer") {
		return access.Principal{}, asProblem(&console.Refusal{Status: http.StatusUnauthorized, Reason: `the header Authorization has no token behind "Bearer"`})
	}
	p, err := n.authenticate(r, c, broker.Protocol(name))
	if errors.Is(err, errNoCredentials) && broker.Protocol(name) == broker.ProtocolManagement {
		err = &console.Refusal{Status: http.StatusUnauthorized, Reason: "this cluster needs a name with a password or token: see ferry user password"}
	}
	if errors.Is(err, api.CodeBusy) && (n.isJWT(c.Token) || (c.Named != nil && n.isJWT(c.Named.Secret))) {
		undecided := door.ProblemOf(asProblem(err))
		undecided.Status = http.StatusServiceUnavailable // the issuer is down: 429 would blame the caller
		return p, undecided
	}
	return p, asProblem(err)
}

var errNoKeys = &console.Refusal{Status: http.StatusUnauthorized,
	Reason: "this cluster needs credentials: sign the request with the keys that ferry user aws-keys prints"}

var errJWTAsKey = &console.Refusal{Status: http.StatusUnauthorized,
	Reason: "SQS accepts no JWT: sign the request with the keys that ferry user aws-keys prints"}

// LoginWithKey logs in as anonymous unless the key ID names a token.
func (n doorNode) LoginWithKey(r *http.Request, name, keyID string, verify func(secret string) bool) (access.Principal, error) {
	if n.isJWT(access.NewSecret(keyID)) {
		return access.Principal{}, asProblem(errJWTAsKey)
	}
	var c broker.Credentials
	if user, token, ok := access.ParseKeyID(keyID); ok {
		c.Signature = &broker.Signature{Of: access.Principal{User: user, Token: token}, Signed: verify}
	}
	p, err := n.authenticate(r, c, broker.Protocol(name))
	if errors.Is(err, errNoCredentials) {
		err = errNoKeys
	}
	return p, asProblem(err)
}

func (n doorNode) Connect(ctx context.Context, who door.Caller, opts ...client.Option) (*client.Conn, error) {
	if broker.Protocol(who.Handler) == broker.ProtocolManagement {
		opts = append(opts, client.WithEnvelopes())
	}
	return n.connect(ctx, who.Principal, broker.Protocol(who.Handler), who.Host, append(opts, client.WithName(who.Handler+" client"))...)
}

// asProblem converts the error of a login, which may be nil, for a door.
func asProblem(err error) error {
	if err == nil {
		return nil
	}
	if r, ok := errors.AsType[*console.Refusal](err); ok {
		return &door.Problem{Status: r.Status, Code: api.CodeDenied.String(), Message: r.Reason, RetryAfter: r.RetryAfter}
	}
	if e, ok := errors.AsType[*transport.Error](err); ok {
		return door.Problemf(e.Code, "%s", e.Message)
	}
	if errors.Is(err, errStopping) {
		return door.Problemf(api.CodeShuttingDown, "%v", err)
	}
	return door.Problemf(api.CodeNoLeader, "%v", err)
}
