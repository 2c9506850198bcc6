package broker

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/transport/access"
)

// A principal from single sign-on has no stored token whose hash could seal its login for the console. So its
// login is "~principal.signature", signed with one of Options.LoginKeys. It contains no JWT and no other secret.

const (
	identityPrefix   = "~"  // no user's name begins with it, so no login of a token does
	identityLoginMax = 3800 // a cookie holds 4 KiB
)

// signIdentity returns the login of a principal with an identity. It ends with the identity at the latest.
func signIdentity(keys [][]byte, rules *access.Rules, p access.Principal, until time.Time) (access.Secret, error) {
	if len(keys) == 0 {
		return access.Secret{}, errors.New("this node has no key to sign the login")
	}
	if rules.User(p.User) == nil {
		return access.Secret{}, fmt.Errorf("user %s does not exist: see ferry user add", p.User)
	}
	p.Identity.Expires = min(p.Identity.Expires, until.Unix())
	plain, _ := json.Marshal(p) // strings and numbers cannot fail
	data := identityPrefix + base64.RawURLEncoding.EncodeToString(plain)
	if len(data) > identityLoginMax {
		return access.Secret{}, errors.New("the token's subject and name are too long for a cookie")
	}
	return access.NewSecret(data + "." + loginSignature(keys[0], data)), nil
}

// verifyIdentity returns the principal of a login from signIdentity.
func verifyIdentity(keys func(access.Principal) [][]byte, rules *access.Rules, login access.Secret, now time.Time) (p access.Principal, _ error) {
	data, signature, _ := strings.Cut(login.Reveal(), ".")
	signed := func(key []byte) bool { return hmac.Equal([]byte(signature), []byte(loginSignature(key, data))) }
	plain, err := base64.RawURLEncoding.DecodeString(strings.TrimPrefix(data, identityPrefix))
	switch {
	case err != nil || json.Unmarshal(plain, &p) != nil:
	case !slices.ContainsFunc(keys(p), signed):
		return access.Principal{}, fmt.Errorf("%w: it was not signed with this node's key. "+
			"Nodes share sign-ins only with the same --cluster-key-file, issuer and rules", access.ErrLogin)
	case rules.User(p.User) == nil:
		return access.Principal{}, fmt.Errorf("%w: user %s was removed", access.ErrLogin, p.User)
	case rules.Valid(p, now):
		return p, nil
	}
	return access.Principal{}, access.ErrLogin
}

func loginSignature(key []byte, data string) string {
	mac := hmac.New(sha256.New, key)
	mac.Write([]byte(data))
	return base64.RawURLEncoding.EncodeToString(mac.Sum(nil))
}
