package cluster

import (
	"errors"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/ferrymq/ferrymq/cluster/internal/chans"
	"github.com/ferrymq/ferrymq/cluster/internal/raftio"
	"github.com/ferrymq/ferrymq/cluster/internal/testkit"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/testkit/memnet"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// host is a node's machine. Its first fields survive the node's process.
type host struct {
	name  string
	at    string // address in the network; default: name
	meta  *MemoryMeta
	log   *raft.InmemStore
	snaps raft.SnapshotStore
	wiped int
	more  *furtherStores // of the other groups, and the sources

	*Node
	mux    *transport.Mux
	served chan error
	events *recorder
}

// Ready reports whether the node can serve all its groups.
func (h *host) Ready() bool {
	return !slices.ContainsFunc(h.Groups(), func(g *Group) bool { return h.NotReady(g.ID()) != nil })
}

// recorder records the events of a node's links and groups.
type recorder struct {
	testkit.Links

	mu     sync.Mutex
	leader map[uint32]leaderState
	groups map[uint32]*Group

	proposing chans.Mutex // calls of Group.Propose must not overlap
}

func (r *recorder) ReplicaOpened(g *Group) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.groups[g.ID()] = g
}

func (r *recorder) ReplicaRemoved(group uint32) {
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.groups, group)
	delete(r.leader, group)
}

func (r *recorder) LeaderChanged(g *Group, info transport.GroupInfo, self bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.groups[g.ID()] != g {
		panic("LeaderChanged for a replica that is not the last one opened")
	}
	r.leader[g.ID()] = leaderState{info, self}
}

func (r *recorder) CatalogChanged() {}

func (r *recorder) Propose(group uint32, x command.Command) <-chan transport.Result {
	result := make(chan transport.Result, 1)
	r.mu.Lock()
	g := r.groups[group]
	r.mu.Unlock()
	if g == nil {
		result <- transport.Result{Code: api.CodeNoLeader}
		return result
	}
	r.proposing.Lock()
	wait := g.Propose(command.Append(nil, x), 1)
	r.proposing.Unlock()
	go func() {
		if applied, err := wait(); err != nil {
			result <- transport.Result{Code: transport.AsError(err).Code}
		} else {
			x := applied.Results[0]
			result <- transport.Result{Code: x.Code, Cause: x.Cause, Value: x.Value, Detail: x.Detail, Index: x.Index}
		}
	}()
	return result
}

type nodeSim struct {
	t       *testing.T
	network *memnet.Network
	hub     *MemoryDiscovery
	hosts   map[string]*host
	tweak   func(name string, o *NodeOptions)

	isolated map[string]bool // see cutOff
}

func newNodeSim(t *testing.T, tweak func(name string, o *NodeOptions)) *nodeSim {
	return &nodeSim{t: t, network: memnet.NewNetwork(), hub: &MemoryDiscovery{}, hosts: make(map[string]*host), tweak: tweak, isolated: make(map[string]bool)}
}

// add makes a host with an empty disk and starts its node.
func (s *nodeSim) add(name string) *host {
	s.t.Helper()
	h := &host{name: name, meta: &MemoryMeta{}, log: raft.NewInmemStore(), snaps: &memorySnapshots{}}
	s.hosts[name] = h
	s.start(h)
	return h
}

func (s *nodeSim) start(h *host) {
	s.t.Helper()
	if err := s.tryStart(h); err != nil {
		s.t.Fatal(err)
	}
}

func (s *nodeSim) tryStart(h *host) error {
	if h.at == "" {
		h.at = h.name
	}
	if h.more == nil {
		h.more = newFurtherStores()
	}
	network := s.network.Host(h.at)
	l, err := network.Listen(h.at + ":7700")
	if err != nil {
		return err
	}
	h.mux = transport.NewMux(l, transport.MuxOptions{})
	h.events = &recorder{leader: make(map[uint32]leaderState), groups: make(map[uint32]*Group), proposing: chans.NewMutex()}
	o := NodeOptions{
		Name: h.name, Meta: h.meta, Mux: h.mux, Network: network,
		PeerAddr: h.at + ":7700", ClientAddr: "client." + h.name + ":7700",
		OpenStores: h.openStores, WipeStores: h.wipeStores, KeepStores: h.keepStores, DropSource: h.more.dropSource,
		Discovery: s.hub.Of(h.name), Expect: 3,
		Logger: testLogger(),
	}
	if s.tweak != nil {
		s.tweak(h.name, &o)
	}
	h.served = make(chan error, 1)
	go func(m *transport.Mux, served chan error) { served <- m.Serve() }(h.mux, h.served)
	h.Node, err = NewNode(o)
	if err != nil {
		return errors.Join(err, h.mux.Close())
	}
	for _, g := range h.Groups() {
		h.events.ReplicaOpened(g)
	}
	h.Node.Start(h.events)
	return nil
}

// stop shuts a node down.
func (s *nodeSim) stop(h *host) {
	s.t.Helper()
	if h.Node == nil {
		return
	}
	if err := h.Node.Close(); err != nil {
		s.t.Errorf("close %s: %v", h.name, err)
	}
	if err := h.mux.Close(); err != nil {
		s.t.Errorf("close the port of %s: %v", h.name, err)
	}
	<-h.served
	for _, b := range h.events.Broken() {
		s.t.Errorf("%s: %s", h.name, b)
	}
	h.Node = nil
}

func (s *nodeSim) close() {
	s.t.Helper()
	s.network.HealAll()
	for _, name := range s.names() {
		s.stop(s.hosts[name])
	}
	time.Sleep(2 * raftio.IOTimeout) // until all requests of raft's transport have timed out
}

func (s *nodeSim) names() []string {
	var out []string
	for name := range s.hosts {
		out = append(out, name)
	}
	slices.Sort(out)
	return out
}

// leader waits for a leader of group 0 that serves requests, and returns it.
func (s *nodeSim) leader() *host {
	s.t.Helper()
	return s.leaderOf(mainGroup)
}

func (s *nodeSim) leaderOf(group uint32) *host {
	s.t.Helper()
	var found *host
	eventually(s.t, "a leader", func() bool {
		for _, h := range s.hosts {
			if h.Node == nil || s.isolated[h.name] || h.Group(group) == nil {
				continue
			}
			if _, self := h.Group(group).Leader(); self {
				found = h
				return true
			}
		}
		return false
	})
	return found
}

func (s *nodeSim) others(not *host) (out []*host) {
	for _, name := range s.names() {
		if h := s.hosts[name]; h != not && h.Node != nil {
			out = append(out, h)
		}
	}
	return out
}

// voters returns the names of the group's voters as a node sees them.
func voters(n *Node) (out []string) {
	for _, s := range n.Group(0).servers() {
		if s.Suffrage == raft.Voter {
			out = append(out, nodeOf(s.ID))
		}
	}
	slices.Sort(out)
	return out
}

func (s *nodeSim) formed(names ...string) *host {
	s.t.Helper()
	for _, name := range names {
		s.add(name)
	}
	l := s.leader()
	eventually(s.t, "all are ready", func() bool {
		for _, h := range s.hosts {
			if !h.Ready() || !slices.Equal(voters(h.Node), names) {
				return false
			}
		}
		return true
	})
	return l
}
