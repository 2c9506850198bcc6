package cluster

import (
	"time"

	"github.com/hashicorp/raft"
)

// A network with a wrong MTU passes heartbeats and drops entries. The leader then stays, and commits nothing.
// It does not step down: its log is the longest, so it could win the next election, and the fault may be that
// of a follower. It reports the state instead, also to its followers (StatsRequest), because its own
// console and metrics are too large for such a network.

// uncommittedMax is how long a leader's next entry may wait for its commit before that is reported.
const uncommittedMax = 30 * time.Second

// commitWatch detects a leader whose entries are not committed.
type commitWatch struct {
	term, commit uint64
	since        time.Time // when an entry after commit was first seen; zero: there is none
}

// observe reports whether the same entry has waited for uncommittedMax.
func (w *commitWatch) observe(term, commit uint64, waits bool) bool {
	switch {
	case !waits:
		*w = commitWatch{}
	case w.since.IsZero() || term != w.term || commit != w.commit:
		*w = commitWatch{term, commit, time.Now()}
	}
	return waits && time.Since(w.since) >= uncommittedMax
}

// watchCommits updates NotCommitting and its metric. leadLoop cannot do that, because it waits for commits.
func (g *Group) watchCommits(w *commitWatch) {
	term, commit, leads := g.raft.CurrentTerm(), g.raft.CommitIndex(), g.raft.State() == raft.Leader
	// A restore suspends the leadership. Its entry waits until the followers have received the whole backup.
	if w.observe(term, commit, leads && !g.suspended.Load() && g.raft.LastIndex() > commit) {
		if g.stuckTerm.Swap(term) != term {
			g.log.Error("entries are not committed, although heartbeats pass: check the MTU between the nodes, and see ferry cluster status",
				"index", commit+1, "for", uncommittedMax)
		}
	} else if leads && g.stuckTerm.Swap(0) == term {
		g.log.Info("entries are committed again")
	}
	g.opts.Metrics.notCommitting(g.opts.ID, g.NotCommitting())
}

// NotCommitting reports whether the group has a leader whose next entry has waited for uncommittedMax.
func (g *Group) NotCommitting() bool {
	_, leader := g.raft.LeaderWithID()
	return leader != "" && g.stuckTerm.Load() == g.raft.CurrentTerm()
}
