package oidc

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/testkit/oidctest"
)

// signIn returns the user and name of a sign-in at a slow provider, or the error. Without a handler for UserInfo,
// a request to it fails the test.
func signIn(t *testing.T, inToken claims, userInfo http.Handler, grantedScopes string) string {
	id, s := oidctest.New(t, issuerURL), settingsOf(issuerURL)
	s.ClientID, s.NameClaim, s.Scopes = s.Audience, "name", []string{"email", "groups"}
	s.Users = []string{"ops:groups=ops", "boss:email=boss@example.com", "dev:realm.roles=dev", "viewer:team=a", "ops:team=b"}
	flow := runVerifier(t, t.TempDir(), slowly(id, 4*time.Second), s).CodeFlow("https://mq.example")
	_, state, secret, err := flow.Begin(t.Context())
	require.NoError(t, err)
	all := claims{"nonce": derive("nonce", secret)}
	maps.Copy(all, inToken)
	id.Mux.Handle("/token", answers(claims{"access_token": "SECRET", "scope": grantedScopes, "id_token": id.Token(all)}))
	id.Mux.HandleFunc("/userinfo", func(w http.ResponseWriter, r *http.Request) {
		require.NotNil(t, userInfo)
		require.Equal(t, "Bearer SECRET", r.Header.Get("Authorization"))
		userInfo.ServeHTTP(w, r)
	})
	p, err := flow.Finish(t.Context(), url.Values{"state": {state}, "code": {"c"}}, secret)
	if err != nil {
		return err.Error()
	}
	return fmt.Sprintf("user %s, name %s", p.User, p.Identity.Name)
}

func answers(body any) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(body)
	}
}

func TestUserInfoAddsOnlyTheMissingClaims(t *testing.T) {
	const sub, boss = oidctest.Subject, "boss@example.com"
	for name, c := range map[string]struct {
		token claims
		info  http.Handler
		want  string
	}{
		"groups and name":        {nil, answers(claims{"sub": sub, "groups": []string{"ops"}, "name": "N"}), "user ops, name N"},
		"a nested claim":         {claims{"realm": claims{}}, answers(claims{"sub": sub, "realm": claims{"roles": "dev"}}), "user dev"},
		"a rule matches already": {claims{"groups": "ops"}, nil, "user ops"},
		"the ID token wins":      {claims{"groups": []string{}}, answers(claims{"sub": sub, "groups": "ops"}), "no rule"},
		"another subject":        {nil, answers(claims{"sub": "other", "groups": "ops"}), "another subject"},
		"no subject":             {nil, answers(claims{"groups": "ops"}), "another subject"},
		"a wrong nonce":          {claims{"nonce": "other"}, nil, "wrong nonce"},
		"a verified address":     {claims{"email": boss}, answers(claims{"sub": sub, "email": boss, "email_verified": true}), "user boss"},
		"another address":        {claims{"email": boss}, answers(claims{"sub": sub, "email": "other", "email_verified": true}), "no rule"},
		"only the verification":  {claims{"email": boss}, answers(claims{"sub": sub, "email_verified": true}), "email_verified is not true"},
		"only the address":       {claims{"email_verified": true}, answers(claims{"sub": sub, "email": boss}), "email_verified is not true"},
		"a redirect":             {nil, http.RedirectHandler("/keys", http.StatusFound), "it answers 302"},
		"no object":              {nil, answers("SECRET"), "no JSON object"},
		"no answer":              {nil, slowly(answers(nil), time.Hour), "deadline exceeded"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				got := signIn(t, c.token, c.info, "")
				require.Contains(t, got, c.want)
				require.NotContains(t, got, "SECRET")
			})
		})
	}
}

func TestAMissingClaimLetsNoLaterRuleWinASignIn(t *testing.T) {
	const sub, boss = oidctest.Subject, "boss@example.com"
	team, nothing, down := claims{"team": "a"}, answers(claims{"sub": sub}), http.NotFoundHandler()
	for name, c := range map[string]struct {
		token        claims
		info         http.Handler
		scopes, want string
	}{
		"only UserInfo has it":      {team, answers(claims{"sub": sub, "groups": "ops"}), "", "user ops"},
		"the person has none":       {team, nothing, "openid email groups", "user viewer"},
		"UserInfo fails":            {team, down, "", "UserInfo endpoint"},
		"the token has all":         {claims{"team": "a", "groups": []string{}, "email": "a", "realm.roles": "a"}, nil, "", "user viewer"},
		"it gives the same user":    {claims{"team": "b", "email": "a", "realm.roles": "a"}, nil, "openid", "user ops"},
		"the verification":          {claims{"team": "a", "groups": "a", "email": boss, "realm.roles": "a"}, answers(claims{"sub": sub, "email": boss, "email_verified": true}), "", "user boss"},
		"nothing verifies it":       {claims{"team": "a", "email": boss}, nothing, "", "email_verified is missing"},
		"its scope is declined":     {team, nothing, "openid email", "scope groups"},
		"it is kept elsewhere":      {claims{"team": "a", "_claim_names": claims{"groups": "src1"}}, nothing, "", "left out"},
		"UserInfo refers to it":     {team, answers(claims{"sub": sub, "_claim_names": claims{"groups": "src1"}}), "", "left out"},
		"both refer to claims":      {claims{"team": "a", "_claim_names": claims{"other": "src1"}}, answers(claims{"sub": sub, "_claim_names": claims{"realm": "src1"}}), "", "left out"},
		"UserInfo has it after all": {claims{"team": "a", "hasgroups": true}, answers(claims{"sub": sub, "groups": "a"}), "", "user viewer"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { require.Contains(t, signIn(t, c.token, c.info, c.scopes), c.want) })
		})
	}
}
