// Package memnet implements a network in memory, for tests and simulations. It has
// hosts with names, listeners, and connections with bounded buffers and deadlines.
// Links can be cut and healed, and hosts can crash. It waits only for channels and
// timers, so it works in a testing/synctest bubble.
//
// The network is reliable like TCP: a cut link or a Weather delays data, and only a
// crash loses it.
//
// Start reading at network.go.
package memnet

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/ferrymq/ferrymq/transport"
)

const (
	backlog   = 256     // connections that wait for Accept
	bufferMax = 1 << 18 // bytes in one direction of a connection that were not read yet
	firstPort = 49152   // first port that Listen and Dial choose
)

// Network connects hosts. Its methods may be called from any goroutine.
type Network struct {
	mu        sync.Mutex // guards the fields below; not held while waiting
	listeners map[string]*listener
	conns     []*conn // in the order of their creation
	cut       map[link]bool
	healed    chan struct{} // closed and replaced when links are healed
	port      int
	weather   Weather
}

// Weather determines the delays of the network. Without it, data arrives at once. Its
// methods are called from any goroutine while a lock is held. They must not wait and
// must not call the network.
type Weather interface {
	// Travel returns the delay of data that is written now. 0 bytes mean the end of a
	// stream or half of a handshake. Data never overtakes earlier data of the same
	// connection.
	Travel(from, to string, bytes int) time.Duration

	// Thaw returns the additional delay of data that waited at a link which was cut for
	// the given time and is healed now.
	Thaw(from, to string, cut time.Duration) time.Duration
}

// SetWeather sets the Weather for new connections.
func (n *Network) SetWeather(w Weather) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.weather = w
}

// link is one direction between two hosts.
type link struct{ from, to string }

// NewNetwork returns a network. Hosts are created when they are first used.
func NewNetwork() *Network {
	return &Network{
		listeners: make(map[string]*listener),
		cut:       make(map[link]bool),
		healed:    make(chan struct{}),
		port:      firstPort,
	}
}

// Host returns the network of a host. Addresses are "name:port". An empty name,
// localhost, 127.0.0.1 and 0.0.0.0 mean the host itself.
func (n *Network) Host(name string) transport.Network { return host{n: n, name: name} }

// Cut stops all data and new connections between two hosts, in both directions.
// Existing connections continue after Heal.
func (n *Network) Cut(a, b string) {
	n.setCut(true, link{a, b}, link{b, a})
}

// CutOneWay stops the data from one host to another. New connections are also stopped,
// because they need both directions.
func (n *Network) CutOneWay(from, to string) {
	n.setCut(true, link{from, to})
}

// Heal undoes Cut and CutOneWay between two hosts.
func (n *Network) Heal(a, b string) {
	n.setCut(false, link{a, b}, link{b, a})
}

// HealAll undoes all cuts.
func (n *Network) HealAll() {
	n.mu.Lock()
	defer n.mu.Unlock()
	clear(n.cut)
	for _, c := range n.conns {
		c.out.setCut(false)
		c.in.setCut(false)
	}
	n.notifyHealed()
}

// Reset resets all connections between two hosts. Both sides get syscall.ECONNRESET.
// New connections are possible.
func (n *Network) Reset(a, b string) {
	n.reset(func(l link) bool { return l == link{a, b} || l == link{b, a} })
}

// Crash resets all connections of a host and closes its listeners, as if its process
// had ended. The host may listen again.
func (n *Network) Crash(name string) {
	n.mu.Lock()
	var gone []*listener
	for _, l := range n.listeners {
		if l.addr.host == name {
			gone = append(gone, l)
		}
	}
	n.mu.Unlock()
	for _, l := range gone {
		l.Close()
	}
	n.reset(func(l link) bool { return l.from == name || l.to == name })
}

// Conns returns the number of open connections, counting each end.
func (n *Network) Conns() int {
	n.mu.Lock()
	defer n.mu.Unlock()
	return len(n.conns)
}

func (n *Network) setCut(cut bool, links ...link) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, l := range links {
		if cut {
			n.cut[l] = true
		} else {
			delete(n.cut, l)
		}
		for _, c := range n.conns {
			if c.link() == l {
				c.out.setCut(cut)
			}
			if c.link() == (link{l.to, l.from}) { // the other end may be closed and forgotten
				c.in.setCut(cut)
			}
		}
	}
	if !cut {
		n.notifyHealed()
	}
}

func (n *Network) notifyHealed() {
	close(n.healed)
	n.healed = make(chan struct{})
}

func (n *Network) reset(hit func(link) bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, c := range n.conns {
		if hit(c.link()) {
			c.out.reset()
		}
	}
}

// remove removes a closed connection.
func (n *Network) remove(c *conn) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for i := range n.conns {
		if n.conns[i] == c {
			n.conns = append(n.conns[:i], n.conns[i+1:]...)
			return
		}
	}
}

// address is the address of one end of a connection.
type address struct {
	host string
	port int
}

func (a address) Network() string { return "memory" }
func (a address) String() string  { return net.JoinHostPort(a.host, strconv.Itoa(a.port)) }

// host implements transport.Network for one host.
type host struct {
	n    *Network
	name string
}

func (h host) parse(addr string) (address, error) {
	name, port, err := net.SplitHostPort(addr)
	if err != nil {
		return address{}, err
	}
	number, err := strconv.ParseUint(port, 10, 16)
	if err != nil {
		return address{}, fmt.Errorf("memory: port of %q: %w", addr, err)
	}
	switch name {
	case "", "localhost", "127.0.0.1", "0.0.0.0":
		name = h.name
	}
	return address{host: name, port: int(number)}, nil
}

func (h host) failed(op string, addr net.Addr, err error) error {
	return &net.OpError{Op: op, Net: "memory", Addr: addr, Err: err}
}

// Dial implements transport.Network.
func (h host) Dial(ctx context.Context, addr string) (net.Conn, error) {
	to, err := h.parse(addr)
	if err != nil {
		return nil, err
	}
	for {
		c, wait, err := h.n.connect(h.name, to)
		if err != nil {
			return nil, h.failed("dial", to, err)
		}
		if c != nil {
			return h.shakeHands(ctx, c)
		}
		select { // a cut link does not answer
		case <-wait:
		case <-ctx.Done():
			return nil, h.failed("dial", to, ctx.Err())
		}
	}
}

// shakeHands waits for the duration of a handshake.
func (h host) shakeHands(ctx context.Context, c *conn) (net.Conn, error) {
	w := c.out.weather
	if w == nil {
		return c, nil
	}
	t := time.NewTimer(w.Travel(c.local.host, c.remote.host, 0) + w.Travel(c.remote.host, c.local.host, 0))
	defer t.Stop()
	select {
	case <-t.C:
		return c, nil
	case <-ctx.Done():
		c.Close()
		return nil, h.failed("dial", c.remote, ctx.Err())
	}
}

// connect creates a connection. If a link is cut, it returns a channel to wait for
// instead.
func (n *Network) connect(from string, to address) (*conn, <-chan struct{}, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.cut[link{from, to.host}] || n.cut[link{to.host, from}] {
		return nil, n.healed, nil
	}
	l := n.listeners[to.String()]
	if l == nil {
		return nil, nil, syscall.ECONNREFUSED
	}
	near, far := newConns(n, address{host: from, port: n.nextPort()}, to)
	select {
	case l.accepted <- far:
	default:
		return nil, nil, errors.New("the listener's backlog is full")
	}
	n.conns = append(n.conns, near, far)
	return near, nil, nil
}

// nextPort returns an unused port. It may exceed 65535.
func (n *Network) nextPort() int {
	n.port++
	return n.port
}

// Listen implements transport.Network.
func (h host) Listen(addr string) (net.Listener, error) {
	at, err := h.parse(addr)
	if err != nil {
		return nil, err
	}
	if at.host != h.name {
		return nil, h.failed("listen", at, syscall.EADDRNOTAVAIL)
	}
	h.n.mu.Lock()
	defer h.n.mu.Unlock()
	if at.port == 0 {
		at.port = h.n.nextPort()
	}
	if h.n.listeners[at.String()] != nil {
		return nil, h.failed("listen", at, syscall.EADDRINUSE)
	}
	l := &listener{n: h.n, addr: at, accepted: make(chan *conn, backlog), closed: make(chan struct{})}
	h.n.listeners[at.String()] = l
	return l, nil
}

// listener accepts the far ends of connections.
type listener struct {
	n        *Network
	addr     address
	accepted chan *conn
	closed   chan struct{}
	once     sync.Once
}

func (l *listener) Addr() net.Addr { return l.addr }

func (l *listener) Accept() (net.Conn, error) {
	select {
	case <-l.closed:
		return nil, l.ended()
	default:
	}
	select {
	case c := <-l.accepted:
		return c, nil
	case <-l.closed:
		return nil, l.ended()
	}
}

func (l *listener) ended() error {
	return &net.OpError{Op: "accept", Net: "memory", Addr: l.addr, Err: net.ErrClosed}
}

// Close ends Accept and resets the connections that were not accepted.
func (l *listener) Close() error {
	l.once.Do(func() {
		l.n.mu.Lock()
		if l.n.listeners[l.addr.String()] == l {
			delete(l.n.listeners, l.addr.String())
		}
		l.n.mu.Unlock()
		close(l.closed)
		for {
			select {
			case c := <-l.accepted:
				c.out.reset()
				c.Close()
				continue
			default:
			}
			return
		}
	})
	return nil
}
