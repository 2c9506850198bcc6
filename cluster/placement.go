package cluster

import (
	"math"
	"slices"

	"github.com/ferrymq/ferrymq/fsm/layout"
	"github.com/ferrymq/ferrymq/internal/budget"
)

// A replica must not be copied to a node that lacks the memory or disk space for it. So each node reports
// its capacity and the sizes of its replicas with the catalog, and the controller plans with these reports.
// But shards grow. So the node that gets a replica
// checks again, before the copy (hasSpace) and during it (isOutgrown).

const (
	unlimited = math.MaxInt64 / 4 // a size without a limit, yet small enough for sums not to overflow

	// A replica needs 1/wastePart more disk space than its backlog: for its log, and for consumed messages in
	// its files.
	wastePart = 8
	// A copy is given up only if the shard would not even fit if it were smaller by 1/outgrownPart. Otherwise a
	// shard that just fits would be copied again and again.
	outgrownPart = 16
)

// freeDisk returns the bytes that the node may write before its disk alarm.
func (n *Node) freeDisk() int64 {
	if n.opts.Group.FreeDisk == nil {
		return unlimited
	}
	return min(n.opts.Group.FreeDisk().BeforeAlarm, unlimited)
}

// capacity returns this node's report for the catalog: its free memory and disk space, and the size of each
// replica. A source counts as a replica of size 0.
func (p shardParts) capacity() layout.Capacity {
	n, id := p.n, p.n.id.get()
	capacity := layout.Capacity{Free: layout.Size{Memory: unlimited, Disk: n.freeDisk()}}
	used, copying := int64(0), false // memory of all replicas; whether one still waits for its data
	// Each group with a replica or a source, once and in order.
	for _, group := range slices.Compact(slices.Sorted(slices.Values(slices.Concat(id.Groups(), id.Sources)))) {
		x := layout.Replica{Group: group}
		if r := n.replicas.get(group); r != nil {
			x.Size, copying = r.size(capacity.Free.Disk), copying || !r.hasState()
		}
		capacity.Replicas, used = append(capacity.Replicas, x), used+x.Size.Memory
	}
	if b := n.opts.Group.Budget; b != nil && b.Memory > 0 {
		limit := b.Memory / budget.MessagesPart // the part of the memory limit that messages may take
		// Spare is memory beyond Free that is still safe: the budget lets small shards exceed the limit by a
		// quarter.
		capacity.Free.Memory, capacity.Spare = limit-used, limit/4
		// If the heap is nearly full and no incoming copy explains it, clients have taken the memory.
		if b.HeapHigh() && !copying {
			capacity.Free.Memory = min(capacity.Free.Memory, 0)
		}
	}
	return capacity
}

// size returns the memory and disk space of the replica. freeDisk is that of its node.
func (r *replica) size(freeDisk int64) layout.Size {
	u := r.space.share.Usage()
	size := layout.Size{Memory: u.Messages, Disk: u.Stored + u.Stored/wastePart}
	if r.opts.Memory {
		logged, _ := r.snapshots.Sizes()
		size.Memory += logged // its log is in memory too
	}
	// A replica without a vote may still be receiving its copy, whose files arrive before the state that counts
	// them. So it counts as large as the space that the node has lost since it was opened. That does not hold for a
	// paused copy, because other shards may have taken the space.
	if r.roleOf(r.ServerID()) != voter && !r.space.pause.on.Load() {
		size.Disk = max(size.Disk, r.freeAtOpen-freeDisk)
	}
	return size
}

// hasSpace reports whether the node may add a planned replica now. If the shard has data, that needs
// the report of its leader, which tells its size.
func (sup *supervisor) hasSpace(l *layout.Layout, s *layout.Shard) bool {
	n := sup.node
	if _, led := n.catalog.Lead(sup.group); !led && !s.StartsEmpty() {
		return false
	}
	// w is nil unless the replica on this node is among the planned ones that do not fit.
	w := l.Waits(n.catalog.Capacities()).Of(s.Name, n.opts.Name)
	if w != nil {
		sup.warnings.warn("a replica waits until this node has room for it", "shard", s.Name, "lacks", w.Lacks())
	}
	return w == nil
}

// isOutgrown reports whether the copy of a shard to this node must be given up. That is so if the replica
// has no vote, is still empty or stalled by a full disk, and the shard no longer fits on the node.
func (r *replica) isOutgrown() bool {
	n := r.node
	lead, led := n.catalog.Lead(r.ID())
	s := n.catalog.Layout().Shard(r.ID())
	follows := r.hasState() && !slices.Contains(lead.Stalled, n.opts.Name)
	// Without a leader's report the size is unknown, and an empty shard has none. A node with a source only gets
	// back a replica that it has had.
	if !led || s == nil || s.StartsEmpty() || follows || slices.Contains(lead.Voters, n.opts.Name) || n.id.get().hasSource(r.ID()) {
		return false
	}
	capacities := n.catalog.Capacities()
	size := capacities.Shards[r.ID()]
	size = layout.Size{Memory: size.Memory - size.Memory/outgrownPart, Disk: size.Disk - size.Disk/outgrownPart}
	return !capacities.Nodes[n.opts.Name].Fits(r.ID(), size)
}
