package httpapi_test

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
)

const smallHistory = `{"for_ms":3600000,"max_bytes":1048576,"max_memory":65536}`

func TestHistoriesAreManaged(t *testing.T) {
	t.Parallel()
	c := caller{T: t, node: doortest.Start(t)}
	c.want(404, "PUT histories/q", smallHistory)
	c.want(201, "PUT queues/q")
	c.want(404, "GET histories/q")
	c.want(400, "PUT histories/q").says("invalid", "names no limit")
	c.want(400, "PUT histories/q", `{"max_bytes":1000}`).says("invalid", "needs for_ms")
	c.want(400, "PUT histories/q.dlq", `{"for_ms":1000}`).says("invalid", "a dead-letter queue can have none")
	c.want(413, "PUT histories/q", `{"for_ms":1000,"max_bytes":1000000000000000,"max_memory":1}`).says("too_large", "a third")
	refused := c.want(400, "PUT histories/q", `{"for_ms":3600000,"max_memory":65536}`).says("invalid", "needs max_bytes and max_memory")
	fits, err := json.Marshal(refused.has("fits.max_memory", 65536).get("fits"))
	require.NoError(t, err)
	c.want(201, "PUT histories/q", string(fits)).has("name", "q.history")

	c.want(200, "POST queues/q/messages", strings.Repeat("a", 2000))
	c.want(200, "PUT histories/q", `{"max_bytes":1048576}`).has("done", "updated")
	c.want(409, "PUT histories/q", `{"max_bytes":1000}`).says("in_use", "force=true")
	c.want(409, "PUT histories/q", `{"for_ms":7200000,"exchange":true}`).says("conflict", "the history of the queue")
	c.want(200, "GET histories/q").has("for_ms", 3600000, "max_bytes", 1048576, "messages", 1)
	c.want(200, "GET queues/q.history").has("ready", 0, "history.messages", 1)
	c.want(409, "DELETE histories/q?if_empty=true")
	c.want(200, "PUT histories/q?force=true", `{"max_bytes":1000}`).warns("notes.0", "permanently deletes")

	c.want(201, "PUT exchanges/x")
	c.want(201, "PUT histories/x", smallHistory)
	c.want(200, "GET histories?limit=1").has("histories.0.name", "q.history", "more", true)
	c.want(200, "GET histories?after=q.history").has("histories.0.source", "x", "histories.0.exchange", true, "more", false)
	require.Contains(t, c.want(200, "GET definitions").text, "histories:\n  - source: q\n")
	c.want(204, "DELETE histories/q")
	c.want(201, "PUT queues/q.history")
	c.want(404, "DELETE histories/q")
	c.want(200, "GET queues/q.history")
}

func TestAReplayIsCountedStartedWatchedAndCancelled(t *testing.T) {
	t.Parallel()
	c := caller{T: t, node: doortest.Start(t)}
	c.want(201, "PUT queues/q")
	c.want(200, "POST queues/q/messages", "before the history")
	c.want(201, "PUT histories/q", smallHistory)
	first := c.want(200, "POST queues/q/batch", `{"messages":[{"body":"a"},{"body":"b"}]}`).str("results.0.id")
	const replay = "POST histories/q/replay?"
	for params, why := range map[string]string{
		"since=": "since: it is empty", "since=monday": "since: ", "until=x": "nor the word subscribed", "id=1": "id: ", "rate=-1": "rate: ",
		"since=1h&until=2h": "is not after its beginning", "all=true&as=q": "all messages are selected",
	} {
		c.want(400, replay+params).says("invalid", why)
	}
	c.want(404, replay+"to=copy")
	c.want(409, replay+"since=1h").says("conflict", "partial=true")
	c.want(409, replay+"since=1h&dry_run=true").says("conflict", "partial=true")
	require.NotNil(t, c.want(200, replay+"since=1h&partial=true&dry_run=true").has("messages", 2).get("cut"))
	c.want(200, replay+"dry_run=true&id="+first).has("messages", 1)
	c.want(404, "GET queues/q/replay")

	c.want(201, "PUT queues/copy")
	started := c.want(202, replay+"to=copy&as=q&rate=1000").has("to", "copy", "as", "q", "rate", 1000, "total", 2)
	require.Equal(t, "/v1/queues/copy/replay", started.Header.Get("Location"))
	require.Eventually(t, func() bool {
		q, err := c.node.Conn.Queue(t.Context(), "copy")
		return err == nil && !q.Replay.State.Unfinished()
	}, time.Minute, 5*time.Millisecond)
	c.want(200, "GET queues/copy/replay").has("state", "done", "published", 2)
	c.want(200, "POST queues/copy/take?max=3").has("messages.0.body", "a", "messages.1.body", "b", "messages.2", nil)
	c.want(404, "DELETE queues/copy/replay")

	c.want(201, "PUT queues/full", `{"max_messages":1}`)
	id := c.want(202, replay+"to=full&all=true").get("id")
	c.want(202, replay+"to=full&all=true").has("id", id, "continued", true)
	c.want(409, replay+"to=full&as=q").says("in_use", "unfinished")
	c.want(200, "GET queues/full").has("replay.state", "running")
	c.want(200, "DELETE queues/full/replay").has("id", id, "state", "cancelled")
}
