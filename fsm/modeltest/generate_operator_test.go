package modeltest

import (
	"pgregory.net/rapid"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

func (g *generator) amend(t *rapid.T) Command {
	x := &command.Amend{OpHeader: g.header(t), Queue: g.queue(t),
		Action: choose(t, "action", api.AmendDelete, api.AmendMove, api.AmendMove, api.AmendRequeue, api.AmendSchedule),
		Reset:  percent(t, "reset") < 50}
	if x.Action == api.AmendMove {
		x.To = choose(t, "to", "", "", "q0", "q1", "q2", "t0", "q0.dlq", "nowhere")
	}
	if x.Action == api.AmendSchedule {
		x.AtMillis = g.m.clock.WallMillis + int64(choose(t, "at", -5, 0, 100, 2000, 10_000))
		if percent(t, "too far") < 3 {
			x.AtMillis += api.TenYearsMillis + 100_000
		}
	}
	if percent(t, "wrong action") < 2 {
		x.Action = choose(t, "action", 0, api.AmendEdit+1)
	}
	switch n := percent(t, "many"); n {
	case 0:
		return Command{Command: x}
	case 1:
		x.Items = make([]api.AmendItem, api.MaxItems+1)
		return Command{Command: x}
	}
	for range pick(t, 1, 3, "items") {
		x.Items = append(x.Items, g.amended(t, x.Queue))
	}
	g.identify(t, x)
	g.rank(t, x)
	return Command{Command: x}
}

// edit mostly keeps the attributes that an edit must not change.
func (g *generator) edit(t *rapid.T) Command {
	x := &command.Amend{OpHeader: g.header(t), Queue: g.queue(t), Action: api.AmendEdit}
	it := g.amended(t, x.Queue)
	if percent(t, "no message") >= 2 {
		x.Items = []api.AmendItem{it}
	}
	g.unique++
	d := g.draft(t, 0)
	if q := g.m.queues[x.Queue]; q != nil && d.Fault == api.CodeOK && percent(t, "same order") < 90 {
		if msg := q.find(it.Place); msg != nil {
			d.Group, d.Tenant, d.Priority = msg.draft.Group, msg.draft.Tenant, msg.draft.Priority
			if q.isJob(msg) {
				d.DedupID = msg.draft.DedupID
			}
			d = d.sealed("")
		}
	}
	x.Record = d.Record
	return Command{Command: x, Drafts: []Draft{d}}
}

// amended identifies a message, which mostly exists.
func (g *generator) amended(t *rapid.T, name string) api.AmendItem {
	q := g.m.queues[name]
	if q == nil || len(q.messages) == 0 {
		return api.AmendItem{Place: uint64(pick(t, 0, 9, "sequence"))}
	}
	msg := choose(t, "message", q.messages...)
	it := api.AmendItem{Place: msg.seq, Index: msg.id.Index, Position: msg.id.Position}
	switch percent(t, "wrong") {
	case 0, 1:
		it.Place++
	case 2, 3:
		it.Position++
	}
	return it
}

func (g *generator) breaker(t *rapid.T) Command {
	x := &command.Breaker{OpHeader: g.header(t), Queue: g.queue(t), Action: choose(t, "action", api.BreakerOpen, api.BreakerClose, api.BreakerClose)}
	if percent(t, "wrong") < 5 {
		x.Action = choose(t, "action", 0, api.BreakerClose+1)
	}
	return Command{Command: x}
}

func (g *generator) resume(t *rapid.T) Command {
	x := &command.GroupResume{OpHeader: g.header(t), Queue: g.queue(t), Group: choose(t, "group", groups...)}
	for _, q := range g.m.queueList() {
		for _, l := range q.subqueues {
			if l.parked && percent(t, "parked") < 60 {
				x.Queue, x.Group = q.name, l.group
			}
		}
	}
	return Command{Command: x}
}

func (g *generator) weight(t *rapid.T) Command {
	return Command{Command: &command.TenantWeight{OpHeader: g.header(t), Queue: g.queue(t), Tenant: choose(t, "tenant", tenants...),
		Weight: uint32(choose(t, "weight", 0, 1, 2, 3, 5, api.MaxTenantWeight+1))}}
}
