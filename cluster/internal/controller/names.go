package controller

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/cluster/internal/chans"
	"github.com/ferrymq/ferrymq/cluster/internal/link"
	"github.com/ferrymq/ferrymq/fsm/layout"
	"github.com/ferrymq/ferrymq/internal/text/remedy"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/route"
)

// The layout assigns each name of a queue, topic or exchange to a shard, its owner. What exists cannot
// move to another shard, so a name may change its owner only while it is not in use. But a client could
// create it between the check and the change. A handover prevents that with two revisions of the layout:
//
//  1. The first revision marks the names (layout.Handover). A shard that has applied the mark creates none
//     of them.
//  2. The controller asks the old owners, called givers, whether one of the names is in use.
//  3. The second revision removes the mark. If no name is in use, it also changes the owners.
//
// Memory queues use handovers too. Before a client creates one, it asks the controller to place the name,
// which means to assign it to the memory shard (placeName). Such an assignment is implicit: no operator
// has made it. The controller removes it again when the name is unused (releaseUnused).

// handoverTimeout is how long the old owners of names may take to report.
const handoverTimeout = 4 * time.Second

// plan describes a change of the layout l. It makes all changes to edit except those of the assignments of
// names, which it returns. handOver may call it twice: before the mark, and for the final revision.
type plan func(l, edit *layout.Layout) ([]route.Assignment, error)

// handOver writes a change that gives names to other shards, if none of those names exists.
// It first marks them, and asks their old owners. It returns the layout afterwards.
func (c *Controller) handOver(ctx context.Context, change plan) (*layout.Layout, error) {
	if err := c.lock(ctx); err != nil {
		return nil, err
	}
	defer c.writing.Unlock()
	// l is the current layout. base is a draft of its next revision, which will carry the mark.
	l, base, err := c.read(ctx)
	if err != nil {
		return nil, err
	}
	// Try the change on a copy, because the revision with the mark must not contain the change yet.
	edit := base.Edit()
	edit.Revision = base.Revision // undo the increment of Edit: edit may be written in the place of base
	changes, err := apply(change, l, edit)
	switch {
	case err != nil:
		return nil, err
	case len(changes) == 0: // no name changes its owner, so no mark is needed
		return c.write(ctx, l, edit)
	}
	// seal validates the changed layout. An invalid change must fail now, before the mark disturbs any client.
	if _, err := seal(edit); err != nil {
		return nil, err
	}
	givers, err := c.givers(ctx, l, changes)
	if err == nil && len(changes) == 1 {
		err = c.refuseExisting(ctx, l, changes[0])
	}
	if err != nil {
		return nil, err
	}
	base.Handover = &layout.Handover{Revision: base.Revision, Changes: changes}
	if l, err = c.write(ctx, l, base); err != nil {
		return nil, err
	}
	return c.finishHandover(ctx, l, givers, change)
}

// finishHandover makes the change if the old owners agree, and removes the mark in any case.
func (c *Controller) finishHandover(ctx context.Context, marked *layout.Layout, givers []uint32, change plan) (*layout.Layout, error) {
	// There are two possible next revisions: unmarked only removes the mark, and edit also makes the change.
	unmarked := marked.Edit()
	unmarked.Handover = nil
	edit := marked.Edit()
	edit.Handover = nil
	err := c.askGivers(ctx, marked, givers)
	if err == nil {
		_, err = apply(change, marked, edit)
	}
	ctx = context.WithoutCancel(ctx) // the mark must go even if the caller has given up
	if err == nil {
		return c.write(ctx, marked, edit)
	}
	// If this write fails, the next write of the layout removes the mark (Controller.read).
	_, _ = c.write(ctx, marked, unmarked)
	return nil, err
}

// apply calls a plan, and makes those of its assignments in edit that differ from the layout l. It returns
// them. An assignment without groups removes the assignment of its pattern.
func apply(change plan, l, edit *layout.Layout) ([]route.Assignment, error) {
	changes, err := change(l, edit)
	changes = slices.DeleteFunc(changes, func(a route.Assignment) bool {
		old := l.Assignment(a.Pattern)
		return (old == nil && len(a.Groups) == 0) || (old != nil && old.Implicit == a.Implicit && slices.Equal(old.Groups, a.Groups))
	})
	if len(changes) > 0 {
		edit.Assign(changes)
	}
	return changes, err
}

// givers returns the shards that must agree to changes. It waits a moment for their leaders.
func (c *Controller) givers(ctx context.Context, l *layout.Layout, changes []route.Assignment) ([]uint32, error) {
	groups := slices.DeleteFunc(l.Givers(changes), func(group uint32) bool {
		s := l.Shard(group)
		// Skip a shard that was never open (Opened is still below Created), because no client could create a name
		// there. The exception is a shard that starts with data, as from a backup (NeedsSource).
		return s.Opened < s.Created && !s.NeedsSource
	})
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	for _, group := range groups {
		// Main needs no report of a leader: this node leads it.
		led := func() bool { _, known := c.o.Catalog.Lead(group); return known || group == route.Main }
		if s := l.Shard(group); !s.IsOpen() || !c.o.Catalog.Await(ctx, led) {
			return nil, errNoAnswer(s.Name)
		}
	}
	return groups, nil
}

// refuseExisting returns an error if a change is for one name, and its owner has that name
// now. It only saves the two revisions of a handover that would fail: a program may ask
// for a memory queue again and again although the queue is on disk.
func (c *Controller) refuseExisting(ctx context.Context, l *layout.Layout, change route.Assignment) error {
	owner, node := l.Owner(change.Pattern), c.o.Node
	_, wildcard := route.Prefix(change.Pattern)
	// The shortcut needs a single name that is certain to move. That excludes a prefix, and an assignment whose
	// groups include the present owner. It also excludes the removal (no groups) of an operator's assignment,
	// because another pattern may give the name to the same owner.
	if wildcard || slices.Contains(change.Groups, owner) || (len(change.Groups) == 0 && !l.Assignment(change.Pattern).Implicit) {
		return nil // it may stay with its owner
	}
	if lead, led := c.o.Catalog.Lead(owner); led {
		node = lead.Node
	}
	ctx, cancel := context.WithTimeout(ctx, askTimeout)
	defer cancel()
	// A failed request refuses nothing, because the handover asks again.
	if reply, err := link.Ask[ShardRequest, Names](ctx, c.o.Peers, node, RequestLeaving, ShardRequest{Group: owner, Name: change.Pattern}); err == nil && len(reply.Names) > 0 {
		return errInUse(reply, l.NameOf(owner))
	}
	return nil
}

// errInUse returns the refusal for the first of the names that a shard uses.
func errInUse(used Names, shard string) error {
	name := used.Names[0]
	// A setting may only refer to the name as a destination. CodeInUse would wrongly say that the name exists.
	if used.Destination {
		return transport.Errorf(api.CodeConflict, "%s is named for dead letters, by an SNS subscription or as an alternate in shard %s, and would get no messages in another: "+
			"create it with the durability of that shard, use another name, or first remove that setting, which `ferry export` shows", name, shard)
	}
	return transport.Errorf(api.CodeInUse, "%s exists in shard %s, and a queue, topic or exchange cannot move to another shard: "+
		"use another name or prefix for the new one, or see `ferry backup split --help`", name, shard)
}

func errNoAnswer(shard string) error {
	return transport.Errorf(api.CodeBusy, "shard %s owns these names now, and has no leader that could say whether they exist: see %v",
		shard, remedy.Ferry("shard show", shard))
}

// askGivers returns an error unless all old owners have applied the mark, and have none of the names.
func (c *Controller) askGivers(ctx context.Context, marked *layout.Layout, givers []uint32) error {
	ctx, cancel := context.WithTimeout(ctx, handoverTimeout)
	defer cancel()
	errs := make([]error, len(givers))
	var asked sync.WaitGroup
	for i, group := range givers {
		asked.Go(func() { errs[i] = c.askGiver(ctx, marked, group) })
	}
	asked.Wait()
	for _, err := range errs {
		if err != nil {
			return err
		}
	}
	return nil
}

// askGiver waits until the leader of a shard has applied the mark, and asks it for a marked name that is in use.
// After a failure it asks again, because the leader may have changed.
func (c *Controller) askGiver(ctx context.Context, marked *layout.Layout, group uint32) error {
	shard := marked.NameOf(group)
	for ctx.Err() == nil {
		var node string
		applied := c.o.Catalog.Await(ctx, func() bool {
			lead, _ := c.o.Catalog.Lead(group)
			node = lead.Node
			return lead.Layout >= marked.Revision // Layout is the revision that the leader has applied
		})
		if !applied {
			break
		}
		q := ShardRequest{Group: group, Revision: marked.Handover.Revision}
		switch reply, err := link.Ask[ShardRequest, Names](ctx, c.o.Peers, node, RequestLeaving, q); {
		case err != nil:
			chans.Pause(ctx, lookEvery)
		case len(reply.Names) > 0:
			return errInUse(reply, shard)
		default:
			return nil
		}
	}
	return errNoAnswer(shard)
}

// placeName performs transport.ControlPlaceName. It gives a name to a shard with the durability that a
// client wants for its queue, and creates the memory shard if that is needed.
func (c *Controller) placeName(ctx context.Context, q transport.NamePlacement) (transport.ShardReply, error) {
	if _, wildcard := route.Prefix(q.Name); wildcard || q.Durability > api.DurabilityMemory {
		return transport.ShardReply{}, transport.Errorf(api.CodeInvalid, "%.200q is no name of a queue, or the durability is unknown", q.Name)
	}
	if err := route.CheckPattern(q.Name); err != nil {
		return transport.ShardReply{}, transport.Errorf(api.CodeInvalid, "%v", err)
	}
	if now, _ := c.o.Main.Leading(); !now.Layout.Exists() && q.Durability == api.DurabilityDisk {
		return transport.ShardReply{}, nil // without a layout, main owns all names, and it is on disk
	}
	c.unused.keep(q.Name) // so that releaseUnused does not take the name away before the queue is created
	l, err := c.handOver(ctx, func(l, edit *layout.Layout) ([]route.Assignment, error) {
		own := l.Assignment(q.Name) // of exactly this name, or nil
		switch {
		case l.Shard(l.Owner(q.Name)).Durability == q.Durability: // the owner is right already
			return nil, nil
		case q.Durability == api.DurabilityDisk && own != nil && own.Implicit:
			// The name was placed for a memory queue. Remove that assignment.
			return []route.Assignment{{Pattern: q.Name}}, nil
		case q.Durability == api.DurabilityDisk:
			// An operator has given the name to a memory shard.
			return nil, nil // the shard refuses the queue, and says why
		case own != nil:
			// A memory queue is wanted, but an operator has given this very name to a disk shard.
			return nil, transport.Errorf(api.CodeConflict, "%s is assigned to shard %s, which keeps its queues on disk: use another name, or see %v",
				q.Name, l.NameOf(own.Groups[0]), remedy.Ferry("shard unassign", l.NameOf(own.Groups[0]), q.Name))
		}
		groups, err := c.ensureShards(edit, transport.ShardChange{Shard: api.MemoryShard, Durability: api.DurabilityMemory})
		return []route.Assignment{{Pattern: q.Name, Groups: groups, Implicit: true}}, err
	})
	if err != nil {
		return transport.ShardReply{}, err
	}
	// Reply when the owner is open and has applied the layout, so that the client can create its queue at once.
	return c.await(ctx, l, l.Owner(q.Name)), nil
}

const (
	// releaseEvery is how often the memory shard is asked for names that do not exist.
	releaseEvery = 500 * time.Millisecond
	// unusedMax is how long an implicit assignment waits for its queue.
	unusedMax = time.Minute
)

// unusedNames remembers the implicit assignments, so that the name of a deleted queue is
// released at once, but not that of one that is about to be created.
type unusedNames struct {
	mu    sync.Mutex
	asked time.Time            // when isDue last returned true
	since map[string]time.Time // when the name was first seen unused; zero: it has existed
}

func (u *unusedNames) reset() {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.since = nil
}

// keep restarts the wait of unusedMax for a name, because a client is about to create its queue.
func (u *unusedNames) keep(name string) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if _, known := u.since[name]; known {
		u.since[name] = time.Now()
	}
}

// isDue reports whether it is time to ask again.
func (u *unusedNames) isDue() bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	if time.Since(u.asked) < releaseEvery {
		return false
	}
	u.asked = time.Now()
	return true
}

// update notes which of the implicit names are unused, and forgets all other names. A name that is in use gets
// the zero time. An unused name keeps its time, or gets the present one if it is new.
func (u *unusedNames) update(implicit map[string]bool, unused []string) {
	u.mu.Lock()
	defer u.mu.Unlock()
	next := make(map[string]time.Time, len(implicit))
	for name := range implicit {
		next[name] = time.Time{}
	}
	for _, name := range unused {
		since, known := u.since[name]
		if !known {
			since = time.Now()
		}
		if implicit[name] {
			next[name] = since
		}
	}
	u.since = next
}

// expired returns those of the unused names that must be released: those that have existed, and those that have
// waited for unusedMax.
func (u *unusedNames) expired(unused []string) []string {
	u.mu.Lock()
	defer u.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(unused), func(name string) bool {
		since, known := u.since[name]
		return !known || (!since.IsZero() && time.Since(since) < unusedMax)
	})
}

// releaseUnused removes the implicit assignments whose queues and topics do not exist.
func (c *Controller) releaseUnused(ctx context.Context, l *layout.Layout) error {
	implicit, groups := map[string]bool{}, map[uint32]bool{}
	for _, a := range l.Names {
		if a.Implicit {
			implicit[a.Pattern], groups[a.Groups[0]] = true, true
		}
	}
	if !c.unused.isDue() {
		return nil
	}
	var unused []string
	for _, group := range slices.Sorted(maps.Keys(groups)) {
		lead, _ := c.o.Catalog.Lead(group)
		if !l.Shard(group).IsOpen() || lead.Layout < l.Revision { // its leader may not know all these assignments yet
			return nil
		}
		asking, cancel := context.WithTimeout(ctx, askTimeout)
		reply, err := link.Ask[ShardRequest, Names](asking, c.o.Peers, lead.Node, RequestUnused, ShardRequest{Group: group})
		cancel()
		if err != nil {
			return err
		}
		unused = append(unused, reply.Names...)
	}
	c.unused.update(implicit, unused)
	if unused = c.unused.expired(unused); len(unused) == 0 {
		return nil
	}
	// Choose the names again under the lock of handOver, because placeName may have kept a name meanwhile. Choose
	// them only in the first call of the plan, so that the second call releases no name that was not marked.
	var release []string
	_, err := c.handOver(ctx, func(l, _ *layout.Layout) (changes []route.Assignment, _ error) {
		if release == nil {
			release = c.unused.expired(unused)
		}
		for _, name := range release {
			if a := l.Assignment(name); a != nil && a.Implicit {
				changes = append(changes, route.Assignment{Pattern: name})
			}
		}
		return changes, nil
	})
	return err
}
