package broker

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/transport/access"
)

func TestLoginOfAnIdentityNeedsItsKeyAndEndsWithItsJWT(t *testing.T) {
	rules, err := access.Compile(1, access.Document{Users: []access.User{{Name: "ops"}}}.Encode())
	require.NoError(t, err)
	now, keys := time.Now(), [][]byte{[]byte("new"), []byte("old")}
	first := func(n int) func(access.Principal) [][]byte {
		return func(access.Principal) [][]byte { return keys[:n] }
	}
	p := access.Principal{User: "ops", Identity: access.Identity{Issuer: "i", Subject: "s", Expires: now.Add(time.Minute).Unix()}}
	_, err = signIdentity(nil, rules, p, now.Add(time.Hour))
	require.ErrorContains(t, err, "no key")
	for _, lasts := range []time.Duration{time.Second, time.Hour} {
		login, err := signIdentity(keys[1:], rules, p, now.Add(lasts))
		require.NoError(t, err)
		_, err = verifyIdentity(first(2), rules, login, now)
		require.NoError(t, err)
		_, err = verifyIdentity(first(2), rules, login, now.Add(min(lasts, time.Minute)))
		require.ErrorIs(t, err, access.ErrLogin)
		_, err = verifyIdentity(first(1), rules, login, now)
		require.ErrorContains(t, err, "not signed")
		_, err = verifyIdentity(first(2), rules, access.NewSecret(strings.Replace(login.Reveal(), "~eyJV", "~eyJ1", 1)), now) // still JSON
		require.ErrorContains(t, err, "not signed")
	}
}
