//go:build linux && access

package access

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
	"github.com/ferrymq/ferrymq/server/secure"
	"github.com/ferrymq/ferrymq/transport/api"
)

func TestReleasedClientAndDataWorkWithANodeWithoutUsers(t *testing.T) {
	t.Parallel()
	c := startCluster(t, nodes.Options{Nodes: 1, Binary: releasedBuild(t)})
	env := []string{"FERRY_URL=" + c.URL(0)}
	old := func(line string) string {
		return run(t, command(t, releasedBuild(t), env, strings.Fields(line)...)).ok(t)
	}
	old("topic create events")
	old("topic subscribe events work")
	old("publish events before --subject a")

	n := c.Nodes()[0]
	n.Use(thisBuild(t), nil)
	c.restart(n)
	c.awaitNewestVersion()
	old("health --http " + n.HTTP())
	old("publish events after --subject a")
	require.Contains(t, old("message browse work -o json"), "ready")
	require.Equal(t, "before\nafter\n", old("consume work --count 2 --idle 1m"))
	for _, line := range []string{"queue create other", "queue list", "explain other", "queue purge other", "queue delete other", "cluster status"} {
		old(line)
	}
}

// awaitNewestVersion waits until a cluster of this build has raised its machine version.
func (c *cluster) awaitNewestVersion() {
	c.t.Helper()
	await(c.t, patience, "the newest machine version", func() bool {
		_, g, err := c.Leader(step(c.t), c.admin)
		return err == nil && g.VersionNote == ""
	})
}

// restartAsLeader restarts a node, makes it the leader, and requires that no node has ended.
func (c *cluster) restartAsLeader(n *nodes.Node) {
	c.t.Helper()
	c.restart(n)
	await(c.t, patience, "leadership of "+n.Name, func() bool {
		return c.leader() == n || (c.admin.TransferShardLeader(step(c.t), api.MainShard, n.Name) == nil && c.leader() == n)
	})
	for _, other := range c.Nodes() {
		require.True(c.t, other.Running(), "%s has ended", other.Name)
	}
}

func TestUsersCanBeAddedAfterARollingUpgrade(t *testing.T) {
	t.Parallel()
	c := startCluster(t, nodes.Options{Binary: releasedBuild(t)})
	c.createQueues("orders")
	p := produce(t, dial(t, c.URL(0), ""), "orders", "shop")
	for _, n := range c.Nodes() {
		n.Use(thisBuild(t), nil)
		c.restartAsLeader(n)
		p.continues()
	}
	c.awaitNewestVersion()
	billing := c.AddUser(c.t, "billing", "--publish", "orders")
	ferry(t, billing, "publish", "orders", "hi").ok(t)
	ferry(t, billing, "queue", "purge", "orders").fails(t, exitRefused, "denied")
	c.ferry("user", "remove", "anonymous").fails(t, exitRefused, "--force")
	p.continues()
	requireStoredOnce(t, c.admin, "orders", p)
}

func TestReleasedClusterGetsTLSAndUsersWithoutAFailedPublish(t *testing.T) {
	t.Parallel()
	key := filepath.Join(t.TempDir(), "key")
	require.NoError(t, os.WriteFile(key, []byte(strings.Repeat("k", 32)), 0o600))
	c := startCluster(t, nodes.Options{Binary: releasedBuild(t), Args: []string{"--cluster-key-file", key}})
	c.createQueues("orders")
	plainConn, plainURL := dial(t, c.URL(0), ""), c.URL(0)
	plain := produce(t, plainConn, "orders", "plain")

	directory := secure.Folder(t.TempDir())
	args := []string{"secure", "init", "--dir", string(directory)}
	for _, n := range c.Nodes() {
		args = append(args, n.Name+"="+n.Addr)
	}
	ferry(t, "", args...).ok(t)
	for _, n := range c.Nodes() {
		n.Secure = directory.Node(n.Name)
		n.Use(thisBuild(t), []string{"--tls", "accept"})
		c.restartAsLeader(n)
		plain.continues()
	}

	// Clients move to TLS while the nodes accept both.
	anonymousConn := dial(t, c.URL(0), directory.CA(), client.WithName("forgotten"))
	anonymous := produce(t, anonymousConn, "orders", "anonymous")
	anonymous.continues()
	plain.stop()
	require.Nil(t, plain.failure.Load())
	plainConn.Close()
	c.admin.Close()
	c.admin = dial(t, "", directory.Admin())
	for _, n := range c.Nodes() {
		n.Use(thisBuild(t), nil)
		c.restart(n)
		anonymous.continues()
	}
	ferry(t, "", "publish", "orders", "no", "--url", plainURL).fails(t, exitRefused, "ferrys://")

	credentials := filepath.Join(t.TempDir(), "billing.cred")
	ferry(t, directory.Admin(), "user", "add", "billing", "--publish", "orders", "--out", credentials).ok(t)
	billing := produce(t, dial(t, "", credentials), "orders", "billing")
	billing.continues()
	left := ferry(t, directory.Admin(), "connection", "list", "--user", "anonymous").ok(t)
	require.Contains(t, left, "forgotten")
	require.NotContains(t, left, "billing")
	anonymous.continues()

	ferry(t, directory.Admin(), "user", "remove", "anonymous").ok(t)
	time.Sleep(2 * time.Second) // the promised time
	last := anonymous.confirmed.Load()
	ferry(t, directory.CA(), "publish", "orders", "no", "--url", c.URL(0)).fails(t, exitRefused, "denied")
	c.restart(c.leader())
	billing.continues()
	require.Equal(t, last, anonymous.confirmed.Load())
	anonymousConn.Close()
	requireStoredOnce(t, c.admin, "orders", plain, anonymous, billing)
}

// A secured cluster of the last release keeps its users through a rolling upgrade. It then
// refuses the certificate of a removed user, also after a restart and in a restored backup.
func TestRemovedUsersCertificateStaysRefusedAfterAnUpgrade(t *testing.T) {
	t.Parallel()
	c := newCluster(t, nodes.Options{Binary: releasedBuild(t), Secure: true})
	require.NoError(t, c.Start(step(t)))
	for _, n := range c.Nodes() { // for a moment they have machine version 2, which this client refuses
		await(t, patience, "the machine version of "+n.Name, func() bool { return c.ferry("whoami", "--url", n.URL()).code == 0 })
	}
	c.connect()
	c.createQueues("orders")
	p := produce(t, dial(t, "", c.AddUser(c.t, "billing", "--publish", "orders")), "orders", "shop")
	c.ferry("user", "add", "scraper", "--no-token", "--look", ">").ok(t)
	ferry(t, "", "secure", "cert", "scraper", "--user", "--dir", string(c.Secure())).ok(t)
	certificate := c.Secure().User("scraper")
	for _, n := range c.Nodes() {
		n.Use(thisBuild(t), nil)
		c.restartAsLeader(n)
		p.continues()
		ferry(t, certificate, "queue", "show", "orders").ok(t)
	}
	c.awaitNewestVersion()

	// The released program administers the users, and cannot lift the refusal.
	old := func(args ...string) {
		run(t, command(t, releasedBuild(t), []string{"FERRY_CREDENTIALS=" + c.Credentials()}, args...)).ok(t)
	}
	old("user", "remove", "scraper")
	added := c.ferry("user", "add", "scraper", "--no-token", "--look", ">")
	added.ok(t)
	require.Contains(t, added.err, "ferry user certificates scraper --allow")
	old("user", "grant", "scraper", "--admin")
	require.Regexp(t, "scraper .* refused", c.ferry("user", "list").ok(t))
	for _, n := range c.Nodes() {
		c.restart(n)
		ferry(t, certificate, "queue", "purge", "orders", "--url", n.URL()).fails(t, exitRefused, "certificates of user scraper are refused")
	}
	p.continues()
	requireStoredOnce(t, c.admin, "orders", p)

	backup := filepath.Join(t.TempDir(), "backup")
	c.ferry("backup", "create", backup).ok(t)
	restored := startCluster(t, nodes.Options{Nodes: 1, Secure: true})
	restored.ferry("backup", "restore", backup, "--access").ok(t)
	require.Contains(t, restored.ferry("user", "list", "-o", "json").ok(t), `"certificates_refused":true`)

	c.ferry("user", "certificates", "scraper", "--allow").ok(t)
	conn := dial(t, "", certificate)
	require.Equal(t, "scraper", conn.User())
	c.ferry("user", "certificates", "scraper", "--refuse").ok(t)
	await(t, patience, "the end of the connection", func() bool { return conn.State() != client.Connected })
}
