package cluster

import (
	"context"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"
	autopilot "github.com/hashicorp/raft-autopilot"

	"github.com/ferrymq/ferrymq/cluster/internal/chans"
	"github.com/ferrymq/ferrymq/cluster/internal/link"
	"github.com/ferrymq/ferrymq/cluster/internal/raftio"
	"github.com/ferrymq/ferrymq/internal/hclogger"
	"github.com/ferrymq/ferrymq/transport"
)

const (
	pilotUpdateEvery    = 500 * time.Millisecond
	pilotReconcileEvery = time.Second
	pilotStableFor      = 2 * time.Second // a server must be healthy for this long before it is promoted
	pilotContactMax     = 2 * time.Second
	pilotTrailingMax    = 1024 // a healthy server may be this many entries behind the leader
)

// pilot looks after the members of a group while this node leads it. A new server joins without a vote, and
// must become a voter only when it has caught up and stays healthy. The library raft-autopilot decides
// that. In each round, it calls the pilot to get the statistics of all servers.
//
// The pilot uses these rounds for the other regular work of a leader too: it compares the digests of the
// replicas (rebuild.go), raises the machine version (machineversion.go), and appends an entry if an idle
// group needs one. It also removes servers that were replaced (remove.go).
type pilot struct {
	node   *Node
	r      *replica
	auto   *autopilot.Autopilot
	wakeUp chan struct{}

	mu    sync.Mutex
	stats map[string]StatsReply // of the last round, by server ID
	state *autopilot.State      // of the last round
	first bool                  // state is from the first round of this leadership

	// stuckIndex is the uncommitted last entry of the previous round, or 0. Only autopilot's goroutine uses it.
	stuckIndex uint64
}

func newPilot(n *Node, r *replica) *pilot {
	p := &pilot{node: n, r: r, wakeUp: make(chan struct{}, 1)}
	p.auto = autopilot.New(r.raft, p,
		autopilot.WithLogger(hclogger.New(n.log.With("group", r.ID()), "")),
		autopilot.WithPromoter(newPromoter(reconciler{r}.mustWait)),
		autopilot.WithUpdateInterval(pilotUpdateEvery),
		autopilot.WithReconcileInterval(pilotReconcileEvery))
	return p
}

func (p *pilot) wake() { chans.Signal(p.wakeUp) }

// run starts autopilot when this node becomes the leader, and stops it afterwards.
func (p *pilot) run(ctx context.Context) {
	running := false
	tick := time.NewTicker(pilotReconcileEvery)
	defer tick.Stop()
	defer func() {
		if running {
			<-p.auto.Stop()
		}
	}()
	for {
		_, self := p.r.Leader()
		switch {
		case self && !running:
			p.r.transport.ForgetSilent() // failed heartbeats of an earlier leadership must not count
			p.raiseVersion()
			p.auto.Start(ctx)
			running = true
		case !self && running:
			<-p.auto.Stop()
			running = false
			p.setState(nil, nil)
			p.r.versions.raised.Store(0) // only a leader requires a machine version that is not active yet
		}
		select {
		case <-p.wakeUp:
		case <-tick.C:
			if running {
				p.replaceSilent()
			}
		case <-ctx.Done():
			return
		}
	}
}

func (p *pilot) setState(stats map[string]StatsReply, state *autopilot.State) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.stats, p.state = stats, state
}

// AutopilotConfig implements autopilot.ApplicationIntegration.
func (p *pilot) AutopilotConfig() *autopilot.Config {
	return &autopilot.Config{
		CleanupDeadServers:      false, // replaceSilent removes servers, under stricter conditions
		LastContactThreshold:    pilotContactMax,
		MaxTrailingLogs:         pilotTrailingMax,
		ServerStabilizationTime: pilotStableFor,
	}
}

// NotifyState implements autopilot.ApplicationIntegration.
func (p *pilot) NotifyState(s *autopilot.State) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.state, p.first = s, p.state == nil
}

// KnownServers implements autopilot.ApplicationIntegration. It returns the servers of
// the configuration. A server is alive if this node is connected to it.
func (p *pilot) KnownServers() map[raft.ServerID]*autopilot.Server {
	out := make(map[raft.ServerID]*autopilot.Server)
	for _, s := range p.r.servers() {
		status := autopilot.NodeFailed
		if p.node.roster.connected(s.ID) {
			status = autopilot.NodeAlive
		}
		out[s.ID] = &autopilot.Server{
			ID: s.ID, Name: nodeOf(s.ID), Address: s.Address, NodeStatus: status,
			RaftVersion: raft.ProtocolVersionMax, IsLeader: string(s.ID) == p.r.ServerID(),
		}
	}
	return out
}

// FetchServerStats implements autopilot.ApplicationIntegration.
func (p *pilot) FetchServerStats(ctx context.Context, servers map[raft.ServerID]*autopilot.Server) map[raft.ServerID]*autopilot.ServerStats {
	replies := p.ask(ctx, servers)
	p.mu.Lock()
	p.stats = replies
	p.mu.Unlock()
	p.compareDigests(ctx, replies)
	p.raiseVersion()
	p.unblockSnapshots(replies)
	// unstick appends an entry if a configuration has stayed uncommitted since the last round.
	p.stuckIndex = p.r.unstick(p.stuckIndex)
	out := make(map[raft.ServerID]*autopilot.ServerStats, len(replies))
	for id, s := range replies {
		contact := time.Duration(s.LastContactMs) * time.Millisecond
		// The server has had no contact yet (-1), or is unfit. An endless time without contact is the only way to
		// tell autopilot that it is unhealthy.
		if s.LastContactMs < 0 || s.Unfit != "" {
			contact = math.MaxInt64
		}
		out[raftID(id)] = &autopilot.ServerStats{LastContact: contact, LastTerm: s.LastTerm, LastIndex: s.LastIndex}
	}
	return out
}

// unblockSnapshots proposes an entry that changes nothing if a member waits for an entry. Raft takes no
// snapshot after a start until it has applied an entry, and an idle cluster has no new entries. Without a
// snapshot, the member can neither finish a repair nor free its disk.
func (p *pilot) unblockSnapshots(replies map[string]StatsReply) {
	for _, s := range replies {
		// A member that is behind will get entries anyway. A group that writes no bodies to files has none to
		// repair or free.
		if s.NeedsEntry && s.AppliedIndex >= p.r.fsm.applied.get() && p.r.snapshots.SavesBodies() {
			p.proposeNoop()
			return
		}
	}
}

// ask requests the statistics of all servers at once. It returns the replies that arrive
// in time, by server ID.
func (p *pilot) ask(ctx context.Context, servers map[raft.ServerID]*autopilot.Server) map[string]StatsReply {
	var nodes []string
	for id, s := range servers {
		if s.NodeStatus == autopilot.NodeAlive {
			nodes = append(nodes, nodeOf(id))
		}
	}
	out := make(map[string]StatsReply, len(nodes))
	q := StatsRequest{Group: p.r.ID(), LeaderTerm: p.r.raft.CurrentTerm(), NotCommitting: p.r.NotCommitting()}
	for _, r := range link.AskAll[StatsRequest, StatsReply](ctx, p.node.peers, nodes, RequestStats, q) {
		// The node may answer for another server than the configuration has, as after a rebuild.
		if servers[raftID(r.ServerID)] != nil {
			// A member is unfit if it has more entries than its leader, or falls behind because its disk is full.
			r.markAhead(p.r.raft.LastIndex())
			r.markStalled(p.r.space.stalled())
			out[r.ServerID] = r
		}
	}
	return out
}

// RemoveFailedServer implements autopilot.ApplicationIntegration. It is not called,
// because CleanupDeadServers is false.
func (p *pilot) RemoveFailedServer(s *autopilot.Server) {
	p.node.log.Warn("autopilot wanted to remove a server", "server", s.ID)
}

// members returns the servers of the group. On the leader, it includes their health and
// statistics of the last round. On other nodes, a server is healthy if it is connected.
func (p *pilot) members() []transport.MemberInfo {
	var out []transport.MemberInfo
	leader, _ := p.r.Leader()
	p.mu.Lock()
	replies, state, first := p.stats, p.state, p.first
	p.mu.Unlock()
	for _, s := range p.r.servers() {
		node := nodeOf(s.ID)
		connected := p.node.roster.connected(s.ID)
		m := transport.MemberInfo{
			Node: node, ServerID: string(s.ID), Addr: raftio.HostPort(s.Address), ClientAddr: p.node.peers.ClientAddr(node),
			Voter: s.Suffrage == raft.Voter, Leader: node == leader.Leader && connected,
			Healthy: connected, Lost: p.node.roster.lost(s.ID), LastContactMs: -1,
		}
		m.Build, m.MachineVersion = p.node.BuildOf(m.ServerID)
		if reply, known := replies[m.ServerID]; known {
			m.LastIndex, m.LastContactMs, m.Unfit = reply.LastIndex, reply.LastContactMs, reply.Unfit
		} else if m.ServerID == p.r.ServerID() {
			m.LastIndex = p.r.raft.LastIndex()
			if err := p.r.unfit(); err != nil {
				m.Unfit = err.Error()
			}
		}
		// Only the leader has a state. Without it, this server is healthy if it knows a leader, and any other if it
		// is connected.
		if state != nil {
			server := state.Servers[s.ID]
			m.Healthy = server != nil && (server.Health.Healthy || (first && healthyButForTerm(server, p.r.raft.LastIndex())))
		} else if m.ServerID == p.r.ServerID() {
			m.Healthy = leader.Leader != ""
		}
		m.Healthy = m.Healthy && m.Unfit == ""
		out = append(out, m)
	}
	return out
}

// healthyButForTerm reports whether a server is healthy, except that its log may end in another
// term than the leader's. Autopilot's first round comes while the first entries of a new leader are
// still being written, and would call healthy servers unhealthy, the leader included.
func healthyButForTerm(s *autopilot.ServerState, leaderIndex uint64) bool {
	// These are autopilot's other conditions for health. LastTerm is 0 if the server has reported no entry.
	return s.Server.NodeStatus == autopilot.NodeAlive && s.Stats.LastTerm != 0 &&
		s.Stats.LastContact <= pilotContactMax && s.Stats.LastIndex+pilotTrailingMax >= leaderIndex
}

// promoter promotes the same nodes as autopilot's default promoter, with two exceptions.
//
// It does not promote a rebuilt node while the node's old server ID is still a voter. A
// cluster of three nodes would then have four voters, one of them dead, and would need all
// three others for a majority. If this node had to be rebuilt again, the other two could
// never have a majority again.
//
// It does not promote a node that has only just become healthy. Autopilot's promoter does
// so in the first ServerStabilizationTime of a leadership, because a new leader has not
// known any node for longer.
type promoter struct {
	autopilot.Promoter
	mustWait func(raft.ServerID) bool // the layout may have further reasons
}

func newPromoter(mustWait func(raft.ServerID) bool) promoter {
	return promoter{autopilot.DefaultPromoter(), mustWait}
}

// CalculatePromotionsAndDemotions implements autopilot.Promoter.
func (p promoter) CalculatePromotionsAndDemotions(c *autopilot.Config, s *autopilot.State) autopilot.RaftChanges {
	changes := p.Promoter.CalculatePromotionsAndDemotions(c, s)
	voting := make(map[string]bool)
	for id, server := range s.Servers {
		if server.HasVotingRights() {
			voting[nodeOf(id)] = true
		}
	}
	now := time.Now()
	changes.Promotions = slices.DeleteFunc(changes.Promotions, func(id raft.ServerID) bool {
		return voting[nodeOf(id)] || p.mustWait(id) || !s.Servers[id].Health.IsStable(now, c.ServerStabilizationTime)
	})
	return changes
}
