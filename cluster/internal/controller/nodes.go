package controller

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/ferrymq/ferrymq/cluster/internal/link"
	"github.com/ferrymq/ferrymq/fsm/layout"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// This file keeps the list of nodes in the layout, and moves replicas between them. The controller only
// changes the plan: a replica moves when its shard gets a new node in Shard.Nodes, and the old node goes
// to Shard.Leaving. The shard's leader then changes its voters, and finishMoves takes the old node out.
//
// A node enlists to get into the layout. A draining node gives its replicas away and gets no new ones. A
// node that is being removed (remove.go) also leaves the layout once no shard lists it.
//
// A node with an empty directory takes the place of its old one, but only a removal bans the old directory.
// Otherwise one rollout with a wrong volume would end every shard whose replicas were all on those nodes.

// addMembers makes the first layout from the members of main.
func (c *Controller) addMembers(ctx context.Context, edit *layout.Layout) error {
	members, err := c.o.Main.Members(ctx)
	if err != nil {
		return err
	}
	main := &edit.Shards[0]
	for _, n := range members {
		edit.SetNode(n)
		main.Nodes = append(main.Nodes, n.Name)
	}
	slices.Sort(main.Nodes)
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	// Learn the free memory and disk space of the nodes, which the first placement needs. Meanwhile ask the
	// members for their zones.
	var capacities sync.WaitGroup
	defer capacities.Wait()
	capacities.Go(func() { c.o.Catalog.CompareAll(ctx) })
	// AskAll returns only the replies that came. A member that is down enlists when it is back.
	for _, r := range link.AskAll[ShardRequest, Report](ctx, c.o.Peers, main.Nodes, RequestReport, ShardRequest{}) {
		if edit.Node(r.Node) != nil { // nil only if a node answers under a name that was not asked
			edit.SetNode(layout.Node{Name: r.Node, Folder: r.Folder, Addr: r.Addr, Zone: r.Zone})
		}
	}
	return nil
}

// onEnlist adds a node to the layout, or notes its new data directory, address or zone.
func (c *Controller) onEnlist(ctx context.Context, from string, q Enlistment) (struct{}, error) {
	// Folder is the ID of a data directory, and begins with the name of its node. A node enlists only itself.
	if !strings.HasPrefix(q.Folder, from+"-") {
		return struct{}{}, transport.Errorf(api.CodeInvalid, "node %s asks for server %q", from, q.Folder)
	}
	ctx, cancel := context.WithTimeout(ctx, controlTimeout)
	defer cancel()
	_, err := c.update(ctx, func(l, edit *layout.Layout) error {
		// An enlistment makes no first layout. A banned directory has left the cluster for good.
		if !l.Exists() || l.Banned(q.Folder) {
			return transport.Errorf(api.CodeConflict, "server %s cannot be added to the layout", q.Folder)
		}
		n := layout.Node{Name: from, Folder: q.Folder, Addr: q.Addr, Zone: q.Zone}
		// A known node keeps its marks. But a removal is meant for one data directory, so a node that returns
		// with another one starts without them.
		if old := l.Node(from); old != nil && (old.Folder == q.Folder || !old.Removing) {
			n.Draining, n.Removing = old.Draining, old.Removing
		}
		edit.SetNode(n)
		c.fill(edit) // shards that lack replicas may get them on this node
		return nil
	})
	return struct{}{}, err
}

// finishMoves takes the nodes out of a shard whose removal its leader has committed.
func (c *Controller) finishMoves(s *layout.Shard) {
	lead, _ := c.o.Catalog.Lead(s.Group)
	// The leader's list of members counts only if it is committed (Settled), and the leader knows the revision
	// that last changed the plan (Planned). A leader with an older plan could still add a leaving node.
	if !s.IsOpen() || !lead.Settled || lead.Layout < s.Planned {
		return
	}
	for _, node := range s.Leaving {
		if !slices.Contains(lead.Members, node) {
			s.Release(node)
		}
	}
}

// finishRemovals takes the nodes out of the layout that are being removed and are in no shard.
func (c *Controller) finishRemovals(edit *layout.Layout) {
	for _, n := range slices.Clone(edit.Nodes) {
		if n.Removing && !slices.ContainsFunc(edit.Shards, func(s layout.Shard) bool { return s.Lists(n.Name) }) {
			c.o.Logger.Warn("a node has left the cluster", "other", n.Name, "server", n.Folder)
			edit.RemoveNode(n.Name)
		}
	}
}

// replan lets f change where the replicas are, commits the new layout unless dryRun is set, and returns the moves.
func (c *Controller) replan(ctx context.Context, dryRun bool, f func(edit *layout.Layout) error) (reply transport.ShardReply, _ error) {
	l, err := c.update(ctx, func(_, edit *layout.Layout) error {
		before := edit.Edit() // a copy
		// Main begins with a replica on every node, which leaves no node to move one to. So it gets a fixed number.
		edit.LimitMain()
		if err := f(edit); err != nil {
			return err
		}
		reply.Moves, reply.Notes = layout.Moves(before, edit), warnings(edit, nil) // nil: only the warnings about nodes
		reply.Notes = append(reply.Notes, c.capacityNotes(edit, reply.Moves, dryRun)...)
		if dryRun {
			return errDryRun // update then writes nothing, and returns the current layout without an error
		}
		return nil
	})
	if err == nil {
		reply.Revision = l.Revision
	}
	return reply, err
}

// rebalance performs transport.ControlRebalance.
func (c *Controller) rebalance(ctx context.Context, q transport.PlacementChange) (transport.ShardReply, error) {
	var notes []string
	reply, err := c.replan(ctx, q.DryRun, func(edit *layout.Layout) error {
		if w := edit.Rebalance(c.up(edit), c.o.Catalog.Capacities()); w != nil { // w: a move that lacks capacity
			notes = append(notes, fmt.Sprintf("the replicas stay uneven: shard %s does not move to node %s, which lacks %s", w.Shard, w.Node, w.Lacks()))
		}
		for _, n := range edit.Nodes {
			if !c.up(edit)(n.Name) {
				notes = append(notes, "node "+n.Name+" is not connected: it keeps its replicas, and gets none")
			}
		}
		return nil
	})
	// Name all replicas that wait for capacity, because the client does not wait for those of other commands.
	if !q.DryRun {
		for _, w := range c.waits(c.o.Catalog.Layout()) {
			notes = append(notes, w.String())
		}
	}
	reply.Notes = append(reply.Notes, notes...)
	return reply, err
}

func errNoNode(name string) error {
	return transport.Errorf(api.CodeNotFound, "the cluster has no node %.200q: see %v", name, remedy.Ferry("cluster status"))
}

// drain performs transport.ControlDrain. It marks a node as draining, and fill plans its replicas elsewhere.
// With Undo, it removes the mark and cancels the unfinished moves.
func (c *Controller) drain(ctx context.Context, m transport.Control) (transport.ShardReply, error) {
	var q transport.PlacementChange
	if err := transport.Unmarshal(m.Body, &q); err != nil {
		return transport.ShardReply{}, transport.Errorf(api.CodeMalformed, "%v", err)
	}
	return c.replan(ctx, q.DryRun, func(edit *layout.Layout) error {
		n := edit.Node(m.Node)
		switch {
		case n == nil:
			return errNoNode(m.Node)
		case q.Undo && n.Removing:
			return transport.Errorf(api.CodeConflict, "node %s is being removed", n.Name)
		}
		before := edit.Edit()
		n.Draining = !q.Undo
		if q.Undo {
			c.cancelMoves(edit, n.Name)
		}
		c.fill(edit)
		if q.Undo {
			return nil
		}
		return checkDrain(before, edit, n.Name, c.up(edit))
	})
}

// checkDrain returns an error if the drain of a node leaves a shard with too few nodes, or if the node has
// the last replica of a shard. The error says what the operator can do. It never advises a removal,
// because the refusal of a removal may advise a drain.
//
// edit is the layout after fill. That takes a draining node out of every shard, unless the shard would be left
// without a node. So if a shard still plans the node, the node has its last replica.
func checkDrain(before, edit *layout.Layout, node string, up func(node string) bool) error {
	var shards, commands []string // the shards that are short of nodes, and for each the command that lowers its replicas
	warning := ""
	last := false // the node has the last replica of a shard, so fewer replicas would not help
	for i, s := range edit.Shards {
		name := cmp.Or(s.Family, s.Name) // a family, the shards that were created together, is changed as a whole
		// Skip a family that is named already. Also skip a shard that no longer plans the node, and still has as
		// many nodes as it wants or had.
		if slices.Contains(shards, name) || (!s.Plans(node) && len(s.Nodes) >= min(s.Replicas, len(before.Shards[i].Nodes))) {
			continue
		}
		replicas := "3" // the number to advise; a shard has 1, 3 or 5, and this one has too few nodes for 5
		if len(s.Nodes) < 3 {
			replicas, warning = "1", ". With one replica, a shard stops with its node, and its messages are lost with that node's data"
		}
		shards, last = append(shards, name), last || s.Plans(node)
		commands = append(commands, "`"+remedy.Ferry("shard update", name).Flag("--replicas", replicas).String()+"`")
	}
	if len(shards) == 0 {
		return nil
	}
	advice := "add a node first"
	// A node that is down would help if it does not drain, and lacks a replica of one of these shards.
	if i := slices.IndexFunc(edit.Nodes, func(n layout.Node) bool { return !n.Draining && !up(n.Name) && !plansAll(edit, shards, n.Name) }); i >= 0 {
		advice = "start node " + edit.Nodes[i].Name + " or " + advice
	}
	if !last {
		advice += ", or lower the number of replicas with " + strings.Join(commands, " and ") + warning
	}
	return transport.Errorf(api.CodeConflict, "the replica of shard %s on node %s has nowhere to go: %s", strings.Join(shards, " and of "), node, advice)
}

// plansAll reports whether all the named shards plan a replica on a node.
func plansAll(l *layout.Layout, shards []string, node string) bool {
	return !slices.ContainsFunc(shards, func(name string) bool { return !l.Named(name)[0].Plans(node) })
}

// cancelMoves undoes the unfinished moves away from a node. In each shard in which the node is leaving but
// still votes, it changes places with a planned node that does not vote yet.
func (c *Controller) cancelMoves(edit *layout.Layout, node string) {
	for i := range edit.Shards {
		s := &edit.Shards[i]
		lead, _ := c.o.Catalog.Lead(s.Group)
		joining := slices.IndexFunc(s.Nodes, func(other string) bool { return !slices.Contains(lead.Voters, other) })
		if joining >= 0 && slices.Contains(s.Leaving, node) && slices.Contains(lead.Voters, node) {
			s.Leaving[slices.Index(s.Leaving, node)], s.Nodes[joining], s.Planned = s.Nodes[joining], node, edit.Revision
			slices.Sort(s.Nodes)
		}
	}
}
