package server_test

import (
	"net/http"
	"net/url"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/server/config"
)

func TestNoLinkMakesTheConsoleSaySomething(t *testing.T) {
	t.Parallel()
	n := startConsoleNode(t, config.ConsoleWrite)
	require.NoError(t, n.conn.CreateQueue(t.Context(), "orders", client.QueueSettings{}))
	require.NoError(t, n.conn.CreateTopic(t.Context(), "events", client.TopicSettings{}))
	require.NoError(t, n.conn.Keep(t.Context(), "orders", client.HistorySettings{For: time.Hour, MaxBytes: 1 << 20, MaxMemory: 1 << 20}))
	r, err := n.conn.Publish(t.Context(), "orders", client.Message{})
	require.NoError(t, err)
	id := r.ID.String()

	paths := []string{"", "flow", "trace", "queues", "queues/*", "queues/orders/messages", "queues/*/messages", "messages/*", "messages/" + id, "messages/" + id + "/body",
		"dead/*", "topics/*", "topics/events", "exchanges", "exchanges/*", "policies", "policies/show", "schedules", "histories", "design", "do/*"}
	for route := range routeRows {
		if action, found := strings.CutPrefix(route, "POST /console/do/"); found {
			paths = append(paths, "do/"+action)
		}
	}
	const text = "Please phone us"
	tagsAndInput := regexp.MustCompile(`(?s)<textarea.*?</textarea>|<[^>]*>`)
	for _, path := range paths {
		for name := range strings.FieldsSeq("done queue topic exchange id place error key target schedule after state older sort subject rate back vhost name source kind for to since counted newer") {
			values := url.Values{"queue": {"orders"}, "topic": {"events"}, "source": {"orders"}, "id": {id}}
			values.Set(name, text)
			_, page := n.get("/console/" + strings.Replace(path, "*", url.PathEscape(text), 1) + "?" + values.Encode())
			assert.NotContains(t, tagsAndInput.ReplaceAllString(page, ""), "phone", "%s with %s", path, name)
		}
	}
	status, _ := n.get("/console/queues?done=orders+is+paused.")
	require.Equal(t, http.StatusOK, status, "an address of an earlier release")
}

func TestConsoleSendsABodyOnlyAsAFile(t *testing.T) {
	t.Parallel()
	for want, n := range map[int]*consoleNode{
		http.StatusOK: startConsoleNode(t, config.ConsoleRead), http.StatusForbidden: startConsoleNode(t, config.ConsoleRead, "--console-bodies=false"),
	} {
		require.NoError(t, n.conn.CreateQueue(t.Context(), "orders", client.QueueSettings{}))
		r, err := n.conn.Publish(t.Context(), "orders", client.Message{Body: []byte("<html>"), ContentType: "text/html"})
		require.NoError(t, err)
		n.waitFor("/console/queues/orders/messages", r.ID.String())
		answer, err := n.web.Get(n.http + "/console/messages/" + r.ID.String() + "/body?queue=orders")
		require.NoError(t, err)
		require.NoError(t, answer.Body.Close())
		require.Equal(t, want, answer.StatusCode)
		if want == http.StatusOK {
			require.Equal(t, "application/octet-stream", answer.Header.Get("Content-Type"))
			require.Contains(t, answer.Header.Get("Content-Disposition"), "attachment")
		}
		status, _ := n.get("/console/do/publish?queue=orders")
		require.Equal(t, http.StatusForbidden, status, "the console only shows")
	}
}
