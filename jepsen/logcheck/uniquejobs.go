package logcheck

import (
	"maps"
	"slices"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/jepsen/check"
	"github.com/ferrymq/ferrymq/transport/api"
)

// checkJobs lists the queues with unique jobs after an entry, and looks for an ID that waits twice. It takes
// the IDs from the publishes of the clients, not from the index that the state machine has of them.
func (x *comparison) checkJobs() {
	for _, name := range x.unique {
		q, ok := x.r.state.Queue(name)
		if !ok || q.Rules == nil || !q.Rules.Unique {
			continue
		}
		page, _ := x.r.state.Browse(name, fsm.BrowseQuery{Limit: api.MaxItems})
		states := map[string][]check.JobState{}
		for i := range page.Messages {
			m := &page.Messages[i]
			if p := x.published[x.keys[positionOf(m.ID)]]; p != nil && p.op.Job != "" && m.State != api.MessageParked {
				states[p.op.Job] = append(states[p.op.Job], check.JobStateOf(m.State == api.MessageLeased, m.Successor))
			}
		}
		for _, job := range slices.Sorted(maps.Keys(states)) {
			if !check.IsOneJob(states[job], q.Rules.UniqueReplace) {
				x.v.Add(check.KindWaitsTwice, 0, "after entry %d, %s has the ID %s as %v", x.end, name, job, states[job])
			}
		}
		x.v.Notes["unique jobs"] += int64(len(states))
	}
}
