package amqp_test

import (
	"crypto/tls"
	"io"
	"net"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/frame"
)

func TestOnlyAPublisherThatNeverReadsIsResetWhenItsNodeStops(t *testing.T) {
	t.Parallel()
	t.Run("plain", func(t *testing.T) { testResets(t, amqptest.Start(t), false) })
	t.Run("TLS", func(t *testing.T) { testResets(t, amqptest.StartSecure(t), true) })
}

func testResets(t *testing.T, n *amqptest.Node, encrypted bool) {
	t.Parallel()
	token := n.AddUser(app())
	_, err := amqptest.Channel(t, n.DialAs("app", token, "/")).QueueDeclare("q", true, false, false, false, nil)
	require.NoError(t, err)
	open := func(methods ...frame.Method) (net.Conn, *frame.Reader) {
		nc := rawLogin(t, n, encrypted, "app", token, "/")
		rawSend(t, nc, 1, append(append([]frame.Method{&frame.ChannelOpen{}}, methods...), &frame.BasicQos{})...)
		frames := frame.NewReader(nc, 1<<20)
		await(t, frames, &frame.BasicQosOk{})
		return nc, frames
	}
	idle, _ := open()
	resets := map[net.Conn]bool{idle: true}
	for _, m := range []frame.Method{&frame.ConfirmSelect{}, &frame.TxSelect{}, &frame.BasicGet{Queue: "q"}, &frame.BasicConsume{Queue: "q"}} {
		nc, _ := open(m)
		resets[nc] = false
	}
	answering, frames := open()
	resets[answering] = false

	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		n.Stop()
	}()
	await(t, frames, &frame.ConnectionClose{})
	rawSend(t, answering, 0, &frame.ConnectionCloseOk{})
	<-stopped

	for nc, reset := range resets {
		if encrypted { // TLS has its own end before that of the socket
			nc = nc.(*tls.Conn).NetConn()
		}
		_, err := io.Copy(io.Discard, nc)
		require.Equal(t, reset, err != nil, err)
	}
}

// await reads frames up to one with the given method.
func await(t *testing.T, frames *frame.Reader, m frame.Method) {
	for {
		f, err := frames.Next()
		require.NoError(t, err)
		if f.Type == frame.TypeMethod && frame.IDOf(f.Payload) == m.ID() {
			return
		}
	}
}
