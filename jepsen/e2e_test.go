//go:build linux && e2e

package jepsen

import (
	"context"
	"sync"
	"testing"

	"github.com/ferrymq/ferrymq/internal/testkit/nodes"
)

// These scenes need an exact course of events, which the workloads of the fault suite
// cannot have. They run at the same time on one cluster of three processes, each with
// its own queues, while leaders are killed. Each runs until killsWanted leaders have
// died during it and its special case has occurred.
func TestUnderKills(t *testing.T) {
	s := startFor(t, nodes.Options{}, killsMax)
	k := newKiller(s)
	ctx, cancel := context.WithCancel(s.ctx)
	var playing sync.WaitGroup
	defer playing.Wait()
	defer cancel() // if the killer failed, this ends every wait
	for name, play := range map[string]func(*scene){
		"Laggard": laggardUnderKills,
		"Breaker": breakerUnderKills,
		"Redrive": redriveUnderKills,
		"Trace":   traceUnderKills,
	} {
		playing.Go(func() {
			// Without t.Parallel, which limits the number of tests at once: the
			// scenes mostly wait for kills.
			t.Run(name, func(t *testing.T) { play(newScene(t, ctx, s, k)) })
		})
	}
	over := make(chan struct{})
	go func() {
		playing.Wait()
		close(over)
	}()
	k.run(over)
	s.sameEverywhere()
}
