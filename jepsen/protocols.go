//go:build linux

package jepsen

import (
	"context"
	"crypto/tls"
	"errors"
	"net"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/jepsen/workload"
	"github.com/ferrymq/ferrymq/transport/certs"
)

// dialAMQP connects to the i-th node's port for AMQP. With users, it uses TLS and the token of the workloads.
func (a *arena) dialAMQP(ctx context.Context, i int) (l workload.AMQPLink, err error) {
	m := a.machines[i%len(a.machines)]
	l = workload.AMQPLink{Node: m.Name, User: "guest", Password: "guest"}
	var login client.Credentials
	if l.Conn, login, err = a.dialPort(ctx, m.AMQP()); a.credentials.workloads != "" {
		l.User, l.Password = workloadUser, login.Token.Reveal()
	}
	return l, err
}

// dialSQS connects to the i-th node's port for SQS.
func (a *arena) dialSQS(ctx context.Context, i int) (net.Conn, error) {
	conn, _, err := a.dialPort(ctx, a.machines[i%len(a.machines)].API())
	return conn, err
}

// dialPort returns a connection that ends with the run. With users, it uses TLS and also returns the
// credentials of the workloads.
func (a *arena) dialPort(ctx context.Context, addr string) (conn net.Conn, login client.Credentials, err error) {
	if conn, err = new(net.Dialer).DialContext(ctx, "tcp", addr); err != nil {
		return nil, login, err
	}
	if err := a.clients.add(conn); err != nil || a.credentials.workloads == "" {
		return conn, login, err
	}
	if login, err = client.ReadCredentials(a.credentials.workloads); err != nil {
		return nil, login, errors.Join(err, conn.Close())
	}
	host, _, _ := net.SplitHostPort(addr) // it was just dialled
	config, err := certs.ClientConfig(login.CA, nil, nil, host)
	if err != nil {
		return nil, login, errors.Join(err, conn.Close())
	}
	return tls.Client(conn, config), login, nil
}

// readAWSKeys gets the keys with which the workloads sign SQS requests.
func (a *arena) readAWSKeys(ctx context.Context) error {
	conn, err := client.Dial(ctx, a.cluster.URL(0), client.WithCredentials(a.credentials.workloads))
	if err != nil {
		return err
	}
	a.awsKeys, err = conn.Internal().AWSKeys(ctx)
	return errors.Join(err, conn.Close())
}
