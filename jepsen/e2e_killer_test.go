//go:build linux && e2e

package jepsen

import (
	"math/rand/v2"
	"sync"
	"time"
)

const (
	// killPause is the minimum time between the cluster's recovery and the next
	// kill, and killDown that between a failover and the restart of the dead node.
	// Up to the same time is added at random.
	killPause = 500 * time.Millisecond
	killDown  = 200 * time.Millisecond
)

// killer repeatedly kills the leader of a stage, waits until another node leads,
// restarts the dead node, and waits until the cluster has recovered.
type killer struct {
	*stage

	mu  sync.Mutex
	now toll
}

// toll counts the killed leaders: kills that began, processes that ended, and
// elections of another leader.
type toll struct {
	kills, deaths, failovers int
}

func newKiller(s *stage) *killer { return &killer{stage: s} }

// run kills leaders until over is closed, and returns when the cluster has
// recovered. Only the test's own goroutine may call it.
func (k *killer) run(over <-chan struct{}) {
	k.t.Helper()
	for {
		select {
		case <-over:
			k.t.Logf("%d leaders killed", k.toll().kills)
			return
		case <-time.After(killPause + rand.N(killPause)):
		}
		k.failOver()
	}
}

// failOver kills the leader and waits until another one serves.
func (k *killer) failOver() {
	k.t.Helper()
	victim, before := k.cluster.AwaitLeader(k.t, k.admin)
	killed := time.Now()
	k.count(func(n *toll) { n.kills++ })
	k.kill(victim)
	k.count(func(n *toll) { n.deaths++ })
	k.await(func() bool {
		n, group, err := k.cluster.Leader(k.ctx, k.admin)
		return err == nil && n != victim && group.Term > before.Term
	}, "another leader")
	k.count(func(n *toll) { n.failovers++ })
	k.t.Logf("killed %s: another leads after %v", victim.Name, time.Since(killed).Round(time.Millisecond))
	<-time.After(killDown + rand.N(killDown))
	k.restart(victim)
}

func (k *killer) count(add func(*toll)) {
	k.mu.Lock()
	defer k.mu.Unlock()
	add(&k.now)
}

func (k *killer) toll() toll {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.now
}
