//go:build linux && upgrade && e2e

package jepsen

import (
	"fmt"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"
)

// publishLikePages opens an AMQP connection for each publish and each get, at every node. The first operation of a
// session must work whichever builds that node and the leader run.
func (u *rollout) publishLikePages() {
	const queue = "pages"
	for _, n := range u.cluster.Nodes() {
		page := func(work func(*amqp.Channel)) {
			conn, err := amqp.Dial("amqp://" + n.AMQP())
			require.NoError(u.t, err)
			ch, err := conn.Channel()
			require.NoError(u.t, err)
			_, err = ch.QueueDeclare(queue, true, false, false, false, nil)
			require.NoError(u.t, err)
			work(ch)
			require.NoError(u.t, conn.Close())
		}
		for _, confirms := range []bool{false, true} {
			page(func(ch *amqp.Channel) {
				if confirms {
					require.NoError(u.t, ch.Confirm(false))
				}
				confirm, err := ch.PublishWithDeferredConfirm("", queue, false, false, amqp.Publishing{Body: fmt.Append(nil, confirms)})
				require.NoError(u.t, err)
				require.True(u.t, !confirms || confirm.Wait())
			})
		}
		for _, want := range []string{"false", "true", ""} {
			page(func(ch *amqp.Channel) {
				d, _, err := ch.Get(queue, true)
				require.NoError(u.t, err)
				require.Equal(u.t, want, string(d.Body), "at %s", n.Name)
			})
		}
	}
}
