package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/ferrymq/ferrymq/cluster/internal/chans"
	"github.com/ferrymq/ferrymq/cluster/internal/link"
	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/pending"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	observationsMax = 16
	leadLoopEvery   = time.Second           // leadLoop also checks without an observation, because raft may drop one
	firstEntryRetry = 25 * time.Millisecond // pause after the first entry of a term failed
	drainTimeout    = 2 * time.Second
)

// leadership is one period in which this node may write. It begins when the first entry
// of the term is applied, and ends when a proposal fails or raft steps down.
type leadership struct {
	term      uint64
	proposals proposalGate
}

// fail ends the leadership. Later proposals are refused.
func (l *leadership) fail(g *Group) {
	if l.proposals.close() {
		g.Refresh()
	}
}

// proposalGate counts the pending proposals, and refuses new ones once it is closed.
type proposalGate struct {
	mu      sync.Mutex
	closed  bool
	pending pending.Calls
}

func (t *proposalGate) begin() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed {
		return false
	}
	t.pending.Begin()
	return true
}

func (t *proposalGate) end() { t.pending.End() }

func (t *proposalGate) close() (first bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	first = !t.closed
	t.closed = true
	return first
}

func (t *proposalGate) isClosed() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.closed
}

// leading returns the leadership if this node may write, or nil. It asks raft, so it
// returns nil as soon as raft steps down.
func (g *Group) leading() *leadership {
	l := g.lead.Load()
	if l == nil || l.proposals.isClosed() || g.raft.State() != raft.Leader || g.raft.CurrentTerm() != l.term {
		return nil
	}
	return l
}

// Leader returns the leader that this node knows. self is true if this node leads and
// has applied the first entry of its term. Until then, no leader is returned.
func (g *Group) Leader() (info transport.GroupInfo, self bool) {
	info = transport.GroupInfo{Group: g.opts.ID, Term: g.raft.CurrentTerm()}
	if l := g.leading(); l != nil && !g.closing.Load() {
		info.Leader, info.Term, self = g.opts.Node, l.term, true
	} else if _, id := g.raft.LeaderWithID(); id != "" && string(id) != g.opts.ServerID {
		info.Leader = nodeOf(id)
	}
	if info.Leader != "" {
		info.LeaderAddr = g.opts.Directory.ClientAddr(info.Leader)
	}
	return info, self
}

// leadLoop follows raft's leadership. It compares the current state with the last
// reported one, so it does not matter if observations are lost or combined.
func (g *Group) leadLoop() {
	reports := make(chan raft.Observation, observationsMax)
	observer := raft.NewObserver(reports, false, func(o *raft.Observation) bool {
		switch o.Data.(type) {
		case raft.LeaderObservation, raft.RaftState:
			return true
		}
		return false
	})
	g.raft.RegisterObserver(observer)
	defer g.raft.DeregisterObserver(observer)
	again := time.NewTicker(leadLoopEvery)
	defer again.Stop()
	var last announcement
	var terms termWatch
	for {
		g.endLeadership(&last)
		g.beginLeadership(&last)
		g.announce(&last)
		g.opts.Metrics.indexes(g.opts.ID, g.raft.CurrentTerm(), g.raft.CommitIndex())
		g.watchTerm(&terms)
		select {
		case <-g.ctx.Done():
			g.lead.Store(nil)
			g.announce(&last)
			return
		case <-g.raft.LeaderCh():
		case <-reports:
		case <-g.wake:
		case <-again.C:
		}
	}
}

type announcement struct {
	made bool
	info transport.GroupInfo
	self bool
}

func (g *Group) announce(last *announcement) {
	info, self := g.Leader()
	if last.made && info == last.info && self == last.self {
		return
	}
	*last = announcement{made: true, info: info, self: self}
	g.opts.Metrics.leadership(g.opts.ID, info.Term, self)
	g.log.Info("leadership", "leader", info.Leader, "term", info.Term, "self", self)
	g.opts.OnLeader(g, info, self)
}

// endLeadership reports the end of a leadership, before the next one can begin.
func (g *Group) endLeadership(last *announcement) {
	l := g.lead.Load()
	if l == nil || g.leading() == l {
		return
	}
	l.proposals.close()
	g.lead.CompareAndSwap(l, nil)
	info, _ := g.Leader()
	if last.made && last.self {
		*last = announcement{made: true, info: info}
		g.opts.Metrics.leadership(g.opts.ID, info.Term, false)
		g.log.Info("leadership ended", "term", l.term)
		g.opts.OnLeader(g, info, false)
	}
	// The next leadership may have the same term. Its proposals must not overtake the
	// pending ones.
	ctx, cancel := context.WithTimeout(g.ctx, drainTimeout)
	defer cancel()
	if err := l.proposals.pending.Wait(ctx); err != nil && g.ctx.Err() == nil {
		g.log.Warn("leadership ended with pending proposals", "error", err)
	}
}

// beginLeadership proposes the first entry of a term when raft becomes the leader.
// Until this entry is applied, other proposals are refused and the clocks do not
// advance.
func (g *Group) beginLeadership(last *announcement) {
	for failures := 0; g.raft.State() == raft.Leader && g.lead.Load() == nil && !g.closing.Load() && !g.suspended.Load() && !g.fsm.stopped.Load(); {
		l := &leadership{term: g.raft.CurrentTerm()}
		err := g.proposeFirst(l)
		if err == nil {
			var at command.Clock
			g.fsm.view(func(s *fsm.View) { at = s.Clock() })
			g.clocks.Start(l.term, at, time.Now())
			g.lead.Store(l)
			return
		}
		if g.raft.State() != raft.Leader || g.ctx.Err() != nil {
			return
		}
		g.announce(last)
		if failures++; failures > 1 { // one failure is normal after a failed leadership transfer
			g.log.Warn("the first entry of a term failed: stepping down", "term", l.term, "error", err)
			if err := g.transferLeadership(g.ctx, nil); err != nil {
				g.log.Debug("could not step down", "error", err)
			}
		}
		if !chans.Pause(g.ctx, firstEntryRetry) {
			return
		}
	}
}

// transferLeadership transfers leadership to one of the nodes, or to any voter if nodes
// is empty. It refuses new proposals. If the transfer fails, this node begins a new
// leadership.
//
// It does not try a server that does not answer heartbeats. Raft's second transfer to
// such a server would block all proposals until the server is back.
func (g *Group) transferLeadership(ctx context.Context, nodes []string) error {
	targets := slices.DeleteFunc(g.otherVoters(), func(s raft.Server) bool {
		return len(nodes) > 0 && !slices.Contains(nodes, nodeOf(s.ID)) || g.transport.SilentFor(s.ID) > 0
	})
	if len(targets) == 0 {
		return errors.New("no other voter answers")
	}
	slices.SortStableFunc(targets, func(a, b raft.Server) int { return cmp.Compare(g.transferRank(a), g.transferRank(b)) })
	l := g.lead.Load()
	if l == nil && g.raft.State() != raft.Leader {
		return raft.ErrNotLeader
	}
	if l != nil {
		l.proposals.close()
		drain, cancel := context.WithTimeout(ctx, drainTimeout)
		err := l.proposals.pending.Wait(drain)
		cancel()
		if err != nil {
			g.log.Warn("transferring leadership with pending proposals", "error", err)
		}
		defer g.Refresh()
	}
	var errs []error
	// Try each server only once. If a server lags, raft leaves the transfer request
	// pending, and a second request in the same leadership would wait for it forever.
	for _, s := range targets {
		if ctx.Err() != nil || g.raft.State() != raft.Leader {
			break
		}
		err := g.tryTransfer(s)
		if err == nil {
			return nil
		}
		errs = append(errs, fmt.Errorf("to %s: %w", nodeOf(s.ID), err))
	}
	if g.raft.State() != raft.Leader {
		return nil
	}
	return errors.Join(errs...)
}

// transferRank returns 1 for a server that is receiving a snapshot, and 0 for others.
// Such a server cannot take over yet, and a failed attempt takes an election timeout.
func (g *Group) transferRank(s raft.Server) int {
	if g.transport.SendsSnapshot(s.ID) {
		return 1
	}
	return 0
}

// tryTransfer makes one attempt. Raft limits it to about two election timeouts.
func (g *Group) tryTransfer(to raft.Server) error {
	g.pending.Begin()
	defer g.pending.End()
	return g.raft.LeadershipTransferToServer(to.ID, to.Address).Error()
}

// replicates reports whether raft sends entries to a server in this term.
func (g *Group) replicates(id raft.ServerID, term uint64) bool {
	return g.fsm.running.Load() && g.raft.State() == raft.Leader && g.raft.CurrentTerm() == term && g.member(string(id))
}

// otherVoters returns all voters except this server, in the order of the configuration.
func (g *Group) otherVoters() []raft.Server {
	return slices.DeleteFunc(slices.Clone(g.servers()), func(s raft.Server) bool {
		return s.Suffrage != raft.Voter || string(s.ID) == g.opts.ServerID
	})
}

// servers returns the latest configuration, committed or not.
func (g *Group) servers() []raft.Server {
	f := g.raft.GetConfiguration()
	if f.Error() != nil { // cannot happen: raft answers from memory
		return nil
	}
	return f.Configuration().Servers
}

// serverIDSuffix is the length of "-" and 8 hexadecimal digits.
const serverIDSuffix = 9

// nodeOf returns the name of the node that a server ID belongs to.
func nodeOf(id raft.ServerID) string {
	if n := len(id) - serverIDSuffix; n > 0 && id[n] == '-' {
		return string(id[:n])
	}
	return string(id)
}

// Kinds of a transport.Control.
const (
	ControlTransferLeader = "transfer-leader" // Node: name of a node, "" for any
	ControlRemove         = "remove"          // Node: name of a node, or a server ID
	ControlFind           = "find-server"     // Node: as for ControlRemove; returns the server that ControlRemove would remove
)

const controlRetry = 100 * time.Millisecond

// Control changes the members or the leader of a group, or copies its state. It may be
// called on any node and forwards the request to the leader, except that a follower makes
// a backup itself. While there is no leader, it retries until ctx ends.
func (n *Node) Control(ctx context.Context, c transport.Control) (transport.QueryReply, error) {
	r, err := n.findReplica(c.Group)
	if err != nil {
		return transport.QueryReply{}, err
	}
	for {
		info, self := r.Leader()
		var reply transport.QueryReply
		var err error = transport.Errorf(api.CodeNoLeader, "group %d has no leader", c.Group)
		switch {
		case self:
			reply, err = n.onControl(ctx, n.opts.Name, c)
		case r.copies.continues(c) || beginsBackup(c) && n.catchUp(ctx, r, info.Leader):
			reply, err = n.control(ctx, r, c)
		case info.Leader != "":
			reply, err = link.Ask[transport.Control, transport.QueryReply](ctx, n.peers, info.Leader, RequestControl, c)
		}
		if !errors.Is(err, api.CodeNotLeader) && !errors.Is(err, api.CodeNoLeader) {
			return reply, err
		}
		select {
		case <-time.After(controlRetry):
		case <-ctx.Done():
			return reply, err
		case <-n.ctx.Done():
			return reply, transport.Errorf(api.CodeShuttingDown, "this node is shutting down")
		}
	}
}

// onControl handles a Control request on the leader.
func (n *Node) onControl(ctx context.Context, _ string, c transport.Control) (transport.QueryReply, error) {
	r, err := n.findReplica(c.Group)
	if err != nil {
		return transport.QueryReply{}, err
	}
	if !r.copies.continues(c) {
		if err := r.Verify(ctx); err != nil {
			return transport.QueryReply{}, err
		}
	}
	return n.control(ctx, r, c)
}

// control handles a Control request on the node that has to do it.
func (n *Node) control(ctx context.Context, r *replica, c transport.Control) (_ transport.QueryReply, err error) {
	var body []byte
	switch c.Kind {
	case ControlTransferLeader:
		err = n.transferLeader(ctx, r, c.Node)
	case ControlRemove, ControlFind:
		var id raft.ServerID
		if id, err = n.findServer(ctx, r, c.Node); err == nil && c.Kind == ControlRemove {
			err = n.remove(ctx, r, id)
		}
		body = transport.Marshal(&transport.ControlReply{ServerID: string(id)})
	case transport.ControlBackup, transport.ControlRestore:
		body, err = n.onCopy(ctx, r, c)
	default:
		err = transport.Errorf(api.CodeUnsupported, "control %q", c.Kind)
	}
	if err != nil {
		return transport.QueryReply{}, err
	}
	return transport.QueryReply{Index: r.raft.CommitIndex(), Body: body}, nil
}

func (n *Node) transferLeader(ctx context.Context, r *replica, node string) error {
	if node == n.opts.Name {
		return nil // it leads already
	}
	var to []string
	if node != "" {
		if !slices.ContainsFunc(r.otherVoters(), func(s raft.Server) bool { return nodeOf(s.ID) == node }) {
			return transport.Errorf(api.CodeNotFound, "node %s is not a voter of group %d", node, r.ID())
		}
		to = []string{node}
	}
	if err := r.transferLeadership(ctx, to); err != nil {
		return transport.Errorf(api.CodeConflict, "leadership transfer of group %d failed: %v", r.ID(), err)
	}
	return nil
}

const (
	termWatchTime = time.Minute
	termRiseMax   = 4 // more terms in termWatchTime than a rolling restart of three nodes needs
)

// termWatch detects a term that rises too often. Each change of the leader interrupts
// all clients.
type termWatch struct {
	since    time.Time
	from     uint64 // term at since
	climbing bool
}

// observe reports whether the term rises too often, and whether this has just begun.
func (w *termWatch) observe(term uint64, now time.Time) (climbing, begins bool) {
	if w.since.IsZero() || now.Sub(w.since) >= termWatchTime {
		w.climbing = w.climbing && term-w.from >= termRiseMax
		w.since, w.from = now, term
	}
	if !w.climbing && term-w.from >= termRiseMax {
		w.climbing = true
		return true, true
	}
	return w.climbing, false
}

func (g *Group) watchTerm(w *termWatch) {
	term := g.raft.CurrentTerm()
	climbing, begins := w.observe(term, time.Now())
	g.opts.Metrics.termClimbs(g.opts.ID, climbing)
	if begins {
		g.log.Warn("leaders change too often: the machine is too busy, or the network too slow, for the heartbeat timeout",
			"term", term, "heartbeat_timeout", g.opts.HeartbeatTimeout)
	}
}
