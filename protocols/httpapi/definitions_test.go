package httpapi_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
	"github.com/ferrymq/ferrymq/protocols/httpapi"
)

// These tests are not parallel, because a process reads one file at a time.

func TestDefinitionsAreAppliedAndExported(t *testing.T) {
	c := caller{T: t, node: doortest.Start(t)}
	const file = "queues:\n  - name: jobs\n    ttl: 7d\n"
	c.want(200, "POST definitions?dry_run=true", file).has("changes.0.action", "create", "changes.0.outcome", "planned", "changes.0.differences.0.to", "7d")
	assert.Equal(t, "queues: []\n", c.want(200, "GET definitions").text)
	c.want(200, "POST definitions", file).has("changes.0.outcome", "done")
	c.want(200, "POST definitions", `{"queues":[{"name":"jobs","ttl":"168h"}]}`).has("changes", []any{})
	assert.Equal(t, "prefix: j\n\n"+file, c.want(200, "GET definitions?prefix=j").text)

	c.want(400, "POST definitions", "queues:\n- nam: a").says("invalid", "line 2: ").has("mistakes.0.line", 2)
	c.want(400, "POST definitions?prune=true").says("invalid", "the file is empty")
	c.want(400, "GET definitions?prefix=a.*").says("invalid", "wildcard")
	c.want(400, "POST definitions?prune=true&prefix=", "queues: []").says("invalid", "prefix")
	c.want(413, "POST definitions", strings.Repeat("#", 1<<20+1))
	c.want(200, "POST queues/jobs/messages", "x")
	c.want(409, "POST definitions?prune=true", "queues: []").says("conflict", "has 1 message")
	c.want(200, "POST definitions?prune=true&force=true", "queues: []").has("changes.0.action", "delete")

	many := "queues:\n"
	for i := range 1000 {
		many += fmt.Sprintf("  - name: q%03d\n", i)
	}
	c.want(200, "POST definitions", many)
	assert.Equal(t, many, c.want(200, "GET definitions").text)
}

func TestAnExportHasItsNotesAsComments(t *testing.T) {
	c := caller{T: t, node: doortest.Start(t)}
	const file = "queues:\n  - name: jobs\n"
	c.want(200, "POST definitions", file)
	require.NoError(t, c.node.Conn.PauseQueue(t.Context(), "jobs"))
	exported := c.want(200, "GET definitions").text
	assert.Equal(t, "# queue jobs is paused, which the file does not say\n"+file, exported)
	c.want(200, "POST definitions?prune=true", exported).has("changes", []any{})
}

func TestAFileIsRefusedWhileAnotherTakesLongToRead(t *testing.T) {
	if testing.Short() {
		t.Skip("depends on real time")
	}
	c := caller{T: t, node: doortest.Start(t)}
	const file = "queues:\n  - name: jobs\n"
	done := httpapi.KeepReading()
	refused := c.send("POST definitions", strings.NewReader(file))
	done()
	assert.Equal(t, 429, refused.StatusCode)
	assert.NotEmpty(t, refused.Header.Get("Retry-After"))
	refused.says("busy", "another file")
	c.want(200, "POST definitions", file).has("changes.0.action", "create")
}

func TestAFileWithTooManyValuesIsRefused(t *testing.T) {
	c := caller{T: t, node: doortest.Start(t)}
	c.want(400, "POST definitions", "x-a: ["+strings.Repeat("a,", 520_000)+"a]\n").says("invalid", "too many values")
	c.want(200, "POST definitions", "queues:\n  - name: jobs\n")
}
