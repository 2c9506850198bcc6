package sim

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// Rot makes a node wipe a replica, which then votes again without an operator. With two groups, the
// other replica of that node is not wiped.
func TestRottenReplicasComeBackByThemselves(t *testing.T) {
	for name, seed := range map[string]uint64{"one group": 3, "two groups": 2} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := simulate(t, Options{Seed: seed, Length: 25 * time.Second, Fault: "rot-vote", Only: "work"})
			t.Log(r)
			require.Empty(t, r.Wrong)
			require.Positive(t, r.Rebuilt)
			require.LessOrEqual(t, r.Rebuilt, int64(r.Faults))
		})
	}
}

func TestCheckNumbers(t *testing.T) {
	confirmed := []int{1, 2, 3, 4, 5, 6, 7, 8, 9, 11}
	require.NoError(t, checkNumbers(confirmed, confirmed))
	require.NoError(t, checkNumbers(confirmed, slices.Insert(slices.Clone(confirmed), 9, 10)), "an unknown outcome")
	require.ErrorContains(t, checkNumbers(confirmed, confirmed[1:]), "lost the confirmed message 1")
	require.ErrorContains(t, checkNumbers(confirmed, append(slices.Clone(confirmed), 11)), "11 after 11")
	require.ErrorContains(t, checkNumbers(confirmed[1:], confirmed), "only 9")
}
