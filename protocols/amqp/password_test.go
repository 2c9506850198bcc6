package amqp_test

import (
	"bytes"
	"path/filepath"
	"testing"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/amqptest"
	"github.com/ferrymq/ferrymq/transport/access"
)

func changeExtras(t *testing.T, n *amqptest.Node, change func(*access.Extras)) {
	_, err := n.Conn.ChangeExtras(t.Context(), func(_ *access.Document, x *access.Extras) error {
		change(x)
		return nil
	})
	require.NoError(t, err)
}

// setPassword gives the user app a password for the login name svc.orders.
func setPassword(t *testing.T, n *amqptest.Node, password string) {
	p := amqptest.Password(t, "svc.orders", "app", password)
	changeExtras(t, n, func(x *access.Extras) { x.SetPassword(p) })
}

func addVhost(t *testing.T, n *amqptest.Node, name string) {
	changeExtras(t, n, func(x *access.Extras) {
		x.SetVhost(access.Vhost{Name: name})
		x.SetPolicy(access.Policy{Vhost: name, Name: "p", Pattern: "^none$", ApplyTo: "queues", Definition: []byte(`{"max-length":9}`)})
	})
}

func requireUserID(t *testing.T, conn *amqp.Connection, id string) {
	ch, deliveries := consume(t, conn)
	require.NoError(t, ch.Publish("", "q", false, false, amqp.Publishing{UserId: id}))
	require.Equal(t, id, amqptest.Receive(t, deliveries).UserId)
}

func TestAnyLoginIsAnonymousUntilThereIsAnotherUser(t *testing.T) {
	t.Parallel()
	n := amqptest.Start(t)
	n.SetUser(access.OpenDocument().Users[0])
	requireUserID(t, n.DialAs("svc.orders", "any", "/"), "svc.orders")
	n.SetUser(*app())
	require.Contains(t, refusal(t, n, false, "svc.orders", "any", "/"), "403 ")
	require.Equal(t, "open", refusal(t, n, false, "guest", "guest", "/"))
}

func TestPasswordWorksAtEveryNodeUntilItIsChanged(t *testing.T) {
	t.Parallel()
	nodes := amqptest.StartCluster(t)
	first := nodes[0]
	addVhost(t, first, "/")
	_, err := first.Conn.CreateShard(t.Context(), "far", client.ShardSettings{Replicas: 1})
	require.NoError(t, err)
	_, err = first.Conn.AssignNames(t.Context(), "far", "q")
	require.NoError(t, err)
	addVhost(t, nodes[1], "/shop")
	for _, n := range nodes {
		require.NoFileExists(t, filepath.Join(n.Config.Data, "has-users"))
	}

	own := []string{access.DefaultVhost}
	token := first.AddUser(&access.User{Name: "app", Publish: own, Consume: own, Manage: own})
	setPassword(t, first, "old")
	requireUserID(t, first.DialAs("svc.orders", "old", "/"), "svc.orders")
	native := first.Connect(client.WithCredentials(first.Credentials(token)))
	require.ErrorIs(t, native.CreateQueue(t.Context(), "vhost.shop.q", client.QueueSettings{}), client.ErrDenied)
	x, err := native.Extras(t.Context())
	require.NoError(t, err)
	require.Len(t, x.Policies, 1)
	require.Equal(t, access.Extras{Vhosts: []access.Vhost{{Name: "/"}}, Policies: x.Policies}, x)
	require.Equal(t, access.AnonymousUser, x.Policy("/", "p").Owner)

	var closed []<-chan *amqp.Error
	for _, n := range nodes {
		closed = append(closed, closing(n.DialAs("svc.orders", "old", "/")))
	}
	setPassword(t, nodes[2], "new")
	for _, c := range closed {
		amqptest.RequireError(t, amqptest.Receive(t, c), amqp.ConnectionForced, "the login of user app has ended")
	}
	require.Equal(t, "open", refusal(t, first, false, "svc.orders", "new", "/"))
	require.Contains(t, refusal(t, first, false, "svc.orders", "old", "/"), "403 ")
}

func TestRestoreBringsPoliciesAlwaysAndPasswordsWithTheUsers(t *testing.T) {
	t.Parallel()
	from := amqptest.Start(t)
	_, err := from.Conn.CreateShard(t.Context(), "far", client.ShardSettings{Replicas: 1})
	require.NoError(t, err)
	from.SetUser(*app())
	setPassword(t, from, "secret")
	addVhost(t, from, "saved")
	var backup bytes.Buffer
	require.NoError(t, from.Conn.Backup(t.Context(), &backup, nil))
	for users, options := range [][]client.RestoreOption{nil, {client.RestoreAccess()}} {
		n := amqptest.Start(t)
		addVhost(t, n, "own")
		require.NoError(t, n.Conn.Restore(t.Context(), bytes.NewReader(backup.Bytes()), int64(backup.Len()), nil, options...))
		a, err := n.Conn.Access(t.Context())
		require.NoError(t, err)
		require.Equal(t, users > 0, a.Revision > 0)
		require.Len(t, a.Extras.Passwords, users)
		require.Len(t, a.Extras.Policies, 2)
		require.Equal(t, []access.Vhost{{Name: "own"}, {Name: "saved"}}, a.Extras.Vhosts)
		require.Eventually(t, func() bool { return refusal(t, n, false, "svc.orders", "secret", "/") == "open" }, amqptest.Patience, 50*time.Millisecond)
	}
}
