package cluster

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/ferrymq/ferrymq/cluster/internal/link"
	"github.com/ferrymq/ferrymq/cluster/internal/raftio"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// membershipLoop finds the other nodes, bootstraps the cluster or joins it, and notices
// when this node was removed.
func (n *Node) membershipLoop() {
	tick := time.NewTicker(n.opts.MembershipEvery)
	defer tick.Stop()
	var changed <-chan struct{}
	if n.opts.Discovery != nil {
		changed = n.opts.Discovery.Changed()
	}
	m := membership{
		node: n, found: make(map[string]NodeMeta), departed: make(map[string]time.Time),
	}
	for {
		m.round()
		select {
		case <-n.ctx.Done():
			return
		case <-tick.C:
		case <-changed:
		}
	}
}

// membership is the state of membershipLoop.
type membership struct {
	node      *Node
	published NodeMeta             // as last sent to discovery
	found     map[string]NodeMeta  // other nodes in the last answer of discovery, by name
	departed  map[string]time.Time // since when a node has had no link and no server in any group
	warned    time.Time            // time of the last warning
}

const warnEvery = 30 * time.Second

func (m *membership) round() {
	n := m.node
	m.publish()
	found := m.discover()
	for node, addrs := range n.configuredAddrs() {
		n.peers.AddConfigured(node, addrs)
	}
	m.forgetDeparted(time.Now())
	if err := n.bootstrap(found); err != nil && n.ctx.Err() == nil {
		m.warn("cannot bootstrap the cluster yet", "error", err)
	}
	for _, r := range n.groups {
		r.updateRemovals()
		r.redundancy.update(n, r)
		m.check(r)
		if err := n.rebuildIfStuck(r); err != nil && n.ctx.Err() == nil {
			m.warn("replica cannot follow its leader, and cannot be rebuilt yet", "group", r.ID(), "error", err)
		}
	}
}

// configuredAddrs returns the addresses of each node in raft's configurations.
func (n *Node) configuredAddrs() map[string][]string {
	addrs := make(map[string][]string)
	for _, r := range n.groups {
		for _, s := range r.servers() {
			addrs[nodeOf(s.ID)] = append(addrs[nodeOf(s.ID)], raftio.HostPort(s.Address))
		}
	}
	return addrs
}

// publish sends this node's metadata to discovery if it has changed.
func (m *membership) publish() {
	n := m.node
	if n.opts.Discovery == nil {
		return
	}
	id := n.id.get()
	meta := NodeMeta{
		Node: n.opts.Name, ServerID: id.ServerID, PeerAddr: n.opts.PeerAddr, ClientAddr: n.opts.ClientAddr,
		ClusterID: id.ClusterID, HasState: n.HasState(), Expect: uint32(n.opts.Expect),
	}
	if meta == m.published {
		return
	}
	b, err := meta.Encode()
	if err == nil {
		err = n.opts.Discovery.UpdateMeta(b)
	}
	if err != nil {
		m.warn("could not publish the metadata of this node", "error", err)
		return
	}
	m.published = meta
}

// discover returns the other nodes that discovery knows, and adds them to the links. It
// skips nodes of other clusters.
func (m *membership) discover() []NodeMeta {
	n := m.node
	if n.opts.Discovery == nil {
		return nil
	}
	heard := make(map[string]NodeMeta)
	defer func() { m.found = heard }()
	var metas []NodeMeta
	for _, f := range n.opts.Discovery.Members() {
		if len(f.Meta) == 0 {
			continue // only the name is known so far
		}
		meta, err := DecodeNodeMeta(f.Meta)
		if err != nil {
			m.warn("ignoring malformed metadata of a node", "error", err)
			continue
		}
		if meta.Node == n.opts.Name || !f.Alive {
			continue
		}
		own := n.ClusterID()
		if meta.ClusterID != own && meta.ClusterID != [16]byte{} && own != [16]byte{} {
			m.warn("ignoring a node of another cluster: check the addresses to join", "other", meta.Node, "addr", meta.PeerAddr)
			continue
		}
		if n.opts.TLS != nil && n.opts.Keys == nil {
			meta.ClientAddr = "" // any machine can gossip, so only a link may name the address that gets tokens
		}
		// Discovery can return the old address of a node for a minute after it moved.
		// So use an address only when it is new and there is no link.
		if meta != m.found[meta.Node] && !n.peers.Up(meta.Node) {
			n.peers.Add(meta.Node, meta.ServerID, meta.PeerAddr, meta.ClientAddr)
		}
		heard[meta.Node] = meta
		metas = append(metas, meta)
	}
	return metas
}

func (m *membership) warn(msg string, args ...any) {
	if time.Since(m.warned) >= warnEvery {
		m.warned = time.Now()
		m.node.log.Warn(msg, args...)
	}
}

// check asks the leader of a group to add this node if it is not a member. A member asks
// in two cases: once after a start, because its address may have changed, and when it has
// known no leader for leaderlessMax, because it may have been removed.
func (m *membership) check(r *replica) {
	now := time.Now()
	if info, _ := r.Leader(); info.Leader != "" || r.leaderSeen.IsZero() {
		r.leaderSeen = now
	}
	member, first := r.member(m.node.ServerID()), r.asked.IsZero()
	due := !member || first || now.Sub(r.leaderSeen) > leaderlessMax
	if !due || now.Sub(r.asked) < joinEvery || m.node.Err() != nil {
		return
	}
	if m.node.join(r) || !first || !member {
		r.asked = now
	}
}

// JoinRequest asks the leader to add a server to a group, or to confirm that it is
// still a member.
type JoinRequest struct {
	Group    uint32
	Node     string
	ServerID string
	PeerAddr string
	HasState bool `body:"required"` // of this group
}

// JoinReply answers a JoinRequest.
type JoinReply struct {
	Voter bool `body:"required"`
}

// join asks the linked nodes one after the other; only the leader accepts. It reports
// whether there was an answer.
func (n *Node) join(r *replica) bool {
	ctx, cancel := context.WithTimeout(n.ctx, requestTimeout)
	defer cancel()
	q := JoinRequest{
		Group: r.ID(), Node: n.opts.Name, ServerID: n.ServerID(),
		PeerAddr: n.opts.PeerAddr, HasState: r.hasState(),
	}
	for _, node := range n.joinTargets(r) {
		_, err := link.Ask[JoinRequest, JoinReply](ctx, n.peers, node, RequestJoin, q)
		switch {
		case err == nil:
			return true
		case errors.Is(err, api.CodeFenced):
			n.removed()
			return true
		}
		n.log.Debug("asked to join", "group", r.ID(), "through", node, "answer", err)
	}
	return false
}

// joinTargets returns the linked nodes, with the leader first.
func (n *Node) joinTargets(r *replica) []string {
	var out []string
	info, _ := r.Leader()
	for _, x := range n.peers.Nodes() {
		switch {
		case x.Node == info.Leader && x.Node != n.opts.Name:
			out = append([]string{x.Node}, out...)
		case n.peers.Up(x.Node):
			out = append(out, x.Node)
		}
	}
	return out
}

// removed marks the data folder as removed and stops the node.
func (n *Node) removed() {
	err := error(ErrRemoved)
	if saved := n.id.markRemoved(); saved != nil {
		err = errors.Join(err, saved)
	}
	n.log.Error("this node was removed from the cluster")
	n.fail(err)
}

// member reports whether the server is in the latest configuration.
func (g *Group) member(serverID string) bool { return g.roleOf(serverID) != notMember }

// onJoin handles a JoinRequest on the leader. It adds an unknown server as a non-voter;
// autopilot promotes the server when it has caught up. An unknown server with state of
// this group was a member before and has been removed.
func (n *Node) onJoin(ctx context.Context, from string, q JoinRequest) (JoinReply, error) {
	r, err := n.findReplica(q.Group)
	if err != nil {
		return JoinReply{}, err
	}
	if from != q.Node || nodeOf(raftID(q.ServerID)) != q.Node || q.PeerAddr == "" {
		return JoinReply{}, transport.Errorf(api.CodeInvalid, "node %s asks for node %q, server %q", from, q.Node, q.ServerID)
	}
	if err := r.Verify(ctx); err != nil { // a deposed leader must not report a server as removed
		return JoinReply{}, err
	}
	if err := n.refuseOldMember(r, q.ServerID); err != nil {
		return JoinReply{}, err
	}
	addr := raftio.Addr(q.ServerID, q.PeerAddr)
	for _, s := range r.servers() {
		if string(s.ID) == q.ServerID {
			return JoinReply{Voter: s.Suffrage == raft.Voter}, r.changeAddress(s, addr)
		}
	}
	if q.HasState {
		return JoinReply{}, transport.Errorf(api.CodeFenced, "server %s was removed from group %d", q.ServerID, q.Group)
	}
	n.log.Info("server joins as non-voter", "group", q.Group, "server", q.ServerID, "addr", q.PeerAddr)
	return JoinReply{}, configError(r.raft.AddNonvoter(raftID(q.ServerID), addr, 0, requestTimeout))
}

// configError converts raft's error for a configuration change to an error of the
// protocol. Without an index, the change was not appended.
func configError(f raft.IndexFuture) error {
	err := f.Error()
	switch {
	case err == nil:
		return nil
	case errors.Is(err, raft.ErrNotLeader), errors.Is(err, raft.ErrLeadershipTransferInProgress):
		return transport.Errorf(api.CodeNotLeader, "%v", err)
	case errors.Is(err, raft.ErrEnqueueTimeout):
		return transport.Errorf(api.CodeBusy, "another configuration change is in progress")
	}
	return transport.Errorf(api.CodeUnknownOutcome, "%v", err)
}

// aliveTimeout is how long a process may take to show that it is alive. A link without
// any data is closed earlier.
const aliveTimeout = 2 * time.Second

// admit checks whether a node may open a link or announce itself. If two running
// servers have the same node name, the voter keeps it, and among equals the server that
// was connected first. So neither an empty node that was started under a name in use,
// nor a copy of a data folder, can disturb the links of the other server.
//
// CodeFenced and CodeConflict are final: the refused node stops.
func (n *Node) admit(h transport.PeerHello) error {
	l := n.peers.Link(h.Node)
	if l == nil || l.Hello().Boot == h.Boot {
		return nil
	}
	other := *l.Hello()
	if n.roleOf(h.ServerID) > n.roleOf(other.ServerID) {
		return nil
	}
	ctx, cancel := context.WithTimeout(n.ctx, aliveTimeout)
	defer cancel()
	if !isAlive(ctx, l) {
		return nil // the old process has ended; this is the next one
	}
	if h.HasState && n.roleOf(h.ServerID) == notMember {
		return n.refuseRemoved(ctx, h, other)
	}
	err := transport.Errorf(api.CodeConflict, "server %s of node %s at %s is alive; start server %s at %s under another name, or stop the other one first",
		other.ServerID, h.Node, other.PeerAddr, h.ServerID, h.PeerAddr)
	n.refusals.Log(slog.LevelError, "", "refused a second server: "+err.Message, h.PeerAddr)
	return err
}

// refuseRemoved refuses a server that was removed while its node has another running
// server. Only the leader knows for certain whether it was removed.
func (n *Node) refuseRemoved(ctx context.Context, h, other transport.PeerHello) error {
	for _, r := range n.groups {
		if err := r.Verify(ctx); err != nil {
			return transport.Errorf(api.CodeNotLeader, "node name %s is in use by server %s at %s; the leader knows whether server %s was removed",
				h.Node, other.ServerID, other.PeerAddr, h.ServerID)
		}
		if r.member(h.ServerID) {
			return nil // added in the meantime
		}
	}
	return transport.Errorf(api.CodeFenced, "server %s was removed; node %s is server %s at %s now",
		h.ServerID, h.Node, other.ServerID, other.PeerAddr)
}

// Roles of a server in a configuration.
const (
	notMember = iota
	nonVoter
	voter
)

// roleOf returns the role of a server in the latest configuration.
func (g *Group) roleOf(serverID string) int {
	for _, s := range g.servers() {
		switch {
		case string(s.ID) != serverID:
		case s.Suffrage == raft.Voter:
			return voter
		default:
			return nonVoter
		}
	}
	return notMember
}

// roleOf returns the highest role of a server in any group.
func (n *Node) roleOf(serverID string) (role int) {
	for _, r := range n.groups {
		role = max(role, r.roleOf(serverID))
	}
	return role
}

// isAlive reports whether the process at the other end of the link responds.
func isAlive(ctx context.Context, l *link.Link) bool {
	_, err := l.Request(ctx, RequestAlive, nil)
	return err == nil || errors.Is(err, api.CodeUnsupported) || errors.Is(err, api.CodeBusy)
}

func (n *Node) onAlive(context.Context, string, []byte) ([]byte, error) { return nil, nil }

// onRefused stops this node if another node's refusal is final.
func (n *Node) onRefused(err error) {
	switch {
	case n.Err() != nil:
	case errors.Is(err, api.CodeFenced):
		n.removed()
	case errors.Is(err, api.CodeConflict):
		n.fail(fmt.Errorf("%w: %w", ErrNameInUse, err))
	}
}

// departedAfter is how long this node keeps dialing a node that is in no group and has no
// link.
const departedAfter = time.Minute

// forgetDeparted stops dialing nodes that were removed from the cluster, and deletes
// their metrics.
func (m *membership) forgetDeparted(now time.Time) {
	n := m.node
	needed := n.configuredAddrs()
	if len(needed) == 0 {
		return // the cluster is being formed, or this node is joining
	}
	known := n.peers.Nodes()
	for _, x := range known {
		_, member := needed[x.Node]
		switch since, idle := m.departed[x.Node]; {
		case x.Node == n.opts.Name:
		case member || n.peers.Up(x.Node):
			delete(m.departed, x.Node)
		case !idle:
			m.departed[x.Node] = now
		case now.Sub(since) >= departedAfter:
			n.log.Info("forgot a node that left the cluster", "other", x.Node)
			n.peers.Forget(x.Node)
		}
	}
	for node := range m.departed {
		if !slices.ContainsFunc(known, func(x transport.NodeInfo) bool { return x.Node == node }) {
			delete(m.departed, node)
		}
	}
}

// changeAddress changes the address of a member in raft's configuration.
func (g *Group) changeAddress(s raft.Server, addr raft.ServerAddress) error {
	if s.Address == addr {
		return nil
	}
	defer g.transport.ChangeAddress(s.ID, addr)()
	if s.Suffrage == raft.Voter {
		return configError(g.raft.AddVoter(s.ID, addr, 0, requestTimeout))
	}
	return configError(g.raft.AddNonvoter(s.ID, addr, 0, requestTimeout))
}
