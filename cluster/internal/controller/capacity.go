package controller

import (
	"slices"

	"github.com/ferrymq/ferrymq/fsm/layout"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// The capacity of a node is its free memory and disk space. If no node has the capacity for a replica, the
// layout plans the replica anyway, and it waits until its node has enough (layout.Waits). The functions
// here take those waits into account, and describe them in the notes that an operator gets with a reply.

// fill gives the shards of an edit the replicas that they lack, on nodes with enough capacity if there are any.
func (c *Controller) fill(edit *layout.Layout) { edit.Fill(c.up(edit), c.o.Catalog.Capacities()) }

// waits returns the replicas of a layout whose nodes lack the capacity for them.
func (c *Controller) waits(l *layout.Layout) layout.Waits { return l.Waits(c.o.Catalog.Capacities()) }

// withCapacity returns the planned nodes of a shard that have the capacity for its replica.
func (c *Controller) withCapacity(l *layout.Layout, s *layout.Shard) []string {
	waits := c.waits(l)
	return slices.DeleteFunc(slices.Clone(s.Nodes), func(node string) bool { return waits.Of(s.Name, node) != nil })
}

// capacityNotes returns a note for each node that gets a replica although its capacity is unknown. A dry
// run also gets a note for each replica that would wait. In a real run, the client sees those while it
// waits for the moves.
func (c *Controller) capacityNotes(edit *layout.Layout, moves []transport.Move, dryRun bool) (notes []string) {
	capacities := c.o.Catalog.Capacities()
	for _, n := range edit.Nodes {
		if _, known := capacities.Nodes[n.Name]; !known && slices.ContainsFunc(moves, func(m transport.Move) bool { return m.To == n.Name }) {
			notes = append(notes, "node "+n.Name+" has not reported its memory and disk space yet")
		}
	}
	if dryRun {
		for _, w := range edit.Waits(capacities) {
			notes = append(notes, w.String())
		}
	}
	return notes
}

// checkSuccessors returns an error if the removal of a running node would cost a shard a copy until another node
// has the capacity for it. edit already plans the replicas that replace those of the node.
func (c *Controller) checkSuccessors(edit *layout.Layout, node string) error {
	for _, w := range c.waits(edit) {
		lead, _ := c.o.Catalog.Lead(edit.Named(w.Shard)[0].Group)
		// The shard loses a working copy only if the node is connected and votes in it.
		if c.up(edit)(node) && slices.Contains(lead.Voters, node) {
			return transport.Errorf(api.CodeConflict, "cannot remove node %s yet, because a copy would be missing: %v. `%v` keeps the copy until there is room",
				node, w, remedy.Ferry("cluster drain", node))
		}
	}
	return nil
}

// waitNotes returns the waits of some shards.
func waitNotes(waits layout.Waits, shards ...*layout.Shard) (notes []string) {
	for _, w := range waits {
		if slices.ContainsFunc(shards, func(s *layout.Shard) bool { return s.Name == w.Shard }) {
			notes = append(notes, w.String())
		}
	}
	return notes
}
