package filter

import (
	"encoding/json"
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
	{`{"$or":["x"]}`, `{"$or":"x"}`, `{"x":1}`},
}

func TestPoliciesMatchAsAtAmazon(t *testing.T) {
	for _, c := range cases {
		p, err := Parse(c.policy, true)
		require.NoError(t, err, c.policy)
		for want, messages := range map[bool]string{true: c.pass, false: c.fail} {
			for text := range strings.FieldsFuncSeq(messages, func(r rune) bool { return r == '|' }) {
				var message map[string]any
				require.NoError(t, json.Unmarshal([]byte(text), &message))
				require.Equal(t, want, new(Matcher).Match(p, message), "%s with %s", c.policy, text)
			}
		}
	}
}

func TestABadPolicyIsRefusedWithItsCause(t *testing.T) {
	values := func(n int) string { return "[" + strings.Repeat(`"x",`, n-1) + `"x"]` }
	for policy, cause := range map[string]string{
		`[1]`:                               "not a JSON object",
		`null`:                              "not a JSON object",
		`{"a":"x"}`:                         "array of values",
		`{"a":[]}`:                          "empty array",
		`{"a":{}}`:                          "empty object",
		`{"a":[[1]]}`:                       "one operator",
		`{"a":[{"cidr":"10.0.0.0/8"}]}`:     `"cidr" is not supported`,
		`{"a":[{"prefix":1}]}`:              "needs a string",
		`{"a":[{"exists":[]}]}`:             "true or false",
		`{"a":[{"anything-but":[[]]}]}`:     "strings or numbers",
		`{"a":[{"numeric":["<","1"]}]}`:     "numeric needs",
		`{"a":[{"numeric":[[],1]}]}`:        "numeric needs",
		`{"a":[{"numeric":[">",2,"<",1]}]}`: "below its top",
		`{"a":[2e9]}`:                       "not between",
		`{"a":[1],"b":[1],"c":[1],"d":{"e":[1],"f":[1],"g":[1]}}`:     "more than 5 keys",
		`{"a":` + values(15) + `,"b":` + values(11) + `}`:             "too complex",
		`{"$or":[{"a":` + values(80) + `},{"b":` + values(80) + `}]}`: "too complex",
		strings.Repeat(`{"a":`, 17) + `[1]` + strings.Repeat(`}`, 17): "more than 16 deep",
		`{"a":["` + strings.Repeat("x", MaxBytes) + `"]}`:             "more than 4096 bytes",
	} {
		_, err := Parse(policy, true)
		require.ErrorContains(t, err, cause, policy)
	}
	_, err := Parse(`{"a":{"b":[1]}}`, false)
	require.ErrorContains(t, err, "FilterPolicyScope MessageBody")
}

func TestOnlyAPolicyThatTakesTooMuchWorkLetsAMessagePass(t *testing.T) {
	costly, err := Parse(`{"a":[`+strings.Repeat(`"x",`, 149)+`"x"]}`, true)
	require.NoError(t, err)
	cheap, err := Parse(`{"a":["x"]}`, true)
	require.NoError(t, err)
	var m Matcher
	long, short := map[string]any{"a": make([]any, 100_000)}, map[string]any{"a": "y"}
	require.True(t, m.Match(costly, long))
	require.False(t, m.Match(cheap, long))
	for range 1000 {
		require.True(t, m.Match(costly, long))
	}
	require.Less(t, m.steps, messageSteps+2000*leastSteps)
	require.False(t, m.Match(costly, short))
}

func FuzzPolicies(f *testing.F) {
	for _, c := range cases {
		message, _, _ := strings.Cut(c.pass, "|")
		f.Add(c.policy, message)
	}
	f.Fuzz(func(t *testing.T, policy, text string) {
		p, err := Parse(policy, true)
		var message map[string]any
		if err != nil || json.Unmarshal([]byte(text), &message) != nil || p == nil {
			return
		}
		var m Matcher
		passes := m.Match(p, message)
		if either, err := Parse(`{"$or":[`+policy+`,`+policy+`]}`, true); err == nil && either.alternatives != nil && m.steps < leastSteps {
			require.Equal(t, passes, new(Matcher).Match(either, message))
		}
	})
}
