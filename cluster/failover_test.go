package cluster

import (
	"context"
	"net"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/ferrymq/ferrymq/transport"
)

// refusingNetwork is the network of one process. Dials to closed addresses are refused.
type refusingNetwork struct {
	transport.Network
	mu     sync.Mutex
	closed map[string]bool // by address, "" for all
}

func (n *refusingNetwork) close(addr string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.closed[addr] = true
}

func (n *refusingNetwork) Dial(ctx context.Context, addr string) (net.Conn, error) {
	n.mu.Lock()
	closed := n.closed[addr] || n.closed[""]
	n.mu.Unlock()
	if closed {
		return nil, &net.OpError{Op: "dial", Net: "memory", Err: syscall.ECONNREFUSED}
	}
	return n.Network.Dial(ctx, addr)
}

// failoverSim is a cluster of nodes whose processes can be killed.
type failoverSim struct {
	*nodeSim
	networks map[string]*refusingNetwork
}

func newFailoverSim(t *testing.T) *failoverSim {
	s := &failoverSim{networks: make(map[string]*refusingNetwork)}
	s.nodeSim = newNodeSim(t, func(name string, o *NodeOptions) {
		s.networks[name] = &refusingNetwork{Network: o.Network, closed: make(map[string]bool)}
		o.Network = s.networks[name]
	})
	return s
}

// kill ends a node's connections and its port. The node's goroutines continue in
// this process, but reach no other node.
func (s *failoverSim) kill(h *host) {
	s.networks[h.name].close("")
	s.network.Crash(h.name)
}

func (s *failoverSim) term(h *host) uint64 { return h.Group(0).raft.CurrentTerm() }

// A killed leader is replaced long before raft's time-outs of a second expire. It
// takes a little longer if two candidates have each agreed to the other's election.
func TestKilledLeaderIsReplacedAtOnce(t *testing.T) {
	for _, nodes := range [][]string{{"a", "b", "c"}, {"a", "b", "c", "d", "e"}} {
		synctest.Test(t, func(t *testing.T) {
			s := newFailoverSim(t)
			defer s.close()
			old := s.formed(nodes...)
			if _, err := propose(old.Group(0), 1); err != nil {
				t.Fatal(err)
			}
			term := s.term(old)
			s.kill(old)
			began := time.Now()
			var next *host
			eventually(t, "another leader", func() bool {
				for _, h := range s.others(old) {
					if _, self := h.Group(0).Leader(); self {
						next = h
					}
				}
				return next != nil
			})
			if gap := time.Since(began); gap > 3*failoverGrantTime {
				t.Errorf("%d nodes: a new leader after %v", len(nodes), gap)
			}
			if got := s.term(next); got != term+1 {
				t.Errorf("%d nodes: term %d after %d: more than one election", len(nodes), got, term)
			}
			if _, err := propose(next.Group(0), 2); err != nil {
				t.Fatal(err)
			}
		})
	}
}

// No election starts if the leader's process only seems to have ended.
func TestLivingLeaderKeepsItsTerm(t *testing.T) {
	for name, disturb := range map[string]func(s *failoverSim, leader *host){
		"every link was reset": func(s *failoverSim, leader *host) {
			for _, x := range s.others(leader) {
				s.network.Reset(leader.name, x.name)
			}
		},
		"cut off for less than a time-out": func(s *failoverSim, leader *host) {
			for _, x := range s.others(leader) {
				s.network.Cut(leader.name, x.name)
			}
			time.Sleep(700 * time.Millisecond)
			s.network.HealAll()
		},
		"one follower is refused": func(s *failoverSim, leader *host) {
			x := s.others(leader)[0]
			s.networks[x.name].close(leader.opts.PeerAddr)
			s.network.Reset(leader.name, x.name)
		},
		"its peer links ended and its port is closed, raft goes on": func(s *failoverSim, leader *host) {
			for _, x := range s.others(leader) {
				s.networks[x.name].close(leader.opts.PeerAddr)
				leader.peers.Link(x.name).Close()
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newFailoverSim(t)
				defer s.close()
				leader := s.formed("a", "b", "c")
				term := s.term(leader)
				disturb(s, leader)
				time.Sleep(5 * time.Second)
				if _, self := leader.Group(0).Leader(); !self || s.term(leader) != term {
					t.Errorf("leads: %t, in term %d after %d", self, s.term(leader), term)
				}
			})
		})
	}
}

// A leader that shuts down transfers leadership first. The end of its links does not
// start a second election.
func TestOrderlyStopCostsOneTerm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newFailoverSim(t)
		defer s.close()
		old := s.formed("a", "b", "c")
		term := s.term(old)
		s.stop(old)
		time.Sleep(5 * time.Second)
		if got := s.term(s.leader()); got != term+1 {
			t.Errorf("term %d after %d", got, term)
		}
	})
}

// The candidate with the longest log starts the election. A server that has agreed
// to another's election does not start one itself for a while.
func TestLongestLogStartsTheElection(t *testing.T) {
	at := func(server string, term, index uint64) FailoverRequest {
		return FailoverRequest{Leader: "a-00000001", ServerID: server, LastTerm: term, LastIndex: index}
	}
	for _, c := range []struct {
		asks, own FailoverRequest
		claimed   bool
		want      bool
	}{
		{asks: at("b-1", 2, 9), own: at("c-1", 2, 8), want: true},
		{asks: at("b-1", 2, 7), own: at("c-1", 2, 8), want: false},
		{asks: at("b-1", 1, 9), own: at("c-1", 2, 1), want: false},
		{asks: at("b-1", 2, 8), own: at("c-1", 2, 8), want: true},
		{asks: at("c-1", 2, 8), own: at("b-1", 2, 8), want: false},
		{asks: at("c-1", 2, 8), own: at("b-1", 2, 8), claimed: true, want: true},
	} {
		f := &failover{leader: "a-00000001", claimed: c.claimed}
		if got := f.grant(c.asks, c.own, 0); got != c.want {
			t.Errorf("%+v asks %+v: agreed %t", c.asks, c.own, got)
		}
		if f.claim(0) == c.want {
			t.Errorf("agreed %t, and may start an election: %t", c.want, !c.want)
		}
	}
}
