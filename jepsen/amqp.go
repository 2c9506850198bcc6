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
	addr := m.AMQP()
	l = workload.AMQPLink{Node: m.Name, User: "guest", Password: "guest"}
	if l.Conn, err = new(net.Dialer).DialContext(ctx, "tcp", addr); err != nil {
		return l, err
	}
	if err := a.clients.add(l.Conn); err != nil || a.credentials.workloads == "" {
		return l, err
	}
	login, err := client.ReadCredentials(a.credentials.workloads)
	if err != nil {
		return l, errors.Join(err, l.Close())
	}
	host, _, _ := net.SplitHostPort(addr) // it was just dialled
	config, err := certs.ClientConfig(login.CA, nil, nil, host)
	if err != nil {
		return l, errors.Join(err, l.Close())
	}
	l.Conn, l.User, l.Password = tls.Client(l.Conn, config), workloadUser, login.Token.Reveal()
	return l, nil
}
