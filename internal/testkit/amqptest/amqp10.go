package amqptest

import (
	"cmp"
	"context"

	amqp10 "github.com/Azure/go-amqp"
	"github.com/stretchr/testify/require"
)

// TryDial10 connects with AMQP 1.0, by default with the mechanism ANONYMOUS. It closes the connection at the end of
// the test.
func (n *Node) TryDial10(o amqp10.ConnOptions) (*amqp10.Conn, error) {
	if o.SASLType == nil {
		o.SASLType = amqp10.SASLTypeAnonymous()
	}
	address := "amqp://" + n.Config.AMQP
	if o.TLSConfig = cmp.Or(o.TLSConfig, n.TLS()); o.TLSConfig != nil {
		address = "amqps://" + n.Config.AMQP
	}
	ctx, cancel := context.WithTimeout(n.t.Context(), Patience)
	defer cancel()
	conn, err := amqp10.Dial(ctx, address, &o)
	if err == nil {
		n.t.Cleanup(func() { _ = conn.Close() }) // the test may have closed it
	}
	return conn, err
}

// Session10 returns a session on a new connection of AMQP 1.0.
func (n *Node) Session10(o amqp10.ConnOptions) *amqp10.Session {
	n.t.Helper()
	conn, err := n.TryDial10(o)
	require.NoError(n.t, err)
	s, err := conn.NewSession(n.t.Context(), nil)
	require.NoError(n.t, err)
	return s
}
