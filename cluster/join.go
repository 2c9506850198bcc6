package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/ferrymq/ferrymq/cluster/internal/link"
	"github.com/ferrymq/ferrymq/cluster/internal/raftio"
	"github.com/ferrymq/ferrymq/internal/sys/shortage"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// A replica becomes a member of its group by asking the leader, with a JoinRequest. The same request tells
// a replica that it was removed while it was away. The leader answers by what it knows of the server:
//
//   - A member stays one, and gets its new address into the configuration.
//   - An unknown server without state is added as a non-voter. If the cluster has a layout, that must plan
//     the replica. Autopilot promotes the server later.
//   - An unknown server with state must have been removed. With a layout, only its replica is deleted.
//     Without a layout, its whole node stops.

// memberLoop makes the replica a member of its group, and notices when it was removed or must be
// rebuilt. Each replica has its own loop, so a group without a leader delays no other.
func (r *replica) memberLoop(ctx context.Context) {
	var voters redundancy // reports how many voters may still fail (quorum.go)
	j := joiner{r: r}
	warnings := rareWarnings{log: r.log}
	for {
		select {
		case <-r.checkDue: // after each round of membershipLoop, and each change of the catalog
		case <-ctx.Done():
			return
		}
		if r.closing.Load() || r.hasEnded() {
			continue
		}
		r.updateRemovals() // records the cluster's servers, to know later which were removed (remove.go)
		voters.update(r)
		j.check(ctx)
		if err := r.rebuildIfStuck(ctx); err != nil && ctx.Err() == nil {
			warnings.warn("replica cannot follow its leader, and cannot be rebuilt yet", "error", err)
		}
	}
}

// joiner asks the leader of a group about the membership of a replica.
type joiner struct {
	r          *replica
	asked      time.Time // when the leader was last asked
	leaderSeen time.Time // when a leader was last known
}

// check asks the leader to add the replica if it is not a member. A member asks
// in two cases: once after a start, because its address may have changed, and when it has
// known no leader for leaderlessMax, because it may have been removed.
func (j *joiner) check(ctx context.Context) {
	r, now := j.r, time.Now()
	if info, _ := r.Leader(); info.Leader != "" || j.leaderSeen.IsZero() { // the first check starts the count
		j.leaderSeen = now
	}
	member, first := r.member(r.ServerID()), j.asked.IsZero()
	due := !member || first || now.Sub(j.leaderSeen) > leaderlessMax
	// A failed node does not ask, and neither does a replica that no longer fits on the node and is about to leave.
	if !due || now.Sub(j.asked) < joinEvery || r.node.Err() != nil || r.isOutgrown() {
		return
	}
	answered := j.join(ctx)
	// Setting asked delays the next request by joinEvery. In two cases, an unanswered request is repeated
	// sooner, at the next check. A member's first request must get through, because it has the member's address.
	// And on a node that follows a layout (Placed), the next change of the layout may make the leader accept.
	firstOfMember := first && member
	if answered || (!firstOfMember && !r.node.id.get().Placed) {
		j.asked = now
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

	Generation uint64 // of the replica
}

// JoinReply answers a JoinRequest.
type JoinReply struct {
	Voter bool `body:"required"` // the server is a voter already

	// Removed tells a server that it was removed, in a cluster with a layout. It ends only the replica. Without a
	// layout, the leader answers with the error CodeFenced instead, which ends the whole node.
	Removed bool
}

// join asks the linked nodes one after the other; only the leader accepts. It reports
// whether there was an answer.
func (j *joiner) join(ctx context.Context) bool {
	r, n := j.r, j.r.node
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	q := JoinRequest{
		Group: r.ID(), Node: n.opts.Name, ServerID: r.ServerID(),
		PeerAddr: n.opts.PeerAddr, HasState: r.hasState(), Generation: r.generation,
	}
	for _, node := range j.targets() {
		reply, err := link.Ask[JoinRequest, JoinReply](ctx, n.peers, node, RequestJoin, q)
		switch {
		// A removal costs the replica its data. So it counts only if this leader has the entries that the replica
		// has applied (history.go).
		case (reply.Removed || errors.Is(err, api.CodeFenced)) && r.checkLeader(ctx, node) != nil:
			return false // an outdated leader does not know a server that has joined later
		case err == nil:
			if reply.Removed && n.id.get().Placed {
				// After a passing lack of resources (shortage), the node goes on, and the replica asks again.
				if err := r.leave("its leader has removed it"); err != nil && !shortage.Is(err) {
					n.fail(err)
				}
			}
			return true
		case errors.Is(err, api.CodeFenced): // removed from a cluster without a layout
			n.removed()
			return true
		}
		n.log.Debug("asked to join", "group", r.ID(), "through", node, "answer", err)
	}
	return false
}

// targets returns the linked nodes, with the leader first. With a layout, it returns only the leader.
func (j *joiner) targets() []string {
	var out []string
	n := j.r.node
	if n.catalog.Layout().Exists() {
		if lead, led := n.catalog.Lead(j.r.ID()); led {
			out = append(out, lead.Node)
		}
		return out
	}
	info, _ := j.r.Leader()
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

// errRemovedUnchecked stops a removed node without a mark in its data directory, so the next start asks again.
var errRemovedUnchecked = fmt.Errorf("%w, but no leader has confirmed that it has this node's data "+
	"(keep the directory if the other nodes were started from old copies)", ErrRemoved)

// removed marks the data directory as removed and stops the node. A start script may empty a marked directory.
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
	if from != q.Node || nodeOf(raftID(q.ServerID)) != q.Node || q.PeerAddr == "" { // a node may ask only for itself
		return JoinReply{}, transport.Errorf(api.CodeInvalid, "node %s asks for node %q, server %q", from, q.Node, q.ServerID)
	}
	if err := r.Verify(ctx); err != nil { // a deposed leader must not report a server as removed
		return JoinReply{}, err
	}
	if err := n.refuseOldMember(r, q.ServerID); err != nil { // its build must support the machine version
		return JoinReply{}, err
	}
	if q.Generation != r.generation { // each generation is a Raft group of its own
		return JoinReply{}, transport.Errorf(api.CodeNotLeader, "this node leads generation %d of group %d, not %d", r.generation, q.Group, q.Generation)
	}
	addr := raftio.Addr(q.ServerID, q.PeerAddr)
	for _, s := range r.servers() {
		if string(s.ID) == q.ServerID {
			return JoinReply{Voter: s.Suffrage == raft.Voter}, r.changeAddress(s, addr)
		}
	}
	// The server is no member. l is the layout in the state, and plan is its entry for this shard and generation.
	switch l, plan := r.plan(); {
	case q.HasState && l.Exists():
		// The replica is deleted after this answer. Until the removal is committed, a majority may need it.
		if servers, committed := r.committedServers(); !committed || slices.Contains(serverIDs(servers), q.ServerID) {
			return JoinReply{}, transport.Errorf(api.CodeBusy, "the removal of server %s is not committed yet", q.ServerID)
		}
		return JoinReply{Removed: true}, nil
	case q.HasState:
		return JoinReply{}, transport.Errorf(api.CodeFenced, "server %s was removed from group %d", q.ServerID, q.Group)
	// A new replica must be planned for its node, and be in the data directory (Folder) that the layout lists.
	case l.Exists() && (plan == nil || !plan.Plans(q.Node) || l.Node(q.Node).Folder != dirOf(q.ServerID)):
		return JoinReply{}, transport.Errorf(api.CodeBusy, "revision %d of the layout plans no replica of group %d for server %s", l.Revision, q.Group, q.ServerID)
	}
	if err := r.updateOwnAddress(); err != nil {
		return JoinReply{}, err
	}
	n.log.Info("server joins as non-voter", "group", q.Group, "server", q.ServerID, "addr", q.PeerAddr)
	id := raftID(q.ServerID)
	// The server gets no entries until its addition is committed. Otherwise it would have state, and the next
	// leader might take it for a removed server. The index 0 lets raft change any configuration.
	return JoinReply{}, r.transport.WhileAdding(id, func() error { return configError(r.raft.AddNonvoter(id, addr, 0, requestTimeout)) })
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

// updateOwnAddress puts the leader's address into the configuration. A node that was alone at its start had no
// other leader to ask for that.
func (r *replica) updateOwnAddress() error {
	for _, s := range r.servers() {
		if string(s.ID) == r.ServerID() {
			return r.changeAddress(s, raftio.Addr(r.ServerID(), r.node.opts.PeerAddr))
		}
	}
	return nil
}

// changeAddress changes the address of a member in raft's configuration.
func (g *Group) changeAddress(s raft.Server, addr raft.ServerAddress) error {
	if s.Address == addr {
		return nil
	}
	// The transport holds back the server's acknowledgements during the change, to avoid a data race in raft
	// (raft#681). Adding an existing server only changes its address.
	defer g.transport.ChangeAddress(s.ID, addr)()
	if s.Suffrage == raft.Voter {
		return configError(g.raft.AddVoter(s.ID, addr, 0, requestTimeout))
	}
	return configError(g.raft.AddNonvoter(s.ID, addr, 0, requestTimeout))
}
