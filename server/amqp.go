package server

import (
	"context"
	"fmt"
	"net"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/ferrymq/ferrymq/broker"
	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/protocols/amqp"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/certs"
)

// startAMQP opens the port of the AMQP door. It returns nil without --amqp.
func startAMQP(a httpAccess, open <-chan struct{}, sec *security, b *budget.Budget, version string, metrics prometheus.Registerer) (*amqp.Port, error) {
	c := a.conf
	if !c.HasAMQP() {
		return nil, nil
	}
	l, err := listenForDoor(open, c.AMQP, c.Dev.AMQP)
	if err != nil {
		return nil, fmt.Errorf("listen for --amqp: %w", err)
	}
	port := amqp.Open(l, amqp.Options{
		Node: amqpNode{a}, Address: c.AdvertiseClient, Version: version, Connections: filesOf(c).amqp,
		MessageMax: c.MessageBytes(), BodyMax: int(c.LargestBody()), Budget: b, TLS: sec.tls, Refusals: sec.refusals,
		QueueType: defaultQueueType(c), NoAnonymous: !c.OffersAnonymous(),
	})
	metrics.MustRegister(port.Metrics()...)
	return port, nil
}

// amqpNode implements amqp.Node.
type amqpNode struct{ httpAccess }

func (n amqpNode) AwaitReady(ctx context.Context) (*access.Rules, error) {
	b, err := n.broker()
	if err != nil {
		return nil, err
	}
	return b.AwaitReady(ctx)
}

func (n amqpNode) Login(name string, password access.Secret, confidential bool, remote string) (access.Principal, error) {
	return n.login(broker.Credentials{Named: &broker.NamedSecret{Name: name, Secret: password, Confidential: confidential}}, remote)
}

func (n amqpNode) LoginWithCertificate(role certs.Role, remote string) (access.Principal, error) {
	return n.login(broker.Credentials{Role: role}, remote)
}

func (n amqpNode) login(c broker.Credentials, remote string) (access.Principal, error) {
	b, err := n.broker()
	if err != nil {
		return access.Principal{}, err
	}
	return b.Authenticate(c, broker.ProtocolAMQP, remote)
}

func (n amqpNode) LoginFailed(remote string, why error) {
	if b, err := n.broker(); err == nil {
		b.LoginFailed("", broker.ProtocolAMQP, remote, why)
	}
}

func (n amqpNode) Dial(p access.Principal, remote string, c amqp.Client) (net.Conn, error) {
	return n.pipe(p, broker.ProtocolAMQP, remote, broker.AMQPClient(c))
}

func (n amqpNode) LeasedBody(ctx context.Context, id api.MessageID, size int) ([]byte, error) {
	b, err := n.broker()
	if err != nil {
		return nil, err
	}
	return b.LeasedBody(ctx, id, size)
}

func (n amqpNode) CountUnsent(messages int) {
	if b, err := n.broker(); err == nil {
		b.CountUnsent(messages)
	}
}

func (n amqpNode) MachineVersion() int {
	b, err := n.broker()
	if err != nil {
		return 0
	}
	return b.LowestVersion()
}

func (n amqpNode) FreeConnections() int {
	b, err := n.broker()
	if err != nil {
		return 0
	}
	return b.FreeConnections()
}
