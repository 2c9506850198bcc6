package server_test

import (
	"net/url"
	"testing"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/client/definitions"
	"github.com/ferrymq/ferrymq/server/config"
)

// isQuorum declares a queue without a type, and reports whether it is a quorum queue.
func isQuorum(t *testing.T, c *config.Config, vhost, queue string) bool {
	conn, err := amqp.Dial("amqp://guest:guest@" + c.AMQP + "/" + url.PathEscape(vhost))
	require.NoError(t, err)
	defer conn.Close()
	ch, err := conn.Channel()
	require.NoError(t, err)
	_, err = ch.QueueDeclare(queue, true, false, false, false, nil)
	require.NoError(t, err)
	_, err = ch.QueueDeclare(queue, true, false, false, false, amqp.Table{"x-queue-type": "quorum"})
	return err == nil
}

func TestDefaultQueueTypeOfTheFirstStartIsThatOfVhostsWithoutTheirOwn(t *testing.T) {
	t.Parallel()
	c := setupConfig(t, definitionsFile(t, `{"rabbit_version":"4.4.0","vhosts":[{"name":"/"},{"name":"own","default_queue_type":"classic"}],
		"queues":[{"name":"listed","vhost":"/"},{"name":"listed","vhost":"own"}]}`))
	c.Founding.QuorumByDefault = true
	n := beginSetup(t, c).awaitReady()
	for _, queue := range []string{"listed", "declared"} {
		require.True(t, isQuorum(t, c, "/", queue), queue)
		require.False(t, isQuorum(t, c, "own", queue), queue)
	}
	n.end()
	beginSetup(t, c).awaitReady()
	require.True(t, isQuorum(t, c, "later", "declared"))
}

func TestDefaultQueueTypeCountsForALaterImport(t *testing.T) {
	t.Parallel()
	c := setupConfig(t, "")
	c.Founding.QuorumByDefault = true
	beginSetup(t, c).awaitReady()
	conn, err := client.Dial(t.Context(), "ferry://"+c.Listen)
	require.NoError(t, err)
	defer conn.Close()
	d, err := definitions.Read("export", []byte(`{"rabbit_version":"4.4.0","vhosts":[{"name":"/"},{"name":"new"},{"name":"own","default_queue_type":"classic"}],
		"queues":[{"name":"jobs","vhost":"/"},{"name":"jobs","vhost":"new"},{"name":"jobs","vhost":"own"}]}`))
	require.NoError(t, err)
	_, err = definitions.Apply(t.Context(), conn, d, definitions.Options{})
	require.NoError(t, err)
	for vhost, want := range map[string]bool{"/": true, "new": true, "own": false} {
		require.Equal(t, want, isQuorum(t, c, vhost, "jobs"), vhost)
	}
}

func TestDefaultQueueTypeDoesNotChangeAnExistingVolume(t *testing.T) {
	t.Parallel()
	c := setupConfig(t, "")
	beginSetup(t, c).awaitReady().end()
	c.Founding.QuorumByDefault = true
	beginSetup(t, c).awaitReady()
	require.False(t, isQuorum(t, c, "/", "jobs"))
}
