package httpapi_test

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
	"github.com/ferrymq/ferrymq/protocols/httpapi"
)

// caller sends requests to a node, and compares every answer with the OpenAPI description.
type caller struct {
	*testing.T
	node   *doortest.Node
	header http.Header
}

// with returns a caller that also sends a header.
func (c caller) with(name, value string) caller {
	if c.header = c.header.Clone(); c.header == nil {
		c.header = http.Header{}
	}
	c.header.Add(name, value)
	return c
}

type answer struct {
	*http.Response
	t    *testing.T
	text string
	json any
}

// send sends "METHOD path", where the path follows /v1/.
func (c caller) send(request string, body io.Reader) answer {
	c.Helper()
	method, path, _ := strings.Cut(request, " ")
	r, err := http.NewRequestWithContext(c.Context(), method, c.node.URL+"/v1/"+path, body)
	require.NoError(c, err)
	if c.header != nil {
		r.Header = c.header
	}
	resp, err := c.node.Client.Do(r)
	require.NoError(c, err)
	defer resp.Body.Close()
	data, err := io.ReadAll(resp.Body)
	require.NoError(c, err)
	httpapi.CheckAnswer(c, resp, data)
	a := answer{Response: resp, t: c.T, text: string(data)}
	if resp.Header.Get("Content-Type") == "application/json" {
		require.NoError(c, json.Unmarshal(data, &a.json))
	}
	return a
}

// want sends a request and checks the status of its answer.
func (c caller) want(status int, request string, body ...string) answer {
	c.Helper()
	a := c.send(request, strings.NewReader(strings.Join(body, "")))
	require.Equal(c, status, a.StatusCode, "%s: %.300s", request, a.text)
	return a
}

// takeOne returns the answer of a take that has waited for its message.
func (c caller) takeOne(queue, params string) answer {
	c.Helper()
	a := c.want(200, "POST queues/"+queue+"/take?wait_ms=20000&"+params)
	require.Len(c, a.get("messages"), 1)
	a.json = a.get("messages.0")
	return a
}

// get returns the value at a path such as results.0.id, or nil.
func (a answer) get(path string) any {
	v := a.json
	for name := range strings.SplitSeq(path, ".") {
		i, err := strconv.Atoi(name)
		if list, _ := v.([]any); err == nil && i < len(list) {
			v = list[i]
		} else {
			members, _ := v.(map[string]any)
			v = members[name]
		}
	}
	return v
}

func (a answer) str(path string) string { return fmt.Sprint(a.get(path)) }

// has checks pairs of a path and its value.
func (a answer) has(pairs ...any) answer {
	a.t.Helper()
	for i := 0; i < len(pairs); i += 2 {
		require.EqualValues(a.t, pairs[i+1], a.get(pairs[i].(string)), "%s of %.500s", pairs[i], a.text)
	}
	return a
}

// says checks the code of an error, and a part of its message.
func (a answer) says(code, part string) answer {
	a.t.Helper()
	require.Contains(a.t, a.has("error.code", code).str("error.message"), part)
	return a
}

// warns checks a part of the text at a path.
func (a answer) warns(path, part string) answer {
	a.t.Helper()
	require.Contains(a.t, a.str(path), part, a.text)
	return a
}
