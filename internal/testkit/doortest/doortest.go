// Package doortest starts nodes inside the process of a test; package nodestest starts them as processes.
// It imports server, so the packages that server imports can use it only in their external tests.
// Users compile it as a part of ferrytest, so it imports no library for tests.
package doortest

import (
	"bytes"
	"cmp"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/spf13/pflag"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/testkit/ports"
	"github.com/ferrymq/ferrymq/internal/testkit/testlog"
	"github.com/ferrymq/ferrymq/server"
	"github.com/ferrymq/ferrymq/server/config"
	"github.com/ferrymq/ferrymq/server/secure"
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

	NativeURL string // for client.Dial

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
		members = append(members, secure.Node{Name: "n" + strconv.Itoa(i+1), Hosts: []string{ports.ForTest(t)}})
		gossip = append(gossip, ports.ForTest(t))
	}
	var directory secure.Folder
	if withUsers {
		directory = secure.Folder(t.TempDir())
		check(t, directory.Init(members, 0))
	}
	var nodes []*Node
	for i, m := range members {
		own := []string{"--node", m.Name, "--listen", m.Hosts[0], "--gossip", gossip[i], "--bootstrap-expect", strconv.Itoa(len(members))}
		if len(members) > 1 {
			own = append(own, "--join", strings.Join(gossip, ","))
		}
		if withUsers {
			own = append(own, "--secure", directory.Node(m.Name), "--audit-log", filepath.Join(t.TempDir(), "audit"))
		}
		nodes = append(nodes, run(t, configure(t, append(own, flags[i]...)), directory))
	}
	t.Cleanup(func() { // at once, because the last ones could not transfer their leadership
		for _, n := range nodes {
			n.supervisor.Stop()
		}
	})
	for _, n := range nodes {
		n.connect()
	}
	awaitVersion(nodes)
	return nodes
}

func configure(t testing.TB, flags []string) *config.Config {
	set := pflag.NewFlagSet("server", pflag.ContinueOnError)
	registered := config.Register(set)
	check(t, set.Parse(append([]string{
		"--data", t.TempDir(), "--log-file-bytes", "4MiB", "--http", ports.ForTest(t), "--api", ports.ForTest(t),
	}, flags...)))
	c, err := config.Load(registered, func(string) (string, bool) { return "", false })
	check(t, err)
	c.InTest = true
	return c
}

func run(t testing.TB, c *config.Config, directory secure.Folder) *Node {
	s, err := server.Supervise(c, testlog.New(t, slog.LevelError), "test")
	check(t, err)
	n := &Node{Config: c, Folder: directory, supervisor: s, t: t}
	n.Stop = func() {
		s.Stop()
		check(t, s.Wait())
	}
	t.Cleanup(n.Stop)
	return n
}

// connect waits until the node is ready, and makes its clients.
func (n *Node) connect() {
	t, transport := n.t, &http.Transport{}
	web, native := "http://", "ferry://"
	if n.Folder != "" {
		web, native = "https://", "ferrys://"
		ca, err := os.ReadFile(n.Folder.CA())
		check(t, err)
		transport.TLSClientConfig, err = certs.ClientConfig(ca, nil, nil, "127.0.0.1")
		check(t, err)
	}
	n.URL, n.Client = web+n.Config.API, &http.Client{Transport: transport, Timeout: 2 * time.Minute}
	t.Cleanup(transport.CloseIdleConnections)
	await(t, func() error { return n.supervisor.Ready(true) })
	n.NativeURL = native + n.Config.Listen
	n.Conn = n.Connect()
}

// awaitVersion waits for the newest machine version that the nodes allow. A new cluster begins with the first.
func awaitVersion(nodes []*Node) {
	t, want := nodes[0].t, int(command.VersionCurrent)
	for _, n := range nodes {
		want = min(want, cmp.Or(n.Config.MachineVersion, want))
	}
	await(t, func() error {
		info, err := nodes[0].Conn.Cluster(t.Context())
		if err == nil && max(1, int(info.Groups[0].MachineVersion)) < want {
			return fmt.Errorf("machine version %d is not in force", want)
		}
		return err
	})
}

func await(t testing.TB, ready func() error) {
	end := time.Now().Add(startTime)
	for err := ready(); err != nil; err = ready() {
		if time.Now().After(end) {
			t.Fatalf("the FerryMQ node is not ready after %v: %v", startTime, err)
		}
		time.Sleep(5 * time.Millisecond)
	}
}

func check(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatalf("FerryMQ node: %v", err)
	}
}

// Connect returns a native connection that closes with the test. It is the administrator's, unless
// opts has other credentials.
func (n *Node) Connect(opts ...client.Option) *client.Conn {
	n.t.Helper()
	if n.Folder != "" {
		opts = append([]client.Option{client.WithCredentials(n.Folder.Admin())}, opts...)
	}
	conn, err := client.Dial(n.t.Context(), n.NativeURL, opts...)
	check(n.t, err)
	n.t.Cleanup(func() { _ = conn.Close() })
	return conn
}

// Credentials returns the path of a credentials file with a token.
func (n *Node) Credentials(token string) string {
	n.t.Helper()
	path, text := filepath.Join(n.t.TempDir(), "user.cred"), []byte("token: "+token+"\n")
	if n.Folder != "" {
		ca, err := os.ReadFile(n.Folder.CA())
		check(n.t, err)
		text = append(text, ca...)
	}
	check(n.t, os.WriteFile(path, text, 0o600))
	return path
}

// Restore gives the empty cluster the state in a backup file.
func (n *Node) Restore(path string) {
	n.t.Helper()
	backup, err := os.ReadFile(path)
	check(n.t, err)
	check(n.t, n.Conn.Restore(n.t.Context(), bytes.NewReader(backup), int64(len(backup)), nil))
}

// SetUser adds or replaces a user.
func (n *Node) SetUser(u access.User) {
	n.t.Helper()
	_, err := n.Conn.ChangeAccess(n.t.Context(), func(d *access.Document) error {
		d.Remove(u.Name)
		d.Users = append(d.Users, u)
		return nil
	})
	check(n.t, err)
}

// AddUser adds or replaces a user, with a new token in place of all others. It returns the token.
func (n *Node) AddUser(u *access.User) string {
	n.t.Helper()
	token, secret := access.NewToken(u.Name, time.Now(), time.Time{})
	u.Tokens = []access.Token{token}
	n.SetUser(*u)
	return secret.Reveal()
}
