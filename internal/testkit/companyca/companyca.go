// Package companyca issues certificates for tests in the way of a company's CA: through an
// intermediate, for servers only, and with host names in place of FerryMQ's roles.
package companyca

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"net"
	"net/url"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// CA is a root with one intermediate.
type CA struct {
	Root []byte // PEM

	t      testing.TB
	issuer *x509.Certificate
	key    *ecdsa.PrivateKey
}

// New creates a CA.
func New(t testing.TB) *CA {
	ca := &CA{t: t}
	for _, name := range []string{"root", "intermediate"} {
		ca.issuer, ca.key = ca.sign(&x509.Certificate{Subject: pkix.Name{CommonName: name}, IsCA: true, BasicConstraintsValid: true})
		if ca.Root == nil {
			ca.Root = encode(ca.issuer)
		}
	}
	return ca
}

// Issue returns a certificate with the intermediate, and its key. Each name is an IP address, a
// URI or a host name.
func (ca *CA) Issue(names ...string) (certPEM, keyPEM []byte) {
	cert := &x509.Certificate{Subject: pkix.Name{CommonName: "admin"}, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}}
	for _, name := range names {
		if ip := net.ParseIP(name); ip != nil {
			cert.IPAddresses = append(cert.IPAddresses, ip)
		} else if u, err := url.Parse(name); err == nil && u.Scheme != "" {
			cert.URIs = append(cert.URIs, u)
		} else {
			cert.DNSNames = append(cert.DNSNames, name)
		}
	}
	cert, key := ca.sign(cert)
	der, err := x509.MarshalECPrivateKey(key)
	require.NoError(ca.t, err)
	return append(encode(cert), encode(ca.issuer)...), pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: der})
}

func (ca *CA) sign(cert *x509.Certificate) (*x509.Certificate, *ecdsa.PrivateKey) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(ca.t, err)
	cert.NotBefore, cert.NotAfter = time.Now().Add(-time.Hour), time.Now().AddDate(0, 3, 0)
	issuer, signer := ca.issuer, ca.key
	if issuer == nil {
		issuer, signer = cert, key
	}
	der, err := x509.CreateCertificate(rand.Reader, cert, issuer, key.Public(), signer)
	require.NoError(ca.t, err)
	cert, err = x509.ParseCertificate(der)
	require.NoError(ca.t, err)
	return cert, key
}

func encode(cert *x509.Certificate) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert.Raw})
}
