package amqp_test

import (
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
)

func TestOnlyQueuesThatOutliveTheirConnectionAreAudited(t *testing.T) {
	t.Parallel()
	nodes := amqptest.StartSecureCluster(t)
	token := nodes[0].AddUser(app())
	for _, n := range nodes { // the leader and its followers
		ch := amqptest.Channel(t, n.DialAs("app", token, ""))
		_, err := ch.Consume("amq.rabbitmq.reply-to", "", true, false, false, false, nil)
		require.NoError(t, err)
		for _, exclusive := range []bool{true, false} { // the name must not decide
			_, err := ch.QueueDeclare("events", false, true, exclusive, false, nil)
			require.NoError(t, err)
			require.NoError(t, ch.QueueBind("events", "", "amq.fanout", false, nil))
			require.NoError(t, ch.QueueUnbind("events", "", "amq.fanout", nil))
			_, err = ch.QueueDelete("events", false, false, false)
			require.NoError(t, err)
		}
		require.NoError(t, ch.ExchangeDeclare("last."+n.Config.Node, "fanout", false, false, false, false, nil))

		var lines string
		require.Eventually(t, func() bool {
			file, _ := os.ReadFile(n.Config.AuditLog)
			lines = string(file)
			return strings.Contains(lines, `"name":"last.`)
		}, amqptest.Patience, 10*time.Millisecond)
		for _, op := range []string{"queue create", "bind", "unbind", "queue delete"} {
			require.Equal(t, 1, strings.Count(lines, `"op":"`+op+`"`), "%s in %s", op, lines)
		}
	}
}
