package controller

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/layout"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/route"
)

// A generation is one life of a shard's Raft group. The first one begins when the shard is created. A
// shard that loses its majority cannot elect a leader again, so it needs a new generation, which starts
// from the newest data that is left. This file moves each shard through its stages, which are in the
// layout:
//
//	founding     one node, the founder, starts the group as its only voter, and the others join
//	open         most of its nodes vote, and it serves clients
//	recovering   its majority was given up, and the old replicas retire: they stop for ever
//
// A founding shard opens, or begins another generation if its founder makes no progress. An open shard
// begins to recover when an operator gives up its lost nodes (recoverShard). A memory shard also does so
// by itself when most replicas have crashed (hasCrashed). When the old replicas have retired, the node
// with the newest data becomes the founder (beginNext). Its data is the source of the generation.
//
// For example, a shard is on n1, n2 and n3, and the operator gives up n2 and n3. Revision 20 of the layout
// sets Recovery to 20, and plans n4 and n5 instead. n1 retires its replica. Revision 21 begins generation
// 21 with the founder n1. n4 and n5 join and vote. Revision 22 opens the shard, and clears Recovery.
//
// A shard lists its planned nodes (Nodes), and those that may still have a replica although they are leaving.
// Controller.ask sends each of them a question about the shard, and returns a survey: the Reports of the nodes
// that answer, and the names of the silent ones. Report.Best is the end of a node's newest log of the shard, and
// has the Index 0 if the node has no data. survey.best returns the Report with the newest data of all.
//
// Silence starts no recovery of a memory shard: a silent node may still have everything, and may be a majority
// with another silent one. After 30 s of a recovery, one silent node of at least three may be left out, because
// it is no majority alone.

const (
	// founderWait is how long a generation that is not open may lack both a leader and a busy
	// founder. Then another one begins. Slow disks add to it, and to electionMax.
	founderWait = 4 * time.Second
	// lastVoterWait is how long a generation with a majority waits for its other nodes before it
	// opens. Until they vote, it would not survive the loss of one disk.
	lastVoterWait = 2 * time.Second
	// electionMax is longer than any election among voters that reach each other.
	electionMax = 15 * time.Second
	// leaveOutAfter is how long the recovery of a memory shard waits for its last node.
	leaveOutAfter = 30 * time.Second
	// waitLogEvery is how often the log names the nodes that a recovery waits for.
	waitLogEvery = 30 * time.Second
)

// begin starts a generation of a shard in an edit. known is the highest index of its source, or 0. The indexes
// and tokens of the generation begin above Start, so that it repeats none of an earlier one.
func begin(edit *layout.Layout, s *layout.Shard, founder string, known uint64) {
	s.Generation, s.Founder = edit.Revision, edit.Node(founder).Folder
	s.Start = fsm.NextStart(max(s.Start, known), time.Now().UnixMilli())
}

// generations opens new generations, and begins one for a shard that cannot go on without.
// One goroutine uses it.
type generations struct {
	c       *Controller
	watches map[uint32]*watch // of the shards that are not open, or have no leader
}

// watch is what the controller remembers about one stage of a shard.
type watch struct {
	generation, recovery uint64    // of the stage
	since                time.Time // when it was first seen; of a founding: when it last made progress
	majority             time.Time // since when most nodes of a founding vote, or zero
	logged               time.Time // when the log last said that the shard waits; at first, like since
}

// look advances all shards that need it at the same time: those that are not open, and memory shards
// without a leader. An open disk shard without a leader only waits for its nodes or for an operator.
func (g *generations) look(ctx context.Context, l *layout.Layout) error {
	errs := make([]error, len(l.Shards))
	var looks sync.WaitGroup
	maps.DeleteFunc(g.watches, func(group uint32, _ *watch) bool { return l.Shard(group) == nil })
	for i := range l.Shards {
		s := &l.Shards[i]
		if _, led := g.c.o.Catalog.Lead(s.Group); s.IsOpen() && (led || s.Durability != api.DurabilityMemory) {
			delete(g.watches, s.Group)
			continue
		}
		w := g.watches[s.Group]
		if w == nil || w.generation != s.Generation || w.recovery != s.Recovery {
			// The shard is new here or at another stage, so its waits begin again.
			w = &watch{generation: s.Generation, recovery: s.Recovery, since: time.Now(), logged: time.Now()}
			g.watches[s.Group] = w
		}
		looks.Go(func() { errs[i] = g.c.advance(ctx, l, s, w) })
	}
	looks.Wait()
	return errors.Join(errs...)
}

// advance takes the next step for a shard that is not open, or has no leader.
func (c *Controller) advance(ctx context.Context, l *layout.Layout, s *layout.Shard, w *watch) error {
	if lead, led := c.o.Catalog.Lead(s.Group); s.IsFounding() && led {
		// The new generation has a leader. It opens when enough of its planned nodes vote.
		w.since = time.Now()
		voting := slices.DeleteFunc(slices.Clone(lead.Voters), func(node string) bool { return !s.Plans(node) })
		able := c.withCapacity(l, s) // the planned nodes that can join now
		needed := len(s.Nodes)/2 + 1
		if s.NeedsSource {
			// Nodes without the capacity for the backlog can join only after consumers have reduced it,
			// and consumers need an open shard.
			needed = min(needed, len(able))
		}
		if !lead.Settled || len(voting) < needed { // Settled: the leader's list of voters is committed
			w.majority = time.Time{}
			return nil
		}
		if w.majority.IsZero() {
			w.majority = time.Now()
		}
		// A node is late if it could vote, and does not yet.
		late := slices.ContainsFunc(able, func(node string) bool { return c.up(l)(node) && !slices.Contains(voting, node) })
		if late && time.Since(w.majority) < lastVoterWait {
			return nil
		}
		return c.open(ctx, l, s, lead.Node)
	}
	// There is no new generation with a leader. Ask the nodes what they have. Unless a case below returns, the
	// next generation is due.
	v := c.ask(ctx, l, s, s.Listed())
	switch {
	case s.IsOpen(): // a memory shard without a leader
		if len(v.silent) > 0 { // a node that returns needs time for an election
			w.since = time.Now()
		}
		if !hasCrashed(s, v, time.Since(w.since)) {
			return nil
		}
		return c.changeShard(ctx, s, func(edit *layout.Layout, s *layout.Shard) {
			c.o.Logger.Error("most replicas of a memory shard have crashed: it is recovered, and its last changes may be lost", "shard", s.Name)
			s.Recovery = edit.Revision
		})
	case !s.IsFounding(): // recovering
		if !v.allRetired(s) { // an old replica that still runs could take more entries
			return nil
		}
	case slices.ContainsFunc(v.reports, func(r Report) bool { return r.Folder == s.Founder && r.Busy }): // the founder is at work
		w.since = time.Now()
		return nil
	case time.Since(w.since) < founderWait+v.slowElections(): // the founder may still be elected
		return nil
	}
	return c.beginNext(ctx, l, s, v, w)
}

// hasCrashed reports whether a memory shard can never elect a leader again. A replica that crashes loses
// its log, and so is gone for ever as a voter. The shard has crashed if the remaining voters are no
// majority of the newest configuration. A node that does not answer may still have its replica, so it
// counts as remaining.
//
// A crash during a promotion can also leave voters that do not know each other as such. So one crash is
// enough if all nodes answer, and have not elected a leader for electionMax.
func hasCrashed(s *layout.Shard, v survey, leaderless time.Duration) bool {
	// The report of a busy node may lack its replica, so nothing can be concluded yet.
	if slices.ContainsFunc(v.reports, func(r Report) bool { return r.Busy }) {
		return false
	}
	// on reports whether a server is on one of the nodes. A server ID begins with the name of its node.
	on := func(nodes []string, id string) bool {
		return slices.ContainsFunc(nodes, func(node string) bool { return strings.HasPrefix(id, node+"-") })
	}
	// voters are those of the newest configuration that any node has reported. left counts the remaining ones.
	voters, left := v.best().Best.Voters, 0
	for _, id := range voters {
		if len(v.silent) > 0 && !on(s.Listed(), id) {
			return false // the shard has moved since, so the silent nodes have a newer configuration
		}
		if on(v.silent, id) || slices.ContainsFunc(v.reports, func(r Report) bool { return r.ServerID == id }) {
			left++
		}
	}
	// A voter is gone, and the others have had time for an election. Slow disks add to that time.
	stuckAfterCrash := left < len(voters) && leaderless >= electionMax+2*v.slowElections()
	if len(v.silent) == 0 && (len(voters) == 0 || stuckAfterCrash) { // no voters: no configuration is left
		return true
	}
	return len(voters) > 0 && left <= len(voters)/2
}

// hasRetired reports whether a node knows of the recovery of a shard, and runs no replica from before it.
func (r Report) hasRetired(s *layout.Shard) bool {
	// s.Opened is the generation that was given up. A replica of a later one may run.
	return r.Layout >= s.Recovery && (!r.HasReplica || r.Generation > s.Opened)
}

// allRetired reports whether all nodes that have answered have retired.
func (v survey) allRetired(s *layout.Shard) bool {
	return !slices.ContainsFunc(v.reports, func(r Report) bool { return !r.hasRetired(s) })
}

// beginNext begins a generation with the newest data as its source, unless a node that may
// have newer data is silent.
func (c *Controller) beginNext(ctx context.Context, l *layout.Layout, s *layout.Shard, v survey, w *watch) error {
	best := v.best()
	// The generation must start from data, and no node has reported any. A recovering memory shard may then start
	// empty, because crashes erase its data. A disk shard waits for its data, and so does a shard that is being
	// restored from a backup. Section is set during such a restore.
	lacksSource := s.NeedsSource && best.Best.Index == 0 && (s.Section != "" || s.Durability == api.DurabilityDisk)
	awaitsSilent := s.Recovery != 0 && len(v.silent) > 0 && !mayLeaveOut(s, v, time.Since(w.since))
	switch {
	case len(v.reports) == 0, slices.ContainsFunc(v.reports, func(r Report) bool { return r.Busy }):
		// No node can be the founder, or a busy node has not reported its data yet.
		return nil
	case s.Recovery == 0 && sectionIsLost(s, v):
		// Waiting cannot bring the data back. The shard is marked once, and then waits for an operator.
		return c.changeShard(ctx, s, func(edit *layout.Layout, s *layout.Shard) {
			c.o.Logger.Error("no node has the data that a restore has given to a shard: it does not start by itself", "shard", s.Name)
			s.Recovery = edit.Revision
		})
	case lacksSource, awaitsSilent:
		if time.Since(w.logged) >= waitLogEvery {
			w.logged = time.Now()
			c.o.Logger.Error("a shard waits for the node with its newest data: start it with its data directory, or give that data up",
				"shard", s.Name, "silent", v.silent, "to_give_up", remedy.Ferry("shard recover", s.Name).String(), "loss", remedy.Ferry("shard recover").Loss())
		}
		return nil
	}
	return c.changeShard(ctx, s, func(edit *layout.Layout, s *layout.Shard) {
		if edit.Node(best.Node).Folder != best.Folder {
			return // the node has got another data directory since its report
		}
		if s.Recovery != 0 {
			// A recovery starts from the data that is there now, which for a memory shard may be none.
			s.NeedsSource = best.Best.Index > 0
		}
		c.o.Logger.Warn("a new generation of a shard begins", "shard", s.Name, "generation", edit.Revision, "founder", best.Node,
			"source_generation", best.Best.Generation, "source_index", best.Best.Index, "left_out", v.silent)
		for _, node := range s.Listed() {
			if l.Banned(l.Node(node).Folder) { // its data directory has left the cluster for good
				s.Release(node)
			}
		}
		begin(edit, s, best.Node, best.Best.Index)
		c.fill(edit)
	})
}

// mayLeaveOut reports whether the recovery of a memory shard may go on without the silent
// node. That node alone must not be a majority in any configuration that it may have.
func mayLeaveOut(s *layout.Shard, v survey, waited time.Duration) bool {
	best := v.best().Best
	// The silent node cannot be the only voter if the shard plans three nodes or more, no node is leaving, and
	// the newest known configuration has a second voter. A generation that never opened needs no second voter,
	// because it has served no client.
	return s.Durability == api.DurabilityMemory && waited >= leaveOutAfter && len(v.silent) == 1 &&
		len(s.Nodes) >= 3 && len(s.Leaving) == 0 && (len(best.Voters) >= 2 || best.Generation > s.Opened)
}

// open lets a generation accept sessions, if its leader answers. For main, all listed nodes must answer
// and have retired their old replicas, because those may have kept a majority without the founder.
func (c *Controller) open(ctx context.Context, l *layout.Layout, s *layout.Shard, leader string) error {
	nodes := []string{leader}
	if s.Group == route.Main {
		nodes = s.Listed()
	}
	v := c.ask(ctx, l, s, nodes)
	// Numbers is the highest index or token in the node's state. Only a leader reports it, so 0 means that the node
	// no longer leads.
	if len(v.silent) > 0 || !v.allRetired(s) || v.of(leader) == nil || v.of(leader).Numbers == 0 {
		return nil
	}
	return c.changeShard(ctx, s, func(edit *layout.Layout, s *layout.Shard) {
		c.o.Logger.Info("a shard is open", "shard", s.Name, "group", s.Group, "generation", s.Generation, "nodes", s.Nodes)
		// Mark the generation as open, and clear what only its founding or recovery needed. Start rises to the
		// numbers in use, so that the next generation begins above them.
		s.Opened, s.OpenedIn, s.Founder, s.Recovery, s.NeedsSource = s.Generation, edit.Revision, "", 0, false
		s.Start, s.Section = max(s.Start, v.of(leader).Numbers), ""
	})
}

// changeShard writes the change that f makes to a shard, if that is still at the stage and
// on the nodes for which it was decided.
func (c *Controller) changeShard(ctx context.Context, was *layout.Shard, f func(edit *layout.Layout, s *layout.Shard)) error {
	_, err := c.update(ctx, func(_, edit *layout.Layout) error {
		s := edit.Shard(was.Group)
		if s != nil && s.Generation == was.Generation && s.Opened == was.Opened && s.Recovery == was.Recovery && slices.Equal(s.Listed(), was.Listed()) {
			f(edit, s)
		}
		return nil
	})
	return err
}

// recoverShard performs transport.ControlRecoverShard: an operator gives up the lost nodes of a shard. The
// control may arrive twice, because its answer was lost. Such a repetition only waits for the shard.
func (c *Controller) recoverShard(ctx context.Context, q transport.ShardRecovery) (transport.ShardReply, error) {
	var notes []string
	var group uint32
	// Without a layout there is only main. Answer "not found" before update prepares a first layout.
	if now, _ := c.o.Main.Leading(); !now.Layout.Exists() && q.Shard != api.MainShard {
		_, err := find(now.Layout, q.Shard)
		return transport.ShardReply{}, err
	}
	l, err := c.update(ctx, func(l, edit *layout.Layout) (err error) {
		s, err := recoverable(edit, q)
		if err != nil {
			return err
		}
		group = s.Group
		lead, led := c.o.Catalog.Lead(group)
		// down: the shard still lists one of the lost nodes, and that node is not connected.
		down := slices.ContainsFunc(q.Lost, func(node string) bool { return s.Lists(node) && !c.up(edit)(node) })
		// begun: the recovery has started. Recovery alone does not prove that: beginNext also sets it for a restored
		// shard (Section) whose data is lost, and that shard waits until this control clears NeedsSource.
		begun := s.Recovery != 0 && (s.Section == "" || !s.NeedsSource)
		// shown: the last control for this shard was a dry run. Then this one confirms the plan that the operator has
		// seen, and must reach giveUp even if a recovery has begun.
		shown := c.shown[group]
		c.shown[group] = q.DryRun
		// A repetition finds one of two states. Either the first control has succeeded: the shard has a leader in a
		// later generation than its first, and lists no lost node that is down. Or its recovery has begun, and it no
		// longer lists the lost nodes.
		recovered := led && !down && s.Generation > s.Created
		underWay := begun && !shown && !slices.ContainsFunc(q.Lost, s.Lists)
		switch {
		case !q.DryRun && (recovered || underWay):
			return nil // a repetition
		case led:
			return transport.Errorf(api.CodeConflict, "shard %s has the leader %s, and needs no recovery: see %v",
				s.Name, lead.Node, remedy.Ferry("shard show", s.Name))
		}
		if notes, err = c.giveUp(ctx, l, edit, s, q.Lost); err == nil && q.DryRun {
			return errDryRun
		}
		return err
	})
	if err != nil || q.DryRun {
		return transport.ShardReply{Notes: notes}, err
	}
	reply := c.await(ctx, l, group)
	// If the shard is open, tell the operator what its founding has dropped, also if ctx is about to end.
	if l = c.o.Catalog.Layout(); !reply.Pending && l.Shard(group) != nil {
		for _, r := range c.ask(context.WithoutCancel(ctx), l, l.Shard(group), l.Shard(group).Nodes).reports {
			reply.Notes = append(reply.Notes, r.Notes...)
		}
	}
	return reply, nil
}

// recoverable returns the shard of a request, or an error if the request names no single shard other than main,
// or an unknown node.
func recoverable(edit *layout.Layout, q transport.ShardRecovery) (*layout.Shard, error) {
	groups, err := find(edit, q.Shard)
	switch {
	case err != nil:
		return nil, err
	case len(groups) > 1:
		return nil, transport.Errorf(api.CodeInvalid, "%s has %d shards: name one of them", q.Shard, len(groups))
	case groups[0] == route.Main:
		return nil, transport.Errorf(api.CodeConflict, "the shard main has a leader, and needs no recovery")
	}
	for _, node := range q.Lost {
		// A node that was removed already may be named too. The ID of its data directory begins with its name.
		if edit.Node(node) == nil && !slices.ContainsFunc(edit.Removed, func(directory string) bool { return strings.HasPrefix(directory, node+"-") }) {
			return nil, transport.Errorf(api.CodeNotFound, "the cluster has no node %.200q", node)
		}
	}
	return edit.Shard(groups[0]), nil
}

// giveUp replaces the lost nodes of a shard, and marks its recovery. All other nodes must answer.
func (c *Controller) giveUp(ctx context.Context, l, edit *layout.Layout, s *layout.Shard, lost []string) (notes []string, _ error) {
	isLost := func(node string) bool { return slices.Contains(lost, node) || l.Banned(l.Node(node).Folder) }
	v := c.ask(ctx, l, s, slices.DeleteFunc(s.Listed(), isLost))
	if len(v.silent) > 0 {
		return nil, transport.Errorf(api.CodeConflict, "shard %s also has a replica on %s, which does not answer and may have the newest data: "+
			"start it, or name it as lost too", s.Name, strings.Join(v.silent, ", "))
	}
	for _, node := range s.Listed() {
		if isLost(node) {
			s.Release(node)
		}
	}
	up, capacities := c.up(edit), c.o.Catalog.Capacities()
	if v.best().Best.Index == 0 {
		delete(capacities.Shards, s.Group) // the shard starts empty, so its old size does not count
	}
	// Fill plans the missing replicas, on nodes for which the function returns true.
	edit.Fill(func(node string) bool { return up(node) && !isLost(node) }, capacities)
	if len(s.Nodes) == 0 {
		edit.Fill(up, capacities) // last resort: a lost node that is up has only lost its data
	}
	if len(s.Nodes) == 0 {
		return nil, transport.Errorf(api.CodeConflict, "no node is left that could take a replica of shard %s", s.Name)
	}
	// A recovery that has begun keeps its revision. If any node has data, the founder must start from it.
	s.Recovery, s.Planned, s.NeedsSource = cmp.Or(s.Recovery, edit.Revision), edit.Revision, v.best().Best.Index > 0
	notes = append(notes, fmt.Sprintf("no other node has data of shard %s, so it starts empty", s.Name))
	if best := v.best(); best.Best.Index > 0 {
		notes[0] = fmt.Sprintf("the newest data of shard %s is on node %s: entry %d of term %d", s.Name, best.Node, best.Best.Index, best.Best.Term)
	}
	notes = append(notes, "its replicas will be on "+strings.Join(s.Nodes, ", "))
	return append(notes, waitNotes(edit.Waits(capacities), s)...), nil
}
