package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/hashicorp/raft"

	"github.com/ferrymq/ferrymq/cluster/internal/link"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// A replica wipes its state and joins again under a new server ID if its state differs
// from the others', or if it cannot follow its leader. In both cases, a majority of the
// replicas must have a correct state, because the node gets its new state from them.
//
// With a layout, the node's other replicas, its links and its clients stay meanwhile. Without one, the node is
// rebuilt as a whole, which keeps the IDs of the node and its replica equal.

// errDiverged means that the state of this replica differs from a majority's.
var errDiverged = errors.New("the state differs from the majority")

// RebuildRequest asks a replica to rebuild itself, because its state differs from a
// majority's.
type RebuildRequest struct {
	Group  uint32
	Index  uint64
	Digest [32]byte `body:"required"` // of the majority, after the entry
}

// GiveUpRequest asks whether the group has a majority without this server's state.
type GiveUpRequest struct {
	Group    uint32
	ServerID string `body:"required"`
}

// compareDigests compares the state digests of the other replicas with this leader's,
// and reports each one that differs. If one replica differs from a majority, the leader
// requests its rebuild. If most replicas differ from this leader, it transfers leadership,
// and the next leader decides. In all other cases it is unclear which state is right, so nothing is wiped. replies
// has the statistics of the servers by ID, each with its newest digest.
func (p *pilot) compareDigests(ctx context.Context, replies map[string]StatsReply) {
	servers := p.r.servers()
	same := 1 // this replica
	var differ []string
	for _, s := range servers {
		id := string(s.ID)
		reply, known := replies[id]
		if !known || id == p.r.ServerID() || reply.DigestIndex == 0 { // 0: it has no digest yet
			continue
		}
		own, known := p.r.fsm.digests.at(reply.DigestIndex)
		switch {
		case !known: // its last entry is not applied here yet, or is too old
		case own == reply.Digest:
			same++
		default:
			differ = append(differ, id)
			p.reportMismatch(id, reply, own)
		}
	}
	if len(differ) == 0 {
		return
	}
	majority := len(servers)/2 + 1
	slices.Sort(differ)
	switch {
	case len(differ) == 1 && same >= majority:
		p.requestRebuild(ctx, differ[0], replies[differ[0]])
	case len(differ) >= majority:
		p.node.log.Error("the state of most replicas differs from this leader: transferring leadership", "group", p.r.ID(), "servers", differ)
		if err := p.r.transferLeadership(ctx, nil); err != nil {
			p.node.log.Error("leadership transfer failed", "group", p.r.ID(), "error", err)
		}
	}
}

func (p *pilot) reportMismatch(serverID string, reply StatsReply, own [32]byte) {
	node := nodeOf(raftID(serverID))
	p.node.log.Error("state of a replica differs from its leader", "group", p.r.ID(), "server", serverID, "index", reply.DigestIndex,
		"its_digest", fmt.Sprintf("%x", reply.Digest), "leader_digest", fmt.Sprintf("%x", own))
	p.node.opts.Metrics.mismatch(p.r.ID(), node)
	p.node.opts.OnDigestMismatch(p.r.ID(), node, reply.DigestIndex)
}

// requestRebuild asks a server to rebuild itself, and sends this leader's digest as the proof.
func (p *pilot) requestRebuild(ctx context.Context, serverID string, reply StatsReply) {
	own, known := p.r.fsm.digests.at(reply.DigestIndex)
	if !known { // newer digests have replaced it meanwhile; the next round compares again
		return
	}
	q := RebuildRequest{Group: p.r.ID(), Index: reply.DigestIndex, Digest: own}
	if _, err := link.Ask[RebuildRequest, emptyReply](ctx, p.node.peers, nodeOf(raftID(serverID)), RequestRebuild, q); err != nil {
		p.node.log.Warn("could not request the rebuild of a replica", "server", serverID, "error", err)
	}
}

// onRebuild handles a RebuildRequest. It checks that this replica's digest of the entry
// really differs.
func (n *Node) onRebuild(ctx context.Context, from string, q RebuildRequest) (emptyReply, error) {
	r, err := n.findReplica(q.Group)
	if err != nil {
		return emptyReply{}, err
	}
	if info, _ := r.Leader(); info.Leader != from {
		return emptyReply{}, transport.Errorf(api.CodeNotLeader, "node %s does not lead group %d", from, q.Group)
	}
	own, known := r.fsm.digests.at(q.Index)
	if !known || own == q.Digest {
		return emptyReply{}, transport.Errorf(api.CodeConflict, "the digest of entry %d does not differ", q.Index)
	}
	// The data is given up only if the leader has the entries that this replica has applied (history.go).
	if err := r.checkLeader(ctx, from); err != nil {
		return emptyReply{}, err
	}
	r.stopAndRebuild(fmt.Errorf("%w: group %d, entry %d: %w", ErrRebuild, q.Group, q.Index, errDiverged))
	return emptyReply{}, nil
}

// rebuildIfStuck rebuilds a replica that cannot follow its leader, if the leader agrees.
// The leader has to agree because the same fault can affect all replicas. If each of them
// wiped its state, all messages would be lost.
//
// The replica asks once each time it has refused a request of the leader (reportStuck). It
// does not repeat the question by itself. If it still cannot follow, the leader sends its
// request again, and the replica asks again. If it refuses no more requests, it has caught up
// or soon will, even if it has not applied an entry yet. With a repeated question, it would
// still be wiped as soon as the other replicas follow.
func (r *replica) rebuildIfStuck(ctx context.Context) error {
	n, why := r.node, r.stuckErr.Swap(nil)
	// Nothing to do if no request was refused since the last call, if the replica follows again, or if the node
	// stops.
	if why == nil || !r.fsm.cannotFollow.Load() || n.Err() != nil {
		return nil
	}
	leader, _ := r.Leader()
	if err := r.checkLeader(ctx, leader.Leader); err != nil { // as in onRebuild
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	q := GiveUpRequest{Group: r.ID(), ServerID: r.ServerID()}
	if _, err := link.Ask[GiveUpRequest, emptyReply](ctx, n.peers, leader.Leader, RequestGiveUp, q); err != nil {
		return err
	}
	if r.fsm.cannotFollow.Load() { // false if the replica has caught up in the meantime
		r.stopAndRebuild(*why)
	}
	return nil
}

// onGiveUp handles a GiveUpRequest on the leader. It agrees if the voters that follow
// the leader are a majority without the server.
func (n *Node) onGiveUp(ctx context.Context, from string, q GiveUpRequest) (emptyReply, error) {
	r, err := n.findReplica(q.Group)
	if err != nil {
		return emptyReply{}, err
	}
	if from != nodeOf(raftID(q.ServerID)) {
		return emptyReply{}, transport.Errorf(api.CodeInvalid, "node %s asks for server %q", from, q.ServerID)
	}
	if err := r.Verify(ctx); err != nil { // a deposed leader must not agree
		return emptyReply{}, err
	}
	voters, follow := 0, 0
	replies := r.pilot.ask(ctx, r.pilot.KnownServers()) // fresh statistics of all connected servers, with this one
	applied := r.fsm.applied.get()
	for _, s := range r.servers() {
		if s.Suffrage != raft.Voter {
			continue
		}
		voters++
		x, ok := replies[string(s.ID)]
		healthy := ok && !x.CannotFollow && x.Unfit == ""      // Unfit: why the group must not rely on it
		caughtUp := x.AppliedIndex+pilotTrailingMax >= applied // it lags no more than a healthy server may
		if string(s.ID) != q.ServerID && healthy && caughtUp {
			follow++
		}
	}
	if follow < voters/2+1 {
		return emptyReply{}, transport.Errorf(api.CodeConflict,
			"cannot rebuild server %s: only %d of %d voters of group %d follow the leader without it", q.ServerID, follow, voters, q.Group)
	}
	return emptyReply{}, nil
}
