//go:build linux && access

package access

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/sys/wholefile"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
	"github.com/ferrymq/ferrymq/internal/testkit/ports"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/certs"
)

// reloadTime is the promised time until changed files are in use.
const reloadTime = 15 * time.Second

// tap is a relay that records all bytes.
type tap struct {
	addr   string
	damage atomic.Bool // changes one byte of the next data to the node

	mu   sync.Mutex
	seen []byte
}

func newTap(t *testing.T, to string) *tap {
	_, addr, err := ports.Free()
	require.NoError(t, err)
	l, err := net.Listen("tcp", addr)
	require.NoError(t, err)
	t.Cleanup(func() { l.Close() })
	p := &tap{addr: addr}
	go func() {
		for {
			near, err := l.Accept()
			if err != nil {
				return
			}
			far, err := net.Dial("tcp", to)
			if err != nil {
				near.Close()
				continue
			}
			go p.pass(near, far, true)
			go p.pass(far, near, false)
		}
	}()
	return p
}

func (p *tap) pass(from, to net.Conn, toNode bool) {
	defer to.Close()
	b := make([]byte, 64<<10)
	for {
		n, err := from.Read(b)
		if err != nil {
			return
		}
		p.mu.Lock()
		p.seen = append(p.seen, b[:n]...)
		p.mu.Unlock()
		if toNode && p.damage.CompareAndSwap(true, false) {
			b[n-1] ^= 1
		}
		if _, err := to.Write(b[:n]); err != nil {
			return
		}
	}
}

func (p *tap) recorded() []byte {
	p.mu.Lock()
	defer p.mu.Unlock()
	return bytes.Clone(p.seen)
}

// tlsOf returns the TLS settings of a credentials file.
func tlsOf(t *testing.T, credentials string) *tls.Config {
	c := readCredentials(t, credentials)
	config, err := certs.ClientConfig(c.CA, c.Cert, []byte(c.Key.Reveal()), "localhost")
	require.NoError(t, err)
	return config
}

// socketTo returns a connection that ends with the test. With a config it is a *tls.Conn.
func socketTo(t *testing.T, addr string, config *tls.Config) net.Conn {
	t.Helper()
	nc, err := net.DialTimeout("tcp", addr, patience)
	require.NoError(t, err)
	t.Cleanup(func() { nc.Close() })
	require.NoError(t, nc.SetDeadline(time.Now().Add(patience)))
	if config == nil {
		return nc
	}
	return tls.Client(nc, config)
}

// greet sends the preface and the Hello of a client, with a token unless it is "".
func greet(nc net.Conn, token string) error {
	hello := transport.Hello{VersionMin: 1, VersionMax: 1, HeartbeatMs: 60_000}
	if token != "" {
		hello.Auth, hello.AuthData = transport.AuthToken, []byte(token)
	}
	b := transport.AppendPreface(nil, transport.Preface{Kind: transport.KindClient})
	if _, err := nc.Write(transport.AppendFrame(b, transport.Frame{Op: transport.OpHello, Stream: 1, Payload: transport.Marshal(&hello)})); err != nil {
		return err
	}
	return nextRefusal(nc)
}

// nextRefusal reads a frame, and returns it if it is an Error.
func nextRefusal(r io.Reader) error {
	f, err := transport.ReadFrame(r, nil, transport.FrameMax)
	if err != nil || f.Op != transport.OpError {
		return err
	}
	var refusal transport.Error
	if err := refusal.Decode(f.Payload); err != nil {
		return err
	}
	return &refusal
}

func secureFile(t *testing.T, n *nodes.Node, name string) []byte {
	return []byte(readFile(t, filepath.Join(n.Secure, name)))
}

func replaceSecureFile(t *testing.T, n *nodes.Node, name string, content []byte) {
	require.NoError(t, wholefile.Write(filepath.Join(n.Secure, name), content, 0o600))
}

// logged returns how often a text is in the logs of all nodes.
func (c *cluster) logged(text string) (count int) {
	for _, n := range c.Nodes() {
		count += strings.Count(readFile(c.t, n.Log), text)
	}
	return count
}

// metricSum returns the sum of a node's series that begin with prefix.
func (c *cluster) metricSum(n *nodes.Node, prefix string) (sum float64) {
	status, page := get(c.t, n, c.Credentials(), "/metrics")
	require.Equal(c.t, 200, status, page)
	for line := range strings.Lines(page) {
		if strings.HasPrefix(line, prefix) {
			value, err := strconv.ParseFloat(strings.TrimSpace(line[strings.LastIndex(line, " "):]), 64)
			require.NoError(c.t, err)
			sum += value
		}
	}
	return sum
}

// undisturbed publishes through every node while change runs. It requires that no publish fails,
// no connection or link ends, and the leader and the members stay.
func (c *cluster) undisturbed(change func()) {
	t := c.t
	c.createQueues("load")
	state := func() string {
		_, g, err := c.Leader(step(t), c.admin)
		require.NoError(t, err)
		return fmt.Sprintf("leader %s, term %d, %d members, %d lost links, %d lost in gossip",
			g.Leader, g.Term, len(g.Members), c.logged("link is down"), c.logged("node left or is dead"))
	}
	before := state()
	var dials, published atomic.Int64
	var load sync.WaitGroup
	ctx, stop := context.WithCancel(t.Context())
	defer load.Wait()
	defer stop()
	for _, n := range c.Nodes() {
		conn := dial(t, n.URL(), c.Credentials(), client.WithFollowLeader(false),
			client.WithDialer(func(ctx context.Context, addr string) (net.Conn, error) {
				dials.Add(1)
				return transport.TCP{}.Dial(ctx, addr)
			}))
		load.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(50 * time.Millisecond) {
				if _, err := conn.Publish(t.Context(), "load", client.Message{Body: []byte("x")}); err != nil {
					t.Errorf("publish: %v", err)
					return
				}
				published.Add(1)
			}
		})
	}
	dials.Store(0)
	change()
	require.Equal(t, before, state())
	require.Zero(t, dials.Load(), "reconnects")
	require.Greater(t, published.Load(), int64(10))
}

// patientRaft keeps a busy machine from causing an election.
var patientRaft = []string{"--raft-heartbeat-timeout", "3s", "--raft-leader-lease-timeout", "3s"}

// endOf reads until the node closes the connection. It returns an error if the deadline comes first.
func endOf(nc net.Conn) error {
	if _, err := io.Copy(io.Discard, nc); errors.Is(err, os.ErrDeadlineExceeded) {
		return err
	}
	return nil
}
