package cluster

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/transport/api"
)

// droppedNamed is how many of the dropped queues a note names.
const droppedNamed = 20

// found starts a generation of the shard with this node as its only voter, from the source if
// there is one. The identity first notes that, so a crash leaves an empty replica without a
// leader, and the controller begins another generation.
func (k *keeper) found(ctx context.Context, now fsm.Catalog, own ReplicaIdentity) error {
	n, s := k.node, now.Layout.Shard(k.group)
	at := k.held.Load().source
	hasSource := at.Index > 0 && at.Generation >= s.Created
	if err := k.checkMain(); err != nil {
		return err
	}
	if s.NeedsSource && !hasSource {
		return nil // the controller looks for a node that has one
	}
	if err := n.id.addReplica(k.group, own, true); err != nil {
		return err
	}
	if err := n.id.wipeReplica(k.group, n.opts.WipeStores); err != nil {
		return err
	}
	var written error
	write := func(source *StoppedReplica) error {
		dropped, err := fsm.StartGeneration(source.State, now, source.LastIndex, time.Now().UnixMilli())
		if err == nil {
			written = k.writeGeneration(source, dropped)
		}
		return err
	}
	if !hasSource {
		if err := write(&StoppedReplica{State: fsm.New(k.group)}); err != nil {
			return err
		}
	} else if err := k.readAll(ctx, write); isTemporary(err) {
		return err
	} else if err != nil && ctx.Err() == nil {
		k.giveUpSource(err)
	}
	if err := errors.Join(written, k.checkMain(), ctx.Err()); err != nil {
		return fmt.Errorf("found generation %d of shard %s: %w", s.Generation, s.Name, err)
	}
	if err := k.open(); err != nil {
		return err
	}
	if r := k.set.get(k.group); r != nil && r.hasState() {
		n.log.Info("founded a generation of a shard", "shard", s.Name, "group", k.group, "generation", s.Generation, "source_index", at.Index)
		if err := r.startElection(); err != nil { // or it begins after the heartbeat timeout
			n.log.Debug("could not start an election", "group", k.group, "error", err)
		}
	}
	return nil
}

// checkMain returns an error if main would have to be founded without its damaged source. Unlike
// for other shards, no controller could choose another founder.
func (k *keeper) checkMain() error {
	if k.group != mainGroup || k.damage == nil {
		return nil
	}
	return fmt.Errorf("the shard main cannot be recovered from the data of this node, so try another one: %w", k.damage)
}

// readAll calls f with the whole state of the source, whose bodies can be read during the call.
func (k *keeper) readAll(ctx context.Context, f func(*StoppedReplica) error) error {
	return k.withSource(func(stores Stores) error {
		source, err := ReadReplica(ctx, k.group, stores, k.node.log)
		if err != nil {
			return err
		}
		return f(source)
	})
}

// writeGeneration writes the first snapshot of a generation to the empty stores of the replica.
func (k *keeper) writeGeneration(source *StoppedReplica, dropped []string) error {
	n := k.node
	own := n.id.get().Replica(k.group)
	stores, err := n.opts.OpenStores(StoreRequest{Group: k.group, ServerID: own.ServerID, Memory: own.Memory}, n.fail)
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
	notes := describeLosses(source.Lost, dropped)
	for _, note := range notes {
		n.log.Warn("the recovery of a shard has dropped data", "group", k.group, "note", note)
	}
	k.change(func(h *holding) { h.notes = notes })
	return n.id.update(func(id *Identity) { id.setStored(k.group, true) })
}

func describeLosses(lost []fsm.LostMessages, dropped []string) (notes []string) {
	if n := len(dropped); n > 0 {
		notes = append(notes, fmt.Sprintf("%d queues and topics were dropped, because their deletion was lost and their names belong to other shards now: %s",
			n, strings.Join(dropped[:min(n, droppedNamed)], ", ")))
	}
	for _, q := range lost[:min(len(lost), droppedNamed)] {
		notes = append(notes, fmt.Sprintf("%s of queue %s had damaged bodies, and are lost", api.Count(len(q.IDs), "message"), q.Queue))
	}
	return notes
}
