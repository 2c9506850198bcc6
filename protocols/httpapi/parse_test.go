package httpapi

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/url"
	"runtime"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/protocols/door"
)

type mistake struct{ input, message string }

func (m mistake) check(t *testing.T, err error, status int) {
	t.Helper()
	if assert.Error(t, err, m.message) {
		assert.Contains(t, err.Error(), m.message)
		assert.Equal(t, status, door.ProblemOf(err).Status, m.message)
	}
}

var wrongBatches = []mistake{
	{``, "the body: the field messages is missing"},
	{` `, "the body: it has only white space"},
	{`{`, "the body: invalid JSON at byte 1: unexpected EOF"},
	{`[]`, "the body: it must be a JSON object"},
	{`messages=1`, "JSON"}, // the rest depends on the version of Go
	{`{"messages":[]} {}`, "more than one JSON object"},
	{`{"messages":[],}`, "invalid JSON"},
	{`{"messages":[{},]}`, "invalid JSON"},
	{`{"messages":[{}}`, "invalid JSON"},
	{`{"messages":}`, "messages: invalid JSON"},
	{`{"Messages":[]}`, `unknown field "Messages"; known are messages`},
	{`{"messages":[],"messages":[]}`, "messages: it is given twice"},
	{`{"messages":[{"body":"","b\u006fdy":""}]}`, "messages[0].body: it is given twice"},
	{`{"messages":[{"header":{"a":["b"],"a":["c"]}}]}`, `the header "a" is given twice`},
	{`{"messages":null}`, "messages: it must be a list"},
	{`{"messages":["a"]}`, "messages[0]: it must be a JSON object"},
	{`{"messages":[{},{"bdy":"a"}]}`, `messages[1]: unknown field "bdy"; known are body, `},
	{`{"messages":[{"body":{"a":1}}]}`, "messages[0].body: it must be a string"},
	{`{"messages":[{"body":"a` + "\xff" + `"}]}`, "messages[0].body: invalid JSON at byte 23: invalid UTF-8"},
	{`{"messages":[{"body":"\ud83d"}]}`, "messages[0].body: invalid JSON at byte 22: invalid surrogate"},
	{`{"messages":[{"body":"\ude00 and more"}]}`, "surrogate"},
	{`{"messages":[{"body_base64":"_w"}]}`, "messages[0].body_base64: illegal base64"},
	{`{"messages":[{"header":{"a":["\ud83dabcdef"]}}]}`, "messages[0].header: invalid JSON"},
	{`{"messages":[{"header":{"` + "\xc3" + `":["b"]}}]}`, "invalid UTF-8"},
	{`{"messages":[{"header":{"a":"b"}}]}`, "messages[0].header: it must be an object with lists of strings"},
	{`{"messages":[{"header":{"a":[]}}]}`, `the header "a" has no value`},
	{`{"messages":[{"header":{"":["b"]}}]}`, "the name of a header has 1 to 256 bytes"},
	{`{"messages":[{"priority":32}]}`, `messages[0].priority: "32" is not a whole number within 0 and 31`},
	{`{"messages":[{"ttl_ms":1.5}]}`, `messages[0].ttl_ms: "1.5" is not a whole number`},
	{`{"messages":[{"ttl_ms":"5"}]}`, "messages[0].ttl_ms: it must be a number"},
	{`{"messages":[{"ttl_ms":18446744073709551617}]}`, "is not a whole number"},
	{`{"messages":[{"subject":"a..b"}]}`, "messages[0].subject: an empty word"},
	{`{"messages":[{"group":"` + strings.Repeat("g", 257) + `"}]}`, "messages[0].group: it has more than 256 bytes"},
}

func TestAMistakeInJSONIsNamed(t *testing.T) {
	for _, m := range wrongBatches {
		m.check(t, readJSON([]byte(m.input), batchBody.fields, values{}), http.StatusBadRequest)
	}
	for _, m := range []mistake{
		{`{"lease_ms":999}`, "lease_ms: 999ms is not within 1s and 24h"},
		{`{"ttl_ms":9223372036854775807}`, "ttl_ms: "}, // it would wrap around as nanoseconds
		{`{"failure_limit":0}`, "failure_limit: 0 is neither -1 nor within 1 and"},
		{`{"max_bytes":-1}`, `max_bytes: "-1" is not a whole number of 0 or more`},
		{`{"retry":"never"}`, `retry: "never" is none of exponential, fixed`},
		{`{"fair":1}`, "fair: it must be true or false"},
		{`{"fair":null}`, "fair: it must be true or false"},
	} {
		m.check(t, readJSON([]byte(m.input), queueFields, values{}), http.StatusBadRequest)
	}
}

var wrongQueries = []mistake{
	{"ttl=5", `unknown parameter "ttl"; known are subject, group, tenant, priority, ttl_ms, delay_ms`},
	{"ttl_ms", `ttl_ms: "" is not a whole number`},
	{"ttl_ms=-1", `ttl_ms: "-1" is not a whole number`},
	{"ttl_ms=1&ttl_ms=1", "ttl_ms: it is given twice"},
	{"ttl_ms=1;group=a", "ttl_ms: "},
	{"ttl_ms=000000000000000000000005", "ttl_ms: "},
	{"group=%zz", "group: invalid URL escape"},
	{"group=%ff", `group: "\xff" is not UTF-8`},
	{"header=a", "header: write it as header=NAME=VALUE"},
	{"header=a=%ed%a0%bd", `header: the header "a" is not UTF-8`},
}

func TestAMistakeInAParameterIsNamed(t *testing.T) {
	for _, m := range wrongQueries {
		m.check(t, readQuery(m.input, messageParams, values{}), http.StatusBadRequest)
	}
	assert.ErrorContains(t, readQuery("bodies=1", fields{bodies}, values{}), `bodies: "1" is neither true nor false`)
	many := mistake{strings.Repeat("header=a=b&", client.MaxHeaders+1), "at most 64 header values"}
	many.check(t, readQuery(many.input, messageParams, values{}), http.StatusRequestEntityTooLarge)
}

func TestALimitIsFoundBeforeMemoryIsSpent(t *testing.T) {
	const n = 1 << 20
	for m, status := range map[mistake]int{
		{`{"messages":[` + strings.Repeat(`{},`, n), "messages: a list has at most 1000 items"}:       413,
		{`{"messages":[{"header":{"a":[` + strings.Repeat(`"",`, n), "at most 64 header values"}:      413,
		{`{"messages":[{"header":{"a":["` + strings.Repeat("v", n) + `"`, "have at most 65536 bytes"}: 413,
		{`{"messages":[` + strings.Repeat(`[`, n), "messages[0]: it must be a JSON object"}:           400,
		{`{"messages":[{"body":` + strings.Repeat(`{"a":`, n), "it must be a string"}:                 400,
		{`{"messages":[{"group":"` + strings.Repeat("g", n) + `"`, "more than 256 bytes"}:             400,
		{`{"messages":[{"ttl_ms":` + strings.Repeat("1", n) + `}`, "is not a whole number"}:           400,
		{`{"` + strings.Repeat("n", n) + `":1}`, "a name has at most 256 bytes"}:                      400,
	} {
		data := []byte(m.input)
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		err := readJSON(data, batchBody.fields, values{})
		runtime.ReadMemStats(&after)
		m.check(t, err, status)
		assert.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(n/4), m.message)
		assert.Less(t, len(err.Error()), 300)
	}
}

func TestPathsFindTheirRoute(t *testing.T) {
	for _, r := range routes {
		path := strings.NewReplacer("{queue}", "%2E%2E", "{topic}", "a%2Fb", "{handle}", "h").Replace(r.path)
		found, n, _, err := find(r.method, prefix+path)
		require.NoError(t, err)
		assert.Same(t, r, found)
		assert.Equal(t, strings.Contains(r.path, "{queue}"), n.queue == "..")
		assert.Equal(t, strings.Contains(r.path, "{topic}"), n.topic == "a/b")
	}
	for _, path := range []string{"", "queues/", "queues//take", "queues/q/take/", "queues/q/take/more", "queues/%zz", "leases/h"} {
		_, _, _, err := find("POST", prefix+path)
		assert.Equal(t, http.StatusNotFound, door.ProblemOf(err).Status, path)
	}
}

// A batch that is accepted has the bodies and headers that encoding/json finds in it.
func FuzzReadJSON(f *testing.F) {
	for _, m := range wrongBatches {
		f.Add([]byte(m.input))
	}
	f.Add([]byte(`{"messages":[{"body":"\ud83d\ude00\u0000","header":{"a":["b","c"]},"priority":0},{"body_base64":"/w=="}]}`))
	f.Add([]byte(`{"settle":[{"handle":"h","action":"nack","delay_ms":5}],"publish":[{"to":"q"}]}`))
	f.Add([]byte(`{"lease_ms":5000,"retry":"fixed","fair":true,"max_bytes":7}`))
	f.Fuzz(func(t *testing.T, data []byte) {
		for _, allowed := range []fields{queueFields, subscriptionFields, {settleItems}, {commitSettles, commitPublishes}, batchBody.fields} {
			v := values{}
			if err := readJSON(data, allowed, v); err != nil {
				require.Contains(t, []string{"invalid", "too_large"}, door.ProblemOf(err).Code)
				continue
			}
			require.True(t, len(data) == 0 || (json.Valid(data) && utf8.Valid(data)))
			_, _ = v.change().Queue() // it panics if a value has the wrong type
			if v.has(messages) {
				compareBatch(t, data, get[[]values](v, messages))
			}
		}
	})
}

func compareBatch(t *testing.T, data []byte, got []values) {
	var want struct {
		Messages []struct {
			Body   string
			Base64 []byte `json:"body_base64"`
			Header client.Header
		}
	}
	require.NoError(t, json.Unmarshal(data, &want))
	require.Len(t, got, len(want.Messages))
	for i, w := range want.Messages {
		if m, err := messageOf(got[i]); err == nil {
			require.Equal(t, w.Body+string(w.Base64), string(m.Body))
			require.Equal(t, fmt.Sprintf("%q", w.Header), fmt.Sprintf("%q", m.Header))
		}
	}
}

// Parameters that are accepted have the values that net/url finds in them.
func FuzzReadQuery(f *testing.F) {
	for _, m := range wrongQueries {
		f.Add(m.input)
	}
	f.Add("group=a+b%26&header=k=v=w&header=k=&priority=0&ttl_ms=5")
	f.Fuzz(func(t *testing.T, query string) {
		v := values{}
		if err := readQuery(query, messageParams, v); err != nil {
			require.Contains(t, []string{"invalid", "too_large"}, door.ProblemOf(err).Code)
			return
		}
		want, err := url.ParseQuery(strings.ReplaceAll(query, ";", "%3B"))
		require.NoError(t, err)
		require.Len(t, v, len(want))
		require.Equal(t, want.Get("group"), v.text(attributes.of("group")))
		for _, pair := range want["header"] {
			name, value, _ := strings.Cut(pair, "=")
			require.Contains(t, get[client.Header](v, header)[name], value)
		}
	})
}

func FuzzFind(f *testing.F) {
	for _, r := range routes {
		f.Add(r.method, r.path)
	}
	f.Fuzz(func(t *testing.T, method, path string) {
		r, _, allowed, err := find(method, prefix+path)
		if err != nil {
			require.Equal(t, allowed != nil, door.ProblemOf(err).Status == http.StatusMethodNotAllowed)
			return
		}
		require.Equal(t, method, r.method)
		require.Equal(t, strings.Count(r.path, "/"), strings.Count(path, "/"))
	})
}
