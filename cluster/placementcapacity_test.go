package cluster

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/cluster/internal/snapshot"
	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// unequalSim is a cluster in which the node "small" has memory for about a hundred messages.
type unequalSim struct {
	*nodeSim
	fullDisks sync.Map // by node
}

func withUnequalNodes(t *testing.T, names []string, test func(t *testing.T, s *unequalSim)) {
	synctest.Test(t, func(t *testing.T) {
		s := &unequalSim{}
		s.nodeSim = newNodeSim(t, func(name string, o *NodeOptions) {
			o.Expect = len(names)
			if name == "small" {
				o.Group.Budget = budget.New(budget.Options{Memory: 2000})
			}
			o.Group.FreeDisk = func() FreeDisk {
				if _, full := s.fullDisks.Load(name); full {
					return FreeDisk{BeforeFull: 1 << 30}
				}
				return snapshot.UnlimitedDisk()
			}
		})
		defer s.close()
		s.formed(names...)
		test(t, s)
	})
}

// load creates a queue that is too large for the small node.
func (s *unequalSim) load(queue string) {
	s.mustCreate(queue)
	require.Equal(s.t, api.CodeOK, s.publishTo(queue, 200).Code)
	time.Sleep(2 * time.Second)
}

// requireWaits checks that after some time a node has no replica of a shard, and that all nodes say why.
func (s *unequalSim) requireWaits(group uint32, node, lacks string, voters ...string) {
	s.t.Helper()
	time.Sleep(20 * time.Second)
	require.True(s.t, s.hosts[node].Group(group) == nil, "it has a replica")
	for _, h := range s.others(nil) {
		info := h.catalog.Shards().Shards[group]
		require.Contains(s.t, fmt.Sprint(info.Waits), node+" "+lacks)
		require.Equal(s.t, voters, info.Voters)
	}
}

func TestMoveWaitsForMemoryAndHoldsUpNoOther(t *testing.T) {
	withUnequalNodes(t, threeNodes, func(t *testing.T, s *unequalSim) {
		s.mustChange(transport.ControlCreateShard, transport.ShardChange{Shard: "large"})
		s.mustChange(transport.ControlCreateShard, transport.ShardChange{Shard: "slim"})
		s.grow("small")
		s.load("large.q")
		plan, err := s.change(transport.ControlDrain, "a", transport.PlacementChange{DryRun: true})
		require.NoError(t, err)
		require.Equal(t, []string{"shard large waits for node small, which lacks memory (needs 1 MiB, has 0 MiB)"}, plan.Notes)
		require.NoError(t, s.drain("a"))
		s.requireWaits(1, "small", "memory", threeNodes...)
		require.Equal(t, 1, len(s.hosts["a"].Groups()))
		_, err = s.hosts["b"].control(t, ControlRemove, "a")
		require.ErrorContains(t, err, "lacks memory")
		s.mustDelete("large.q")
		s.settle()
	})
}

func TestShardThatHasGrownSinceThePlanGoesToAnotherNode(t *testing.T) {
	withUnequalNodes(t, threeNodes, func(t *testing.T, s *unequalSim) {
		s.mustChange(transport.ControlCreateShard, transport.ShardChange{Shard: "large"})
		s.grow("small")
		s.settle()
		s.cutOff(s.hosts["small"])
		require.NoError(t, s.drain("a"))
		s.load("large.q")
		s.stop(s.hosts["small"])
		s.reconnect(s.hosts["small"])
		s.start(s.hosts["small"])
		s.requireWaits(1, "small", "memory", threeNodes...)
		s.grow("wide")
		s.settle()
		require.Equal(t, []string{"b", "c", "wide"}, s.layout().Shards[1].Nodes)
	})
}

func TestCopyThatStallsGoesToAnotherNode(t *testing.T) {
	withUnequalNodes(t, threeNodes, func(t *testing.T, s *unequalSim) {
		s.mustChange(transport.ControlCreateShard, transport.ShardChange{Shard: "large"})
		s.grow("d")
		require.NoError(t, s.drain("a"))
		s.await(time.Minute, "the copy has begun", func() bool {
			r := s.hosts["d"].replicas.get(1)
			return r != nil && r.hasState()
		})
		s.fullDisks.Store("d", true)
		s.hosts["d"].Group(1).space.pause.update(0)
		s.load("large.q")
		s.requireWaits(1, "d", "disk space", threeNodes...)
		s.grow("wide")
		s.await(time.Minute, "it has moved", func() bool {
			lead, _ := s.hosts["b"].catalog.Lead(1)
			return slices.Equal(lead.Voters, []string{"b", "c", "wide"})
		})
	})
}

func TestShardKeepsItsWritersBesideAPausedVoter(t *testing.T) {
	withUnequalNodes(t, threeNodes, func(t *testing.T, s *unequalSim) {
		s.mustChange(transport.ControlCreateShard, transport.ShardChange{Shard: "large"})
		s.settle()
		lead, _ := s.hosts["a"].catalog.Lead(1)
		followers := s.others(s.hosts[lead.Node])
		s.fullDisks.Store(followers[0].name, true)
		time.Sleep(3 * diskPollMax)
		s.load("large.q")
		_, err := s.leader().control(t, ControlRemove, followers[1].name)
		require.ErrorContains(t, err, "would stop")
		s.mustChange(transport.ControlSetReplicas, transport.ReplicaChange{Shard: "large", Replicas: 1})
		require.NotContains(t, s.layout().Shards[1].Nodes, followers[0].name)
	})
}

// A new node has an empty replica of main before it knows the layout.
func TestNewNodeTakesOnlyWhatFits(t *testing.T) {
	withUnequalNodes(t, []string{"a"}, func(t *testing.T, s *unequalSim) {
		s.mustChange(transport.ControlPlaceName, placeInMemory("clicks"))
		s.load("clicks")
		s.load("jobs")
		s.grow("small")
		s.requireWaits(mainGroup, "small", "memory", "a")
		s.requireWaits(1, "small", "memory", "a")
	})
}

func TestCreationAndRebalanceAvoidAFullDisk(t *testing.T) {
	withUnequalNodes(t, threeNodes, func(t *testing.T, s *unequalSim) {
		s.fullDisks.Store("a", true)
		s.mustChange(transport.ControlCreateShard, transport.ShardChange{Shard: "lone", Replicas: 1})
		require.Equal(t, []string{"b"}, s.layout().Shards[1].Nodes)
		notes := s.mustChange(transport.ControlCreateShard, transport.ShardChange{Shard: "web"}).Notes
		require.Contains(t, strings.Join(notes, "\n"), "shard web waits for node a, which lacks disk space")
		s.requireWaits(2, "a", "disk space", "b", "c")
		s.fullDisks.Delete("a")
		s.fullDisks.Store("d", true)
		s.grow("d")
		s.settle()
		plan := s.mustChange(transport.ControlRebalance, transport.PlacementChange{DryRun: true})
		require.Empty(t, plan.Moves)
		require.Contains(t, strings.Join(plan.Notes, "\n"), "does not move to node d, which lacks disk space")
	})
}

func TestRecoveredShardOpensWithoutANodeThatLacksRoom(t *testing.T) {
	withUnequalNodes(t, threeNodes, func(t *testing.T, s *unequalSim) {
		s.mustChange(transport.ControlCreateShard, transport.ShardChange{Shard: "large"})
		s.load("large.q")
		s.mustChange(transport.ControlSetReplicas, transport.ReplicaChange{Shard: api.MainShard, Replicas: 1})
		s.grow("small")
		s.settle()
		left := s.leader().name
		lost := slices.DeleteFunc(slices.Clone(threeNodes), func(node string) bool { return node == left })
		s.crash(s.hostsOf(lost...)...)
		time.Sleep(10 * time.Second)
		s.mustChange(transport.ControlRecoverShard, transport.ShardRecovery{Shard: "large", Lost: lost})
		s.requireWaits(1, "small", "memory", left)
		s.mustDelete("large.q")
		s.settle()
	})
}

func TestRaisedNumberOfReplicasWaitsForRoom(t *testing.T) {
	withUnequalNodes(t, []string{"a", "b", "small"}, func(t *testing.T, s *unequalSim) {
		s.mustChange(transport.ControlCreateShard, transport.ShardChange{Shard: "large", Replicas: 1})
		s.load("large.q")
		s.mustChange(transport.ControlSetReplicas, transport.ReplicaChange{Shard: "large", Replicas: 3})
		s.requireWaits(1, "small", "memory", "a", "b")
	})
}

func TestRestorePlacesShardsWhereTheyFit(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	from := savedShards(t)
	withUnequalNodes(t, []string{"a", "small", "z"}, func(t *testing.T, s *unequalSim) {
		time.Sleep(time.Minute)
		require.ErrorContains(t, restoreBackup(s.leader().Node, 1, from.data), "node small has no room for shard billing: it lacks memory")
		s.requireNothingRestored()
		s.add("y")
		time.Sleep(time.Minute)
		require.NoError(t, restoreBackup(s.leader().Node, 2, from.data))
		s.settle()
		require.Equal(t, []string{"a", "y", "z"}, s.layout().Shard(billingGroup).Nodes)
	})
}

func TestRefusedDrainNamesTheUpdatesThatAllowIt(t *testing.T) {
	withNodes(t, sixNodes[:5], func(t *testing.T, s *nodeSim) {
		s.mustChange(transport.ControlCreateShard, transport.ShardChange{Shard: "web", Count: 2, Replicas: 5})
		for _, replicas := range []uint32{3, 1} {
			node := sixNodes[replicas+1]
			err := s.drain(node)
			require.ErrorContains(t, err, fmt.Sprintf("with `ferry shard update main --replicas %d` and `ferry shard update web --replicas %[1]d`", replicas))
			require.NotContains(t, err.Error(), "remove")
			require.Equal(t, replicas == 1, strings.Contains(err.Error(), "messages are lost"))
			for _, shard := range []string{"main", "web"} {
				s.mustChange(transport.ControlSetReplicas, transport.ReplicaChange{Shard: shard, Replicas: replicas})
			}
			require.NoError(t, s.drain(node))
			require.NoError(t, s.drain(sixNodes[replicas]))
			s.settle()
		}
		require.NotContains(t, s.drain("a").Error(), "update")
	})
}

func TestRestoreWithoutShardsNeedsMemoryOnEveryVoter(t *testing.T) {
	var data []byte
	synctest.Test(t, func(t *testing.T) {
		s, l := newQueueSim(t, 200, nil)
		defer s.close()
		var err error
		data, err = readBackup(l.Node, 1)
		require.NoError(t, err)
	})
	withUnequalNodes(t, []string{"a", "small", "z"}, func(t *testing.T, s *unequalSim) {
		require.ErrorContains(t, restoreBackup(s.leader().Node, 1, data), "node small has no room for shard main: it lacks memory")
		require.NoError(t, s.leader().Group(0).checkEmpty())
	})
}
