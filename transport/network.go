package transport

import (
	"container/list"
	"context"
	"net"
	"sync"
	"time"
)

// Network connects and listens. TCP implements it for production, package memory for
// tests and simulations.
type Network interface {
	Dial(ctx context.Context, addr string) (net.Conn, error)
	Listen(addr string) (net.Listener, error)
}

// keepAlive is the interval that detects dead hosts on connections without a heartbeat,
// such as Raft's.
const keepAlive = 15 * time.Second

// TCP is the TCP network. Go's TCP connections send small writes at once.
type TCP struct{}

// Dial connects to host:port.
func (TCP) Dial(ctx context.Context, addr string) (net.Conn, error) {
	d := net.Dialer{KeepAlive: keepAlive}
	return d.DialContext(ctx, "tcp", addr)
}

// Listen accepts connections at host:port.
func (TCP) Listen(addr string) (net.Listener, error) {
	lc := net.ListenConfig{KeepAlive: keepAlive}
	return lc.Listen(context.Background(), "tcp", addr)
}

// ConnLimit limits the connections of a port that serves requests without a handshake.
// A connection above the limit closes the one that has been silent for the longest time,
// so that idle connections cannot block others.
type ConnLimit struct {
	most int

	mu   sync.Mutex
	open list.List // of *limitedConn, the longest silent first
}

// NewConnLimit returns a limit of most connections.
func NewConnLimit(most int) *ConnLimit { return &ConnLimit{most: most} }

// Add registers a connection and returns it. The caller must use and close the returned
// one.
func (l *ConnLimit) Add(nc net.Conn) net.Conn {
	c := &limitedConn{Conn: nc, limit: l}
	var oldest *limitedConn
	l.mu.Lock()
	if l.open.Len() >= l.most {
		oldest = l.open.Front().Value.(*limitedConn)
	}
	c.element = l.open.PushBack(c)
	l.mu.Unlock()
	if oldest != nil {
		oldest.Close()
	}
	return c
}

// Listener returns a listener that adds its connections to the limit.
func (l *ConnLimit) Listener(of net.Listener) net.Listener { return limitedListener{of, l} }

type limitedListener struct {
	net.Listener
	limit *ConnLimit
}

// Accept implements net.Listener.
func (l limitedListener) Accept() (net.Conn, error) {
	nc, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return l.limit.Add(nc), nil
}

type limitedConn struct {
	net.Conn
	limit   *ConnLimit
	element *list.Element // nil once closed; guarded by limit.mu
}

// Read implements net.Conn.
func (c *limitedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.limit.mu.Lock()
	defer c.limit.mu.Unlock()
	if n > 0 && c.element != nil {
		c.limit.open.MoveToBack(c.element)
	}
	return n, err
}

// Close implements net.Conn.
func (c *limitedConn) Close() error {
	c.limit.mu.Lock()
	if c.element != nil {
		c.limit.open.Remove(c.element)
		c.element = nil
	}
	c.limit.mu.Unlock()
	return c.Conn.Close()
}
