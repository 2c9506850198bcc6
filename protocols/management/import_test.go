package management_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/client/definitions"
)

// importQueue applies an export of RabbitMQ 3 with one queue, and returns the number of changes.
func importQueue(t *testing.T, conn *client.Conn, name, queueType, arguments string) int {
	t.Helper()
	d, err := definitions.Read("export.json", fmt.Appendf(nil,
		`{"rabbit_version": "3.13.7", "vhosts": [{"name": "/"}], "queues": [{"vhost": "/", "name": %q, "type": %q, "arguments": %s}]}`, name, queueType, arguments))
	require.NoError(t, err)
	result, err := definitions.Apply(t.Context(), conn, d, definitions.Options{})
	require.NoError(t, err)
	return len(result.Changes)
}

func TestAnImportedQueueReadsBackAsItWasExported(t *testing.T) {
	c, n := start(t)
	for _, queueType := range []string{"classic", "quorum"} {
		typed := `{"x-queue-type": "` + queueType + `"}`
		for i, arguments := range []string{typed, `{}`, `{"x-message-ttl": 5, "team": "a"}`, `{"x-queue-type": "undefined"}`,
			`{"x-delayed-retry-type": "all", "x-delayed-retry-min": 5}`} {
			name := fmt.Sprint(queueType, i)
			importQueue(t, n.Conn, name, queueType, arguments)
			c.get("queues/%2F/" + name).has(fmt.Sprintf(`{"type": %q, "arguments": %s}`, queueType, arguments))
			require.Zero(t, importQueue(t, n.Conn, name, queueType, arguments))
		}
		// The first queue shows its type, like all that 0.4.0 has imported.
		require.Equal(t, 1, importQueue(t, n.Conn, queueType+"0", queueType, `{}`))
		c.get("queues/%2F/" + queueType + "0").has(`{"arguments": {}}`)
	}
}

func TestNServiceBusNeedsNoPolicyForAQueueOfRabbitMQ3(t *testing.T) {
	c, n := start(t)
	importQueue(t, n.Conn, "Sales", "quorum", `{"x-queue-type": "quorum"}`)
	c.get("queues/%2F/Sales").has(`{"type": "quorum", "delivery_limit": null}`)
}

func TestAnImportedVhostHasItsDescriptionAndTags(t *testing.T) {
	c, n := start(t)
	d, err := definitions.Read("export.json", []byte(`{"rabbit_version": "3.13.7", "vhosts": [
		{"name": "a", "metadata": {"description": "shop", "tags": ["eu", "new"]}}, {"name": "b", "description": "shop", "tags": "eu, new"}]}`))
	require.NoError(t, err)
	_, err = definitions.Apply(t.Context(), n.Conn, d, definitions.Options{})
	require.NoError(t, err)
	for _, name := range []string{"a", "b"} {
		c.get("vhosts/" + name).has(`{"description": "shop", "tags": ["eu", "new"]}`)
	}
}

func TestTheKeysOfDelayedRetryAreEffective(t *testing.T) {
	c, n := start(t)
	const keys = `{"delayed-retry-type": "all", "delayed-retry-min": 5, "delayed-retry-max": 9}`
	importQueue(t, n.Conn, "q", "quorum", `{}`)
	c.want(201, `PUT policies/%2F/p {"pattern": "", "definition": `+keys+`}`)
	c.get("queues/%2F/q").has(`{"effective_policy_definition": ` + keys + `}`)
}
