package server_test

import (
	"encoding/base64"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/go-jose/go-jose/v4"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
	"github.com/ferrymq/ferrymq/internal/testkit/oidctest"
	"github.com/ferrymq/ferrymq/internal/testkit/ports"
	"github.com/ferrymq/ferrymq/internal/text/jwt"
	"github.com/ferrymq/ferrymq/server/oidc"
	"github.com/ferrymq/ferrymq/transport/access"
)

func TestARefusedJWTLeavesItsCauseInTheLogAndLocksNobodyOut(t *testing.T) {
	t.Parallel()
	type claims = oidctest.Claims
	people, pods, foreign := oidctest.Start(t), oidctest.Start(t), oidctest.Start(t)
	past, future := time.Now().Add(-time.Hour).Unix(), time.Now().Add(time.Hour).Unix()
	withdrawn := people.Token(claims{"iat": past})
	people.Rotate()
	file := definitionsFile(t, fmt.Sprintf("oidc-issuers: [{issuer: %q, audience: ferrymq, user: ['ops:sub=pod']}]", pods.URL))
	n := doortest.Start(t, append(people.Flags("ops:sub="+oidctest.Subject, "gone:sub=leaver"),
		"--config", file, "--amqp", ports.ForTest(t), "--audit-log", filepath.Join(t.TempDir(), "audit"))...)
	n.SetUser(access.User{Name: "ops", Admin: true})
	n.SetUser(access.User{Name: "gone", Admin: true})
	logIn := func(token string) error {
		conn, err := amqp.Dial("amqp://any:" + token + "@" + n.Config.AMQP)
		if err != nil {
			return err
		}
		return conn.Close()
	}
	for _, token := range []string{people.Token(claims{"sub": "leaver"}), pods.Token(claims{"sub": "pod"})} {
		require.Eventually(t, func() bool { return logIn(token) == nil }, time.Minute, 10*time.Millisecond)
	}
	_, err := n.Conn.ChangeAccess(t.Context(), func(d *access.Document) error {
		d.Remove("gone")
		return nil
	})
	require.NoError(t, err)

	payload := func(token string) string { return strings.Split(token, ".")[1] }
	for cause, token := range map[string]string{
		"is no --oidc-issuer":            foreign.Token(nil),
		"has the audience":               people.Token(claims{"aud": "other"}),
		`algorithm \"none`:               base64.RawURLEncoding.EncodeToString([]byte(`{"alg":"none"}`)) + "." + payload(people.Token(nil)) + ".",
		`algorithm \"HS256`:              people.SignWith(jose.HS256, people.Keys(), nil),
		"has no expiry":                  people.Token(claims{"exp": nil}),
		"expired at":                     people.Token(claims{"exp": past}),
		"not valid before":               people.Token(claims{"nbf": future}),
		"needs a subject":                people.Token(claims{"sub": nil}),
		"too large":                      people.Token(claims{"groups": strings.Repeat("g", jwt.MaxBytes*3/4)}),
		"unknown or withdrawn":           withdrawn,
		pods.Key().KeyID:                 people.SignWith(jose.ES256, pods.Key(), claims{"iat": past}),
		"wrong signature":                people.SignWith(jose.ES256, jose.JSONWebKey{Key: foreign.Key().Key, KeyID: people.Key().KeyID}, nil),
		`matches the JWT of \"stranger`:  people.Token(claims{"sub": "stranger"}),
		`matches the JWT of \"pod`:       people.Token(claims{"sub": "pod"}), // the other issuer's rule
		`received: sub is [\"odd\"]`:     people.Token(claims{"sub": "odd"}),
		"gone of the JWT does not exist": people.Token(claims{"sub": "leaver"}),
	} {
		require.Error(t, logIn(token), cause)
		var log []byte
		require.Eventually(t, func() bool { // it is written in the background
			log, _ = os.ReadFile(n.Config.AuditLog)
			return strings.Contains(string(log), cause)
		}, time.Minute, 5*time.Millisecond, cause)
		require.NotContains(t, string(log), payload(token)[:40])
	}
	require.NoError(t, logIn(people.Token(nil)))
	require.Zero(t, foreign.Requests.Load())
}

func TestAPasswordMayLookLikeAJWTWhoseIssuerIsNeverContacted(t *testing.T) {
	t.Parallel()
	foreign := oidctest.Start(t)
	password := foreign.Token(nil)
	for _, issuer := range []oidc.Settings{{}, {Issuer: oidctest.Start(t).URL, Audience: "mq", Users: []string{"ops:a=b"}}} {
		c := setupConfig(t, definitionsFile(t, `{"rabbit_version":"3.10.8","vhosts":[{"name":"/shop"}],
			"users":[{"name":"worker","password":"`+password+`","tags":["administrator"]}],
			"permissions":[{"user":"worker","vhost":"/shop","configure":".*","read":".*","write":".*"}]}`))
		c.OIDC = issuer
		beginSetup(t, c).awaitReady()
		require.NoError(t, logInToShop(c, "worker:"+password))
		require.Error(t, logInToShop(c, "worker:"+foreign.Token(nil)))
	}
	require.Zero(t, foreign.Requests.Load())
}

func TestANodeIsReadyWithoutItsIssuerAndWarns(t *testing.T) {
	t.Parallel()
	id := oidctest.Start(t)
	id.Down.Store(true)
	n := doortest.Start(t, id.Flags("ops:a=b")...)
	require.Eventually(t, func() bool {
		info, err := n.Conn.Cluster(t.Context())
		return err == nil && strings.Contains(fmt.Sprint(info.Warnings), "oidc_keys_stale")
	}, time.Minute, 10*time.Millisecond)
}
