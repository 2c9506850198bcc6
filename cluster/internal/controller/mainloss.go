package controller

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/ferrymq/ferrymq/cluster/internal/link"
	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/layout"
)

// The controller recovers a shard by changing the layout, which the shard main commits. That is impossible
// when main itself has lost its majority. Then an operator names the lost nodes on one surviving node, and
// that node makes the next layout without a commit, with the functions of this file:
//
//  1. It collects the layout and the users of all other surviving nodes (Survivors).
//  2. It finds the node with the newest copy of main (NewestMain). That node becomes the founder: it
//     starts main again as a new Raft group, the next generation.
//  3. It makes a layout that says so (NewMain), and the other nodes take it for its high revision.
//
// Before the founder starts, it waits until the old replicas of main have stopped for ever (RetiredMain).
//
// All this happens while the other nodes run. Converting the directory offline would publish the high revision
// first, and newer layouts on the other nodes would lose against it.

// The lost nodes may have used revisions and group numbers that no survivor knows. So the new layout skips
// at least this many of each.
const (
	revisionGap = 1 << 32
	groupGap    = 1 << 10
)

// Survivors returns the nodes that must have given their catalog to a node before it may
// call NewMain.
func Survivors(l *layout.Layout, lost []string) (nodes []string) {
	for _, n := range l.Nodes {
		if !slices.Contains(lost, n.Name) && !l.Banned(n.Folder) {
			nodes = append(nodes, n.Name)
		}
	}
	return nodes
}

// NewestMain returns the report of the survivor with the newest copy of main, or that of this node if
// none has a newer one. It is false while a survivor is silent, or has not read its copy.
func (c *Controller) NewestMain(ctx context.Context, l *layout.Layout, lost []string) (best Report, known bool) {
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	// Main is the first shard. nodes are the other survivors, and this node exactly once.
	main, nodes := &l.Shards[0], append(Survivors(l, append([]string{c.o.Node}, lost...)), c.o.Node)
	v := survey{reports: link.AskAll[ShardRequest, Report](ctx, c.o.Peers, nodes, RequestReport, ShardRequest{Group: main.Group})}
	// Best is the log position of a node's newest copy. A node is Busy while it founds a shard or opens, closes or
	// reads its stores, so it may not know Best yet. The exception is the founder of an earlier recovery that has
	// reported a position: it stays busy for as long as it waits for a node, which may be lost now.
	unread := func(r Report) bool { return r.Busy && (r.Folder != main.Founder || r.Best.Index == 0) }
	if len(v.reports) < len(nodes) || slices.ContainsFunc(v.reports, unread) {
		return best, false
	}
	best = *v.of(c.o.Node)
	for _, node := range nodes {
		// A copy counts only if it is in the data directory (Folder) that the layout has for the node.
		if r := v.of(node); r.Best.Compare(best.Best) > 0 && r.Folder == l.Node(node).Folder {
			best = *r
		}
	}
	return best, true
}

// RetiredMain returns the report with the newest copy of main, for the founder of the next generation.
// pending has the nodes that are silent or busy, or still run their old replica. The result is final only
// when none is pending, because the old replicas may still have a majority and confirm more entries.
func (c *Controller) RetiredMain(ctx context.Context, l *layout.Layout) (best Report, pending []string) {
	main := &l.Shards[0]
	v := c.ask(ctx, l, main, main.Listed())
	pending = v.silent
	for _, r := range v.reports {
		// This node is the founder, and is busy for that reason.
		if r.Node != c.o.Node && (r.Busy || !r.hasRetired(main)) {
			pending = append(pending, r.Node)
		}
	}
	return v.best(), pending
}

// NewMain returns the catalog with which the founder begins the next generation of main, after its
// majority was lost. newest has the newest layout and users of all survivors. No entry commits
// the result: it wins because its revisions are far above all others.
func NewMain(newest fsm.Catalog, self layout.Node, founder Report, lost []string, capacities layout.Capacities) (c fsm.Catalog, err error) {
	edit := newest.Layout.Edit()
	gap := revisionGap + uint64(max(0, time.Now().Unix())) // of two recoveries from one layout, the later one wins
	edit.Revision += gap
	edit.NextGroup += groupGap
	edit.Handover = nil // an unfinished handover of names is cancelled
	edit.SetNode(self)
	main := &edit.Shards[0]
	for i := range edit.Nodes {
		if n := &edit.Nodes[i]; slices.Contains(lost, n.Name) {
			// A lost node gets no replicas, leaves the layout when no shard lists it, and its data directory
			// is banned.
			n.Draining, n.Removing = true, true
			edit.Ban(n.Folder)
			main.Release(n.Name)
		}
	}
	// Plan the founder exactly once, even if it was leaving, and mark main as recovering.
	main.Release(founder.Node)
	main.Nodes, main.Planned, main.Recovery = slices.Sorted(slices.Values(append(main.Nodes, founder.Node))), edit.Revision, edit.Revision
	main.NeedsSource = founder.Best.Index > 0 // the founder must not start empty if it has data
	// begin sets the generation, its founder and its first index. 0: that index follows from the clock and from the
	// start of the last generation alone.
	begin(edit, main, founder.Node, 0)
	edit.Fill(func(string) bool { return true }, capacities) // every node counts as connected
	if c.Layout, err = edit.Seal(); err != nil {
		return c, fmt.Errorf("the layout of the recovered cluster: %w", err)
	}
	// The users have a revision of their own, which must win in the same way. It is 0 if there never were any.
	if c.Access = newest.Access; c.Access.Rules.Revision() > 0 {
		c.Access.Rules = c.Access.Rules.WithRevision(c.Access.Rules.Revision() + gap)
	}
	return c, nil
}
