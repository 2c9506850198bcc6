package cluster

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Peers are the links to all other nodes. Two nodes share one connection, which is
// dialed by the node whose name sorts first.
type Peers struct {
	opts PeersOptions
	boot uint64 // random, new with every start of the process

	ctx  context.Context
	stop context.CancelFunc
	wg   sync.WaitGroup

	mu       sync.RWMutex
	closed   bool
	handler  PeerHandler // nil until Start
	peers    map[string]*peer
	requests map[string]RequestHandler
}

// NewPeers returns the links. They dial no node before Start.
func NewPeers(opts PeersOptions) (*Peers, error) {
	if err := opts.Validate(); err != nil {
		return nil, err
	}
	p := &Peers{
		opts: opts.withDefaults(), boot: randomUint64(),
		peers:    make(map[string]*peer),
		requests: make(map[string]RequestHandler),
	}
	p.ctx, p.stop = context.WithCancel(context.Background())
	return p, nil
}

func randomUint64() uint64 {
	var b [8]byte
	rand.Read(b[:]) // never fails
	return binary.BigEndian.Uint64(b[:])
}

// Handle registers the handler for a kind of request. Call it before Start.
func (p *Peers) Handle(kind string, h RequestHandler) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.requests[kind] = h
}

// Start dials the other nodes and accepts their connections.
func (p *Peers) Start(h PeerHandler) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.handler = h
	for _, x := range p.peers {
		p.run(x)
	}
}

// run starts the goroutine of a peer, once. The caller holds mu.
func (p *Peers) run(x *peer) {
	if p.closed || p.handler == nil || x.running {
		return
	}
	x.running = true
	p.wg.Go(x.run)
}

// removePeer removes a forgotten peer after its goroutine has ended.
func (p *Peers) removePeer(x *peer) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.closed {
		delete(p.peers, x.node)
		p.opts.Metrics.forget(x.node)
	}
}

// Add adds a node, or updates the addresses of a known one. Empty fields change
// nothing.
func (p *Peers) Add(node, serverID, peerAddr, clientAddr string) {
	if node == "" || node == p.opts.Node {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	x := p.peers[node]
	if x == nil {
		if p.closed || len(p.peers) >= peersMax {
			return
		}
		x = newPeer(p, node)
		p.peers[node] = x
		p.run(x)
	}
	x.setAddresses(serverID, peerAddr, clientAddr)
}

// Forget closes the link to a node and stops dialing it. If that node dials this one,
// it is added again. The old peer stays in the map until its goroutine has ended, so
// that the next PeerUp follows the last PeerDown.
func (p *Peers) Forget(node string) {
	p.mu.Lock()
	x := p.peers[node]
	if x != nil && !x.running {
		delete(p.peers, node)
	}
	p.mu.Unlock()
	if x != nil {
		x.stop()
	}
}

// Nodes returns all known nodes, including this one, ordered by name.
func (p *Peers) Nodes() []transport.NodeInfo {
	p.mu.RLock()
	defer p.mu.RUnlock()
	out := []transport.NodeInfo{{Node: p.opts.Node, ClientAddr: p.opts.ClientAddr}}
	for name, x := range p.peers {
		out = append(out, transport.NodeInfo{Node: name, ClientAddr: x.addresses().clientAddr})
	}
	slices.SortFunc(out, func(a, b transport.NodeInfo) int { return strings.Compare(a.Node, b.Node) })
	return out
}

// ClientAddr implements Directory.
func (p *Peers) ClientAddr(node string) string {
	if node == p.opts.Node {
		return p.opts.ClientAddr
	}
	if x := p.find(node); x != nil {
		return x.addresses().clientAddr
	}
	return ""
}

// PeerAddr implements Directory.
func (p *Peers) PeerAddr(serverID string) string {
	if serverID == p.opts.ServerID {
		return p.opts.PeerAddr
	}
	p.mu.RLock()
	defer p.mu.RUnlock()
	for _, x := range p.peers {
		if at := x.addresses(); at.serverID == serverID {
			return at.peerAddr
		}
	}
	return ""
}

// Up reports whether the link to a node is up.
func (p *Peers) Up(node string) bool {
	x := p.find(node)
	return x != nil && x.current() != nil
}

func (p *Peers) find(node string) *peer {
	p.mu.RLock()
	defer p.mu.RUnlock()
	return p.peers[node]
}

// Send queues a frame. Frames are sent in the order of the calls. Send blocks while the
// outbox of the link is full. An error means that the link is down; frames that were
// queued before may be lost.
func (p *Peers) Send(ctx context.Context, node string, f transport.Frame) error {
	l := p.link(node)
	if l == nil {
		return noLink(node)
	}
	return l.send(ctx, f)
}

func (p *Peers) link(node string) *link {
	x := p.find(node)
	if x == nil {
		return nil
	}
	return x.current()
}

// noLink returns the error for a request that was not sent.
func noLink(node string) *transport.Error {
	return transport.Errorf(api.CodeNoLeader, "node %s is not connected", node)
}

// Request sends a request to a node and returns the answer. Its error is a
// *transport.Error. A request to this node calls the handler directly.
func (p *Peers) Request(ctx context.Context, node, kind string, body []byte) ([]byte, error) {
	if node == p.opts.Node {
		out, err := p.serve(ctx, p.opts.Node, kind, body)
		if err != nil {
			return nil, err
		}
		return out, nil
	}
	l := p.link(node)
	if l == nil {
		return nil, noLink(node)
	}
	return l.request(ctx, kind, body)
}

// serve runs the handler of a request.
func (p *Peers) serve(ctx context.Context, from, kind string, body []byte) ([]byte, *transport.Error) {
	p.mu.RLock()
	h := p.requests[kind]
	p.mu.RUnlock()
	if h == nil {
		return nil, transport.Errorf(api.CodeUnsupported, "request %q", kind)
	}
	out, err := h(ctx, from, body)
	if err != nil {
		return nil, transport.AsError(err)
	}
	return out, nil
}

// Accept takes over an accepted connection. Register it with transport.Mux for
// transport.KindPeer. It returns when the connection belongs to a peer or was refused.
func (p *Peers) Accept(nc net.Conn, preface transport.Preface) {
	conn, hello, err := p.accept(nc, preface)
	if err != nil {
		transport.LogRefusal(nc, err)
		return
	}
	p.addHello(hello)
	x := p.find(hello.Node)
	if x != nil && hello.Node > p.opts.Node {
		x.onAnnouncement(hello)
		conn.CloseAfterFlush(time.Second)
		return
	}
	if x == nil || !x.acceptLink(&link{peers: p, node: hello.Node, hello: hello, conn: conn}) {
		transport.LogRefusal(nc, fmt.Errorf("the link to node %s is being closed", hello.Node))
		conn.Close()
	}
}

// addHello adds the sender of a PeerHello.
func (p *Peers) addHello(h transport.PeerHello) {
	p.Add(h.Node, h.ServerID, h.PeerAddr, h.ClientAddr)
}

// hello returns the PeerHello of this node.
func (p *Peers) hello() transport.PeerHello {
	return transport.PeerHello{
		Node: p.opts.Node, ServerID: p.opts.ServerID, Boot: p.boot,
		ClientAddr: p.opts.ClientAddr, PeerAddr: p.opts.PeerAddr,
		WallMs: p.opts.wallMillis(), HasState: p.opts.HasState(), Build: p.opts.Build,
		MachineVersion: uint16(p.opts.MachineVersion), MachineVersionHeld: uint16(p.opts.MachineVersionHeld),
	}
}

// Close closes all links and waits for their goroutines.
func (p *Peers) Close() error {
	p.mu.Lock()
	p.closed = true
	all := make([]*peer, 0, len(p.peers))
	for _, x := range p.peers {
		all = append(all, x)
	}
	p.mu.Unlock()
	p.stop()
	for _, x := range all {
		x.stop()
	}
	p.wg.Wait()
	return nil
}

func (p *Peers) String() string { return fmt.Sprintf("links of %s", p.opts.Node) }

const (
	defaultLinkOutbox    = 8 << 20
	defaultLinkHeartbeat = 500 * time.Millisecond // a link is closed after three intervals without data
	defaultClockEvery    = 2 * time.Second
	handshakeTimeout     = 5 * time.Second
	linkDialTimeout      = 3 * time.Second
	redialMin            = 50 * time.Millisecond
	redialMax            = 2 * time.Second
	linkRequestsMax      = 64   // requests of one node that are served at the same time
	peersMax             = 1024 // known nodes
	slowHandler          = 250 * time.Millisecond
)

// PeerHandler handles the events of links. For one node, the calls do not overlap:
// PeerUp, then PeerFrame for each frame in order, then PeerDown, and only then PeerUp
// for the next link. While PeerFrame blocks, no frames are read from that node.
type PeerHandler interface {
	PeerUp(node string)
	PeerDown(node string)
	PeerFrame(node string, f transport.Frame)
}

// RequestHandler answers a request of another node. An error that is not a
// *transport.Error is sent as CodeInternal. ctx ends with the link.
type RequestHandler func(ctx context.Context, from string, body []byte) ([]byte, error)

// PeersOptions configures the links of a node.
type PeersOptions struct {
	Node       string
	ServerID   string
	ClientAddr string // address for clients
	PeerAddr   string // address for other nodes
	Build      string

	MachineVersion     command.Version // newest that this build supports; default: command.VersionCurrent
	MachineVersionHeld command.Version // newest that the operator allows; 0: no limit

	Network transport.Network
	Keys    *transport.Keyring // nil: links are not authenticated
	TLS     *transport.TLS     // nil: dialed links are not encrypted

	// Cluster returns the ID of this node's cluster, or zero. While it is zero, Adopt
	// is called with the cluster ID of each node that has one. If Adopt returns an
	// error, the link is refused.
	Cluster  func() [16]byte
	Adopt    func(id [16]byte) error
	HasState func() bool

	// OnClock is called with every sample of another node's wall clock. OnHello is
	// called with the PeerHello of a new link, before PeerUp.
	OnClock func(node string, wallMillis int64)
	OnHello func(hello transport.PeerHello)

	// Admit is called with the PeerHello of a node that opens a link or announces
	// itself. If it returns an error, the node is refused. OnRefused is called with the
	// error when another node refuses this one.
	Admit     func(hello transport.PeerHello) error
	OnRefused func(error)

	// OnEnd is called when a link has ended, before PeerDown, with the PeerHello of the
	// other node and the reason.
	OnEnd func(hello transport.PeerHello, reason error)

	WallSkew func() time.Duration // added to the wall clock that is sent; see GroupOptions

	OutboxBytes int           // default 8 MiB; bytes queued for one node before Send blocks
	Heartbeat   time.Duration // default 500 ms
	ClockEvery  time.Duration // default 2 s

	Logger  *slog.Logger
	Metrics *Metrics
}

func (o PeersOptions) withDefaults() PeersOptions {
	setDefault(&o.MachineVersion, command.VersionCurrent)
	setDefault(&o.OutboxBytes, defaultLinkOutbox)
	setDefault(&o.Heartbeat, defaultLinkHeartbeat)
	setDefault(&o.ClockEvery, defaultClockEvery)
	setDefault(&o.WallSkew, noSkew)
	setDefault(&o.Cluster, func() [16]byte { return [16]byte{} })
	setDefault(&o.Adopt, func([16]byte) error { return nil })
	setDefault(&o.HasState, func() bool { return false })
	setDefault(&o.OnClock, func(string, int64) {})
	setDefault(&o.OnHello, func(transport.PeerHello) {})
	setDefault(&o.Admit, func(transport.PeerHello) error { return nil })
	setDefault(&o.OnRefused, func(error) {})
	setDefault(&o.OnEnd, func(transport.PeerHello, error) {})
	setDefault(&o.Logger, slog.Default())
	if o.Metrics == nil {
		o.Metrics = NewMetrics()
	}
	return o
}

// Validate returns all mistakes in the options, after applying the defaults.
func (o PeersOptions) Validate() error {
	o = o.withDefaults()
	var m mistakes
	m.when(o.Node == "", "Node is empty")
	m.when(o.PeerAddr == "", "PeerAddr is empty")
	m.when(o.Network == nil, "Network is missing")
	m.when(o.OutboxBytes < 0, "OutboxBytes %d is negative", o.OutboxBytes)
	m.when(o.Heartbeat < 10*time.Millisecond, "Heartbeat %v is below 10 ms", o.Heartbeat)
	m.when(o.ClockEvery < 0, "ClockEvery %v is negative", o.ClockEvery)
	return m.err()
}

// wallMillis returns this node's wall clock.
func (o PeersOptions) wallMillis() int64 { return time.Now().Add(o.WallSkew()).UnixMilli() }
