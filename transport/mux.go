package transport

import (
	"bytes"
	"cmp"
	"container/list"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/transport/api"
)

// Handler serves one connection after its preface. The handler must make sure that the
// connection is closed, even after it has returned.
type Handler func(net.Conn, Preface)

// Mux is the shared port. It accepts connections, reads their prefaces, and calls the
// handler for the kind of each connection in a separate goroutine. Close closes the
// port and all its connections, and waits for the handlers.
type Mux struct {
	l    net.Listener
	opts MuxOptions
	stop chan struct{} // closed by Close
	room chan struct{} // receives a value when the number of pending connections has decreased
	wg   sync.WaitGroup

	mu       sync.Mutex // guards the fields below; not held while waiting
	handlers map[Kind]Handler
	pending  list.List // *muxConn without a completed handshake, oldest first
	conns    map[*muxConn]struct{}
	clients  int
	nodes    int
	closed   bool
}

// NewMux returns a Mux for l. Call Serve to accept connections. It panics if the
// options are invalid.
func NewMux(l net.Listener, opts MuxOptions) *Mux {
	if err := opts.Validate(); err != nil {
		panic(err)
	}
	return &Mux{
		l:        l,
		opts:     opts.withDefaults(),
		stop:     make(chan struct{}),
		room:     make(chan struct{}, 1),
		handlers: make(map[Kind]Handler),
		conns:    make(map[*muxConn]struct{}),
	}
}

// Handle registers the handler for a kind of connection; nil removes it. Without a
// handler, connections are refused with CodeShuttingDown.
func (m *Mux) Handle(kind Kind, h Handler) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if h == nil {
		delete(m.handlers, kind)
		return
	}
	m.handlers[kind] = h
}

// Addr returns the address of the port.
func (m *Mux) Addr() net.Addr { return m.l.Addr() }

// Counts returns the number of connections without a completed handshake, of clients
// and of nodes.
func (m *Mux) Counts() (pending, clients, nodes int) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.pending.Len(), m.clients, m.nodes
}

// Serve accepts connections until the port is closed. Then it returns ErrMuxClosed.
func (m *Mux) Serve() error {
	pause := time.Duration(0)
	for {
		nc, err := m.l.Accept()
		if err == nil {
			pause = 0
			m.admit(nc)
			continue
		}
		select {
		case <-m.stop:
			return ErrMuxClosed
		default:
		}
		if errors.Is(err, net.ErrClosed) {
			return ErrMuxClosed
		}
		// Usually, there are no free file descriptors. Wait until other connections
		// end.
		pause = min(max(2*pause, 5*time.Millisecond), time.Second)
		m.opts.Refusals.Log(slog.LevelWarn, "accept", "no connection can be accepted: "+err.Error(), "")
		select {
		case <-time.After(pause):
		case <-m.stop:
			return ErrMuxClosed
		}
	}
}

// admit starts the goroutine of a new connection. If there are too many pending
// connections, it closes the oldest one.
func (m *Mux) admit(nc net.Conn) {
	m.awaitRoom()
	c := &muxConn{Conn: nc, socket: nc, mux: m, since: time.Now()}
	m.mu.Lock()
	if m.closed {
		m.mu.Unlock()
		c.Conn.Close()
		return
	}
	var oldest *muxConn
	if m.pending.Len() >= m.opts.PendingMax {
		oldest = m.pending.Remove(m.pending.Front()).(*muxConn)
		oldest.element = nil
	}
	c.element = m.pending.PushBack(c)
	m.conns[c] = struct{}{}
	m.wg.Add(1)
	m.mu.Unlock()
	if oldest != nil {
		m.opts.Refusals.Log(slog.LevelWarn, "pending", "too many connections without a handshake: the oldest is closed", oldest.socket.RemoteAddr().String())
		oldest.Close()
	}
	go m.serve(c)
}

// serve reads the preface and calls the handler.
func (m *Mux) serve(c *muxConn) {
	defer m.wg.Done()
	p, err := m.preface(c)
	if err != nil {
		if _, ok := errors.AsType[*FrameError](err); ok {
			if !errors.Is(err, ErrTruncated) { // health checks connect and send no data
				LogRefusal(c, err)
			}
			Refuse(c, AsError(err))
		}
		c.Close()
		return
	}
	h, refusal := m.dispatch(c, p.Kind)
	if insecure := m.opts.TLS.refusal(c, p.Kind); insecure != nil {
		LogRefusal(c, insecure)
		refusal = insecure
	}
	if refusal != nil {
		if refusal.Code == api.CodeLimit {
			LogRefusal(c, refusal)
		}
		Refuse(c, refusal)
		return
	}
	h(c, p)
}

// preface reads the preface, after a TLS handshake if the connection begins with one.
func (m *Mux) preface(c *muxConn) (Preface, error) {
	deadline := time.Now().Add(m.opts.PrefaceTimeout)
	first, err := readFirstByte(c, deadline)
	if err != nil {
		return Preface{}, err
	}
	if first[0] == tlsFirstByte {
		if err := m.encrypt(c, first, deadline); err != nil {
			return Preface{}, err
		}
		first = nil
	}
	p, err := ReadPreface(io.MultiReader(bytes.NewReader(first), c))
	if err != nil {
		return Preface{}, err
	}
	return p, c.SetDeadline(time.Time{})
}

// encrypt does the TLS handshake. From then on, c reads and writes through TLS.
func (m *Mux) encrypt(c *muxConn, first []byte, deadline time.Time) error {
	if m.opts.TLS == nil {
		return prefaceError(ErrMagic, 0, "a TLS handshake, but this node has no certificate")
	}
	encrypted, err := m.opts.TLS.accept(c.socket, first, deadline, tls.VersionTLS13)
	if err != nil {
		if !errors.Is(err, net.ErrClosed) {
			LogRefusal(c, err)
			linger(c, refuseTimeout, func() { c.Close() }) // so that the other side gets the alert
		}
		return err
	}
	m.mu.Lock()
	_, open := m.conns[c]
	c.Conn = encrypted
	m.mu.Unlock()
	if !open {
		encrypted.Close()
		return net.ErrClosed
	}
	return nil
}

// dispatch returns the handler for a kind. The connection stays pending until
// HandshakeDone is called or it is closed.
func (m *Mux) dispatch(c *muxConn, kind Kind) (Handler, *Error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	c.kind = kind
	h := m.handlers[kind]
	if m.closed || h == nil {
		return nil, Errorf(api.CodeShuttingDown, "this node takes no %s connections now", kind)
	}
	return h, nil
}

// HandshakeDone counts a connection as a client or a node. A handler calls it after the
// Hello of a client, or after a node has proven that it has the cluster key. Before,
// the connection is pending, and the oldest pending connection is closed when there are
// too many. So idle connections cannot block others. The error is an *Error with
// CodeLimit.
func HandshakeDone(nc net.Conn) error {
	c, ok := nc.(*muxConn)
	if !ok {
		return nil
	}
	m := c.mux
	m.mu.Lock()
	defer m.mu.Unlock()
	count, limit := &m.nodes, m.opts.NodesMax
	if c.kind == KindClient {
		count, limit = &m.clients, m.opts.ClientsMax
	}
	switch {
	case c.element == nil:
		return Errorf(api.CodeLimit, "too many connections without a handshake")
	case *count >= limit:
		return Errorf(api.CodeLimit, "this node holds %d %s connections, which is its limit", limit, c.kind)
	}
	m.leavePending(c)
	*count++
	c.counted = count
	return nil
}

// leavePending removes a connection from the pending ones. The caller holds m.mu.
func (m *Mux) leavePending(c *muxConn) {
	m.pending.Remove(c.element)
	c.element = nil
	select {
	case m.room <- struct{}{}:
	default:
	}
}

// awaitRoom waits while there are too many pending connections, until one of them
// completes its handshake or the oldest one is older than pendingTime. So when many
// clients connect at once, they wait here and are not closed.
func (m *Mux) awaitRoom() {
	for {
		wait := time.Duration(0)
		m.mu.Lock()
		if m.pending.Len() >= m.opts.PendingMax {
			wait = pendingTime - time.Since(m.pending.Front().Value.(*muxConn).since)
		}
		m.mu.Unlock()
		if wait <= 0 {
			return
		}
		timer := time.NewTimer(wait)
		select {
		case <-m.room:
		case <-timer.C:
		case <-m.stop:
		}
		timer.Stop()
		select {
		case <-m.stop:
			return
		default:
		}
	}
}

// pendingTime is the time that every pending connection has for its handshake, even if
// there are too many.
const pendingTime = 250 * time.Millisecond

// LogRefusal logs why an accepted connection is refused or closed. It writes one line
// for each cause and address in 10 s.
func LogRefusal(nc net.Conn, err error) {
	c, ok := nc.(*muxConn)
	if !ok {
		return
	}
	c.mux.mu.Lock()
	kind := "unknown"
	if c.kind != 0 {
		kind = c.kind.String()
	}
	c.mux.mu.Unlock()
	c.mux.opts.Refusals.Log(slog.LevelWarn, kind, kind+" connection closed: "+err.Error(), c.RemoteAddr().String())
}

// forget removes a closed connection. It is called once.
func (m *Mux) forget(c *muxConn) {
	m.mu.Lock()
	defer m.mu.Unlock()
	delete(m.conns, c)
	if encrypted, ok := c.Conn.(*tlsConn); ok {
		m.opts.TLS.forget(encrypted.records)
	}
	if c.element != nil {
		m.leavePending(c)
	}
	if c.counted != nil {
		*c.counted--
		c.counted = nil
	}
}

// Close closes the port and all connections, and waits until all handlers have
// returned. Serve returns, too.
func (m *Mux) Close() error {
	m.mu.Lock()
	var err error
	if !m.closed {
		m.closed = true
		close(m.stop)
		err = m.l.Close()
	}
	conns := make([]*muxConn, 0, len(m.conns))
	for c := range m.conns {
		conns = append(conns, c)
	}
	m.mu.Unlock()
	for _, c := range conns {
		c.Close()
	}
	m.wg.Wait()
	return err
}

// MuxOptions configures a Mux. Zero values mean the defaults.
type MuxOptions struct {
	// TLS encrypts connections that begin with a TLS handshake. Default: they are refused.
	TLS *TLS
	// PrefaceTimeout is the time limit for the TLS handshake and the preface. Default 5 s.
	PrefaceTimeout time.Duration
	// PendingMax is the number of connections without a completed handshake, including
	// refused ones that are not closed yet. One more closes the oldest. Default 2,048.
	PendingMax int
	// ClientsMax is the number of client connections. Default 16,384.
	ClientsMax int
	// NodesMax is the number of connections of other nodes, for peers and Raft
	// together. It is separate from ClientsMax, so that clients cannot block nodes.
	// Default 1,024.
	NodesMax int
	// Refusals receives the reasons for which connections are refused. Default: none.
	Refusals *LimitedLog
}

const prefaceTimeout = 5 * time.Second

func (o MuxOptions) withDefaults() MuxOptions {
	o.PrefaceTimeout = cmp.Or(o.PrefaceTimeout, prefaceTimeout)
	o.PendingMax = cmp.Or(o.PendingMax, 2048)
	o.ClientsMax = cmp.Or(o.ClientsMax, 16384)
	o.NodesMax = cmp.Or(o.NodesMax, 1024)
	return o
}

// Validate returns every mistake.
func (o MuxOptions) Validate() error {
	var errs []error
	if o.PrefaceTimeout < 0 {
		errs = append(errs, fmt.Errorf("transport: PrefaceTimeout %v is negative", o.PrefaceTimeout))
	}
	for _, n := range []struct {
		name  string
		value int
	}{{"PendingMax", o.PendingMax}, {"ClientsMax", o.ClientsMax}, {"NodesMax", o.NodesMax}} {
		if n.value < 0 {
			errs = append(errs, fmt.Errorf("transport: %s %d is negative", n.name, n.value))
		}
	}
	return errors.Join(errs...)
}

// muxConn is a connection that is registered in its Mux until it is closed.
type muxConn struct {
	net.Conn // socket, or a *tlsConn on it; replaced under mux.mu before the handler is called
	socket   net.Conn
	mux      *Mux
	since    time.Time
	once     sync.Once
	err      error
	kind     Kind          // 0 before the preface was read; guarded by mux.mu
	element  *list.Element // in mux.pending; guarded by mux.mu
	counted  *int          // the counter that includes it; guarded by mux.mu
}

// Close closes the connection and removes it from the Mux.
func (c *muxConn) Close() error {
	c.once.Do(func() {
		c.err = c.socket.Close()
		c.mux.forget(c)
	})
	return c.err
}

// rawConn returns the connection in a muxConn. Only the original type can write several
// buffers in one system call and close one direction.
func rawConn(nc net.Conn) net.Conn {
	if c, ok := nc.(*muxConn); ok {
		return c.Conn
	}
	return nc
}

// refuseTimeout limits Refuse.
const refuseTimeout = 2 * time.Second

// Refuse sends an Error for the whole connection, gives the other side a moment to read
// it, and closes nc. It is for connections without a Conn.
func Refuse(nc net.Conn, e *Error) {
	defer nc.Close()
	if nc.SetDeadline(time.Now().Add(refuseTimeout)) != nil {
		return // already closed
	}
	if _, err := nc.Write(AppendFrame(nil, Frame{Op: OpError, Payload: e.AppendTo(nil)})); err != nil {
		return // the other side has closed the connection
	}
	linger(nc, refuseTimeout, func() { nc.Close() })
}
