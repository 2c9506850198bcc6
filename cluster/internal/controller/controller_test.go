package controller

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/layout"
	"github.com/ferrymq/ferrymq/transport/api"
)

func TestLeadersAreSpreadThroughOtherNodes(t *testing.T) {
	seats := []seat{
		{1, "a", []string{"a", "b"}}, {2, "a", []string{"a", "b"}},
		{3, "b", []string{"b", "c"}}, {4, "d", []string{"d", "a"}},
	}
	spread(seats)
	var leaders []string
	for _, s := range seats {
		leaders = append(leaders, s.leader)
	}
	require.Equal(t, []string{"b", "a", "c", "d"}, leaders)
}

func TestCrashIsOnlyConcludedFromAnswers(t *testing.T) {
	s := &layout.Shard{Nodes: []string{"a", "b", "c"}}
	old := Position{Generation: 1, Term: 1, Index: 5, Voters: strings.Fields("a-00000000.1 b-00000000.1 c-00000000.1")}
	newer := Position{Generation: 1, Term: 2, Index: 4, Voters: strings.Fields("a-00000000.1 b-00000000.2 c-00000000.1")}
	crashed := Report{Node: "a", Best: old}
	for name, c := range map[string]struct {
		v    survey
		want bool
	}{
		"two are silent":            {survey{[]Report{crashed}, []string{"b", "c"}}, false},
		"one runs, one is silent":   {survey{[]Report{crashed, {Node: "b", ServerID: "b-00000000.1", Best: old}}, []string{"c"}}, false},
		"two have crashed":          {survey{[]Report{crashed, {Node: "b", Best: old}}, []string{"c"}}, true},
		"one runs under a new ID":   {survey{[]Report{crashed, {Node: "b", ServerID: "b-00000000.2", Best: old}}, []string{"c"}}, true},
		"the new ID votes":          {survey{[]Report{crashed, {Node: "b", ServerID: "b-00000000.2", Best: newer}}, []string{"c"}}, false},
		"one still reads its files": {survey{[]Report{crashed, {Node: "b", Busy: true}}, []string{"c"}}, false},
		"only a silent one has any": {survey{[]Report{{Node: "a"}, {Node: "b"}}, []string{"c"}}, false},
		"all have new directories":  {survey{[]Report{{Node: "a"}, {Node: "b"}, {Node: "c"}}, nil}, true},
	} {
		require.Equal(t, c.want, hasCrashed(s, c.v, time.Hour), name)
	}
	stuck := survey{[]Report{crashed, {Node: "b", ServerID: "b-00000000.2", Best: newer}, {Node: "c", ServerID: "c-00000000.1"}}, nil}
	require.False(t, hasCrashed(s, stuck, electionMax-time.Second))
	require.True(t, hasCrashed(s, stuck, electionMax))
	moved := &layout.Shard{Nodes: []string{"c", "d", "e"}}
	require.False(t, hasCrashed(moved, survey{[]Report{{Node: "c", ServerID: "c-00000000.1", Best: old}}, []string{"d", "e"}}, time.Hour))
}

func TestNodeIsLeftOutOnlyIfItIsNoMajority(t *testing.T) {
	s := layout.Shard{Durability: api.DurabilityMemory, Nodes: []string{"a", "b", "c"}}
	v := survey{[]Report{{Best: Position{Index: 1, Voters: []string{"a", "b", "c"}}}}, []string{"c"}}
	require.True(t, mayLeaveOut(&s, v, leaveOutAfter))
	require.False(t, mayLeaveOut(&s, v, leaveOutAfter-time.Second))
	for name, change := range map[string]func(*layout.Shard, *survey){
		"on disk":            func(s *layout.Shard, _ *survey) { s.Durability = api.DurabilityDisk },
		"two nodes":          func(s *layout.Shard, _ *survey) { s.Nodes = s.Nodes[1:] },
		"a move":             func(s *layout.Shard, _ *survey) { s.Leaving = []string{"d"} },
		"two are silent":     func(_ *layout.Shard, v *survey) { v.silent = []string{"b", "c"} },
		"it was still alone": func(_ *layout.Shard, v *survey) { v.reports[0].Best.Voters = []string{"c"} },
	} {
		s, v := s, survey{slices.Clone(v.reports), v.silent}
		change(&s, &v)
		require.False(t, mayLeaveOut(&s, v, time.Hour), name)
	}
}

func TestEachRestoreOfAShardStartsHigher(t *testing.T) {
	founded := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	saved := fsm.NextStart(0, founded.UnixMilli())
	last := saved + 1<<31
	for _, age := range []time.Duration{time.Second, 2 * time.Second, 34 * time.Minute, 36 * time.Minute, 100 * time.Hour} {
		start := restoredStart(saved, founded.Add(age))
		require.Greater(t, start, last+1<<20, age)
		last = start
	}
	ahead := saved + 5<<32 // after five recoveries
	first, second := restoredStart(ahead, founded.Add(time.Second)), restoredStart(ahead, founded.Add(2*time.Second))
	require.GreaterOrEqual(t, first, ahead+1<<32)
	require.Greater(t, second, first+1<<20)
}
