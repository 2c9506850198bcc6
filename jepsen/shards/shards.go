// Package shards spreads the workloads of a run over the shards of its cluster, and checks each
// shard as if it were a cluster of its own. Runs with real nodes and the simulation both use it.
//
// It reaches a cluster only through package client, and makes no faults. Start reading at Deal.
package shards

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/jepsen/history"
	"github.com/ferrymq/ferrymq/jepsen/workload"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Plan has the shards of a run. main is the first, and memory the last.
type Plan []history.Shard

// Deal gives the workloads in random order to main and to disk shards with these names. It adds
// workload.Memory for the memory shard, and returns all workloads. If that shard is sturdy, which
// means that no majority of it will crash, it also gets one of the others.
func Deal(r *rand.Rand, loads []workload.Workload, sturdy bool, disks ...string) (Plan, []workload.Workload) {
	memory := &workload.Memory{}
	p := Plan{{Name: api.MainShard}}
	for _, name := range disks {
		p = append(p, history.Shard{Name: name})
	}
	p = append(p, history.Shard{Name: api.MemoryShard, Memory: true, Workloads: []string{memory.Name()}})
	next := 0
	for i, k := range r.Perm(len(loads)) {
		s := &p[next%(len(p)-1)]
		// Admin deletes its queues, and with a memory queue its name leaves the shard. AMQP creates
		// only disk queues.
		if _, deletes := loads[k].(*workload.Admin); sturdy && i >= len(p)-1 && !deletes && !workload.UsesAMQP(loads[k]) {
			s, sturdy = p.Memory(), false
		} else {
			next++
		}
		s.Workloads = append(s.Workloads, loads[k].Name())
	}
	return p, append(slices.Clone(loads), memory)
}

// AddTakes gives a workload of takes to each of two disk shards, and returns them.
func (p Plan) AddTakes(r *rand.Rand) []workload.Workload {
	loads := []workload.Workload{&workload.Takes{}, &workload.Takes{Twin: true}}
	for i, k := range r.Perm(len(p) - 1)[:len(loads)] {
		p[k].Workloads = append(p[k].Workloads, loads[i].Name())
	}
	return loads
}

// WithStock returns the plan with a further disk shard, which has only a workload.Stock and its name.
func (p Plan) WithStock() Plan {
	return slices.Insert(p, len(p)-1, history.Shard{Name: workload.StockName, Workloads: []string{workload.StockName}})
}

// Memory returns the memory shard.
func (p Plan) Memory() *history.Shard { return &p[len(p)-1] }

// Create creates the disk shards. The memory shard comes with its first queue, as for a user.
func (p Plan) Create(ctx context.Context, admin *client.Conn) error {
	for _, s := range p[1 : len(p)-1] {
		if _, err := admin.CreateShard(ctx, s.Name, client.ShardSettings{}); err != nil {
			return err
		}
	}
	return nil
}

// Direct makes a workload create its queues and topics in its shard.
func (p Plan) Direct(name string, e *workload.Env, admin *client.Conn) {
	switch s := p[slices.IndexFunc(p, func(s history.Shard) bool { return slices.Contains(s.Workloads, name) })]; {
	case s.Memory:
		e.Durability = client.DurabilityMemory
	case s.Name != api.MainShard:
		e.Assign = func(ctx context.Context, names ...string) error {
			_, err := admin.AssignNames(ctx, s.Name, names...)
			return err
		}
	}
}

// Number notes the groups of the shards, when all exist.
func (p Plan) Number(ctx context.Context, admin *client.Conn) error {
	l, err := admin.Shards(ctx)
	if err != nil {
		return err
	}
	for i := range p {
		found := l.Named(p[i].Name)
		if len(found) != 1 {
			return fmt.Errorf("layout %d has %d shards with the name %s", l.Revision, len(found), p[i].Name)
		}
		p[i].Group = found[0].Group
	}
	return nil
}
