//go:build e2e

package cli

import (
	"os"
	"path/filepath"
	"strings"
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
	_, err := conn.CreateQueueWithOptions(t.Context(), "q", client.QueueSettings{}, client.QueueOptions{Labels: map[string]string{"needs": "version 3"}})
	require.NoError(t, err)
	_, err = conn.Publish(t.Context(), "q", amqpMessage("typo"))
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

// Restoring queues is the only way to bring messages back to a cluster of an earlier release.
func TestRestoreBelowMachineVersion3MakesEnvelopesText(t *testing.T) {
	t.Parallel()
	from, to := newOneNode(t), newOneNode(t)
	to.args = append(to.args, "--machine-version", "2")
	programs := []*program{from.start(t), to.start(t)}
	conn := dialEnvelopes(t, from.url)
	_, err := conn.CreateQueueWithOptions(t.Context(), "q", client.QueueSettings{}, client.QueueOptions{Labels: map[string]string{"needs": "version 3"}})
	require.NoError(t, err)
	_, err = conn.PublishBatch(t.Context(), "q", []client.Message{amqpMessage("one"), {Body: []byte("two")}, amqpMessage("three")})
	require.NoError(t, err)
	file := filepath.Join(t.TempDir(), "backup")
	asked(t, from.url, "", "backup", "create", file)

	ran := ferry(t, map[string]string{"FERRY_URL": to.url}, "", "backup", "restore", file, "--queues", "q")
	require.Equal(t, ExitOK, ran.code, ran.err)
	require.Equal(t, 1, strings.Count(ran.err, "Left out: the envelopes"), ran.err)
	require.Regexp(t, `"header":{"n":\["7"\],"reply-to":\["any text"\]},"content_type":"text/plain","body":"one".*\n.*"two".*\n.*"three"`,
		asked(t, to.url, "", "message", "browse", "q", "--body", "-o", "json"))
	require.NoError(t, conn.Close())
	endAll(t, programs, os.Kill)
}
