//go:build linux && access

package access

import (
	"crypto/tls"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
	"github.com/ferrymq/ferrymq/transport"
)

// These tests are not parallel: they keep the processors busy, and one measures a time.

func TestSilentConnectionsDoNotKeepARestartedNodeOut(t *testing.T) {
	const silent = 1100
	// With accept, a connection can also fall silent after the plain preface of a node.
	c := startCluster(t, nodes.Options{Secure: true, Args: slices.Concat(patientRaft, []string{"--tls", "accept"})})
	beginnings := [][]byte{
		{}, {0x16, 3, 1, 2, 0}, // nothing, and a TLS handshake
		transport.AppendPreface(nil, transport.Preface{Kind: transport.KindPeer}),
		transport.AppendPreface(nil, transport.Preface{Kind: transport.KindRaft}),
	}
	occupy := func(n *nodes.Node) {
		for i := range silent {
			_, err := socketTo(t, n.Addr, nil).Write(beginnings[i%len(beginnings)])
			require.NoError(t, err)
		}
	}
	leader := c.leader()
	followers := slices.DeleteFunc(c.Nodes(), func(n *nodes.Node) bool { return n == leader })
	restarted := followers[0]
	// A busy machine delays any start: the best try counts.
	await(t, 2*patience, "a start within 2 s, while the silent connections are open", func() bool {
		occupy(leader)
		occupy(followers[1])
		require.NoError(t, restarted.Kill())
		began := time.Now()
		require.NoError(t, restarted.Start())
		await(t, patience, "the port is open", func() bool {
			nc, err := net.Dial("tcp", restarted.Addr)
			return err == nil && nc.Close() == nil
		})
		occupy(restarted)
		require.NoError(t, restarted.Ready(step(t)))
		took := time.Since(began)
		t.Logf("ready after %v", took)
		pending := func(n *nodes.Node) float64 { return c.metricSum(n, "ferry_server_pending_connections") }
		occupied := min(pending(leader), pending(followers[1])) >= silent
		await(t, 10*time.Second, "silent connections are closed", func() bool { return pending(leader) == 0 })
		return took < 2*time.Second && occupied
	})
}

func TestBadPacketsAndLoginsAreCountedButHardlyLogged(t *testing.T) {
	const rounds, perRound = 2000, 5
	c := startCluster(t, nodes.Options{Nodes: 1, Secure: true})
	n := c.Nodes()[0]
	_, secret, _ := strings.Cut(readCredentials(t, c.AddUser(c.t, "billing", "--publish", ">")).Token.Reveal(), ".")
	anonymous := tlsOf(t, c.Secure().CA())
	anonymous.CurvePreferences = []tls.CurveID{tls.X25519} // faster
	gossip, err := net.Dial("udp", n.Gossip())
	require.NoError(t, err)
	defer gossip.Close()
	lines := c.logged("\n")
	for i := range rounds {
		noise := fmt.Sprintf("noise %d %s", i, strings.Repeat("x", 40+i%50))
		_, err := gossip.Write([]byte(noise))
		require.NoError(t, err)
		for _, text := range []string{noise, "\x16" + noise} {
			nc := socketTo(t, n.Addr, nil)
			_, err := nc.Write([]byte(text))
			require.NoError(t, err)
			require.NoError(t, endOf(nc))
			nc.Close()
		}
		for _, config := range []*tls.Config{nil, anonymous} {
			nc := socketTo(t, n.Addr, config)
			require.Error(t, greet(nc, fmt.Sprintf("user%d.%s", i, secret)))
			nc.Close()
		}
	}
	await(t, patience, "all are counted", func() bool {
		return c.metricSum(n, "ferry_server_refused_total") >= rounds*(perRound-1) && c.metricSum(n, "ferry_broker_failed_logins_total") == rounds
	})
	require.NoError(t, n.Stop(step(t))) // which logs the last counts
	lines = c.logged("\n") - lines
	t.Logf("%d log lines", lines)
	require.Less(t, lines, 100)
}
