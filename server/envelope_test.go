package server_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/server/config"
	"github.com/ferrymq/ferrymq/transport/table"
)

func TestConsoleShowsExchangeKeyAndHeadersOfAnAMQPMessage(t *testing.T) {
	t.Parallel()
	n := startConsoleNode(t, config.ConsoleWrite)
	_, err := n.conn.CreateQueueWithOptions(t.Context(), "orders", client.QueueSettings{}, client.QueueOptions{DropDeadLetters: true})
	require.NoError(t, err)
	p := table.Properties{Headers: table.Table(nil).With("tries", table.Int(7))}
	r, err := n.conn.Publish(t.Context(), "orders", client.Message{Envelope: &client.Envelope{Exchange: "events", Keys: []string{"<paid>"}, Properties: p.AppendTo(nil)}})
	require.NoError(t, err)
	page := n.waitFor("/console/messages/"+r.ID.String()+"?queue=orders", "<dt>Exchange</dt><dd>events</dd>")
	require.Contains(t, page, "<dt>Routing key</dt><dd>&lt;paid&gt;</dd>")
	require.Contains(t, page, "<dt>Header tries</dt><dd>7</dd>")
}
