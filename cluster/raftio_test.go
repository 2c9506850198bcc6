package cluster

import (
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"
)

// beatCounter counts how often raft sets a heartbeat handler on a group's transport.
type beatCounter struct {
	*raft.InmemTransport
	handlers int
}

func (b *beatCounter) SetHeartbeatHandler(func(raft.RPC)) { b.handlers++ }

func TestGroupKeepsRaftFromTheFastPath(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		inner := &beatCounter{}
		s := newSim(t, 1, func(_ int, o *GroupOptions) {
			inner.InmemTransport = o.Transport.(*raft.InmemTransport)
			o.Transport = inner
		})
		defer s.close()
		s.bootstrap()
		s.leader()
		if inner.handlers != 0 {
			t.Error("raft has set a heartbeat handler")
		}
	})
}

// Entries that are too large for one request are sent in several.
func TestBoundedAppendEntriesReplicates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSim(t, 3, nil)
		defer s.close()
		s.bootstrap()
		l := s.leader()
		slow := s.others(l)[0]
		s.same()
		s.isolate(s.index(slow))
		for range 12 {
			large := make([]byte, 0, 1<<20)
			count := 0
			for len(large) < 900<<10 {
				large = append(large, opening(uint64(count))...)
				count++
			}
			if _, err := l.Propose(large, count)(); err != nil {
				t.Fatal(err)
			}
		}
		s.connect()
		s.same()
	})
}
