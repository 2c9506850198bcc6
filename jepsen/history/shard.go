package history

import (
	"slices"

	"github.com/ferrymq/ferrymq/internal/logs/logjson"
)

// Shard is a shard of a run's cluster. All queues of a workload are in one shard.
type Shard struct {
	Name      string   `json:"name"`
	Group     uint32   `json:"group"`
	Memory    bool     `json:"memory,omitempty"`
	Workloads []string `json:"workloads"`

	Crashes []Crash `json:"crashes,omitempty"` // of a memory shard
}

// Crash is a time in which a majority of a memory shard may have crashed. It lasts from a moment
// at which the shard was whole until the next.
type Crash struct {
	From    int64 `json:"from"` // ns since the run began
	To      int64 `json:"to"`
	Certain bool  `json:"certain,omitempty"` // the majority was down at one moment
}

// Part returns what a run has of one shard, as if that were the whole cluster. Its nodes are
// those that have a replica in the end.
func (r *Run) Part(s Shard) *Run {
	p := *r
	p.Shards, p.Nodes = []Shard{s}, nil
	p.Ops = only(r.Ops, func(o *Op) bool { return slices.Contains(s.Workloads, o.Workload) })
	p.Probes = only(r.Probes, func(x *Probe) bool { return x.Group == s.Group })
	p.Log = only(r.Log, func(e *logjson.Entry) bool { return e.Group == s.Group })
	p.Replicas = only(r.Replicas, func(x *Replica) bool { return x.Group == s.Group })
	for _, x := range p.Replicas {
		p.Nodes = append(p.Nodes, x.Node)
	}
	p.Faults = slices.Clone(r.Faults)
	for i := range p.Faults {
		p.Faults[i].Frozen = slices.Contains(p.Faults[i].Spared, s.Name)
	}
	return &p
}

func only[T any](all []T, wanted func(*T) bool) (some []T) {
	for i := range all {
		if wanted(&all[i]) {
			some = append(some, all[i])
		}
	}
	return some
}
