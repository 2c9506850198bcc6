package certs

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"
)

// Files are the paths of a node's certificate with its intermediates, of its key, and of the
// authorities that it trusts.
type Files struct {
	Cert, Key, CA string
}

// Holder has the current certificates of a node. Only one goroutine at a time may call Reload.
type Holder struct {
	files   Files
	node    string
	current atomic.Pointer[loaded]
}

// loaded is the immutable content of Files.
type loaded struct {
	text    []byte // of all files
	own     tls.Certificate
	roots   *x509.CertPool
	expires time.Time
}

// NewHolder reads the certificates of the node with the given name.
func NewHolder(files Files, node string) (*Holder, error) {
	h := &Holder{files: files, node: node}
	if _, err := h.Reload(); err != nil {
		return nil, err
	}
	return h, nil
}

// Reload reads the files again. If they do not fit each other, the former certificates stay.
func (h *Holder) Reload() (changed bool, err error) {
	certPEM, err1 := ReadFile(h.files.Cert)
	keyPEM, err2 := ReadFile(h.files.Key)
	caPEM, err3 := ReadFile(h.files.CA)
	if err := errors.Join(err1, err2, err3); err != nil {
		return false, err
	}
	l := &loaded{text: slices.Concat(certPEM, keyPEM, caPEM)}
	if old := h.current.Load(); old != nil && bytes.Equal(old.text, l.text) {
		return false, nil
	}
	authorities, err := Parse(caPEM)
	if err != nil {
		return false, fmt.Errorf("%s: %w", h.files.CA, err)
	}
	chain, err := Parse(certPEM)
	if err != nil {
		return false, fmt.Errorf("%s: %w", h.files.Cert, err)
	}
	if l.own, err = parsePair(certPEM, keyPEM); err != nil {
		return false, fmt.Errorf("%s: %w", h.files.Key, err)
	}
	if role := RoleOf(chain[0]); role != (Role{}) && role != (Role{KindNode, h.node}) {
		return false, fmt.Errorf("%s belongs to %s %s, but this is node %s", h.files.Cert, role.Kind, role.Name, h.node)
	}
	l.roots = poolOf(authorities)
	paths, err := verifyChain(chain, l.roots, time.Now(), x509.ExtKeyUsageServerAuth)
	if err != nil {
		return false, fmt.Errorf("%s, checked against %s: %w", h.files.Cert, h.files.CA, err)
	}
	l.expires = lastExpiry(paths)
	h.current.Store(l)
	return true, nil
}

// lastExpiry returns the time from which on every path has an expired certificate.
func lastExpiry(paths [][]*x509.Certificate) (last time.Time) {
	for _, path := range paths {
		first := slices.MinFunc(path, func(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) })
		if first.NotAfter.After(last) {
			last = first.NotAfter
		}
	}
	return last
}

// Expires returns when the node's certificate expires, or its authority if that is earlier.
func (h *Holder) Expires() time.Time { return h.current.Load().expires }

// ServerConfig returns the current settings for one accepted connection. The other side needs no
// certificate, but an untrusted one fails the handshake.
func (h *Holder) ServerConfig() *tls.Config {
	l := h.current.Load()
	c := baseConfig()
	c.Certificates = []tls.Certificate{l.own}
	c.ClientAuth = tls.RequestClientCert
	c.ClientCAs = l.roots // so that browsers offer no other certificates
	c.VerifyConnection = func(s tls.ConnectionState) error { return verifyPeer(s.PeerCertificates, l.roots, time.Now()) }
	return c
}

// DialConfig returns the current settings for one connection to the node at host.
func (h *Holder) DialConfig(host string) *tls.Config {
	l := h.current.Load()
	return dialConfig(l.roots, &l.own, host)
}

// Recheck verifies the certificates of the other side of an open connection with the current
// authorities. A user's certificate must still be valid. A node's may have expired, because a
// renewal does not replace open links.
func (h *Holder) Recheck(chain []*x509.Certificate) error {
	at := time.Now()
	if RoleOf(chain[0]).Kind != KindUser && chain[0].NotAfter.Before(at) {
		at = chain[0].NotAfter
	}
	if at.Before(chain[0].NotBefore) { // it was valid at the handshake, so the clock was set back
		at = chain[0].NotBefore
	}
	return verifyPeer(chain, h.current.Load().roots, at)
}
