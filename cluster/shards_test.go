package cluster

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

func TestClusterWithoutShardsHasNoLayout(t *testing.T) {
	withNodes(t, threeNodes, func(t *testing.T, s *nodeSim) {
		s.mustChange(transport.ControlPlaceName, transport.NamePlacement{Name: "jobs"})
		s.mustChange(transport.ControlRebalance, transport.PlacementChange{DryRun: true})
		s.mustChange(transport.ControlEvenLeaders, struct{}{})
		s.mustCreate("jobs")
		_, err := s.change(transport.ControlPlaceName, "", placeInMemory("jobs"))
		require.ErrorIs(t, err, api.CodeInUse)
		_, err = s.change(transport.ControlDeleteShard, "", transport.ShardChange{Shard: "billing"})
		require.ErrorIs(t, err, api.CodeNotFound)
		time.Sleep(5 * time.Second)
		for _, h := range s.hosts {
			text, _ := h.meta.LoadCatalog()
			require.Nil(t, text)
			require.False(t, h.id.get().Placed)
		}
	})
}

func TestNewShardFollowsTheVersionOfMainWhileANodeIsDown(t *testing.T) {
	for _, version := range []command.Version{command.VersionServed, command.VersionCurrent} {
		synctest.Test(t, func(t *testing.T) {
			b := newBuilds()
			b.held["c"] = version
			s := newNodeSim(t, b.tweak)
			defer s.close()
			s.formed(threeNodes...)
			s.mustChange(transport.ControlCreateShard, transport.ShardChange{Shard: "early"})
			s.settle()
			s.crash(s.hosts["c"])
			time.Sleep(10 * time.Second)
			s.mustChange(transport.ControlCreateShard, transport.ShardChange{Shard: "late", Replicas: 1})
			time.Sleep(5 * time.Second)
			for _, shard := range s.layout().Shards {
				require.Equal(t, version, s.hosts["a"].catalog.MachineVersion(shard.Group), shard.Name)
			}
		})
	}
}

func TestNodeWithoutAReplicaKnowsTheVersionOfALeaderlessShard(t *testing.T) {
	withNodes(t, threeNodes, func(t *testing.T, s *nodeSim) {
		s.mustChange(transport.ControlCreateShard, transport.ShardChange{Shard: "billing", Replicas: 1})
		s.settle()
		time.Sleep(5 * time.Second)
		s.crash(s.hostsOf(s.layout().Shard(billingGroup).Nodes...)...)
		time.Sleep(10 * time.Second)
		require.Equal(t, command.VersionCurrent, s.reachable()[0].catalog.MachineVersion(billingGroup))
	})
}

func TestShardIsCreatedAssignedAndDeleted(t *testing.T) {
	withNodes(t, threeNodes, func(t *testing.T, s *nodeSim) {
		s.mustCreate("old.jobs")
		_, err := s.change(transport.ControlCreateShard, "", transport.ShardChange{Shard: "old"})
		require.ErrorIs(t, err, api.CodeInUse)
		require.ErrorContains(t, err, "old.jobs exists in shard main")
		require.Len(t, s.layout().Shards, 1)
		s.mustCreate("old.more")

		began := time.Now()
		create := transport.ShardChange{Shard: "billing", Names: []string{"invoices"}}
		s.mustChange(transport.ControlCreateShard, create)
		require.Less(t, time.Since(began), time.Second)
		s.mustCreate("billing.jobs")
		require.Equal(t, api.CauseOtherShard, s.createQueue(mainGroup, "invoices").Cause)
		revision := s.layout().Revision
		s.mustChange(transport.ControlCreateShard, create)
		require.Equal(t, revision, s.layout().Revision, "a repetition has changed the layout")
		_, err = s.change(transport.ControlCreateShard, "", transport.ShardChange{Shard: "billing", Replicas: 1})
		require.ErrorIs(t, err, api.CodeConflict)

		// A client of 0.10.0 can also name users.
		assigned, err := s.change(transport.ControlAssign, "", transport.ShardChange{Shard: "billing", Names: []string{"tax.>"}, Users: []string{access.AnonymousUser}})
		require.NoError(t, err)
		require.Contains(t, assigned.Notes[0], "users are no longer assigned")
		s.mustCreate("tax.rates")
		for kind, q := range map[string]transport.ShardChange{
			transport.ControlUnassign:    {Shard: "billing", Names: []string{"tax.>"}},
			transport.ControlDeleteShard: {Shard: "billing"},
			transport.ControlAssign:      {Shard: "main", Names: []string{"tax.rates"}},
		} {
			_, err = s.change(kind, "", q)
			require.ErrorIs(t, err, api.CodeInUse, kind)
		}
		s.settle()
		s.mustDelete("tax.rates")
		s.mustDelete("billing.jobs")
		s.stop(s.hosts["c"])
		s.mustChange(transport.ControlDeleteShard, transport.ShardChange{Shard: "billing"})
		s.start(s.hosts["c"])
		s.await(10*time.Second, "all directories are deleted", func() bool {
			for _, h := range s.hosts {
				if replicas, sources, _ := h.more.count(); replicas+sources > 0 || h.id.get().Founded[1] > 0 {
					return false
				}
			}
			return true
		})
		require.Equal(t, map[string]bool{"0": true}, groupsInMetrics(t, s.hosts["a"].opts.Metrics))
		s.mustCreate("tax.rates")
		s.mustChange(transport.ControlCreateShard, create)
		require.EqualValues(t, 2, s.layout().Owner("invoices"), "a number was used again")
	})
}

func TestInvalidChangesOfShardsAreRefused(t *testing.T) {
	withNodes(t, []string{"a"}, func(t *testing.T, s *nodeSim) {
		s.mustChange(transport.ControlCreateShard, transport.ShardChange{Shard: "web", Count: 2})
		for want, q := range map[string]transport.ShardChange{
			"always exists":     {Shard: "main"},
			"memory queues":     {Shard: "memory"},
			"use only":          {Shard: "a.b"},
			"1, 3 or 5":         {Shard: "x", Replicas: 2},
			"at most 64 shards": {Shard: "x", Count: 62},
			"no prefix":         {Shard: "x", Names: []string{"a.*"}},
			"dead-letter queue": {Shard: "x", Names: []string{"a.dlq"}},
			"cannot be spread":  {Shard: "x", Count: 2, Names: []string{"one"}},
			"other settings":    {Shard: "web"},
		} {
			_, err := s.change(transport.ControlCreateShard, "", q)
			require.ErrorContains(t, err, want)
		}
		for want, shard := range map[string]string{"cannot be deleted": "main", "only be deleted with them": "web-1"} {
			_, err := s.change(transport.ControlDeleteShard, "", transport.ShardChange{Shard: shard})
			require.ErrorContains(t, err, want)
		}
		require.Len(t, s.layout().Shards, 3)
		s.mustChange(transport.ControlDeleteShard, transport.ShardChange{Shard: "web"})
		require.Len(t, s.layout().Shards, 1)
	})
}

func placeInMemory(name string) transport.NamePlacement {
	return transport.NamePlacement{Name: name, Durability: api.DurabilityMemory}
}

func TestNamesOfMemoryQueuesAreReleased(t *testing.T) {
	withNodes(t, threeNodes, func(t *testing.T, s *nodeSim) {
		for _, name := range []string{"clicks", "stays", "forgotten"} {
			s.mustChange(transport.ControlPlaceName, placeInMemory(name))
		}
		s.mustCreate("clicks")
		s.mustCreate("stays")
		require.Equal(t, api.MemoryShard, s.layout().NameOf(s.layout().Owner("clicks.dlq")))
		require.Zero(t, s.layout().Shards[0].Replicas, "a memory queue has limited main")
		_, err := s.change(transport.ControlPlaceName, "", transport.NamePlacement{Name: "clicks"})
		require.ErrorIs(t, err, api.CodeInUse)
		time.Sleep(2 * time.Second)
		s.mustDelete("clicks")
		s.await(2*time.Second, "the deleted name is released", func() bool { return s.layout().Assignment("clicks") == nil })
		time.Sleep(50 * time.Second)
		require.NotNil(t, s.layout().Assignment("forgotten"))
		s.await(15*time.Second, "the unused name is released", func() bool { return len(s.layout().Names) == 1 })
		require.True(t, s.hasQueue("stays"))
	})
}

// A node with a replica of a shard serves it while main has no leader, also after a restart.
func TestShardOutlivesTheMajorityOfMain(t *testing.T) {
	withNodes(t, threeNodes, func(t *testing.T, s *nodeSim) {
		s.mustChange(transport.ControlRebalance, transport.PlacementChange{})
		for _, name := range sixNodes[3:] {
			s.add(name)
		}
		s.await(10*time.Second, "six nodes", func() bool { return len(s.layout().Nodes) == 6 })
		s.mustChange(transport.ControlCreateShard, transport.ShardChange{Shard: "billing"})
		s.settle()
		require.Equal(t, sixNodes[3:], s.layout().Shards[1].Nodes)
		require.Nil(t, s.hosts["d"].Group(mainGroup))
		s.crash(s.hostsOf("a", "b")...)
		s.restart(s.leaderOf(1))
		s.restart(s.hosts["c"])
		s.mustCreate("billing.jobs")
		s.await(3*time.Second, "a node without a replica knows the leader", func() bool {
			info, _ := s.hosts["c"].catalog.Leader(1)
			return info.Leader == s.leaderOf(1).name && s.hosts["c"].catalog.Confirmed()
		})
	})
}

func TestUsersAreCopiedToEveryShard(t *testing.T) {
	withNodes(t, threeNodes, func(t *testing.T, s *nodeSim) {
		s.mustChange(transport.ControlCreateShard, transport.ShardChange{Shard: "lone", Replicas: 1})
		s.mustChange(transport.ControlCreateShard, transport.ShardChange{Shard: "billing"})
		set := func(revision uint64) (behind []string) {
			l := s.leader()
			d := access.Document{Users: []access.User{{Name: fmt.Sprint("u", revision)}}}
			require.Equal(t, api.CodeOK, (<-l.events.Propose(mainGroup, &command.AccessSet{Revision: revision, Document: d.Encode()})).Code)
			ctx, cancel := timeout(t, 2*time.Second)
			defer cancel()
			return l.catalog.AwaitUsers(ctx, revision+1)
		}
		require.Empty(t, set(0))
		lone := s.leaderOf(1)
		s.stop(lone)
		require.Equal(t, []string{"lone"}, set(1))
		require.True(t, s.leader().catalog.Shards().Shards[1].Behind)
		s.start(lone)
		s.await(5*time.Second, "the shard has the users", func() bool { return !s.leader().catalog.Shards().Shards[1].Behind })
		require.NotNil(t, lone.Group(1).fsm.currentCatalog().Access.Rules.User("u1"))
		s.mustChange(transport.ControlCreateShard, transport.ShardChange{Shard: "late"})
		require.EqualValues(t, 2, s.leaderOf(3).Group(3).fsm.currentCatalog().Access.Rules.Revision())
	})
}

// The file is only a copy. A node that has lost it, or has an old one, keeps its replicas.
func TestLostCatalogComesBack(t *testing.T) {
	withNodes(t, threeNodes, func(t *testing.T, s *nodeSim) {
		s.mustChange(transport.ControlCreateShard, transport.ShardChange{Shard: "first"})
		s.settle()
		h := s.hosts["b"]
		old, _ := h.meta.LoadCatalog()
		s.mustChange(transport.ControlCreateShard, transport.ShardChange{Shard: "second"})
		s.settle()
		servers := h.id.get().running()
		for _, text := range [][]byte{nil, old, old[:len(old)/2]} {
			s.stop(h)
			require.NoError(t, h.meta.SaveCatalog(text))
			s.start(h)
			s.settle()
			require.Equal(t, servers, h.id.get().running())
		}
	})
}
