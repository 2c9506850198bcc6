package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/ferrymq/ferrymq/cluster/internal/link"
	"github.com/ferrymq/ferrymq/transport"
)

// This file tells operators and health checks whether the groups of a node can work. A group needs a
// majority of its voters, its quorum, to commit an entry. The file answers four questions:
//
//   - Can this node reach a majority of a group (quorum, quorumLoop)?
//   - Can this node's replica serve requests (NotReady)?
//   - Does this node vote in every group in which it should (Votes)?
//   - How many more voters may fail (redundancy)?

// NotReady returns an error that wraps ErrNoLeader, ErrNotMember or ErrCannotFollow.
var (
	ErrNoLeader  = errors.New("no leader")
	ErrNotMember = errors.New("this node is not a member of the cluster yet")
)

// quorum is the number of voters of a group that this node can reach, including itself.
type quorum struct {
	reached, voters int
	silent          []string // nodes of the unreachable voters
}

// lost reports whether a majority is unreachable. Before the cluster has formed, there
// are no voters.
func (q quorum) lost() bool { return q.voters > 0 && q.reached < q.voters/2+1 }

func (q quorum) String() string { return fmt.Sprintf("%d of %d voters reachable", q.reached, q.voters) }

// quorum counts the voters of a group that run on this node or on a linked one. It sends no request.
func (n *Node) quorum(r *replica) quorum {
	return quorumOf(serverIDs(votersOf(r.servers())), n.roster.connected)
}

// askQuorum counts the voters that answer now. It is more exact than quorum, because a node that is frozen or cut
// off stays connected for some seconds.
func (n *Node) askQuorum(ctx context.Context, group uint32, voters []string) quorum {
	ctx, cancel := context.WithTimeout(ctx, pilotContactMax)
	defer cancel()
	var nodes []string
	for _, id := range voters {
		if n.roster.connected(raftID(id)) {
			nodes = append(nodes, nodeOf(raftID(id)))
		}
	}
	replies := link.AskAll[StatsRequest, StatsReply](ctx, n.peers, nodes, RequestStats, StatsRequest{Group: group})
	return quorumOf(voters, func(id raft.ServerID) bool {
		return slices.ContainsFunc(replies, func(r StatsReply) bool { return r.ServerID == string(id) })
	})
}

func quorumOf(voters []string, reached func(raft.ServerID) bool) (q quorum) {
	q.voters = len(voters)
	for _, id := range voters {
		if reached(raftID(id)) {
			q.reached++
		} else {
			q.silent = append(q.silent, nodeOf(raftID(id)))
		}
	}
	return q
}

// NotReady returns the reason why this node cannot serve a group, or nil. It can when its
// replica is a member, and has a leader that it can follow.
func (n *Node) NotReady(group uint32) error {
	r := n.replicas.get(group)
	if r == nil || r.hasEnded() {
		return ErrNotMember
	}
	q := n.quorum(r)
	// A replica that knows no voters has not joined yet, and gets ErrNotMember below.
	if info, _ := r.Leader(); info.Leader == "" && q.voters > 0 {
		return fmt.Errorf("%w (%v)", ErrNoLeader, q)
	}
	if !r.member(r.ServerID()) {
		return ErrNotMember
	}
	if r.fsm.cannotFollow.Load() {
		return ErrCannotFollow
	}
	return nil
}

// MovingIn reports whether this node's replica of a group was added to take the place of another node's
// replica, and does not vote yet. It reports false once the other replica has left the shard.
func (n *Node) MovingIn(group uint32) bool {
	shard, r := n.catalog.Layout().Shard(group), n.replicas.get(group)
	// Leaving has the nodes that are no longer planned, but may still have a replica. Moving is this node's own
	// note that its replica was added for a move.
	isMoving := shard != nil && len(shard.Leaving) > 0 && n.id.get().Replica(group).Moving
	return isMoving && !isRunningVoter(r)
}

// isRunningVoter reports whether a replica runs and is a voter of its group. r may be nil.
func isRunningVoter(r *replica) bool {
	return r != nil && !r.hasEnded() && r.roleOf(r.ServerID()) == voter
}

// Votes reports whether this node votes in every group in which it should. The readiness check for voters
// uses it: after a restart or a rebuild, the node adds to the redundancy only when it votes again.
//
// In a cluster without a layout, the node must vote in the only group, main. In a cluster with a layout,
// the layout must list this node with its current data directory, and the node must vote in every shard
// that plans a replica on it. A replica that is moving here is exempt, because the shard still has the
// replica that it replaces.
//
// For example, a shard moves from node a to node d. Votes is true on d during the whole copy. If d later
// loses that replica and rebuilds it, Votes is false until the new replica is promoted.
func (n *Node) Votes() bool {
	id, l := n.id.get(), n.catalog.Layout()
	if l.Exists() {
		listed := l.Node(id.Name)
		listsThisDirectory := listed != nil && listed.Folder == id.ServerID
		// Placed is set once the layout decides which replicas this node has.
		if !id.Placed || !listsThisDirectory {
			return false // the node does not follow the layout yet
		}
	}
	for _, shard := range l.Shards {
		r := n.replicas.get(shard.Group)
		plannedHere := !l.Exists() || shard.Plans(id.Name) // without a layout, Shards has only main
		// The shard is moving, and this node has not added its replica yet. A node with a source (the
		// stores of a retired or crashed replica) is no such newcomer: it has lost a replica of its own.
		awaitsMove := r == nil && len(shard.Leaving) > 0 && !id.hasSource(shard.Group)
		mustVote := plannedHere && !awaitsMove && !n.MovingIn(shard.Group)
		if mustVote && !isRunningVoter(r) {
			return false
		}
	}
	return true
}

// quorumLoop logs when a majority of the group's voters becomes unreachable, and when it
// is reachable again. It also detects a majority that is reachable, but commits nothing.
func (r *replica) quorumLoop(ctx context.Context) {
	tick := time.NewTicker(r.node.opts.MembershipEvery)
	defer tick.Stop()
	var reachable quorumWatch
	var commits commitWatch
	for {
		select {
		case <-tick.C:
		case <-ctx.Done():
			return
		}
		r.watchCommits(&commits)
		q := r.node.quorum(r)
		switch reachable.changed(q.lost()) {
		case quorumLost:
			r.log.Error(q.String()+": no writes", "unreachable", q.silent)
		case quorumBack:
			r.log.Info(q.String() + ": writes are possible again")
		}
	}
}

// quorumWatch reports a change only after it was seen twice in a row, because a broken
// link is usually back at once.
type quorumWatch struct {
	lost  bool // as last reported
	doubt bool // the last check differed from lost
}

type quorumChange int

const (
	quorumSame quorumChange = iota
	quorumLost
	quorumBack
)

func (w *quorumWatch) changed(lost bool) quorumChange {
	if lost == w.lost {
		w.doubt = false
		return quorumSame
	}
	if !w.doubt {
		w.doubt = true
		return quorumSame
	}
	w.doubt = false
	w.lost = lost
	if lost {
		return quorumLost
	}
	return quorumBack
}

// redundancySettled is how long the number of missing voters must stay the same before
// the leader logs it. It hides elections and restarts.
const redundancySettled = 5 * time.Second

// redundancy counts the missing voters of a group, those that are not healthy.
type redundancy struct {
	logged int       // as last logged by the leader
	missed int       // as last seen
	since  time.Time // since when missed has this value
}

// update sets the metric of how many voters may fail. The leader also logs the number of missing voters, once it has
// changed and then stayed the same for redundancySettled.
func (x *redundancy) update(r *replica) {
	n := r.node
	status := transport.GroupStatus{Members: r.pilot.members()}
	voters, healthy := status.Voters()
	n.opts.Metrics.tolerance(r.ID(), status.FailureTolerance(), voters)
	if _, self := r.Leader(); !self {
		*x = redundancy{} // the next leader logs the voters that are missing then
		return
	}
	if missed := voters - healthy; missed != x.missed || x.since.IsZero() {
		x.missed, x.since = missed, time.Now()
	}
	if x.missed == x.logged || time.Since(x.since) < redundancySettled {
		return
	}
	x.logged = x.missed
	if x.missed == 0 {
		n.log.Info("all voters are healthy", "group", r.ID(), "voters", voters, "may_fail", status.FailureTolerance())
		return
	}
	var missing []string
	for _, m := range status.Members {
		if m.Voter && !m.Healthy {
			missing = append(missing, m.ServerID)
		}
	}
	n.log.Warn("redundancy is reduced", "group", r.ID(), "voters", voters, "healthy", healthy,
		"may_fail", status.FailureTolerance(), "missing", missing)
}
