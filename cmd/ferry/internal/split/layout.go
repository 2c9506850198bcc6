package split

import (
	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/layout"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/route"
)

// anyNode stands for the nodes of a cluster that had no layout. A layout must have one, but a restore
// ignores the nodes of a backup.
const anyNode = "any"

// addShards returns the layout of a backup with the shards and names of the options.
func addShards(c fsm.Catalog, o Options) (*layout.Layout, error) {
	edit := c.Layout.Edit()
	edit.Handover = nil // a restore gives it up too
	if !c.Layout.Exists() {
		edit.Nodes, edit.Shards[0].Nodes = []layout.Node{{Name: anyNode, Folder: anyNode}}, []string{anyNode}
	}
	edit.LimitMain()
	var changes []route.Assignment
	given := map[string]string{} // shards by pattern
	for _, s := range o.Shards {
		if len(edit.Named(s.Name)) == 0 {
			if s.Name == api.MemoryShard {
				return nil, refuse("the name memory is that of the one shard for memory queues: choose another one")
			}
			edit.Shards = append(edit.Shards, layout.Shard{Group: edit.NextGroup, Name: s.Name, Nodes: edit.Shards[0].Nodes})
			edit.NextGroup++
			s.Patterns = append([]string{s.Name + ".>"}, s.Patterns...)
		}
		var groups []uint32
		for _, shard := range edit.Named(s.Name) {
			groups = append(groups, shard.Group)
		}
		for _, pattern := range s.Patterns {
			if other, ok := given[pattern]; !ok {
				changes, given[pattern] = append(changes, route.Assignment{Pattern: pattern, Groups: groups}), s.Name
			} else if other != s.Name {
				return nil, refuse("the shards %s and %s would both own %s", other, s.Name, pattern)
			}
		}
	}
	if len(edit.Shards) == len(c.Layout.Shards) {
		return nil, refuse("it has these shards already: name a new one")
	}
	edit.Assign(changes)
	l, err := edit.Seal()
	if err != nil {
		return nil, refuse("%v", err)
	}
	return l, nil
}
