package config

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestAMQPNeedsAnAddressOfItsOwn(t *testing.T) {
	c := Default()
	c.Node, c.API = "n1", "127.0.0.1:7703"
	require.False(t, c.HasAMQP())
	for address, want := range map[string]string{"5672": `--amqp: "5672" is no host:port`, c.API: "--amqp: needs a port of its own"} {
		c.AMQP = address
		require.ErrorContains(t, c.Validate(), want)
	}
	c.AMQP = "127.0.0.1:5672"
	require.NoError(t, c.Validate())
	require.False(t, c.OffLoopback())
	c.AMQP = "0.0.0.0:5672"
	require.True(t, c.OffLoopback(), "guest could log in from other machines")
}
