// Package amqptest starts nodes with --amqp inside of the process, and connects RabbitMQ's Go client to
// them. Like doortest, only an external test package of the door can use it.
package amqptest

import (
	"crypto/tls"
	"errors"
	"net/http"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/testkit/doortest"
	"github.com/ferrymq/ferrymq/internal/testkit/ports"
)

// Patience is how long a test waits for what must happen.
const Patience = time.Minute

// Node is a node with --amqp. It stops at the end of the test. Its Conn is a native client of the
// administrator.
type Node struct {
	*doortest.Node
	// URL has the login guest, which works only without users.
	URL string

	t testing.TB
}

// Start returns a cluster of one node without users and TLS. flags are further flags of ferry server.
func Start(t testing.TB, flags ...string) *Node {
	t.Helper()
	return wrap(t, doortest.Start(t, withPort(t, flags)...))
}

// StartSecure returns a cluster of one node that requires TLS and credentials: see AddUser and DialAs.
func StartSecure(t testing.TB, flags ...string) *Node {
	t.Helper()
	return wrap(t, doortest.StartSecure(t, withPort(t, flags)...))
}

// StartCluster returns three nodes without users and TLS.
func StartCluster(t testing.TB, flags ...string) []*Node {
	t.Helper()
	return startCluster(t, false, flags)
}

// StartSecureCluster returns three nodes that require TLS and credentials.
func StartSecureCluster(t testing.TB, flags ...string) []*Node {
	t.Helper()
	return startCluster(t, true, flags)
}

func startCluster(t testing.TB, secure bool, flags []string) (all []*Node) {
	for _, n := range doortest.StartCluster(t, secure, withPort(t, flags), withPort(t, flags), withPort(t, flags)) {
		all = append(all, wrap(t, n))
	}
	return all
}

func withPort(t testing.TB, flags []string) []string {
	return append([]string{"--amqp", ports.ForTest(t)}, flags...)
}

func wrap(t testing.TB, of *doortest.Node) *Node {
	n := &Node{Node: of, t: t}
	n.URL = "amqp://guest:guest@" + n.Config.AMQP + "/"
	if n.TLS() != nil {
		n.URL = "amqps://guest:guest@" + n.Config.AMQP + "/"
	}
	return n
}

// TLS returns new settings that trust the node, or nil if it has no certificate.
func (n *Node) TLS() *tls.Config {
	if n.Folder == "" {
		return nil
	}
	return n.Client.Transport.(*http.Transport).TLSClientConfig.Clone()
}

// TryDial connects with the given settings, and closes the connection at the end of the test.
func (n *Node) TryDial(c amqp.Config) (*amqp.Connection, error) {
	if c.TLSClientConfig == nil {
		c.TLSClientConfig = n.TLS()
	}
	conn, err := amqp.DialConfig(n.URL, c)
	if err != nil {
		return nil, err
	}
	n.t.Cleanup(func() { _ = conn.CloseDeadline(time.Now().Add(Patience)) }) // the test may have closed it
	return conn, nil
}

// Login returns the settings for a user. vhost may be "" for the default.
func Login(user, token, vhost string) amqp.Config {
	return amqp.Config{SASL: []amqp.Authentication{&amqp.PlainAuth{Username: user, Password: token}}, Vhost: vhost}
}

// DialAs connects as a user. vhost may be "" for the default.
func (n *Node) DialAs(user, token, vhost string) *amqp.Connection {
	n.t.Helper()
	conn, err := n.TryDial(Login(user, token, vhost))
	require.NoError(n.t, err)
	return conn
}

// Dial connects as guest.
func (n *Node) Dial() *amqp.Connection {
	n.t.Helper()
	return n.DialAs("guest", "guest", "")
}

// Channel returns a channel of a new connection of guest.
func (n *Node) Channel() *amqp.Channel {
	n.t.Helper()
	return Channel(n.t, n.Dial())
}

// Channel opens a channel.
func Channel(t testing.TB, conn *amqp.Connection) *amqp.Channel {
	t.Helper()
	ch, err := conn.Channel()
	require.NoError(t, err)
	return ch
}

// Receive returns the next value of a Go channel, and fails the test if none comes.
func Receive[T any](t testing.TB, from <-chan T) (v T) {
	t.Helper()
	var open bool
	select {
	case v, open = <-from:
		require.True(t, open, "it was closed while the test waited for a %T", v)
	case <-time.After(Patience):
		require.FailNow(t, "timeout", "no %T has come", v)
	}
	return v
}

// RequireError checks that the node has closed a channel or connection with a code, and a text that contains part.
func RequireError(t testing.TB, err error, code int, part string) {
	t.Helper()
	e, ok := errors.AsType[*amqp.Error](err)
	require.True(t, ok && e != nil, "want the code %d, got %v", code, err)
	require.Equal(t, code, e.Code, e.Reason)
	require.Contains(t, e.Reason, part)
}
