package oidc

import (
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/testkit/oidctest"
	"github.com/ferrymq/ferrymq/transport/access"
)

func TestRulesMatchClaims(t *testing.T) {
	c := claims{
		"sub": "system:serviceaccount:shop:worker", "groups": []any{1.0, "CN=mq, OU=it"}, "scope": "read write", "name": "a b",
		"https://example.com/role": "ops", "kubernetes.io": map[string]any{"serviceaccount": map[string]any{"name": "worker"}},
		"a.b": "whole", "a": map[string]any{"b": "path"}, "email": "ops@example.com",
	}
	for text, want := range map[string]bool{
		"sub=system:serviceaccount:shop:worker": true, "sub=system": false,
		"groups=CN=mq, OU=it": true, "groups=CN=mq": false,
		"scope=write": true, "name=a": false,
		"https://example.com/role=ops": true, "kubernetes.io.serviceaccount.name=worker": true,
		"a.b=whole": true, "a.b=path": false,
		"email=ops@example.com": false,
	} {
		r, err := ParseRule("ops:" + text)
		require.NoError(t, err)
		require.Equal(t, want, r.matches(c), text)
	}
}

func TestAJWTIsTheUserOfTheFirstMatchUntilItEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		id, s := oidctest.New(t, issuerURL), settingsOf(issuerURL)
		s.NameClaim, s.Users = "email", append([]string{"first:email=ops@example.com"}, s.Users...)
		v := runVerifier(t, t.TempDir(), id, s)
		token := id.Token(oidctest.Claims{"email": "ops@example.com", "email_verified": true, "aud": []string{"other", s.Audience}})
		p, err := v.Verify(t.Context(), access.NewSecret(token))
		require.NoError(t, err)
		require.Equal(t, access.Principal{User: "first", Identity: access.Identity{
			Issuer: id.URL, Subject: oidctest.Subject, Name: "ops@example.com", Expires: time.Now().Add(time.Hour + Leeway).Unix(),
		}}, p)
		pass(time.Hour + Leeway - 1)
		require.Equal(t, "accepted", v.judge(token))
		pass(1)
		require.Contains(t, v.judge(token), "expired")
	})
}

func TestARuleThatCannotBeCheckedLetsNoLaterOneWin(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		id, s := oidctest.New(t, issuerURL), settingsOf(issuerURL)
		s.Users = []string{"ops:level=9", "viewer:groups=interns", "viewer:email=kim@example.com", "viewer:teams=42", "viewer:realm.roles=a", "ops:sub=" + oidctest.Subject}
		v := runVerifier(t, t.TempDir(), id, s)
		for want, all := range map[string][]claims{
			"accepted": { // a program has no groups
				nil, {"groups": []any{}}, {"groups": []any{1, "staff"}}, {"level": 7}, {"email": "other"},
				{"email": "other", "email_verified": false}, {"teams": []any{"a", 7, nil}}, {"_claim_names": claims{"other": "src1", "real": "src1"}},
			},
			"left out":                   {{"_claim_names": claims{"groups": "src1"}}, {"hasgroups": true}, {"_claim_names": claims{"realm": "src1"}}},
			"is no string":               {{"teams": []any{"a", 42}}, {"groups": []any{"a", claims{"name": "interns"}}}},
			"email_verified is not true": {{"email": "kim@example.com", "email_verified": false}},
			"has no string":              {{"groups": 7}, {"groups": []any{7}}, {"groups": claims{"interns": true}}},
			"email_verified is missing":  {{"email": "kim@example.com"}},
		} {
			for _, c := range all {
				require.Contains(t, v.judge(id.Token(c)), want, c)
			}
		}
	})
}

func TestClaimsAreDescribedAsBoundedText(t *testing.T) {
	c := claims{"groups": []any{"/ops", strings.Repeat("€", 5000)}, "team": "a\n\x1b", "level": 7.0}
	text := c.describe([]string{"groups", "team", "level", "role"})
	require.Contains(t, text, `groups is ["/ops" "€€`)
	require.Contains(t, text, `€…, team is ["a\n\x1b"], level is without a string ("7"), role is missing`)
	require.Less(t, len(text), describedBytesMax)
}

func TestAMissingNameIsReportedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		id, s := oidctest.New(t, issuerURL), settingsOf(issuerURL)
		s.NameClaim = "mail"
		v := runVerifier(t, t.TempDir(), id, s)
		var log strings.Builder
		v.issuers[0].log = slog.New(slog.NewTextHandler(&log, nil))
		require.Equal(t, "accepted", v.judge(id.Token(claims{"mail": "a"})))
		require.Empty(t, log.String())
		for range 2 {
			require.Equal(t, "accepted", v.judge(id.Token(nil)))
			require.Equal(t, 1, strings.Count(log.String(), "mail is missing"))
		}
	})
}
