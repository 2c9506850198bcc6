package cluster

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/cluster/internal/controller"
	"github.com/ferrymq/ferrymq/cluster/internal/link"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Node is this process's member of the cluster. It owns the node's identity, its
// replicas and the links to the other nodes, and adds and removes servers.
type Node struct {
	opts       NodeOptions
	log        *slog.Logger
	id         *identity // its name and IDs, as saved in the data directory
	peers      *Peers
	network    *hostNames // opts.Network with the last addresses of the peers
	replicas   *replicaSet
	roster     *roster                // which servers run on the other nodes
	catalog    *Catalog               // the layout, the users and the leaders of the shards
	controller *controller.Controller // changes the layout
	copies     *copier                // backups and restores
	handler    NodeHandler            // set by Start, before its callers run

	refusals *transport.LimitedLog // rate limited: other servers can cause these lines at any rate

	closedLinks chan closedLink // links that the other side closed, for failoverLoop
	endedLinks  sync.Map        // by node: the last *link.Link whose port was closed too

	ctx   context.Context
	stop  context.CancelFunc
	loops sync.WaitGroup

	done     chan struct{} // closed when the node must stop; failure has the reason
	failOnce sync.Once
	failure  error // set before done is closed

	candidate   [16]byte    // ID of the cluster that this node may form; used by membershipLoop only
	reservation reservation // for the node that forms a cluster with this one (bootstrap.go)
	closeOnce   sync.Once
}

// NewNode opens the replicas and serves the connections of other nodes on the shared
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
		done:        make(chan struct{}),
	}
	n.ctx, n.stop = context.WithCancel(context.Background())
	n.network = &hostNames{Network: opts.Network, ctx: n.ctx, lookupHost: opts.LookupHost, last: map[string]*lookup{}}
	n.replicas = newReplicaSet(n)
	var err error
	if n.id, err = openIdentity(opts); err != nil {
		return nil, err
	}
	if err := n.openPeers(); err != nil {
		return nil, err
	}
	n.roster = newRoster(n.id, n.peers)
	n.handleRequests()
	n.copies = newCopier(n)
	shardParts{n}.open() // makes the catalog and the controller
	if err := n.replicas.openAll(); err != nil {
		return nil, errors.Join(err, n.Close())
	}
	// Connections are accepted last, when all parts that serve them exist.
	opts.Mux.Handle(transport.KindPeer, n.peers.Accept)
	opts.Mux.Handle(transport.KindRaft, n.acceptRaft)
	return n, nil
}

// openPeers makes the links to the other nodes, with this node's description and callbacks. They dial from Start
// on.
func (n *Node) openPeers() (err error) {
	o := n.opts.Peers
	o.Node, o.ServerID = n.opts.Name, n.id.get().ServerID
	o.PeerAddr, o.ClientAddr, o.Build = n.opts.PeerAddr, n.opts.ClientAddr, n.opts.Build
	o.MachineVersionHeld = n.opts.MachineVersion // the operator's limit, which the other nodes must know
	o.Network, o.TLS, o.Keys, o.WallSkew = n.network, n.opts.TLS, n.opts.Keys, n.opts.WallSkew
	o.Compress, o.Budget = n.opts.Compress, n.opts.Group.Budget
	o.Cluster = n.ClusterID
	o.Adopt = n.id.adopt // a node without a cluster takes the ID of the one that it joins
	o.HasState = n.HasState
	o.OnClock = n.onClock
	o.OnHello = n.onHello
	o.Admit, o.OnRefused = n.admit, n.onRefused // for two nodes with one name (admit.go)
	o.OnEnd = n.onLinkEnd
	o.Logger, o.Metrics = n.log, n.opts.Metrics
	n.peers, err = link.NewPeers(o)
	return err
}

// Start opens the links to the other nodes, and then bootstraps the cluster or joins
// it.
func (n *Node) Start(h NodeHandler) {
	n.handler = h
	n.replicas.start()
	n.peers.Start(h)
	n.loops.Go(n.membershipLoop)
	n.loops.Go(n.failoverLoop)
	n.loops.Go(func() { n.network.refresh(n.peers.PeerAddrs) })
	agent := &agent{node: n, started: time.Now(), warnings: rareWarnings{log: n.log}} // keeps this node in the layout
	for _, loop := range []func(context.Context){n.roster.announce, n.catalog.Run, n.controller.Run, agent.run, n.copies.inbox.run, shardParts{n}.notify} {
		n.loops.Go(func() { loop(n.ctx) })
	}
}

// findReplica returns this node's running replica of a group, or an error for the sender of a
// request.
func (n *Node) findReplica(group uint32) (*replica, error) {
	switch r := n.replicas.get(group); {
	// The shard exists on other nodes, so CodeNotLeader makes the sender look for its leader.
	case r == nil && n.catalog.Layout().Shard(group) != nil:
		return nil, transport.Errorf(api.CodeNotLeader, "node %s has no replica of shard %s", n.opts.Name, n.catalog.Layout().NameOf(group))
	case r == nil:
		return nil, transport.Errorf(api.CodeNotFound, "this node has no replica of group %d", group)
	case r.hasEnded():
		return nil, transport.Errorf(api.CodeNotLeader, "the replica of group %d on this node is closing", group)
	default:
		return r, nil
	}
}

// Group returns this node's replica of a group, or nil if it has none. A replica that is rebuilt is
// closed, and replaced by another Group. Without a layout, there is always one of group 0.
func (n *Node) Group(id uint32) *Group {
	if r := n.replicas.get(id); r != nil {
		return r.Group
	}
	return nil
}

// Groups returns this node's replicas, ordered by group.
func (n *Node) Groups() []*Group {
	var out []*Group
	for _, r := range n.replicas.all() {
		out = append(out, r.Group)
	}
	return out
}

// Peers returns the links to the other nodes.
func (n *Node) Peers() *Peers { return n.peers }

// Name returns the name of the node.
func (n *Node) Name() string { return n.opts.Name }

// ServerID returns the ID of the node's data directory. Group.ServerID returns that of a replica.
func (n *Node) ServerID() string { return n.id.get().ServerID }

// ClusterID returns the ID of the cluster, or zero if the node does not belong to one
// yet.
func (n *Node) ClusterID() [16]byte { return n.id.get().ClusterID }

// HasState reports whether the node or one of its replicas has ever been part of a cluster.
func (n *Node) HasState() bool {
	// A node that follows a layout (Placed) belongs to a cluster, even while it has no replica.
	return n.id.get().Placed || slices.ContainsFunc(n.replicas.all(), func(r *replica) bool { return r.hasState() })
}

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

// acceptRaft passes an incoming raft connection to the replica of its group. meant names the server that the sender
// wants to reach, and must be this replica.
func (n *Node) acceptRaft(nc net.Conn, p transport.Preface) {
	r, missing := n.findReplica(p.Group) // only once, so that the replica that is checked also gets the connection
	conn, err := n.peers.AcceptRaft(nc, p, func(meant string) error {
		if missing != nil {
			return missing
		}
		return n.checkLinkTarget(r, meant)
	})
	if err == nil {
		r.layer.Deliver(conn)
	} else if !errors.Is(err, errVersionUnknown) { // normal just after the sender's start; it dials again
		transport.LogRefusal(nc, err)
	}
}

// onClock passes a sample of another node's wall clock to all replicas.
func (n *Node) onClock(node string, wallMillis int64) {
	for _, r := range n.replicas.all() {
		r.ObserveClock(node, wallMillis)
	}
}

// onHello is called when a link comes up. The node may have a new address.
func (n *Node) onHello(h transport.PeerHello) {
	n.network.lookUp(h.PeerAddr) // only one side has dialed the link
	// The other node needs this one's list of servers and its catalog.
	n.roster.linkUp()
	n.catalog.Wake()
	for _, r := range n.replicas.all() {
		for _, s := range r.servers() {
			if dirOf(string(s.ID)) == h.ServerID { // the server is a replica in the other node's data directory
				// Close raft's connections to an old address of the server, on which raft would wait for its
				// timeout.
				r.layer.DropStale(string(s.ID), h.PeerAddr)
			}
		}
		r.Refresh() // the leader's address for clients may have changed
	}
}

// Close transfers leadership to other nodes, and stops the groups, the links and the
// stores.
func (n *Node) Close() error {
	var errs []error
	n.closeOnce.Do(func() {
		n.copies.close()
		// The replicas stop first, because they still need the links and the loops to transfer their leaderships.
		errs = append(errs, n.replicas.stop())
		n.stop()
		n.loops.Wait()
		errs = append(errs, n.peers.Close())
		n.opts.Mux.Handle(transport.KindRaft, nil)
		n.opts.Mux.Handle(transport.KindPeer, nil)
		for _, r := range n.replicas.all() {
			errs = append(errs, r.closeStores())
		}
		n.refusals.Close()
	})
	return errors.Join(errs...)
}

const (
	joinEvery       = time.Second      // between two requests of a replica to join its group
	leaderlessMax   = 5 * time.Second  // a node that has no leader for longer asks whether it is still a member
	requestTimeout  = 3 * time.Second  // of requests between nodes
	reservationTime = 30 * time.Second // how long a node that has agreed to a bootstrap refuses others
)
