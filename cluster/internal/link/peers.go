package link

import (
	"context"
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Peers are the links to all other nodes. Two nodes share one connection, which is
// dialed by the node whose name sorts first.
type Peers struct {
	opts Options
	boot uint64 // random, new with every start of the process

	ctx  context.Context
	stop context.CancelFunc
	wg   sync.WaitGroup // the goroutines of all peers

	warnNoMemory rate.Sometimes // limits the warning that compression lacks memory

	mu       sync.RWMutex
	closed   bool
	handler  Handler                   // nil until Start
	peers    map[string]*peer          // by node name
	requests map[string]RequestHandler // by kind
}

// NewPeers returns the links. They dial no node before Start.
func NewPeers(opts Options) (*Peers, error) {
	if err := opts.Validate(); err != nil {
		return nil, err
	}
	p := &Peers{
		opts: opts.withDefaults(), boot: randomUint64(),
		peers:    make(map[string]*peer),
		requests: make(map[string]RequestHandler),

		warnNoMemory: rate.Sometimes{Interval: time.Minute},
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
func (p *Peers) Start(h Handler) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.handler = h
	for _, x := range p.peers {
		p.run(x)
	}
}

// run starts the goroutine of a peer, once. The caller holds mu.
func (p *Peers) run(x *peer) {
	if p.closed || p.handler == nil || x.running { // without a handler, Start calls run later
		return
	}
	x.running = true
	p.wg.Go(x.run)
}

// removePeer removes a forgotten peer after its goroutine has ended.
func (p *Peers) removePeer(x *peer) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.closed { // Close ends the goroutines too, but does not forget the nodes
		delete(p.peers, x.node)
		p.opts.Metrics.ForgetNode(x.node)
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

// AddConfigured adds a node with the addresses that raft's configuration has for it. They are
// dialed in turn with the address from Add.
func (p *Peers) AddConfigured(node string, addrs []string) {
	p.Add(node, "", "", "") // only makes the node known
	if x := p.find(node); x != nil {
		x.setConfigured(addrs)
	}
}

// Forget closes the link to a node and stops dialing it. If that node dials this one,
// it is added again. The old peer stays in the map until its goroutine has ended, so
// that the next PeerUp follows the last PeerDown.
func (p *Peers) Forget(node string) {
	p.mu.Lock()
	x := p.peers[node]
	if x != nil && !x.running { // it has no goroutine that would call removePeer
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

// PeerAddrs returns the addresses of all other nodes.
func (p *Peers) PeerAddrs() (all []string) {
	p.mu.RLock()
	defer p.mu.RUnlock()
	for _, x := range p.peers {
		all = append(all, x.addresses().peerAddr)
	}
	return all
}

// ClientAddr returns a node's address for clients, or "" if it is unknown.
func (p *Peers) ClientAddr(node string) string {
	if node == p.opts.Node {
		return p.opts.ClientAddr
	}
	if x := p.find(node); x != nil {
		return x.addresses().clientAddr
	}
	return ""
}

// PeerAddr returns the current address of the node whose data directory has the ID serverID, or "" if it is unknown.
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
	l := p.Link(node)
	if l == nil {
		return noLink(node)
	}
	return l.send(ctx, f)
}

// Link returns the link to a node, or nil while it is down.
func (p *Peers) Link(node string) *Link {
	x := p.find(node)
	if x == nil {
		return nil
	}
	return x.current()
}

// Links returns the links that are up, ordered by node.
func (p *Peers) Links() (up []*Link) {
	for _, x := range p.Nodes() {
		if l := p.Link(x.Node); l != nil {
			up = append(up, l)
		}
	}
	return up
}

// Reconnect closes the links that are up. Both sides get PeerDown, and PeerUp for the next link.
func (p *Peers) Reconnect() {
	for _, l := range p.Links() {
		l.Close()
	}
}

// Boot returns the number by which other nodes recognize this process.
func (p *Peers) Boot() uint64 { return p.boot }

// LastLink returns the newest link to a node, also if it has ended, or nil if there was none.
func (p *Peers) LastLink(node string) *Link {
	x := p.find(node)
	if x == nil {
		return nil
	}
	return x.last.Load()
}

// MachineVersion returns the newest machine version that this node says it supports.
func (p *Peers) MachineVersion() command.Version { return p.opts.MachineVersion }

// noLink returns the error for a request that was not sent. Its code, CodeNoLeader, tells the caller that it is
// safe to try again.
func noLink(node string) *transport.Error {
	return transport.Errorf(api.CodeNoLeader, "node %s is not connected", node)
}

// Request sends a request to a node and returns the answer. Its error is a
// *transport.Error. A request to this node calls the handler directly.
func (p *Peers) Request(ctx context.Context, node, kind string, body []byte) ([]byte, error) {
	if node == p.opts.Node {
		// err is a *transport.Error. Returned as it is, a nil one would become an error that is not nil.
		out, err := p.serve(ctx, p.opts.Node, kind, body)
		if err != nil {
			return nil, err
		}
		return out, nil
	}
	l := p.Link(node)
	if l == nil {
		return nil, noLink(node)
	}
	return l.Request(ctx, kind, body)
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
	// A node whose name sorts later never dials a link. It only announces its address, so that this node dials
	// it (peer.go). The flush lets this node's PeerHello reach it.
	if x != nil && hello.Node > p.opts.Node {
		x.onAnnouncement(hello)
		conn.CloseAfterFlush(time.Second)
		return
	}
	// x is nil if Add has refused the node, or it was forgotten just now.
	if x == nil || !x.acceptLink(&Link{peers: p, node: hello.Node, hello: hello, conn: conn}) {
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
		Compress: p.opts.Compress,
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
