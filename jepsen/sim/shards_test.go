package sim

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/jepsen/check"
)

// Rot makes a node wipe a replica, which then votes again without an operator. With shards, the
// other replicas of that node are not wiped.
func TestRottenReplicasComeBackByThemselves(t *testing.T) {
	for name, seed := range map[string]uint64{"one group": 3, "shards": 2} {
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

// All nodes lose their power again and again, while replicas move. The disk shards lose nothing,
// and the memory shard returns by itself.
func TestMemoryShardReturnsAfterPowerLossesOfAll(t *testing.T) {
	r := simulate(t, Options{Seed: 4, Length: 40 * time.Second, Fault: "power-all", Only: "fifo"})
	t.Log(r)
	require.Empty(t, r.Wrong)
	require.Positive(t, r.Moved)
	i := slices.IndexFunc(r.Verdicts, func(v check.Verdict) bool { return v.Checker == check.Memory{}.Name() })
	for _, count := range r.Verdicts[i].Checked {
		require.Positive(t, count.Seen, count.Name)
	}
}
