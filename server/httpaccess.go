package server

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"

	"github.com/ferrymq/ferrymq/broker"
	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/console"
	"github.com/ferrymq/ferrymq/internal/rabbit/replies"
	"github.com/ferrymq/ferrymq/internal/text/jwt"
	"github.com/ferrymq/ferrymq/protocols/door"
	"github.com/ferrymq/ferrymq/server/config"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/certs"
)

// httpAccess applies the users and rights of the cluster to HTTP requests. It checks each request,
// so a right that is taken away also ends on connections that are kept alive.
type httpAccess struct {
	conf   *config.Config
	broker func() (*broker.Broker, error) // fails while the node starts or stops
}

var (
	errNoCredentials = &console.Refusal{Status: http.StatusUnauthorized,
		Reason: `this cluster needs credentials: send a token as "Authorization: Bearer TOKEN", or a user's certificate. Metrics also accept a name with a password`}
	errPlainToken = &console.Refusal{Status: http.StatusForbidden,
		Reason: "except on loopback, a token is accepted only with TLS: use https://. If a proxy ends TLS, start the nodes with --tokens-without-tls"}
)

// Rules returns the current rules. While the node starts or stops, it is open only if there is no
// sign of users.
func (a httpAccess) Rules() *access.Rules {
	switch b, err := a.broker(); {
	case err == nil:
		return b.Rules()
	case expectsUsers(a.conf), errors.Is(err, errSettingUp):
		return access.ClosedRules()
	}
	return access.OpenRules()
}

// identify returns the user of a request's token, certificate or password, or the anonymous user.
func (a httpAccess) identify(r *http.Request, door broker.Protocol) (access.Principal, error) {
	rules := a.Rules()
	open := rules.User(access.AnonymousUser) != nil
	c := broker.Credentials{Token: bearerToken(r), Role: certs.PeerRole(r.TLS)}
	if _, err := access.ParseToken(c.Token); err != nil && open && !a.isJWT(c.Token) {
		c.Token = access.Secret{} // meant for a proxy, or a token that a scraper sends to all its targets
	}
	none := c == (broker.Credentials{})
	login, password, basic := r.BasicAuth()
	strict := !open || a.isJWT(access.NewSecret(password))
	if basic && none && door == broker.ProtocolHTTP && (strict || rules.Password(login) != nil) {
		// With an anonymous user, a refused password may be meant for a proxy.
		if p, err := a.authenticate(r, namedSecret(r, login, access.NewSecret(password)), door); err == nil || strict {
			return p, err
		}
	}
	switch {
	case none && open:
		return access.Principal{User: access.AnonymousUser}, nil
	case none && door == broker.ProtocolConsole && rules.HasUsers():
		return access.Principal{}, errNoCredentials // the way to the login page is no failed login
	}
	return a.authenticate(r, c, door)
}

// isJWT reports whether a secret is for single sign-on. It needs no broker, so a JWT is not taken for the anonymous
// user while the node starts.
func (a httpAccess) isJWT(secret access.Secret) bool {
	return jwt.Is(secret.Reveal()) && len(a.conf.Issuers()) > 0
}

func (a httpAccess) authenticate(r *http.Request, c broker.Credentials, door broker.Protocol) (access.Principal, error) {
	b, err := a.brokerFor(r, !c.Token.IsZero() || c.Signature != nil, door)
	if err != nil {
		return access.Principal{}, err
	}
	p, err := b.Authenticate(c, door, r.RemoteAddr)
	if c == (broker.Credentials{}) && errors.Is(err, api.CodeDenied) {
		return p, errNoCredentials
	}
	return p, asRefusal(err)
}

// brokerFor returns the broker that verifies the secret of a request. Without --tokens-without-tls, it refuses
// a secret that other machines can have read. A signature counts as one, because they could send its request again.
func (a httpAccess) brokerFor(r *http.Request, hasSecret bool, door broker.Protocol) (*broker.Broker, error) {
	b, err := a.broker()
	if !hasSecret || isConfidential(r) || a.conf.TokensWithoutTLS {
		return b, err
	}
	if err == nil {
		b.LoginFailed("", door, r.RemoteAddr, errPlainToken)
	}
	return nil, errPlainToken
}

// connect connects a client inside of the process. It stays at this node, which answers from its own
// replica or forwards, so a change of leader does not interrupt it.
func (a httpAccess) connect(ctx context.Context, p access.Principal, door broker.Protocol, remote string, opts ...client.Option) (*client.Conn, error) {
	dial := func(context.Context, string) (net.Conn, error) { return a.pipe(p, door, remote, broker.AMQPClient{}) }
	return client.Dial(ctx, "ferry://"+a.conf.AdvertiseClient, append(opts, client.WithDialer(dial), client.WithFollowLeader(false))...)
}

// pipe returns a connection to the broker with the rights of a principal.
func (a httpAccess) pipe(p access.Principal, door broker.Protocol, remote string, amqp broker.AMQPClient) (net.Conn, error) {
	b, err := a.broker()
	if err != nil {
		return nil, err
	}
	ours, theirs := transport.Pipe()
	served := make(chan struct{})
	go func() {
		defer close(served)
		b.ServeAs(theirs, p, door, remote, amqp) // it ends when either side closes
	}()
	if door == broker.ProtocolAMQP || p.Identity.Issuer != "" { // a new JWT replaces its connection at once
		return awaitedPipe{ours, served}, nil
	}
	return ours, nil
}

// pipeCloseWait limits how long awaitedPipe.Close waits.
const pipeCloseWait = time.Second

// awaitedPipe is a pipe whose Close waits until the broker no longer counts the connection. So a client that
// closes and connects again at once stays within its limit of connections.
type awaitedPipe struct {
	*transport.PipeEnd
	served <-chan struct{}
}

func (p awaitedPipe) Close() error {
	err := p.PipeEnd.Close()
	select {
	case <-p.served:
	case <-time.After(pipeCloseWait):
	}
	return err
}

// asRefusal adds the HTTP status to a login that the broker has denied.
func asRefusal(err error) error {
	switch e, ok := errors.AsType[*transport.Error](err); {
	case !ok || e.Code != api.CodeDenied:
		return err
	case e.RetryAfterMs > 0:
		return &console.Refusal{Status: http.StatusTooManyRequests, Reason: e.Message, RetryAfter: time.Duration(e.RetryAfterMs) * time.Millisecond}
	default:
		return &console.Refusal{Status: http.StatusUnauthorized, Reason: e.Message}
	}
}

func bearerToken(r *http.Request) access.Secret {
	if scheme, token, _ := strings.Cut(r.Header.Get("Authorization"), " "); strings.EqualFold(scheme, "Bearer") {
		return access.NewSecret(strings.TrimSpace(token))
	}
	return access.Secret{}
}

// namedSecret returns the credentials for a name and a password that a request has brought.
func namedSecret(r *http.Request, name string, password access.Secret) broker.Credentials {
	return broker.Credentials{Named: &broker.NamedSecret{Name: name, Secret: password, Confidential: isConfidential(r)}}
}

// isConfidential reports whether no other machine can have read the request.
func isConfidential(r *http.Request) bool {
	return broker.Confidential(r.TLS != nil, r.RemoteAddr)
}

// userHandler serves a user who has the right that the route needs.
type userHandler func(w http.ResponseWriter, r *http.Request, user string)

// need returns a handler for users who have a right on at least one name. RabbitMQ's tag monitoring
// counts as the right look on no name. It audits refusals, and every use of the right admin, as op.
func (a httpAccess) need(verb access.Verb, op string, serve userHandler) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		p, err := a.identify(r, broker.ProtocolHTTP)
		if err != nil {
			refuse(w, err)
			return
		}
		e := broker.AuditEvent{User: p.User, Identity: p.Identity, Address: r.RemoteAddr, Protocol: broker.ProtocolHTTP, Op: op, Name: r.URL.Path}
		rules := a.Rules()
		monitors := verb == access.Look && rules.User(p.User).Monitors()
		if !monitors && !rules.MaySome(p.User, verb) {
			e.Code, e.Detail = api.CodeDenied, fmt.Sprintf("user %s lacks the right %v", p.User, verb)
			a.audit(e)
			say(w, http.StatusForbidden, e.Detail)
			return
		}
		if verb == access.Admin {
			a.audit(e)
		}
		serve(w, r, p.User)
	}
}

func (a httpAccess) audit(e broker.AuditEvent) {
	if b, err := a.broker(); err == nil {
		b.Audit(e)
	}
}

func refuse(w http.ResponseWriter, err error) {
	status := http.StatusServiceUnavailable
	if refusal, ok := errors.AsType[*console.Refusal](err); ok {
		status = refusal.Status
		door.SetRetryAfter(w, refusal.RetryAfter)
	}
	if status == http.StatusUnauthorized {
		w.Header().Set("WWW-Authenticate", "Bearer")
		w.Header().Add("WWW-Authenticate", `Basic realm="FerryMQ"`)
	}
	say(w, status, err.Error())
}

// visibleMetrics leaves out the metrics of the queues and histories that a user may not look at. of must return
// new families at each call.
func visibleMetrics(of prometheus.Gatherer, rules *access.Rules, user string) prometheus.Gatherer {
	if rules.May(user, access.Look, access.All) {
		return of
	}
	hidden := func(l *dto.LabelPair) bool {
		switch name := l.GetValue(); l.GetName() {
		case "queue":
			return !rules.May(user, access.Look, name) || replies.Hidden(rules.User(user), name)
		case "source":
			return !rules.MayOnHistory(user, access.Look, client.HistoryName(name))
		}
		return false
	}
	return prometheus.GathererFunc(func() ([]*dto.MetricFamily, error) {
		families, err := of.Gather()
		for _, f := range families {
			f.Metric = slices.DeleteFunc(f.Metric, func(m *dto.Metric) bool { return slices.ContainsFunc(m.Label, hidden) })
		}
		return slices.DeleteFunc(families, func(f *dto.MetricFamily) bool { return len(f.Metric) == 0 }), err
	})
}
