package check

import (
	"cmp"
	"maps"
	"slices"

	"github.com/ferrymq/ferrymq/jepsen/history"
)

// Resources checks what the nodes have used, and what has become of them: disk space follows the
// live data, memory and open files stay within their limits, damage stays on the node that had
// it, no node is rebuilt or ends without a cause, and every node can start.
type Resources struct {
	DiskConstant int64 // see DiskLimit
	DiskFurther  int64 // added to the constant for each further replica of a node
	Reserve      int64 // most space that a node may hold empty, beside DiskLimit
	Memory       int64 // of a node without a limit of its own
	OpenFiles    int64

	Nodes int64 // that must have been checked
	Rests int64 // measurements of all disks
	Empty bool  // the run has no backlog, so its disks are measured with empty queues
}

// backlogFactor is how many times the live data must exceed the constant. With less, the
// constant would hide a disk that does not follow the data.
const backlogFactor = 4

// DiskLimit returns the disk space that a node may use without traffic: 1.5 times the live data of
// its replicas, and the constant.
func (c Resources) DiskLimit(r history.Rest, node string) int64 {
	live := liveOn(r, node)
	return live + live/2 + c.DiskConstant + c.DiskFurther*int64(max(0, len(r.Replicas[node])-1))
}

func liveOn(r history.Rest, node string) (live int64) {
	if r.Replicas == nil {
		return r.Live
	}
	for _, bytes := range r.Replicas[node] {
		live += bytes
	}
	return live
}

// DiskUsed returns the disk space of a node, without the reserve that it may have.
func (c Resources) DiskUsed(r history.Rest, node string) int64 {
	return r.Disk[node] - min(r.Reserve[node], c.Reserve)
}

func (c Resources) Name() string { return "resources" }

// Check takes time linear in the nodes.
func (c Resources) Check(run *history.Run) Verdict {
	v := NewVerdict(c.Name(), "")
	s := run.Storage
	if s == nil {
		s = &history.Storage{}
	}
	if s.Stuck != "" {
		v.Add(KindStuck, run.Ended, "%s", s.Stuck)
	}
	if s.BadBackup != "" {
		v.Add(KindBackup, run.Ended, "%s", s.BadBackup)
	}
	var measured, examined, started, disks int64
	for _, n := range s.Nodes {
		c.node(v, n)
		measured += one(n.Memory > 0 && n.OpenFiles > 0)
		examined += one(n.Doctor != "")
		started += one(n.Started)
	}
	for _, r := range s.Rests {
		v.Saw("live bytes "+r.Name, r.Live, one(!c.Empty)*backlogFactor*c.DiskConstant)
		for _, node := range slices.Sorted(maps.Keys(r.Disk)) {
			disks++
			if used, limit := c.DiskUsed(r, node), c.DiskLimit(r, node); used > limit {
				v.Add(KindDisk, r.At, "%s uses %.1f MiB %s; %.1f MiB of messages allow %.1f MiB", node, mib(used), r.Name, mib(liveOn(r, node)), mib(limit))
			}
		}
	}
	v.Saw("nodes measured", measured, c.Nodes)
	v.Saw("directories examined", examined, c.Nodes)
	v.Saw("nodes started", started, c.Nodes)
	v.Saw("disks", disks, c.Nodes*c.Rests)
	return v.Done()
}

func (c Resources) node(v *Verdict, n history.NodeUse) {
	if limit := cmp.Or(n.MemoryLimit, c.Memory); n.Memory > limit {
		v.Add(KindMemory, 0, "%s used %.1f MiB of memory; its limit is %.1f MiB", n.Node, mib(n.Memory), mib(limit))
	}
	if n.OpenFiles > c.OpenFiles {
		v.Add(KindOpenFiles, 0, "%s had %d open files; the limit is %d", n.Node, n.OpenFiles, c.OpenFiles)
	}
	for _, id := range n.Rebuilt {
		v.Add(KindRebuilt, 0, "%s was rebuilt as server %s, although it had its log and vote", n.Node, id)
	}
	for _, crash := range n.Crashes {
		v.Add(KindCrash, 0, "%s ended: %s", n.Node, crash)
	}
	if n.NotStart != "" {
		v.Add(KindNoStart, 0, "%s does not start: %s", n.Node, n.NotStart)
	}
	switch {
	case n.Doctor == "" || n.Doctor == "good":
	case !n.Damaged:
		v.Add(KindSpread, 0, "no fault has damaged %s, but the verdict of ferry doctor is %q", n.Node, n.Doctor)
	case n.Doctor != "repairs":
		v.Add(KindDamaged, 0, "only message bodies of %s were damaged, but the verdict of ferry doctor is %q", n.Node, n.Doctor)
	}
}

func mib(bytes int64) float64 { return float64(bytes) / (1 << 20) }

// one counts a condition that is true.
func one(met bool) int64 {
	if met {
		return 1
	}
	return 0
}
