package transport

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"net"
	"runtime"
	"slices"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/certs"
)

// nodeProtocol is the ALPN name that a dialing node offers. It proves nothing: it only selects the
// queue in which the handshake waits.
const nodeProtocol = "ferry-node"

// TLS encrypts the connections that a node accepts and dials, on all its ports. It remembers the
// certificates of open connections, to close those that lose its trust. A nil *TLS is a node
// without certificates, for Dial, Listener, AcceptForeign and Required.
type TLS struct {
	// Keyless is set, before the first use, if the node has no cluster key. Only the role in a
	// certificate proves a node then.
	Keyless bool

	holder   *certs.Holder
	required bool

	clientTurns, nodeTurns chan struct{} // see awaitTurn

	mu   sync.Mutex
	open map[*recordConn][]*x509.Certificate // the other side's certificates, or nil
	used map[UserCertificate]bool            // in handshakes since the last TakeUserCertificates
}

// UserCertificate describes the certificate of a user.
type UserCertificate struct {
	User                string
	NotBefore, NotAfter time.Time
}

// usedMax is the number of certificates that TLS remembers besides those of open connections.
const usedMax = 4096

// NewTLS returns the TLS of a node. If it is not required, the node also accepts plain
// connections, and dials plain ones to nodes without TLS.
func NewTLS(holder *certs.Holder, required bool) *TLS {
	turns := max(1, runtime.GOMAXPROCS(0)/2)
	return &TLS{
		holder: holder, required: required, open: map[*recordConn][]*x509.Certificate{}, used: map[UserCertificate]bool{},
		clientTurns: make(chan struct{}, turns), nodeTurns: make(chan struct{}, turns),
	}
}

// Required reports whether plain connections are refused.
func (t *TLS) Required() bool { return t != nil && t.required }

// Dial connects to another node.
func (t *TLS) Dial(ctx context.Context, network Network, addr string) (net.Conn, error) {
	nc, err := network.Dial(ctx, addr)
	if t == nil || err != nil {
		return nc, err
	}
	host, _, _ := net.SplitHostPort(addr) // without a host, only a role is trusted
	config := t.holder.DialConfig(host)
	config.NextProtos = []string{nodeProtocol}
	nc, err = dialTLS(ctx, t.track(nc, config), config)
	switch {
	case err == nil && t.lacksRole(tlsState(nc)):
		nc.Close()
		return nil, fmt.Errorf("the node at %s: %s", addr, roleNeeded)
	case !errors.Is(err, ErrNoTLS):
		return nc, err
	case t.required:
		return nil, fmt.Errorf("the node at %s does not use TLS: use --tls accept until all nodes have certificates", addr)
	}
	return network.Dial(ctx, addr)
}

// AcceptForeign returns the connection of a client of another protocol, encrypted if its first byte
// asks for that. Many such clients lack TLS 1.3, so it also allows 1.2. Refusing a plain connection
// is left to the caller, who also closes nc after an error. nc keeps the deadline.
func (t *TLS) AcceptForeign(nc net.Conn, deadline time.Time) (net.Conn, error) {
	first, err := readFirstByte(nc, deadline)
	switch {
	case err != nil:
		return nil, err
	case t == nil || first[0] != tlsFirstByte:
		return &recordConn{Conn: nc, unread: first}, nil
	}
	c, err := t.accept(nc, first, deadline, tls.VersionTLS12)
	if err != nil {
		return nil, err
	}
	return c, nil
}

// accept does the handshake on a connection whose first bytes were read, with no version of TLS before
// oldest. nc has the deadline already. The caller closes nc after an error.
func (t *TLS) accept(nc net.Conn, first []byte, deadline time.Time, oldest uint16) (*tlsConn, error) {
	config := t.holder.ServerConfig()
	config.MinVersion = oldest
	records := t.track(nc, config)
	records.unread = first
	config.GetConfigForClient = func(hello *tls.ClientHelloInfo) (_ *tls.Config, err error) {
		records.endTurn, err = t.awaitTurn(hello, deadline)
		return nil, err
	}
	c := &tlsConn{Conn: tls.Server(records, config), records: records}
	if err := c.Handshake(); err != nil {
		if records.endTurn != nil {
			records.endTurn()
		}
		t.forget(records)
		return nil, fmt.Errorf("TLS handshake: %w", err)
	}
	records.established = true
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.used) < usedMax {
		addUserCertificate(t.used, t.open[records])
	}
	return c, nil
}

// addUserCertificate adds the first certificate of chain to a set, if it is a user's.
func addUserCertificate(set map[UserCertificate]bool, chain []*x509.Certificate) {
	if len(chain) == 0 {
		return
	}
	if role := certs.RoleOf(chain[0]); role.Kind == certs.KindUser {
		set[UserCertificate{role.Name, chain[0].NotBefore.UTC(), chain[0].NotAfter.UTC()}] = true
	}
}

// TakeUserCertificates returns the certificates of the users who are connected, or have connected
// since the last call.
func (t *TLS) TakeUserCertificates() []UserCertificate {
	t.mu.Lock()
	open, used := maps.Clone(t.open), t.used
	t.used = map[UserCertificate]bool{}
	t.mu.Unlock()
	for _, chain := range open {
		addUserCertificate(used, chain)
	}
	return slices.Collect(maps.Keys(used))
}

// awaitTurn limits the handshakes that compute at once, so that thousands of reconnecting clients
// leave processors for Raft. A turn lasts from the complete ClientHello until just before the
// answer is written. It includes no I/O, so a silent connection cannot hold one.
func (t *TLS) awaitTurn(hello *tls.ClientHelloInfo, deadline time.Time) (end func(), err error) {
	turns := t.clientTurns
	if slices.Contains(hello.SupportedProtos, nodeProtocol) {
		turns = t.nodeTurns
	}
	select {
	case turns <- struct{}{}:
		return func() { <-turns }, nil
	case <-time.After(time.Until(deadline)):
		return nil, errors.New("too many handshakes at once")
	}
}

// track registers a connection until it is closed, and makes config store its certificates.
func (t *TLS) track(nc net.Conn, config *tls.Config) *recordConn {
	c := &recordConn{Conn: nc, owner: t}
	verify := config.VerifyConnection
	config.VerifyConnection = func(s tls.ConnectionState) error {
		if err := verify(s); err != nil {
			return err
		}
		t.mu.Lock()
		defer t.mu.Unlock()
		if _, open := t.open[c]; open {
			t.open[c] = s.PeerCertificates
		}
		return nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.open[c] = nil
	return c
}

func (t *TLS) forget(c *recordConn) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.open, c)
}

// CloseUntrusted closes the connections whose certificates fail certs.Holder.Recheck, and returns
// their number and the certificates of their users.
func (t *TLS) CloseUntrusted() (closed int, users []UserCertificate) {
	t.mu.Lock()
	open := maps.Clone(t.open)
	t.mu.Unlock()
	trusted := map[string]bool{} // many connections share a certificate
	untrusted := map[UserCertificate]bool{}
	var key []byte
	for c, chain := range open {
		if len(chain) == 0 {
			continue
		}
		key = key[:0]
		for _, cert := range chain {
			key = append(key, cert.Raw...)
		}
		if _, known := trusted[string(key)]; !known {
			trusted[string(key)] = t.holder.Recheck(chain) == nil
		}
		if !trusted[string(key)] {
			c.Close()
			closed++
			addUserCertificate(untrusted, chain)
		}
	}
	return closed, slices.Collect(maps.Keys(untrusted))
}

// refusal returns why an accepted connection may not be of the kind, or nil. A certificate
// without a role, as a company issues it, passes as a node's only if a cluster key is checked next.
func (t *TLS) refusal(nc net.Conn, kind Kind) *Error {
	state := tlsState(nc)
	switch {
	case state == nil && !t.Required():
		return nil
	case state == nil && kind == KindClient:
		return Errorf(api.CodeDenied, "this node requires TLS: connect with ferrys:// and a credentials file (FERRY_CREDENTIALS)")
	case state == nil:
		return Errorf(api.CodeHandshake, "this node requires TLS: use --tls accept until all nodes have certificates")
	case kind != KindClient && (len(state.PeerCertificates) == 0 || certs.PeerRole(state).Kind == certs.KindUser):
		return Errorf(api.CodeHandshake, "a %s connection needs the certificate of a node", kind)
	case kind != KindClient && t.lacksRole(state):
		return Errorf(api.CodeHandshake, roleNeeded)
	}
	return nil
}

const roleNeeded = "without a cluster key, the certificate of a node needs the URI ferry://node/NAME: give all nodes --cluster-key-file"

// lacksRole reports whether the other side of a link needs the role of a node, and does not have it.
func (t *TLS) lacksRole(state *tls.ConnectionState) bool {
	return t.Keyless && certs.PeerRole(state).Kind != certs.KindNode
}
