package cluster

import (
	"fmt"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/cluster/internal/chans"
	"github.com/ferrymq/ferrymq/cluster/internal/raftio"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// slowDisk is a log and a stable store that flush as often as those of package store.
type slowDisk struct {
	raft.LogStore
	raft.StableStore
	flush  *atomic.Int64 // nanoseconds
	stable chans.Mutex
}

func (d slowDisk) flushStable(times int64) {
	d.stable.Lock()
	defer d.stable.Unlock()
	time.Sleep(time.Duration(times * d.flush.Load()))
}

func (d slowDisk) StoreLogs(entries []*raft.Log) error {
	time.Sleep(time.Duration(d.flush.Load()))
	return d.LogStore.StoreLogs(entries)
}

func (d slowDisk) Set(key, value []byte) error {
	if string(key) == raftio.KeyVoteCand {
		time.Sleep(time.Duration(d.flush.Load())) // the watermark
	}
	d.flushStable(2)
	return d.StableStore.Set(key, value)
}

func (d slowDisk) SetUint64(key []byte, value uint64) error {
	if old, _ := d.GetUint64(key); old != value && string(key) != raftio.KeyVoteTerm {
		d.flushStable(2)
	}
	return d.StableStore.SetUint64(key, value)
}

// slowMeta flushes a file and its directory.
type slowMeta struct {
	Meta
	flush *atomic.Int64
}

func (m slowMeta) Save(id Identity) error {
	time.Sleep(2 * time.Duration(m.flush.Load()))
	return m.Meta.Save(id)
}

func (m slowMeta) SaveCatalog(text []byte) error {
	time.Sleep(2 * time.Duration(m.flush.Load()))
	return m.Meta.SaveCatalog(text)
}

// slowDiskSim has the nodes a, b and c.
type slowDiskSim struct {
	*failoverSim
	flush   map[string]*atomic.Int64
	entries uint64
}

func newSlowDiskSim(t *testing.T) *slowDiskSim {
	s := &slowDiskSim{failoverSim: newFailoverSim(t), flush: map[string]*atomic.Int64{"a": {}, "b": {}, "c": {}}}
	tweak := s.tweak
	s.tweak = func(name string, o *NodeOptions) {
		tweak(name, o)
		o.Meta = slowMeta{o.Meta, s.flush[name]}
		o.OpenStores = func(q StoreRequest, fail func(error)) (GroupStores, error) {
			stores, err := s.hosts[name].openStores(q, fail)
			disk := slowDisk{stores.Log, stores.Stable, s.flush[name], chans.NewMutex()}
			stores.Log, stores.Stable = disk, disk
			return stores, err
		}
	}
	return s
}

func (s *slowDiskSim) setFlush(flush time.Duration) {
	for _, of := range s.flush {
		of.Store(int64(flush))
	}
}

// work commits entries for some seconds. It fails if the leader changes.
func (s *slowDiskSim) work(leader *host) {
	s.t.Helper()
	for range 10 {
		s.entries++
		_, err := propose(leader.Group(0), s.entries)
		require.NoError(s.t, err)
		time.Sleep(time.Second / 2)
	}
}

// replace kills the leader, and returns the next one.
func (s *slowDiskSim) replace(leader *host) *host {
	s.t.Helper()
	s.kill(leader)
	s.isolated[leader.name] = true
	return s.leader()
}

func TestSlowDisksFormAClusterAndReplaceItsLeaderInOneElection(t *testing.T) {
	for _, millis := range []time.Duration{50, 300, 1200} {
		t.Run(fmt.Sprint(millis*time.Millisecond), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newSlowDiskSim(t)
				defer s.close()
				s.setFlush(millis * time.Millisecond)
				old := s.formed("a", "b", "c")
				s.work(old)
				term := s.term(old)
				next := s.replace(old)
				require.Equal(t, term+1, s.term(next))
				s.work(next)
			})
		})
	}
}

func TestDisksThatHaveJustBecomeSlowSplitNoVote(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSlowDiskSim(t)
		defer s.close()
		old := s.formed("a", "b", "c")
		s.work(old)
		time.Sleep(2 * historyEvery)
		s.setFlush(123 * time.Millisecond) // on the fake clock, no write ends at the instant of a request
		term := s.term(old)
		require.Equal(t, term+1, s.term(s.replace(old)))
	})
}

func TestShardOnSlowDisksOpensInItsFirstGenerationAndRecovers(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	for _, millis := range []time.Duration{500, 1200} {
		t.Run(fmt.Sprint(millis*time.Millisecond), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newSlowDiskSim(t)
				defer s.close()
				s.setFlush(millis * time.Millisecond)
				s.work(s.formed("a", "b", "c"))
				// With syncs of 1.2 s, this takes about a minute.
				_, err := s.changeWithin(2*time.Minute, transport.ControlCreateShard, "", transport.ShardChange{Shard: "fast", Durability: api.DurabilityMemory})
				require.NoError(t, err)
				s.settle()
				first := s.generation(1)
				require.Equal(t, s.layout().Shard(1).Created, first)

				s.crash(s.hosts["b"], s.hosts["c"])
				s.startAll(s.hosts["b"], s.hosts["c"])
				s.awaitRecovery(5*time.Minute, 1, first)
			})
		})
	}
}

// The only possible candidate has a fast disk, so it learns of the slow one only by its failed elections.
func TestElectionTimeoutGrowsForASlowVoterAndReturns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSlowDiskSim(t)
		defer s.close()
		old := s.formed("a", "b", "c")
		fast, slow := s.others(old)[0], s.others(old)[1]
		s.stop(slow)
		s.work(old)
		s.flush[slow.name].Store(int64(600 * time.Millisecond))
		s.start(slow)
		require.Same(t, fast, s.replace(old))

		s.setFlush(0)
		s.work(fast)
		for _, h := range s.others(old) {
			require.Equal(t, defaultTimeout, h.Group(0).raft.ReloadableConfig().ElectionTimeout, h.name)
		}
	})
}

func TestPartitionLeavesTheElectionTimeoutShort(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newNodeSim(t, nil)
		defer s.close()
		s.formed("a", "b", "c")
		s.cutOff(s.hosts["a"])
		s.cutOff(s.hosts["b"])
		for range 30 {
			time.Sleep(time.Second)
			for _, h := range s.hosts {
				require.Equal(t, defaultTimeout, h.Group(0).raft.ReloadableConfig().ElectionTimeout, h.name)
			}
		}
	})
}

func TestOnlyVoterLeadsAtOnceAfterARestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newNodeSim(t, func(_ string, o *NodeOptions) { o.Expect = 1 })
		defer s.close()
		h := s.formed("a")
		s.stop(h)
		began := time.Now()
		s.start(h)
		s.leader()
		require.Less(t, time.Since(began), defaultTimeout/2)
	})
}
