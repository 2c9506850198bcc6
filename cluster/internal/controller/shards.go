package controller

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/ferrymq/ferrymq/fsm/layout"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/route"
)

// This file has the operator's commands that create and delete shards, and assign names to them.
// Each of them may change which shard owns a name, so each is a handover (names.go), which fails if such a
// name is in use. A command may arrive twice, because its answer was lost.
//
// Several shards that are created together are a family: "jobs" with a count of 2 makes jobs-0 and jobs-1,
// which share its names.

// createShard performs transport.ControlCreateShard. A shard that exists with the same
// settings only gets the names.
func (c *Controller) createShard(ctx context.Context, q transport.ShardChange) (transport.ShardReply, error) {
	if err := checkCreation(q); err != nil {
		return transport.ShardReply{}, transport.Errorf(api.CodeInvalid, "%v", err)
	}
	q.Names = append([]string{q.Shard + ".>"}, q.Names...) // a shard owns the names that begin with its own and a dot
	var groups []uint32
	l, err := c.handOver(ctx, func(_, edit *layout.Layout) (_ []route.Assignment, err error) {
		edit.LimitMain() // main gets a fixed number of replicas, in place of one on every node
		if groups, err = c.ensureShards(edit, q); err != nil {
			return nil, err
		}
		return give(q, groups)
	})
	if err != nil {
		return transport.ShardReply{}, err
	}
	reply := c.await(ctx, l, groups...)
	reply.Notes = slices.Concat(warnings(l, groups), waitNotes(c.waits(l), l.Named(q.Shard)...), notesOnUsers(q))
	return reply, nil
}

// checkCreation returns an error if a request for new shards is invalid in any layout.
func checkCreation(q transport.ShardChange) error {
	switch {
	case q.Shard == api.MainShard:
		return errors.New("the shard main always exists")
	case q.Shard == api.MemoryShard && (q.Durability != api.DurabilityMemory || q.Count > 1):
		return errors.New("the name memory is that of the one shard for memory queues: choose another one")
	case q.Count >= api.MaxShards:
		return fmt.Errorf("a cluster has at most %d shards, main included", api.MaxShards)
	case q.Durability > api.DurabilityMemory:
		return fmt.Errorf("the durability %v is unknown", q.Durability)
	}
	return cmp.Or(transport.CheckReplicas(cmp.Or(int(q.Replicas), layout.DefaultReplicas)), layout.CheckWord("shard", q.Shard))
}

// ensureShards adds the shards of a request to an edit, unless they exist, and returns their
// groups. If the request names no number of replicas, an existing shard may want any.
func (c *Controller) ensureShards(edit *layout.Layout, q transport.ShardChange) ([]uint32, error) {
	count, replicas := int(max(q.Count, 1)), cmp.Or(int(q.Replicas), layout.DefaultReplicas)
	// The shard for memory queues is usually created without an operator (placeName). It gets as many replicas
	// as main.
	if q.Shard == api.MemoryShard && q.Replicas == 0 {
		replicas = edit.MainReplicas()
	}
	if old := edit.Named(q.Shard); len(old) > 0 {
		if s := old[0]; len(old) != count || s.Durability != q.Durability || (s.Replicas != replicas && q.Replicas > 0) {
			return nil, transport.Errorf(api.CodeConflict, "shard %s exists with other settings: count %d, durability %v, %s",
				q.Shard, len(old), s.Durability, api.Count(s.Replicas, "replica"))
		}
		return groupsOf(old), nil
	}
	for i := range count {
		s := layout.Shard{Group: edit.NextGroup, Name: q.Shard, Durability: q.Durability, Replicas: replicas, Created: edit.Revision}
		if count > 1 {
			s.Name, s.Family = fmt.Sprintf("%s-%d", q.Shard, i), q.Shard
		}
		if len(edit.Named(s.Name)) > 0 {
			return nil, transport.Errorf(api.CodeConflict, "shard %s exists", s.Name)
		}
		edit.Shards = append(edit.Shards, s)
		edit.NextGroup++
	}
	c.fill(edit)
	added := edit.Named(q.Shard)
	for _, s := range added {
		if len(s.Nodes) == 0 {
			return nil, transport.Errorf(api.CodeConflict, "no node can take a replica of shard %s: all that are connected are draining", s.Name)
		}
		// One node, the founder, starts the shard and is its first leader. Prefer the nodes that have enough
		// memory and disk space.
		founders := c.withCapacity(edit, s)
		if len(founders) == 0 {
			founders = s.Nodes
		}
		begin(edit, s, c.leastLeading(edit, founders), 0) // 0: there is no earlier data
	}
	return groupsOf(added), nil
}

func groupsOf(shards []*layout.Shard) (groups []uint32) {
	for _, s := range shards {
		groups = append(groups, s.Group)
	}
	return groups
}

// warnings returns what an operator should know about the placement of shards.
func warnings(l *layout.Layout, groups []uint32) (notes []string) {
	for _, group := range groups {
		if s := l.Shard(group); len(s.Nodes) < s.Replicas {
			notes = append(notes, fmt.Sprintf("shard %s has %d of its %d replicas, and takes further nodes when they are there", s.Name, len(s.Nodes), s.Replicas))
		}
	}
	for _, n := range l.Nodes {
		replicas := 0
		for i := range l.Shards {
			if l.Shards[i].Plans(n.Name) {
				replicas++
			}
		}
		if replicas > api.ManyReplicas {
			notes = append(notes, fmt.Sprintf("node %s has %d replicas: more than %d make every one slower, so add nodes", n.Name, replicas, api.ManyReplicas))
		}
	}
	return notes
}

// notesOnUsers tells a client of 0.10.0 that the users in its request have no effect.
func notesOnUsers(q transport.ShardChange) []string {
	if len(q.Users) == 0 {
		return nil
	}
	return []string{"users are no longer assigned to shards: a client that knows no shards works only in main"}
}

// give returns the assignments that give the names of a request to the groups.
func give(q transport.ShardChange, groups []uint32) (changes []route.Assignment, _ error) {
	if len(q.Names) > api.MaxAssignments {
		return nil, transport.Errorf(api.CodeLimit, "at most %d names", api.MaxAssignments)
	}
	for _, pattern := range slices.Compact(slices.Sorted(slices.Values(q.Names))) {
		if err := route.CheckPattern(pattern); err != nil {
			return nil, transport.Errorf(api.CodeInvalid, "%v", err)
		}
		changes = append(changes, route.Assignment{Pattern: pattern, Groups: groups})
	}
	return changes, nil
}

// find returns the groups of a shard or family.
func find(l *layout.Layout, name string) ([]uint32, error) {
	shards := l.Named(name)
	if len(shards) == 0 {
		return nil, transport.Errorf(api.CodeNotFound, "shard %.200q: see %v", name, remedy.Ferry("shard list"))
	}
	return groupsOf(shards), nil
}

// change hands over the names that f returns for an existing shard, and waits for that shard.
func (c *Controller) change(ctx context.Context, shard string, f func(edit *layout.Layout, groups []uint32) ([]route.Assignment, error)) (transport.ShardReply, error) {
	now, _ := c.o.Main.Leading()
	groups, err := find(now.Layout, shard) // fail before handOver prepares a first layout
	if err != nil {
		return transport.ShardReply{}, err
	}
	l, err := c.handOver(ctx, func(l, edit *layout.Layout) (_ []route.Assignment, err error) {
		// Look again, now with the lock: the shard may have changed meanwhile.
		if groups, err = find(l, shard); err != nil {
			return nil, err
		}
		return f(edit, groups)
	})
	if err != nil {
		return transport.ShardReply{}, err
	}
	return c.await(ctx, l, groups...), nil
}

// assign performs transport.ControlAssign.
func (c *Controller) assign(ctx context.Context, q transport.ShardChange) (transport.ShardReply, error) {
	reply, err := c.change(ctx, q.Shard, func(_ *layout.Layout, groups []uint32) ([]route.Assignment, error) {
		return give(q, groups)
	})
	reply.Notes = append(reply.Notes, notesOnUsers(q)...)
	return reply, err
}

// unassign performs transport.ControlUnassign. A name without an assignment only
// gets a note, because the control may be a repetition.
func (c *Controller) unassign(ctx context.Context, q transport.ShardChange) (transport.ShardReply, error) {
	var notes []string
	reply, err := c.change(ctx, q.Shard, func(edit *layout.Layout, groups []uint32) (changes []route.Assignment, _ error) {
		notes = notesOnUsers(q) // a handover may call this function twice
		for _, pattern := range slices.Compact(slices.Sorted(slices.Values(q.Names))) {
			if a := edit.Assignment(pattern); a != nil && slices.Equal(a.Groups, groups) {
				changes = append(changes, route.Assignment{Pattern: pattern}) // no groups: removes the assignment
			} else {
				notes = append(notes, fmt.Sprintf("%.200q is not assigned to shard %s", pattern, q.Shard))
			}
		}
		return changes, nil
	})
	reply.Notes = notes
	return reply, err
}

// deleteShard performs transport.ControlDeleteShard. A shard has only queues and topics whose
// names it owns. So it is empty if it can give all its names away.
func (c *Controller) deleteShard(ctx context.Context, q transport.ShardChange) (transport.ShardReply, error) {
	return c.change(ctx, q.Shard, func(edit *layout.Layout, groups []uint32) (changes []route.Assignment, _ error) {
		switch s := edit.Shard(groups[0]); {
		case s.Group == route.Main:
			return nil, transport.Errorf(api.CodeInvalid, "the shard main cannot be deleted")
		case s.Family != "" && s.Family != q.Shard:
			return nil, transport.Errorf(api.CodeInvalid, "shard %s shares its names with the other shards of %s, and can only be deleted with them", s.Name, s.Family)
		}
		gone := func(group uint32) bool { return slices.Contains(groups, group) }
		for _, a := range edit.Names {
			if slices.ContainsFunc(a.Groups, gone) {
				changes = append(changes, route.Assignment{Pattern: a.Pattern}) // no groups: removes the assignment
			}
		}
		edit.Shards = slices.DeleteFunc(edit.Shards, func(s layout.Shard) bool { return gone(s.Group) })
		return changes, nil
	})
}
