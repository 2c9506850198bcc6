package cli

import (
	"bytes"
	"context"
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/internal/admin/view"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/route"
)

// marshaled is a body without an encoder of its own.
type marshaled struct{ v any }

func (m marshaled) AppendTo(dst []byte) []byte { return append(dst, transport.Marshal(m.v)...) }

// twoShards returns a healthy layout of four nodes.
func twoShards() *transport.ShardList {
	shard := func(group uint32, name string, nodes ...string) transport.ShardInfo {
		return transport.ShardInfo{Group: group, Name: name, State: transport.ShardOpen, Replicas: 3, Nodes: nodes, Voters: nodes, Leader: nodes[0]}
	}
	l := &transport.ShardList{Revision: 7,
		Shards: []transport.ShardInfo{shard(0, "main", "n1", "n2", "n3"), shard(1, "billing", "n2", "n3", "n4")},
		Routes: []route.Assignment{{Pattern: "billing.>", Groups: []uint32{1}}},
	}
	for _, name := range []string{"n1", "n2", "n3", "n4"} {
		l.Nodes = append(l.Nodes, transport.PlacedNode{Node: name, ServerID: name + "-0a", Connected: true})
	}
	return l
}

// statusOf returns the status that fits a layout. The replicas of connected nodes are healthy.
func statusOf(l *transport.ShardList) transport.ClusterInfo {
	info := transport.ClusterInfo{Node: "n1"}
	for _, s := range l.Shards {
		g := transport.GroupStatus{Group: s.Group, Shard: s.Name, Leader: s.Leader, Term: 2, MachineVersion: api.VersionServed}
		for _, n := range l.Nodes {
			if strings.Contains(strings.Join(s.Nodes, " "), n.Node) {
				g.Members = append(g.Members, transport.MemberInfo{Node: n.Node, Voter: true, Healthy: n.Connected, Leader: n.Node == s.Leader})
			}
		}
		info.Groups = append(info.Groups, g)
	}
	return info
}

// shardedNode returns a node that reports a layout, and answers controls with the replies in turn.
func shardedNode(t *testing.T, l *transport.ShardList, replies ...body) *fakeNode {
	n := newFakeNode(t)
	n.replies[transport.QueryShards], n.replies[transport.QueryCluster] = marshaled{l}, marshaled{statusOf(l)}
	n.controlReplies = replies
	return n
}

func shardReply(r transport.ShardReply) body { return marshaled{r} }

func (n *fakeNode) controlKinds() (kinds []string) {
	n.change(func() {
		for _, c := range n.controls {
			kinds = append(kinds, c.Kind)
		}
	})
	return kinds
}

func controlBody[T any](n *fakeNode, i int) (v T) {
	n.change(func() { require.NoError(n.t, transport.Unmarshal(n.controls[i].Body, &v)) })
	return v
}

func TestMistakesOfShardCommands(t *testing.T) {
	for line, want := range map[string]string{
		"shard create":                        "SHARD is missing",
		"shard create a.b":                    "use only A-Z",
		"shard create a b.*":                  "no prefix such as",
		"shard create a --replicas 2":         "none of 1, 3, 5",
		"shard create a --count 64":           "not within 1 and 63",
		"shard create a --durability tape":    "none of disk, memory",
		"shard assign a":                      "give a name",
		"shard assign a b.dlq":                "dead-letter queue",
		"cluster drain n1 --undo --dry-run":   "exclude each other",
		"queue update q --durability memory":  "cannot be changed",
		"topic create t --durability nowhere": "none of disk, memory",
	} {
		r := ferry(t, map[string]string{"FERRY_URL": "ferry://127.0.0.1:1"}, "", strings.Fields(line)...)
		require.Equal(t, ExitUsage, r.code, line)
		require.Contains(t, r.err, want, line)
	}
}

func TestPendingChangeIsRepeated(t *testing.T) {
	note := []string{"node n1 has 17 replicas"}
	n := shardedNode(t, twoShards(), shardReply(transport.ShardReply{Revision: 5, Pending: true, Notes: note}), shardReply(transport.ShardReply{Revision: 7, Notes: note}))
	r := n.run(ExitOK, "", "shard", "create", "web", "tax.>", "--count", "2", "--durability", "memory")
	require.Equal(t, ran{out: "shard web created\n", err: "Note: node n1 has 17 replicas.\n"}, r)
	require.Equal(t, transport.ShardChange{Shard: "web", Names: []string{"tax.>"}, Count: 2, Durability: api.DurabilityMemory},
		controlBody[transport.ShardChange](n, 1))

	if !testing.Short() { // the first answer must come within the timeout
		n = shardedNode(t, twoShards(), shardReply(transport.ShardReply{Pending: true}))
		require.Contains(t, n.run(ExitUnknown, "", "shard", "create", "web", "--timeout", "1s").err, "goes on")
	}

	n = shardedNode(t, twoShards(), shardReply(transport.ShardReply{Pending: true}), transport.Errorf(api.CodeNotFound, "no such shard"))
	require.Equal(t, "shard web deleted\n", n.run(ExitOK, "", "shard", "delete", "web").out)
	n.run(ExitNotFound, "", "shard", "delete", "web")
}

func TestRecoveryOfAShardAsksAfterADryRun(t *testing.T) {
	n := shardedNode(t, twoShards(), shardReply(transport.ShardReply{Notes: []string{"it continues from node n4"}}))
	r := n.run(ExitFailed, "no\n", "shard", "recover", "billing", "--lost", "n2,n3")
	require.Regexp(t, `(?s)from node n4.*are\slost.*Type yes.*nothing was changed`, r.err)
	require.Len(t, n.controlKinds(), 1)
	require.True(t, controlBody[transport.ShardRecovery](n, 0).DryRun)

	require.Equal(t, "shard billing recovered\n", n.run(ExitOK, "yes\n", "shard", "recover", "billing", "--lost", "n2,n3").out)
	require.Equal(t, transport.ShardRecovery{Shard: "billing", Lost: []string{"n2", "n3"}}, controlBody[transport.ShardRecovery](n, 2))
}

func TestRebalanceWaitsForTheMovesAndThenSpreadsLeaders(t *testing.T) {
	l := twoShards()
	l.Shards[1].Voters, l.Shards[1].Leaving = []string{"n1", "n2", "n3"}, []string{"n1"}
	moves := shardReply(transport.ShardReply{Revision: 7, Moves: []transport.Move{{Shard: "billing", From: "n1", To: "n4"}}})
	n := shardedNode(t, l, moves, moves, moves, shardReply(transport.ShardReply{Moves: []transport.Move{{Shard: "main", From: "n1", To: "n2"}}}))
	require.Contains(t, n.run(ExitOK, "", "cluster", "rebalance", "--dry-run").out, "1 replica would be moved")

	rebalance := func(ctx context.Context) <-chan ran {
		n.change(func() { n.queries = nil })
		ended := make(chan ran, 1)
		go func() { ended <- ferryContext(ctx, map[string]string{"FERRY_URL": n.url}, "", "cluster", "rebalance") }()
		require.Eventually(t, func() (polled bool) {
			n.change(func() { polled = len(n.queries) > 2 })
			return polled
		}, time.Minute, time.Millisecond)
		return ended
	}
	ctx, interrupt := context.WithCancel(t.Context())
	ended := rebalance(ctx)
	interrupt()
	r := <-ended
	require.Equal(t, ExitInterrupted, r.code, r.err)
	require.Contains(t, r.err, "the moves go on")

	ended = rebalance(t.Context())
	require.NotContains(t, n.controlKinds(), transport.ControlEvenLeaders)
	n.change(func() { *l = *twoShards() })
	r = <-ended
	require.Equal(t, ExitOK, r.code, r.err)
	require.Regexp(t, `billing +replica +n1 +n4\nmain +leader +n1 +n2\ncluster rebalanced: 1 replica and 1 leader moved\n$`, r.out)
}

func TestMoveWithoutRoomSaysSoAtOnceAndOnce(t *testing.T) {
	var said bytes.Buffer
	w := &moveWatch{app: &app{Streams: Streams{Err: &said}}}
	for _, lacks := range []string{"memory (needs 9 MiB, has 1 MiB)", "memory (needs 8 MiB, has 1 MiB)"} {
		w.update(client.MoveProgress{Total: 1, Left: []client.MoveStep{{Shard: "billing", Node: "n4", Connected: true, Lacks: lacks}}}, time.Unix(1, 0))
	}
	require.Regexp(t, `^No room: shard billing waits for node n4, which lacks memory \(needs 9 MiB.*\n$`, said.String())
}

func TestDrainDoesNotWaitForRoomThatAnotherMoveLacks(t *testing.T) {
	l := twoShards()
	l.Shards[1].Voters, l.Shards[1].Waits = []string{"n2", "n3"}, []transport.ReplicaWait{{Node: "n4", Lacks: "memory"}}
	require.Contains(t, shardedNode(t, l, shardReply(transport.ShardReply{})).run(ExitOK, "", "cluster", "drain", "n5").out, "node n5 drained")
}

func TestStuckMoveNamesItsNodeOnce(t *testing.T) {
	var said bytes.Buffer
	w := &moveWatch{app: &app{Streams: Streams{Err: &said}}}
	p := client.MoveProgress{Total: 2, Left: []client.MoveStep{{Shard: "billing", Node: "n4"}, {Shard: "billing", Node: "n1", Leaving: true}}}
	start := time.Unix(1, 0)
	w.update(p, start)
	w.update(p, start.Add(stuckAfter-1))
	require.Empty(t, said.String())
	w.update(p, start.Add(stuckAfter))
	w.update(p, start.Add(2*stuckAfter))
	require.Equal(t, "Still moving: shard billing waits for node n4, which is not connected.\n", said.String())
}

func TestStatusWithShardsHasProblemsFirst(t *testing.T) {
	l := twoShards()
	require.Contains(t, shardedNode(t, l).run(ExitOK, "", "cluster", "status").out, "all nodes and shards are healthy")

	l = twoShards()
	l.Nodes[3].Connected, l.Shards[1].Behind = false, true
	n := shardedNode(t, l)
	require.Regexp(t, `(?s)problem: node n4 does not answer.*one more node fails, shard billing may stop.*billing is behind.*\nn4 +unreachable.*\nn1 +healthy.*\nbilling +disk +open +n2 +2 of 3 +0 .*\nmain `,
		n.run(ExitOK, "", "cluster", "status").out)
	var v view.Cluster
	require.NoError(t, json.Unmarshal([]byte(n.run(ExitOK, "", "cluster", "status", "-o", "json").out), &v))
	require.Equal(t, "main", v.Groups[0].Shard)
	require.True(t, v.Shards[1].Behind)
	require.Equal(t, []string{"billing"}, v.Nodes[3].Unhealthy)
	require.Equal(t, []string{"billing"}, v.Nodes[1].Leads)

	require.Regexp(t, `billing +1 +disk +open +n2 +n2, n3, n4 +billing\.>`, n.run(ExitOK, "", "shard", "list").out)
	require.Contains(t, n.run(ExitOK, "", "shard", "show", "billing").out, "2 of 3 voters healthy")
	n.run(ExitNotFound, "", "shard", "show", "tax")
}

func TestListWithoutAShardPrintsTheOthersAndFails(t *testing.T) {
	n := newFakeNode(t)
	n.missing = []string{"billing"}
	n.replies[transport.QueryQueues] = transport.QueueList{Queues: []api.QueueInfo{{Name: "clicks", Shard: "memory", Durability: api.DurabilityMemory}}}
	r := n.run(ExitUnavailable, "", "queue", "list")
	require.Regexp(t, `SHARD +DURABILITY\nclicks .* memory +memory\n`, r.out)
	require.Contains(t, r.err, "lacks the shard billing")
	require.Contains(t, n.run(ExitUnavailable, "", "queue", "list", "-o", "json").out, `"shard":"memory","durability":"memory"`)
}

func TestCrashedMemoryShardNamesTheNodeThatItWaitsFor(t *testing.T) {
	l := twoShards()
	l.Nodes[3].Connected, l.Shards[1].Leader = false, ""
	l.Shards[1].Durability = client.DurabilityMemory
	n := shardedNode(t, l)
	for _, command := range []string{"cluster status", "shard show billing"} {
		out := n.run(ExitOK, "", strings.Fields(command)...).out
		require.Regexp(t, "cannot vote.*main has a leader.*not connected: n4\\..*`ferry shard recover billing --lost n4`.*is lost", out)
		require.NotContains(t, out, "needs a majority")
	}
}

func TestDiskShardWithoutALeaderNamesTheNodesThatAreAway(t *testing.T) {
	l := twoShards()
	l.Nodes[3].Connected, l.Shards[1].Leader = false, ""
	out := shardedNode(t, l).run(ExitOK, "", "cluster", "status").out
	require.Contains(t, out, "It needs a majority of n2, n3, n4. Start the nodes that are not connected: n4.")
	require.NotContains(t, out, "recover", "a majority runs, so nothing has to be given up")
	require.Regexp(t, `billing +disk +no leader +none +2 +n2, n3, n4`, out, "no count of healthy voters")

	l.Nodes[0].Connected, l.Shards[1].Leaving = false, []string{"n1"}
	require.Regexp(t, "are moving.*not connected: n4, n1\\..*`ferry shard recover billing --lost n4,n1`.*is lost",
		shardedNode(t, l).run(ExitOK, "", "cluster", "status").out)
}

func TestDrainFailsIfItWasUndone(t *testing.T) {
	l := twoShards()
	r := shardedNode(t, l, shardReply(transport.ShardReply{Revision: l.Revision})).run(ExitRefused, "", "cluster", "drain", "n4")
	require.Contains(t, r.err, "its drain was undone")
	require.Empty(t, r.out)
}

func TestTheVersionOfAShardWithoutALeaderIsUnknown(t *testing.T) {
	g := client.GroupInfo{MachineVersion: 10}
	require.Equal(t, "machine version 10", versionText(g))
	g.Fault = "shard billing has no leader"
	require.Equal(t, "machine version: only its leader knows", versionText(g))
}
