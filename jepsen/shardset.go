//go:build linux

package jepsen

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/jepsen/check"
	"github.com/ferrymq/ferrymq/jepsen/history"
	"github.com/ferrymq/ferrymq/jepsen/shards"
	"github.com/ferrymq/ferrymq/jepsen/storage"
	"github.com/ferrymq/ferrymq/jepsen/watch"
	"github.com/ferrymq/ferrymq/jepsen/workload"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Shards is the set whose runs have six nodes with main, two further disk shards and a memory
// shard. It has its own nemeses (nemesis_shard.go, nemesis_room.go), and draws its workloads from
// core and features. shardusage.go has the sizes of its nodes.
const Shards = "shards"

const (
	shardNodes     = 6
	shardWorkloads = 5 // of a run, beside those for memory queues and takes
	shardRate      = 1200
	shardTime      = 20 * time.Second

	// The stock needs most of a small machine, so a run with it has fewer workloads, and a part of the rate.
	stockWorkloads = 1
	stockRatePart  = 10
)

var diskShards = []string{"left", "right"}

// shardArgs returns the last arguments of the i-th node. No disk hangs, so no node has a reason to
// end. Raft has its default timeouts, because up to nineteen replicas share the machine.
func (a *arena) shardArgs(i int) []string {
	return []string{
		"--snapshot-bytes", "2MiB", "--trailing-bytes", trailingShort, "--log-file-bytes", "1MiB", "--store-deadline", "30s",
		"--memory-limit", fmt.Sprint(a.memoryLimit(i)), "--disk-low", "8MiB",
		"--raft-heartbeat-timeout", "1s", "--raft-election-timeout", "1s",
	}
}

// shardPlans returns the runs of the set Shards. A budget may end the session after the first round.
func (o Options) shardPlans() (all []plan) {
	for round := range o.Rounds {
		for _, name := range o.Nemeses {
			n, _ := o.nemesis(name) // Validate has checked the name
			all = append(all, plan{number: len(all) + 1, nemesis: n, set: Shards, seed: o.Seed + uint64(len(all)), spare: round > 0})
		}
	}
	return all
}

// dealShards draws the workloads of a run, and their shards. Takes are in two shards of every run
// without the stock.
func (o Options) dealShards(p plan) (shards.Plan, []workload.Workload) {
	r := rand.New(rand.NewPCG(p.seed, 0x736861726473))
	loads := slices.Concat(o.loads(workload.SetCore), o.loads(workload.SetFeatures))
	takes := new(workload.Takes).Name()
	loads = slices.DeleteFunc(loads, func(w workload.Workload) bool { return w.Name() == takes })
	r.Shuffle(len(loads), func(i, k int) { loads[i], loads[k] = loads[k], loads[i] })
	if p.nemesis.stock {
		dealt, loads := shards.Deal(r, loads[:min(len(loads), stockWorkloads)], false, diskShards...)
		return dealt.WithStock(), loads
	}
	dealt, loads := shards.Deal(r, loads[:min(len(loads), shardWorkloads)], p.nemesis.sturdy, diskShards...)
	if slices.Contains(o.Workloads, takes) {
		loads = append(loads, dealt.AddTakes(r)...)
	}
	return dealt, loads
}

// rateWith returns the rate of all workloads of a run with these shards.
func (o Options) rateWith(all []history.Shard) float64 {
	if slices.ContainsFunc(all, isStock) {
		return o.Rate / stockRatePart
	}
	return o.Rate
}

// checkShards returns the verdicts on a run of the set Shards.
func (o Options) checkShards(run *history.Run) []check.Verdict {
	share := min(o.rateWith(run.Shards)/(shardWorkloads+1), workload.FullRate) / 20 // some workloads mostly wait
	floors := shards.Floors{Messages: int64(share * min(o.Time, shardTime).Seconds()), Digests: 3, Stock: storage.BacklogBytes}
	all := shards.Check(run, floors)
	if run.Storage != nil { // older reports have no measurements
		all = append(all, shardResources(run.Shards).Check(run))
	}
	return all
}

// createShards creates the disk shards, and directs the workloads to their shards. All shards begin
// with three replicas: the memory shard gets as many as main has.
func (a *arena) createShards(loads []workload.Workload, envs []*workload.Env) error {
	for i, w := range loads {
		a.shards.Direct(w.Name(), envs[i], a.admin)
	}
	return bounded(a.ctx, wholeIn, func(ctx context.Context) error {
		if err := a.shards.Create(ctx, a.admin); err != nil {
			return err
		}
		if err := a.setReplicas(api.MainShard, 3); err != nil {
			return err
		}
		return a.whole(ctx)
	})
}

// prepareShards numbers the shards when all exist, gives the disks their sizes, and fills the stock.
func (a *arena) prepareShards() error {
	ctx, cancel := context.WithTimeout(a.ctx, startsIn)
	defer cancel()
	l, err := a.wholeShards(ctx)
	if err := errors.Join(err, a.shards.Number(ctx, a.admin)); err != nil {
		return err
	}
	a.enlargeDisks(l)
	if !a.nemesis.stock {
		return nil
	}
	return bounded(a.ctx, fillsIn, a.fillStock)
}

// mover is a call that moves replicas.
type mover func(context.Context, client.MoveOptions) (client.LayoutChange, error)

// beginMoves ends a call as soon as it reports progress: the cluster must finish the moves by itself.
func (a *arena) beginMoves(call mover) ([]client.ShardMove, error) {
	ctx, cancel := context.WithTimeout(a.ctx, wholeIn)
	defer cancel()
	begun := false
	change, err := call(ctx, client.MoveOptions{Progress: func(client.MoveProgress) { begun = true; cancel() }})
	if !begun {
		return nil, err
	}
	a.logf("moves: %v", change.Moves)
	return change.Moves, nil
}

// setReplicas begins to change the number of a shard's replicas.
func (a *arena) setReplicas(shard string, count int) error {
	_, err := a.beginMoves(func(ctx context.Context, o client.MoveOptions) (client.LayoutChange, error) {
		for { // it is refused during an election, as when a leader with a full disk steps down
			change, err := a.admin.SetShardReplicas(ctx, shard, count, o)
			if !errors.Is(err, client.ErrConflict) || !a.wait(ctx, 100*time.Millisecond) {
				return change, err
			}
		}
	})
	return err
}

// wholeShards waits until every replica is where the layout wants it, and is a healthy voter.
func (a *arena) wholeShards(ctx context.Context) (client.ShardLayout, error) {
	l, groups, err := watch.WholeShards(ctx, a.cluster, a.admin)
	if err := requireRunning(a.machines); err != nil {
		return l, err
	}
	if err != nil {
		a.measured.Stuck = err.Error()
		return l, err
	}
	// A replica of the memory shard becomes a new server after each crash.
	a.usage.SawWhole(slices.DeleteFunc(groups, func(g client.GroupInfo) bool { return g.Shard == api.MemoryShard })...)
	return l, nil
}

// requireRunning records and returns the end of a node that no fault has ended.
func requireRunning(ms []*machine) error {
	for _, m := range ms {
		if !m.Running() {
			m.usage.NoteCrash(m.Process().Err())
			return fmt.Errorf("%s has ended by itself: %s", m.Name, m.Tail())
		}
	}
	return nil
}

// shardReplicas returns the replicas of all shards, those of each at one index.
func (a *arena) shardReplicas(ctx context.Context) (all []history.Replica, _ error) {
	l, err := a.wholeShards(ctx)
	if err != nil {
		return nil, err
	}
	for _, s := range l.Shards {
		urls := map[string]string{}
		for _, node := range s.Nodes {
			urls[node] = a.machine(node).URL()
		}
		replicas, err := watch.ReplicasOf(ctx, s.Group, urls, a.credentials.harness)
		if err != nil {
			return all, fmt.Errorf("shard %s: %w", s.Name, err)
		}
		all = append(all, replicas...)
	}
	return all, nil
}

// shardLogs reads the committed logs of the disk shards, and checks that their replicas agree.
func (a *arena) shardLogs(run *history.Run) (verdicts []check.Verdict, _ error) {
	for _, s := range a.shards {
		if s.Memory || isStock(s) {
			continue
		}
		log, v, err := a.committed(a.ctx, s.Group, run.Part(s).Replicas)
		if err != nil {
			return verdicts, fmt.Errorf("shard %s: %w", s.Name, err)
		}
		for i := range log {
			log[i].Group = s.Group
		}
		v.Workload = shards.Label(s)
		run.Log, verdicts = append(run.Log, log...), append(verdicts, v)
	}
	return verdicts, nil
}
