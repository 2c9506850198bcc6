//go:build linux && e2e

package jepsen

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
)

// attacksAtOnce bounds the attacks that run concurrently; many of them only wait for
// a deadline of the server.
const attacksAtOnce = 8

// A real cluster reacts to every attack in time, on whichever node it arrives, and
// serves a correct client after each.
func TestAttacks(t *testing.T) {
	t.Parallel() // waits for deadlines most of the time
	// Long time-outs: on a busy machine a leader may be silent for the default 300
	// ms without any attack.
	s := start(t, nodes.Options{Args: []string{
		"--raft-heartbeat-timeout", "3s", "--raft-election-timeout", "3s", "--raft-leader-lease-timeout", "3s",
	}})
	require.NoError(t, s.admin.CreateQueue(s.ctx, HealthQueue, client.QueueSettings{}))
	_, before, err := s.cluster.Leader(s.ctx, s.admin)
	require.NoError(t, err)
	slots := make(chan struct{}, attacksAtOnce)
	var all sync.WaitGroup
	for i, a := range Table() {
		all.Go(func() {
			slots <- struct{}{}
			defer func() { <-slots }()
			target := Target{Addr: s.cluster.Nodes()[i%3].Addr, URL: s.cluster.URL(i)}
			ctx, cancel := context.WithTimeout(s.ctx, a.Deadline)
			defer cancel()
			began := time.Now()
			if err := a.Run(ctx, target); err != nil {
				t.Errorf("%s: %v", a.Name, err)
			}
			t.Logf("%-36s %v", a.Name, time.Since(began).Round(time.Millisecond))
			if err := Healthy(s.ctx, target); err != nil {
				t.Errorf("after %s: %v", a.Name, err)
			}
		})
	}
	all.Wait()
	for _, n := range s.cluster.Nodes() {
		require.True(t, n.Running(), "%s stopped", n.Name)
	}
	_, after, err := s.cluster.Leader(s.ctx, s.admin)
	require.NoError(t, err)
	require.Equal(t, before.Term, after.Term, "an attack moved the leadership")
	s.sameEverywhere()
}
