//go:build linux && e2e

package jepsen

import (
	"flag"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
)

var gapKills = flag.Int("gap-kills", 3, "leaders that the gap test kills")

// Documented limits of the time without confirms after the death of a leader.
const (
	gapMedian = 450 * time.Millisecond
	gapMax    = 2500 * time.Millisecond

	// gapKillsMin is the number of kills from which on the gaps are checked. With
	// fewer kills the test runs beside others on the same cores, and checks only for
	// lost messages.
	gapKillsMin = 10
	// gapConfirms is the number of confirms before each kill.
	gapConfirms = 2000
)

// The gap is the time between the last confirm before a kill and the first confirm
// after it, as clients see it.
func TestGapAtLeaderKill(t *testing.T) {
	s := start(t, nodes.Options{})
	x := s.traffic(4000)
	var gaps []time.Duration
	for range *gapKills {
		x.awaitConfirmed(gapConfirms)
		victim := s.leader()
		x.rec.Gap()
		healed := x.hurt("kill", victim, true)
		s.kill(victim)
		x.awaitFresh()
		gap := x.rec.Gap()
		gaps = append(gaps, gap)
		t.Logf("killed %s: gap %v", victim.Name, gap.Round(time.Millisecond))
		s.restart(victim)
		healed()
	}
	x.finish(gapConfirms * *gapKills)

	slices.Sort(gaps)
	median := gaps[len(gaps)/2]
	t.Logf("%d kills: median %v, longest %v", len(gaps), median, gaps[len(gaps)-1])
	if len(gaps) >= gapKillsMin {
		require.Less(t, median, gapMedian)
		require.LessOrEqual(t, gaps[len(gaps)-1], gapMax)
	}
}
