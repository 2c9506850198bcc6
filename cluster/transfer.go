package cluster

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"time"

	"github.com/hashicorp/raft"
)

// Each snapshot is sent on a separate connection, which is closed afterwards. Each side
// ends the transfer when there is no progress for transferStallMax, regardless of the size
// of the snapshot.
const (
	transferStallMax = 10 * time.Second

	// A follower checks the whole state before it answers, and one of an older release also
	// decodes it only then. The sender waits transferStallMax for every transferRestoredBytes,
	// which is enough for a busy machine: a follower that is too late loses all its work.
	transferRestoredBytes = 8 << 20
)

// newSnapshotSender returns a transport that only sends snapshots. It is separate
// because it needs other timeouts: raft's transport sets one deadline for a whole
// transfer, in proportion to its size.
func newSnapshotSender(layer raft.StreamLayer, c raft.NetworkTransportConfig) *raft.NetworkTransport {
	c.Stream, c.Timeout = &sendingLayer{StreamLayer: layer, closed: make(chan struct{})}, transferStallMax
	t := raft.NewNetworkTransportWithConfig(&c)
	t.TimeoutScale = transferRestoredBytes
	return t
}

// sendingLayer dials through a stream layer. Another transport accepts on that layer
// and closes it.
type sendingLayer struct {
	raft.StreamLayer
	closed chan struct{}
}

func (l *sendingLayer) Dial(addr raft.ServerAddress, timeout time.Duration) (net.Conn, error) {
	conn, err := l.StreamLayer.Dial(addr, timeout)
	if err != nil {
		return nil, err
	}
	return &sendingConn{Conn: conn}, nil
}

func (l *sendingLayer) Accept() (net.Conn, error) {
	<-l.closed
	return nil, net.ErrClosed
}

func (l *sendingLayer) Close() error {
	close(l.closed)
	return nil
}

// sendingConn allows transferStallMax for each write. For the answer, it allows the
// time that raft's transport sets for the whole transfer.
type sendingConn struct {
	net.Conn
	answer time.Duration
}

func (c *sendingConn) SetDeadline(t time.Time) error {
	c.answer = time.Until(t)
	return nil
}

func (c *sendingConn) Write(p []byte) (int, error) {
	if err := c.SetWriteDeadline(time.Now().Add(transferStallMax)); err != nil {
		return 0, err
	}
	return c.Conn.Write(p)
}

func (c *sendingConn) Read(p []byte) (int, error) {
	if err := c.SetReadDeadline(time.Now().Add(c.answer)); err != nil {
		return 0, err
	}
	return c.Conn.Read(p)
}

// snapshotStream reads a snapshot that is being received.
type snapshotStream struct {
	ctx  context.Context
	r    io.Reader
	conn *layerConn // nil: the sender is in this process
	size int64
	left int64
	err  error // why the transfer ended early
}

// newSnapshotStream returns the data that follows an InstallSnapshot request. If
// layered is true, it also finds the connection.
func newSnapshotStream(ctx context.Context, r io.Reader, size int64, layered bool) *snapshotStream {
	t := &snapshotStream{ctx: ctx, r: r, size: size, left: size}
	limited, ok := r.(*io.LimitedReader)
	if !ok || !layered {
		return t
	}
	if buffered, ok := limited.R.(*bufio.Reader); ok {
		var under connFinder
		_, _ = buffered.WriteTo(&under) // neither writer returns an error
		t.conn = under.conn
		t.r = io.MultiReader(&under.buffered, t.conn.Conn)
	}
	return t
}

// connFinder finds the connection under raft's buffered reader. bufio.Reader.WriteTo
// writes its buffered data, and then calls WriteTo of the connection.
type connFinder struct {
	buffered bytes.Buffer
	conn     *layerConn
}

func (u *connFinder) Write(p []byte) (int, error) { return u.buffered.Write(p) }

// WriteTo implements io.WriterTo.
func (c *layerConn) WriteTo(w io.Writer) (int64, error) {
	if u, ok := w.(*connFinder); ok {
		u.conn = c
		return 0, nil
	}
	return io.Copy(w, struct{ io.Reader }{c})
}

func (t *snapshotStream) Read(p []byte) (int, error) {
	if t.left <= 0 {
		return 0, io.EOF
	}
	if t.err != nil {
		return 0, t.err
	}
	if t.conn != nil {
		t.err = t.conn.SetReadDeadline(time.Now().Add(transferStallMax))
	}
	if t.ctx.Err() != nil { // after setting the deadline, because stop may have set another one before
		t.err = context.Cause(t.ctx)
	}
	if t.err != nil {
		return 0, t.err
	}
	n, err := t.r.Read(p[:min(int64(len(p)), t.left)])
	t.left -= int64(n)
	if err != nil && t.left > 0 {
		t.err = t.broken(err)
		return n, t.err
	}
	return n, nil
}

func (t *snapshotStream) broken(err error) error {
	switch {
	case t.ctx.Err() != nil:
		err = context.Cause(t.ctx)
	case errors.Is(err, io.EOF):
		err = io.ErrUnexpectedEOF
	case errors.Is(err, os.ErrDeadlineExceeded):
		err = fmt.Errorf("no progress for %v", transferStallMax)
	}
	return fmt.Errorf("received %d of %d bytes: %w", t.size-t.left, t.size, err)
}

// stop ends a pending Read. The context must have ended.
func (t *snapshotStream) stop() {
	if t.conn != nil {
		_ = t.conn.SetReadDeadline(time.Unix(1, 0)) // fails only if the connection is closed
	}
}

// senderWaits reports whether the sender still waits for the answer. The sender writes
// no more data, and closes the connection when it gives up.
func (t *snapshotStream) senderWaits() bool {
	if t.conn == nil {
		return true
	}
	if t.conn.SetReadDeadline(time.Now().Add(time.Millisecond)) != nil {
		return false
	}
	_, err := t.conn.Conn.Read(make([]byte, 1))
	return errors.Is(err, os.ErrDeadlineExceeded)
}

// finish prevents raft's transport from reading the rest of a snapshot as requests.
func (t *snapshotStream) finish() {
	if t.conn != nil {
		t.conn.noMoreReads.Store(true)
	}
}
