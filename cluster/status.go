package cluster

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/ferrymq/ferrymq/transport"
)

// Status returns the state of the cluster as this node sees it. For groups that this
// node leads, it has the latest statistics of every member.
func (n *Node) Status() transport.ClusterInfo {
	info := transport.ClusterInfo{ClusterID: n.ClusterID(), Node: n.opts.Name}
	for _, r := range n.replicas.all() {
		leader, _ := r.Leader()
		s := transport.GroupStatus{
			Group: r.ID(), Leader: leader.Leader, Term: leader.Term,
			CommitIndex: r.raft.CommitIndex(), AppliedIndex: r.fsm.applied.get(),
			Members:        r.pilot.members(),
			MachineVersion: uint16(r.MachineVersion()), VersionNote: n.versionNote(r),
		}
		if l := n.catalog.Layout(); l.Exists() {
			s.Shard = l.NameOf(r.ID())
		}
		// A digest is a hash by which replicas are compared. It is reported with the index that it belongs to.
		if d, ok := r.fsm.digests.last(); ok {
			s.AppliedIndex, s.Digest = d.Index, hex.EncodeToString(d.Digest[:])
		}
		info.Groups = append(info.Groups, s)
	}
	return info
}

// BuildOf returns the build of a server and the newest machine version that it supports. Both are zero
// unless its data directory is known to run.
func (n *Node) BuildOf(serverID string) (name string, supports uint16) {
	b, _ := n.buildAt(serverID)
	return b.name, uint16(b.supports)
}

// StatsRequest asks for the statistics of a replica.
type StatsRequest struct {
	Group uint32 `body:"required"`

	LeaderTerm    uint64 // 0 unless the leader asks
	NotCommitting bool   // see Group.NotCommitting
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

	WallMs, SteadyMs, OriginMs int64 // its clocks, see clock.Reading
}

func (n *Node) onStats(_ context.Context, from string, q StatsRequest) (StatsReply, error) {
	r, err := n.findReplica(q.Group)
	if err != nil {
		return StatsReply{}, err
	}
	switch {
	case from == n.opts.Name: // the leader asks itself too
	case q.NotCommitting:
		r.stuckTerm.Store(q.LeaderTerm)
	default:
		r.stuckTerm.CompareAndSwap(q.LeaderTerm, 0)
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
	// Raft gives the following numbers only as texts. An error in one of them becomes the result.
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
	// Storing an entry sets the steady clock. The clocks are read last, so that they are at least as new as
	// LastIndex.
	now := g.clocks.Read(time.Now())
	s.WallMs, s.SteadyMs, s.OriginMs = now.WallMillis, now.SteadyMillis, now.OriginMillis
	return s, failure
}
