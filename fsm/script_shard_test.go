package fsm

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/fsm/layout"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/route"
)

// The groups of testLayout. Scripts run in the first.
const (
	groupHere    = 7
	groupBilling = 8
	groupMemory  = 9
)

// testLayout returns a layout of one node with the shards main, here, billing and memory, after
// a change. All are open in generation 0, which a new state has.
func testLayout(t testing.TB, revision uint64, change func(*layout.Layout)) *layout.Layout {
	t.Helper()
	on := []string{"n"}
	l := &layout.Layout{Revision: revision, Nodes: []layout.Node{{Name: "n", Folder: "f"}}, NextGroup: groupMemory + 1, Shards: []layout.Shard{
		{Name: api.MainShard, Nodes: on}, {Group: groupHere, Name: "here", Nodes: on}, {Group: groupBilling, Name: "billing", Nodes: on},
		{Group: groupMemory, Name: api.MemoryShard, Durability: api.DurabilityMemory, Nodes: on},
	}}
	change(l)
	l, err := l.Seal()
	require.NoError(t, err)
	return l
}

func assigned(pattern string, group uint32) route.Assignment {
	return route.Assignment{Pattern: pattern, Groups: []uint32{group}}
}

// copyLayout parses: layout REVISION [memory] [replaced] [names=pattern:group,...] [leaving=pattern:group,...]
func (l *scriptLine) copyLayout() command.Command {
	assignments := func(key string) (all []route.Assignment) {
		for text := range strings.FieldsFuncSeq(l.text(key), func(c rune) bool { return c == ',' }) {
			pattern, group, _ := strings.Cut(text, ":")
			all = append(all, assigned(pattern, uint32(l.parse(group))))
		}
		return all
	}
	return &command.Copy{Layout: testLayout(l.r.t, l.parse(l.word(1)), func(x *layout.Layout) {
		x.Assign(assignments("names"))
		if changes := assignments("leaving"); changes != nil {
			x.Handover = &layout.Handover{Revision: x.Revision, Changes: changes}
		}
		here := x.Shard(groupHere)
		if l.flag("memory") {
			here.Durability = api.DurabilityMemory
		}
		if l.flag("replaced") {
			here.Generation, here.Opened = x.Revision, x.Revision
		}
	}).Text()}
}

func (l *scriptLine) durability() api.Durability {
	return pick(l, "durability", map[string]api.Durability{"memory": api.DurabilityMemory, "9": 9})
}
