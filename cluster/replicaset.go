package cluster

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/ferrymq/ferrymq/transport"
)

// RebuildsMax is how often a process rebuilds its replica of a group. If the replica still cannot
// follow, an operator has to look for the reason.
const RebuildsMax = 3

// replicaSet opens and closes the replicas of a node. Each group has one goroutine, keep, which
// replaces its replica when that has ended. The identity records every step first, so a start
// completes an interrupted change.
type replicaSet struct {
	node *Node

	// The list is ordered by group. It is never changed, but replaced with mu held. A replica that is
	// rebuilt stays in it until its successor is open, so the main group is always there.
	list atomic.Pointer[[]*replica]

	mu      sync.Mutex
	running bool          // from start to stop
	stopped chan struct{} // closed by stop
	keepers sync.WaitGroup
}

func newReplicaSet(n *Node) *replicaSet {
	s := &replicaSet{node: n, stopped: make(chan struct{})}
	s.list.Store(new([]*replica))
	return s
}

// all returns the replicas, ordered by group.
func (s *replicaSet) all() []*replica { return *s.list.Load() }

// get returns the replica of a group, or nil.
func (s *replicaSet) get(group uint32) *replica {
	for _, r := range s.all() {
		if r.ID() == group {
			return r
		}
	}
	return nil
}

// set replaces the replica of a group. With nil, it removes the group.
func (s *replicaSet) set(group uint32, r *replica) {
	s.mu.Lock()
	defer s.mu.Unlock()
	list := slices.DeleteFunc(slices.Clone(s.all()), func(old *replica) bool { return old.ID() == group })
	if r != nil {
		list = append(list, r)
	}
	slices.SortFunc(list, func(a, b *replica) int { return cmp.Compare(a.ID(), b.ID()) })
	s.list.Store(&list)
}

// openAll opens the replicas that the identity has.
func (s *replicaSet) openAll() error {
	for _, group := range s.node.id.get().groups() {
		r, err := s.open(group)
		if err != nil {
			return err
		}
		s.set(group, r)
	}
	return nil
}

// open opens the replica of a group, or returns nil if it was removed. If its stores have lost
// acknowledged entries or a vote, open wipes them and tries again. A node that is rebuilt as a whole
// gets ErrRebuild instead.
func (s *replicaSet) open(group uint32) (*replica, error) {
	r, err := s.openOnce(group)
	if !errors.Is(err, ErrRebuild) {
		return r, err
	}
	id := s.node.id
	switch alone, saved := id.markRebuild(group, id.get().Replica(group).ServerID, err); {
	case !alone:
		return nil, errors.Join(err, saved)
	case saved != nil:
		return nil, saved
	}
	if r, err = s.openOnce(group); errors.Is(err, ErrRebuild) {
		return nil, fmt.Errorf("the empty stores of group %d cannot be used: %v", group, err) // no reason to wipe the node
	}
	return r, err
}

func (s *replicaSet) openOnce(group uint32) (*replica, error) {
	n := s.node
	if old := n.id.get().Replica(group); !old.usable() {
		if old.Rebuild != "" {
			n.log.Warn("wiping a replica to rebuild it", "group", group, "reason", old.Rebuild, "old_server_id", old.ServerID)
		}
		wipe := n.opts.WipeStores
		if old.Removed {
			wipe = n.opts.DeleteStores
		}
		if err := n.id.wipeReplica(group, wipe); err != nil || old.Removed {
			return nil, err
		}
	}
	r, err := openReplica(n, group, n.id.get().Replica(group).ServerID)
	if err != nil {
		return nil, err
	}
	// Save this before the replica votes or acknowledges entries: if a store is missing
	// at a later start, it was lost and is not new.
	if err := n.id.update(func(id *Identity) { id.setStored(group, true) }); err != nil {
		return nil, errors.Join(err, r.stop(), r.closeStores())
	}
	return r, nil
}

// start starts the replicas that are open.
func (s *replicaSet) start() {
	for _, r := range s.all() {
		r.start()
		s.keepers.Go(func() { s.keep(r) })
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.running = true
}

// add implements Node.AddReplica.
func (s *replicaSet) add(group uint32) (*replica, error) {
	if !s.beginChange() {
		return nil, ErrClosed
	}
	defer s.keepers.Done()
	n := s.node
	// A main replica that was rebuilt alone does not know the version yet.
	if v := s.get(mainGroup).MachineVersion(); !v.AllowsShards() && len(n.id.get().Replicas) == 0 {
		return nil, fmt.Errorf("%w: machine version %d allows no further groups", ErrTooOld, v)
	}
	if s.get(group) != nil { // also one that was removed, and is still closing
		return nil, fmt.Errorf("%w: group %d", ErrHasReplica, group)
	}
	if err := n.id.addReplica(group); err != nil {
		return nil, err
	}
	r, err := s.open(group)
	if err != nil {
		n.fail(err) // the identity has the replica, so the next start opens it
		return nil, err
	}
	s.install(r)
	s.keepers.Go(func() { s.keep(r) })
	return r, nil
}

// beginChange reports whether the node runs. If so, stop waits for a call of keepers.Done.
func (s *replicaSet) beginChange() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.running {
		s.keepers.Add(1)
	}
	return s.running
}

// install starts a replica that was opened while the node runs.
func (s *replicaSet) install(r *replica) {
	s.node.handler.ReplicaOpened(r.Group)
	r.start()
	s.set(r.ID(), r)
}

// keep replaces each replica of a group that ends, until one is removed or the node stops.
func (s *replicaSet) keep(r *replica) {
	n, group := s.node, r.ID()
	for rebuilds := 0; ; rebuilds++ {
		select {
		case <-r.ended:
		case <-s.stopped:
			return
		}
		if err := errors.Join(r.stop(), r.closeStores()); err != nil {
			n.log.Warn("a replica did not close cleanly before it is wiped", "group", group, "error", err)
		}
		r.leaderChanged(transport.GroupInfo{Group: group}, false)
		if old := n.id.get().Replica(group); !old.Removed && rebuilds == RebuildsMax {
			n.fail(fmt.Errorf("%w: the replica of group %d was rebuilt %d times: %s", ErrCorruptState, group, rebuilds, old.Rebuild))
			return
		}
		var err error
		switch r, err = s.open(group); {
		case err != nil:
			n.fail(err)
			return
		case r == nil:
			s.forget(group)
			return
		}
		s.install(r)
	}
}

// forget reports a removed replica to the handler, and drops its metrics.
func (s *replicaSet) forget(group uint32) {
	n := s.node
	n.handler.ReplicaRemoved(group)
	n.opts.Metrics.forgetGroup(group)
	// This node cannot reach the leader of the group any more to detach the sessions of its clients.
	// The leader does that by itself when the link ends.
	n.peers.Reconnect()
	s.set(group, nil)
}

// stop waits for the changes in progress, and then stops all replicas at once. Their stores stay open.
func (s *replicaSet) stop() error {
	s.mu.Lock()
	s.running = false
	s.mu.Unlock()
	close(s.stopped)
	s.keepers.Wait()
	all := s.all()
	errs := make([]error, len(all))
	var wg sync.WaitGroup
	for i, r := range all {
		wg.Go(func() { errs[i] = r.stop() })
	}
	wg.Wait()
	return errors.Join(errs...)
}
