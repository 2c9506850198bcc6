//go:build long

package sim

import (
	"flag"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/jepsen/amqpdiff"
)

var rabbitPort = flag.String("rabbitmq", "", "the port of a RabbitMQ on 127.0.0.1")

func TestAMQPProgramsRunAsOnRabbitMQ(t *testing.T) {
	require.NotEmpty(t, *rabbitPort, "run make test-rabbitmq")
	dial := func() (net.Conn, error) { return net.Dial("tcp", "127.0.0.1:"+*rabbitPort) }
	comparePrograms(t, amqpdiff.Listed(), func(t *testing.T, p amqpdiff.Program, want []amqpdiff.View) (d *amqpdiff.Difference) {
		// RabbitMQ does not show when it has finished a step, so a difference must come again in a slow run.
		for _, pause := range []time.Duration{2 * time.Millisecond, 50 * time.Millisecond} {
			var err error
			d, err = amqpdiff.Compare(p, amqpdiff.Broker{Dial: dial, Pause: pause, Patience: 200*time.Millisecond + 20*pause}, want)
			require.NoError(t, err)
			if d == nil {
				break
			}
		}
		return d
	})
}
