package controller

import (
	"context"
	"slices"
	"strings"

	"github.com/ferrymq/ferrymq/fsm/layout"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Find returns the data folder of the node with a name or a data folder. It also finds a
// folder that has left the cluster.
func Find(l *layout.Layout, name string) (folder string, _ error) {
	for _, n := range l.Nodes {
		switch {
		case n.Name == name, n.Folder == name:
			return n.Folder, nil
		case strings.HasPrefix(name, n.Folder+"."):
			return "", transport.Errorf(api.CodeInvalid, "%s is one replica of node %s: in a cluster with shards, name the node. "+
				"A replica that has a successor goes by itself", name, n.Name)
		}
	}
	for _, folder := range slices.Backward(l.Removed) {
		if folder == name || strings.HasPrefix(folder, name+"-") && !strings.Contains(folder[len(name)+1:], "-") {
			return folder, nil
		}
	}
	return "", errNoNode(name)
}

// Remove takes the node with a data folder out of every shard, and then out of the layout.
func (c *Controller) Remove(ctx context.Context, folder string) error {
	ctx, cancel := context.WithTimeout(ctx, controlTimeout)
	defer cancel()
	listed := func(l *layout.Layout) int {
		return slices.IndexFunc(l.Nodes, func(n layout.Node) bool { return n.Folder == folder })
	}
	_, err := c.update(ctx, func(_, edit *layout.Layout) error {
		i := listed(edit)
		if i < 0 {
			return nil
		}
		n := &edit.Nodes[i]
		for i := range edit.Shards {
			if err := c.checkRemoval(edit, &edit.Shards[i], n); err != nil {
				return err
			}
		}
		if n.Removing {
			return nil
		}
		n.Draining, n.Removing = true, true
		c.fill(edit)
		if err := c.checkSuccessors(edit, n.Name); err != nil {
			return err
		}
		c.o.Logger.Warn("removing a node", "other", n.Name, "server", n.Folder)
		return nil
	})
	if err != nil {
		return err
	}
	gone := false
	c.o.Catalog.Await(ctx, func() bool {
		_, leads := c.o.Main.Leading()
		gone = listed(c.o.Catalog.Layout()) < 0
		return gone || !leads
	})
	switch {
	case gone:
		return nil
	case ctx.Err() == nil:
		return errNotLeader
	}
	return transport.Errorf(api.CodeUnknownOutcome, "the removal of server %s has begun, and goes on: see %v", folder, remedy.Ferry("shard list"))
}

// checkRemoval returns an error if a shard would have no connected majority without a node.
func (c *Controller) checkRemoval(l *layout.Layout, s *layout.Shard, n *layout.Node) error {
	node := n.Name
	if !s.Lists(node) || n.Removing && !l.Banned(n.Folder) { // a leader may be handing over
		return nil
	}
	lead, led := c.o.Catalog.Lead(s.Group)
	if !led || !s.IsOpen() && !s.IsFounding() {
		return transport.Errorf(api.CodeConflict, "cannot remove node %s: its shard %s has no leader. Start its other nodes, or see %v",
			node, s.Name, remedy.Ferry("shard show", s.Name))
	}
	others := slices.DeleteFunc(slices.Clone(lead.Voters), func(voter string) bool { return voter == node })
	reached := len(slices.DeleteFunc(slices.Clone(others), func(voter string) bool { return !c.up(l)(voter) }))
	if reached <= len(others)/2 {
		return transport.Errorf(api.CodeConflict, "cannot remove node %s: shard %s would have %d voters, of which %d are reachable. See %v",
			node, s.Name, len(others), reached, remedy.Ferry("cluster drain", node))
	}
	return nil
}
