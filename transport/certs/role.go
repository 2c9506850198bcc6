package certs

import (
	"crypto/tls"
	"crypto/x509"
	"net/url"
	"strings"
)

// Kind is the kind of a role.
type Kind string

// The kinds of roles.
const (
	KindNode Kind = "node"
	KindUser Kind = "user"
)

const roleScheme = "ferry"

// Role is the identity in a certificate: the URI ferry://node/NAME or ferry://user/NAME among its
// alternative names. The subject never counts. The zero Role means none.
type Role struct {
	Kind Kind
	Name string
}

// String returns the URI, or "no role".
func (r Role) String() string {
	if r == (Role{}) {
		return "no role"
	}
	return r.uri().String()
}

func (r Role) uri() *url.URL {
	return &url.URL{Scheme: roleScheme, Host: string(r.Kind), Path: "/" + r.Name}
}

func (r Role) valid() bool {
	return (r.Kind == KindNode || r.Kind == KindUser) && r.Name != "" && !strings.Contains(r.Name, "/") &&
		r.uri().EscapedPath() == "/"+r.Name
}

// RoleOf returns the role of a certificate, without verifying the certificate. One with an
// invalid role or with several roles has none, and fails every handshake.
func RoleOf(cert *x509.Certificate) Role {
	role, _ := parseRole(cert)
	return role
}

func parseRole(cert *x509.Certificate) (role Role, valid bool) {
	for _, u := range cert.URIs {
		if u.Scheme != roleScheme {
			continue
		}
		found := Role{Kind(u.Host), strings.TrimPrefix(u.Path, "/")}
		if role != (Role{}) || !found.valid() || found.String() != u.String() {
			return Role{}, false
		}
		role = found
	}
	return role, true
}

// PeerRole returns the role of the other side of a connection whose settings come from this
// package. state may be nil, as http.Request.TLS is without TLS. The handshake has verified the
// certificate, although state.VerifiedChains is empty.
func PeerRole(state *tls.ConnectionState) Role {
	if state == nil || len(state.PeerCertificates) == 0 {
		return Role{}
	}
	return RoleOf(state.PeerCertificates[0])
}
