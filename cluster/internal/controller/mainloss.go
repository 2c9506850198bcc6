package controller

import (
	"fmt"
	"slices"
	"time"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/layout"
	"github.com/ferrymq/ferrymq/transport/access"
)

// The lost nodes of main may have used further revisions and numbers of shards. A new
// generation continues so far above the known ones.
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

// NewMain returns the catalog with which a node founds the next generation of main, after its
// majority was lost. newest has the newest layout and users of all survivors. No entry commits
// the result: it wins because its revisions are far above all others.
func NewMain(newest fsm.Catalog, founder layout.Node, lost []string) (c fsm.Catalog, err error) {
	edit := newest.Layout.Edit()
	gap := revisionGap + uint64(max(0, time.Now().Unix())) // of two recoveries from one layout, the later one wins
	edit.Revision += gap
	edit.NextGroup += groupGap
	edit.Handover = nil
	edit.SetNode(founder)
	main := &edit.Shards[0]
	for i := range edit.Nodes {
		if n := &edit.Nodes[i]; slices.Contains(lost, n.Name) {
			n.Draining, n.Removing = true, true
			edit.Ban(n.Folder)
			main.Release(n.Name)
		}
	}
	main.Release(founder.Name)
	main.Nodes, main.Planned, main.Recovery = slices.Sorted(slices.Values(append(main.Nodes, founder.Name))), edit.Revision, edit.Revision
	begin(edit, main, founder.Name, 0)
	edit.Fill(func(string) bool { return true })
	if c.Layout, err = edit.Seal(); err != nil {
		return c, fmt.Errorf("the layout of the recovered cluster: %w", err)
	}
	if c.Access = newest.Access; c.Access.HasUsers() {
		old := c.Access.Rules
		rules, err := access.Compile(old.Revision()+gap, old.Text())
		if err != nil {
			return c, fmt.Errorf("the users of the recovered cluster: %w", err)
		}
		c.Access.Rules = rules.WithRefusals(old.Refusals())
	}
	return c, nil
}
