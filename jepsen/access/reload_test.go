//go:build linux && access

package access

import (
	"bytes"
	"crypto/tls"
	"io"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
	"github.com/ferrymq/ferrymq/server/secure"
	"github.com/ferrymq/ferrymq/transport/certs"
)

func TestReplacedCertificatesAreUsedWithoutABreak(t *testing.T) {
	t.Parallel()
	c := startCluster(t, nodes.Options{Secure: true, Args: patientRaft})
	shows := func(n *nodes.Node, certPEM []byte) {
		want, err := certs.Parse(certPEM)
		require.NoError(t, err)
		for _, addr := range []string{n.Addr, n.HTTP()} {
			nc := socketTo(t, addr, tlsOf(t, c.Credentials())).(*tls.Conn)
			require.NoError(t, nc.Handshake())
			require.Equal(t, want[0].SerialNumber, nc.ConnectionState().PeerCertificates[0].SerialNumber, addr)
			nc.Close()
		}
	}
	leader := c.leader()
	followers := slices.DeleteFunc(c.Nodes(), func(n *nodes.Node) bool { return n == leader })
	expiring, broken := followers[0], followers[1]
	old := secureFile(t, broken, certs.NodeCertFile)
	require.NotContains(t, c.ferry("cluster", "status").ok(t), "certificate")
	c.undisturbed(func() {
		require.NoError(t, c.Secure().IssueNode(secure.Node{Name: leader.Name}, 0))
		require.NoError(t, c.Secure().IssueNode(secure.Node{Name: expiring.Name}, 20*24*time.Hour))
		replaceSecureFile(t, broken, certs.NodeKeyFile, secureFile(t, leader, certs.NodeKeyFile))
		await(t, reloadTime, "all nodes have read their files", func() bool {
			return c.logged("certificates reloaded") == 2 && c.logged("the key does not fit the certificate") > 0
		})
		shows(leader, secureFile(t, leader, certs.NodeCertFile))
		shows(expiring, secureFile(t, expiring, certs.NodeCertFile))
		shows(broken, old)
		require.InDelta(t, 20, c.metricSum(expiring, "ferry_server_certificate_days_left"), 0.1)
		require.EqualValues(t, 1, c.metricSum(expiring, `ferry_node_warning{kind="certificate_expires"}`))
		require.EqualValues(t, 1, c.metricSum(broken, `ferry_node_warning{kind="reload_failed"}`))
		status := c.ferry("cluster", "status").ok(t)
		require.Contains(t, status, "ferry secure cert "+expiring.Name)
		require.Contains(t, status, "the key does not fit")

		require.NoError(t, c.Secure().IssueNode(secure.Node{Name: broken.Name}, 0))
		await(t, reloadTime, "the repaired files are read", func() bool { return c.logged("certificates reloaded") == 3 })
		shows(broken, secureFile(t, broken, certs.NodeCertFile))
		require.NotContains(t, c.ferry("cluster", "status").ok(t), "the key does not fit")
	})
}

func TestRemovedCAEndsItsConnections(t *testing.T) {
	t.Parallel()
	c := newCluster(t, nodes.Options{Nodes: 1, Secure: true, Args: patientRaft})
	n := c.Nodes()[0]
	second, err := certs.NewAuthority()
	require.NoError(t, err)
	first := secureFile(t, n, certs.CAFile)
	replaceSecureFile(t, n, certs.CAFile, slices.Concat(first, second.CertPEM()))
	c.start()
	cert, key, err := second.IssueUser("admin", 0)
	require.NoError(t, err)
	config, err := certs.ClientConfig(first, cert, key, "localhost")
	require.NoError(t, err)
	config.SessionTicketsDisabled, config.ClientSessionCache = false, tls.NewLRUClientSessionCache(1)

	c.undisturbed(func() {
		user, web := socketTo(t, n.Addr, config), socketTo(t, n.HTTP(), config)
		require.NoError(t, greet(user, ""))
		_, err = io.WriteString(web, "GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n")
		require.NoError(t, err)
		_, err = web.Read(make([]byte, 1))
		require.NoError(t, err)
		_, hasTicket := config.ClientSessionCache.Get("localhost")
		require.False(t, hasTicket)

		replaceSecureFile(t, n, certs.CAFile, first)
		removed := time.Now()
		require.NoError(t, endOf(user))
		require.NoError(t, endOf(web))
		require.Less(t, time.Since(removed), reloadTime)
		await(t, patience, "the reason is logged", func() bool { return c.logged(`not trusted any more" node=n1 connections=2`) == 1 })
		require.ErrorContains(t, greet(socketTo(t, n.Addr, config), ""), "bad certificate")
	})
}

func TestClusterKeyChangesUnderLoad(t *testing.T) {
	t.Parallel()
	c := startCluster(t, nodes.Options{Secure: true, Args: patientRaft})
	oldKey, newKey := secureFile(t, c.Nodes()[0], certs.ClusterKeyFile), bytes.Repeat([]byte("new key "), 8)
	c.undisturbed(func() {
		for _, change := range []func(*nodes.Node){
			func(n *nodes.Node) { replaceSecureFile(t, n, certs.AcceptedKeyFile, newKey) },
			func(n *nodes.Node) {
				replaceSecureFile(t, n, certs.ClusterKeyFile, newKey)
				replaceSecureFile(t, n, certs.AcceptedKeyFile, oldKey)
			},
			func(n *nodes.Node) { require.NoError(t, os.Remove(filepath.Join(n.Secure, certs.AcceptedKeyFile))) },
		} {
			before := c.logged("cluster keys changed")
			for _, n := range c.Nodes() {
				change(n)
			}
			await(t, reloadTime, "all nodes have read the keys", func() bool { return c.logged("cluster keys changed") == before+3 })
		}
	})
	require.Zero(t, c.logged("could decrypt"))

	n := c.Nodes()[2]
	require.EqualValues(t, 1, c.metricSum(n, "ferry_server_cluster_key"))
	require.NoError(t, n.Stop(step(t)))
	replaceSecureFile(t, n, certs.ClusterKeyFile, oldKey)
	links := c.logged("link is up")
	require.NoError(t, n.Start())
	await(t, patience, "gossip and links with the old key fail", func() bool { return c.logged("could decrypt") > 0 && c.logged("proof is wrong") > 0 })
	require.Equal(t, links, c.logged("link is up"))
	require.NoError(t, n.Kill())
	replaceSecureFile(t, n, certs.ClusterKeyFile, newKey)
	c.restart(n)
}
