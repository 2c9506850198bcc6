//go:build linux

package jepsen

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/ferrymq/ferrymq/jepsen/history"
)

// nemesis injects one kind of fault during a run. It ends its faults itself, or
// leaves them to the healing phase.
type nemesis struct {
	name string
	// nodes that the cluster must have; 0: three.
	nodes int
	// frozen: the faults last until the healing phase and never affect a majority,
	// which must respond normally after frozenSettle.
	frozen bool
	// old: the nodes begin the run with the older program.
	old bool
	// named: the nodes advertise host names, and the run has a name server.
	named bool
	// bolt: the last machine has its log in raft-boltdb.
	bolt bool
	// intact: the faults damage no durable data, so no node may find any damage.
	intact bool
	// sturdy: no majority of a memory shard crashes.
	sturdy bool
	// stock: a further shard has the backlog of the set Storage.
	stock bool
	// important: a session has runs with every set of workloads, even if it has no
	// time for all runs.
	important bool
	// does injects the faults one after another until ctx ends.
	does func(ctx context.Context, a *arena) error
}

// nemeses lists all nemeses in the order of a session.
var nemeses = slices.Concat(processNemeses, networkNemeses, diskNemeses, clockNemeses, memberNemeses)

// frozenSettle is how long the other nodes may still respond late after the start of
// a frozen fault.
const frozenSettle = 3 * time.Second

// calm injects no faults. A session includes it only if Options.Nemeses names it.
var calm = nemesis{name: "none", important: true, sturdy: true, does: func(ctx context.Context, _ *arena) error {
	<-ctx.Done()
	return nil
}}

// NemesisNames returns the nemeses of a session without Options.Nemeses.
func NemesisNames() []string { return nemesisNames(nemeses) }

// ShardNemesisNames is NemesisNames for the set Shards.
func ShardNemesisNames() []string { return nemesisNames(shardNemeses) }

func nemesisNames(all []nemesis) (names []string) {
	for _, n := range all {
		names = append(names, n.name)
	}
	return names
}

func nemesisOf(name string) (nemesis, bool) { return Options{}.nemesis(name) }

// nemeses returns those that the set of a session can have, without calm.
func (o Options) nemeses() []nemesis {
	if o.Set == Shards {
		return shardNemeses
	}
	return nemeses
}

func (o Options) nemesis(name string) (nemesis, bool) {
	all := append(slices.Clone(o.nemeses()), calm)
	i := slices.IndexFunc(all, func(n nemesis) bool { return n.name == name })
	if i < 0 {
		return nemesis{}, false
	}
	return all[i], true
}

// fault is a fault that has begun. It must be ended once.
type fault struct {
	a       *arena
	f       history.Fault
	observe []func() history.Bite
}

// begin records the start of a fault on the machines. When it ends, each observer
// returns its effects.
func (a *arena) begin(name string, hit []*machine, observe ...func() history.Bite) *fault {
	f := &fault{a: a, observe: observe, f: history.Fault{Name: name, From: a.rec.Now(), Frozen: a.nemesis.frozen}}
	for _, m := range hit {
		f.f.Nodes = append(f.f.Nodes, m.Name)
		f.f.Leader = f.f.Leader || m.Name == a.lastLeader
	}
	a.logf("%s on %v", name, f.f.Nodes)
	return f
}

// end records the end of the fault and its observed effects.
func (f *fault) end(bites ...history.Bite) {
	f.f.To = f.a.rec.Now()
	for _, o := range f.observe {
		bites = append(bites, o())
	}
	f.f.Bites = bites
	f.a.faults = append(f.a.faults, f.f)
	f.a.logf("%s lifted: %v", f.f.Name, bites)
}

// wait waits for d, and reports whether ctx is still active.
func (a *arena) wait(ctx context.Context, d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-ctx.Done():
		return false
	case <-timer.C:
		return true
	}
}

// until waits until met returns true.
func (a *arena) until(ctx context.Context, what string, met func() bool) error {
	tick := time.NewTicker(time.Millisecond)
	defer tick.Stop()
	for !met() {
		select {
		case <-ctx.Done():
			return fmt.Errorf("waiting for %s: %w", what, ctx.Err())
		case <-tick.C:
		}
	}
	return nil
}

// between returns a random duration.
func (a *arena) between(least, most time.Duration) time.Duration {
	return least + time.Duration(a.rand.Int64N(int64(most-least)+1))
}

// retriesMax is the number of additional faults if the others had no effect. Whether a disk has
// unsynced data or needs more space at one moment is luck, especially with little traffic.
const retriesMax = 5

// each injects faults until ctx ends, and at least least of them, or as many as the options
// say. It always completes a fault that has begun.
func (a *arena) each(ctx context.Context, least int, one func(i int) error) error {
	more := func(i int) bool {
		return ctx.Err() == nil || i < least || (i < least+retriesMax && a.ctx.Err() == nil && !history.EachKindBit(a.faults))
	}
	if a.o.Faults > 0 {
		ctx, more = a.ctx, func(i int) bool { return i < a.o.Faults }
	}
	for i := 0; more(i); i++ {
		if err := one(i); err != nil {
			return err
		}
		a.wait(ctx, a.between(300*time.Millisecond, 900*time.Millisecond))
	}
	return nil
}

var clockNemeses = []nemesis{
	{name: "clock-skew", does: clockSkew},
}

// clockSkew sets the wall clock of one node far off and then changes it several
// times in quick succession. The leader comes first. The monotonic clock does not
// change, as when an operator or NTP sets a clock.
func clockSkew(ctx context.Context, a *arena) error {
	offsets := []time.Duration{time.Hour, -time.Hour, 5 * time.Second, -30 * 24 * time.Hour}
	return a.each(ctx, 3, func(i int) error {
		m := a.leaderOr(i%2 == 0)
		f := a.begin("clock skew", []*machine{m})
		steps := 1
		if i%3 == 2 {
			steps = 6 // quick changes
		}
		seen := int64(0)
		for step := range steps {
			offset := offsets[a.rand.IntN(len(offsets))]
			if err := m.skew(offset); err != nil {
				return err
			}
			if seen == 0 && a.skewSeen(m, offset) {
				seen = 1
			}
			if step < steps-1 {
				a.wait(ctx, 100*time.Millisecond)
			}
		}
		a.wait(ctx, a.between(time.Second, 2*time.Second))
		err := m.skew(0)
		f.end(history.Bite{What: "node's own time seen to be off", Count: seen})
		return err
	})
}
