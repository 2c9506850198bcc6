package access

import (
	"bytes"
	"fmt"
	"log/slog"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/transport/api"
)

var testNow = time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)

func rulesOf(t testing.TB, users ...User) *Rules {
	t.Helper()
	r, err := Compile(1, Document{Users: users}.Encode())
	require.NoError(t, err)
	return r
}

func TestPatternsMatchWholeWords(t *testing.T) {
	for pattern, names := range map[string][2]string{ // allowed, denied
		">":            {"a a.b a..b .a a. a.dlq >", ""},
		"a":            {"a a.dlq", "A ab a.b a. a.dlq.dlq >"},
		"*":            {"a a.dlq", "a.b . >"},
		"a.*":          {"a.b a.b.dlq", "a a. a.b.c a.dlq a.>"},
		"a.>":          {"a.b a.b.c a.b.dlq", "a a. a..b a.b..c a.b. a.dlq ab.c >"},
		"a..b":         {"a..b a..b.dlq", "a.x.b a.b"},
		"a-**":         {"a-b a-b.c a-b.dlq a-_--0123456789abcdef", "a a- a-.dlq a-b..c a--0123456789abcdef >"},
		"a_**":         {"a_b", "a_b--0123456789abcdef"},
		"v**":          {"vhost vx.a", "vhost.s.v"},
		"vhost.s_.a**": {"vhost.s_.ab vhost.s_.a_--0123456789abcdef", "ab vhost.t.ab"},
		"a.*.b":        {"a.x.b", "a..b"},
		"a.*.dlq":      {"a.b.dlq", "a.b a.dlq"},
	} {
		r := rulesOf(t, User{Name: "u", Consume: []string{pattern}})
		for i, list := range names {
			for name := range strings.FieldsSeq(list) {
				require.Equal(t, i == 0, r.May("u", Consume, name), "%s, %s", pattern, name)
				require.Equal(t, i == 0, r.May("u", Any, name), "%s, %s", pattern, name)
				require.False(t, r.May("u", Publish, name) || r.May("u", Admin, name) || r.May("other", Consume, name))
				require.True(t, r.May(AdminUser, Manage, name))
			}
		}
	}
}

var badDocuments = map[string]string{
	"":                         "empty",
	"{\x00}\x00":               "UTF-16",
	"{}":                       `no list "users"`,
	"{\r\"users\": x}":         "line 2",
	"{\r\n\"users\": x}":       "line 2",
	"\n\n{\"users\":\n1}":      "line 4",
	`{"users":[]} {}`:          "after top-level value",
	`{"users":[],"Users":[]}`:  "twice",
	`{"users":[],"users":[]}`:  "twice",
	`{"users":[`:               "not JSON",
	"{\n\"users\":[\"\xfc\"]}": "line 2: it is not JSON: invalid UTF-8",

	`{"users":[{"name":"a","deny":[]}]}`:                           `unknown field "deny"`,
	`{"users":[{"name":"a","look":"q"}]}`:                          "type []string in /users/0/look",
	`{"users":[{"name":"a","publishRate":1}]}`:                     "unknown field",
	`{"users":[{"name":"a","tokens":[{"expires":"2027-01-31"}]}]}`: "time.Time in /users/0/tokens/0/expires",
	`{"users":[{"name":"a.b"}]}`:                                   "invalid user name",
	`{"users":[{"name":"admin"}]}`:                                 "built in",
	`{"users":[{"name":"a"},{"name":"a"}]}`:                        "listed twice",
	`{"users":[{"name":"a","look":["q*"]}]}`:                       "whole word",
	`{"users":[{"name":"a","look":["a..*"]}]}`:                     "empty word",
	`{"users":[{"name":"a","look":["vhost.s**"]}]}`:                "one vhost",
	`{"users":[{"name":"a","look":["bind:a"]}]}`:                   "has the parts",
	`{"users":[{"name":"a","connections":-1}]}`:                    "connections -1",
	`{"users":[{"name":"a","tokens":[{}]}]}`:                       "its id",
	`{"users":[{"name":"a","tokens":[{},{},{}]}]}`:                 "at most 2",
	`{"users":[{"name":"anonymous","tokens":[{}]}]}`:               "cannot have a token",
}

func TestParseNamesTheMistake(t *testing.T) {
	for text, want := range badDocuments {
		_, err := Parse([]byte(text))
		require.ErrorContains(t, err, want, text)
	}
	d, err := Parse([]byte("\xef\xbb\xbf{\r\n\"Users\": []\r\n}\r\n"))
	require.NoError(t, err)
	for i := range 20_000 {
		d.Users = append(d.Users, User{Name: strconv.Itoa(i)})
	}
	require.ErrorContains(t, d.Validate(), "at most 262144")
}

func TestWiderPatternsRevokeNothing(t *testing.T) {
	old := rulesOf(t, User{Name: "u", Publish: []string{"a.b", "a.*.c"}})
	require.False(t, rulesOf(t, User{Name: "u", Publish: []string{"a.>"}}).Narrows(old, "u"))
	require.False(t, rulesOf(t, User{Name: "u", Admin: true}).Narrows(old, "u"))
	require.True(t, rulesOf(t, User{Name: "u", Publish: []string{"a.*"}, Consume: []string{">"}}).Narrows(old, "u"))
	require.True(t, rulesOf(t).Narrows(old, "u"))
}

func TestAWholeRightIncludesItsParts(t *testing.T) {
	parts := rulesOf(t, User{Name: "u", Publish: []string{"queues:ab**"}, Manage: []string{"bind:ab**", "declare:ab"}})
	whole := rulesOf(t, User{Name: "u", Publish: []string{"a**"}, Manage: []string{DefaultVhost}})
	require.False(t, whole.Narrows(parts, "u"))
	require.True(t, parts.Narrows(whole, "u"))
	require.False(t, whole.May("u", Bind, "b"), "it lacks publish")
	for verb, want := range map[Verb]bool{ToQueue: true, Bind: true, Any: true, Publish: false, ToExchange: false, Manage: false, Declare: false, Purge: false} {
		require.Equal(t, want, parts.May("u", verb, "abc"), verb)
	}
	require.True(t, parts.MayUnder("u", "") && parts.MayUnder("u", "abc."))
	require.False(t, rulesOf(t, User{Name: "u", Look: []string{"v**"}}).MayUnder("u", "vhost.s."))
}

func TestLoginEndsWithItsTimeOrItsToken(t *testing.T) {
	token, secret := NewToken("u", testNow, testNow.Add(time.Hour))
	r := rulesOf(t, User{Name: "u", Tokens: []Token{token}})
	for _, lasts := range []time.Duration{time.Minute, 8 * time.Hour} {
		login, err := r.SignLogin(secret, testNow, testNow.Add(lasts))
		require.NoError(t, err)
		p, err := rulesOf(t, r.Document().Users...).VerifyLogin(login, testNow)
		require.NoError(t, err)
		require.Equal(t, Principal{User: "u", Token: token.ID}, p)
		_, err = r.VerifyLogin(login, testNow.Add(min(lasts, time.Hour)))
		require.ErrorIs(t, err, ErrLogin)
		_, err = rulesOf(t, User{Name: "u"}).VerifyLogin(login, testNow)
		require.ErrorIs(t, err, ErrLogin)
		_, err = r.VerifyToken(login, testNow)
		require.ErrorIs(t, err, ErrMalformed)
	}
	_, err := r.VerifyToken(secret, token.Expires)
	require.ErrorIs(t, err, ErrExpired)
}

func TestDocumentIsNotEnoughForALogin(t *testing.T) {
	token, _ := NewToken("u", testNow, time.Time{})
	r := rulesOf(t, User{Name: "u", Tokens: []Token{token}})
	c, err := r.loginCipher(Principal{User: "u", Token: token.ID})
	require.NoError(t, err)
	var hash []byte
	_, err = fmt.Sscanf(token.Hash, "%x", &hash)
	require.NoError(t, err)
	data := c.Seal(nil, nil, append([]byte{1, 7: 0}, hash...), nil)
	_, err = r.VerifyLogin(NewSecret("u."+token.ID+"."+textEncoding.EncodeToString(data)), testNow)
	require.ErrorIs(t, err, ErrLogin)
}

func TestSecretIsNeverPrinted(t *testing.T) {
	s := NewSecret("swordfish")
	v := struct{ Public, private Secret }{s, s}
	var b bytes.Buffer
	for _, verb := range []string{"%v", "%+v", "%#v", "%s", "%q", "%d"} {
		fmt.Fprintf(&b, verb+verb, s, &v)
	}
	slog.New(slog.NewJSONHandler(&b, nil)).Info("", "s", s, "v", v)
	slog.New(slog.NewTextHandler(&b, nil)).Info("", "s", s, "v", v)
	require.NotContains(t, b.String(), s.Reveal())
}

func FuzzParse(f *testing.F) {
	for text := range badDocuments {
		f.Add([]byte(text))
	}
	token, _ := NewToken("u", testNow, testNow)
	f.Add(rulesOf(f, User{Name: "u", Look: []string{"a.>"}, Tokens: []Token{token}}).Text())
	f.Fuzz(func(t *testing.T, text []byte) {
		if d, err := Parse(text); err == nil {
			require.Equal(t, d.Encode(), rulesOf(t, d.Users...).Document().Encode())
		}
	})
}

// Patterns match like the filters of topics, and Narrows notices each name that a change takes away.
func FuzzPatterns(f *testing.F) {
	f.Add("a.*", "a.>", "a.b.dlq")
	f.Add("a.b**", "a.*", "a.bc.d")
	f.Add("a_.>", "a_**", "a_.b--0123456789abcdef")
	f.Add("*.dlq", "*", "a.dlq")
	f.Add("a.>", "*.*", "a.b.c")
	f.Fuzz(func(t *testing.T, before, after, name string) {
		if CheckPattern(before) != nil || CheckPattern(after) != nil || CheckPattern(name) != nil || hasWildcard(name) ||
			strings.HasSuffix(name, ".dlq.dlq") { // no queue has such a name
			return
		}
		if !strings.Contains("."+name+".", "..") && !strings.HasSuffix(before, Rest) {
			require.Equal(t, api.FilterMatches(before, name), matches(before, name))
		}
		if allows(before, name) && !allows(after, name) {
			require.True(t, rulesOf(t, User{Name: "u", Look: []string{after}}).Narrows(rulesOf(t, User{Name: "u", Look: []string{before}}), "u"))
		}
	})
}

// A token or login with any change is refused.
func FuzzCredentials(f *testing.F) {
	token, secret := NewToken("u", testNow, time.Time{})
	r := rulesOf(f, User{Name: "u", Tokens: []Token{token}}, User{Name: "v", Tokens: []Token{token}})
	login, err := r.SignLogin(secret, testNow, testNow.Add(time.Hour))
	require.NoError(f, err)
	f.Add(uint8(0), uint8(0), "")
	f.Add(uint8(0), uint8(1), "v")
	f.Add(uint8(20), uint8(1), "\n")
	f.Fuzz(func(t *testing.T, at, cut uint8, insert string) {
		for text, verify := range map[string]func(Secret, time.Time) (Principal, error){secret.Reveal(): r.VerifyToken, login.Reveal(): r.VerifyLogin} {
			changed := text[:min(int(at), len(text))] + insert + text[min(int(at)+int(cut), len(text)):]
			_, err := verify(NewSecret(changed), testNow)
			require.Equal(t, changed == text, err == nil)
		}
	})
}
