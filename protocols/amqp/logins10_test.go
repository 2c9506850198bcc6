package amqp_test

import (
	"io"
	"net"
	"os"
	"testing"
	"time"

	amqp10 "github.com/Azure/go-amqp"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	codec "github.com/ferrymq/ferrymq/internal/amqp10"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/frame"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/certs"
)

func plain(user, password string) amqp10.ConnOptions {
	return amqp10.ConnOptions{SASLType: amqp10.SASLTypePlain(user, password)}
}

func TestLoginsAndRightsInAMQP10(t *testing.T) {
	t.Parallel()
	n := amqptest.StartSecure(t)
	token := n.AddUser(&access.User{Name: "app", Publish: []string{"in"}, Consume: []string{"out"}, Manage: []string{"vhost.shop.>"}})
	for _, queue := range []string{"in", "out"} {
		require.NoError(t, n.Conn.CreateQueue(t.Context(), queue, client.QueueSettings{}))
	}

	require.ErrorContains(t, second(n.TryDial10(amqp10.ConnOptions{})), "SASL", "guest does not exist")
	require.ErrorContains(t, second(n.TryDial10(plain("app", "wrong"))), "SASL")
	require.ErrorContains(t, second(n.TryDial10(amqp10.ConnOptions{SASLType: amqp10.SASLTypeExternal("")})), "no supported auth mechanism")
	require.ErrorContains(t, second(amqp10.Dial(t.Context(), "amqp://"+n.Config.AMQP, new(plain("app", token)))), "TLS-REQUIRED")

	p := connect(t, n, plain("app", token))
	p.send(p.sender("in", nil), &amqp10.Message{Value: "x", Properties: &amqp10.MessageProperties{UserID: []byte("app")}})
	requireCondition(t, second(p.session.NewSender(p.ctx, "out", nil)), "amqp:unauthorized-access", "publish")
	requireCondition(t, second(p.session.NewSender(p.ctx, "missing", nil)), "amqp:unauthorized-access", "publish")
	requireCondition(t, second(p.session.NewReceiver(p.ctx, "in", nil)), "amqp:unauthorized-access", "consume")
	state, err := p.outcome(p.sender("", nil), &amqp10.Message{Value: "x", Properties: &amqp10.MessageProperties{To: new("out")}})
	require.NoError(t, err)
	requireCondition(t, state.(*amqp10.StateRejected).Error, "amqp:unauthorized-access", "publish")
	for _, method := range []string{"PUT", "GET", "DELETE"} {
		status, answer := p.request(method, "/queues/other", object{})
		require.Equal(t, 403, status, answer)
	}

	inShop := plain("app", token)
	inShop.HostName, inShop.TLSConfig = "vhost:shop", n.TLS()
	inShop.TLSConfig.ServerName = "127.0.0.1"
	connect(t, n, inShop).declare("q", nil)
	require.NoError(t, second(n.Conn.Queue(t.Context(), "vhost.shop.q")))
	inShop.HostName = "vhost:other"
	conn, err := n.TryDial10(inShop)
	require.NoError(t, err)
	<-conn.Done()
	requireCondition(t, conn.Err(), "amqp:not-allowed", "vhost other not found")

	r := p.receiver("out", nil)
	n.SetUser(access.User{Name: "app"})
	require.Error(t, second(r.Receive(p.ctx, nil)), "the right has gone")
	require.NoError(t, p.ctx.Err())

	ca, err := os.ReadFile(n.Folder.CA())
	require.NoError(t, err)
	caKey, err := os.ReadFile(n.Folder.CAKey())
	require.NoError(t, err)
	authority, err := certs.LoadAuthority(ca, caKey)
	require.NoError(t, err)
	cert, key, err := authority.IssueUser("certified", time.Hour)
	require.NoError(t, err)
	config, err := certs.ClientConfig(ca, cert, key, "127.0.0.1")
	require.NoError(t, err)
	n.SetUser(access.User{Name: "certified", Publish: []string{"in"}})
	connect(t, n, amqp10.ConnOptions{SASLType: amqp10.SASLTypeExternal(""), TLSConfig: config}).publish("in", "x")
}

// answerToHeader returns all that a node sends to a client that sends only a protocol header.
func answerToHeader(t *testing.T, n *amqptest.Node, header string) string {
	nc, err := net.Dial("tcp", n.Config.AMQP)
	require.NoError(t, err)
	defer nc.Close()
	_, err = io.WriteString(nc, header)
	require.NoError(t, err)
	answer, err := io.ReadAll(nc)
	require.NoError(t, err)
	return string(answer)
}

func TestAMQP10NeedsMachineVersion11(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t, "--machine-version", "10")
	require.Equal(t, frame.Protocol, answerToHeader(t, n, codec.ProtocolSASL))
	require.Equal(t, frame.Protocol, answerToHeader(t, n, codec.Protocol))
}

func TestAnOperatorSeesAndClosesAConnectionOfAMQP10(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	require.Equal(t, codec.ProtocolSASL, answerToHeader(t, n, codec.Protocol), "SASL is required")

	p := connect(t, n, amqp10.ConnOptions{ContainerID: "billing-1"})
	p.declare("q", nil)
	p.send(p.sender("q", nil), &amqp10.Message{Value: "x", Properties: &amqp10.MessageProperties{MessageID: "order-7"}})
	p.receive(p.receiver("q", nil))
	timeline, err := n.Conn.Timeline(p.ctx, "order-7")
	require.NoError(t, err)
	require.NotEmpty(t, timeline.Events)
	require.Contains(t, metrics(t, n), "ferry_amqp_channels 4\n")
	for c, err := range n.Conn.Connections(p.ctx) {
		require.NoError(t, err)
		if c.Door == "amqp" {
			require.Equal(t, []any{"billing-1", "billing-1", 4, 1, ""}, []any{c.Container, c.Name, c.Channels, c.Held, c.Service.Name})
			require.NoError(t, n.Conn.CloseConnection(p.ctx, c.ID))
		}
	}
	select {
	case <-p.conn.Done():
	case <-p.ctx.Done():
	}
	requireCondition(t, p.conn.Err(), "amqp:connection:forced", "an operator closed the connection")
	p.awaitQueue("q", 1, 0)
}
