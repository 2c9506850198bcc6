package cluster

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

func (s *nodeSim) grow(names ...string) {
	s.t.Helper()
	for _, name := range names {
		s.add(name)
	}
	s.await(20*time.Second, "the nodes are in the layout", func() bool { return len(s.layout().Nodes) == len(s.hosts) })
}

func (s *nodeSim) drain(node string) error {
	_, err := s.change(transport.ControlDrain, node, transport.PlacementChange{})
	return err
}

// removeNode removes a node, and waits until it has ended if it runs.
func (s *nodeSim) removeNode(name string) {
	s.t.Helper()
	h := s.hosts[name]
	_, err := s.others(h)[0].control(s.t, ControlRemove, name)
	require.NoError(s.t, err)
	if h.Node != nil {
		<-h.Done()
		require.ErrorIs(s.t, h.Err(), ErrRemoved)
		require.True(s.t, h.id.get().Removed, h.Err())
		s.stop(h)
	}
	delete(s.hosts, name)
}

func TestClusterGrowsFromOneNodeAndShrinksAgain(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	withNodes(t, []string{"a"}, func(t *testing.T, s *nodeSim) {
		s.mustChange(transport.ControlPlaceName, placeInMemory("clicks"))
		s.mustChange(transport.ControlCreateShard, transport.ShardChange{Shard: "web", Count: 4})
		queues := []string{"clicks", "jobs", "web.a", "web.b", "web.c", "web.d"}
		for _, name := range queues {
			s.mustCreate(name)
		}
		s.grow("b", "c")
		s.settle()
		require.Len(t, s.hosts["c"].Groups(), 6)
		s.grow("d", "e", "f")
		planned := s.mustChange(transport.ControlRebalance, transport.PlacementChange{DryRun: true}).Moves
		require.Len(t, planned, 9)
		require.Equal(t, planned, s.mustChange(transport.ControlRebalance, transport.PlacementChange{}).Moves)
		s.settle()
		require.Empty(t, s.mustChange(transport.ControlEvenLeaders, struct{}{}).Notes)
		for _, h := range s.hosts {
			require.Len(t, h.Groups(), 3)
			require.Len(t, slices.DeleteFunc(h.Groups(), func(g *Group) bool { return g.leading() == nil }), 1, h.name)
		}
		for _, name := range []string{"a", "b", "c"} {
			require.NoError(t, s.drain(name))
			s.settle()
			require.Empty(t, s.hosts[name].Groups())
			s.removeNode(name)
		}
		require.ErrorContains(t, s.drain("d"), "nowhere to go")
		s.removeNode("d")
		s.removeNode("e")
		s.settle()
		_, err := s.hosts["f"].control(t, ControlRemove, "f")
		require.ErrorIs(t, err, api.CodeConflict)
		for _, name := range queues {
			require.True(t, s.hasQueue(name), name)
		}
	})
}

// A move never leaves a shard with fewer running voters than before, or with a dead one among four.
func TestMovesKeepTheMajority(t *testing.T) {
	for _, dead := range []bool{false, true} {
		t.Run(fmt.Sprint("dead ", dead), func(t *testing.T) {
			withNodes(t, threeNodes, func(t *testing.T, s *nodeSim) {
				s.mustChange(transport.ControlCreateShard, transport.ShardChange{Shard: "billing"})
				s.grow("d")
				s.settle()
				old := s.leaderOf(1)
				if dead {
					s.crash(old)
				}
				require.NoError(t, s.drain(old.name))
				s.await(30*time.Second, "the move", func() bool {
					voters := len(votersOf(s.leaderOf(1).Group(1).servers()))
					require.True(t, (dead && voters <= 3) || (!dead && voters >= 3), "%d voters", voters)
					votes, shards := s.hosts["d"].Votes(), s.layout().Shards // main moves too, and a dead replica goes before its successor votes
					require.True(t, votes || len(shards[0].Leaving) == 0 || len(shards[1].Leaving) == 0, "a rollout waits for a replica that moves in")
					return len(s.layout().Shards[1].Leaving) == 0
				})
				if dead {
					s.start(old)
				}
				s.settle()
				require.Empty(t, old.Groups())
				require.NoError(t, old.Err())
			})
		})
	}
}

func TestUndoneDrainTakesStuckMovesBack(t *testing.T) {
	withNodes(t, threeNodes, func(t *testing.T, s *nodeSim) {
		s.mustChange(transport.ControlCreateShard, transport.ShardChange{Shard: "billing"})
		s.grow("d")
		s.settle()
		require.NoError(t, s.drain("a"))
		s.crash(s.hosts["d"])
		time.Sleep(10 * time.Second)
		_, err := s.change(transport.ControlDrain, "a", transport.PlacementChange{Undo: true})
		require.NoError(t, err)
		s.settle()
		require.Len(t, s.hosts["a"].Groups(), 2)
	})
}

func TestNodeThatWasRemovedWhileDownCannotReturn(t *testing.T) {
	withNodes(t, threeNodes, func(t *testing.T, s *nodeSim) {
		s.mustChange(transport.ControlCreateShard, transport.ShardChange{Shard: "billing"})
		s.settle()
		b, c := s.hosts["b"], s.hosts["c"]
		s.stop(c)
		_, err := b.control(t, ControlRemove, "a")
		require.ErrorContains(t, err, "would have 2 voters, of which 1 are reachable")
		directory, err := b.control(t, ControlFind, "c")
		require.NoError(t, err)
		s.removeNode("c")
		_, err = b.control(t, ControlRemove, directory)
		require.NoError(t, err, "a repetition")
		s.start(c)
		<-c.Done()
		require.ErrorIs(t, c.Err(), ErrRemoved)
		s.stop(c)
		s.grow("c")
		s.settle()
		require.Len(t, s.hosts["c"].Groups(), 2)
	})
}

// Nodes that were started with the wrong directories by mistake get their data back with the right ones.
func TestReplacedFolderMayReturn(t *testing.T) {
	withNodes(t, threeNodes, func(t *testing.T, s *nodeSim) {
		s.mustChange(transport.ControlCreateShard, transport.ShardChange{Shard: "lone", Replicas: 1})
		s.mustCreate("lone.jobs")
		right := s.leaderOf(1)
		s.stop(right)
		wrong := s.add(right.name)
		s.await(2*time.Minute, "it votes in main", func() bool { return s.leader().Group(mainGroup).roleOf(wrong.ServerID()) == voter })
		s.stop(wrong)
		s.hosts[right.name] = right
		s.start(right)
		s.settle()
		require.True(t, s.hasQueue("lone.jobs"))
	})
}

func TestFirstShardIsPlacedInDifferentZones(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		zones := map[string]string{"a": "x", "b": "x", "c": "y", "d": "y", "e": "z", "f": "z"}
		s := newNodeSim(t, func(name string, o *NodeOptions) { o.Expect, o.Zone = 6, zones[name] })
		defer s.close()
		s.formed(sixNodes...)
		s.mustChange(transport.ControlCreateShard, transport.ShardChange{Shard: "web", Count: 2})
		l := s.layout()
		require.Equal(t, [][]string{sixNodes, {"a", "c", "e"}, {"b", "d", "f"}}, [][]string{l.Shards[0].Nodes, l.Shards[1].Nodes, l.Shards[2].Nodes})
		s.mustChange(transport.ControlRebalance, transport.PlacementChange{})
		s.settle()
		require.Len(t, s.layout().Shards[0].Nodes, 5)
	})
}
