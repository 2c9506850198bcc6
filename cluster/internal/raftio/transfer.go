package raftio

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

// Raft's transport gives a snapshot one deadline for the whole transfer, in proportion to its size. So it
// notices late that a large transfer has stalled, and it can cut off a slow one that still makes progress.
// This file sets a deadline for each read and write instead: sendingConn on the leader, and SnapshotStream
// on the follower. Raft gives the follower only a reader, so SnapshotStream first has to find the
// connection under it (connFinder).

// Each snapshot is sent on a separate connection, which is closed afterwards. Each side
// ends the transfer when there is no progress for StallMax, regardless of the size
// of the snapshot.
const (
	// StallMax is how long a transfer may make no progress.
	StallMax = 10 * time.Second

	// A follower checks the whole state before it answers. The sender waits StallMax for every transferRestoredBytes,
	// which is enough for a busy machine: a follower that is too late loses all its work.
	transferRestoredBytes = 8 << 20
)

// newSnapshotSender returns a transport that only sends snapshots. It is separate
// because it needs other timeouts: raft's transport sets one deadline for a whole
// transfer, in proportion to its size.
func newSnapshotSender(layer raft.StreamLayer, c raft.NetworkTransportConfig) *raft.NetworkTransport {
	c.Stream, c.Timeout = &sendingLayer{StreamLayer: layer, closed: make(chan struct{})}, StallMax
	t := raft.NewNetworkTransportWithConfig(&c)
	t.TimeoutScale = transferRestoredBytes // raft allows c.Timeout for each TimeoutScale bytes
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

// Accept accepts nothing. Raft's transport always calls it, so it blocks until Close.
func (l *sendingLayer) Accept() (net.Conn, error) {
	<-l.closed
	return nil, net.ErrClosed
}

func (l *sendingLayer) Close() error {
	close(l.closed)
	return nil
}

// sendingConn allows StallMax for each write. For the answer, it allows the
// time that raft's transport sets for the whole transfer.
type sendingConn struct {
	net.Conn
	answer time.Duration // how long a Read may wait
}

// SetDeadline sets no deadline. It only notes the time that raft allows, for Read.
func (c *sendingConn) SetDeadline(t time.Time) error {
	c.answer = time.Until(t)
	return nil
}

func (c *sendingConn) Write(p []byte) (int, error) {
	if err := c.SetWriteDeadline(time.Now().Add(StallMax)); err != nil {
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

// SnapshotStream reads a snapshot that is being received.
type SnapshotStream struct {
	ctx  context.Context
	r    io.Reader
	conn *layerConn // nil: the sender is in this process
	size int64
	left int64 // bytes that were not read yet
	err  error // why the transfer ended early

	unwatch func() bool // stops watching ctx
}

// ReceiveSnapshot returns the data that follows an InstallSnapshot request from Consumer. Reading
// fails when ctx ends. The caller must call Finish before it answers the request.
func (t *Transport) ReceiveSnapshot(ctx context.Context, r io.Reader, size int64) *SnapshotStream {
	s := &SnapshotStream{ctx: ctx, r: r, size: size, left: size}
	if _, layered := t.Closable.(*networkTransport); layered { // other transports have no connection
		s.findConn()
	}
	s.unwatch = context.AfterFunc(ctx, s.stop)
	return s
}

// findConn makes the stream read from the connection under raft's readers, which are an io.LimitedReader around
// a bufio.Reader. The bytes in that buffer are read first.
func (s *SnapshotStream) findConn() {
	limited, ok := s.r.(*io.LimitedReader)
	if !ok {
		return
	}
	if buffered, ok := limited.R.(*bufio.Reader); ok {
		var under connFinder
		_, _ = buffered.WriteTo(&under) // neither writer returns an error
		s.conn = under.conn
		s.r = io.MultiReader(&under.buffered, s.conn.Conn)
	}
}

// connFinder finds the connection under raft's buffered reader. bufio.Reader.WriteTo
// writes its buffered data, and then calls WriteTo of the connection.
type connFinder struct {
	buffered bytes.Buffer
	conn     *layerConn
}

func (u *connFinder) Write(p []byte) (int, error) { return u.buffered.Write(p) }

// WriteTo implements io.WriterTo. It gives a connFinder the connection in place of its data.
func (c *layerConn) WriteTo(w io.Writer) (int64, error) {
	if u, ok := w.(*connFinder); ok {
		u.conn = c
		return 0, nil
	}
	return io.Copy(w, struct{ io.Reader }{c}) // the struct hides WriteTo, which io.Copy would call again
}

// Left returns the number of bytes that were not read yet.
func (s *SnapshotStream) Left() int64 { return s.left }

// Err returns why the transfer has ended early, or nil.
func (s *SnapshotStream) Err() error { return s.err }

// Read implements io.Reader.
func (s *SnapshotStream) Read(p []byte) (int, error) {
	if s.left <= 0 {
		return 0, io.EOF
	}
	if s.err != nil {
		return 0, s.err
	}
	if s.conn != nil {
		s.err = s.conn.SetReadDeadline(time.Now().Add(StallMax))
	}
	if s.ctx.Err() != nil { // after setting the deadline, because stop may have set another one before
		s.err = context.Cause(s.ctx)
	}
	if s.err != nil {
		return 0, s.err
	}
	n, err := s.r.Read(p[:min(int64(len(p)), s.left)])
	s.left -= int64(n)
	if err != nil && s.left > 0 { // an error that comes with the last byte does not matter
		s.err = s.broken(err)
		return n, s.err
	}
	return n, nil
}

// broken returns the error for a transfer that has ended early, with its real cause.
func (s *SnapshotStream) broken(err error) error {
	switch {
	case s.ctx.Err() != nil:
		err = context.Cause(s.ctx)
	case errors.Is(err, io.EOF):
		err = io.ErrUnexpectedEOF
	case errors.Is(err, os.ErrDeadlineExceeded):
		err = fmt.Errorf("no progress for %v", StallMax)
	}
	return fmt.Errorf("received %d of %d bytes: %w", s.size-s.left, s.size, err)
}

// stop ends a pending Read. The context must have ended.
func (s *SnapshotStream) stop() {
	if s.conn != nil {
		// A deadline in the past wakes the reader.
		_ = s.conn.SetReadDeadline(time.Unix(1, 0)) // fails only if the connection is closed
	}
}

// SenderWaits reports whether the sender still waits for the answer. The sender writes
// no more data, and closes the connection when it gives up.
func (s *SnapshotStream) SenderWaits() bool {
	if s.conn == nil {
		return true
	}
	if s.conn.SetReadDeadline(time.Now().Add(time.Millisecond)) != nil {
		return false
	}
	// A short read times out on an open connection, and fails in another way on a closed one.
	_, err := s.conn.Conn.Read(make([]byte, 1))
	return errors.Is(err, os.ErrDeadlineExceeded)
}

// Finish prevents raft's transport from reading the rest of a snapshot as requests.
func (s *SnapshotStream) Finish() {
	s.unwatch()
	if s.conn != nil {
		s.conn.noMoreReads.Store(true)
	}
}
