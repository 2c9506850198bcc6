package cluster

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/cluster/internal/chans"
	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/body"
	"github.com/ferrymq/ferrymq/transport/api"
)

// A shard begins a new generation when it is created, recovered or restored. A generation is a new Raft
// group, which one node, its founder, starts as the only voter. The other nodes join it with empty
// replicas. This file writes the founder's first snapshot, which is either empty or made from its source:
// the stores that a retired or crashed replica has left on this node (source.go).
//
// A founder never starts a shard empty if the shard must have data (Shard.NeedsSource), nor main if its
// source is damaged. A replica that gets no first snapshot has no voters, and so never leads.
//
// A founder notes the generation before it starts, and never starts it twice: that could make two groups.

// droppedNamed is how many dropped queues a note names, and how many queues with lost messages get a note.
const droppedNamed = 20

// found starts a generation of the shard with this node as its only voter, from the source if there is one.
// It first saves in the identity that this founding has begun, so that it is never repeated. A crash then
// leaves an empty replica without a leader, and another generation begins. The controller begins it, or for
// main the node's agent (agent.go). now is the current catalog, and own is the identity of the new replica.
func (sup *supervisor) found(ctx context.Context, now fsm.Catalog, own ReplicaIdentity) error {
	n, s := sup.node, now.Layout.Shard(sup.group)
	at := sup.held.Load().source // where the log of the source ends; index 0: there is none
	// s.Created is the shard's first generation. An older source belongs to another shard with the same group number.
	hasSource := at.Index > 0 && at.Generation >= s.Created
	if s.NeedsSource && !hasSource && sup.group != mainGroup {
		return nil // the controller looks for a node that has one; it does not do that for main
	}
	if err := n.id.addReplica(sup.group, own, true); err != nil { // true: this node founds the generation
		return err
	}
	// The wipe gives the new replica empty stores and its server ID. It leaves the source alone.
	if err := n.id.wipeReplica(sup.group, n.opts.WipeStores); err != nil {
		return err
	}
	var err error
	if hasSource {
		err = sup.foundFromSource(ctx, now)
	} else if damagedMain := sup.group == mainGroup && sup.held.Load().damage != nil; !s.NeedsSource && !damagedMain {
		// The shard may start empty. There is no earlier log (last index 0), and no queue to drop (nil).
		empty := &StoppedReplica{State: fsm.New(sup.group)}
		if _, err = empty.State.StartGeneration(now, 0, time.Now().UnixMilli()); err == nil {
			err = sup.writeGeneration(empty, nil)
		}
	}
	if err := errors.Join(err, ctx.Err()); err != nil {
		return fmt.Errorf("found generation %d of shard %s: %w", s.Generation, s.Name, err)
	}
	if err := sup.open(); err != nil {
		return err
	}
	if r := sup.set.get(sup.group); r != nil && r.hasState() { // without a first snapshot, nothing was founded
		n.log.Info("founded a generation of a shard", "shard", s.Name, "group", sup.group, "generation", s.Generation, "source_index", at.Index)
		r.electNow()
	}
	return nil
}

// foundFromSource writes the first snapshot of a generation from the source and the other copies. If
// they cannot be used, it leaves the replica empty.
func (sup *supervisor) foundFromSource(ctx context.Context, now fsm.Catalog) error {
	s := now.Layout.Shard(sup.group)
	// Recovery != 0 means that main has lost its majority. Starting from an older copy would lose entries.
	if sup.group == mainGroup && s.Recovery != 0 && !sup.staysNewest(ctx, s.Generation) {
		return nil
	}
	// err is about reading the source, and writeErr about writing the new stores. Only err can give the source up.
	var writeErr error
	err := sup.withSource(func(stores Stores) error {
		source, err := ReadReplica(ctx, sup.group, stores, sup.node.log, sup.otherNodes(ctx, s.Generation))
		if err != nil {
			return err
		}
		ending := source.State.SessionLosses()
		dropped, err := source.State.StartGeneration(now, source.LastIndex, time.Now().UnixMilli())
		if err == nil {
			writeErr = sup.writeGeneration(source, describeLosses(source.Lost, dropped, ending))
		}
		return err
	})
	switch {
	case errors.Is(err, errBorrow), errors.Is(writeErr, body.ErrSegment):
		// Another copy did not answer, or a body file turned out to be damaged during the write. The source stays
		// usable. With nil, found opens the empty replica, and the next generation tries again.
		sup.node.log.Warn("the recovery of a shard was interrupted, and begins again", "group", sup.group, "error", errors.Join(err, writeErr))
		return nil
	case isTemporary(err): // such as a lack of memory or open files, which says nothing about the source
		return err
	case err != nil && ctx.Err() == nil:
		sup.giveUpSource(err) // it is damaged, so the next generation starts from another node's copy
	}
	return writeErr
}

// staysNewest waits until all replicas of main have retired, and reports whether this node's source is
// still the newest copy. Only main needs this check: its founder was chosen while the replicas still ran.
func (sup *supervisor) staysNewest(ctx context.Context, generation uint64) bool {
	n := sup.node
	// The wait also ends if the generation gets a leader or is replaced. pending has the nodes that it still waits for.
	for began := time.Now(); sup.founding(generation) != nil; {
		switch best, pending := n.controller.RetiredMain(ctx, n.catalog.Layout()); {
		case len(pending) == 0: // no old replica can confirm entries any more, so best is final
			return best.Best.Compare(sup.held.Load().source) <= 0
		case time.Since(began) > linksWait: // until then, the links may just not be up yet
			sup.warnings.warn(waitsForNodes, "nodes", pending)
		}
		if !chans.Pause(ctx, askAgainIn) {
			break
		}
	}
	return false
}

// writeGeneration writes the first snapshot of a generation to the empty stores of the replica. notes tell the
// operator what the state has lost.
func (sup *supervisor) writeGeneration(source *StoppedReplica, notes []string) error {
	n := sup.node
	own := n.id.get().Replica(sup.group)
	stores, err := n.opts.OpenStores(StoreRequest{Group: sup.group, ServerID: own.ServerID, Memory: own.Memory}, n.fail)
	if err != nil {
		return err
	}
	err = stores.Stable.SetUint64(generationKey, own.Generation)
	if err == nil {
		err = source.writeAsOnlyVoter(stores.Stores, own.ServerID, n.opts.PeerAddr)
	}
	if err := errors.Join(err, stores.close()); err != nil {
		return err
	}
	if source.Borrowed > 0 {
		n.log.Warn("the recovery of a shard has replaced damaged messages with the copies of other nodes", "group", sup.group, "messages", source.Borrowed)
	}
	for _, note := range notes {
		n.log.Warn("the recovery of a shard has dropped data", "group", sup.group, "note", note)
	}
	sup.change(func(h *holding) { h.notes = notes }) // the node reports them to the controller
	// From now on, missing stores count as lost, not as new (Identity.HasStores).
	return n.id.update(func(id *Identity) { id.setStored(sup.group, true) })
}

// describeLosses returns notes for the operator on the queues and messages that a recovery could not keep. dropped
// is from StartGeneration, and ending from SessionLosses.
func describeLosses(lost []fsm.LostMessages, dropped []string, ending string) (notes []string) {
	for line := range strings.Lines(ending) {
		notes = append(notes, strings.TrimSpace(line))
	}
	if n := len(dropped); n > 0 {
		notes = append(notes, fmt.Sprintf("%d queues and topics were dropped, because their deletion was lost and their names belong to other shards now: %s",
			n, strings.Join(dropped[:min(n, droppedNamed)], ", ")))
	}
	for _, q := range lost[:min(len(lost), droppedNamed)] {
		notes = append(notes, fmt.Sprintf("%s of queue %s had no intact body in any copy, and are lost", api.Count(len(q.IDs), "message"), q.Queue))
	}
	return notes
}
