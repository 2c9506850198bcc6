package broker

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/internal/limit"
	"github.com/ferrymq/ferrymq/internal/text/jwt"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/certs"
)

// This file finds out who a client is. The result is a principal: a user, with the token, password or
// certificate that has proved it. Native clients log in with their Hello (hello.go). The protocol servers in
// this process, such as AMQP and HTTP, call Authenticate themselves, and then connect with ServeAs.
//
// A login needs usable access rules (accesscache.go). A node that has just started may not know the current users.
// So if there is any sign that the cluster has users, the node waits until a leader has confirmed its rules. A
// client with credentials is such a sign, and the last argument of b.rules.await says whether the client has any.
// Only the certificate of the built-in administrator is accepted without usable rules, so that an operator can
// reach a node that has no leader.

// The protocols by which a client can reach a node.
const (
	ProtocolTCP     Protocol = "tcp"
	ProtocolHTTP    Protocol = "http"
	ProtocolSQS     Protocol = "sqs"
	ProtocolAMQP    Protocol = "amqp"
	ProtocolConsole Protocol = "console"

	ProtocolManagement Protocol = "management" // RabbitMQ's management API
)

const (
	// leaderWait is how long a new client waits for a leader. Libraries for AMQP give up after 5 s or more.
	leaderWait = 4 * time.Second
	// leaderPoll is long, because thousands of clients may reconnect during an election.
	leaderPoll = 50 * time.Millisecond
)

// Credentials identify a client. The first of these that is set counts: Signature, Named, Token, Role.
// Without any, the client is anonymous.
type Credentials struct {
	Token access.Secret
	Role  certs.Role // of a verified certificate

	Signature *Signature   // of an SQS request
	Named     *NamedSecret // a name with a password
}

// caller is the client of a connection. It does not change after Hello.
type caller struct {
	principal access.Principal
	protocol  Protocol
	remote    string
	amqp      AMQPClient // zero unless the protocol is AMQP
}

// AMQPClient is what operators see of an AMQP client, besides what the AMQP server says in Hello.
type AMQPClient struct {
	Name      string // its connection_name, or ""
	Container string // its container ID in AMQP 1.0, or "" in 0-9-1
	Vhost     string
	Since     time.Time          // the AMQP server may connect to the broker again meanwhile
	Channels  func() int         // counts the open ones
	Limits    func(limit.Report) // reports the use of the limits that the AMQP server enforces
}

// isSampler reports whether the console uses the connection to read in the background. Such a
// connection has the rights of a user, but is neither listed nor counted for that user.
func (c *caller) isSampler() bool { return c.protocol == ProtocolConsole && c.remote == "" }

// sessionPrincipal returns the name of the user for the commands Open and Attach, where "" is the anonymous user.
func (c *caller) sessionPrincipal() string {
	if c.principal.User == access.AnonymousUser {
		return ""
	}
	return c.principal.User
}

// Authenticate returns the principal of a client, and audits a failure. The error is a
// *transport.Error: CodeNoLeader while this node does not know the users, CodeBusy or CodeShuttingDown if it
// cannot hash a password or lacks the keys for a JWT, otherwise CodeDenied.
// After too many failed logins, CodeDenied has a RetryAfterMs.
// A password may wait long for its hash, so the caller must not count that time against the client.
func (b *Broker) Authenticate(c Credentials, protocol Protocol, remote string) (access.Principal, error) {
	if c == (Credentials{Role: certs.Role{Kind: certs.KindUser, Name: access.AdminUser}}) { // the certificate and nothing else
		return access.Principal{User: access.AdminUser}, nil
	}
	// RabbitMQ's default login guest/guest may stand for the anonymous user, so it is no sign that the cluster has
	// users.
	hasCredentials := c != Credentials{} && !c.Named.isGuest()
	rules, err := b.rules.await(b.ctx, hasCredentials)
	if err != nil {
		return access.Principal{}, err
	}
	var p access.Principal
	var wait time.Duration
	switch {
	case c.Signature != nil:
		p, wait, err = verifySignature(&b.o, &b.failures, rules, c.Signature, remote)
	case c.Named != nil && b.IsJWT(c.Named.Secret):
		p, wait, err = b.verifyNamedJWT(rules, c.Named, remote)
	case c.Named != nil:
		p, wait, err = b.passwords.verify(rules, c.Named, remote)
	case b.IsJWT(c.Token):
		p, err = b.verifyJWT(rules, c.Token)
	case c.Token.IsZero():
		p, err = verifyRole(rules, c.Role)
	default:
		p, wait, err = b.failures.verify(rules, c.Token, remote, time.Now())
	}
	if isUndecided(err) { // no failed login, so it is not audited
		return access.Principal{}, err
	}
	// A password may be limited to some protocols: its scope. The secret may also have been a token, which has none.
	if err == nil && c.Named != nil && rules.ByPassword(p) {
		err = checkScope(rules.Password(c.Named.Name), protocol)
	}
	if err == nil {
		return p, nil
	}
	b.loginFailed(p, protocol, remote, err)
	e := transport.Errorf(api.CodeDenied, "%v", err)
	e.RetryAfterMs = uint32((wait + time.Millisecond - 1).Milliseconds()) // rounded up
	return access.Principal{}, e
}

// isUndecided reports whether a secret could not be checked now.
func isUndecided(err error) bool {
	_, undecided := errors.AsType[*transport.Error](err)
	return undecided
}

// AwaitReady returns the current rules, or why the node can serve no new client: it does not know the users,
// or reaches no leader. It waits for the end of an election.
func (b *Broker) AwaitReady(ctx context.Context) (*access.Rules, error) {
	for end := time.Now().Add(leaderWait); ; time.Sleep(leaderPoll) {
		// true, as for a client with credentials: only rules that a leader has confirmed will do.
		rules, err := b.rules.await(ctx, true)
		switch {
		case err != nil || b.shards.hasLeader():
			return rules, err
		case ctx.Err() != nil || time.Now().After(end):
			return access.ClosedRules(), transport.Errorf(api.CodeNoLeader, "node %s reaches no leader", b.o.Node)
		}
	}
}

// LoginFailed counts and audits a refused login. user is "" if it is not known.
func (b *Broker) LoginFailed(user string, protocol Protocol, remote string, why error) {
	b.loginFailed(access.Principal{User: user}, protocol, remote, why)
}

func (b *Broker) loginFailed(p access.Principal, protocol Protocol, remote string, why error) {
	b.metrics.failedLogins.WithLabelValues(string(protocol)).Inc()
	detail := why.Error()
	if e, ok := errors.AsType[*jwt.UnmatchedError](why); ok {
		detail += "; received: " + e.Claims
	}
	b.Audit(AuditEvent{User: p.User, Identity: p.Identity, Address: remote, Protocol: protocol, Op: "login", Code: api.CodeDenied, Detail: detail})
}

// verifyRole returns the principal of a client without a token: the user of its certificate, or the anonymous
// user. It returns the principal with an error too, for the audit log.
func verifyRole(rules *access.Rules, role certs.Role) (access.Principal, error) {
	// why is the error in case p.User does not exist.
	p, why := access.Principal{User: role.Name, Certificate: role.Kind == certs.KindUser}, "the user of the certificate does not exist: see ferry user add"
	switch role.Kind {
	case certs.KindUser: // p and why are right already
	case "": // no certificate
		p.User, why = access.AnonymousUser, "this cluster needs credentials: set FERRY_CREDENTIALS to a file from ferry user add, or to one with the lines login: NAME and password: PASSWORD"
	default: // no user has the name "", so the check below fails
		p.User, why = "", "the certificate of a node cannot be used by a client"
	}
	if rules.User(p.User) == nil {
		return p, errors.New(why)
	}
	if rules.RefusesCertificates(p.User) {
		return p, fmt.Errorf("the certificates of user %s are refused, because an earlier user had this name or an administrator "+
			"has refused them: use a token, or see %v", p.User, remedy.Ferry("user certificates", p.User).Flag("--allow"))
	}
	return p, nil
}

// SignLogin returns a login: a signed secret that the console uses in place of a token or password.
// Authenticate must have accepted that token or password as p. Every node accepts the login until the given
// time, or until the token or password ends. The anonymous user gets none. A verified identity needs no secret.
func (b *Broker) SignLogin(p access.Principal, secret access.Secret, until time.Time) (login access.Secret, _ error) {
	rules, err := b.rules.await(b.ctx, true)
	switch {
	case err != nil, p.User == access.AnonymousUser:
		return access.Secret{}, err
	case p.Identity != access.Identity{}:
		login, err = signIdentity(b.o.LoginKeys(p), rules, p, until)
	case rules.ByPassword(p):
		// The login carries a proof of the password: a value that only the slow hash of the right password gives.
		// b.passwords has remembered it when Authenticate accepted the password.
		login, err = rules.SignProof(p, b.passwords.recall(rules.Password(rules.LoginName(p))).proof, until)
	default:
		login, err = rules.SignLogin(secret, time.Now(), until)
	}
	return login, asDenied(err)
}

// VerifyLogin returns the principal of a login of the console, and audits a failure. Its errors have
// the codes of Authenticate.
func (b *Broker) VerifyLogin(login access.Secret, remote string) (access.Principal, error) {
	rules, err := b.rules.await(b.ctx, true)
	if err != nil {
		return access.Principal{}, err
	}
	var p access.Principal
	if strings.HasPrefix(login.Reveal(), identityPrefix) {
		p, err = verifyIdentity(b.o.LoginKeys, rules, login, time.Now())
	} else {
		p, err = rules.VerifyLogin(login, time.Now())
	}
	if err == nil && rules.ByPassword(p) { // its scope may have changed since the login
		err = checkScope(rules.Password(rules.LoginName(p)), ProtocolConsole)
	}
	if err != nil {
		b.LoginFailed("", ProtocolConsole, remote, err)
	}
	return p, asDenied(err)
}

func asDenied(err error) error {
	if err == nil {
		return nil
	}
	return transport.Errorf(api.CodeDenied, "%v", err)
}

// ServeAs serves a client inside of this process with the rights of a principal that the caller has
// authenticated. It reads the preface, and returns when the connection is closed. remote is the
// address for the audit log, and "" for a sampler of the console.
func (b *Broker) ServeAs(nc net.Conn, p access.Principal, protocol Protocol, remote string, amqp AMQPClient) {
	timeout := time.AfterFunc(b.o.HelloTimeout, func() { _ = nc.Close() })
	preface, err := transport.ReadPreface(nc)
	timeout.Stop()
	if err == nil && p.User == "" { // the caller has authenticated nobody
		err = asDenied(access.ErrLogin)
	}
	if err != nil {
		b.end(transport.NewConn(nc, transport.ConnOptions{}), err)
		return
	}
	serve(b, nc, preface, caller{principal: p, protocol: protocol, remote: remote, amqp: amqp})
}

// Rules returns the current rules. While this node does not know them, only the built-in
// administrator has rights.
func (b *Broker) Rules() *access.Rules {
	rules, _ := b.rules.await(b.ctx, false) // with an error, it returns access.ClosedRules
	return rules
}

// OpenToAll reports whether clients without credentials are administrators.
func (b *Broker) OpenToAll() bool { return b.rules.openToAll() }
