package broker

import (
	"github.com/ferrymq/ferrymq/broker/internal/dispatch"
	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// replica holds the broker's parts for one group of this node.
type replica struct {
	id         uint32
	group      Group
	dispatcher *dispatch.Dispatcher

	leases leaseStarts
	missed missWatch
	health replicaHealth
}

// replicas has the replicas of this node by group. It does not change after New.
type replicas map[uint32]*replica

// find returns the replica of a group, or an error for a client.
func (all replicas) find(group uint32) (*replica, error) {
	if rep := all[group]; rep != nil {
		return rep, nil
	}
	return nil, transport.Errorf(api.CodeNotFound, "this node has no replica of group %d", group)
}

// leaders returns the leaders of the groups.
func (all replicas) leaders(groups []Group) []transport.GroupInfo {
	infos := make([]transport.GroupInfo, 0, len(groups))
	for _, g := range groups {
		info := all[g.ID()].dispatcher.Status().Info
		info.Group = g.ID()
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
