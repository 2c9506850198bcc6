package httpapi

import (
	"encoding/json"
	"net/http"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"
)

// Routes returns "METHOD /path" of every route, by its name.
func Routes() map[string]string {
	all := map[string]string{}
	for _, r := range routes {
		all[r.name] = r.method + " /" + r.path
	}
	return all
}

// RouteOf returns the name of a request's route, or "".
func RouteOf(r *http.Request) string {
	if route, _, _, _ := find(r.Method, r.URL.EscapedPath()); route != nil {
		return route.name
	}
	return ""
}

// CheckAnswer compares an answer with the OpenAPI description.
func CheckAnswer(t testing.TB, resp *http.Response, body []byte) {
	t.Helper()
	described := spec(t).at("components", "responses", "Error")
	route, _, _, err := find(resp.Request.Method, resp.Request.URL.EscapedPath())
	if route != nil {
		described = operationOf(t, route).at("responses", "default")
	}
	if resp.StatusCode < http.StatusBadRequest {
		require.NoError(t, err)
		described = operationOf(t, route).at("responses", strconv.Itoa(resp.StatusCode))
		require.NotNil(t, described, "%s has no status %d", route.name, resp.StatusCode)
	}
	if described.at("content") == nil {
		require.Empty(t, body)
		return
	}
	if described.at("content", "application/yaml") != nil {
		require.Equal(t, "application/yaml", resp.Header.Get("Content-Type"))
		return
	}
	require.Equal(t, "application/json", resp.Header.Get("Content-Type"))
	var v any
	require.NoError(t, json.Unmarshal(body, &v), "%s", body)
	checkValue(t, "the answer", described.jsonSchema(), v)
}

// KeepReading makes the node seem to read a file of definitions until done is called.
func KeepReading() (done func()) {
	reading <- struct{}{}
	return func() { <-reading }
}
