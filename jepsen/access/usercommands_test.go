//go:build linux && access

package access

import (
	"context"
	"net/http"
	"net/http/cookiejar"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
	"github.com/ferrymq/ferrymq/transport/access"
)

func TestUserWhoLosesOneQueueContinuesWithTheOther(t *testing.T) {
	t.Parallel()
	c := startCluster(t, nodes.Options{Secure: true})
	c.createQueues("kept", "lost")
	conn := dial(t, "", c.AddUser(c.t, "worker", "--consume", "kept", "--publish", "kept"))
	var last atomic.Value
	handle := func(_ context.Context, d *client.Delivery) error {
		last.Store(string(d.Body))
		return nil
	}
	kept, err := conn.Consume(step(t), "kept", handle)
	require.NoError(t, err)
	for _, body := range []string{"one", "two", "three", "four"} {
		c.ferry("user", "grant", "worker", "--consume", "lost").ok(t)
		lost, err := conn.Consume(step(t), "lost", handle)
		require.NoError(t, err)

		require.Equal(t, "rights of worker: publish kept; consume kept\n", c.ferry("user", "revoke", "worker", "--consume", "lost").ok(t))
		<-lost.Done()
		require.ErrorIs(t, lost.Err(), client.ErrDenied)
		_, err = conn.Publish(step(t), "kept", client.Message{Body: []byte(body)})
		require.NoError(t, err)
		await(t, patience, "a delivery from the other queue", func() bool { return last.Load() == body })
		require.NoError(t, kept.Err())
	}
}

func TestTokenIsReplacedWithoutAGap(t *testing.T) {
	t.Parallel()
	c := startCluster(t, nodes.Options{Secure: true})
	c.createQueues("orders", "idle")
	path, oldPath := c.AddUser(c.t, "billing", "--publish", "orders", "--consume", "idle"), filepath.Join(t.TempDir(), "old.cred")
	old := readCredentials(t, path)
	require.NoError(t, old.Write(oldPath))
	running := produce(t, dial(t, "", path), "orders", "running") // has logged in with the old token
	_, forgotten := background(t, command(t, thisBuild(t), nil, "consume", "idle", "--follow", "--credentials", oldPath))
	await(t, patience, "the consumer", func() bool {
		q, err := c.admin.Queue(step(t), "idle")
		return err == nil && q.Consumers == 1
	})

	c.ferry("user", "token", "billing", "--out", path).ok(t)
	c.ferry("user", "token", "billing").fails(t, exitRefused, "--remove")
	var disturbed atomic.Bool
	conn := dial(t, "", path, client.WithStateFunc(func(_ client.State, err error) { disturbed.CompareAndSwap(false, err != nil) }))
	fresh := produce(t, conn, "orders", "fresh")
	fresh.continues()
	ferry(t, oldPath, "publish", "orders", "both are valid").ok(t)

	id, err := access.ParseToken(old.Token)
	require.NoError(t, err)
	c.ferry("user", "token", "billing", "--remove", id.Token).ok(t)
	time.Sleep(2 * time.Second) // the promised time
	ferry(t, oldPath, "publish", "orders", "no").fails(t, exitRefused, "denied")
	await(t, patience, "the consumer with the old token reports it", func() bool { return strings.Contains(readFile(t, forgotten), "denied") })
	fresh.continues()
	running.continues()
	require.False(t, disturbed.Load(), "the service with the new token has lost its connection or session")
	requireStoredOnce(t, c.admin, "orders", running, fresh)
}

func TestNewCredentialsWorkAtOnceOnEveryNode(t *testing.T) {
	t.Parallel()
	c := startCluster(t, nodes.Options{Secure: true})
	for _, n := range c.Nodes() {
		for _, user := range []string{"first-" + n.Name, "second-" + n.Name, "third-" + n.Name} {
			require.Equal(t, user, dial(t, n.URL(), c.AddUser(c.t, user), client.WithFollowLeader(false)).User())
		}
	}
}

func TestClientContinuesAsTheNewUserOfItsFile(t *testing.T) {
	t.Parallel()
	c := startCluster(t, nodes.Options{Nodes: 1, Secure: true})
	c.createQueues("orders")
	path := c.AddUser(c.t, "first", "--consume", "orders")
	conn := dial(t, "", path)
	var delivered atomic.Bool
	_, err := conn.Consume(step(t), "orders", func(context.Context, *client.Delivery) error {
		delivered.Store(true)
		return nil
	})
	require.NoError(t, err)
	require.NoError(t, os.Rename(c.AddUser(c.t, "second", "--consume", "orders"), path))
	c.restart(c.Nodes()[0])
	c.ferry("publish", "orders", "hi").ok(t)
	await(t, patience, "a delivery", delivered.Load)
	require.Equal(t, "second", conn.User())
}

func TestAdminGetsInAfterAllUsersAreDeleted(t *testing.T) {
	t.Parallel()
	c := startCluster(t, nodes.Options{Nodes: 1, Secure: true})
	operator := c.AddUser(c.t, "operator", "--admin")
	file := func(text string) string {
		path := filepath.Join(t.TempDir(), "access.json")
		require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
		return path
	}
	saved, none := file(c.ferry("access", "show").ok(t)), file(`{"users": []}`)
	require.Equal(t, "no changes\n", c.ferry("access", "apply", "-f", saved).ok(t))
	require.Equal(t, "user operator would be removed\n", c.ferry("access", "apply", "-f", none, "--dry-run").ok(t))
	ferry(t, operator, "access", "apply", "-f", none).fails(t, exitRefused, "--force")
	require.Equal(t, "user operator removed\n", c.ferry("access", "apply", "-f", none).ok(t))

	c.restart(c.Nodes()[0])
	ferry(t, c.Secure().CA(), "queue", "list", "--url", c.URL(0)).fails(t, exitRefused, "denied")
	require.Equal(t, "[]\n", c.ferry("user", "list", "-o", "json").ok(t))
	require.Equal(t, "user operator added\n", c.ferry("access", "apply", "-f", saved).ok(t))
	ferry(t, operator, "user", "list").fails(t, exitRefused, "denied") // the file has no tokens

	// Even admin.cred may be lost, as long as the key of the authority is not.
	require.NoError(t, os.Remove(c.Credentials()))
	ferry(t, "", "secure", "cert", "admin", "--dir", string(c.Secure()), "--url", c.URL(0)).ok(t)
	c.ferry("user", "token", "operator", "--out", operator).ok(t)
	ferry(t, operator, "user", "list").ok(t)
}

func TestEveryKindOfCommandUsesTheCredentials(t *testing.T) {
	t.Parallel()
	c := startCluster(t, nodes.Options{Nodes: 1, Secure: true})
	tester := c.AddUser(c.t, "tester", "--publish", ">", "--consume", ">", "--manage", ">", "--look", ">")
	t.Run("bench", func(t *testing.T) {
		ferry(t, tester, "bench", "--workload", "e2e", "--connections", "1", "--rate", "200", "--count", "50").ok(t)
	})
	t.Run("design", func(t *testing.T) {
		r := ferry(t, tester, "design", "--rate", "50", "--handler", "20ms", "--try", "2s")
		require.Contains(t, r.out, "Tried with", r.err) // the verdict depends on the load of the machine
	})
	t.Run("console", func(t *testing.T) {
		_, output := background(t, command(t, thisBuild(t), nil, "console", "--credentials", tester))
		await(t, patience, "the address", func() bool { return strings.Contains(readFile(t, output), "\n") })
		address := strings.Fields(readFile(t, output))[0]
		for _, status := range []int{http.StatusOK, http.StatusForbidden} { // the address works once
			jar, err := cookiejar.New(nil)
			require.NoError(t, err)
			response, err := (&http.Client{Jar: jar}).Get(address)
			require.NoError(t, err)
			require.NoError(t, response.Body.Close())
			require.Equal(t, status, response.StatusCode)
		}
	})
	t.Run("certificate", func(t *testing.T) {
		ferry(t, "", "secure", "cert", "reader", "--user", "--dir", string(c.Secure())).ok(t)
		ferry(t, c.Secure().User("reader"), "queue", "list").fails(t, exitRefused, "denied")
		ferry(t, c.Credentials(), "user", "add", "reader", "--no-token", "--look", ">").ok(t)
		ferry(t, c.Credentials(), "user", "limit", "reader", "--connections", "7").ok(t)
		ferry(t, c.Secure().User("reader"), "queue", "list").ok(t)
		require.Regexp(t, `reader +look > +7`, ferry(t, c.Credentials(), "user", "list").ok(t))
	})
	t.Run("certificate of another cluster", func(t *testing.T) {
		path := newCluster(t, nodes.Options{Nodes: 1, Secure: true}).Credentials()
		ferry(t, path, "queue", "list", "--url", c.URL(0)).fails(t, exitRefused, "not trusted")
		foreign := readCredentials(t, path)
		foreign.URL, foreign.CA = c.URL(0), readCredentials(t, tester).CA
		require.NoError(t, foreign.Write(path))
		for range 10 { // the node's alert races with the client's first frames
			ferry(t, path, "queue", "list").fails(t, exitRefused, "refuses the user's certificate")
		}
	})
	t.Run("unwritable file", func(t *testing.T) {
		before := ferry(t, c.Credentials(), "user", "list").ok(t)
		ferry(t, c.Credentials(), "user", "token", "tester", "--out", t.TempDir()+"/missing/x").fails(t, 1, "got no credentials")
		require.Equal(t, before, ferry(t, c.Credentials(), "user", "list").ok(t))
	})
	t.Run("backup", func(t *testing.T) {
		file := filepath.Join(t.TempDir(), "backup")
		ferry(t, c.Credentials(), "backup", "create", file).ok(t)
		other := startCluster(t, nodes.Options{Nodes: 1, Secure: true})
		r := other.ferry("backup", "restore", file)
		r.ok(t)
		require.Contains(t, r.err, "--access")
		require.NotContains(t, other.ferry("user", "list").ok(t), "tester")
		other.ferry("backup", "restore", file, "--access").ok(t)
		require.Contains(t, other.ferry("user", "list").ok(t), "tester")
	})
}

func TestExpiringTokenIsAnnouncedAndEndsItsConsumer(t *testing.T) {
	t.Parallel()
	c := startCluster(t, nodes.Options{Secure: true})
	c.createQueues("orders")
	c.AddUser(c.t, "lasting", "--consume", "orders", "--expires", "8760h")
	require.NotContains(t, c.ferry("cluster", "status").ok(t), "token_expires")
	k, err := dial(t, "", c.AddUser(c.t, "billing", "--consume", "orders", "--expires", "20s")).
		Consume(t.Context(), "orders", func(context.Context, *client.Delivery) error { return nil })
	require.NoError(t, err)

	// The token that has the warning lasts longer than the test, however slow the machine is.
	_, err = c.admin.ChangeAccess(step(t), func(d *access.Document) error {
		d.User("lasting").Tokens[0].Created = time.Now().Add(-365 * 24 * time.Hour)
		d.User("lasting").Tokens[0].Expires = time.Now().Add(24 * time.Hour)
		return nil
	})
	require.NoError(t, err)
	await(t, patience, "one warning", func() bool { return strings.Count(c.ferry("cluster", "status").ok(t), "warning token_expires") == 1 })
	for _, n := range c.Nodes() {
		await(t, patience, "the log of "+n.Name, func() bool { return strings.Contains(readFile(t, n.Log), "lasting.") })
	}

	await(t, 2*patience, "the end of the consumer", func() bool { return k.Err() != nil })
	<-k.Done()
	require.ErrorIs(t, k.Err(), client.ErrDenied)
	require.ErrorContains(t, k.Err(), "the token has expired")
	t.Log(k.Err())
	require.InDelta(t, 1, c.metricSum(c.Nodes()[0], "ferry_server_token_days_left"), 0.1)
}
