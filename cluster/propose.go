package cluster

import (
	"bytes"
	"errors"
	"time"

	"github.com/hashicorp/raft"

	"github.com/ferrymq/ferrymq/cluster/internal/raftio"
	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Propose appends count encoded commands as one entry, stamped with this leader's
// clocks. With count 0, the entry only advances the clocks. The commands are copied.
// The returned function blocks until the entry is applied here or has failed. It must
// be called, by one goroutine at a time. Its error is a *transport.Error.
// CodeUnknownOutcome means that the entry may be applied or not. All other codes mean
// that it is not applied and never will be.
//
// Entries are appended in the order of the calls, so call Propose from one goroutine.
// After a proposal has failed, no later proposal of the same leadership succeeds. If
// raft is still the leader, a new leadership begins once all earlier proposals have a
// result, with a first entry and a call of OnLeader.
func (g *Group) Propose(commands []byte, count int) func() (fsm.Applied, error) {
	if g.closing.Load() {
		return g.refused(transport.Errorf(api.CodeShuttingDown, "this node is shutting down"))
	}
	l := g.leading()
	if l == nil {
		return g.refused(transport.Errorf(api.CodeNotLeader, "this node does not lead group %d", g.opts.ID))
	}
	if !l.proposals.begin() {
		return g.refused(transport.Errorf(api.CodeNotLeader, "leadership of group %d is changing", g.opts.ID))
	}
	return g.append(l, g.clocks.Stamp(time.Now()), commands, count)
}

// WriteTime returns how long the last write of proposed entries took on this node's disk. A leader
// without followers does not measure it, because its entries share no fsync.
func (g *Group) WriteTime() time.Duration { return g.entries.WriteTime() }

// refused counts a proposal that never reached raft, and returns the result of Propose for it.
func (g *Group) refused(err *transport.Error) func() (fsm.Applied, error) {
	g.opts.Metrics.proposed(g.opts.ID, err.Code.String())
	return func() (fsm.Applied, error) { return fsm.Applied{}, err }
}

// append passes an entry to raft. The caller has called begin of l.proposals.
func (g *Group) append(l *leadership, at command.Clock, commands []byte, count int) func() (fsm.Applied, error) {
	header := command.AppendEntryHeader(make([]byte, 0, command.EntryHeaderMax), command.Version(g.fsm.version.Load()), at, count)
	data := bytes.Join([][]byte{header, commands}, nil) // unlike make, Join does not clear the memory first
	size := len(data)
	g.pending.Begin()
	asked := time.Now()
	// The fence records the term of the proposal. If the entry is appended in another term, all replicas skip it.
	future := g.raft.ApplyLog(raft.Log{Data: data, Extensions: raftio.Fence(l.term)}, g.opts.EnqueueTimeout)
	if time.Since(asked) >= g.opts.EnqueueTimeout {
		l.fail(g) // raft has probably not accepted the entry, so no later one may be accepted
	}
	answered := false // the function may be called again, but must count the proposal only once
	return func() (fsm.Applied, error) {
		err := future.Error()
		applied, failure := g.proposalResult(future, err)
		if !answered {
			answered = true
			g.pending.End()
			g.space.share.Wrote(size)
			if failure != nil {
				l.fail(g)
			}
			l.proposals.end()
			g.opts.Metrics.proposed(g.opts.ID, outcomeName(failure))
		}
		if failure != nil {
			return fsm.Applied{}, failure
		}
		return applied, nil
	}
}

func outcomeName(err *transport.Error) string {
	if err == nil {
		return "applied"
	}
	return err.Code.String()
}

// proposalResult converts raft's answer to the result for the proposer. An entry gets
// its index before it can reach a disk. So an entry without an index was never
// appended.
func (g *Group) proposalResult(future raft.ApplyFuture, err error) (fsm.Applied, *transport.Error) {
	if err == nil {
		o, ok := future.Response().(*outcome)
		switch {
		case !ok:
			return fsm.Applied{}, transport.Errorf(api.CodeUnknownOutcome, "group %d: the state machine returned no result", g.opts.ID)
		case errors.Is(o.err, errFenced): // appended in another term, so no replica applies it
			return fsm.Applied{}, transport.Errorf(api.CodeNotLeader, "group %d: %v", g.opts.ID, o.err)
		case o.err != nil:
			return fsm.Applied{}, transport.Errorf(api.CodeUnknownOutcome, "group %d: %v", g.opts.ID, o.err)
		}
		return o.applied, nil
	}
	if future.Index() != 0 { // it may be in a log, and the next leader may commit it
		return fsm.Applied{}, transport.Errorf(api.CodeUnknownOutcome, "group %d, entry %d: %v", g.opts.ID, future.Index(), err)
	}
	switch {
	case errors.Is(err, raft.ErrEnqueueTimeout):
		e := transport.Errorf(api.CodeBusy, "group %d: the log did not take the entry within %v", g.opts.ID, g.opts.EnqueueTimeout)
		e.RetryAfterMs = enqueueRetryMillis
		return fsm.Applied{}, e
	case errors.Is(err, raft.ErrRaftShutdown):
		return fsm.Applied{}, transport.Errorf(api.CodeShuttingDown, "group %d: %v", g.opts.ID, err)
	}
	return fsm.Applied{}, transport.Errorf(api.CodeNotLeader, "group %d: %v", g.opts.ID, err)
}

// enqueueRetryMillis is how long a client should wait after raft was too busy to take an entry.
const enqueueRetryMillis = 250

// unstick appends an entry if a configuration stays uncommitted although the log does
// not grow. It returns the index of an uncommitted last entry, or 0. Its caller, the pilot, passes this
// index to the next call as stuck. So stuck == last means that the entry has waited for a whole round.
//
// hashicorp/raft replicates the entry that promotes a server before it counts the
// server's answers. An answer that arrives between the two is lost. If the server is
// needed for a majority, the promotion is committed only with the next entry, and an
// idle cluster has none.
func (g *Group) unstick(stuck uint64) uint64 {
	last := g.raft.LastIndex()
	if g.leading() == nil || g.raft.CommitIndex() >= last {
		return 0
	}
	var entry raft.Log
	if stuck != last || g.entries.GetLog(last, &entry) != nil || entry.Type != raft.LogConfiguration {
		return last // any other entry only waits for slow disks
	}
	g.log.Info("the last log entry is not committed: appending another one", "index", last)
	if err := g.appendSkipped(); err != nil {
		g.log.Info("could not append an entry", "error", err)
	}
	return 0
}

// appendSkipped appends an entry that every replica skips, because its fence names a term that no entry has.
func (g *Group) appendSkipped() error {
	g.pending.Begin()
	defer g.pending.End()
	future := g.raft.ApplyLog(raft.Log{Extensions: raftio.Fence(raftio.NoTerm)}, requestTimeout)
	if err := future.Error(); err != nil {
		return transport.Errorf(api.CodeUnknownOutcome, "group %d: %v", g.opts.ID, err)
	}
	return nil
}
