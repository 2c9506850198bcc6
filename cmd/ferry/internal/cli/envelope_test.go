//go:build e2e

package cli

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	fieldtable "github.com/ferrymq/ferrymq/transport/table"
)

// amqpMessage returns a message as the AMQP port stores it.
func amqpMessage(body string) client.Message {
	p := fieldtable.Properties{ContentType: "text/plain", ReplyTo: "any text", AppID: "shop", Headers: fieldtable.Table(nil).With("n", fieldtable.Int(7))}
	return client.Message{Body: []byte(body), Envelope: &client.Envelope{Exchange: "events", Keys: []string{"order.paid"}, Properties: p.AppendTo(nil)}}
}

// dialEnvelopes returns a client that gets envelopes.
func dialEnvelopes(t *testing.T, url string) *client.Conn {
	conn, err := client.Dial(t.Context(), url, client.WithEnvelopes())
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() }) // its node may be gone
	return conn
}

// storedIn returns the messages of a queue.
func storedIn(t *testing.T, conn *client.Conn, queue string) (all []client.Message) {
	t.Helper()
	for m, err := range conn.BrowseMessages(t.Context(), queue, client.Filter{}) {
		require.NoError(t, err)
		all = append(all, *m.Message)
	}
	return all
}

func TestCommandsShowAnEnvelopeAsTextAndKeepIt(t *testing.T) {
	t.Parallel()
	o := newOneNode(t)
	p := o.start(t)
	conn := dialEnvelopes(t, o.url)
	require.NoError(t, conn.CreateQueue(t.Context(), "q", client.QueueSettings{}))
	_, err := conn.Publish(t.Context(), "q", amqpMessage("typo"))
	require.NoError(t, err)

	require.Regexp(t, `EXCHANGE +ROUTING KEY.*\n.* events +order.paid`, asked(t, o.url, "", "message", "browse", "q"))
	require.Contains(t, asked(t, o.url, "", "message", "browse", "q", "--body", "-o", "json"),
		`"exchange":"events","routing_key":"order.paid","amqp_properties":{"app_id":"shop"},"header":{"n":["7"],"reply-to":["any text"]},"content_type":"text/plain"`)
	require.Contains(t, asked(t, o.url, "", "consume", "q", "--count", "1", "--reject", "bad", "-o", "json"), `"header":{"n":["7"]`)

	file := filepath.Join(t.TempDir(), "backup")
	asked(t, o.url, "", "message", "edit", "q.dlq", browsed(t, o.url, "q.dlq")[0]["id"].(string), "mended")
	asked(t, o.url, "", "dlq", "redrive", "q", "--all")
	asked(t, o.url, "", "backup", "create", file)
	asked(t, o.url, "", "backup", "restore", file, "--queues", "q", "--to", "restored")
	require.Equal(t, []client.Message{amqpMessage("mended")}, storedIn(t, conn, "restored"))

	require.NoError(t, conn.Close())
	endAll(t, []*program{p}, os.Kill)
	dump := ferry(t, map[string]string{"FERRY_DATA": o.args[4]}, "", "log", "dump")
	require.Equal(t, ExitOK, dump.code, dump.err)
	require.Regexp(t, `"typo".*"exchange":"events","routing_key":"order.paid"`, dump.out)
}
