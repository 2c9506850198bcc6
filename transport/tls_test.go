package transport_test

import (
	"crypto/rand"
	"crypto/tls"
	"io"
	"net"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/testkit/memnet"
	. "github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/certs"
)

// tlsWorld has the certificates of a node and of a user, both valid for an hour.
type tlsWorld struct {
	t       *testing.T
	network Network
	node    *certs.Holder
	user    *tls.Config
}

func newTLSWorld(t *testing.T) *tlsWorld {
	w := &tlsWorld{t: t, network: memnet.NewNetwork().Host("b")}
	ca, err := certs.NewAuthority()
	require.NoError(t, err)
	file := func(content []byte) string {
		path := filepath.Join(t.TempDir(), "file")
		require.NoError(t, os.WriteFile(path, content, 0o600))
		return path
	}
	cert, key, err := ca.IssueNode("n1", nil, time.Hour)
	require.NoError(t, err)
	w.node, err = certs.NewHolder(certs.Files{Cert: file(cert), Key: file(key), CA: file(ca.CertPEM())}, "n1")
	require.NoError(t, err)
	cert, key, err = ca.IssueUser("ann", time.Hour)
	require.NoError(t, err)
	w.user, err = certs.ClientConfig(ca.CertPEM(), cert, key, "b")
	require.NoError(t, err)
	return w
}

// serve returns a function that sends a client's preface and returns the accepted connection.
func (w *tlsWorld) serve(of *TLS) func(net.Conn) net.Conn {
	l, err := w.network.Listen("b:1")
	require.NoError(w.t, err)
	m, accepted := NewMux(l, MuxOptions{TLS: of}), make(chan net.Conn, 1)
	m.Handle(KindClient, func(nc net.Conn, _ Preface) { accepted <- nc })
	go m.Serve()
	w.t.Cleanup(func() { m.Close() })
	return func(nc net.Conn) net.Conn {
		require.NoError(w.t, WritePreface(nc, Preface{Kind: KindClient}))
		return <-accepted
	}
}

func (w *tlsWorld) dial() *callCounter {
	nc, err := w.network.Dial(w.t.Context(), "b:1")
	require.NoError(w.t, err)
	w.t.Cleanup(func() { nc.Close() })
	return &callCounter{Conn: nc}
}

type callCounter struct {
	net.Conn
	calls atomic.Int64
}

func (c *callCounter) Read(b []byte) (int, error)  { c.calls.Add(1); return c.Conn.Read(b) }
func (c *callCounter) Write(b []byte) (int, error) { c.calls.Add(1); return c.Conn.Write(b) }

func TestTLSWritesAndReadsManyRecordsAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTLSWorld(t)
		accept, socket := w.serve(NewTLS(w.node, true)), w.dial()
		near, err := ClientTLS(t.Context(), socket, w.user)
		require.NoError(t, err)
		far := accept(near)
		role, _ := Peer(far)
		require.Equal(t, "ferry://user/ann", role.String())
		calls := func(from, to net.Conn, size int) int {
			sent, got := make([]byte, size), make([]byte, size)
			rand.Read(sent)
			socket.calls.Store(0)
			go from.Write(sent)
			synctest.Wait()
			_, err := io.ReadFull(to, got)
			require.NoError(t, err)
			require.Equal(t, sent, got)
			return int(socket.calls.Load())
		}
		for size, want := range map[int]int{1: 1, 16<<10 + 1: 1, 256 << 10: 1, 1 << 20: 4} {
			require.Equal(t, want, calls(near, far, size), size)
			calls(far, near, size)
		}
		require.LessOrEqual(t, calls(far, near, 200<<10), 2)
	})
}

func TestOnlyAcceptModeDialsAPlainNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTLSWorld(t)
		accept := w.serve(nil)
		_, err := NewTLS(w.node, true).Dial(t.Context(), w.network, "b:1")
		require.ErrorContains(t, err, "--tls accept")
		nc, err := NewTLS(w.node, false).Dial(t.Context(), w.network, "b:1")
		require.NoError(t, err)
		_, encrypted := Peer(accept(nc))
		require.False(t, encrypted)

		foreign := newTLSWorld(t)
		foreign.serve(NewTLS(foreign.node, false))
		_, err = NewTLS(w.node, false).Dial(t.Context(), foreign.network, "b:1")
		require.ErrorIs(t, err, certs.ErrUntrusted, "a bad certificate is no reason for plain text")
	})
}

func TestExpiryClosesAUsersConnectionButNoLink(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTLSWorld(t)
		node := NewTLS(w.node, true)
		accept := w.serve(node)
		link, err := node.Dial(t.Context(), w.network, "b:1")
		require.NoError(t, err)
		accept(link)
		user := tls.Client(w.dial(), w.user)
		accept(user)
		accept(tls.Client(w.dial(), w.user)).Close() // is not remembered
		closed, _ := node.CloseUntrusted()
		require.Zero(t, closed)
		time.Sleep(2 * time.Hour)
		closed, users := node.CloseUntrusted()
		require.Equal(t, 1, closed)
		require.Equal(t, "ann", users[0].User)
		_, err = user.Read(make([]byte, 1))
		require.ErrorIs(t, err, io.EOF)
	})
}

func TestUnfinishedHandshakesDelayNoOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := newTLSWorld(t)
		plain, err := w.network.Listen("b:1")
		require.NoError(t, err)
		l := NewTLS(w.node, true).Listener(plain, nil)
		defer l.Close()
		stalled, old := w.user.Clone(), w.user.Clone()
		stalled.VerifyConnection = func(tls.ConnectionState) error { <-t.Context().Done(); return io.EOF }
		old.MinVersion, old.MaxVersion = tls.VersionTLS12, tls.VersionTLS12
		began := time.Now()
		for range 70 {
			w.dial()
			go tls.Client(w.dial(), stalled).Handshake()
			require.ErrorContains(t, tls.Client(w.dial(), old).Handshake(), "protocol version")
		}
		synctest.Wait()
		for nc, want := range map[net.Conn]bool{w.dial(): false, tls.Client(w.dial(), w.user): true} {
			_, err := io.WriteString(nc, "GET")
			require.NoError(t, err)
			far, err := l.Accept()
			require.NoError(t, err)
			got, err := io.ReadAll(io.LimitReader(far, 3))
			require.NoError(t, err)
			require.Equal(t, "GET", string(got))
			_, encrypted := far.(*tls.Conn)
			require.Equal(t, want, encrypted)
		}
		require.Zero(t, time.Since(began))
	})
}
