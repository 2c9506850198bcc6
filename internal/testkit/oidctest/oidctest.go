// Package oidctest is an OpenID Connect issuer for tests. It publishes keys and signs JWTs.
package oidctest

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"encoding/json"
	"maps"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/go-jose/go-jose/v4/jwt"
	"github.com/stretchr/testify/require"
)

// The claims aud and sub of a JWT, unless a test sets others.
const (
	Audience = "ferrymq"
	Subject  = "person-1"
)

// Claims are the content of a JWT.
type Claims = map[string]any

// Issuer has one key at a time.
type Issuer struct {
	URL      string
	Mux      *http.ServeMux // a test may add /authorize, /token and /userinfo
	Down     atomic.Bool    // answer 503
	Requests atomic.Int64

	t   testing.TB
	key atomic.Pointer[jose.JSONWebKey]
}

// Start runs an issuer on loopback until the test ends.
func Start(t testing.TB) *Issuer {
	s := httptest.NewUnstartedServer(nil)
	i := New(t, "http://"+s.Listener.Addr().String())
	s.Config.Handler = i
	s.Start()
	t.Cleanup(s.Close)
	return i
}

// New returns an issuer that does not listen.
func New(t testing.TB, url string) *Issuer {
	i := &Issuer{URL: url, Mux: http.NewServeMux(), t: t}
	i.Rotate()
	i.Mux.HandleFunc("/.well-known/openid-configuration", func(w http.ResponseWriter, _ *http.Request) {
		_ = json.NewEncoder(w).Encode(map[string]string{
			"issuer": url, "jwks_uri": url + "/keys", "authorization_endpoint": url + "/authorize", "token_endpoint": url + "/token",
			"userinfo_endpoint": url + "/userinfo",
		})
	})
	i.Mux.HandleFunc("/keys", func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write(i.Keys()) })
	return i
}

func (i *Issuer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	i.Requests.Add(1)
	if i.Down.Load() {
		w.WriteHeader(http.StatusServiceUnavailable)
		return
	}
	i.Mux.ServeHTTP(w, r)
}

// Flags returns the flags of a node that accepts this issuer with some rules.
func (i *Issuer) Flags(rules ...string) []string {
	flags := []string{"--oidc-issuer=" + i.URL, "--oidc-audience=" + Audience}
	for _, r := range rules {
		flags = append(flags, "--oidc-user="+r)
	}
	return flags
}

// Rotate withdraws the key, and makes a new one.
func (i *Issuer) Rotate() {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(i.t, err)
	i.key.Store(&jose.JSONWebKey{Key: key, KeyID: rand.Text()})
}

// Key returns the private key.
func (i *Issuer) Key() jose.JSONWebKey { return *i.key.Load() }

// Keys returns the public key set.
func (i *Issuer) Keys() []byte {
	data, err := json.Marshal(jose.JSONWebKeySet{Keys: []jose.JSONWebKey{i.key.Load().Public()}})
	require.NoError(i.t, err)
	return data
}

// Token returns a JWT that lasts an hour. The claims are added to the usual ones, and nil removes one.
func (i *Issuer) Token(claims Claims) string { return i.SignWith(jose.ES256, i.Key(), claims) }

// SignWith is like Token with another key.
func (i *Issuer) SignWith(algorithm jose.SignatureAlgorithm, key any, claims Claims) string {
	all := Claims{"iss": i.URL, "aud": Audience, "sub": Subject, "iat": time.Now().Unix(), "exp": time.Now().Add(time.Hour).Unix()}
	maps.Copy(all, claims)
	maps.DeleteFunc(all, func(_ string, v any) bool { return v == nil })
	signer, err := jose.NewSigner(jose.SigningKey{Algorithm: algorithm, Key: key}, nil)
	require.NoError(i.t, err)
	text, err := jwt.Signed(signer).Claims(all).Serialize()
	require.NoError(i.t, err)
	return text
}
