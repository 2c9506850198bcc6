package transport

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"log/slog"
	"net"
	"sync"
	"time"
)

// Listener returns a listener for HTTP that accepts both TLS and plain connections, even if TLS is
// required: the handler decides what it answers in plain text. An encrypted connection is a
// *tls.Conn, so http.Request.TLS is set. of must limit its connections, as a ConnLimit does.
// refusals gets the failed handshakes, and may be nil.
func (t *TLS) Listener(of net.Listener, refusals *LimitedLog) net.Listener {
	if t == nil {
		return of
	}
	l := &mixedListener{Listener: of, tls: t, refusals: refusals, ready: make(chan net.Conn), failed: make(chan error)}
	l.ctx, l.cancel = context.WithCancel(context.Background())
	l.running.Go(l.run)
	return l
}

// mixedListener waits for the first byte of each connection in a separate goroutine, so that a
// silent connection does not delay the next.
type mixedListener struct {
	net.Listener
	tls      *TLS
	refusals *LimitedLog
	ready    chan net.Conn
	failed   chan error
	ctx      context.Context
	cancel   context.CancelFunc
	running  sync.WaitGroup
}

func (l *mixedListener) run() {
	for {
		nc, err := l.Listener.Accept()
		if err == nil {
			l.running.Go(func() { l.prepare(nc) })
			continue
		}
		select {
		case l.failed <- err: // the caller of Accept pauses or gives up
		case <-l.ctx.Done():
			return
		}
	}
}

func (l *mixedListener) prepare(nc net.Conn) {
	keep := context.AfterFunc(l.ctx, func() { nc.Close() })
	c, err := l.handshake(nc)
	keep()
	if err != nil {
		nc.Close()
		return
	}
	_ = nc.SetDeadline(time.Time{}) // fails only if nc is closed, which the first read reports
	select {
	case l.ready <- c:
	case <-l.ctx.Done():
		c.Close()
	}
}

func (l *mixedListener) handshake(nc net.Conn) (net.Conn, error) {
	deadline := time.Now().Add(prefaceTimeout)
	first, err := readFirstByte(nc, deadline)
	if err != nil {
		return nil, err
	}
	if first[0] != tlsFirstByte {
		return &recordConn{Conn: nc, unread: first}, nil
	}
	c, err := l.tls.accept(nc, first, deadline, tls.VersionTLS13)
	if err != nil {
		if !errors.Is(err, net.ErrClosed) {
			l.refusals.Log(slog.LevelWarn, "http", "HTTP connection closed: "+err.Error(), nc.RemoteAddr().String())
		}
		return nil, err
	}
	return c.Conn, nil
}

// readFirstByte sets the deadline of a new connection and reads the byte that distinguishes TLS
// from plain text.
func readFirstByte(nc net.Conn, deadline time.Time) ([]byte, error) {
	if err := nc.SetDeadline(deadline); err != nil {
		return nil, err
	}
	first := make([]byte, 1)
	_, err := io.ReadFull(nc, first)
	return first, err
}

// Accept implements net.Listener.
func (l *mixedListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.ready:
		return c, nil
	case err := <-l.failed:
		return nil, err
	case <-l.ctx.Done():
		return nil, net.ErrClosed
	}
}

// Close implements net.Listener. It also closes the connections that Accept has not returned.
func (l *mixedListener) Close() error {
	l.cancel()
	err := l.Listener.Close()
	l.running.Wait()
	return err
}
