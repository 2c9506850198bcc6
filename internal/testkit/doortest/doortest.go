// Package doortest starts nodes inside of the process, for the tests of the doors. It imports server,
// which imports the doors, so only a door's external test package can use it.
package doortest

import (
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/config"
	"github.com/ferrymq/ferrymq/internal/secure"
	"github.com/ferrymq/ferrymq/internal/testkit/ports"
	"github.com/ferrymq/ferrymq/server"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/certs"
)

const startTime = time.Minute

// Node is a node with --api. It stops at the end of the test.
type Node struct {
	URL    string       // of the port of the doors
	Conn   *client.Conn // of the administrator
	Client *http.Client // trusts the node's certificate, and has no credentials
	Config *config.Config
	Folder secure.Folder // of the certificates; "" without TLS
	Stop   func()

	supervisor *server.Supervisor
	t          testing.TB
}

// Start returns a cluster of one node without users and TLS. flags are further flags of ferry server.
func Start(t testing.TB, flags ...string) *Node {
	t.Helper()
	return StartCluster(t, false, flags)[0]
}

// StartSecure returns a cluster of one node that requires TLS and credentials. Config.AuditLog is a file.
func StartSecure(t testing.TB, flags ...string) *Node {
	t.Helper()
	return StartCluster(t, true, flags)[0]
}

// StartCluster returns a node for each list of flags, named n1, n2 and so on, when all are voters.
func StartCluster(t testing.TB, withUsers bool, flags ...[]string) []*Node {
	t.Helper()
	var members []secure.Node
	var gossip []string
	for i := range flags {
		members = append(members, secure.Node{Name: "n" + strconv.Itoa(i+1), Hosts: []string{freeAddress(t)}})
		gossip = append(gossip, freeAddress(t))
	}
	var folder secure.Folder
	if withUsers {
		folder = secure.Folder(t.TempDir())
		require.NoError(t, folder.Init(members, 0))
	}
	var nodes []*Node
	for i, m := range members {
		own := []string{"--node", m.Name, "--listen", m.Hosts[0], "--gossip", gossip[i], "--bootstrap-expect", strconv.Itoa(len(members))}
		if len(members) > 1 {
			own = append(own, "--join", strings.Join(gossip, ","))
		}
		if withUsers {
			own = append(own, "--secure", folder.Node(m.Name), "--audit-log", filepath.Join(t.TempDir(), "audit"))
		}
		nodes = append(nodes, run(t, configure(t, append(own, flags[i]...)), folder))
	}
	t.Cleanup(func() { // at once, because the last ones could not transfer their leadership
		for _, n := range nodes {
			n.supervisor.Stop()
		}
	})
	for _, n := range nodes {
		n.connect()
	}
	return nodes
}

func freeAddress(t testing.TB) string {
	_, address, err := ports.Free()
	require.NoError(t, err)
	return address
}

func configure(t testing.TB, flags []string) *config.Config {
	set := pflag.NewFlagSet("server", pflag.ContinueOnError)
	registered := config.Register(set)
	require.NoError(t, set.Parse(append([]string{
		"--data", t.TempDir(), "--log-file-bytes", "4MiB", "--http", freeAddress(t), "--api", freeAddress(t),
	}, flags...)))
	c, err := config.Load(registered, func(string) (string, bool) { return "", false })
	require.NoError(t, err)
	return c
}

func run(t testing.TB, c *config.Config, folder secure.Folder) *Node {
	s, err := server.Supervise(c, slog.New(slog.DiscardHandler), "test")
	require.NoError(t, err)
	n := &Node{Config: c, Folder: folder, supervisor: s, t: t}
	n.Stop = func() {
		s.Stop()
		require.NoError(t, s.Wait())
	}
	t.Cleanup(n.Stop)
	return n
}

// connect waits until the node is ready, and makes its clients.
func (n *Node) connect() {
	t, transport := n.t, &http.Transport{}
	web, native, credentials := "http://", "ferry://", ""
	if n.Folder != "" {
		web, native, credentials = "https://", "ferrys://", n.Folder.Admin()
		ca, err := os.ReadFile(n.Folder.CA())
		require.NoError(t, err)
		transport.TLSClientConfig, err = certs.ClientConfig(ca, nil, nil, "127.0.0.1")
		require.NoError(t, err)
	}
	n.URL, n.Client = web+n.Config.API, &http.Client{Transport: transport, Timeout: 2 * time.Minute}
	t.Cleanup(transport.CloseIdleConnections)
	require.Eventually(t, func() bool { return n.supervisor.Ready(true) == nil }, startTime, 10*time.Millisecond)
	var err error
	n.Conn, err = client.Dial(t.Context(), native+n.Config.Listen, client.WithCredentials(credentials))
	require.NoError(t, err)
	t.Cleanup(func() { _ = n.Conn.Close() })
}

// SetUser adds or replaces a user.
func (n *Node) SetUser(u access.User) {
	n.t.Helper()
	_, err := n.Conn.ChangeAccess(n.t.Context(), func(d *access.Document) error {
		d.Remove(u.Name)
		d.Users = append(d.Users, u)
		return nil
	})
	require.NoError(n.t, err)
}

// AddUser adds or replaces a user, with a new token in place of all others. It returns the token.
func (n *Node) AddUser(u *access.User) string {
	n.t.Helper()
	token, secret := access.NewToken(u.Name, time.Now(), time.Time{})
	u.Tokens = []access.Token{token}
	n.SetUser(*u)
	return secret.Reveal()
}
