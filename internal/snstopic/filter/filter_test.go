package filter

import (
	"encoding/json"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// cases has policies, with the messages that pass and that do not. Messages are separated by |.
var cases = []struct{ policy, pass, fail string }{
	{`{}`, `{}|{"a":1}`, ``},
	{`{"a":["x",1,true,null]}`, `{"a":"x"}|{"a":1.0}|{"a":true}|{"a":null}|{"a":["y",["x"]]}`, `{}|{"b":"x"}|{"a":"X"}|{"a":"1"}|{"a":[]}|{"a":{"x":1}}`},
	{`{"a":[1.123456789]}`, `{"a":1.1234567}`, `{"a":1.1234}`},
	{`{"a":["x"],"b":["y"]}`, `{"a":"x","b":"y","c":1}`, `{"a":"x"}`},
	{`{"a":[{"prefix":"ab"},{"suffix":"yz"},{"equals-ignore-case":"É"}]}`, `{"a":"abc"}|{"a":"xyz"}|{"a":"é"}`, `{"a":"cab"}|{"a":1}`},
	{`{"a":[{"anything-but":["x",1]}]}`, `{"a":"y"}|{"a":2}|{"a":["x","y"]}`, `{"a":"x"}|{"a":1}|{"a":["x"]}|{"b":1}`},
	{`{"a":[{"anything-but":{"prefix":"x"}}]}`, `{"a":"yx"}`, `{"a":"xy"}`},
	{`{"a":[{"numeric":[">",0,"<=",1.5]}]}`, `{"a":1.5}|{"a":0.00001}`, `{"a":0}|{"a":1.50001}|{"a":"1"}`},
	{`{"a":[{"numeric":["=",3e2]},{"numeric":["<",-1]}]}`, `{"a":300}|{"a":-2}`, `{"a":-1}`},
	{`{"a":[{"exists":true}]}`, `{"a":0}|{"a":false}`, `{"b":1}|{"a":null}|{"a":""}|{"a":{"b":1}}`},
	{`{"a":[{"exists":false},"x"]}`, `{"b":1}|{"a":"x"}`, `{}|{"a":1}`},
	{`{"a":{"b":[1],"c":[2]}}`, `{"a":{"b":1,"c":2}}|{"a":[{},{"b":1,"c":[2]}]}`, `{"a":[{"b":1},{"c":2}]}|{"a":1}`},
	{`{"a":{"b":[{"exists":false}]}}`, `{"c":1}|{"a":{}}`, `{"a":{"b":1}}`},
	{`{"s":["x"],"$or":[{"a":[1]},{"b":[2],"$or":[{"c":[3]},{"d":[4]}]}]}`, `{"s":"x","a":1}|{"s":"x","b":2,"d":4}`, `{"a":1}|{"s":"x","b":2}`},
	{`{"a":{"b":[1]},"$or":[{"a":{"c":[2]}},{"d":[3]}]}`, `{"a":[{"b":1,"c":2}]}|{"a":[{"b":1}],"d":3}`, `{"a":[{"b":1},{"c":2}]}`},
	{`{"$or":["x"]}`, `{"$or":"x"}`, `{"x":1}`},
	{`{"$or":[{"cidr":["x"]},{"wildcard":["y"]}]}`, `{"cidr":"x"}|{"wildcard":"y"}`, `{"$or":"x"}`},
	{`{"a.b.c":[1]}`, `{"a":{"b":{"c":1}}}|{"a.b":{"c":1}}|{"a":[{"b.c":1}]}|{"a.b.c":1}|{"a":{"b":2},"a.b":{"c":1}}`, `{"a":{"c":1}}|{"a.b":1}|{"b.c":1}`},
	{`{"a":{"b.c":[1]}}`, `{"a":{"b":{"c":1}}}|{"a.b":{"c":1}}|{"a.b.c":1}`, `{"a":{"b":1}}`},
	{`{"a.b":[{"exists":false}]}`, `{"a":1}`, `{"a":{"b":1}}|{"a.b":1}|{"a":{},"a.b":1}`},
	{`{"a.b":[1],"a":{"c":[2]}}`, `{"a":[{"b":1,"c":2}]}|{"a":[{"b":1}],"a.c":2}`, `{"a":[{"b":1},{"c":2}]}`},
	{`{"a":[{"cidr":"10.0.0.7/24"},{"cidr":"2001:db8::/32"}]}`, `{"a":"10.0.0.255"}|{"a":"2001:DB8::1"}`, `{"a":"10.0.1.0"}|{"a":"10.0.0.0/24"}|{"a":"x"}|{"a":10}`},
	{`{"a":[{"wildcard":"ab*b*ba"}]}`, `{"a":"abbba"}|{"a":"ab-b-ba"}`, `{"a":"abba"}|{"a":"aba"}|{"a":"xabbba"}|{"a":1}`},
	{`{"a":[{"wildcard":"\\**\\\\"}]}`, `{"a":"*x\\"}`, `{"a":"xx\\"}|{"a":"*x"}`},
	{`{"a":[{"anything-but":{"wildcard":["*x","y*"]}}]}`, `{"a":"xy"}`, `{"a":"ax"}|{"a":"ya"}`},
}

func TestPoliciesMatchAsAtAmazon(t *testing.T) {
	for _, c := range cases {
		p, err := Check(c.policy, true)
		require.NoError(t, err, c.policy)
		for want, messages := range map[bool]string{true: c.pass, false: c.fail} {
			for text := range strings.FieldsFuncSeq(messages, func(r rune) bool { return r == '|' }) {
				require.Equal(t, want, match(t, new(Matcher), p, decode(t, text)), "%s with %s", c.policy, text)
			}
		}
	}
}

func decode(t *testing.T, text string) map[string]any {
	t.Helper()
	object, err := DecodeObject(text)
	require.NoError(t, err, text)
	return object
}

func parse(t *testing.T, text string) *Policy {
	t.Helper()
	p, err := Parse(text, true)
	require.NoError(t, err, text)
	return p
}

func match(t *testing.T, m *Matcher, p *Policy, message map[string]any) bool {
	t.Helper()
	passes, err := m.Match(p, message)
	require.NoError(t, err)
	return passes
}

// array returns a JSON array with n items, which have their numbers in place of #.
func array(n int, item string) string {
	items := make([]string, n)
	for i := range items {
		items[i] = strings.ReplaceAll(item, "#", strconv.Itoa(i))
	}
	return "[" + strings.Join(items, ",") + "]"
}

func TestADotInTheNameOfAnAttributeIsNoPath(t *testing.T) {
	p, err := Check(`{"a.b":[1]}`, false)
	require.NoError(t, err)
	require.True(t, match(t, new(Matcher), p, decode(t, `{"a.b":1}`)))
	require.False(t, match(t, new(Matcher), p, decode(t, `{"a":{"b":1}}`)))
}

func TestABadPolicyIsRefusedWithItsCause(t *testing.T) {
	for policy, cause := range map[string]string{
		`[1]`:                               "not a JSON object",
		`null`:                              "not a JSON object",
		`{"a":["b"],}`:                      "not valid JSON at byte 1",
		"\ufeff{}":                          "byte-order mark",
		`{"a":[1e999]}`:                     "1e999",
		`{"a":"x"}`:                         "array of values",
		`{"a":[]}`:                          "empty array",
		`{"a":{}}`:                          "empty object",
		`{"a":[[1]]}`:                       "one operator",
		`{"a":[{"regex":"x"}]}`:             `"regex" is not supported`,
		`{"a":[{"cidr":"10.0.0.0"}]}`:       "needs a network",
		`{"a":[{"wildcard":"a**"}]}`:        "two stars",
		`{"a":[{"wildcard":"a\\b"}]}`:       "backslash",
		`{"a":[{"prefix":1}]}`:              "needs a string",
		`{"a":[{"exists":[]}]}`:             "true or false",
		`{"a":[{"anything-but":[[]]}]}`:     "strings or numbers",
		`{"a":[{"numeric":["<","1"]}]}`:     "numeric needs",
		`{"a":[{"numeric":[[],1]}]}`:        "numeric needs",
		`{"a":[{"numeric":[">",2,"<",1]}]}`: "below its top",
	} {
		for _, read := range []func(string, bool) (*Policy, error){Check, Parse} {
			_, err := read(policy, true)
			require.ErrorContains(t, err, cause, policy)
		}
	}
	_, err := Parse(`{"a":{"b":[1]}}`, false)
	require.ErrorContains(t, err, "FilterPolicyScope MessageBody")
}

func TestLimitsApplyOnlyToNewPolicies(t *testing.T) {
	for policy, cause := range map[string]string{
		`{"a":[2e9]}`: "not between",
		`{"a":[1],"b":[1],"c":[1],"d":{"e":[1],"f":[1],"g":[1]}}`:             "more than 5 keys",
		`{"a":` + array(15, "#") + `,"b":` + array(11, "#") + `}`:             "too complex",
		`{"$or":[{"a":` + array(80, "#") + `},{"b":` + array(80, "#") + `}]}`: "too complex",
		`{"a":[{"anything-but":` + array(151, "#") + `}]}`:                    "1 to 150",
		strings.Repeat(`{"a":`, 17) + `[1]` + strings.Repeat(`}`, 17):         "more than 16 deep",
		`{"` + strings.Repeat("a.", 16) + `a":[1]}`:                           "more than 16 deep",
	} {
		_, err := Check(policy, true)
		require.ErrorContains(t, err, cause, policy)
		require.False(t, match(t, new(Matcher), parse(t, policy), decode(t, `{"z":1}`)), policy)
	}
}

func TestAPolicyThatTakesTooMuchWorkNeitherPassesNorFails(t *testing.T) {
	costly := parse(t, `{"a":`+array(150, `{"prefix":"x#"}`)+`}`)
	message := decode(t, `{"a":`+array(100_000, "#")+`,"b":1}`)
	var m Matcher
	for range 1000 { // only the first takes the shared steps
		passes, err := m.Match(costly, message)
		require.ErrorIs(t, err, ErrTooCostly)
		require.False(t, passes)
	}
	require.Equal(t, sharedSteps, m.shared)
	require.True(t, match(t, &m, parse(t, `{"b":[1]}`), message))
	require.False(t, match(t, &m, parse(t, `{"b":[2]}`), message))
}

func TestLongArraysAreCheapForExactValuesAndBesideAKeyThatFails(t *testing.T) {
	message := decode(t, `{"a":`+array(50_000, `"v#"`)+`,"b":`+array(5000, `{"c":#}`)+`,"z":{"tenant":"nobody"}}`)
	var m Matcher
	for policy, want := range map[string]bool{
		`{"a":` + array(150, `"x#"`) + `}`:                           false,
		`{"a":["x","v49999"]}`:                                       true,
		`{"a":[{"prefix":"x"}],"b":{"c":[-1]},"z":{"tenant":["t"]}}`: false,
	} {
		require.Equal(t, want, match(t, &m, parse(t, policy), message), policy)
	}
	require.Zero(t, m.shared)
}

func FuzzPolicies(f *testing.F) {
	for _, c := range cases {
		message, _, _ := strings.Cut(c.pass, "|")
		f.Add(c.policy, message)
	}
	f.Fuzz(func(t *testing.T, policy, text string) {
		_, refusal := Check(policy, true)
		p, err := Parse(policy, true)
		require.False(t, refusal == nil && err != nil, "an accepted policy cannot be read: %v", err)
		var message map[string]any
		if refusal != nil || p == nil || json.Unmarshal([]byte(text), &message) != nil {
			return
		}
		if passes, err := new(Matcher).Match(p, message); err == nil {
			require.Equal(t, naiveMatch(decode(t, policy), message), passes)
		}
	})
}
