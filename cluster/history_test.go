package cluster

import (
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/transport"
)

// inBothForms runs a test on three nodes without shards, and on three with the shard billing.
func inBothForms(t *testing.T, test func(t *testing.T, s *nodeSim)) {
	for _, shards := range []bool{false, true} {
		t.Run(fmt.Sprint("shards=", shards), func(t *testing.T) {
			withNodes(t, threeNodes, func(t *testing.T, s *nodeSim) {
				if shards {
					s.mustChange(transport.ControlCreateShard, transport.ShardChange{Shard: "billing"})
					s.settle()
				}
				test(t, s)
			})
		})
	}
}

// copyStores returns the log with the stable store, and the snapshots. They must have no message bodies.
func copyStores(t *testing.T, from Stores) (*raft.InmemStore, *memorySnapshots) {
	to := raft.NewInmemStore()
	first, _ := from.Log.FirstIndex()
	for l := new(raft.Log); from.Log.GetLog(first, l) == nil; l, first = new(raft.Log), first+1 {
		require.NoError(t, to.StoreLog(l))
	}
	for _, key := range [][]byte{currentTerm, generationKey} {
		n, _ := from.Stable.GetUint64(key)
		require.NoError(t, to.SetUint64(key, n))
	}
	return to, &memorySnapshots{snaps: slices.Clone(from.Snapshots.(*memorySnapshots).snaps)}
}

// copyDir returns a stopped host with a copy of the data of another one.
func copyDir(t *testing.T, h *host) *host {
	c := &host{name: h.name, at: h.at, meta: &MemoryMeta{id: h.meta.id, saved: true, catalog: h.meta.catalog}, more: newFurtherStores()}
	c.log, c.snaps = copyStores(t, h.mainStores())
	for group, f := range h.more.all {
		log, snaps := copyStores(t, f.Stores)
		c.more.all[group] = &directory{Stores: Stores{Log: log, Stable: log, Snapshots: snaps, Bodies: bodiesOf(snaps)}}
	}
	return c
}

func TestNodeKeepsItsDataFromAnOutdatedMajority(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	nothing := func(*nodeSim, uint32) {}
	snapshot := func(s *nodeSim, group uint32) { require.NoError(s.t, s.hosts["c"].Group(group).Snapshot()) }
	rebuild := func(s *nodeSim, group uint32) {
		if c := s.hosts["c"]; group == mainGroup {
			s.replaceDisk(c)
		} else {
			c.Group(group).stopAndRebuild(errWipe)
		}
		time.Sleep(silentMax + 20*time.Second)
		s.mustCreate("billing.later")
	}
	overtake := func(s *nodeSim, group uint32) {
		l := s.leaderOf(group).Group(group)
		require.NoError(s.t, shortenTrailingLog(l))
		for i := range 70 {
			s.mustCreate(fmt.Sprint("billing.other", i))
		}
		require.NoError(s.t, l.Snapshot())
	}
	for name, c := range map[string]struct{ intact, outdated func(*nodeSim, uint32) }{
		"in its log":                      {nothing, nothing},
		"in its snapshot":                 {snapshot, nothing},
		"the leader sends a snapshot":     {nothing, overtake},
		"the leader does not know its ID": {rebuild, nothing},
	} {
		t.Run(name, func(t *testing.T) {
			inBothForms(t, func(t *testing.T, s *nodeSim) {
				group, newest, intact := s.layout().Owner("billing.new"), s.hostsOf("a", "b"), s.hosts["c"]
				s.mustCreate("billing.old")
				time.Sleep(5 * time.Second)
				s.crash(s.others(nil)...)
				copies := []*host{copyDir(t, newest[0]), copyDir(t, newest[1])}
				s.startAll(s.hostsOf(threeNodes...)...)
				s.mustCreate("billing.new")
				time.Sleep(time.Second)
				c.intact(s, group)
				time.Sleep(time.Second)
				server, term, last := intact.Group(group).ServerID(), intact.Group(group).raft.CurrentTerm(), intact.Group(group).raft.LastIndex()
				s.crash(s.others(nil)...)

				s.hosts["a"], s.hosts["b"] = copies[0], copies[1]
				s.startAll(copies...)
				for s.leaderOf(group).Group(group).raft.CurrentTerm() < term { // or the intact node may be elected
					s.crash(copies...)
					s.startAll(copies...)
				}
				c.outdated(s, group)
				for range 2 {
					s.start(intact)
					s.await(time.Minute, "the node stops", func() bool { return intact.Err() != nil })
					require.ErrorIs(t, intact.Err(), ErrOutdatedMajority)
					require.Equal(t, last, intact.Group(group).raft.LastIndex())
					s.stop(intact)
					s.await(time.Minute, "the status has the reason", func() bool {
						return slices.ContainsFunc(copies, func(h *host) bool {
							problem, _ := h.OutdatedMajority()
							return strings.Contains(problem, "Node c has it")
						})
					})
				}

				s.crash(copies...)
				if group == mainGroup { // a recovery must not prefer the outdated directory
					read := func(h *host) *StoppedReplica {
						r, err := ReadReplica(t.Context(), group, h.mainStores(), slog.New(slog.DiscardHandler), nil)
						require.NoError(t, err)
						return r
					}
					require.True(t, read(copies[0]).Lacks(read(intact)))
					require.False(t, read(newest[0]).Lacks(read(intact)))
				}
				s.hosts["a"], s.hosts["b"] = newest[0], newest[1]
				s.startAll(newest[0], intact)
				s.mustCreate("billing.after")
				require.True(t, s.hasQueue("billing.new"))
				require.Equal(t, server, intact.Group(group).ServerID())
			})
		})
	}
}

// outdateMajority runs a and b on old copies. It returns c, which is stopped, and alone has the queue billing.new.
func (s *nodeSim) outdateMajority() *host {
	intact := s.hosts["c"]
	time.Sleep(5 * time.Second)
	s.crash(s.others(nil)...)
	a, b := copyDir(s.t, s.hosts["a"]), copyDir(s.t, s.hosts["b"])
	s.startAll(s.hostsOf(threeNodes...)...)
	s.mustCreate("billing.new")
	time.Sleep(2 * time.Second)
	s.crash(s.others(nil)...)

	s.hosts["a"], s.hosts["b"] = a, b
	s.startAll(a, b)
	s.mustCreate("billing.other")
	time.Sleep(5 * time.Second)
	return intact
}

// A start script empties a directory that is marked as removed.
func TestOutdatedMajorityCannotMarkTheOnlyCopyAsRemoved(t *testing.T) {
	for _, replaced := range []bool{false, true} {
		t.Run(fmt.Sprint("replaced=", replaced), func(t *testing.T) {
			inBothForms(t, func(t *testing.T, s *nodeSim) {
				intact := s.outdateMajority()
				s.removeNode("c")
				if replaced {
					eventually(t, "its successor is ready", s.add("c").Ready)
					time.Sleep(5 * time.Second)
					intact.at = "old"
				}
				s.hosts["old c"] = intact
				s.start(intact)
				s.await(time.Minute, "the node stops", func() bool { return intact.Err() != nil })
				err := intact.Err()
				s.stop(intact)
				require.False(t, intact.meta.id.Removed, err)
				require.True(t, intact.meta.id.Replica(s.layout().Owner("billing.new")).usable())
				if !replaced {
					require.ErrorIs(t, err, ErrOutdatedMajority)
				}
			})
		})
	}
}

func TestOutdatedMajorityCannotMoveTheOnlyCopyAway(t *testing.T) {
	withNodes(t, threeNodes, func(t *testing.T, s *nodeSim) {
		s.mustChange(transport.ControlCreateShard, transport.ShardChange{Shard: "billing"})
		s.settle()
		group, intact := s.layout().Owner("billing.new"), s.outdateMajority()
		s.add("d")
		time.Sleep(10 * time.Second)
		require.NoError(t, s.drain("c"))
		s.await(5*time.Minute, "the shard has moved", func() bool { return !s.layout().Shard(group).Lists("c") })
		s.start(intact)
		s.await(time.Minute, "the node stops", func() bool { return intact.Err() != nil })
		require.ErrorIs(t, intact.Err(), ErrOutdatedMajority)
		require.True(t, intact.id.get().Replica(group).usable())
	})
}

func TestRemovalIsMarkedOnlyWhenTheLeadersAnswer(t *testing.T) {
	withNodes(t, threeNodes, func(t *testing.T, s *nodeSim) {
		s.mustChange(transport.ControlCreateShard, transport.ShardChange{Shard: "billing"})
		s.settle()
		b, c := s.hosts["b"], s.hosts["c"]
		s.stop(c)
		s.removeNode("c")
		time.Sleep(2 * departedAfter)
		marked := func() bool {
			time.Sleep(5 * time.Second)
			s.start(c)
			defer s.stop(c)
			s.await(time.Minute, "the node stops", func() bool { return c.Err() != nil })
			require.ErrorIs(t, c.Err(), ErrRemoved)
			return c.id.get().Removed
		}
		s.stop(b)
		require.False(t, marked())
		s.start(b)
		require.True(t, marked())
	})
}

func TestUnconfirmedEntriesAndOneOutdatedFolderStopNoNode(t *testing.T) {
	inBothForms(t, func(t *testing.T, s *nodeSim) {
		group := s.layout().Owner("billing.old")
		s.mustCreate("billing.old")
		deposed := s.leaderOf(group)
		s.cutOff(deposed)
		_, err := propose(deposed.Group(group), 1)
		require.Error(t, err)
		s.mustCreate("billing.new")
		s.crash(s.others(nil)...)
		for _, h := range []*host{deposed, copyDir(t, deposed)} {
			s.hosts[h.name] = h
			s.startAll(s.hostsOf(threeNodes...)...)
			s.mustDelete("billing.new")
			index := s.mustCreate("billing.new")
			time.Sleep(10 * time.Second)
			for _, h := range s.hosts {
				require.NoError(t, h.Err())
				require.GreaterOrEqual(t, h.Group(group).fsm.history.lastIndex(), index)
			}
			s.crash(s.others(nil)...)
		}
	})
}

func TestHistoryIsBoundedAndIgnoredIfDamaged(t *testing.T) {
	var h, loaded, damaged history
	for i := range uint64(1000) {
		h.add(EntryID{Index: i, Term: i / 10, WallMillis: 1})
	}
	h.add(EntryID{Index: 5, WallMillis: 1})
	stable := raft.NewInmemStore()
	require.NoError(t, h.save(stable))
	require.NoError(t, loaded.load(stable))
	require.Len(t, loaded.all(), historyMax)
	require.Equal(t, []EntryID{{Index: 990, Term: 99, WallMillis: 1}, {Index: 999, Term: 99, WallMillis: 1}}, lastOf(loaded.all(), 2))
	raw, _ := stable.Get(historyKey)
	raw[len(raw)-3]++
	require.NoError(t, damaged.load(stable))
	require.Empty(t, damaged.all())
}

// The first entry of a leader has no time, and a barrier may precede it. So it has another index in each use of a term.
func TestHistoriesOfTwoUsesOfATermContradictEachOther(t *testing.T) {
	use := func(first uint64, wallMillis int64) []EntryID {
		var h history
		h.add(EntryID{Index: 8, Term: 2, WallMillis: 1, After: 7})
		h.add(EntryID{Index: first, Term: 3, After: 8})
		for i := first + 1; i < 3*first; i++ {
			h.add(EntryID{Index: i, Term: 3, WallMillis: wallMillis, After: i - 1})
		}
		return h.all()
	}
	contradict := func(a, b []EntryID) bool {
		return slices.ContainsFunc(a, func(e EntryID) bool { return slices.ContainsFunc(b, e.contradicts) })
	}
	for a := uint64(10); a < 14; a++ {
		require.False(t, contradict(use(a, 2), use(a, 2)))
		for b := uint64(10); b < 14; b++ {
			require.True(t, contradict(use(a, 2), use(b, 3)), "first entries %d and %d", a, b)
		}
	}
}
