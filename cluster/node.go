package cluster

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/ferrymq/ferrymq/cluster/internal/link"
	"github.com/ferrymq/ferrymq/cluster/internal/raftio"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Node is this process's member of the cluster. It owns the node's identity, its
// replicas and the links to the other nodes, and adds and removes servers.
type Node struct {
	opts  NodeOptions
	log   *slog.Logger
	id    *identity
	peers *Peers

	refusals *transport.LimitedLog // rate limited: other servers can cause these lines at any rate

	groups      []*replica      // by number; complete when NewNode returns
	closedLinks chan closedLink // links that the other side closed, for failoverLoop

	ctx   context.Context
	stop  context.CancelFunc
	loops sync.WaitGroup

	done     chan struct{} // closed when the node must stop; failure has the reason
	failOnce sync.Once
	failure  error // set before done is closed

	leadMu  sync.Mutex // guards handler and leaders, and orders the calls of LeaderChanged
	handler NodeHandler
	leaders map[uint32]leaderState // by group, as last reported

	candidate   [16]byte // ID of the cluster that this node may form; used by membershipLoop only
	reservation reservation
	closeOnce   sync.Once
}

type leaderState struct {
	info transport.GroupInfo
	self bool
}

// replica is this node's replica of one group, with its stores and raft connections.
type replica struct {
	*Group
	stores   GroupStores
	layer    *raftio.StreamLayer
	pilot    *pilot
	removals *removals
	stuckErr atomic.Pointer[error] // why the replica cannot follow its leader; rebuildIfStuck takes it

	failover   failover
	redundancy redundancy  // used by membershipLoop only, like asked and leaderSeen
	asked      time.Time   // when the leader was last asked whether this node is a member
	leaderSeen time.Time   // when a leader was last known
	reachable  quorumWatch // used by quorumLoop only
	versions   versions
}

// NewNode opens the groups and serves the connections of other nodes on the shared
// port. Frames and requests that arrive on links wait for Start.
func NewNode(opts NodeOptions) (*Node, error) {
	if err := opts.Validate(); err != nil {
		return nil, err
	}
	opts = opts.withDefaults()
	n := &Node{
		opts: opts, log: opts.Logger.With("node", opts.Name),
		closedLinks: make(chan closedLink, closedLinksMax),
		refusals:    transport.NewLimitedLog(opts.Logger.With("node", opts.Name)),
		done:        make(chan struct{}), leaders: make(map[uint32]leaderState),
	}
	n.ctx, n.stop = context.WithCancel(context.Background())
	var err error
	if n.id, err = openIdentity(opts); err != nil {
		return nil, err
	}
	if err := n.openPeers(); err != nil {
		return nil, err
	}
	for _, group := range slices.Sorted(slices.Values(opts.Groups)) {
		if err := n.openReplica(group); err != nil {
			return nil, errors.Join(err, n.Close())
		}
	}
	// Save this before a replica votes or acknowledges entries: if a store is missing
	// at a later start, it was lost and is not new.
	if err := n.id.update(func(id *Identity) { id.Stored = storedGroups(opts.Groups) }); err != nil {
		return nil, errors.Join(err, n.Close())
	}
	opts.Mux.Handle(transport.KindPeer, n.peers.Accept)
	opts.Mux.Handle(transport.KindRaft, n.acceptRaft)
	return n, nil
}

func (n *Node) openPeers() error {
	o := n.opts.Peers
	o.Node, o.ServerID = n.opts.Name, n.id.get().ServerID
	o.PeerAddr, o.ClientAddr, o.Build = n.opts.PeerAddr, n.opts.ClientAddr, n.opts.Build
	o.MachineVersionHeld = n.opts.MachineVersion
	o.Network, o.TLS, o.Keys, o.WallSkew = n.opts.Network, n.opts.TLS, n.opts.Keys, n.opts.WallSkew
	o.Cluster = n.ClusterID
	o.Adopt = n.id.adopt
	o.HasState = n.HasState
	o.OnClock = n.onClock
	o.OnHello = n.onHello
	o.Admit, o.OnRefused = n.admit, n.onRefused
	o.OnEnd = n.onLinkEnd
	o.Logger, o.Metrics = n.log, n.opts.Metrics
	var err error
	if n.peers, err = link.NewPeers(o); err != nil {
		return err
	}
	n.handleRequests()
	return nil
}

// openReplica opens the stores of a group and starts its replica. If the stores have
// lost acknowledged entries or a vote, it saves this in the node's identity, and the next
// start wipes the stores.
func (n *Node) openReplica(group uint32) error {
	stores, err := n.opts.OpenStores(group, n.fail)
	if errors.Is(err, ErrRebuild) {
		err = errors.Join(err, n.id.markRebuild(err.Error(), false))
	}
	if err != nil {
		return fmt.Errorf("open the stores of group %d: %w", group, err)
	}
	r := &replica{stores: stores}
	if r.removals, err = openRemovals(stores.Stable); err != nil {
		return errors.Join(err, stores.close())
	}
	serverID := n.id.get().ServerID
	r.layer = raftio.NewStreamLayer(raftio.Addr(serverID, n.opts.PeerAddr), func(ctx context.Context, server, addr string) (net.Conn, error) {
		p := transport.Preface{Kind: transport.KindRaft, ClusterID: n.ClusterID(), Group: group}
		meant, err := n.linkTarget(r, server)
		if err != nil {
			return nil, err
		}
		return link.DialRaft(ctx, n.opts.Network, n.opts.TLS, meant, addr, p, n.opts.Keys)
	})
	o := n.opts.Group
	o.ID, o.Node, o.ServerID = group, n.opts.Name, serverID
	o.Stores, o.Directory, o.Peers = stores.Stores, n.peers, n.peers
	o.Logger, o.Metrics, o.WallSkew, o.Uptime = n.log, n.opts.Metrics, n.opts.WallSkew, n.opts.Uptime
	o.Transport = raftio.NewTransport(r.layer, n.peers.PeerAddr, o.Logger)
	if n.opts.Tracer != nil {
		o.Tracer = n.opts.Tracer(group)
	}
	if o.Room != nil {
		o.RoomOf = askRoom(n.peers)
	}
	o.OnLeader = n.leaderChanged
	o.OnFatal = n.fail
	o.OnRebuild = n.requireRebuild
	o.OnStuck = func(err error) { r.stuckErr.Store(&err) }
	o.OnClockAlarm = func(alarm bool, skew time.Duration) { n.opts.OnClockAlarm(group, alarm, skew) }
	if r.Group, err = OpenGroup(o); err != nil {
		if errors.Is(err, ErrRebuild) {
			err = errors.Join(err, n.id.markRebuild(err.Error(), false))
		}
		return errors.Join(err, closeTransport(o.Transport), stores.close())
	}
	r.versions.group.Store(r.Group)
	r.pilot = newPilot(n, r)
	n.leadMu.Lock()
	defer n.leadMu.Unlock()
	n.groups = append(n.groups, r)
	return nil
}

func closeTransport(t raft.Transport) error {
	if c, ok := t.(raft.WithClose); ok {
		return c.Close()
	}
	return nil
}

// Start opens the links to the other nodes, and then bootstraps the cluster or joins
// it.
func (n *Node) Start(h NodeHandler) {
	n.leadMu.Lock()
	n.handler = h
	for _, r := range n.groups {
		if news, ok := n.leaders[r.ID()]; ok {
			h.LeaderChanged(r.Group, news.info, news.self)
		}
	}
	n.leadMu.Unlock()
	n.peers.Start(h)
	for _, r := range n.groups {
		n.loops.Go(func() { r.pilot.run(n.ctx) })
	}
	n.loops.Go(n.membershipLoop)
	n.loops.Go(n.failoverLoop)
	n.loops.Go(n.quorumLoop)
}

func (n *Node) leaderChanged(g *Group, info transport.GroupInfo, self bool) {
	n.leadMu.Lock()
	defer n.leadMu.Unlock()
	n.leaders[g.ID()] = leaderState{info, self}
	if n.handler != nil {
		n.handler.LeaderChanged(g, info, self)
	}
	if r := n.replica(g.ID()); r != nil {
		r.pilot.wake()
	}
}

func (n *Node) replica(group uint32) *replica {
	for _, r := range n.groups {
		if r.ID() == group {
			return r
		}
	}
	return nil
}

// findReplica returns this node's replica of a group, or an error for the sender of a
// request.
func (n *Node) findReplica(group uint32) (*replica, error) {
	if r := n.replica(group); r != nil {
		return r, nil
	}
	return nil, transport.Errorf(api.CodeNotFound, "this node has no replica of group %d", group)
}

// Group returns this node's replica of a group, or nil if it has none.
func (n *Node) Group(id uint32) *Group {
	if r := n.replica(id); r != nil {
		return r.Group
	}
	return nil
}

// Groups returns this node's replicas, ordered by group.
func (n *Node) Groups() []*Group {
	out := make([]*Group, 0, len(n.groups))
	for _, r := range n.groups {
		out = append(out, r.Group)
	}
	return out
}

// Peers returns the links to the other nodes.
func (n *Node) Peers() *Peers { return n.peers }

// Name returns the name of the node.
func (n *Node) Name() string { return n.opts.Name }

// ServerID returns the node's ID in Raft's configuration.
func (n *Node) ServerID() string { return n.id.get().ServerID }

// ClusterID returns the ID of the cluster, or zero if the node does not belong to one
// yet.
func (n *Node) ClusterID() [16]byte { return n.id.get().ClusterID }

// HasState reports whether any replica has ever been part of a cluster.
func (n *Node) HasState() bool {
	return slices.ContainsFunc(n.groups, func(r *replica) bool { return r.hasState() })
}

// Ready reports whether the node can serve. NotReady returns the reason if it cannot.
func (n *Node) Ready() bool { return n.NotReady() == nil }

// Done returns a channel that is closed when the node must stop. Err then returns the
// reason: ErrRemoved, ErrRebuild (start the node again at once) or another fatal error.
// The caller has to call Close.
func (n *Node) Done() <-chan struct{} { return n.done }

// Err returns nil until Done is closed.
func (n *Node) Err() error {
	select {
	case <-n.done:
		return n.failure
	default:
		return nil
	}
}

// fail stores the first fatal error and closes done.
func (n *Node) fail(err error) {
	n.failOnce.Do(func() {
		n.failure = err
		close(n.done)
	})
}

// requireRebuild marks the data folder and stops the node. The next start wipes the
// replicas.
func (n *Node) requireRebuild(err error) {
	if errors.Is(err, errDiverged) && n.id.get().Diverged > 0 {
		n.fail(fmt.Errorf("the state of this replica differs again after a rebuild, check the memory and the disk of this machine: %w", err))
		return
	}
	if saved := n.id.markRebuild(err.Error(), errors.Is(err, errDiverged)); saved != nil {
		err = errors.Join(err, saved)
	}
	n.fail(err)
}

func (n *Node) acceptRaft(nc net.Conn, p transport.Preface) {
	if err := link.AcceptRaft(nc, p, n.opts.Keys, n.ClusterID(), n.id.adopt, func(meant string) error { return n.checkLinkTarget(p.Group, meant) }); err != nil {
		transport.LogRefusal(nc, err)
		return
	}
	r, err := n.findReplica(p.Group)
	if err != nil {
		transport.LogRefusal(nc, err)
		nc.Close()
		return
	}
	r.layer.Deliver(nc)
}

func (n *Node) onClock(node string, wallMillis int64) {
	for _, r := range n.groups {
		r.ObserveClock(node, wallMillis)
	}
}

// onHello is called when a link comes up. The node may have a new address.
func (n *Node) onHello(h transport.PeerHello) {
	for _, r := range n.groups {
		r.layer.DropStale(h.ServerID, h.PeerAddr)
		r.Refresh()
	}
}

// Close transfers leadership to other nodes, and stops the groups, the links and the
// stores.
func (n *Node) Close() error {
	var errs []error
	n.closeOnce.Do(func() {
		for _, r := range slices.Backward(n.groups) {
			errs = append(errs, r.Close())
		}
		n.stop()
		n.loops.Wait()
		errs = append(errs, n.peers.Close())
		n.opts.Mux.Handle(transport.KindRaft, nil)
		n.opts.Mux.Handle(transport.KindPeer, nil)
		for _, r := range slices.Backward(n.groups) {
			r.layer.Wait()
			errs = append(errs, r.stores.close())
		}
		n.refusals.Close()
	})
	return errors.Join(errs...)
}

const (
	joinEvery       = time.Second
	leaderlessMax   = 5 * time.Second  // a node that has no leader for longer asks whether it is still a member
	requestTimeout  = 3 * time.Second  // of requests between nodes
	reservationTime = 30 * time.Second // how long a node that has agreed to a bootstrap refuses others
)
