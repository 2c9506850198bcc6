package dispatch

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Options are the options of a Node. All are required, except the two limits of memory and Divide.
type Options struct {
	Node     string // the name of this node
	Logger   *slog.Logger
	Refusals *transport.LimitedLog // for events that other nodes and clients can cause without limit
	Metrics  Metrics

	// Now returns a monotonic time in nanoseconds.
	Now func() int64

	// Send queues a copy of a frame for another node. It blocks while the link's outbox is full. An error
	// means that the link is down.
	Send func(ctx context.Context, node string, f transport.Frame) error

	// Request sends a request to another node and returns its reply.
	Request func(ctx context.Context, node, kind string, body []byte) ([]byte, error)

	// Outputs is the memory budget for output that waits for clients. Receivers pass its accounts to Output.Hold.
	Outputs *budget.Pool

	// Reads is the memory budget for the records that this node loads for another one.
	Reads *budget.Pool

	// Unsent counts the messages without acks whose client has left this node before they arrive.
	Unsent prometheus.Counter

	// MayForward reports whether a leader accepts commands of a kind from another node.
	MayForward func(command.Kind) bool

	// The limits of each group, as in the options of the broker:
	//
	//   - EntryBytes is the usual size of an entry, and EntriesInFlight the number of proposed entries without a result.
	//   - SubmitQueueBytes limits all queued commands, SessionQueueBytes those of one session, and ForwardBytes the
	//     forwarded commands without an answer.
	//   - MemoryLimit is for message bodies, and BacklogLimit for the other memory of messages (alarm.go).
	EntryBytes, EntriesInFlight                       int
	SubmitQueueBytes, SessionQueueBytes, ForwardBytes int
	MemoryLimit, BacklogLimit                         int64

	// Divide returns the part of SubmitQueueBytes or ForwardBytes that each of so many groups gets.
	// If it is nil, each group gets the whole limit.
	Divide func(bytes int64, groups int) int64
}

// Metrics receive the measurements of the entries that this node proposes.
type Metrics struct {
	EntryBytes    prometheus.Observer
	EntryCommands prometheus.Observer
	Commit        prometheus.Observer                  // seconds until an entry was applied
	Late          func(clock string, by time.Duration) // from a deadline until it was handled
}

// Node has the dispatchers of a node, and the links to the other nodes, which they share.
type Node struct {
	o      Options
	ctx    context.Context
	cancel context.CancelFunc

	recordRequests chan struct{} // has one element for each RequestRecord in flight

	// The map is never changed, but replaced with mu held.
	dispatchers atomic.Pointer[map[uint32]*Dispatcher]

	mu    sync.Mutex
	peers map[string]*peer // by node name: the links that are up
}

// NewNode returns a Node without groups. When ctx ends, it begins to stop as by Close.
func NewNode(ctx context.Context, o Options) *Node {
	n := &Node{o: o, peers: map[string]*peer{}, recordRequests: make(chan struct{}, recordRequestsMax)}
	n.ctx, n.cancel = context.WithCancel(ctx)
	n.dispatchers.Store(&map[uint32]*Dispatcher{})
	return n
}

// Open starts the dispatcher of a group that has none. It refuses commands until SetLeader
// reports a leader.
func (n *Node) Open(g Group, o GroupOptions) *Dispatcher {
	d := newDispatcher(n, g, o)
	// The runner proposes entries, and the collector awaits their results. The channel between them holds all
	// proposals in flight, so the runner never blocks. The runner allows EntriesInFlight entries, or windowEntries
	// while they fit its window of bytes. +1 is for the extra entry that need not wait for large ones (runner.go).
	proposals := make(chan proposal, max(n.o.EntriesInFlight, windowEntries)+1)
	d.loops.Go((&runner{d: d, proposals: proposals}).run)
	d.loops.Go((&collector{d: d, proposals: proposals, grouping: newGrouping(d)}).run)
	d.loops.Go(d.findWorkers)
	n.changeGroups(func(all map[uint32]*Dispatcher) { all[d.id] = d })
	return d
}

func (n *Node) groups() map[uint32]*Dispatcher { return *n.dispatchers.Load() }

// part returns how much of a limit each group has now.
func (n *Node) part(bytes int) int {
	if n.o.Divide == nil {
		return bytes
	}
	return int(n.o.Divide(int64(bytes), len(n.groups())))
}

// changeGroups replaces the map of dispatchers with a changed copy, so that readers need no lock.
func (n *Node) changeGroups(change func(map[uint32]*Dispatcher)) {
	n.mu.Lock()
	defer n.mu.Unlock()
	all := maps.Clone(n.groups())
	change(all)
	n.dispatchers.Store(&all)
}

// Close closes all dispatchers and ends the links. Later calls of the other methods have no effect.
func (n *Node) Close() {
	n.cancel()
	for _, d := range n.groups() {
		d.Close()
	}
	n.mu.Lock()
	peers := n.peers
	n.peers = map[string]*peer{}
	n.mu.Unlock()
	for _, p := range peers {
		<-p.done
	}
}

// peer is a link to another node, from PeerUp to PeerDown. Its goroutine sends the output
// of local entries to that node.
type peer struct {
	node *Node
	name string

	ctx    context.Context
	cancel context.CancelFunc
	done   chan struct{} // closed when the goroutine and its loaders have ended
	wake   chan struct{} // capacity 1

	waiting      atomic.Int64 // bytes of the jobs that are not sent yet
	takesRepeats atomic.Bool  // the node has announced transport.PeerSubmit.Repeats

	// A loader is a goroutine that reads the records of a session's output from files, so that other sessions need
	// not wait for the disk (load.go). The two channels are semaphores.
	loaders    sync.WaitGroup // one for each key of loading
	reads      chan struct{}  // has one element for each read of a file
	largeLoads chan struct{}  // has one element for each loader that reserves much memory

	mu      sync.Mutex
	queue   []relayJob             // limited by the credit of the consumers there and by the commands that the node may forward
	loading map[loadKey][]relayJob // the jobs that each loader has taken over from queue
	applied map[uint32]uint64      // by group: the log index that the node's replica last reported as applied

	// Only PeerFrame uses these.
	events   transport.PeerEvents // the frame being handled
	grouping *grouping            // sorts its contents by receiver; its dispatcher is set for each frame

	// unserved is for the groups whose forwarded commands were refused because they have no dispatcher here. The
	// number of a forwarded command includes a generation. After one refusal, the rest of that generation must be
	// refused too. So the map has the lowest generation that the link may still use.
	unserved map[uint32]uint64
}

// PeerUp reports that the link to a node is up. Calls of PeerUp, PeerDown and PeerFrame for
// one node must not overlap.
func (n *Node) PeerUp(node string) {
	n.PeerDown(node) // there may be no PeerDown for the former link
	ctx, cancel := context.WithCancel(n.ctx)
	p := &peer{
		node: n, name: node, ctx: ctx, cancel: cancel, done: make(chan struct{}),
		wake: make(chan struct{}, 1), grouping: newGrouping(nil), unserved: map[uint32]uint64{},
		reads: make(chan struct{}, linkReadsMax), largeLoads: make(chan struct{}, linkReadsMax),
		loading: map[loadKey][]relayJob{}, applied: map[uint32]uint64{},
	}
	n.mu.Lock()
	if n.ctx.Err() != nil { // checked with n.mu, so that Close cannot miss a new link
		n.mu.Unlock()
		cancel()
		return
	}
	n.peers[node] = p
	n.mu.Unlock()
	go p.run()
	for _, d := range n.groups() {
		d.reroute(func() {}) // no other change, but the new link may make the group's leader reachable
	}
}

// PeerDown reports that the link to a node is lost. Commands that were forwarded over it have
// an unknown outcome, and the sessions of the node's clients are detached. When PeerDown returns,
// the resulting commands are queued, so those of a new link come after them.
func (n *Node) PeerDown(node string) {
	n.mu.Lock()
	p := n.peers[node]
	delete(n.peers, node)
	n.mu.Unlock()
	if p == nil {
		return
	}
	for _, d := range n.groups() {
		d.linkLost(p)
	}
	p.cancel()
	<-p.done
}

// PeerFrame handles a frame of another node. It keeps the payload.
func (n *Node) PeerFrame(node string, f transport.Frame) {
	p := n.peer(node)
	if p == nil || n.ctx.Err() != nil {
		return // PeerDown or Close was called
	}
	var err error
	switch f.Op {
	case transport.OpPeerSubmit:
		err = p.takeSubmit(f.Payload)
	case transport.OpPeerEvents:
		err = p.takeEvents(f.Payload)
	default:
		err = transport.Errorf(api.CodeUnsupported, "op %v", f.Op)
	}
	if err != nil {
		n.o.Refusals.Log(slog.LevelError, "frame", f.Op.String()+" frame of another node refused: "+err.Error(), node)
	}
}

// Peers returns the names of the nodes whose links are up.
func (n *Node) Peers() []string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return slices.Collect(maps.Keys(n.peers))
}

// peer returns the link to a node, or nil if it is down.
func (n *Node) peer(node string) *peer {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.peers[node]
}

// signal wakes the goroutine that receives from c, which must have capacity 1.
func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
