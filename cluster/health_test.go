package cluster

import (
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/ferrymq/ferrymq/transport"
)

// member returns the status of a node as h reports it.
func (h *host) member(node string) transport.MemberInfo {
	members := h.Status().Groups[0].Members
	return members[slices.IndexFunc(members, func(m transport.MemberInfo) bool { return m.Node == node })]
}

func TestReturningNodeIsUnhealthyUntilItHasCaughtUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := &failingLog{}
		returns := ""
		s := newNodeSim(t, func(name string, o *NodeOptions) {
			if name != returns {
				return
			}
			open := o.OpenStores
			o.OpenStores = func(q StoreRequest, fatal func(error)) (GroupStores, error) {
				stores, err := open(q, fatal)
				log.LogStore, stores.Log = stores.Log, log
				return stores, err
			}
		})
		defer s.close()
		l := s.formed("a", "b", "c")
		h := s.others(l)[0]
		eventually(t, "all are healthy", func() bool { return l.member(h.name).Healthy })
		s.stop(h)
		for n := range uint64(2 * pilotTrailingMax) {
			if _, err := propose(l.Group(0), n); err != nil {
				t.Fatal(err)
			}
		}
		eventually(t, "the node is unhealthy", func() bool { return !l.member(h.name).Healthy })
		returns, log.fail = h.name, errors.New("the disk is slow")
		s.start(h)
		for range 2000 {
			if l.member(h.name).Healthy {
				t.Fatalf("healthy, %d entries behind", l.Group(0).raft.LastIndex()-h.Group(0).raft.LastIndex())
			}
			time.Sleep(time.Millisecond)
		}
		log.mu.Lock()
		log.fail = nil
		log.mu.Unlock()
		eventually(t, "it has caught up", func() bool { return l.member(h.name).Healthy })
	})
}

func TestUnfitReplicaIsNeitherHealthyNorReady(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newNodeSim(t, nil)
		defer s.close()
		l := s.formed("a", "b", "c")
		h := s.others(l)[0]
		time.Sleep(2 * pilotStableFor)
		if m := l.member(h.name); !m.Healthy || m.Unfit != "" || h.Unfit() != nil {
			t.Fatalf("%+v, %v", m, h.Unfit())
		}
		h.Group(0).fsm.cannotFollow.Store(true)
		time.Sleep(2 * pilotUpdateEvery)
		for _, asked := range []*host{l, h} {
			if m := asked.member(h.name); m.Healthy || m.Unfit != ErrCannotFollow.Error() {
				t.Errorf("%s reports %+v", asked.name, m)
			}
		}
		if !errors.Is(h.Unfit(), ErrCannotFollow) || h.Ready() {
			t.Errorf("unfit: %v, ready: %t", h.Unfit(), h.Ready())
		}
		if _, err := propose(l.Group(0), 1); err != nil {
			t.Fatal(err)
		}
		eventually(t, "it is fit again", func() bool { return l.member(h.name).Healthy && h.Ready() && h.Unfit() == nil })
	})
}

// lateLog takes some time for each write.
type lateLog struct {
	raft.LogStore
	takes time.Duration
}

func (l lateLog) StoreLogs(entries []*raft.Log) error {
	time.Sleep(l.takes)
	return l.LogStore.StoreLogs(entries)
}

func TestNodesStayHealthyWhenLeadershipIsTransferred(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newNodeSim(t, func(name string, o *NodeOptions) {
			open, takes := o.OpenStores, time.Millisecond
			if name == "c" { // the others commit the first entry of a term without it
				takes = 50 * time.Millisecond
			}
			o.OpenStores = func(q StoreRequest, fatal func(error)) (GroupStores, error) {
				stores, err := open(q, fatal)
				stores.Log = lateLog{stores.Log, takes}
				return stores, err
			}
		})
		defer s.close()
		l := s.formed("a", "b", "c")
		for range 5 {
			time.Sleep(2 * pilotStableFor)
			to := s.others(l)[0]
			if _, err := l.Control(t.Context(), transport.Control{Kind: ControlTransferLeader, Node: to.name}); err != nil {
				t.Fatal(err)
			}
			eventually(t, "the named node leads", func() bool { _, self := to.Group(0).Leader(); return self })
			l = to
			for range 100 {
				if status := l.Status().Groups[0]; status.FailureTolerance() != 1 {
					t.Fatalf("%+v", status.Members)
				}
				time.Sleep(10 * time.Millisecond)
			}
		}
	})
}
