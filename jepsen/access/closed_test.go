//go:build linux && access

package access

import (
	"errors"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
	"github.com/ferrymq/ferrymq/transport/api"
)

// anonymousHello returns the answer of a node to a client without TLS and credentials.
func anonymousHello(n *nodes.Node) error {
	nc, err := net.DialTimeout("tcp", n.Addr, patience)
	if err != nil {
		return err
	}
	defer nc.Close()
	return greet(nc, "")
}

// startAlone starts a node, and returns its first answer to anonymousHello once it serves clients.
func startAlone(t *testing.T, n *nodes.Node) (err error) {
	t.Helper()
	require.NoError(t, n.Start())
	await(t, patience, "an answer", func() bool {
		err = anonymousHello(n)
		return err == nil || errors.Is(err, api.CodeDenied) || errors.Is(err, api.CodeNoLeader)
	})
	return err
}

func TestSecuredClusterIsClosedFromItsStartAndAfterRecovery(t *testing.T) {
	t.Parallel()
	c := newCluster(t, nodes.Options{Secure: true, Args: []string{"--tls", "accept"}})
	n := c.Nodes()[0]
	require.ErrorIs(t, startAlone(t, n), api.CodeNoLeader)
	for _, other := range c.Nodes()[1:] {
		require.NoError(t, other.Start())
	}
	staysClosed := func() bool {
		err := anonymousHello(n)
		require.Error(t, err)
		return errors.Is(err, api.CodeDenied)
	}
	await(t, patience, "the first entry", staysClosed)
	require.NoError(t, c.Ready(step(t)))
	user := c.AddUser(c.t, "u", "--manage=q")
	for _, n := range c.Nodes() {
		require.NoError(t, n.Kill())
	}
	ownData := func(uid int) {
		require.NoError(t, filepath.WalkDir(n.Data, func(path string, _ fs.DirEntry, err error) error {
			return errors.Join(err, os.Chown(path, uid, -1))
		}))
	}
	ownData(65532)
	ferry(t, "", "cluster", "recover", "--force", "--data", n.Data).fails(t, 1, "belongs to another user")
	ownData(os.Geteuid())
	recovered := ferry(t, "", "cluster", "recover", "--force", "--data", n.Data)
	recovered.ok(t)
	require.Contains(t, recovered.err, "It has 1 user, at revision 2. Clients need credentials.")
	require.NoError(t, n.Start())
	await(t, patience, "the recovered cluster", staysClosed)
	ferry(t, user, "queue", "create", "q").ok(t)
}

func TestRestartedNodeWithoutALeaderIsOpenOnlyIfItHasNoUsers(t *testing.T) {
	t.Parallel()
	c := startCluster(t, nodes.Options{Nodes: 2})
	restartAlone := func() error {
		for _, n := range c.Nodes() {
			require.NoError(t, n.Kill())
		}
		return startAlone(t, c.Nodes()[0])
	}
	require.NoError(t, restartAlone())
	ferry(t, "", "cluster", "recover", "--data", c.Nodes()[1].Data).fails(t, 1, "the new cluster is open to all")
	c.restart(c.Nodes()[1])
	c.AddUser(c.t, "root", "--admin")
	c.ferry("user", "remove", "anonymous").ok(t)
	require.ErrorIs(t, restartAlone(), api.CodeNoLeader)
}

func TestUnusedClusterKeepsAnonymousWhenItGetsTLS(t *testing.T) {
	t.Parallel()
	n := newCluster(t, nodes.Options{Nodes: 1, Secure: true}).Nodes()[0]
	directory := n.Secure
	n.Secure = ""
	for range 2 {
		require.NoError(t, n.Start())
		require.NoError(t, n.Ready(step(t)))
		require.NoError(t, anonymousHello(n))
		require.NoError(t, n.Kill())
		n.Secure = directory
		n.Use(thisBuild(t), []string{"--tls", "accept"})
	}
}

func TestRestoreNeverOpensAClosedCluster(t *testing.T) {
	t.Parallel()
	// Both backups have the queue q with one message. The old one is of machine version 1, which has no users.
	backups := map[string]string{"old": "testdata/version1.ferry", "users": filepath.Join(t.TempDir(), "users")}
	open := startCluster(t, nodes.Options{Nodes: 1})
	open.createQueues("q")
	open.store("q")
	open.AddUser(t, "saved", "--look=q") // anonymous stays an administrator
	open.ferry("backup", "create", backups["users"]).ok(t)

	c := startCluster(t, nodes.Options{Secure: true, Args: []string{"--tls", "accept"}})
	c.AddUser(c.t, "present", "--look=q")
	for _, x := range []struct{ backup, flag, user string }{{"old", "--access", "present"}, {"users", "--access=false", "present"}, {"users", "--access", "saved"}} {
		c.ferry("backup", "restore", backups[x.backup], x.flag).ok(t)
		c.restart(c.leader())
		require.Equal(t, "m", strings.TrimSpace(c.ferry("consume", "q", "--count", "1").ok(t)))
		a, err := c.admin.Access(step(t))
		require.NoError(t, err)
		require.Len(t, a.Document.Users, 1)
		require.Equal(t, x.user, a.Document.Users[0].Name)
		for _, n := range c.Nodes() {
			require.Error(t, anonymousHello(n))
		}
		c.ferry("queue", "delete", "q").ok(t)
	}
}
