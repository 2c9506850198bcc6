package management_test

import (
	"fmt"
	"path"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/client/definitions"
	"github.com/ferrymq/ferrymq/internal/rabbit/declaration"
	"github.com/ferrymq/ferrymq/transport/access"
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

func TestOnlyTheDestinationsThatAnImportCreatesHaveRabbitMQsBindingKeys(t *testing.T) {
	c, n := start(t)
	const arguments, from = `{"x-match": "all", "k": "v"}`, "bindings/%2F/e/amq.headers/"
	c.want(201, "PUT queues/%2F/old")
	own := path.Base(c.want(201, "POST "+from+`q/old {"arguments": `+arguments+"}").Header.Get("Location"))
	require.Regexp(t, "^~[0-9a-f]{16}$", own)
	d, err := definitions.Read("export.json", fmt.Appendf(nil, `{"rabbit_version": "4.1.0",
		"queues": [{"name": "old"}, {"name": "new"}], "exchanges": [{"name": "old", "type": "topic"}], "bindings": [
		{%[1]s: "queue", "destination": "old"}, {%[1]s: "queue", "destination": "new"}, {%[1]s: "exchange", "destination": "old"}]}`,
		`"source": "amq.headers", "arguments": `+arguments+`, "destination_type"`))
	require.NoError(t, err)
	for _, again := range []bool{false, true} {
		result, err := definitions.Apply(t.Context(), n.Conn, d, definitions.Options{})
		require.NoError(t, err)
		require.Equal(t, again, len(result.Changes) == 0)
	}
	c.want(201, `PUT policies/%2F/p {"pattern": "^(old|new)$", "definition": {"max-length": 5, "alternate-exchange": "amq.fanout"}}`)
	for to, key := range map[string]string{"q/old": own, "q/new": "~g-1wFg", "e/old": "~g-1wFg"} {
		c.get(from + to).has(`{"#": 1, "0.properties_key": "` + key + `"}`)
		c.want(204, "DELETE "+from+to+"/"+own)
	}
	for arguments, key := range map[string]string{ // from RabbitMQ 3.10
		`{"x-match": "all", "k": "v"}`:                                    "~g-1wFg",
		`{"": "", "twelve bytes": "more than two blocks, with ü and 11"}`: "~qv3VpA",
		`{"a": true, "b": false}`:                                         "~GVbCmg",
		`{"a": 0, "b": -5, "c": 134217727, "d": -134217728}`:              "~T1d4SQ",
		`{"a": 134217728, "b": -134217729, "c": 9007199254740993}`:        "~SRhaCA",
	} {
		require.Equal(t, "new/"+key, c.want(201, "POST "+from+`q/new {"arguments": `+arguments+"}").Header.Get("Location"), arguments)
		c.want(204, "DELETE "+from+"q/new/"+key)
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

// RabbitMQ refuses to import a policy without its vhost.
func TestAVhostWithOnlyAPolicyExists(t *testing.T) {
	c, n := start(t)
	require.NoError(t, declaration.SetPolicy(t.Context(), n.Conn, access.Policy{Vhost: "shop", Name: "p", Definition: []byte(`{"max-length":5}`)}))
	c.get("vhosts/shop").has(`{"name": "shop"}`)
}
