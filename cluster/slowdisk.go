package cluster

import (
	"time"

	"github.com/hashicorp/raft"

	"github.com/ferrymq/ferrymq/cluster/internal/raftio"
)

// Raft's timeouts assume that a write takes no time. But its main loop answers no request while it
// writes, and an election needs ten flushes in a row. This file keeps a slow disk from counting as a
// dead node.
//
// A replica makes its election timeout as long as an election on its own disk. Raft's leader lease cannot change
// while it runs, so a follower answers heartbeats while it writes. A vote must still arrive within 10 s, which
// allows flushes of about 1.5 s.

const (
	// electionWrites is the length of an election in writes of the stable store. First the candidate and
	// then a voter store the term, the watermark (store/watermark.go) and the vote, which makes six.
	// The rest allows for waiting behind other writes.
	electionWrites = 8

	// electionTimeoutMax is enough for the slowest vote whose request does not time out.
	electionTimeoutMax = 2 * raftio.IOTimeout
)

// electionTime returns how long an election takes if all disks are like this one.
func (g *Group) electionTime() time.Duration {
	return min(electionWrites*g.stable.WriteTime(), electionTimeoutMax)
}

// electionBackoff doubles the election timeout with each election that has failed, because the slow disk
// may be that of another node. It counts terms. A pre-vote raises none, so a partition does not count.
type electionBackoff struct {
	term    uint64
	rose    time.Time     // when the term last rose
	timeout time.Duration // 0: no election is under way
}

// observe returns the timeout for the next election, which is never below least. led says whether the
// group has a leader now.
func (b *electionBackoff) observe(least time.Duration, term uint64, led bool, now time.Time) time.Duration {
	switch {
	case led:
		b.timeout = 0
	case term > b.term:
		b.rose, b.timeout = now, max(least, min(2*b.timeout, electionTimeoutMax))
	// Raft waits between one and two timeouts before an election, and a request may take IOTimeout.
	case now.Sub(b.rose) > 2*b.timeout+raftio.IOTimeout: // the next election is overdue, so no majority answers
		b.timeout = 0
	}
	b.term = term
	return max(least, b.timeout)
}

// adaptElectionTimeout sets the timeout of raft's next election or leadership transfer.
func (g *Group) adaptElectionTimeout(b *electionBackoff) {
	_, leader := g.raft.LeaderWithID()
	timeout := max(b.observe(g.opts.ElectionTimeout, g.raft.CurrentTerm(), leader != "", time.Now()), g.electionTime())
	if err := raftio.Reconfigure(g.raft, func(c *raft.ReloadableConfig) { c.ElectionTimeout = timeout }); err != nil {
		g.log.Warn("could not change the election timeout", "timeout", timeout, "error", err)
	}
}

// writing reports whether this replica is storing entries, a term or a vote.
func (g *Group) writing() bool { return g.entries.Writing() || g.stable.Voting() }

// answerWhileWriting returns the answer to a request that must not wait for a write of raft's main loop,
// or nil. Such a request never reaches raft.
func (g *Group) answerWhileWriting(request any) any {
	header := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(g.opts.ServerID)}
	term := g.raft.CurrentTerm()
	switch q := request.(type) {
	case *raft.AppendEntriesRequest:
		// Without answers to its heartbeats, the leader would step down. This answer is safe: it says only
		// that this server has no higher term, and raft raises the term before it votes in it.
		if raftio.IsHeartbeat(q) && q.Term == term && g.writing() {
			return &raft.AppendEntriesResponse{RPCHeader: header, Term: term, Success: true}
		}
	case *raft.RequestPreVoteRequest:
		// An election is under way. Raft would grant the pre-vote, and a second candidate would split the votes.
		if g.stable.Voting() {
			return &raft.RequestPreVoteResponse{RPCHeader: header, Term: term} // not granted
		}
	}
	return nil
}
