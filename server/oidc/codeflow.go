package oidc

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync"

	"golang.org/x/oauth2"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// stepsMax limits the sign-ins that wait for the issuer, because anyone can begin one.
const stepsMax = 32

// CodeFlow signs people in by the authorization code flow with PKCE. It keeps nothing between Begin and Finish:
// a sign-in has one secret, which is PKCE's verifier, and its state and nonce are hashes of that secret.
//
// An error is a *transport.Error if the issuer is not available. No error has a token, code or secret.
type CodeFlow struct {
	issuer   *issuer
	callback string
	steps    chan struct{} // has an element for each running Begin and Finish
	unnamed  sync.Once     // see issuer.admit
}

// CodeFlow returns the flow of the issuer that has a client ID, or nil.
func (v *Verifier) CodeFlow(callback string) *CodeFlow {
	for _, i := range v.issuers {
		if i.ClientID != "" {
			return &CodeFlow{issuer: i, callback: callback, steps: make(chan struct{}, stepsMax)}
		}
	}
	return nil
}

var errManySteps = transport.Errorf(api.CodeBusy, "too many sign-ins wait for the identity provider: try again")

// Begin returns the issuer's page for a new sign-in, with the sign-in's state and secret.
func (f *CodeFlow) Begin(ctx context.Context) (address, state string, secret access.Secret, _ error) {
	select {
	case f.steps <- struct{}{}:
		defer func() { <-f.steps }()
	default:
		return "", "", secret, errManySteps
	}
	c, _, err := f.config(ctx)
	if err != nil {
		return "", "", secret, unavailable(err)
	}
	secret = access.NewSecret(oauth2.GenerateVerifier())
	state = derive("state", secret)
	nonce := oauth2.SetAuthURLParam("nonce", derive("nonce", secret))
	return c.AuthCodeURL(state, nonce, oauth2.S256ChallengeOption(secret.Reveal())), state, secret, nil
}

// Finish returns the principal for the query of a callback.
func (f *CodeFlow) Finish(ctx context.Context, query url.Values, secret access.Secret) (none access.Principal, _ error) {
	switch {
	case secret.IsZero() || query.Get("state") != derive("state", secret): // first, because anyone can put a text into a link
		return none, errors.New("wrong state: the sign-in is too old, was already used, or did not begin in this browser at the address of --console-url")
	case query.Has("iss") && query.Get("iss") != f.issuer.Issuer:
		return none, errors.New("the answer names another issuer")
	case query.Has("error"):
		return none, refusal(query.Get("error"), query.Get("error_description"), query.Get("code"))
	case query.Get("code") == "":
		return none, errors.New("the identity provider has sent no code")
	}
	select {
	case f.steps <- struct{}{}:
		defer func() { <-f.steps }()
	default:
		return none, errManySteps
	}
	g, err := f.exchange(ctx, query.Get("code"), secret)
	if err != nil {
		return none, err
	}
	t := g.id
	switch _, err := f.issuer.verify(ctx, t, f.issuer.ClientID); {
	case err != nil:
		return none, err
	case t.all["nonce"] != derive("nonce", secret):
		return none, errors.New("wrong nonce: the ID token belongs to another sign-in")
	case t.all["azp"] != nil && t.all["azp"] != f.issuer.ClientID:
		return none, errors.New("the ID token was issued to another client (azp)")
	}
	return f.admitPerson(ctx, g)
}

// grant is what the issuer gives for a code.
type grant struct {
	id          *token
	accessToken access.Secret
	userInfo    string   // the endpoint that takes accessToken, or ""
	declined    []string // the scopes that the node has asked for, and that the person or the issuer has removed
}

// exchange returns the tokens for a code.
func (f *CodeFlow) exchange(ctx context.Context, code string, secret access.Secret) (none grant, _ error) {
	c, userInfo, err := f.config(ctx)
	if err != nil {
		return none, unavailable(err)
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	answer, err := c.Exchange(context.WithValue(ctx, oauth2.HTTPClient, f.issuer.clientForSecrets()), code, oauth2.VerifierOption(secret.Reveal()))
	switch e, answered := errors.AsType[*oauth2.RetrieveError](err); {
	case answered && e.ErrorCode != "" && e.Response.StatusCode < http.StatusInternalServerError:
		return none, refusal(e.ErrorCode, e.ErrorDescription, code, secret.Reveal(), c.ClientSecret)
	case answered: // the text of e has the whole body
		return none, unavailable(fmt.Errorf("its token endpoint answers %d", e.Response.StatusCode))
	case err != nil:
		return none, unavailable(err)
	}
	id, _ := answer.Extra("id_token").(string)
	if id == "" {
		return none, errors.New("the identity provider has sent no ID token: allow the scope openid for this client")
	}
	t, err := parse(access.NewSecret(id))
	g := grant{id: t, accessToken: access.NewSecret(answer.AccessToken), userInfo: userInfo}
	if granted, _ := answer.Extra("scope").(string); granted != "" { // otherwise all are granted
		g.declined = slices.DeleteFunc(slices.Clone(c.Scopes), func(s string) bool { return slices.Contains(strings.Fields(granted), s) })
	}
	return g, err
}

// config asks the issuer for its endpoints each time, so that no browser is sent to an issuer that is down.
func (f *CodeFlow) config(ctx context.Context) (_ *oauth2.Config, userInfo string, _ error) {
	i := f.issuer
	e, err := i.discover(ctx)
	if err != nil {
		return nil, "", err
	}
	if err := checkNextURL(i.Issuer, e.Authorization); err != nil {
		return nil, "", fmt.Errorf("authorization_endpoint: %w", err)
	}
	if err := checkNextURL(i.Issuer, e.Token); err != nil {
		return nil, "", fmt.Errorf("token_endpoint: %w", err)
	}
	c := &oauth2.Config{
		ClientID: i.ClientID, RedirectURL: f.callback, Scopes: i.Scopes,
		Endpoint: oauth2.Endpoint{AuthURL: e.Authorization, TokenURL: e.Token, AuthStyle: oauth2.AuthStyleInHeader},
	}
	// The library would find the style by sending the code twice, and report only the second error.
	if i.ClientSecretFile == "" || (len(e.AuthMethods) > 0 && !slices.Contains(e.AuthMethods, "client_secret_basic")) {
		c.Endpoint.AuthStyle = oauth2.AuthStyleInParams
	}
	if len(c.Scopes) == 0 {
		c.Scopes = []string{"profile", "email"}
	}
	if !slices.Contains(c.Scopes, "openid") {
		c.Scopes = append([]string{"openid"}, c.Scopes...)
	}
	c.ClientSecret, err = i.clientSecret()
	return c, e.UserInfo, err
}

// clientSecret reads the file, which may change while the node runs. A public client has none.
func (i *issuer) clientSecret() (string, error) {
	if i.ClientSecretFile == "" {
		return "", nil
	}
	data, err := readFile(i.ClientSecretFile)
	if err != nil {
		return "", fmt.Errorf("--oidc-client-secret-file: %w", err)
	}
	secret := strings.TrimSpace(string(data))
	if secret == "" {
		return "", fmt.Errorf("--oidc-client-secret-file: %s is empty", i.ClientSecretFile)
	}
	return secret, nil
}

func derive(purpose string, secret access.Secret) string {
	return fmt.Sprintf("%.16x", sha256.Sum256([]byte(purpose+" "+secret.Reveal())))
}

// refusal returns an error answer of the issuer, without the secrets that it may repeat.
func refusal(kind, description string, secrets ...string) error {
	text := strings.TrimSuffix(kind+": "+description, ": ")
	for _, s := range secrets {
		if s != "" {
			text = strings.ReplaceAll(text, s, "…")
		}
	}
	if kind == "server_error" || kind == "temporarily_unavailable" {
		return unavailable(errors.New(text))
	}
	return fmt.Errorf("the identity provider answers %.400s", text)
}

func unavailable(why error) error {
	return transport.Errorf(api.CodeBusy, "the identity provider is not available. Try again later, or use a password or token (%.400v)", why)
}
