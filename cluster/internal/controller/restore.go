package controller

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/layout"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// PlanRestore returns the layout that a cluster without shards will have after a backup is restored to it.
// It writes nothing: the restore commits the layout together with the state of main.
//
// The result has the nodes and the shard main of the cluster, whose layout must still have the revision
// base. The other shards come from saved, which is the layout in the backup. Each of them gets nodes, and one
// of these nodes is its founder, which will start it.
//
// capacities.Shards has the groups whose data is in the backup, as a section. They get mark, the ID of the
// restore, and their founders must start them from the section with that mark. PlanRestore fails if a node
// lacks the memory or disk space for its replicas.
func (c *Controller) PlanRestore(ctx context.Context, base uint64, saved *layout.Layout, capacities layout.Capacities, mark string) (*layout.Layout, error) {
	if err := c.lock(ctx); err != nil {
		return nil, err
	}
	defer c.writing.Unlock()
	l, edit, err := c.read(ctx)
	if err != nil {
		return nil, err
	}
	if l.Revision != base {
		return nil, transport.Errorf(api.CodeConflict, "nothing was restored: the nodes or shards were changed during the restore")
	}
	// edit is a copy of l with the next revision. Revisions only rise, and no group number is used twice, so both
	// go on above those of the cluster and of the backup.
	edit.Revision, edit.NextGroup = max(edit.Revision, saved.Revision+1), max(edit.NextGroup, saved.NextGroup)
	edit.Names = slices.Clone(saved.Names)
	// The first shard is main. With Replicas 0 it has a replica on each node. If its number was fixed in the
	// backup, it is fixed here too.
	if saved.Shards[0].Replicas > 0 {
		edit.LimitMain()
	}
	for _, s := range saved.Shards[1:] {
		edit.Shards = append(edit.Shards, layout.Shard{
			Group: s.Group, Name: s.Name, Family: s.Family, Durability: s.Durability, Replicas: s.Replicas, Created: edit.Revision, Start: s.Start,
		})
	}
	edit.Fill(c.up(edit), capacities) // chooses connected nodes for the replicas of each shard
	if err := CheckRestoreCapacity(edit, capacities); err != nil {
		return nil, err
	}
	// founds counts the shards that each node founds. A founder becomes the first leader, so each shard takes the
	// node with the lowest count, which spreads the leaders.
	founds := map[string]int{}
	for i := range edit.Shards[1:] {
		s := &edit.Shards[1+i]
		if len(s.Nodes) == 0 {
			return nil, transport.Errorf(api.CodeConflict, "no node can take a replica of shard %s: all that are connected are draining", s.Name)
		}
		founder := slices.MinFunc(s.Nodes, func(a, b string) int { return cmp.Compare(founds[a], founds[b]) })
		founds[founder]++
		// begin gives the shard a new generation, which the founder starts as a new Raft group. It also sets Start,
		// but a restore needs another one. So its last argument, the highest known index, does not matter.
		savedStart := s.Start
		begin(edit, s, founder, 0)
		s.Start = restoredStart(savedStart, time.Now())
		if _, has := capacities.Shards[s.Group]; has {
			s.NeedsSource, s.Section = true, mark
		}
	}
	return seal(edit) // checks the edit, and makes it a finished layout
}

// CheckRestoreCapacity returns an error if a node lacks the capacity for a replica that a restore plans for it.
func CheckRestoreCapacity(plan *layout.Layout, capacities layout.Capacities) error {
	if waits := plan.Waits(capacities); len(waits) > 0 {
		return transport.Errorf(api.CodeTooLarge, "nothing was restored: node %s has no room for shard %s: it lacks %s. Give it more",
			waits[0].Node, waits[0].Shard, waits[0].Lacks())
	}
	return nil
}

// sectionIsLost reports whether all nodes of a restored shard know it, and none has its data. The shard is then
// marked as recovering, so that the restore does not wait for ever. v has the answers of the nodes. A node has
// data if its best copy has an entry. A node that is silent or busy, or whose layout is older than the shard, may
// still have the data.
func sectionIsLost(s *layout.Shard, v survey) bool {
	return s.NeedsSource && len(v.silent) == 0 &&
		!slices.ContainsFunc(v.reports, func(r Report) bool { return r.Busy || r.Layout < s.Created || r.Best.Index > 0 })
}

// restoredStart returns the Start of a restored shard: the number above which its indexes and tokens
// begin. saved is its Start in the backup.
//
// Two restores of one backup should not use the same numbers. fsm.NextStart would give both the same
// result, saved plus a fixed gap, until the number that it derives from the clock has passed that. So
// restoredStart takes the clock's number, and adds as many whole gaps as it takes to be at least one gap
// above both saved and the clock.
//
// For example, with a gap of 100 and saved 1000, restores at the clock's numbers 310 and 320 get 1110 and 1120.
// NextStart would give both 1100.
func restoredStart(saved uint64, now time.Time) uint64 {
	clock := fsm.NextStart(0, now.UnixMilli())
	gap := fsm.NextStart(clock, 0) - clock                     // without a time, NextStart only adds the gap
	return clock + gap*(1+(max(saved, clock)-clock+gap-1)/gap) // the division rounds up
}
