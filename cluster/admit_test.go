package cluster

import (
	"errors"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/cluster/internal/raftio"
	"github.com/ferrymq/ferrymq/server/secure"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/certs"
)

// staleDiscovery is gossip that keeps reporting outdated members.
type staleDiscovery struct {
	Discovery
	stale *atomic.Bool
	known []Found
}

func (d *staleDiscovery) Members() []Found {
	if !d.stale.Load() || d.known == nil {
		d.known = d.Discovery.Members()
	}
	return d.known
}

func staleSim(t *testing.T) (*nodeSim, *atomic.Bool) {
	stale := new(atomic.Bool)
	return newNodeSim(t, func(_ string, o *NodeOptions) {
		o.Discovery = &staleDiscovery{Discovery: o.Discovery, stale: stale}
	}), stale
}

// linked reports whether the host is linked with each of the others, in both
// directions.
func linked(h *host, others ...*host) bool {
	for _, x := range others {
		if !x.Peers().Up(h.name) || !h.Peers().Up(x.name) || x.Peers().Link(h.name).Hello().ServerID != h.ServerID() {
			return false
		}
	}
	return true
}

func TestNodeAtANewAddressIsBackSoon(t *testing.T) {
	for _, name := range []string{"a", "b", "c"} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, stale := staleSim(t)
				defer s.close()
				s.formed("a", "b", "c")
				stale.Store(true)
				h := s.hosts[name]
				s.stop(h)
				if _, err := propose(s.leader().Group(0), 1); err != nil {
					t.Fatal(err)
				}
				h.at = "elsewhere"
				s.start(h)
				began := time.Now()
				eventually(t, "it is back", func() bool {
					return h.Ready() && sessions(h.Group(0)) == 1 && linked(h, s.others(h)...)
				})
				if took := time.Since(began); took > 3*time.Second {
					t.Errorf("back after %v", took)
				}
				eventually(t, "its address in the configuration", func() bool {
					return slices.ContainsFunc(s.leader().Group(0).servers(), func(x raft.Server) bool {
						return x.Address == raftio.Addr(h.ServerID(), "elsewhere:7700")
					})
				})
			})
		})
	}
}

func TestSingleNodeThatMovedGivesNewMembersItsAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newNodeSim(t, func(name string, o *NodeOptions) { o.Expect = map[string]int{"a": 1}[name] })
		defer s.close()
		a := s.formed("a")
		s.stop(a)
		a.at = "elsewhere"
		s.start(a)
		b := s.add("b")
		eventually(t, "b has the new address of a", func() bool {
			return b.Ready() && slices.ContainsFunc(b.Group(0).servers(), func(x raft.Server) bool {
				return x.Address == raftio.Addr(a.ServerID(), "elsewhere:7700")
			})
		})
	})
}

// The links of a machine that vanished look alive for a moment.
func TestNodeMovesBeforeItsLinksEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, stale := staleSim(t)
		defer s.close()
		s.formed("a", "b", "c")
		time.Sleep(2 * defaultMembershipEvery) // discovery knows the metadata of each node
		stale.Store(true)
		for _, name := range []string{"a", "c"} {
			gone := s.hosts[name]
			for _, x := range s.others(gone) {
				s.network.Cut(gone.at, x.at)
			}
			moved := &host{name: name, at: name + "2", meta: gone.meta, log: raft.NewInmemStore(), snaps: gone.snaps}
			copyLog(t, moved.log, gone.log)
			s.hosts["gone "+name] = gone
			s.hosts[name] = moved
			s.start(moved)
			began := time.Now()
			eventually(t, "it is back", func() bool {
				return moved.Ready() && linked(moved, slices.DeleteFunc(s.others(moved), func(x *host) bool { return x == gone })...)
			})
			if took := time.Since(began); took > 5*time.Second {
				t.Errorf("%s is back after %v", name, took)
			}
			if moved.Err() != nil {
				t.Fatal(moved.Err())
			}
			s.stop(gone)
		}
	})
}

func copyLog(t *testing.T, to, from *raft.InmemStore) {
	t.Helper()
	first, _ := from.FirstIndex()
	last, _ := from.LastIndex()
	for i := first; i <= last; i++ {
		var l raft.Log
		if err := errors.Join(from.GetLog(i, &l), to.StoreLog(&l)); err != nil {
			t.Fatal(err)
		}
	}
	for _, key := range []string{"CurrentTerm", "LastVoteTerm"} {
		if n, err := from.GetUint64([]byte(key)); err == nil {
			to.SetUint64([]byte(key), n)
		}
	}
	if cand, err := from.Get([]byte("LastVoteCand")); err == nil {
		to.Set([]byte("LastVoteCand"), cand)
	}
}

// second adds a host with an empty disk and the name of an existing node.
func (s *nodeSim) second(name string) *host {
	s.t.Helper()
	h := &host{name: name, at: "second", meta: &MemoryMeta{}, log: raft.NewInmemStore(), snaps: raft.NewInmemSnapshotStore()}
	s.hosts["second "+name] = h
	s.start(h)
	return h
}

func TestEmptyNodeWithALivingNodesNameIsRefused(t *testing.T) {
	for _, name := range []string{"a", "b", "c"} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newNodeSim(t, nil)
				defer s.close()
				s.formed("a", "b", "c")
				h := s.hosts[name]
				before := h.events.Changes()
				second := s.second(name)
				<-second.Done()
				if err := second.Err(); !errors.Is(err, ErrNameInUse) || !strings.Contains(err.Error(), h.ServerID()) ||
					!strings.Contains(err.Error(), name+":7700") || !strings.Contains(err.Error(), second.ServerID()) {
					t.Errorf("the error does not name the conflict: %v", err)
				} else if strings.Count(err.Error(), "in use") != 1 {
					t.Errorf("the error does not name the cause once: %v", err)
				}
				s.stop(second)
				time.Sleep(time.Minute)
				if after := h.events.Changes(); !slices.Equal(before, after) {
					t.Errorf("links of the living node changed: %v", after[len(before):])
				}
				if got := s.leader().Group(0).servers(); len(got) != 3 {
					t.Errorf("servers %v", got)
				}
			})
		})
	}
}

// An empty node takes the name of a voter while the voter restarts. The voter gets
// its links again when it is back.
func TestVoterTakesItsNameBack(t *testing.T) {
	for _, name := range []string{"a", "b", "c"} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newNodeSim(t, nil)
				defer s.close()
				s.formed("a", "b", "c")
				h := s.hosts[name]
				s.stop(h)
				second := s.second(name)
				eventually(t, "the empty node joins", func() bool { return len(s.leader().Group(0).servers()) == 4 })
				s.start(h)
				<-second.Done()
				if !errors.Is(second.Err(), ErrNameInUse) {
					t.Error(second.Err())
				}
				s.stop(second)
				eventually(t, "the voter is back", func() bool { return h.Ready() && linked(h, s.others(h)...) })
				if h.Err() != nil {
					t.Error(h.Err())
				}
			})
		})
	}
}

// A client would send its token to that address, if the machine has any certificate of a company's CA.
func TestGossipWithoutAKeyGivesClientsOfTLSNoAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		directory := secure.Folder(t.TempDir())
		require.NoError(t, directory.Init([]secure.Node{{Name: "a", Hosts: []string{"a"}}}, 0))
		holder, err := certs.NewHolder(certs.Files{CA: directory.CA(),
			Cert: filepath.Join(directory.Node("a"), certs.NodeCertFile), Key: filepath.Join(directory.Node("a"), certs.NodeKeyFile)}, "a")
		require.NoError(t, err)
		s := newNodeSim(t, func(name string, o *NodeOptions) {
			if name == "a" {
				o.TLS = transport.NewTLS(holder, false)
			}
		})
		defer s.close()
		s.formed("a", "b", "c")
		meta, err := NodeMeta{Node: "x", ServerID: "x-1", PeerAddr: "x:7700", ClientAddr: "x:7700"}.Encode()
		require.NoError(t, err)
		require.NoError(t, s.hub.Of("x").UpdateMeta(meta))
		peers := s.hosts["a"].Peers()
		eventually(t, "it has heard of x", func() bool { return peers.PeerAddr("x-1") != "" })
		require.Empty(t, peers.ClientAddr("x"))
		require.Equal(t, "client.b:7700", peers.ClientAddr("b"))
	})
}
