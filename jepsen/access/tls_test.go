//go:build linux && access

package access

import (
	"bytes"
	"crypto/hkdf"
	"crypto/sha256"
	"crypto/tls"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/companyca"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
	"github.com/ferrymq/ferrymq/server/secure"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/certs"
)

func TestRelaySeesNoSecretAndCannotChangeAByte(t *testing.T) {
	t.Parallel()
	const queue, messages = "confidential.queue", 1000
	body := strings.Repeat("confidential body ", 20)
	c := newCluster(t, nodes.Options{Secure: true})
	var ofNodes, ofClients []*tap
	for _, n := range c.Nodes() {
		node, user := newTap(t, n.Addr), newTap(t, n.Addr)
		n.Use(thisBuild(t), []string{"--advertise", node.addr, "--advertise-client", user.addr})
		ofNodes, ofClients = append(ofNodes, node), append(ofClients, user)
	}
	c.start()
	c.createQueues(queue)
	credentials := c.AddUser(c.t, "confidential-user", "--publish", queue, "--consume", queue)
	token := readCredentials(t, credentials).Token.Reveal()
	follower := 0 // so that node links carry the messages too
	if c.leader() == c.Nodes()[0] {
		follower = 1
	}
	conn := dial(t, "ferrys://"+ofClients[follower].addr, credentials, client.WithFollowLeader(false))
	batch := make([]client.Message, messages)
	for i := range batch {
		batch[i].Body = []byte(body)
	}
	_, err := conn.PublishBatch(step(t), queue, batch)
	require.NoError(t, err)
	received := 0
	for d, err := range conn.Messages(step(t), queue, client.WithoutAcks()) {
		require.NoError(t, err)
		require.Equal(t, body, string(d.Body))
		if received++; received == messages {
			break
		}
	}
	for _, taps := range [][]*tap{ofNodes, ofClients} {
		var all []byte
		for _, p := range taps {
			all = append(all, p.recorded()...)
		}
		require.Greater(t, len(all), 2*messages*len(body), "the messages took another way")
		for _, secret := range []string{"confidential", token[len(token)-20:], "FERRY\x00"} {
			require.False(t, bytes.Contains(all, []byte(secret)), "the relay saw %q", secret)
		}
	}

	p := newTap(t, c.Nodes()[0].Addr)
	nc := socketTo(t, p.addr, tlsOf(t, credentials))
	require.NoError(t, greet(nc, token))
	p.damage.Store(true)
	_, err = nc.Write(transport.AppendFrame(nil, transport.Frame{Op: transport.OpPing}))
	for err == nil {
		err = nextRefusal(nc)
	}
	require.ErrorContains(t, err, "bad record MAC")

	before := c.logged("bad record MAC")
	ofNodes[2].damage.Store(true) // the other nodes dial their links to this one
	await(t, patience, "a connection between nodes ends", func() bool { return c.logged("bad record MAC") > before && !ofNodes[2].damage.Load() })
	_, err = conn.Publish(step(t), queue, batch[0])
	require.NoError(t, err)
}

func TestWrongSchemeIsNamedAndLeaksNoToken(t *testing.T) {
	t.Parallel()
	secured := startCluster(t, nodes.Options{Nodes: 1, Secure: true})
	args := []string{"queue", "list", "--url", "ferry://" + secured.Nodes()[0].Addr}
	ferry(t, "", args...).fails(t, exitRefused, "ferrys://")
	old := run(t, command(t, releasedBuild(t), []string{"FERRY_TIMEOUT=3s"}, args...))
	require.NotZero(t, old.code)
	require.Contains(t, old.err, "ferrys://")

	credentials := secured.AddUser(secured.t, "billing", "--publish", ">")
	for _, build := range []string{thisBuild(t), releasedBuild(t)} {
		p := newTap(t, startCluster(t, nodes.Options{Nodes: 1, Binary: build}).Nodes()[0].Addr)
		r := ferry(t, credentials, "queue", "list", "--timeout", "3s", "--url", "ferrys://"+p.addr)
		require.NotZero(t, r.code)
		require.Contains(t, r.err, "does not use TLS")
		require.NotEmpty(t, p.recorded())
		require.NotContains(t, string(p.recorded()), "billing")
		require.NotContains(t, string(p.recorded()), "FERRY\x00")
	}
}

func TestLinksNeedANodesCertificateAndTheClusterKey(t *testing.T) {
	t.Parallel()
	c := startCluster(t, nodes.Options{Nodes: 1, Secure: true})
	n := c.Nodes()[0]
	key, err := hkdf.Key(sha256.New, bytes.TrimSpace(secureFile(t, n, certs.ClusterKeyFile)), nil, "ferrymq link", 32)
	require.NoError(t, err)
	require.NoError(t, c.Secure().IssueNode(secure.Node{Name: "n0", Hosts: []string{"localhost"}}, 0))
	other := &nodes.Node{Secure: c.Secure().Node("n0")}
	asNode, err := certs.ClientConfig(secureFile(t, n, certs.CAFile), secureFile(t, other, certs.NodeCertFile), secureFile(t, other, certs.NodeKeyFile), "")
	require.NoError(t, err)

	for _, kind := range []transport.Kind{transport.KindPeer, transport.KindRaft} {
		preface := transport.Preface{Kind: kind}
		for config, want := range map[*tls.Config]string{
			tlsOf(t, c.Credentials()): "needs the certificate of a node",
			tlsOf(t, c.Secure().CA()): "needs the certificate of a node",
			nil:                       "requires TLS",
		} {
			nc := socketTo(t, n.Addr, config)
			require.NoError(t, transport.WritePreface(nc, preface))
			require.ErrorContains(t, nextRefusal(nc), want)
		}
		nc, noProof := socketTo(t, n.Addr, asNode), "PRV1"+strings.Repeat("0", 32)
		_, err := nc.Write(append(transport.AppendPreface(nil, preface), noProof+noProof...))
		require.NoError(t, err)
		require.NoError(t, endOf(nc))
		await(t, patience, "the refusal is logged", func() bool { return c.logged("the dialer's proof is wrong\" node=n1 kind="+kind.String()) > 0 })
	}

	link := func(name string) error {
		nc, preface := socketTo(t, n.Addr, asNode), transport.Preface{Kind: transport.KindPeer}
		require.NoError(t, transport.WritePreface(nc, preface))
		require.NoError(t, transport.Prove(nc, transport.NewKeyring(key), preface, patience))
		hello := transport.PeerHello{Node: name, ServerID: name + "-00000001", MachineVersion: api.VersionServed}
		_, err := nc.Write(transport.AppendFrame(nil, transport.Frame{Op: transport.OpPeerHello, Payload: hello.AppendTo(nil)}))
		require.NoError(t, err)
		return nextRefusal(nc)
	}
	require.ErrorContains(t, link("m7"), "node m7 has the certificate of n0")
	require.NoError(t, link("n0"))
}

func TestCompanysCertificatesNeedThreeFlagsAndFailoverStaysFast(t *testing.T) {
	t.Parallel()
	ca, dir := companyca.New(t), t.TempDir()
	write := func(name string, content []byte) string {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), content, 0o600))
		return filepath.Join(dir, name)
	}
	cert, key := ca.Issue("127.0.0.1")
	root := write("root.crt", ca.Root)
	c := newCluster(t, nodes.Options{Args: []string{
		"--tls-cert", write("tls.crt", cert), "--tls-key", write("tls.key", key), "--tls-ca", root,
		"--cluster-key-file", write("key", bytes.Repeat([]byte("k"), 32)),
	}})
	require.NoError(t, c.Start(step(t)))
	url := strings.Replace(c.URL(0), "ferry:", "ferrys:", 1)
	c.admin = dial(t, url, root)
	require.NoError(t, c.Settled(step(t), c.admin))
	c.createQueues("jobs")
	wrongName := ferry(t, root, "queue", "list", "--timeout", "3s", "--url", strings.ReplaceAll(url, "127.0.0.1", "localhost"))
	require.Contains(t, wrongName.err, "wanted to match localhost")

	require.NoError(t, c.leader().Kill())
	_, err := c.admin.Publish(step(t), "jobs", client.Message{Body: []byte("x")})
	require.NoError(t, err)
	require.Positive(t, c.logged("the leader's process ended"))
}

func TestSecretsThatOthersCanReadAreRefusedOffLoopback(t *testing.T) {
	t.Parallel()
	if !inOwnNetwork(t) {
		return
	}
	offLoopback := func(machine string) func(int) (nodes.Addresses, error) {
		ip := machines[machine]
		return func(int) (nodes.Addresses, error) {
			return nodes.Addresses{Clients: ip + ":7700", Gossip: ip + ":7701", HTTP: ip + ":7702"}, nil
		}
	}
	c := newCluster(t, nodes.Options{Nodes: 1, Secure: true, Addresses: offLoopback("a")})
	n := c.Nodes()[0]
	for _, name := range []string{certs.NodeKeyFile, certs.ClusterKeyFile} {
		path := filepath.Join(n.Secure, name)
		require.NoError(t, os.Chmod(path, 0o644))
		ferry(t, "", "server", "--secure", n.Secure+"/", "--data", n.Data, "--listen", n.Addr).fails(t, exitUsage, "chmod 600 "+path)
		require.NoError(t, os.Chmod(path, 0o440)) // as Kubernetes mounts it with fsGroup
	}
	c.start()
	require.NoError(t, os.Chmod(c.Credentials(), 0o644))
	c.ferry("queue", "list").fails(t, exitUsage, "chmod 600 "+c.Credentials())

	local := newCluster(t, nodes.Options{Nodes: 1, Secure: true})
	key := filepath.Join(local.Nodes()[0].Secure, certs.ClusterKeyFile)
	require.NoError(t, os.Chmod(key, 0o644))
	require.NoError(t, os.Chmod(local.Credentials(), 0o644))
	local.start()
	require.Equal(t, 1, local.logged("chmod 600 "+key))

	asReleased := startCluster(t, nodes.Options{Nodes: 1, Addresses: offLoopback("b"), Args: []string{"--cluster-key-file", key}})
	require.Equal(t, 1, asReleased.logged("chmod 600 "+key))
}
