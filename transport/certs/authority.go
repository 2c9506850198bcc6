package certs

import (
	"cmp"
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"net"
	"net/url"
	"regexp"
	"slices"
	"time"
)

const (
	// DefaultValidity is the lifetime of the certificate of a node or user. Apple's systems refuse
	// a server's certificate that is valid for more than 825 days.
	DefaultValidity = 2 * year

	year              = 365 * 24 * time.Hour
	authorityValidity = 20 * year
	backdating        = 24 * time.Hour // for machines whose clocks are behind
)

// Authority issues certificates. Keys are ECDSA P-256, because browsers do not accept Ed25519.
type Authority struct {
	cert            *x509.Certificate
	key             crypto.PrivateKey
	certPEM, keyPEM []byte
}

// NewAuthority creates an authority with a new key.
func NewAuthority() (*Authority, error) {
	certPEM, keyPEM, err := create(&x509.Certificate{
		Subject:  pkix.Name{CommonName: "FerryMQ CA " + rand.Text()[:8]},
		NotAfter: time.Now().Add(authorityValidity),
		KeyUsage: x509.KeyUsageCertSign,
		IsCA:     true, MaxPathLenZero: true,
	}, nil)
	if err != nil {
		return nil, err
	}
	return LoadAuthority(certPEM, keyPEM)
}

// LoadAuthority returns the authority that has the key. certPEM may list other authorities too.
func LoadAuthority(certPEM, keyPEM []byte) (*Authority, error) {
	list, err := Parse(certPEM)
	if err != nil {
		return nil, err
	}
	for _, cert := range list {
		pair, wrong := parsePair(encode(certBlock, cert.Raw), keyPEM)
		if err = wrong; err != nil {
			continue
		}
		if !cert.IsCA {
			return nil, errors.New("the certificate is not that of a CA")
		}
		return &Authority{cert: cert, key: pair.PrivateKey, certPEM: certPEM, keyPEM: keyPEM}, nil
	}
	return nil, err
}

// CertPEM returns the content of CAFile.
func (a *Authority) CertPEM() []byte { return a.certPEM }

// KeyPEM returns the content of CAKeyFile.
func (a *Authority) KeyPEM() []byte { return a.keyPEM }

var hostName = regexp.MustCompile(`^(\*\.)?[A-Za-z0-9_-]{1,63}(\.[A-Za-z0-9_-]{1,63})*$`)

// IssueNode returns a new certificate and key of a node. The certificate names the hosts and
// loopback, for HTTP clients. A validity of 0 means DefaultValidity.
func (a *Authority) IssueNode(name string, hosts []string, validity time.Duration) (certPEM, keyPEM []byte, err error) {
	cert := &x509.Certificate{ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}}
	hosts = slices.Concat(hosts, []string{"localhost", "127.0.0.1", "::1"})
	for i, host := range hosts {
		switch ip := net.ParseIP(host); {
		case slices.Contains(hosts[:i], host):
		case ip != nil:
			cert.IPAddresses = append(cert.IPAddresses, ip)
		case hostName.MatchString(host):
			cert.DNSNames = append(cert.DNSNames, host)
		default:
			return nil, nil, fmt.Errorf("%q is neither a host name nor an IP address", host)
		}
	}
	return a.issue(cert, Role{KindNode, name}, validity)
}

// IssueUser returns a new certificate and key of a user. A validity of 0 means DefaultValidity.
func (a *Authority) IssueUser(name string, validity time.Duration) (certPEM, keyPEM []byte, err error) {
	return a.issue(&x509.Certificate{ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}}, Role{KindUser, name}, validity)
}

func (a *Authority) issue(cert *x509.Certificate, role Role, validity time.Duration) (certPEM, keyPEM []byte, err error) {
	if !role.valid() {
		return nil, nil, fmt.Errorf("%q is not a valid name of a %s", role.Name, role.Kind)
	}
	cert.Subject = pkix.Name{CommonName: role.Name}
	cert.URIs = []*url.URL{role.uri()}
	cert.KeyUsage = x509.KeyUsageDigitalSignature
	cert.NotAfter = time.Now().Add(cmp.Or(validity, DefaultValidity))
	return create(cert, a)
}

// create generates a key and signs its certificate. Without an issuer, the new key signs.
func create(cert *x509.Certificate, issuer *Authority) (certPEM, keyPEM []byte, err error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, nil, err
	}
	cert.NotBefore, cert.BasicConstraintsValid = time.Now().Add(-backdating), true
	if issuer == nil {
		issuer = &Authority{cert: cert, key: key}
	}
	certDER, err := x509.CreateCertificate(rand.Reader, cert, issuer.cert, key.Public(), issuer.key)
	if err != nil {
		return nil, nil, err
	}
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, nil, err
	}
	return encode(certBlock, certDER), encode("PRIVATE KEY", keyDER), nil
}

func encode(kind string, der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})
}
