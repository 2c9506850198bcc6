package oidc

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/internal/text/textfile"
)

const (
	documentBytesMax = 1 << 20 // of an answer or a file
	headerBytesMax   = 64 << 10
	redirectsMax     = 3
	requestTimeout   = 10 * time.Second
)

// endpoints is the discovery document of an issuer.
type endpoints struct {
	Issuer        string `json:"issuer"`
	Keys          string `json:"jwks_uri"`
	Authorization string `json:"authorization_endpoint"`
	Token         string `json:"token_endpoint"`
	UserInfo      string `json:"userinfo_endpoint"`

	AuthMethods []string `json:"token_endpoint_auth_methods_supported"`
}

type keysDocument struct {
	Keys keySet `json:"keys"`
}

// fetch returns the current keys, from the file or by discovery.
func (i *issuer) fetch(ctx context.Context) (*state, error) {
	if i.Keys != "" {
		return i.readKeys()
	}
	began := time.Now()
	e, err := i.discover(ctx)
	if err != nil {
		return nil, err
	}
	if err := checkNextURL(i.Issuer, e.Keys); err != nil {
		return nil, fmt.Errorf("jwks_uri: %w", err)
	}
	var d keysDocument
	if err := i.get(ctx, e.Keys, &d); err != nil {
		return nil, err
	}
	if d.Keys == nil { // an empty list is no failure: it withdraws all keys
		return nil, fmt.Errorf("%.200q is no JSON Web Key Set", e.Keys)
	}
	return &state{Keys: d.Keys, Endpoints: e, Fetched: began}, nil
}

func (i *issuer) discover(ctx context.Context) (e endpoints, _ error) {
	if err := i.get(ctx, strings.TrimSuffix(i.Issuer, "/")+"/.well-known/openid-configuration", &e); err != nil {
		return e, err
	}
	if e.Issuer != i.Issuer {
		return e, fmt.Errorf("the issuer calls itself %.200q, and --oidc-issuer must be exactly that", e.Issuer)
	}
	return e, nil
}

func (i *issuer) readKeys() (*state, error) {
	var d keysDocument
	if err := readJSON(i.Keys, &d); err != nil {
		return nil, fmt.Errorf("--oidc-keys: %w", err)
	}
	// Emptying the file of a running node withdraws all keys. At the start it is a mistake.
	if d.Keys == nil || (len(d.Keys) == 0 && i.state.Load() == nil) {
		return nil, fmt.Errorf("--oidc-keys: %s is no JSON Web Key Set with a public key for signatures", i.Keys)
	}
	return &state{Keys: d.Keys, Fetched: time.Now()}, nil
}

func (i *issuer) get(ctx context.Context, url string, into any) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	answer, err := i.client.Do(r)
	if err != nil {
		return err
	}
	defer func() { _ = answer.Body.Close() }() // only read
	switch status := answer.StatusCode; status {
	case http.StatusOK:
	case http.StatusUnauthorized, http.StatusForbidden:
		return fmt.Errorf("%.200q answers %d: allow requests without credentials there, or put the keys into a file for --oidc-keys "+
			"(in Kubernetes: kubectl get --raw /openid/v1/jwks)", url, status)
	default:
		return fmt.Errorf("%.200q answers %d", url, status)
	}
	data, err := readText(answer.Body)
	if err == nil {
		err = json.Unmarshal(data, into)
	}
	if err != nil {
		return fmt.Errorf("the answer of %.200q: %w", url, err)
	}
	return nil
}

// checkNextURL checks a URL to which the answer from another one points.
func checkNextURL(from, to string) error {
	if strings.HasPrefix(from, "https:") && !strings.HasPrefix(to, "https:") {
		return fmt.Errorf("%.200q needs https", to)
	}
	return CheckURL(to)
}

func newClient(ca string) (*http.Client, error) {
	_, err := caFile(ca).read()
	return &http.Client{Transport: caFile(ca), CheckRedirect: func(r *http.Request, via []*http.Request) error {
		if len(via) > redirectsMax {
			return errors.New("too many redirects")
		}
		return checkNextURL(via[len(via)-1].URL.String(), r.URL.String())
	}}, err
}

// clientForSecrets returns a client that follows no redirect, which would take the secrets elsewhere.
func (i *issuer) clientForSecrets() *http.Client {
	return &http.Client{Transport: i.client.Transport, CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }}
}

// caFile is an http.RoundTripper that trusts the CAs in a file, or with "" those of the system. Requests are rare,
// so each reads the file again and has its own connection.
type caFile string

func (f caFile) RoundTrip(r *http.Request) (*http.Response, error) {
	roots, err := f.read()
	if err != nil {
		return nil, err
	}
	t := &http.Transport{
		Proxy: http.ProxyFromEnvironment, DisableKeepAlives: true, MaxResponseHeaderBytes: headerBytesMax,
		TLSClientConfig: &tls.Config{RootCAs: roots},
	}
	defer t.CloseIdleConnections() // ends a dial that has outlasted its request
	return t.RoundTrip(r)
}

func (f caFile) read() (*x509.CertPool, error) {
	if f == "" {
		return nil, nil
	}
	data, err := readFile(string(f))
	if err != nil {
		return nil, fmt.Errorf("--oidc-ca: %w", err)
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(textfile.DecodeJoined(data)) {
		return nil, fmt.Errorf("--oidc-ca: %s has no certificate in PEM format", f)
	}
	return roots, nil
}

func readJSON(path string, into any) error {
	data, err := readFile(path)
	if err != nil {
		return err
	}
	if err := json.Unmarshal(data, into); err != nil {
		return fmt.Errorf("%s is no JSON Web Key Set: %w", path, err)
	}
	return nil
}

func readFile(path string) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer func() { _ = f.Close() }() // only read
	return readText(f)
}

// readText returns a text without its byte-order mark.
func readText(r io.Reader) ([]byte, error) {
	data, err := io.ReadAll(io.LimitReader(textfile.NewReader(r), documentBytesMax+1))
	if err == nil && len(data) > documentBytesMax {
		err = fmt.Errorf("more than %d bytes", documentBytesMax)
	}
	return data, err
}
