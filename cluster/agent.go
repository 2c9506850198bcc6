package cluster

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/ferrymq/ferrymq/cluster/internal/chans"
	"github.com/ferrymq/ferrymq/cluster/internal/controller"
	"github.com/ferrymq/ferrymq/cluster/internal/link"
	"github.com/ferrymq/ferrymq/fsm/layout"
	"github.com/ferrymq/ferrymq/internal/sys/shortage"
)

// agent is the goroutine that makes a node follow the layout, the cluster's list of its nodes and shards.
// It does nothing in a cluster without a layout. After each change of the catalog, and regularly, it does
// the first of these that applies:
//
//  1. It stops the node if the layout has banned its data directory.
//  2. It recovers the shard main if `ferry cluster recover` has asked for that, or if this node was
//     interrupted while it founded a generation of main (found.go).
//  3. It asks the leader of main to enlist the node, if the layout lacks this data directory.
//  4. It starts a supervisor for each shard, and reports a new address or zone of the node.
type agent struct {
	node     *Node
	started  time.Time
	warnings rareWarnings // limits how often a warning is logged
}

// linksWait is how long after its start a node waits for links and leaders before it recovers main.
const linksWait = 5 * time.Second

// removalWait is how long a removed node waits for the leaders of its shards.
const removalWait = 10 * time.Second

const waitsForNodes = "the recovery of the cluster waits for nodes: start them, or stop this node and name them as lost too"

func (a *agent) run(ctx context.Context) {
	n := a.node
	for {
		changed := n.catalog.Changed() // before the layout is read, so that no change is missed
		var again <-chan time.Time
		if l := n.catalog.Layout(); l.Exists() && n.Err() == nil {
			switch err := a.follow(ctx, l); {
			// A shortage of the machine's resources may pass, so the agent tries again. It does not during a
			// recovery of main, where each attempt would begin another generation.
			case shortage.Is(err) && !n.id.get().RecoverMain:
				a.warnings.warn("this node cannot follow a change of the shards now, and tries again", "error", err)
			case err != nil:
				n.fail(err)
			}
			again = time.After(n.opts.MembershipEvery)
		}
		select {
		case <-changed:
		case <-again:
		case <-ctx.Done():
			return
		}
	}
}

// follow does the first of the four steps above that applies. Folder is the ID of a data directory.
func (a *agent) follow(ctx context.Context, l *layout.Layout) error {
	n := a.node
	own, listed := n.enlistment(), l.Node(n.opts.Name)
	switch {
	case l.Banned(own.Folder):
		return a.stopRemoved(ctx, l)
	case n.id.get().RecoverMain:
		return a.recoverMain(ctx)
	case a.foundingWasInterrupted(&l.Shards[0]):
		return n.id.update(func(id *Identity) { id.RecoverMain = true })
	case listed == nil || listed.Folder != own.Folder:
		a.enlist(ctx, own)
		return nil
	}
	// Save in the node's identity that the layout now decides which replicas it has, and forget the deleted shards.
	if err := errors.Join(n.id.markPlaced(), n.id.forgetFounded(l.Deleted)); err != nil {
		return err
	}
	n.replicas.keepAll(l) // starts the supervisors
	if listed.Addr != own.Addr || listed.Zone != own.Zone {
		a.enlist(ctx, own)
	}
	return nil
}

// stopRemoved stops a node whose directory the layout has banned. The ban may come from an outdated majority,
// so the directory is marked only if the leaders have all that its replicas have applied (history.go).
func (a *agent) stopRemoved(ctx context.Context, l *layout.Layout) error {
	n := a.node
	asking, cancel := context.WithTimeout(ctx, removalWait)
	defer cancel()
	listed := l.Node(n.opts.Name)
	givenUp := listed != nil && listed.Folder == n.ServerID() // by a recovery of main
	for _, r := range n.replicas.all() {
		// A deleted shard needs no check. After a recovery, `ferry doctor --removed` refuses by itself.
		if s := l.Shard(r.ID()); givenUp || l.Deleted(r.ID()) || (s != nil && (r.generation < s.Generation || s.Recovery != 0)) {
			continue
		}
		for !r.hasEnded() && !r.leaderHasEntries(asking) {
			switch {
			case ctx.Err() != nil, n.Err() != nil:
				return nil
			case !chans.Pause(asking, historyRetry):
				return errRemovedUnchecked
			}
		}
		if r.fsm.history.lacked.Load() { // the replica stops the node with the reason
			return nil
		}
	}
	n.removed()
	return nil
}

// foundingWasInterrupted reports whether this node has begun to found the newest generation of main, but
// has no replica with state of it, as after a crash. This node must then begin the next generation itself,
// because no other node could.
func (a *agent) foundingWasInterrupted(main *layout.Shard) bool {
	n, id := a.node, a.node.id.get()
	// Nothing was interrupted if another node is the founder, if this node has not begun the generation yet, or if
	// its supervisor is still at work.
	if main.Founder != id.ServerID || id.Founded[mainGroup] < main.Generation || n.replicas.holding(mainGroup).busy {
		return false
	}
	r := n.replicas.get(mainGroup)
	return r == nil || !r.hasState()
}

// enlistment returns what the layout should say of this node.
func (n *Node) enlistment() controller.Enlistment {
	return controller.Enlistment{Folder: n.ServerID(), Addr: n.opts.PeerAddr, Zone: n.opts.Zone}
}

// enlist asks the leader of main for a place in the layout.
func (a *agent) enlist(ctx context.Context, own controller.Enlistment) {
	lead, led := a.node.catalog.Lead(mainGroup)
	if !led { // main has no leader; the agent's next round tries again
		return
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	if _, err := link.Ask[controller.Enlistment, emptyReply](ctx, a.node.peers, lead.Node, controller.RequestEnlist, own); err != nil && !isLeaderless(err) {
		a.warnings.warn("this node is not in the layout of the cluster yet", "error", err)
	}
}

// recoverMain begins a generation of main on the node with its newest copy, as `ferry cluster recover`
// has decided. It first takes the newest layout and users of all nodes that are not lost.
//
// A result of nil does not mean that it is done. While Identity.RecoverMain stays set, the agent calls it
// again.
func (a *agent) recoverMain(ctx context.Context) error {
	n, lost := a.node, a.node.id.get().LostNodes
	// Start the supervisor of main. It reads the old data of main on this node, which NewestMain compares below.
	n.replicas.keep(mainGroup)
	finished := func(id *Identity) { id.RecoverMain, id.LostNodes = false, nil }
	asked := n.catalog.Layout() // the layout whose nodes are asked
	lead, led := n.catalog.Lead(mainGroup)
	// returned has the nodes that were named as lost, but are connected with their old data directories.
	returned := slices.DeleteFunc(slices.Clone(lost), func(node string) bool { return !n.catalog.Connected(asked.Node(node)) })
	switch {
	case len(lost) == 0: // an interrupted founding names no lost nodes, so there is nothing to check
	case time.Since(a.started) < linksWait: // too early to tell whether the lost nodes are really gone
		return nil
	case (led && asked.Shards[0].IsOpen()) || len(returned) > 0:
		n.log.Error("the recovery of the cluster is cancelled: main has a leader, or a lost node runs with its data", "leader", lead.Node, "not_lost", returned)
		return n.id.update(finished)
	// main has a leader in a generation that is not open yet, and that has no replica on a lost node.
	case led && !slices.ContainsFunc(lost, asked.Shards[0].Lists):
		return n.id.update(finished) // another node recovers main, and waits for this one to follow
	}
	// Compare exchanges the newer layout and users with a node. Every node that is not lost must answer.
	silent := slices.DeleteFunc(controller.Survivors(asked, lost), func(node string) bool { return n.catalog.Compare(ctx, node) == nil })
	if len(silent) > 0 {
		a.warnings.warn(waitsForNodes, "nodes", silent)
		return nil
	}
	best, known := n.controller.NewestMain(ctx, asked, lost)
	newest := n.catalog.Current()
	// Try again if a node has not reported its copy yet, or if the layout has changed: it may have further nodes.
	if !known || newest.Layout != asked {
		return nil
	}
	// The index 0 means that no node has a usable copy. That is an error if this node's copy is damaged.
	if damage := n.replicas.holding(mainGroup).damage; best.Best.Index == 0 && damage != nil {
		return fmt.Errorf("the shard main cannot be recovered, because no node has a copy that can be read: %w", damage)
	}
	own := n.enlistment()
	next, err := controller.NewMain(newest, layout.Node{Name: n.opts.Name, Folder: own.Folder, Addr: own.Addr, Zone: own.Zone}, best, lost, n.catalog.Capacities())
	if err != nil {
		return err
	}
	n.log.Warn("a new generation of the shard main begins on the node with its newest copy", "generation", next.Layout.Revision,
		"founder", best.Node, "source_index", best.Best.Index, "lost", lost)
	// This node saves the new layout. The others get it when they compare their catalogs.
	if err := n.catalog.Offer(next); err != nil {
		return err
	}
	return n.id.update(finished)
}
