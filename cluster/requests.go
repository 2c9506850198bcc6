package cluster

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/ferrymq/ferrymq/cluster/internal/link"
	"github.com/ferrymq/ferrymq/cluster/internal/snapshot"
)

// Kinds of requests between nodes that this package handles.
const (
	RequestJoin      = "join"      // JoinRequest -> JoinReply, by the leader
	RequestStats     = "stats"     // StatsRequest -> StatsReply
	RequestControl   = "control"   // transport.Control -> transport.QueryReply, by the leader
	RequestBootstrap = "bootstrap" // BootstrapRequest -> nothing
	RequestRebuild   = "rebuild"   // RebuildRequest -> nothing
	RequestGiveUp    = "give-up"   // GiveUpRequest -> nothing, by the leader
	RequestRemovals  = "removals"  // RemovalsRequest -> RemovalsReply
	RequestAlive     = "alive"     // empty -> empty; shows that the process is running
	RequestFailover  = "failover"  // FailoverRequest -> FailoverReply
	RequestRoom      = "room"      // empty -> RoomReply
	RequestVerify    = "verify"    // VerifyRequest -> VerifyReply, by the leader
)

// StatsRequest asks for the statistics of a replica.
type StatsRequest struct {
	Group uint32 `body:"required"`
}

// StatsReply answers a StatsRequest.
type StatsReply struct {
	ServerID      string
	LastContactMs int64 // time since the last contact with the leader; 0: the leader itself; -1: no contact yet
	LastTerm      uint64
	LastIndex     uint64
	CommitIndex   uint64
	AppliedIndex  uint64
	DigestIndex   uint64 // 0: no digest yet
	Digest        [32]byte
	CannotFollow  bool `body:"required"` // it refuses the entries of the leader

	Unfit      string // why the cluster must not rely on the replica (unfit.go), or ""
	NeedsEntry bool   // it cannot take a snapshot that is due before it has applied another entry
}

func (n *Node) handleRequests() {
	n.peers.Handle(RequestJoin, link.Answer(n.onJoin))
	n.peers.Handle(RequestStats, link.Answer(n.onStats))
	n.peers.Handle(RequestControl, link.Answer(n.onControl))
	n.peers.Handle(RequestBootstrap, link.Answer(n.onBootstrap))
	n.peers.Handle(RequestRebuild, link.Answer(n.onRebuild))
	n.peers.Handle(RequestGiveUp, link.Answer(n.onGiveUp))
	n.peers.Handle(RequestRemovals, link.Answer(n.onRemovals))
	n.peers.Handle(RequestAlive, n.onAlive)
	n.peers.Handle(RequestFailover, link.Answer(n.onFailover))
	snapshot.Serve(n.peers, n.opts.Name, n.refusals, n.findSnapshots)
	n.peers.Handle(RequestRoom, serveRoom(n.opts.Group.Room))
	n.peers.Handle(RequestVerify, link.Answer(n.onVerify))
}

// emptyReply is the reply of a request that returns no data.
type emptyReply struct{}

func (n *Node) onStats(_ context.Context, _ string, q StatsRequest) (StatsReply, error) {
	r, err := n.findReplica(q.Group)
	if err != nil {
		return StatsReply{}, err
	}
	return r.stats()
}

// stats returns the statistics of this replica.
func (g *Group) stats() (s StatsReply, failure error) {
	s = StatsReply{
		ServerID: g.opts.ServerID, LastIndex: g.raft.LastIndex(),
		CommitIndex: g.raft.CommitIndex(), AppliedIndex: g.fsm.applied.get(), LastContactMs: -1,
		CannotFollow: g.fsm.cannotFollow.Load(), NeedsEntry: g.scheduler.NeedsEntry(),
	}
	if err := g.unfit(); err != nil {
		s.Unfit = err.Error()
	}
	stats := g.raft.Stats()
	number := func(name string) uint64 {
		n, err := strconv.ParseUint(stats[name], 10, 64)
		if err != nil {
			failure = errors.Join(failure, fmt.Errorf("raft's %s: %w", name, err))
		}
		return n
	}
	// Right after a snapshot was installed, the log may be empty, and the last entry of
	// the snapshot may be one that the state machine does not see.
	s.LastTerm = max(number("last_log_term"), number("last_snapshot_term"))
	s.AppliedIndex = max(s.AppliedIndex, number("last_snapshot_index"))
	switch last := g.raft.LastContact(); {
	case g.leading() != nil:
		s.LastContactMs = 0
	case !last.IsZero():
		s.LastContactMs = time.Since(last).Milliseconds()
	}
	if d, ok := g.fsm.digests.last(); ok {
		s.DigestIndex, s.Digest = d.Index, d.Digest
	}
	return s, failure
}
