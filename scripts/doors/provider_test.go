package doors

import (
	"context"
	"log/slog"
	"net/http"
	"time"

	"github.com/zitadel/oidc/v3/example/server/exampleop"
	"github.com/zitadel/oidc/v3/example/server/storage"
	"github.com/zitadel/oidc/v3/pkg/oidc"
	"github.com/zitadel/oidc/v3/pkg/op"
)

// The accounts of the provider. Those of the person and the program come with it.
const (
	personLogin, personPassword, personEmail = "test-user2", "verysecure", "test-user2@zitadel.ch"
	programID, programSecret                 = "sid1", "verysecret"
	consoleID, consoleSecret                 = "console", "console-secret"
	audience                                 = "ferrymq"
)

// newProvider returns the OpenID provider of zitadel/oidc, with a new signing key.
func newProvider(issuer, callback string) http.Handler {
	clients := map[string]*storage.Client{consoleID: storage.WebClient(consoleID, consoleSecret, callback)}
	accounts := storage.NewStorageWithClients(storage.NewUserStore(issuer), clients)
	return exampleop.SetupServer(issuer, providerSettings{accounts}, slog.New(slog.DiscardHandler), false)
}

// providerSettings sets what an administrator sets at a provider: the format, audience and lifetime of tokens.
type providerSettings struct{ *storage.Storage }

func (s providerSettings) GetClientByClientID(ctx context.Context, id string) (op.Client, error) {
	c, err := s.Storage.GetClientByClientID(ctx, id)
	return jwtClient{c}, err
}

func (s providerSettings) ClientCredentials(ctx context.Context, id, secret string) (op.Client, error) {
	c, err := s.Storage.ClientCredentials(ctx, id, secret)
	return jwtClient{c}, err
}

func (providerSettings) ClientCredentialsTokenRequest(_ context.Context, id string, scopes []string) (op.TokenRequest, error) {
	return &oidc.JWTTokenRequest{Subject: id, Audience: []string{audience}, Scopes: scopes}, nil
}

// CreateAccessToken takes a scope such as "10s" as the lifetime of the token.
func (s providerSettings) CreateAccessToken(ctx context.Context, r op.TokenRequest) (string, time.Time, error) {
	id, end, err := s.Storage.CreateAccessToken(ctx, r)
	for _, scope := range r.GetScopes() {
		if lifetime, err := time.ParseDuration(scope); err == nil {
			end = time.Now().Add(lifetime)
		}
	}
	return id, end, err
}

// jwtClient gets JWTs as access tokens, and the email address in its ID tokens.
type jwtClient struct{ op.Client }

func (jwtClient) AccessTokenType() op.AccessTokenType  { return op.AccessTokenTypeJWT }
func (jwtClient) IDTokenUserinfoClaimsAssertion() bool { return true }
func (jwtClient) IsScopeAllowed(string) bool           { return true }
