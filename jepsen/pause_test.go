//go:build linux && e2e

package jepsen

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
)

// A node under load is paused for longer than the deadline of its disk writes. It must
// continue when it is resumed. The pause interrupts a write only by chance; in cluster/store,
// TestPauseIsNoHungDisk always does.
func TestPausedNodeGoesOn(t *testing.T) {
	// The deadline is longer than a write to a busy disk takes, and shorter than the
	// pause.
	const deadline = 5 * time.Second
	s := start(t, nodes.Options{Args: []string{"--store-deadline", deadline.String()}})
	x := s.traffic(1000)
	x.awaitConfirmed(1000)
	n := s.follower()
	healed := x.hurt("pause", n, false)
	require.NoError(t, n.Process().Pause())
	longEnough := time.After(deadline + 300*time.Millisecond)
	x.awaitConfirmed(3000) // by the other two nodes
	<-longEnough
	require.NoError(t, n.Process().Resume())
	require.NoError(t, s.cluster.Settled(s.ctx, s.admin))
	require.True(t, n.Running(), "%s ended: %s", n.Name, n.Tail())
	healed()
	x.finish(4000)
}
