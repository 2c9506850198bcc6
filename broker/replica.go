package broker

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ferrymq/ferrymq/broker/internal/dispatch"
	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// replica holds the broker's parts for one group of this node.
type replica struct {
	id         uint32
	group      *currentGroup
	dispatcher *dispatch.Dispatcher

	leases leaseStarts
	missed missWatch
	health replicaHealth
}

func newReplica(g Group) *replica {
	rep := &replica{id: g.ID(), group: new(currentGroup)}
	rep.group.set(g)
	return rep
}

// currentGroup is a Group that a rebuilt one can replace. So the dispatcher, its handles and their
// connections outlive a rebuild, but the state may go back to an empty one between two calls.
type currentGroup struct{ current atomic.Pointer[Group] }

func (c *currentGroup) set(g Group) { c.current.Store(&g) }
func (c *currentGroup) get() Group  { return *c.current.Load() }

func (c *currentGroup) ID() uint32                          { return c.get().ID() }
func (c *currentGroup) Leader() (transport.GroupInfo, bool) { return c.get().Leader() }
func (c *currentGroup) View(f func(*fsm.View))              { c.get().View(f) }
func (c *currentGroup) Verify(ctx context.Context) error    { return c.get().Verify(ctx) }
func (c *currentGroup) Lag() uint64                         { return c.get().Lag() }
func (c *currentGroup) SlowLog() (bool, time.Duration)      { return c.get().SlowLog() }
func (c *currentGroup) Now() command.Clock                  { return c.get().Now() }

func (c *currentGroup) Propose(commands []byte, count int) func() (fsm.Applied, error) {
	return c.get().Propose(commands, count)
}

// replicas has the replicas of this node.
type replicas struct {
	mu   sync.Mutex                 // held by writers
	list atomic.Pointer[[]*replica] // ordered by group; replaced, never changed
}

// all returns the replicas, ordered by group.
func (s *replicas) all() []*replica {
	if list := s.list.Load(); list != nil {
		return *list
	}
	return nil
}

// get returns the replica of a group, or nil.
func (s *replicas) get(group uint32) *replica {
	for _, rep := range s.all() {
		if rep.id == group {
			return rep
		}
	}
	return nil
}

// find returns the replica of a group, or an error for a client.
func (s *replicas) find(group uint32) (*replica, error) {
	if rep := s.get(group); rep != nil {
		return rep, nil
	}
	return nil, transport.Errorf(api.CodeNotFound, "this node has no replica of group %d", group)
}

func (s *replicas) add(rep *replica) {
	s.mu.Lock()
	defer s.mu.Unlock()
	list := append(slices.Clone(s.all()), rep)
	slices.SortFunc(list, func(a, b *replica) int { return cmp.Compare(a.id, b.id) })
	s.list.Store(&list)
}

func (s *replicas) remove(rep *replica) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.list.Store(new(slices.DeleteFunc(slices.Clone(s.all()), func(x *replica) bool { return x == rep })))
}

// leaders returns the leaders of the groups.
func (s *replicas) leaders() (infos []transport.GroupInfo) {
	for _, rep := range s.all() {
		info := rep.dispatcher.Status().Info
		info.Group = rep.id
		infos = append(infos, info)
	}
	return infos
}

func (rep *replica) setLeader(info transport.GroupInfo, self bool) {
	rep.missed.setLeader(rep.group, self) // before the first entry with messages
	rep.dispatcher.SetLeader(info, self)
}

func (rep *replica) route() (_ dispatch.Route, leader string) {
	s := rep.dispatcher.Status()
	return s.Route, s.Info.Leader
}

// leads reports whether this node leads the group.
func (rep *replica) leads() bool { return rep.dispatcher.Status().Route == dispatch.Leads }

// handles returns the handles of this node's clients that have not ended and are not replaced.
func (rep *replica) handles() (all []*handle) {
	for _, h := range rep.dispatcher.Handles() {
		all = append(all, ownerOf(h))
	}
	return all
}

func indexOf(g Group) (index uint64) {
	g.View(func(s *fsm.View) { index = s.Index() })
	return index
}

func hasVersion(g Group, v command.Version) (ok bool) {
	g.View(func(s *fsm.View) { ok = s.Version() >= v })
	return ok
}
