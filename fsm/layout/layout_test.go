package layout

import (
	"fmt"
	"maps"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/route"
)

func allUp(string) bool { return true }

// cluster returns an edit with nodes n0, n1, ... in these zones, and with further shards.
func cluster(zones []string, shards int) *Layout {
	l := None().Edit()
	l.Shards[0].Replicas = DefaultReplicas
	addNodes(l, zones)
	for range shards {
		l.Shards = append(l.Shards, Shard{Group: l.NextGroup, Name: fmt.Sprint("s", l.NextGroup), Replicas: DefaultReplicas})
		l.NextGroup++
	}
	l.Fill(allUp, Capacities{})
	return l
}

func addNodes(l *Layout, zones []string) {
	for _, zone := range zones {
		name := fmt.Sprint("n", len(l.Nodes))
		l.SetNode(Node{Name: name, Folder: name + "-00000000", Zone: zone})
	}
}

func sealed(t require.TestingT, edit *Layout) *Layout {
	l, err := edit.Seal()
	require.NoError(t, err)
	return l
}

func TestALayoutWithHomeShardsLoadsAndKeepsItsText(t *testing.T) {
	text := sealed(t, cluster(make([]string, 4), 2)).Text()
	stored := string(text[:len(text)-1]) + `,"homes":{"legacy":1}}`
	l, err := Parse([]byte(stored))
	require.NoError(t, err)
	require.Equal(t, stored, string(l.Text()))
	require.False(t, l.Differs(l.Edit()))
}

func TestEditLeavesTheLayoutAlone(t *testing.T) {
	edit := cluster(make([]string, 4), 2)
	l := sealed(t, edit)
	edit = l.Edit()
	edit.Fill(allUp, Capacities{})
	require.False(t, l.Differs(edit))
	edit.Nodes[0].Draining = true
	edit.Fill(allUp, Capacities{})
	edit.Assign([]route.Assignment{{Pattern: "a", Groups: []uint32{1}}})
	require.True(t, l.Differs(edit))
	again, err := Parse(l.Text())
	require.NoError(t, err)
	require.Equal(t, again, l)
}

func TestHandoverMarksOnlyNamesThatChangeTheirOwner(t *testing.T) {
	edit := cluster(make([]string, 3), 3)
	edit.Assign([]route.Assignment{{Pattern: "a.>", Groups: []uint32{1}}, {Pattern: "a.b.c", Groups: []uint32{2}}, {Pattern: "w.>", Groups: []uint32{2, 3}}})
	changes := []route.Assignment{{Pattern: "a.b.>", Groups: []uint32{3}}, {Pattern: "w.>"}}
	edit.Handover = &Handover{Revision: 1, Changes: changes}
	l := sealed(t, edit)
	for name, want := range map[string]bool{"a.b.x": true, "a.b.x.dlq": true, "w.x": true, "a.b.c": false, "a.b": false, "other": false} {
		require.Equal(t, want, l.Leaves(name), name)
	}
	require.Equal(t, []uint32{1, 2, 3}, l.Givers(changes))
	require.Equal(t, []uint32{0, 2}, l.Givers([]route.Assignment{{Pattern: "x.>"}, {Pattern: "a.b.c"}}))
}

// Whatever changes, every name that gets another owner belongs to one of the givers.
func TestGiversHaveAllLeavingNames(t *testing.T) {
	name := rapid.StringMatching(`[ab](\.[ab]){0,3}`)
	assignments := rapid.SliceOfNDistinct(rapid.Custom(func(t *rapid.T) route.Assignment {
		if groups := rapid.SliceOfN(rapid.Uint32Range(0, 3), 0, 2).Draw(t, "groups"); len(groups) > 1 || rapid.Bool().Draw(t, "prefix") {
			return route.Assignment{Pattern: name.Draw(t, "name") + ".>", Groups: groups}
		} else {
			return route.Assignment{Pattern: name.Draw(t, "name"), Groups: groups}
		}
	}), 0, 5, func(a route.Assignment) string { return a.Pattern })
	rapid.Check(t, func(t *rapid.T) {
		edit := cluster(make([]string, 1), 3)
		edit.Assign(assignments.Draw(t, "before"))
		edit.Handover = &Handover{Changes: assignments.Draw(t, "changes")}
		l := sealed(t, edit)
		for _, n := range rapid.SliceOfN(name, 20, 20).Draw(t, "names") {
			if l.Leaves(n) {
				require.Contains(t, l.Givers(l.Handover.Changes), l.Owner(n), n)
			}
		}
	})
}

func TestRebalanceEvensOutWithTheFewestMoves(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		before := sealed(t, cluster(make([]string, rapid.IntRange(3, 6).Draw(t, "nodes")), rapid.IntRange(0, 12).Draw(t, "shards")))
		edit := before.Edit()
		addNodes(edit, make([]string, rapid.IntRange(0, 6).Draw(t, "added")))
		edit.Rebalance(allUp, Capacities{})
		load, was := newPlacer(edit, allUp, Capacities{}).load, newPlacer(before, allUp, Capacities{}).load
		gained := 0
		for _, n := range edit.Nodes {
			load[n.Name] += 0
			gained += max(0, load[n.Name]-was[n.Name])
		}
		counts := slices.Collect(maps.Values(load))
		require.LessOrEqual(t, slices.Max(counts)-slices.Min(counts), 1)
		require.Len(t, Moves(before, edit), gained)
		l := sealed(t, edit)
		edit = l.Edit()
		edit.Rebalance(allUp, Capacities{})
		require.False(t, l.Differs(edit))
	})
}

func TestZonesComeBeforeBalance(t *testing.T) {
	edit := cluster([]string{"a", "a", "a"}, 3)
	addNodes(edit, []string{"b", "c"})
	edit.Rebalance(allUp, Capacities{})
	for _, s := range sealed(t, edit).Shards {
		require.Equal(t, []string{"n3", "n4"}, s.Nodes[1:])
	}
}

func TestNodeThatIsDownKeepsItsReplicasAndGetsNone(t *testing.T) {
	before := sealed(t, cluster(make([]string, 3), 5))
	edit := before.Edit()
	addNodes(edit, make([]string, 3))
	edit.Rebalance(func(node string) bool { return node != "n0" && node != "n5" }, Capacities{})
	moves := Moves(before, edit)
	require.NotEmpty(t, moves)
	require.False(t, slices.ContainsFunc(moves, func(m transport.Move) bool { return m.From == "n0" || m.To == "n5" }))
}

func TestShardKeepsItsLastNode(t *testing.T) {
	edit := cluster(make([]string, 2), 0)
	edit.Nodes[0].Draining, edit.Nodes[1].Draining = true, true
	edit.Fill(allUp, Capacities{})
	l := sealed(t, edit)
	require.Len(t, l.Shards[0].Nodes, 1)
	edit = l.Edit()
	edit.Fill(allUp, Capacities{})
	require.False(t, l.Differs(edit))
}

func TestFullLayoutFitsAndOneMoreNameDoesNot(t *testing.T) {
	edit := cluster(make([]string, MaxNodes), api.MaxShards-1)
	for i := range api.MaxAssignments {
		edit.Names = append(edit.Names, route.Assignment{Pattern: fmt.Sprintf("%0196d", i), Groups: []uint32{1}, Implicit: i < api.MaxImplicitAssignments})
	}
	l := sealed(t, edit)
	for _, change := range []route.Assignment{
		{Pattern: "more", Groups: []uint32{1}},
		{Pattern: l.Names[api.MaxAssignments-1].Pattern, Groups: []uint32{1}, Implicit: true},
	} {
		edit = l.Edit()
		edit.Assign([]route.Assignment{change})
		_, err := edit.Seal()
		require.ErrorIs(t, err, ErrLimit)
	}
}

// A layout that Parse accepts can be used without further checks.
func FuzzParse(f *testing.F) {
	edit := cluster([]string{"a", "b", ""}, 2)
	edit.Assign([]route.Assignment{{Pattern: "web.>", Groups: []uint32{1, 2}}})
	edit.Handover = &Handover{Changes: []route.Assignment{{Pattern: "x", Groups: []uint32{3}}}}
	f.Add(sealed(f, edit).Text())
	f.Fuzz(func(t *testing.T, text []byte) {
		l, err := Parse(text)
		if err != nil {
			return
		}
		require.NotNil(t, l.Shard(l.Owner("web.x")))
		l.Leaves("x")
		edit := l.Edit()
		edit.Rebalance(allUp, Capacities{})
		Moves(l, edit)
	})
}
