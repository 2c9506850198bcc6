package report

import (
	"slices"

	"github.com/ferrymq/ferrymq/jepsen/history"
)

// Sides of the page: the operations whose latencies share a chart.
const (
	sidePublish = iota
	sideSettle
	sideAdmin
	sides
	sideNone = -1
)

func sideOf(k history.Kind) int {
	switch k {
	case history.Publish:
		return sidePublish
	case history.Ack, history.Nack, history.Reject, history.Extend:
		return sideSettle
	case history.Create, history.Update, history.Delete, history.Purge, history.Pause, history.Resume, history.Read:
		return sideAdmin
	}
	return sideNone
}

// workloadsMax is how many workloads have different colours; the others share one.
const (
	workloadsMax = 12
	nameMax      = 40
	otherName    = "all others"
)

// series is one workload over time, with a value for each bucket: latencies in
// microseconds, -1 if there is none.
type series struct {
	Name       string           `json:"name"`
	Latency    [sides]quantiles `json:"latency"`
	Confirms   []int32          `json:"confirms"`
	Deliveries []int32          `json:"deliveries"`
}

type quantiles struct {
	P50 []int64 `json:"p50"`
	P99 []int64 `json:"p99"`
	Max []int64 `json:"max"`
}

// names are the workloads of a run, in the order in which they first appear.
type names struct {
	list []string
	at   map[string]int
}

func namesOf(ops []history.Op) *names {
	n := &names{at: map[string]int{}}
	for i := range ops {
		name := ops[i].Workload
		if _, known := n.at[name]; known || len(n.list) == workloadsMax {
			continue
		}
		n.at[name] = len(n.list)
		n.list = append(n.list, clip(name, nameMax))
		if len(n.list) == workloadsMax {
			n.list[workloadsMax-1] = otherName
		}
	}
	return n
}

func (n *names) of(workload string) int {
	if i, known := n.at[workload]; known {
		return i
	}
	return workloadsMax - 1
}

// seriesOf adds every latency to its workload, side and bucket: an operation counts
// at its call, a confirm at its answer.
func seriesOf(ops []history.Op, a axis, n *names) []series {
	all := make([]series, len(n.list))
	latencies := make([][sides][][]int64, len(all))
	for i := range all {
		all[i] = series{Name: n.list[i], Confirms: make([]int32, a.buckets), Deliveries: make([]int32, a.buckets)}
		for side := range sides {
			latencies[i][side] = make([][]int64, a.buckets)
		}
	}
	for i := range ops {
		o := &ops[i]
		w := n.of(o.Workload)
		if o.Kind == history.Deliver {
			all[w].Deliveries[a.bucket(o.Call)]++
			continue
		}
		side := sideOf(o.Kind)
		if side == sideNone || o.Outcome != history.OK {
			continue
		}
		if side == sidePublish {
			all[w].Confirms[a.bucket(o.Return)]++
		}
		b := a.bucket(o.Call)
		latencies[w][side][b] = append(latencies[w][side][b], a.latency(o))
	}
	for i := range all {
		for side := range sides {
			all[i].Latency[side] = quantilesOf(latencies[i][side])
		}
	}
	return all
}

// latency of an operation; one that was never answered waited until the end.
func (a axis) latency(o *history.Op) int64 {
	returned := o.Return
	if returned == 0 {
		returned = a.end
	}
	return max(0, a.clamp(returned)-a.clamp(o.Call))
}

// quantilesOf is empty if no bucket has a value.
func quantilesOf(buckets [][]int64) quantiles {
	var q quantiles
	found := false
	for _, b := range buckets {
		if len(b) == 0 {
			q.P50, q.P99, q.Max = append(q.P50, -1), append(q.P99, -1), append(q.Max, -1)
			continue
		}
		found = true
		slices.Sort(b)
		q.P50 = append(q.P50, micros(rank(b, 50)))
		q.P99 = append(q.P99, micros(rank(b, 99)))
		q.Max = append(q.Max, micros(b[len(b)-1]))
	}
	if !found {
		return quantiles{}
	}
	return q
}

// rank is the smallest value that at least percent of the sorted values do not exceed.
func rank(sorted []int64, percent int) int64 {
	return sorted[max(0, (len(sorted)*percent+99)/100-1)]
}

const (
	nodesMax = 15
	// stretchSlots is how many changes of one node are drawn.
	stretchSlots = 300
)

// Roles of a node in the strip.
const (
	roleSilent   = "silent"   // it did not answer
	roleSearches = "searches" // it knows no leader
	roleFollows  = "follows"
	roleLeads    = "leads"
)

// strip is the status of one node over time.
type strip struct {
	Node      string    `json:"node"`
	Stretches []stretch `json:"stretches"`
}

// stretch is a time with the same status.
type stretch struct {
	From   int64  `json:"from"` // µs
	To     int64  `json:"to"`
	Role   string `json:"role"`
	Leader string `json:"leader"`
	Term   uint64 `json:"term"`
}

// stripsOf also returns how many changes were too short to be drawn.
func stripsOf(run *history.Run, a axis) (strips []strip, short int) {
	of := map[string]int{}
	strips = []strip{}
	for _, node := range run.Nodes[:min(len(run.Nodes), nodesMax)] {
		if _, known := of[node]; !known {
			of[node] = len(strips)
			strips = append(strips, strip{Node: clip(node, nameMax), Stretches: []stretch{}})
		}
	}
	last := make([]int, len(strips)) // the slot in which the last stretch began
	for _, p := range sorted(mainProbes(run)) {
		i, known := of[p.Node]
		if !known {
			continue
		}
		s := &strips[i]
		if at := micros(a.clamp(p.At)); s.add(p, at, a.slot(p.At, stretchSlots), &last[i]) {
			short++
		}
	}
	for i := range strips {
		if s := strips[i].Stretches; len(s) > 0 {
			s[len(s)-1].To = micros(a.end)
		}
	}
	return strips, short
}

// add continues the last stretch or begins a new one. In an occupied slot the newer
// one replaces it, and add returns true.
func (s *strip) add(p history.Probe, at int64, slot int, last *int) (replaced bool) {
	next := stretch{From: at, To: at, Role: roleOf(p), Leader: clip(p.Leader, nameMax), Term: p.Term}
	if len(s.Stretches) == 0 {
		s.Stretches, *last = append(s.Stretches, next), slot
		return false
	}
	prev := &s.Stretches[len(s.Stretches)-1]
	prev.To = at
	if prev.Role == next.Role && prev.Term == next.Term && prev.Leader == next.Leader {
		return false
	}
	if *last == slot {
		prev.Role, prev.Leader, prev.Term = next.Role, next.Leader, next.Term
		return true
	}
	s.Stretches, *last = append(s.Stretches, next), slot
	return false
}

func roleOf(p history.Probe) string {
	switch {
	case p.Error != "":
		return roleSilent
	case p.Leader == "":
		return roleSearches
	case p.Leader == p.Node:
		return roleLeads
	}
	return roleFollows
}

func sorted(probes []history.Probe) []history.Probe {
	byTime := func(x, y history.Probe) int {
		switch {
		case x.At < y.At:
			return -1
		case x.At > y.At:
			return 1
		}
		return 0
	}
	if slices.IsSortedFunc(probes, byTime) {
		return probes
	}
	probes = slices.Clone(probes)
	slices.SortStableFunc(probes, byTime)
	return probes
}

// mainProbes returns the probes of the shard main, whose leaders and terms the page shows.
func mainProbes(run *history.Run) []history.Probe {
	return slices.DeleteFunc(slices.Clone(run.Probes), func(p history.Probe) bool { return p.Group != 0 })
}
