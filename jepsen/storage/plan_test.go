package storage

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// seeds is the number of plans of each pair that the tests look at.
const seeds = 200

func eachPlan(f func(Plan)) {
	for _, pair := range Pairs() {
		for seed := range uint64(seeds) {
			f(NewPlan(pair, seed))
		}
	}
}

func TestConsecutiveSeedsHaveEveryPair(t *testing.T) {
	all := Pairs()
	require.Len(t, all, 69, "the number in jepsen/faults.md")
	var chosen []Pair
	firsts, seconds := map[Kind]bool{}, map[Kind]bool{}
	for i := range all {
		p := PairOf(1000 + uint64(i))
		chosen, firsts[p.First], seconds[p.Second] = append(chosen, p), true, true
	}
	require.ElementsMatch(t, all, chosen)
	for _, k := range kinds {
		require.Equal(t, k != Kill && k != Freeze, firsts[k], k)
		require.Equal(t, k != Restore, seconds[k], k)
	}
}

func TestPairsAreParsedByTheirNames(t *testing.T) {
	for _, p := range Pairs() {
		again, err := ParsePair(p.String())
		require.NoError(t, err)
		require.Equal(t, p, again)
	}
	for name, want := range map[string]string{
		"": "FIRST+SECOND", "record": "FIRST+SECOND", "record+rain": "FIRST+SECOND", "record+kill+kill": "FIRST+SECOND",
		"replace+replace": "destroy a majority", "kill+record": "cannot overlap",
	} {
		_, err := ParsePair(name)
		require.ErrorContains(t, err, want, name)
	}
}

func TestSeedDecidesThePlan(t *testing.T) {
	eachPlan(func(p Plan) { require.Equal(t, p, NewPlan(p.Pair(), p.Seed)) })
	type choice struct {
		first, second int
		late          bool
		take          Moment
	}
	seen := map[choice]bool{}
	for seed := range uint64(10 * seeds) {
		p := NewPlan(Pair{Absence, Kill}, seed)
		seen[choice{p.First.Node, p.Second.Node, p.First.Late, p.Take}] = true
		require.True(t, p.Second.Length >= lengthMin && p.Second.Length <= lengthMax, p.Second.Length)
	}
	require.Len(t, seen, (2*Nodes*Nodes-Nodes)*3, "every choice, except the kill of a node that is away")
}

// harm returns what a plan destroys before the cluster can recover, "" for nothing.
func harm(p Plan) string {
	intact, logs := [Nodes]bool{true, true, true}, [Nodes]bool{true, true, true}
	if p.First.Kind == Restore && p.Second.Kind.damages() {
		intact = [Nodes]bool{true} // the followers get their copies from the leader
	}
	for _, f := range []Fault{p.First, p.Second} {
		intact[f.Node] = intact[f.Node] && !f.Kind.damages() && f.Kind != Replace
		logs[f.Node] = logs[f.Node] && f.Kind != Replace
	}
	switch {
	case intact == [Nodes]bool{}:
		return "the last copy"
	case !((logs[0] && logs[1]) || (logs[0] && logs[2]) || (logs[1] && logs[2])):
		return "the majority"
	}
	return ""
}

func TestPlansLeaveAMajorityAndAnIntactCopy(t *testing.T) {
	eachPlan(func(p Plan) { require.Empty(t, harm(p), "%+v", p) })
	require.Equal(t, "the majority", harm(Plan{First: Fault{Kind: Replace}, Second: Fault{Kind: Replace, Node: 1}}))
	require.Equal(t, "the last copy", harm(Plan{First: Fault{Kind: Restore}, Second: Fault{Kind: Record}}))
}

func TestThirdNodeIsReplacedAfterDamageAndAReplacement(t *testing.T) {
	eachPlan(func(p Plan) {
		a, b := p.First, p.Second
		node, ok := p.lastReplaced()
		if a.Kind.damages() && b.Kind == Replace {
			require.True(t, ok, "%+v", p)
		}
		if ok {
			require.True(t, a.Kind.damages() != b.Kind.damages() && (a.Kind == Replace || b.Kind == Replace), "%+v", p)
			require.ElementsMatch(t, []int{0, 1, 2}, []int{a.Node, b.Node, node})
		}
	})
}
