package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/ferrymq/ferrymq/cluster/internal/chans"
	"github.com/ferrymq/ferrymq/cluster/internal/controller"
	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/layout"
	"github.com/ferrymq/ferrymq/internal/sys/shortage"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// supervisor is the goroutine that makes this node's replica of one shard match the layout. The layout
// only says what should be, and each node carries out its own part. The supervisor also replaces a replica
// that has ended.
//
// A generation is one life of the shard's Raft group. A shard begins a new generation when it has lost its
// majority. The founder is the node that starts a generation, and the generation is open once it serves
// clients. The source is the data from which a generation can be founded: the stores of a retired replica,
// or a part of a backup (source.go). The rules:
//
//   - A node that the layout plans for the shard adds an empty replica, which joins the group. The founder
//     starts the group instead (found.go).
//   - A replica retires when its generation is given up, or its log in memory is lost. It never runs
//     again, and its stores become the source. A founder may borrow messages from them (borrow.go).
//   - A replica is deleted when the layout no longer lists its node. The layout lists a node until its
//     removal from the group is committed.
//   - The source is dropped when this node votes in an open generation, or is not listed in it.
type supervisor struct {
	set      *replicaSet
	node     *Node
	group    uint32
	rebuilds int                     // of the replica, in this process
	held     atomic.Pointer[holding] // only the supervisor replaces it; reports read it
	loans    chan *loanCall          // requests of founders for messages in the source

	warnings rareWarnings        // limits repeated warnings
	unread   bool                // the source could not be read for a temporary reason
	damaged  controller.Position // of the source that has holding.damage
	unopened uint64              // the generations below this one were never open, so dropSource need not keep their data
}

// holding is what a supervisor has beside its replica. The node reports it to the controller.
type holding struct {
	busy   bool                // the supervisor is changing the replica or the source
	source controller.Position // where the log of the source ends
	damage error               // why the source cannot be used, or nil
	notes  []string            // for the operator: data that could not be used, or that the last founding has dropped
}

func newSupervisor(s *replicaSet, group uint32) *supervisor {
	sup := &supervisor{set: s, node: s.node, group: group, loans: make(chan *loanCall), warnings: rareWarnings{log: s.node.log}}
	sup.held.Store(&holding{busy: true}) // until run has read the source
	return sup
}

// change replaces held with a changed copy, because other goroutines may be reading the old one.
func (sup *supervisor) change(f func(*holding)) {
	next := *sup.held.Load()
	f(&next)
	sup.held.Store(&next)
}

// busy runs f, and reports the supervisor as busy meanwhile. It stays busy after an error, and while
// the source is unread, so that the controller decides nothing without this node's data.
func (sup *supervisor) busy(f func() error) error {
	sup.change(func(h *holding) { h.busy = true })
	err := f()
	sup.change(func(h *holding) { h.busy = err != nil || sup.unread })
	return err
}

// run returns when ctx ends, the node has failed, or nothing is left of a deleted shard.
func (sup *supervisor) run(ctx context.Context) {
	n := sup.node
	err := sup.busy(sup.readSource)
	for err == nil && ctx.Err() == nil {
		changed, now := n.catalog.Changed(), n.catalog.Current() // in this order, so that no change is missed
		if err = sup.step(ctx, now); err != nil {
			break
		}
		var ended <-chan struct{}
		var again <-chan time.Time
		if r := sup.set.get(sup.group); r != nil {
			ended = r.ended
		} else if now.Layout.Shard(sup.group) == nil && !n.id.get().hasSource(sup.group) {
			return
		}
		// Some conditions, such as free disk space, change without a signal, so the step is also repeated
		// regularly.
		if now.Layout.Exists() {
			again = time.After(n.opts.MembershipEvery)
		}
		select {
		case call := <-sup.loans:
			sup.lend(ctx, now.Layout.Shard(sup.group), call)
		case <-ended:
		case <-changed:
		case <-again:
		case <-ctx.Done():
		}
	}
	if err != nil && ctx.Err() == nil {
		n.fail(err)
	}
}

// step compares the node with the layout once. It does these in order, as far as each is necessary:
//
//  1. During a restore, the node may have received the shard's part of the backup, a section. Once the layout
//     shows whether the restore was committed, the section becomes the source or is dropped (restoresection.go).
//  2. It ends or replaces the replica.
//  3. It drops the source.
//  4. It adds a missing replica.
func (sup *supervisor) step(ctx context.Context, now fsm.Catalog) error {
	if inbox := &sup.node.copies.inbox; inbox.isDecided(sup.group) {
		settle := func() error { return inbox.settle(sup.group) }
		if err := sup.busy(func() error { return errors.Join(sup.retry(settle), sup.readSource()) }); err != nil {
			return err
		}
		now = sup.node.catalog.Current() // the layout that has decided may be newer
	}
	if sup.unread {
		if err := sup.busy(sup.readSource); err != nil {
			return err
		}
	}
	id, l := sup.node.id.get(), now.Layout
	listed := l.Node(id.Name)
	// The node obeys only a layout that lists its data directory (Folder and ServerID are IDs of directories).
	// Placed means that it takes its replicas from the layout at all. While RecoverMain is set, the agent makes
	// a layout with a new generation of main. It then clears the flag, and the founder's supervisor founds it.
	follows := id.Placed && !id.RecoverMain && listed != nil && listed.Folder == id.ServerID
	if r := sup.set.get(sup.group); r != nil {
		if follows && !r.hasEnded() {
			if err := sup.retry(func() error { return sup.endIfUnwanted(r, l) }); err != nil {
				return err
			}
		}
		if r.hasEnded() {
			if err := sup.busy(func() error { return sup.replace(r) }); err != nil {
				return err
			}
		}
	}
	if !follows || ctx.Err() != nil {
		return nil
	}
	if err := sup.retry(func() error { return sup.dropSource(l) }); err != nil {
		return err
	}
	if s := l.Shard(sup.group); s != nil && sup.set.get(sup.group) == nil {
		return sup.postpone(ctx, sup.addIfWanted(ctx, now, s))
	}
	return nil
}

// addAgainAfter is the pause after a new replica could not be opened.
const addAgainAfter = 3 * time.Second

// retry repeats a change while it fails for a shortage, such as a full disk. The other shards of the node go on.
func (sup *supervisor) retry(change func() error) error {
	for {
		err := change()
		if !shortage.Is(err) {
			return err
		}
		sup.warnings.warn("this node cannot change its replica of a shard now, and tries again", "group", sup.group, "error", err)
		if !chans.Pause(sup.set.ctx, addAgainAfter) {
			return err
		}
	}
}

// postpone deletes a new replica that could not be founded or opened for a temporary reason,
// such as a full disk. The other shards of the node go on. It returns all other errors.
func (sup *supervisor) postpone(ctx context.Context, err error) error {
	id := sup.node.id
	// For another shard, the controller begins a new generation after a failed founding. For main, only the
	// founder itself can. So its error stops the node. At the next start, the agent finds the interrupted
	// founding and sets RecoverMain (agent.go).
	if !isTemporary(err) || (sup.group == mainGroup && sup.node.catalog.Layout().Shards[0].Founder == id.get().ServerID) {
		return err
	}
	sup.warnings.warn("this node cannot take a replica of a shard now, and tries again", "group", sup.group, "error", err)
	remove := func() error {
		if !id.get().has(sup.group) {
			return nil
		}
		if err := id.markReplica(sup.group, id.get().Replica(sup.group).ServerID, func(r *ReplicaIdentity) { r.Removed = true }); err != nil {
			return err
		}
		return sup.open() // deletes the stores of a replica that is marked as removed
	}
	err = sup.busy(func() error { return sup.retry(remove) })
	chans.Pause(ctx, addAgainAfter)
	return err
}

// endIfUnwanted retires or removes a replica as the layout says. A layout that is older than
// the replica decides nothing: the node has lost its saved layout, and gets the newer one again.
func (sup *supervisor) endIfUnwanted(r *replica, l *layout.Layout) error {
	s := l.Shard(sup.group)
	switch {
	case l.Revision < sup.node.id.get().Replica(sup.group).Since: // the layout is older than the replica
	// A generation before Created belongs to a deleted shard that had the same group number.
	case l.Deleted(sup.group), s != nil && r.generation < s.Created:
		return r.leave("its shard was deleted")
	case s == nil: // the layout does not know the shard yet
	// A newer generation exists, or a recovery has given this one up and has not begun the next one yet.
	case r.generation < s.Generation, s.Recovery != 0 && !s.IsFounding():
		return r.retire()
	case !s.Lists(sup.node.opts.Name):
		if r.leaderHasEntries(r.ctx) { // otherwise the replica stays until a leader answers
			return r.leave("its shard has moved to other nodes")
		}
	case r.isOutgrown(): // the shard has grown too large while it was copied to this node
		return r.leave("the node has no room to complete its copy")
	}
	return nil
}

// replace closes a replica that has ended, and opens its successor if it is rebuilt.
func (sup *supervisor) replace(r *replica) error {
	n := sup.node
	if err := errors.Join(r.stop(), r.closeStores()); err != nil {
		n.log.Warn("a replica did not close cleanly", "group", sup.group, "error", err)
	}
	r.leaderChanged(transport.GroupInfo{Group: sup.group}, false)           // the closed replica knows no leader
	if old := n.id.get().Replica(sup.group); !old.Removed && !old.Retired { // so it has ended for a rebuild
		if sup.rebuilds++; sup.rebuilds > RebuildsMax {
			return fmt.Errorf("%w: the replica of group %d was rebuilt %d times: %s", ErrCorruptState, sup.group, RebuildsMax, old.Rebuild)
		}
	}
	// open puts a successor in the place of r. If r is still there, it was removed or has retired, and its stores
	// may now be the source.
	if err := sup.retry(sup.open); err != nil || sup.set.get(sup.group) != r {
		return err
	}
	sup.set.forget(sup.group)
	return sup.readSource()
}

// open carries out what the node's identity file says about the replica. If that is marked as removed, open
// deletes its stores, and if it has retired, open keeps them as the source. Otherwise open starts the replica,
// with empty stores if it is new or must be rebuilt, and puts it into the set in place of the old one.
func (sup *supervisor) open() error {
	r, err := sup.set.open(sup.group)
	if r != nil {
		sup.set.install(r)
	}
	return err
}

// addIfWanted founds the newest generation if this node is its founder. Otherwise it adds an empty replica
// if the layout plans one here.
//
// A new replica needs enough memory and disk space. If its shard is open, it also waits until the node
// receives no other replica. A shard that is not open does not wait for that: it serves no client until a
// majority of its nodes vote. Neither condition applies if the node has a source of the shard, because then
// it only gets back a replica that it has just lost.
func (sup *supervisor) addIfWanted(ctx context.Context, now fsm.Catalog, s *layout.Shard) error {
	id := sup.node.id.get()
	own := ReplicaIdentity{Generation: s.Generation, Since: now.Layout.Revision, Memory: s.Durability == api.DurabilityMemory}
	switch {
	case s.Founder == id.ServerID:
		// The founding waits until the source can be read. Founded has the last generation that this node began to
		// found.
		if sup.unread || id.Founded[sup.group] >= s.Generation {
			return nil // a second founding could make two groups of one generation
		}
		return sup.busy(func() error { return sup.found(ctx, now, own) })
	// No replica is planned here, or the generation was given up and the next one has not begun.
	case !s.Plans(id.Name), s.Recovery != 0 && !s.IsFounding():
		return nil
	case !id.hasSource(sup.group):
		// Each shard has its own supervisor. Without the lock, two could pass the check at the same time.
		sup.set.adding.Lock()
		defer sup.set.adding.Unlock()
		if (s.IsOpen() && slices.ContainsFunc(sup.set.all(), (*replica).isReceiving)) || !sup.hasSpace(now.Layout, s) {
			return nil
		}
		// Leaving has the nodes that give up their replicas, so this replica takes the place of one of them.
		// Until it votes, such a replica does not make its node unfit or not ready (Node.MovingIn).
		own.Moving = s.IsOpen() && len(s.Leaving) > 0
	}
	if err := sup.node.id.addReplica(sup.group, own, false); err != nil { // false: not as the founder
		return err
	}
	return sup.open()
}

// isReceiving reports whether the replica is still getting its data: its group has a leader, but the
// replica has not yet reached the entry that made it a member. An unfit replica does not count, because it
// makes no progress and must not hold up the next one.
func (r *replica) isReceiving() bool {
	lead, led := r.node.catalog.Lead(r.ID())
	return led && lead.Generation == r.generation && !r.hasEnded() && !r.member(r.ServerID()) && r.unfit() == nil
}
