package amqp

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"

	"github.com/ferrymq/ferrymq/internal/rabbit/policy"
	"github.com/ferrymq/ferrymq/internal/rabbit/vhost"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/frame"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/certs"
	"github.com/ferrymq/ferrymq/transport/table"
)

// The texts of refusals never repeat the client's response: it may be a secret.
var (
	errResponse      = errors.New("the response does not fit the mechanism")
	errExpired       = errors.New("the JWT has expired during the handshake")
	errNoCertificate = errors.New("the mechanism EXTERNAL needs TLS and the certificate of a user")
)

// peer is the other side of a socket.
type peer struct {
	node         Node
	remote       string
	role         certs.Role // of its certificate
	encrypted    bool
	confidential bool // no other machine can read its frames
}

func peerOf(node Node, nc net.Conn) peer {
	p := peer{node: node, remote: nc.RemoteAddr().String()}
	p.role, p.encrypted = transport.Peer(nc)
	address, _ := netip.ParseAddrPort(p.remote) // if it is none, it is not loopback
	p.confidential = p.encrypted || address.Addr().IsLoopback()
	return p
}

// mechanisms returns the ways in which the peer can log in.
func (p peer) mechanisms() string {
	if p.role.Kind == certs.KindUser {
		return "PLAIN AMQPLAIN EXTERNAL"
	}
	return "PLAIN AMQPLAIN"
}

// login returns the user of a client, and the name that it gave.
func (p peer) login(mechanism, response string) (who access.Principal, name string, err error) {
	var password string
	switch mechanism {
	case "PLAIN":
		name, password, err = readPlain(response)
	case "AMQPLAIN":
		name, password, err = readAMQPlain(table.Table(response))
	case "EXTERNAL":
		if p.role.Kind == certs.KindUser {
			who, err = p.node.LoginWithCertificate(p.role, p.remote)
			return who, who.User, asRefusal(err)
		}
		err = errNoCertificate
	default:
		err = fmt.Errorf("the mechanism is unknown: use one of %s", p.mechanisms())
	}
	if err != nil {
		return who, "", p.refuse(err)
	}
	who, err = p.loginWithPassword(name, password)
	if hasJWT(who) {
		name = who.User // a name beside a JWT is not verified, so it must not pass as the property user-id
	}
	return who, name, err
}

func (p peer) loginWithPassword(name, password string) (access.Principal, error) {
	who, err := p.node.Login(name, access.NewSecret(password), p.confidential, p.remote)
	return who, asRefusal(err)
}

// checkRenewal returns an error unless a new secret belongs to the user, issuer and subject of the login.
func (p peer) checkRenewal(was, is access.Principal) error {
	if is.User == was.User && is.Identity.Issuer == was.Identity.Issuer && is.Identity.Subject == was.Identity.Subject {
		return nil
	}
	return p.refuse(fmt.Errorf("the new secret belongs to another user, issuer or subject: %s, not %s", describeLogin(is), describeLogin(was)))
}

func describeLogin(p access.Principal) string {
	if !hasJWT(p) {
		return p.User
	}
	return fmt.Sprintf("%s (%s at %s)", p.User, p.Identity.Subject, p.Identity.Issuer)
}

// refuse audits a login that the broker has not refused itself.
func (p peer) refuse(why error) error {
	p.node.LoginFailed(p.remote, why)
	return loginRefused(why.Error())
}

// loginRefused begins with RabbitMQ's words, which programs look for.
func loginRefused(why string) error {
	return frame.Errorf(frame.AccessRefused, "Login was refused: %s", why)
}

// asRefusal converts an error of Node.Login, which may be nil. Clients give up after 403, so an address that
// must wait gets 320.
func asRefusal(err error) error {
	switch {
	case err == nil:
		return nil
	case !errors.Is(err, api.CodeDenied):
		return notReady(err)
	case transport.AsError(err).RetryAfterMs > 0:
		return frame.Errorf(frame.ConnectionForced, "%v", err)
	}
	return loginRefused(transport.AsError(err).Message)
}

// readPlain reads the response of RFC 4616, and ignores the identity to act as.
func readPlain(response string) (name, password string, err error) {
	parts := strings.SplitN(response, "\x00", 3)
	if len(parts) != 3 {
		return "", "", errResponse
	}
	return parts[1], parts[2], nil
}

func readAMQPlain(response table.Table) (name, password string, err error) {
	if response.Check() != nil {
		return "", "", errResponse
	}
	return textIn(response, "LOGIN"), textIn(response, "PASSWORD"), nil
}

// textIn returns a text of a table, or "".
func textIn(t table.Table, name string) string {
	v, _ := t.Get(name)
	text, _ := v.Text()
	return text
}

// findVhost returns a virtual host that exists.
func findVhost(rules *access.Rules, name string) (vhost.Name, error) {
	v, err := vhost.Parse(name)
	if err != nil {
		return "", frame.Errorf(frame.NotAllowed, "vhost %s not found: %v", name, err)
	}
	if !policy.VhostExists(rules, v) {
		return "", frame.Errorf(frame.NotAllowed, "vhost %s not found: add it with ferry apply, or give a user a right on %s>", name, v.Prefix())
	}
	return v, nil
}
