package management_test

import (
	"net/url"
	"testing"
	"time"

	amqp10 "github.com/Azure/go-amqp"
	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
)

func TestAConnectionOfAMQP10IsListedAndClosed(t *testing.T) {
	c, n := start(t)
	conn, err := n.TryDial10(amqp10.ConnOptions{ContainerID: "billing"})
	require.NoError(t, err)
	list := c.get("connections")
	list.has(`{"#": 1, "0.protocol": "AMQP 1-0", "0.container_id": "billing"}`)
	require.Contains(t, c.get("/console/cluster").text, "<td>amqp-1.0")

	c.want(204, "DELETE connections/"+list.at("0.name").(string))
	require.Eventually(t, func() bool { return conn.Err() != nil }, amqptest.Patience, 10*time.Millisecond)
	require.ErrorContains(t, conn.Err(), "amqp:connection:forced")
	c.want(404, "DELETE connections/n1%2F99999")
	c.want(400, "DELETE connections/billing")
}

func TestAConnectionOfAMQP091IsListedAndClosed(t *testing.T) {
	c, n := start(t)
	closed := n.Dial().NotifyClose(make(chan *amqp.Error, 1))
	list := c.get("connections")
	list.has(`{"#": 1, "0.protocol": "AMQP 0-9-1"}`)
	c.want(204, "DELETE connections/"+url.PathEscape(list.at("0.name").(string)))
	require.Equal(t, amqp.ConnectionForced, amqptest.Receive(t, closed).Code)
}
