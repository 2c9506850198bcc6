package cluster

import (
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"

	"github.com/ferrymq/ferrymq/cluster/internal/raftio"
)

// scannedStore is a log store that has already read its entries when it was opened.
// It counts later reads.
type scannedStore struct {
	*raft.InmemStore
	reads int
}

func (s *scannedStore) GetLog(index uint64, out *raft.Log) error {
	s.reads++
	return s.InmemStore.GetLog(index, out)
}

func (s *scannedStore) Scanned() (last raft.Log, configurations []raft.Log, large []raftio.Large) {
	end, _ := s.LastIndex()
	for i := uint64(1); i <= end; i++ {
		if s.InmemStore.GetLog(i, &last) == nil && last.Type == raft.LogConfiguration {
			configurations = append(configurations, last)
		} else if raftio.IsLarge(&last) {
			large = append(large, raftio.Describe(&last))
		}
	}
	last.Data = nil
	return last, configurations, large
}

// raft reads the configurations from the log before it starts. It gets them without
// a read of the store; later reads do reach the store.
func TestStartReadsNoEntryTwice(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var store *scannedStore
		s := newSim(t, 1, func(_ int, o *GroupOptions) {
			store = &scannedStore{InmemStore: o.Stores.Log.(*raft.InmemStore)}
			o.Stores.Log = store
		})
		s.bootstrap()
		const entries = 1000
		for n := range uint64(entries) {
			s.mustPropose(s.leader(), n)
		}
		if err := s.replicas[0].Close(); err != nil {
			t.Fatal(err)
		}
		_, s.replicas[0].trans = raft.NewInmemTransport(simAddr(0))
		s.open(0)
		defer s.close()
		before := s.replicas[0].raft.LastIndex()
		l := s.leader()
		if got := sessions(l.Group); got != entries {
			t.Errorf("%d of %d entries were applied", got, entries)
		}
		if store.reads > int(before) {
			t.Errorf("%d reads of %d entries", store.reads, before)
		}
		if servers := l.servers(); len(servers) != 1 || string(servers[0].ID) != simServer(0) {
			t.Errorf("the configuration is %v", servers)
		}
	})
}
