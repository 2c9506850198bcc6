package hocon

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func env(name string) (string, bool) { return "7", name == "SET" }

func plain(v *Value) any {
	switch {
	case v == nil:
		return nil
	case v.IsText():
		return v.Text
	case v.Items != nil:
		items := []any{}
		for _, item := range v.Items {
			items = append(items, plain(item))
		}
		return items
	}
	fields := map[string]any{}
	for key, field := range v.Fields {
		fields[key] = plain(field)
	}
	return fields
}

var samples = map[string]string{
	"# nothing": `{}`,
	"include classpath( \"application.conf\" )\n01-a\n{\n}, b: 10  seconds// c": `{"01-a":{},"b":"10  seconds"}`,
	`{"a.b":{c.d=007,},e="#\u0041"x,f="""a"b""""}`:                              `{"a.b":{"c":{"d":"007"}},"e":"#Ax","f":"a\"b\""}`,
	"a{b=1,c=1}\na{c=2}\na.d=3":                                                 `{"a":{"b":"1","c":"2","d":"3"}}`,
	"a{b=1}\na=null\na{c=null,d=\"null\"}":                                      `{"a":{"c":null,"d":"null"}}`,
	"a=${base} {c=2}\nbase{b=${n}s,c=1}\nn=1\nn=2":                              `{"a":{"b":"2s","c":"2"},"base":{"b":"2s","c":"1"},"n":"2"}`,
	"a=1\na=${?UNSET}\nb=1\nb=${?SET} s\nc=${?UNSET}":                           `{"a":"1","b":"7 s"}`,
	"a=[1\n2,]\na+=3\na=${a} [{}]\nb=[]":                                        `{"a":["1","2","3",{}],"b":[]}`,
}

func TestParseMergesAndSubstitutes(t *testing.T) {
	for text, want := range samples {
		v, err := Parse(text, env)
		require.NoError(t, err, text)
		got, err := json.Marshal(plain(v))
		require.NoError(t, err)
		assert.JSONEq(t, want, string(got), text)
	}
}

func TestAnErrorHasItsLineAndCause(t *testing.T) {
	for text, want := range map[string]string{
		"a {\nb = 1":                   "line 2: want } before the end",
		"a {}\n}":                      "line 2: want a key",
		"a = http://b":                 "quotes around",
		"a {} b {}":                    "a comma or a new line",
		`a = "b`:                       "no end",
		"a =":                          "want a value",
		"\na = ${UNSET}":               `line 2: "UNSET" has no value`,
		"a=${b}x\nb=${a}":              "cycle",
		`include "more.conf"`:          "not read",
		"a=" + strings.Repeat("[", 99): "nested",
		"a=[1]" + strings.Repeat("\na=${a}${a}", 40): "too large",
	} {
		_, err := Parse(text, env)
		assert.ErrorContains(t, err, want, text)
	}
}

func FuzzParse(f *testing.F) {
	for text := range samples {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		v, err := Parse(strings.ToValidUTF8(text, "?"), env)
		if err != nil {
			return
		}
		written, err := json.Marshal(plain(v))
		require.NoError(t, err)
		if again, err := Parse(string(written), env); err != nil {
			require.ErrorContains(t, err, "nested") // by substitutions
		} else {
			require.Equal(t, plain(v), plain(again))
		}
	})
}
