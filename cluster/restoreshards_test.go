package cluster

import (
	"bytes"
	"maps"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/cluster/backup"
	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/fsm/layout"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// savedCluster is the backup of withSavedShards, with the user "old".
type savedCluster struct {
	data   []byte
	layout *layout.Layout
	index  uint64 // of billing, after the backup
}

var saved struct {
	once sync.Once
	savedCluster
}

func savedShards(t *testing.T) savedCluster {
	saved.once.Do(func() {
		withSavedShards(t, threeNodes, func(t *testing.T, s *nodeSim) {
			for range 3 {
				s.setUser("old")
			}
			var err error
			saved.data, err = backupOfShards(s.hosts["a"].Node)
			require.NoError(t, err)
			saved.layout, saved.index = s.layout(), s.publishTo("billing.in", 1).Index
		})
	})
	require.NotEmpty(t, saved.data)
	return saved.savedCluster
}

// setUser makes a user the only one beside an anonymous administrator.
func (s *nodeSim) setUser(name string) {
	l := s.leader()
	revision := l.Group(0).access().Rules.Revision()
	d := access.Document{Users: []access.User{{Name: access.AnonymousUser, Admin: true}, {Name: name, Admin: revision%2 == 0}}}
	require.Equal(s.t, api.CodeOK, (<-l.events.Propose(mainGroup, &command.AccessSet{Revision: revision, Document: d.Encode()})).Code)
	time.Sleep(time.Second)
}

// requireRestored waits for the shards, and compares them with those of savedShards.
func (s *nodeSim) requireRestored(from savedCluster) {
	defer func() {
		for _, h := range s.hosts {
			_, _, aside := h.more.count()
			require.Zero(s.t, aside, "node %s keeps old directories", h.name)
		}
	}()
	s.t.Helper()
	s.settle()
	require.Equal(s.t, savedQueues, s.readyNow())
	l := s.layout()
	require.Greater(s.t, l.Revision, from.layout.Revision)
	require.Equal(s.t, from.layout.Names, l.Names)
	require.Len(s.t, l.Nodes, len(s.hosts))
	for _, was := range from.layout.Shards[1:] {
		now := l.Shard(was.Group)
		require.Equal(s.t, []any{was.Name, was.Durability, min(len(s.hosts), 3), ""}, []any{now.Name, now.Durability, len(now.Nodes), now.Section})
	}
	s.awaitNoSections()
}

// awaitNoSections waits until no node has a section or a source.
func (s *nodeSim) awaitNoSections() {
	s.t.Helper()
	s.await(3*copyIdle, "no sections are left", func() bool {
		return !slices.ContainsFunc(s.others(nil), func(h *host) bool {
			replicas, sources, _ := h.more.count()
			return len(h.id.get().Sections)+sources > 0 || (replicas > 0 && !s.layout().Exists())
		})
	})
}

// requireNothingRestored waits until the founders have dropped their sections.
func (s *nodeSim) requireNothingRestored() {
	s.t.Helper()
	s.awaitNoSections()
	require.NoError(s.t, s.leader().Group(0).checkEmpty())
	require.Len(s.t, s.layout().Shards, 1)
}

// sendAll sends all pieces of a backup, but does not ask for the result. It returns the request that does.
func (s *nodeSim) sendAll(data []byte) transport.RestoreWrite {
	s.t.Helper()
	q := transport.RestoreWrite{Restore: newClusterID(), Size: uint64(len(data)), Data: data}
	_, err := copyRequest[transport.RestoreReply](s.leader().Node, transport.ControlRestore, &q)
	require.NoError(s.t, err)
	time.Sleep(4 * time.Second)
	q.Offset, q.Data = q.Size, nil
	return q
}

// followingFounder returns a founder that does not lead main, and the group of its section.
func (s *nodeSim) followingFounder() (*host, uint32) {
	for _, h := range s.others(s.leader()) {
		for _, group := range slices.Sorted(maps.Keys(h.id.get().Sections)) {
			if group != memoryGroup {
				return h, group
			}
		}
	}
	s.t.Fatal("no follower has a section")
	return nil, 0
}

// emptyDisk starts a node that is stopped again without its data.
func (s *nodeSim) emptyDisk(h *host) *host { return s.add(h.name) }

func TestShardsAreRestoredToAClusterOfAnySize(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	from := savedShards(t)
	for _, names := range [][]string{{"x"}, {"a", "y", "z"}, sixNodes} {
		withNodes(t, names, func(t *testing.T, s *nodeSim) {
			time.Sleep(time.Minute) // the clock of each test begins at the same time
			require.NoError(t, restoreBackup(s.hosts[names[len(names)-1]].Node, 1, from.data))
			s.requireRestored(from)
			s.allDown(time.Second)
			s.requireRestored(from)
			require.Greater(t, s.publishTo("billing.in", 1).Index, from.index+1<<20)
			s.mustChange(transport.ControlCreateShard, transport.ShardChange{Shard: "new"})
			require.Equal(t, from.layout.NextGroup, s.layout().Owner("new.q"))
			require.ErrorIs(t, restoreBackup(s.leader().Node, 2, from.data), api.CodeConflict)
		})
	}
}

// The cluster has a newer layout than the backup, has used its numbers, and has nodes without main.
func TestRestoreIntoAClusterWithALayout(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	from := savedShards(t)
	withNodes(t, sixNodes, func(t *testing.T, s *nodeSim) {
		s.mustChange(transport.ControlRebalance, transport.PlacementChange{})
		for s.layout().Revision <= from.layout.Revision {
			s.mustChange(transport.ControlCreateShard, transport.ShardChange{Shard: "web", Count: 2})
			require.ErrorContains(t, restoreBackup(s.leader().Node, 1, from.data), "it has the shard web-0")
			s.mustChange(transport.ControlDeleteShard, transport.ShardChange{Shard: "web"})
		}
		before := s.layout()
		outside := slices.IndexFunc(before.Nodes, func(n layout.Node) bool { return !before.Shards[0].Lists(n.Name) })
		require.NoError(t, restoreBackup(s.hosts[before.Nodes[outside].Name].Node, 2, from.data))
		s.requireRestored(from)
		require.Equal(t, before.Shards[0], s.layout().Shards[0])
		require.Equal(t, max(before.NextGroup, from.layout.NextGroup), s.layout().NextGroup)
	})
}

func TestFormat1IsRestoredWithAndWithoutLayouts(t *testing.T) {
	var plain, placed, withMemory []byte
	withNodes(t, threeNodes, func(t *testing.T, s *nodeSim) {
		s.mustCreate("orders")
		s.publishTo("orders", 3)
		read := func(id byte) []byte {
			data, err := readBackup(s.leader().Node, id)
			require.NoError(t, err)
			return data
		}
		plain = read(1)
		s.mustChange(transport.ControlRebalance, transport.PlacementChange{})
		placed = read(2)
		s.mustChange(transport.ControlPlaceName, transport.NamePlacement{Name: "clicks", Durability: api.DurabilityMemory})
		s.mustCreate("clicks")
		withMemory = read(3)
	})
	for i, data := range [][]byte{plain, placed, withMemory} {
		for _, hasLayout := range []bool{false, true} {
			withNodes(t, []string{"w", "x", "y", "z"}, func(t *testing.T, s *nodeSim) {
				if hasLayout {
					s.mustChange(transport.ControlRebalance, transport.PlacementChange{})
					s.settle()
				}
				require.NoError(t, restoreBackup(s.hosts["z"].Node, 1, data))
				time.Sleep(time.Second)
				require.Equal(t, hasLayout || i == 2, s.layout().Exists())
				if s.layout().Exists() {
					s.settle()
				}
				require.Equal(t, map[string]int{"orders": 3}, s.readyNow())
				require.Equal(t, i == 2, len(s.layout().Named(api.MemoryShard)) == 1)
				s.mustCreate("clicks")
			})
		}
	}
}

func TestRestoredShardsHaveTheUsersOfMain(t *testing.T) {
	from := savedShards(t)
	for _, ofBackup := range []bool{false, true} {
		withNodes(t, threeNodes, func(t *testing.T, s *nodeSim) {
			time.Sleep(3 * time.Second)
			s.setUser("new") // with a lower revision than the users of the backup
			require.NoError(t, restoreBackupAs(s.leader().Node, transport.RestoreWrite{Access: ofBackup}, from.data))
			s.settle()
			for _, h := range s.hosts {
				all := []fsm.Access{h.catalog.Current().Access}
				for _, g := range h.Groups() {
					all = append(all, g.access())
				}
				for _, a := range all {
					require.Equal(t, []bool{ofBackup, !ofBackup}, []bool{a.Rules.User("old") != nil, a.Rules.User("new") != nil})
				}
			}
		})
	}
}

func TestRestoreChecksTheVersionOfEveryShard(t *testing.T) {
	held := func(test func(t *testing.T, s *nodeSim)) {
		synctest.Test(t, func(t *testing.T) {
			s := newNodeSim(t, func(_ string, o *NodeOptions) { o.MachineVersion = command.VersionServed })
			defer s.close()
			s.formed(threeNodes...)
			test(t, s)
		})
	}
	var data []byte
	held(func(t *testing.T, s *nodeSim) {
		s.mustChange(transport.ControlCreateShard, transport.ShardChange{Shard: "billing"})
		s.settle()
		lead, _ := s.leader().catalog.Lead(billingGroup)
		raised := <-s.hosts[lead.Node].events.Propose(billingGroup, &command.SetVersion{Version: command.VersionCurrent})
		require.Equal(t, api.CodeOK, raised.Code)
		var err error
		data, err = backupOfShards(s.leader().Node)
		require.NoError(t, err)
	})
	from, err := backup.NewReader(bytes.NewReader(data))
	require.NoError(t, err)
	require.EqualValues(t, command.VersionServed, from.Main.MachineVersion)
	held(func(t *testing.T, s *nodeSim) {
		require.ErrorContains(t, restoreBackup(s.leader().Node, 1, data), "was started with --machine-version 10")
		s.requireNothingRestored()
	})
}

func TestDamagedSectionRestoresNothing(t *testing.T) {
	from := savedShards(t)
	a, err := backup.OpenArchive(bytes.NewReader(from.data), int64(len(from.data)))
	require.NoError(t, err)
	withNodes(t, threeNodes, func(t *testing.T, s *nodeSim) {
		end := len(from.data)
		for i, x := range slices.Backward(a.Sections) {
			for j, at := range []int{end - 1, end - int(x.Size)/2, end - int(x.Size) + 20} {
				damaged := bytes.Clone(from.data)
				damaged[at] ^= 1
				require.ErrorIs(t, restoreBackup(s.leader().Node, 10*i+j, damaged), api.CodeInvalid, "byte %d, of %s", at, x.Shard)
			}
			end -= int(x.Size)
		}
		require.ErrorIs(t, restoreBackup(s.leader().Node, 100, from.data[:len(from.data)-1]), api.CodeInvalid)
		s.requireNothingRestored()
		require.NoError(t, restoreBackup(s.leader().Node, 101, from.data))
		s.requireRestored(from)
	})
}

// Its number and its revision may both be those of a shard that is created later.
func TestSectionOfAnAbandonedRestoreStartsNoShard(t *testing.T) {
	from := savedShards(t)
	withNodes(t, threeNodes, func(t *testing.T, s *nodeSim) {
		q := s.sendAll(from.data)
		s.followingFounder()
		s.mustChange(transport.ControlCreateShard, transport.ShardChange{Shard: "billing", Count: 4})
		s.settle()
		require.Empty(t, s.readyNow())
		s.awaitNoSections()
		require.Error(t, restoreBackupAs(s.leader().Node, q, from.data))
		require.Empty(t, s.readyNow())
	})
}

func TestFounderRestartsBeforeTheCommit(t *testing.T) {
	from := savedShards(t)
	withNodes(t, threeNodes, func(t *testing.T, s *nodeSim) {
		q := s.sendAll(from.data)
		h, _ := s.followingFounder()
		s.crash(h)
		s.start(h)
		time.Sleep(3 * pendingEvery)
		require.NoError(t, restoreBackupAs(s.leader().Node, q, from.data))
		s.requireRestored(from)
	})
}

func TestKillsBeforeTheCommitRestoreNothing(t *testing.T) {
	from := savedShards(t)
	for name, kill := range map[string]func(s *nodeSim) (again func()){
		"a founder": func(s *nodeSim) func() {
			h, _ := s.followingFounder()
			s.crash(h)
			return func() { s.start(h) }
		},
		"a founder and its disk": func(s *nodeSim) func() {
			h, _ := s.followingFounder()
			s.crash(h)
			s.emptyDisk(h)
			return func() {}
		},
		"the leader": func(s *nodeSim) func() {
			l := s.leader()
			s.crash(l)
			return func() { s.start(l) }
		},
		"the leadership for a while": func(s *nodeSim) func() {
			l := s.leader()
			require.NoError(s.t, shardParts{l.Node}.Transfer(s.t.Context(), mainGroup, s.others(l)[0].name))
			require.NoError(s.t, shardParts{l.Node}.Transfer(s.t.Context(), mainGroup, l.name))
			return func() {}
		},
	} {
		t.Run(name, func(t *testing.T) {
			withNodes(t, threeNodes, func(t *testing.T, s *nodeSim) {
				q := s.sendAll(from.data)
				again := kill(s)
				require.Error(t, restoreBackupAs(s.leader().Node, q, from.data))
				again()
				s.requireNothingRestored()
				s.await(2*time.Minute, "all vote", func() bool {
					return len(s.leader().Group(0).servers()) == 3 && len(voters(s.leader().Node)) == 3
				})
				require.NoError(t, restoreBackup(s.leader().Node, 1, from.data))
				s.requireRestored(from)
			})
		})
	}
}

// The founder has a part of its section on the disk.
func TestFounderIsKilledWhileItReceives(t *testing.T) {
	var data []byte
	withNodes(t, []string{"x"}, func(t *testing.T, s *nodeSim) {
		s.mustChange(transport.ControlCreateShard, transport.ShardChange{Shard: "big"})
		s.mustCreate("big.q")
		for range 3 {
			s.publishTo("big.q", 900)
		}
		var err error
		data, err = backupOfShards(s.leader().Node)
		require.NoError(t, err)
	})
	withNodes(t, threeNodes, func(t *testing.T, s *nodeSim) {
		require.NoError(t, shardParts{s.leader().Node}.Transfer(t.Context(), mainGroup, "c"))
		q := transport.RestoreWrite{Size: uint64(len(data)), Data: data[:len(data)/2]}
		_, err := copyRequest[transport.RestoreReply](s.leader().Node, transport.ControlRestore, &q)
		require.NoError(t, err)
		time.Sleep(4 * time.Second)
		h, group := s.followingFounder()
		require.False(t, h.id.get().Sections[group].Complete)
		s.crash(h)
		s.start(h)
		q.Offset = uint64(len(q.Data))
		err = restoreBackupAs(s.leader().Node, q, data)
		require.ErrorContains(t, err, "nothing was restored, because shard big could not be given to node "+h.name)
		require.False(t, transport.AsError(err).Retryable)
		s.requireNothingRestored()
	})
}

// The leader has installed the backup, and no other node gets it.
func TestRestoreThatIsNotCommittedDoesNotSpread(t *testing.T) {
	from := savedShards(t)
	withNodes(t, threeNodes, func(t *testing.T, s *nodeSim) {
		s.mustChange(transport.ControlRebalance, transport.PlacementChange{})
		s.settle()
		l := s.leader()
		q := s.sendAll(from.data)
		own := l.Group(0)
		synctest.Wait()
		own.fsm.onCatalog = func() { s.cutOff(l) }
		require.Error(t, restoreBackupAs(l.Node, q, from.data))
		require.Error(t, own.checkEmpty(), "the leader has not installed the backup")
		s.await(time.Minute, "another leader", func() bool { return s.leader() != l })
		s.reconnect(l)
		s.await(2*time.Minute, "the old leader is rebuilt", func() bool { return l.Group(0) != own && l.Votes() })
		s.requireNothingRestored()
	})
}

// commitWithoutAFounder commits a restore, of which a founder learns nothing. It returns that node, stopped.
func (s *nodeSim) commitWithoutAFounder(data []byte) (*host, uint32) {
	s.t.Helper()
	q := s.sendAll(data)
	l := s.leader()
	h, group := s.followingFounder()
	var once sync.Once
	synctest.Wait()
	woke := l.Group(0).fsm.onCatalog
	l.Group(0).fsm.onCatalog = func() {
		once.Do(func() { s.cutOff(h) })
		woke()
	}
	require.NoError(s.t, restoreBackupAs(l.Node, q, data))
	s.crash(h)
	time.Sleep(time.Minute)
	require.True(s.t, s.layout().Shard(group).NeedsSource)
	return h, group
}

func TestRestoredShardWaitsForItsFounder(t *testing.T) {
	from := savedShards(t)
	withNodes(t, threeNodes, func(t *testing.T, s *nodeSim) {
		h, group := s.commitWithoutAFounder(from.data)
		require.Zero(t, s.layout().Shard(group).Recovery)
		s.start(h)
		s.requireRestored(from)
	})
}

func TestRestoredShardNeverStartsEmptyByItself(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	from := savedShards(t)
	withNodes(t, threeNodes, func(t *testing.T, s *nodeSim) {
		h, group := s.commitWithoutAFounder(from.data)
		s.emptyDisk(h)
		time.Sleep(2 * time.Minute)
		states := map[uint32]string{}
		for _, x := range s.leader().catalog.Shards().Shards {
			states[x.Group] = x.State
		}
		require.Equal(t, transport.ShardRecovering, states[group])

		for group, state := range states {
			if state != transport.ShardOpen {
				reply := s.mustChange(transport.ControlRecoverShard, transport.ShardRecovery{Shard: s.layout().NameOf(group), DryRun: true})
				require.Contains(t, reply.Notes[0], "starts empty")
				s.mustChange(transport.ControlRecoverShard, transport.ShardRecovery{Shard: s.layout().NameOf(group)})
			}
		}
		s.settle()
		for queue, n := range savedQueues {
			ready, exists := s.readyNow()[queue]
			require.Equal(t, states[s.layout().Owner(queue)] == transport.ShardOpen, exists && ready == n, queue)
		}
	})
}

// All nodes are killed at some moment between the commit and the opening of the shards.
func TestKillsAfterTheCommitLoseNothing(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	from := savedShards(t)
	for _, after := range []time.Duration{0, time.Millisecond, 50 * time.Millisecond, 300 * time.Millisecond, time.Second} {
		withNodes(t, threeNodes, func(t *testing.T, s *nodeSim) {
			require.NoError(t, restoreBackupAs(s.leader().Node, s.sendAll(from.data), from.data))
			time.Sleep(after)
			s.crash(s.hostsOf(threeNodes...)...)
			s.startAll(s.hostsOf(threeNodes...)...)
			s.requireRestored(from)
		})
	}
}
