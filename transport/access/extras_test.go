package access

import (
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// rabbitHashes are those of the password "test12". The first is the example in RabbitMQ's manual.
var rabbitHashes = map[string]string{
	"rabbit_password_hashing_sha256": "kI3GCqW5JLMJa4iX1lo7X4D6XbYqlLgxIs30+P6tENUV2POR",
	"rabbit_password_hashing_sha512": "c2FsdPag9wkKIC5LCZbCc/EFFTlYm3n4cZgXJZNxqVzUrXGfZvnfclvoe/oEeRUwp3tDktmGTHu7xqqYqziRkVmy3xo=",
}

func someExtras(t testing.TB) Extras {
	const algorithm = "rabbit_password_hashing_sha256"
	p, err := RabbitPassword("svc.orders", "u", algorithm, NewSecret(rabbitHashes[algorithm]))
	require.NoError(t, err)
	return Extras{Passwords: []Password{p}, Vhosts: []Vhost{{"/shop", "quorum", "3.13", "the shop", "eu,live"}}, Policies: []Policy{
		{Vhost: "/", Name: "p", Pattern: "^(?!amq)", ApplyTo: "queues", Priority: -1, Definition: []byte(`{"expires":9}`), Owner: "u"},
		{Vhost: "/", Name: "p", Definition: []byte(`{}`), Operator: true},
	}}
}

func withUser(t testing.TB, u User, x Extras) *Rules {
	r, err := Compile(1, Document{Users: []User{u}}.Encode())
	require.NoError(t, err)
	r, err = r.WithExtras(x)
	require.NoError(t, err)
	return r
}

func TestOnlyTheRightPasswordMatches(t *testing.T) {
	own, err := NewPassword("admin", "u", NewSecret("test12"))
	require.NoError(t, err)
	all := []Password{own}
	for algorithm, hash := range rabbitHashes {
		p, err := RabbitPassword("admin", "u", algorithm, NewSecret(hash))
		require.NoError(t, err)
		all = append(all, p)
		for _, bad := range []string{"", "AAAA", "?" + hash, hash[4:]} {
			_, err = RabbitPassword("admin", "u", algorithm, NewSecret(bad))
			require.ErrorContains(t, err, "not the base64")
		}
	}
	for _, p := range all {
		for password, right := range map[string]bool{"test12": true, "test12\x00": false, "": false} {
			require.Equal(t, right, p.Matches(NewSecret(password)), "%q", password)
		}
	}
	_, err = RabbitPassword("admin", "u", "rabbit_password_hashing_md5", Secret{})
	require.ErrorContains(t, err, "ferry user password")
}

func TestLoginOfAPasswordEndsWithIt(t *testing.T) {
	r, next := withUser(t, User{Name: "u"}, someExtras(t)), withUser(t, User{Name: "u"}, someExtras(t))
	p := r.Password("svc.orders")
	login, err := r.SignProof(p.Principal(), p.Prove(NewSecret("test12")), testNow.Add(time.Hour))
	require.NoError(t, err)
	who, err := r.VerifyLogin(login, testNow)
	require.NoError(t, err)
	require.Equal(t, "svc.orders", r.LoginName(who))
	require.True(t, r.Valid(who, testNow))
	require.False(t, next.Valid(who, testNow))
	_, err = next.VerifyLogin(login, testNow)
	require.ErrorIs(t, err, ErrLogin)
}

func TestEveryLoginNameHasItsOwnUser(t *testing.T) {
	var d Document
	for _, login := range []string{"admin", "anonymous", "a.b", "a@b", "a_b", "\xff", strings.Repeat("é", 99), strings.Repeat("é", 98)} {
		d.Users = append(d.Users, User{Name: UserFor(login)})
	}
	require.NoError(t, d.Validate())
	require.NotNil(t, d.User("a_b"))
	require.Nil(t, d.User(AnonymousUser))
}

func TestMistakesInExtrasAreNamed(t *testing.T) {
	for want, change := range map[string]func(*Extras){
		"listed twice":           func(x *Extras) { x.Policies[1].Operator = false },
		"not a JSON object":      func(x *Extras) { x.Policies[0].Definition = nil },
		"control characters":     func(x *Extras) { x.Passwords[0].Login = "a\nb" },
		"cannot have a password": func(x *Extras) { x.Passwords[0].User = AdminUser },
		"unknown format":         func(x *Extras) { x.Passwords[0].Hash += "0" },
		"at most 524288":         func(x *Extras) { x.Policies[0].Pattern = strings.Repeat("x", MaxExtrasBytes) },
		"at most 1024": func(x *Extras) {
			for i := range MaxVhosts {
				x.SetVhost(Vhost{Name: strconv.Itoa(i)})
			}
		},
	} {
		x := someExtras(t)
		change(&x)
		require.ErrorContains(t, x.Validate(), want)
	}
}

func TestDefaultVhostMatchesNoOtherVhost(t *testing.T) {
	r := withUser(t, User{Name: "u", Publish: []string{DefaultVhost}, Look: []string{"*"}}, Extras{})
	for _, name := range []string{"a", "a.b.dlq", "a..b", "vhost", "vhost.dlq", "vhosts.a", "a.>", "*", DefaultVhost} {
		require.True(t, r.May("u", Publish, name), name)
	}
	for _, name := range []string{"", "vhost.shop.a", "vhost.shop.a.dlq", "vhost.>", "*.shop.a", All} {
		require.False(t, r.May("u", Publish, name), name)
	}
	require.False(t, r.May("u", Look, DefaultVhost))
	require.True(t, r.MayUnder("u", ""))
	require.False(t, r.MayUnder("u", "vhost.shop."))
}

func FuzzParseExtras(f *testing.F) {
	seed := someExtras(f)
	require.Equal(f, &seed, withUser(f, User{Name: "u"}, seed).Extras())
	f.Add(seed.Encode())
	f.Fuzz(func(t *testing.T, data []byte) {
		if x, err := ParseExtras(data); err == nil {
			again, err := ParseExtras(x.Encode())
			require.NoError(t, err)
			require.Equal(t, x.Encode(), again.Encode())
		}
	})
}
