package cluster

import (
	"fmt"

	"github.com/ferrymq/ferrymq/cluster/internal/snapshot"
)

// A replica is unfit while the cluster must not rely on it, although it runs and answers. The
// status shows it as unhealthy, with the reason. It is not promoted, does not count when another
// replica asks to be rebuilt, and its node is not ready for "?voter".

// ErrCannotFollow means that a replica refuses the entries of its leader, and waits to be rebuilt.
// Its state is not that of the cluster, so its node is not ready at all.
var ErrCannotFollow = snapshot.ErrCannotFollow

// unfit returns the reason why this replica is unfit, or nil.
func (g *Group) unfit() error {
	if g.fsm.cannotFollow.Load() {
		return ErrCannotFollow
	}
	if g.space.pause.on.Load() {
		return errPaused
	}
	return g.snapshots.Unfit()
}

// Unfit returns the reason why a replica of this node is unfit, or nil. One that is moving in does not count.
func (n *Node) Unfit() error {
	for _, r := range n.replicas.all() {
		if err := r.unfit(); err != nil && !n.MovingIn(r.ID()) {
			return err
		}
	}
	return nil
}

// markAhead marks a member as unfit if it has more than its leader, even if the member has not
// noticed that. leaderLast must be read after the reply has arrived.
func (s *StatsReply) markAhead(leaderLast uint64) {
	if s.Unfit == "" && s.LastIndex > leaderLast {
		s.Unfit = fmt.Sprintf("this replica is at entry %d, ahead of its leader at %d", s.LastIndex, leaderLast)
	}
}
