package cluster

import (
	"context"
	"encoding/hex"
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
	"github.com/ferrymq/ferrymq/cluster/internal/option"
	"github.com/ferrymq/ferrymq/cluster/internal/raftio"
	"github.com/ferrymq/ferrymq/fsm/command"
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

func (s GroupStores) close() error {
	if s.Close == nil {
		return nil
	}
	return s.Close()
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

func (g *Group) hasState() bool { return g.raft.LastIndex() > 0 || len(g.servers()) > 0 }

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

func raftID(s string) raft.ServerID { return raft.ServerID(s) }

const (
	defaultMembershipEvery = 500 * time.Millisecond
	joinEvery              = time.Second
	leaderlessMax          = 5 * time.Second  // a node that has no leader for longer asks whether it is still a member
	requestTimeout         = 3 * time.Second  // of requests between nodes
	reservationTime        = 30 * time.Second // how long a node that has agreed to a bootstrap refuses others
	expectMax              = 9
)

// GroupStores are the stores of one group and the function that closes them.
type GroupStores struct {
	Stores
	Close func() error // nil: nothing to close
}

// Server is a voter of a new cluster.
type Server struct {
	Node     string
	ServerID string
	PeerAddr string
}

// NodeHandler receives the events of a node. The broker implements it.
type NodeHandler interface {
	PeerHandler

	// LeaderChanged is called whenever the result of group.Leader changes, in order for
	// each group. It must return soon.
	LeaderChanged(group *Group, info transport.GroupInfo, self bool)

	// RaiseVersion proposes a SetVersion command in a group that this node leads. The
	// node calls it again if the command is lost.
	RaiseVersion(group uint32, v command.Version)
}

// NodeOptions configures a node.
type NodeOptions struct {
	Name   string
	Meta   Meta
	Groups []uint32 // default: group 0

	// OpenStores opens the stores of a group. It calls fatal when a store must not be
	// used any more. If it returns ErrRebuild, the stores have lost acknowledged
	// entries or a vote: NewNode returns the error, and the next NewNode calls
	// WipeStores and uses a new server ID.
	OpenStores func(group uint32, fatal func(error)) (GroupStores, error)
	WipeStores func(group uint32) error

	Mux        *transport.Mux // the shared port, on which the node serves peers and raft
	Network    transport.Network
	PeerAddr   string             // address for other nodes
	ClientAddr string             // address for clients
	Keys       *transport.Keyring // nil: links are not authenticated
	TLS        *transport.TLS     // the same as that of Mux; nil: links are not encrypted
	Build      string

	MachineVersion command.Version // newest machine version that the operator allows; 0: no limit

	// Discovery finds the other nodes. With Expect, the first start bootstraps a
	// cluster of that many servers. Without Discovery, Static lists the servers.
	Discovery Discovery
	Expect    int

	WallSkew func() time.Duration      // see GroupOptions
	Uptime   Uptime                    // see GroupOptions
	Tracer   func(group uint32) Tracer // see GroupOptions; default: none

	Group GroupOptions // timeouts and sizes of all groups; NewNode sets the other fields
	Peers PeersOptions // the same for links

	MembershipEvery time.Duration // default 500 ms
	Logger          *slog.Logger
	Metrics         *Metrics

	// OnDigestMismatch is called for each replica whose state differs from its
	// leader's.
	OnDigestMismatch func(group uint32, node string, index uint64)
	// OnClockAlarm is called when the wall clock of a leader on this node becomes
	// wrong, and when it is right again.
	OnClockAlarm func(group uint32, alarm bool, skew time.Duration)
}

func (o NodeOptions) withDefaults() NodeOptions {
	if len(o.Groups) == 0 {
		o.Groups = []uint32{0}
	}
	option.Default(&o.MembershipEvery, defaultMembershipEvery)
	option.Default(&o.Logger, slog.Default())
	if o.Metrics == nil {
		o.Metrics = NewMetrics()
	}
	option.Default(&o.OnDigestMismatch, func(uint32, string, uint64) {})
	option.Default(&o.OnClockAlarm, func(uint32, bool, time.Duration) {})
	return o
}

// Validate returns all mistakes in the options, after applying the defaults.
func (o NodeOptions) Validate() error {
	o = o.withDefaults()
	var m option.Mistakes
	m.When(o.Name == "", "Name is empty")
	m.When(o.Meta == nil, "Meta is missing")
	m.When(o.OpenStores == nil, "OpenStores is missing")
	m.When(o.WipeStores == nil, "WipeStores is missing")
	m.When(o.Mux == nil, "Mux is missing")
	m.When(o.Network == nil, "Network is missing")
	m.When(o.PeerAddr == "", "PeerAddr is empty")
	m.When(o.Expect < 0 || o.Expect > expectMax, "Expect %d is not within 0 to %d", o.Expect, expectMax)
	m.When(o.Expect > 0 && o.Discovery == nil, "Expect needs Discovery")
	m.When(o.MembershipEvery < 0, "MembershipEvery %v is negative", o.MembershipEvery)
	groups := slices.Clone(o.Groups)
	slices.Sort(groups)
	m.When(len(slices.Compact(groups)) != len(o.Groups), "Groups contains a group twice")
	return m.Err()
}

// Status returns the state of the cluster as this node sees it. For groups that this
// node leads, it has the latest statistics of every member.
func (n *Node) Status() transport.ClusterInfo {
	info := transport.ClusterInfo{ClusterID: n.ClusterID(), Node: n.opts.Name}
	for _, r := range n.groups {
		leader, _ := r.Leader()
		s := transport.GroupStatus{
			Group: r.ID(), Leader: leader.Leader, Term: leader.Term,
			CommitIndex: r.raft.CommitIndex(), AppliedIndex: r.fsm.applied.get(),
			Members:        r.pilot.members(),
			MachineVersion: uint16(r.MachineVersion()), VersionNote: n.versionNote(r),
		}
		if d, ok := r.fsm.digests.last(); ok {
			s.AppliedIndex, s.Digest = d.Index, hex.EncodeToString(d.Digest[:])
		}
		info.Groups = append(info.Groups, s)
	}
	return info
}
