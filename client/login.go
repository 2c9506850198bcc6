package client

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/certs"
)

// This file has the client's side of a login. Each new link (a network connection to a node) reads the
// credentials file again, so that a replaced token or certificate needs no restart. It checks that the
// credentials are safe to use for the address, starts TLS if the URL asks for it, and sends the token
// or password in its first frame, the Hello.

// resolve returns the URL to dial and its addresses, and sets o.encrypted. The URL is given, the argument of Dial,
// or else that of the credentials file. A mistake in the credentials that would fail every link is an error.
func (o *options) resolve(given string) (url string, addrs []string, err error) {
	c, err := o.readCredentials()
	if err != nil {
		return "", nil, err
	}
	if url = cmp.Or(given, c.URL); url == "" && o.credentials != "" {
		return "", nil, credentialsError(fmt.Errorf("%s has no url, and none was given", o.credentials))
	}
	if addrs, err = parseURL(url); err != nil {
		return "", nil, err
	}
	o.encrypted = strings.HasPrefix(url, tlsScheme)
	for _, addr := range addrs {
		if err := o.checkUse(c, addr); err != nil {
			return "", nil, err
		}
	}
	return url, addrs, nil
}

func (o *options) readCredentials() (Credentials, error) {
	if o.credentials == "" {
		return Credentials{}, nil
	}
	return ReadCredentials(o.credentials)
}

const (
	// renewalWait is how long the cluster keeps the unacked messages of a client without a connection.
	renewalWait = api.GraceConnectionMillis * time.Millisecond
	renewalPoll = 100 * time.Millisecond
)

// awaitRenewal waits until the file has another token than the refused one. The program that renews a JWT may be a
// little late, and the usual pause after a refusal would cost the consumers their messages.
func (o *options) awaitRenewal(ctx context.Context, refused Credentials) (Credentials, bool) {
	ctx, cancel := context.WithTimeout(ctx, renewalWait)
	defer cancel()
	for poll := time.Tick(renewalPoll); ; {
		if c, err := o.readCredentials(); err == nil && c.Token.Reveal() != refused.Token.Reveal() {
			return c, true
		}
		select {
		case <-poll:
		case <-ctx.Done():
			return Credentials{}, false
		}
	}
}

// checkUse returns why the credentials must not be used for an address, or nil. Credentials that are
// made for TLS always need it. Except for a loopback address, a token needs TLS too, and a file with a
// secret must not be readable by all users of the machine.
func (o *options) checkUse(c Credentials, addr string) error {
	switch {
	case !o.encrypted && c.needTLS():
		return credentialsError(fmt.Errorf("%s is for TLS: connect with %s", o.credentials, tlsScheme))
	case !c.hasSecret() || isLoopback(addr):
		return nil
	case !o.encrypted && c.Password.IsZero(): // the secret is a token; for a password, the node decides
		return credentialsError(fmt.Errorf("a token is sent to %s only with TLS: connect with %s, or use a password", addr, tlsScheme))
	}
	if err := certs.CheckPrivate(secretFile(o.credentials)); err != nil {
		return credentialsError(err)
	}
	return nil
}

func isLoopback(addr string) bool {
	host, _, _ := net.SplitHostPort(addr)
	return strings.EqualFold(host, "localhost") || net.ParseIP(host).IsLoopback()
}

func (c Credentials) tlsConfig(host string) (*tls.Config, error) {
	return certs.ClientConfig(c.CA, c.Cert, []byte(c.Key.Reveal()), host)
}

// startTLS does the TLS handshake. After an error, nc is closed.
func startTLS(ctx context.Context, nc net.Conn, addr string, c Credentials) (net.Conn, error) {
	host, _, _ := net.SplitHostPort(addr)
	config, err := c.tlsConfig(host)
	if err != nil {
		return nil, errors.Join(credentialsError(err), nc.Close())
	}
	nc, err = transport.ClientTLS(ctx, nc, config)
	switch untrusted := errors.Is(err, certs.ErrUntrusted); {
	case untrusted && len(c.CA) == 0: // the client was given no CA, which is the likely cause
		return nil, localError(api.CodeHandshake, "hello", addr, "use a credentials file that has the CA of the cluster (FERRY_CREDENTIALS)", err)
	// These failures come from the setup, so they get a code. The others are plain network errors.
	case untrusted, errors.Is(err, transport.ErrNoTLS), isAlert(err):
		return nil, localError(api.CodeHandshake, "hello", addr, "", err)
	case err != nil:
		return nil, fmt.Errorf("dial %s: %w", addr, err)
	}
	return nc, nil
}

// isAlert reports whether the node has refused the TLS handshake. crypto/tls does not export the
// type of a received alert. A node that is only overloaded sends "internal error".
func isAlert(err error) bool {
	e, ok := errors.AsType[*net.OpError](err)
	return ok && e.Op == "remote error" && !strings.Contains(e.Error(), "internal error")
}

// helloError describes a failed Hello. With TLS 1.3, a client learns only from its first read that
// the node has refused its certificate.
func helloError(addr string, err error) error {
	if isAlert(err) {
		return localError(api.CodeDenied, "hello", addr, "the node refuses the user's certificate: it has expired, or the node does not trust its CA", err)
	}
	return fmt.Errorf("hello to %s: %w", addr, err)
}

// isLoginRefusal reports whether a dial has failed for a reason that new credentials, users or certificates can
// remove.
func isLoginRefusal(err error) bool {
	return errors.Is(err, ErrDenied) || errors.Is(err, certs.ErrUntrusted) || errors.Is(err, transport.ErrNoTLS)
}
