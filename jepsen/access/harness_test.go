//go:build linux && access

package access

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/vishvananda/netlink"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes/nodestest"
	"github.com/ferrymq/ferrymq/transport/certs"
)

// patience limits each step that has no promised duration. It is long enough for a busy machine.
const patience = time.Minute

// Exit codes of ferry.
const (
	exitUsage   = 2
	exitRefused = 6
)

func thisBuild(t *testing.T) string     { return program(t, "FERRY_BINARY") }
func releasedBuild(t *testing.T) string { return program(t, "FERRY_RELEASED") }

func program(t *testing.T, variable string) string {
	t.Helper()
	path := os.Getenv(variable)
	require.NotEmpty(t, path, "%s is not set: use make test-access", variable)
	return path
}

// step returns a context for one step of a test.
func step(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	t.Cleanup(cancel)
	return ctx
}

// await calls met on the test's goroutine until it returns true.
func await(t *testing.T, limit time.Duration, what string, met func() bool) {
	t.Helper()
	for end := time.Now().Add(limit); !met(); time.Sleep(25 * time.Millisecond) {
		require.True(t, time.Now().Before(end), "not within %v: %s", limit, what)
	}
}

func readFile(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile(path)
	require.NoError(t, err)
	return string(text)
}

// ran is the result of a command.
type ran struct {
	code     int
	out, err string
}

// ok requires exit code 0 and returns the standard output.
func (r ran) ok(t *testing.T) string {
	t.Helper()
	require.Zero(t, r.code, r.err)
	return r.out
}

// fails requires an exit code, and a text in the standard error.
func (r ran) fails(t *testing.T, code int, text string) {
	t.Helper()
	require.Equal(t, code, r.code, r.err)
	require.Contains(t, r.err, text)
}

// command returns a command that inherits no FERRY_ variable. env has NAME=VALUE.
func command(t *testing.T, binary string, env []string, args ...string) *exec.Cmd {
	c := exec.CommandContext(step(t), binary, args...)
	c.Env = slices.Concat([]string{"PATH=" + os.Getenv("PATH"), "FERRY_TIMEOUT=" + (patience / 2).String()}, env)
	c.WaitDelay = time.Second
	return c
}

// run runs a command to its end.
func run(t *testing.T, c *exec.Cmd) ran {
	t.Helper()
	var out, errOut bytes.Buffer
	c.Stdout, c.Stderr = &out, &errOut
	if err := c.Run(); !errors.As(err, new(*exec.ExitError)) {
		require.NoError(t, err)
	}
	return ran{c.ProcessState.ExitCode(), out.String(), errOut.String()}
}

// ferry runs this build with a credentials file, or with "" for none.
func ferry(t *testing.T, credentials string, args ...string) ran {
	t.Helper()
	return run(t, command(t, thisBuild(t), []string{"FERRY_CREDENTIALS=" + credentials}, args...))
}

// background starts a command that ends with the test, and returns the file with its output.
func background(t *testing.T, c *exec.Cmd) (p *nodes.Process, log string) {
	t.Helper()
	log = filepath.Join(t.TempDir(), "output")
	p, err := nodes.Start(c, log)
	require.NoError(t, err)
	t.Cleanup(func() {
		require.NoError(t, p.Kill())
		if t.Failed() {
			t.Logf("output of %v:\n%s", c.Args, readFile(t, log))
		}
	})
	return p, log
}

// dial returns a connection that ends with the test. url or credentials may be "".
func dial(t *testing.T, url, credentials string, opts ...client.Option) *client.Conn {
	t.Helper()
	return nodestest.Dial(t, url, append([]client.Option{client.WithCredentials(credentials), client.WithRequestTimeout(patience)}, opts...)...)
}

// cluster is a cluster of processes that ends with its test.
type cluster struct {
	nodestest.Cluster
	t     *testing.T
	admin *client.Conn // set by start
}

// newCluster prepares a cluster, by default of this build. It starts nothing.
func newCluster(t *testing.T, o nodes.Options) *cluster {
	t.Helper()
	o.Binary, o.Dir = cmp.Or(o.Binary, thisBuild(t)), t.TempDir()
	c := nodestest.New(t, o)
	c.Program = thisBuild(t)
	return &cluster{Cluster: c, t: t}
}

// startCluster returns a running cluster.
func startCluster(t *testing.T, o nodes.Options) *cluster {
	t.Helper()
	c := newCluster(t, o)
	c.start()
	return c
}

// start starts all nodes and waits until they are healthy voters.
func (c *cluster) start() {
	c.t.Helper()
	require.NoError(c.t, c.Start(step(c.t)))
	c.connect()
}

// connect dials as the administrator, and waits until all nodes are healthy voters.
func (c *cluster) connect() {
	c.t.Helper()
	c.admin = dial(c.t, c.URL(0), c.Credentials())
	require.NoError(c.t, c.Settled(step(c.t), c.admin))
}

// restart stops a node if it runs, starts it, and waits until all nodes are healthy voters.
func (c *cluster) restart(n *nodes.Node) {
	c.t.Helper()
	if n.Running() {
		require.NoError(c.t, n.Stop(step(c.t)))
	}
	c.Rejoin(c.t, c.admin, n)
}

func (c *cluster) leader() (n *nodes.Node) {
	c.t.Helper()
	n, _ = c.AwaitLeader(c.t, c.admin)
	return n
}

// ferry runs a command for the cluster as its administrator.
func (c *cluster) ferry(args ...string) ran {
	c.t.Helper()
	return run(c.t, command(c.t, thisBuild(c.t), []string{"FERRY_CREDENTIALS=" + c.Credentials(), "FERRY_URL=" + c.URL(0)}, args...))
}

func (c *cluster) createQueues(names ...string) {
	c.t.Helper()
	for _, name := range names {
		require.NoError(c.t, c.admin.CreateQueue(step(c.t), name, client.QueueSettings{}))
	}
}

func readCredentials(t *testing.T, path string) client.Credentials {
	t.Helper()
	c, err := client.ReadCredentials(path)
	require.NoError(t, err)
	return c
}

// get requests a page of a node: by HTTPS with the token or certificate of a credentials file, or
// with "" by plain HTTP.
func get(t *testing.T, n *nodes.Node, credentials, path string) (status int, body string) {
	t.Helper()
	request, err := http.NewRequestWithContext(step(t), http.MethodGet, "http://"+n.HTTP()+path, nil)
	require.NoError(t, err)
	web := &http.Transport{DisableKeepAlives: true}
	if credentials != "" {
		c := readCredentials(t, credentials)
		request.URL.Scheme = "https"
		web.TLSClientConfig, err = certs.ClientConfig(c.CA, c.Cert, []byte(c.Key.Reveal()), request.URL.Hostname())
		require.NoError(t, err)
		if !c.Token.IsZero() {
			request.Header.Set("Authorization", "Bearer "+c.Token.Reveal())
		}
	}
	response, err := web.RoundTrip(request)
	require.NoError(t, err)
	defer response.Body.Close()
	page, err := io.ReadAll(response.Body)
	require.NoError(t, err)
	return response.StatusCode, string(page)
}

// machines are the host names and addresses in the network of inOwnNetwork.
var machines = map[string]string{"a": "192.0.2.1", "b": "192.0.2.2", "c": "192.0.2.3"}

// inOwnNetwork runs a top-level test again in a process with new network and mount namespaces, which
// needs root. It returns true in that process, where only loopback and machines can be reached.
// Otherwise it returns false when that process has ended.
func inOwnNetwork(t *testing.T) bool {
	t.Helper()
	const variable = "TEST_IN_OWN_NETWORK"
	if os.Getenv(variable) != t.Name() {
		c := exec.CommandContext(t.Context(), os.Args[0], "-test.v", "-test.timeout=5m", "-test.run=^"+t.Name()+"$")
		c.Env = append(os.Environ(), variable+"="+t.Name())
		c.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNET | syscall.CLONE_NEWNS} // Go makes all mounts private
		out, err := c.CombinedOutput()
		t.Log(strings.TrimSpace(string(out)))
		require.NoError(t, err)
		return false
	}
	lo, err := netlink.LinkByName("lo")
	require.NoError(t, err)
	require.Zero(t, lo.Attrs().RawFlags&syscall.IFF_UP, "this network is in use")
	require.NoError(t, netlink.LinkSetUp(lo))
	names := "127.0.0.1 localhost\n"
	for name, ip := range machines {
		addr, err := netlink.ParseAddr(ip + "/32")
		require.NoError(t, err)
		require.NoError(t, netlink.AddrAdd(lo, addr))
		names += ip + " " + name + "\n"
	}
	hosts := filepath.Join(t.TempDir(), "hosts")
	require.NoError(t, os.WriteFile(hosts, []byte(names), 0o644))
	require.NoError(t, syscall.Mount(hosts, "/etc/hosts", "", syscall.MS_BIND, ""))
	return true
}
