package link

import (
	"bytes"
	"errors"
	"io"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/cluster/internal/compress"
	"github.com/ferrymq/ferrymq/cluster/internal/testkit"
	"github.com/ferrymq/ferrymq/transport"
)

// savings counts the bytes that compression has saved.
type savings struct {
	noMetrics
	bytes atomic.Int64
}

func (s *savings) Compressed(_ string, before, after int) { s.bytes.Add(int64(before - after)) }

// compressingMesh returns the nodes a and b. Each compresses if its name is in on.
func compressingMesh(t *testing.T, on string) (*mesh, *savings) {
	saved := new(savings)
	m := newMesh(t, func(o *Options) {
		o.Compress, o.Metrics = strings.Contains(on, o.Node), saved
		o.Cluster = func() [16]byte { return [16]byte{1} }
	}, "a", "b")
	m.up("a", "b")
	return m, saved
}

func (m *mesh) closeAndRequireFreeMemory() {
	m.close()
	for name, n := range m.nodes {
		assert.Zero(m.t, n.opts.Budget.Compression.Used(), name)
	}
}

// echoRaft lets a node return the first bytes of each raft connection.
func echoRaft(n *meshNode, size int, accepts func(meant string) error) {
	n.mux.Handle(transport.KindRaft, func(nc net.Conn, p transport.Preface) {
		conn, err := n.AcceptRaft(nc, p, accepts)
		if err != nil {
			return
		}
		defer conn.Close()
		b := make([]byte, size)
		if _, err := io.ReadFull(conn, b); err == nil {
			_, _ = conn.Write(b) // the dialer checks it
		}
	})
}

var text = bytes.Repeat([]byte("an order "), 1000)

func requireRaftEcho(t *testing.T, from *meshNode, node string) {
	conn, err := from.DialRaft(t.Context(), node, "b-00000001", "b:1", 0)
	require.NoError(t, err)
	defer conn.Close()
	_, err = conn.Write(text)
	require.NoError(t, err)
	got, err := io.ReadAll(conn)
	require.NoError(t, err)
	require.Equal(t, text, got)
}

func TestConnectionsAreCompressedIfBothNodesAgree(t *testing.T) {
	for on, want := range map[string]bool{"": false, "a": false, "b": false, "ab": true} {
		t.Run("on at "+on, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m, saved := compressingMesh(t, on)
				defer m.closeAndRequireFreeMemory()
				a, b := m.nodes["a"], m.nodes["b"]
				answer, err := a.Request(t.Context(), "b", "echo", text)
				require.NoError(t, err)
				assert.Equal(t, "a:"+string(text), string(answer))
				assert.Equal(t, want, saved.bytes.Swap(0) > int64(len(text)), "both directions of the link")
				assert.Equal(t, want, b.opts.Budget.Compression.Used() > 0)

				echoRaft(b, len(text), func(meant string) error {
					assert.Equal(t, "b-00000001", meant)
					return nil
				})
				for _, node := range []string{"b", "a node without a link"} {
					requireRaftEcho(t, a, node)
					assert.Equal(t, want, saved.bytes.Swap(0) > int64(len(text)/2), node)
				}
			})
		})
	}
}

func TestARefusedOfferIsAnError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, _ := compressingMesh(t, "ab")
		defer m.closeAndRequireFreeMemory()
		echoRaft(m.nodes["b"], 1, func(string) error { return errors.New("no such server") })
		_, err := m.nodes["a"].DialRaft(t.Context(), "b", "b-00000002", "b:1", 0)
		assert.ErrorIs(t, err, io.EOF)
	})
}

func TestADamagedStreamEndsOnlyItsLink(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ends := make(chan error, 16)
		m := newMesh(t, func(o *Options) {
			o.Compress = true
			if o.Node == "b" {
				o.OnEnd = func(_ transport.PeerHello, reason error) { ends <- reason }
			}
		}, "a", "b", "c")
		defer m.closeAndRequireFreeMemory()
		m.up("a", "b")
		m.up("b", "c")
		b := m.nodes["b"]
		damaged, other := b.Link("a"), b.Link("c")

		_, err := m.nodes["a"].Link("b").conn.NetConn().(*compress.Conn).Conn.Write([]byte("\x00\x09\x00\x09....some text"))
		require.NoError(t, err)
		assert.ErrorIs(t, <-ends, compress.ErrDamaged)
		testkit.Eventually(t, "a new link", func() bool { return b.Up("a") && b.Link("a") != damaged })
		assert.Same(t, other, b.Link("c"))
		_, err = b.Request(t.Context(), "a", "echo", text)
		assert.NoError(t, err)
	})
}
