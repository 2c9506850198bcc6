package modeltest

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/layout"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/route"
)

// Whatever a state has been through, its parts add up if the layout keeps its ties.
func TestPartsOfASplitAddUp(t *testing.T) {
	c := newCoverage()
	rapid.Check(t, func(t *rapid.T) {
		h := newHistory(t, c)
		for range entries / 4 {
			h.step(t)
		}
		prepared := func() fsm.State {
			s := bounded(h.copied(t, h.state), h.bounds)
			require.NoError(t, s.PrepareSplit())
			return s
		}
		whole := prepared()
		l := layoutKeepingTies(t, whole)
		var names []string
		for _, shard := range l.Shards {
			part := prepared()
			require.NoError(t, part.KeepShard(l, shard.Group))
			part = h.copied(t, part)
			names = append(names, part.Names()...)
			require.Equal(t, whole.HashOf(func(name string) bool { return l.Owner(name) == shard.Group }), part.HashOf(func(string) bool { return true }))
			require.NoError(t, part.StartNewCluster(0, 1_800_000_000_000))
		}
		require.ElementsMatch(t, whole.Names(), names)
	})
}

// layoutKeepingTies gives some names of a state to a new shard, with all that are tied to them.
func layoutKeepingTies(t *rapid.T, s fsm.State) *layout.Layout {
	l := layout.None().Edit()
	l.Nodes, l.NextGroup, l.Shards = []layout.Node{{Name: "n", Folder: "f"}}, group+1, nil
	for _, g := range []uint32{route.Main, group} {
		l.Shards = append(l.Shards, layout.Shard{Group: g, Name: fmt.Sprint("s", g), Nodes: []string{"n"}})
	}
	move := func(name string) {
		l.Assign([]route.Assignment{{Pattern: strings.TrimSuffix(name, api.DeadLetterSuffix), Groups: []uint32{group}}})
	}
	for _, name := range s.Names() {
		if percent(t, "moves") >= 70 {
			move(name)
		}
	}
	for moved := 0; moved < len(l.Names); {
		moved = len(l.Names)
		owners := route.NewTable(l.Names)
		require.NoError(t, s.Ties(func(tie fsm.Tie) {
			if owners.Owner(tie.Name) != owners.Owner(tie.Other) {
				move(tie.Name)
				move(tie.Other)
			}
		}))
	}
	l, err := l.Seal()
	require.NoError(t, err)
	return l
}
