package certs

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"time"
)

// ErrUntrusted means that this side does not accept a certificate.
var ErrUntrusted = errors.New("the certificate is not trusted")

// ClientConfig returns the TLS settings of a client that connects to host, a name or an IP
// address without a port. Without caPEM, the system's authorities count. certPEM and keyPEM are
// the user's certificate, or empty.
//
// A server is trusted if its certificate comes from one of the authorities and has a node's role
// or the host's name. With the system's authorities only the name counts.
func ClientConfig(caPEM, certPEM, keyPEM []byte, host string) (*tls.Config, error) {
	var roots *x509.CertPool
	if len(caPEM) > 0 {
		authorities, err := Parse(caPEM)
		if err != nil {
			return nil, fmt.Errorf("CA: %w", err)
		}
		roots = poolOf(authorities)
	}
	var own tls.Certificate
	if len(certPEM) > 0 || len(keyPEM) > 0 {
		var err error
		if own, err = parsePair(certPEM, keyPEM); err != nil {
			return nil, err
		}
	}
	return dialConfig(roots, &own, host), nil
}

func baseConfig() *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13,
		// A resumed session would outlive the removal of its authority.
		SessionTicketsDisabled: true,
		// Small records help a browser to show a page early. A frame is useless until it is whole.
		DynamicRecordSizingDisabled: true,
	}
}

func dialConfig(roots *x509.CertPool, own *tls.Certificate, host string) *tls.Config {
	c := baseConfig()
	c.ServerName = host
	// crypto/tls would leave out a certificate of an unknown authority, and the user would be
	// anonymous without an error.
	c.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return own, nil }
	c.InsecureSkipVerify = true // VerifyConnection replaces the standard check, which knows no roles
	c.VerifyConnection = func(s tls.ConnectionState) error { return verifyServer(s.PeerCertificates, roots, host) }
	return c
}

func verifyServer(chain []*x509.Certificate, roots *x509.CertPool, host string) error {
	if _, err := verifyChain(chain, roots, time.Now(), x509.ExtKeyUsageServerAuth); err != nil {
		return err
	}
	switch role := RoleOf(chain[0]); {
	case role.Kind == KindUser:
		return fmt.Errorf("%w: it belongs to user %s, not to a node", ErrUntrusted, role.Name)
	case role.Kind == KindNode && roots != nil:
		return nil
	}
	if err := chain[0].VerifyHostname(host); err != nil {
		return fmt.Errorf("%w: %w", ErrUntrusted, err)
	}
	return nil
}

// verifyPeer verifies the certificate of a user or of another node, if there is one. A node dials
// with its server certificate, which many authorities issue for servers only.
func verifyPeer(chain []*x509.Certificate, roots *x509.CertPool, at time.Time) error {
	if len(chain) == 0 {
		return nil
	}
	usages := []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}
	if RoleOf(chain[0]).Kind != KindUser {
		usages = append(usages, x509.ExtKeyUsageServerAuth)
	}
	_, err := verifyChain(chain, roots, at, usages...)
	if role := RoleOf(chain[0]); err != nil && role != (Role{}) {
		return fmt.Errorf("%w (it names %s %s)", err, role.Kind, role.Name)
	}
	return err
}

// verifyChain returns the paths from the first certificate to an authority.
func verifyChain(chain []*x509.Certificate, roots *x509.CertPool, at time.Time, usages ...x509.ExtKeyUsage) ([][]*x509.Certificate, error) {
	if _, valid := parseRole(chain[0]); !valid {
		return nil, fmt.Errorf("%w: want one URI ferry://node/NAME or ferry://user/NAME, it has %v", ErrUntrusted, chain[0].URIs)
	}
	paths, err := chain[0].Verify(x509.VerifyOptions{Roots: roots, Intermediates: poolOf(chain[1:]), CurrentTime: at, KeyUsages: usages})
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrUntrusted, err)
	}
	return paths, nil
}

func poolOf(list []*x509.Certificate) *x509.CertPool {
	pool := x509.NewCertPool()
	for _, cert := range list {
		pool.AddCert(cert)
	}
	return pool
}
