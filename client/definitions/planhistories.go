package definitions

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/keep"
	"github.com/ferrymq/ferrymq/internal/text/bytesize"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// This file plans the changes of histories. A history outlives its source, so only a new one needs that to exist.
// An export marks a history whose source is gone, and a cluster that lacks both skips it.
//
// A history must be in the shard of its source. If no pattern puts it there, client.Conn.Keep assigns its name. That
// assignment is no part of a file (state.historyShards), and ends when the history is pruned.

// historyChange is the creation or update of a history.
type historyChange struct {
	*History
	action      Action
	differences []difference
	old         api.HistorySize // its limits so far
}

func limitsOf(s client.HistorySettings) api.HistorySize {
	return api.HistorySize{Bytes: s.MaxBytes, Memory: s.MaxMemory}
}

// turn orders the changes. Lower limits make room for higher ones, and the first shared history takes a part of
// the rest.
func (c historyChange) turn() int {
	switch {
	case c.Shared:
		return 2
	case limitsOf(c.HistorySettings).Exceeds(c.old):
		return 1
	}
	return 0
}

func planHistories(ctx context.Context, p *plan) error {
	for _, h := range pruned(p.have.histories, p.histories) {
		deleteHistory(p, h)
	}
	if len(p.want.Histories) == 0 {
		return nil
	}
	err := p.conn.Internal().RequireMachineVersion(ctx, api.VersionHistories)
	tooOld := errors.Is(err, client.ErrUnsupported)
	if err != nil && !tooOld {
		return err
	}
	var changes []historyChange
	for _, h := range p.want.Histories {
		switch have := p.have.histories[h.Source]; {
		case tooOld:
			p.add(h.subject(), "", "histories need machine version %d: upgrade all nodes", api.VersionHistories)
		case have == nil && h.SourceDeleted && !hasSource(p, &h):
			p.note(h.subject(), "", "it is not created, because its source was deleted: create the source and apply the file again, or remove this entry")
		case have == nil:
			h.SourceDeleted = false // it is no setting
			checkSource(p, &h)
			changes = append(changes, historyChange{History: &h, action: Create, differences: given(historyFields, &h)})
		default:
			if differences := compareHistory(p, have, &h); len(differences) > 0 {
				changes = append(changes, historyChange{&h, Update, differences, limitsOf(have.history.Settings)})
			}
		}
	}
	slices.SortStableFunc(changes, func(a, b historyChange) int { return cmp.Compare(a.turn(), b.turn()) })
	for _, c := range changes {
		s := c.subject()
		p.needsRights(s, c.Source, access.Manage, access.Consume)
		p.needsRights(s, client.HistoryName(c.Source), access.Declare)
		t := p.change(phaseHistories, c.action, s, c.differences)
		t.alone = true // in their order
		t.then("", func(ctx context.Context) error { return p.conn.Keep(ctx, c.Source, c.HistorySettings) })
	}
	return checkRoom(ctx, p, changes)
}

// hasSource reports whether the source of a new history exists after the plan. As in `ferry keep`, the source is an
// exchange if no queue or topic has the name, and h.Exchange is then set.
func hasSource(p *plan, h *History) bool {
	isQueue := p.queues[h.Source] != nil || p.topics[h.Source] != nil
	if !isQueue && !h.gives(keyIsExchange) && p.exchange(h.Source) != nil {
		h.Exchange = true
	}
	return (h.Exchange && p.exchange(h.Source) != nil) || (!h.Exchange && isQueue)
}

// checkSource checks that a new history has a source on disk, and can have its name in that shard.
func checkSource(p *plan, h *History) {
	s, name, exists := h.subject(), client.HistoryName(h.Source), hasSource(p, h)
	switch shard := p.places.shardOf(h.Source); {
	case !exists && h.Exchange:
		p.add(s, "source", "%s", p.missingExchange(h.Source))
	case !exists:
		p.add(s, "source", "%s", p.missing("queue or topic", h.Source, p.have.queues[h.Source] != nil || p.have.topics[h.Source] != nil))
	case shard.durability != client.DurabilityDisk:
		p.add(s, "source", "it is kept in memory, and a history needs a source on disk")
	case p.have.queues[name] != nil || p.have.topics[name] != nil:
		p.add(s, "", "a queue or topic has the name %s, which the history needs", name)
	case p.places.assigned[name] != "":
		p.together(s, "", name, h.Source)
	case p.places.shardOf(name) != shard && !p.o.DryRun && !p.have.user.Admin:
		p.denied = true
		p.add(s, "", "user %s lacks the right %v, to assign %s to the shard %s of its source", p.have.user.Name, access.Admin, name, shard.name)
	}
}

// compareHistory returns the differences of an existing history, and warns of the messages that they delete.
func compareHistory(p *plan, have *existing[History], h *History) []difference {
	s := h.subject()
	if !h.gives(keyIsExchange) {
		h.Exchange = h.Exchange || have.def.Exchange
	}
	h.SourceDeleted = have.def.SourceDeleted // it is no setting
	differences := compare(historyFields, &have.def, h)
	if len(differences) == 0 { // a change would give it a new owner
		p.noteStopped(s, have.stopped)
		return nil
	}
	p.refuseFixed(s, differences)
	losses := keep.Losses(*have.history, h.HistorySettings, time.Now())
	if h.Shared && !have.def.Shared && have.holds > 0 {
		losses = append(losses, have.history.Name+" permanently deletes its oldest messages if the shared limits are lower than its size")
	}
	for _, text := range losses {
		p.note(s, "", "%s", text)
		p.losses = append(p.losses, p.notes[len(p.notes)-1])
	}
	return differences
}

// checkRoom refuses limits for which the nodes have no room. A plan does not know which shards share nodes, or
// which nodes a new shard gets. So it refuses only what cannot fit in any case, and the cluster checks the rest.
func checkRoom(ctx context.Context, p *plan, changes []historyChange) error {
	var freed api.HistorySize
	for _, c := range changes {
		freed = freed.Plus(c.old.Less(limitsOf(c.HistorySettings)))
	}
	now := placementOf(p.have)
	left := map[string]api.HistorySize{} // by shard
	for _, c := range changes {
		shard, more := p.places.shardOf(c.Source).name, limitsOf(c.HistorySettings).Less(c.old)
		if more == (api.HistorySize{}) || now.shardOf(c.Source).name != shard {
			continue
		}
		free, known := left[shard]
		if !known {
			bytes, memory, err := p.conn.HistoryRoom(ctx, c.Source)
			if errors.Is(err, client.ErrDenied) { // needsRights reports that
				continue
			} else if err != nil {
				return err
			}
			free = freed.Plus(api.HistorySize{Bytes: bytes, Memory: memory})
		}
		if more.Exceeds(free) {
			most := free.Plus(c.old)
			p.add(c.subject(), "", "all histories together may take a third of a node's disk and of its memory for messages, "+
				"which leaves this one %s on disk and %s in memory", bytesize.Bytes(most.Bytes).Rounded(), bytesize.Bytes(most.Memory).Rounded())
		} else {
			free = free.Less(more)
		}
		left[shard] = free
	}
	return nil
}

// deleteHistory plans the deletion of a history. That needs force if it has messages.
func deleteHistory(p *plan, h *existing[History]) {
	s, name := h.def.subject(), h.history.Name
	p.needsRights(s, name, access.Manage)
	var lost []difference
	if h.holds > 0 {
		has := api.Count(h.holds, "message")
		lost = []difference{{Difference: Difference{Key: "content", From: has}}}
		if !p.o.Force {
			p.add(s, "", "it is not in the file, and has %s: add it to the file, or use force to delete them permanently", has)
		}
	}
	var guards []client.DeleteOption
	if !p.o.Force {
		guards = append(guards, client.IfEmpty()) // a message may arrive after the plan is made
	}
	t := p.change(phasePruneQueues, Delete, s, lost)
	t.then("its deletion", func(ctx context.Context) error { return p.conn.DeleteQueue(ctx, name, guards...) })
	if p.places.isImplicit(name) && p.have.user.Admin {
		t.alone = true // the cluster changes its layout one step at a time
		t.then("", func(ctx context.Context) error {
			return noChange(p.conn.UnassignNames(ctx, p.places.assigned[name], name))
		})
	}
}

// refuseHistoryName adds a mistake if the cluster has a history with the name of a new queue or topic.
func (p *plan) refuseHistoryName(s subject, name string) {
	if p.have.historyNamed(name) != nil {
		p.add(s, "", "a history has this name: %s", recreate)
	}
}
