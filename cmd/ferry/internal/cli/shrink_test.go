package cli

import (
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// In these tests a node is one letter, and the cluster has the nodes a to e.
func TestShrinkIsPlannedOrRefusedBeforeAnyChange(t *testing.T) {
	shard := func(name string, replicas int, nodes string) client.ShardInfo {
		return client.ShardInfo{Name: name, Replicas: replicas, Nodes: strings.Split(nodes, ""), Leader: "a", State: client.ShardOpen}
	}
	everywhere, family, leaderless := shard("main", 0, "abcde"), shard("web-0", 5, "abcde"), shard("one", 1, "e")
	family.Family, leaderless.Leader = "web", ""
	type shards = []client.ShardInfo
	for name, c := range map[string]struct {
		shards                  shards
		names, down, draining   string
		order, refusal, fragile string
		replicas                map[string]int
	}{
		"stopped nodes first":       {names: "cdex", down: "e", order: "ecd", fragile: "the cluster"},
		"three are left":            {names: "de", order: "de"},
		"unknown names":             {names: "xy", down: "ab"},
		"a minority is down":        {names: "de", down: "b", order: "de", fragile: "the cluster"},
		"no majority":               {names: "de", down: "bc", refusal: "3 voters, and no running majority: first start b, c"},
		"all nodes":                 {names: "abcde", refusal: "no node would be left"},
		"all nodes with shards":     {shards: shards{everywhere}, names: "abcde", refusal: "no node would be left"},
		"five to three":             {shards: shards{everywhere, family, shard("s", 3, "cde")}, names: "de", down: "e", order: "ed", replicas: map[string]int{"main": 3, "web": 3}},
		"five to two":               {shards: shards{everywhere}, names: "cde", refusal: "only one copy.*ferry shard update main --replicas 1"},
		"five to two with one copy": {shards: shards{shard("main", 1, "c"), shard("s", 1, "e")}, names: "cde", order: "cde", fragile: "shard main, shard s"},
		"no place for a replica":    {shards: shards{everywhere}, names: "de", down: "b", refusal: "shard main needs 3 replicas.*start b"},
		"a stopped replica stays":   {shards: shards{shard("main", 3, "abe")}, names: "de", down: "b", order: "de", fragile: "shard main"},
		"a stopped node gets none":  {shards: shards{shard("main", 3, "ade")}, names: "de", down: "b", refusal: "start b"},
		"another drain":             {shards: shards{everywhere}, names: "de", draining: "c", refusal: "ferry cluster drain c --undo"},
		"a shard has no leader":     {shards: shards{everywhere, leaderless}, names: "e", down: "e", refusal: "shard one has no leader"},
		"an unrelated shard":        {shards: shards{shard("main", 3, "abd"), leaderless}, names: "d", down: "e", order: "d"},
	} {
		t.Run(name, func(t *testing.T) {
			main, l := client.GroupInfo{Leader: "a"}, client.ShardLayout{Revision: uint64(len(c.shards)), Shards: c.shards}
			for node := range strings.SplitSeq("abcde", "") {
				up := !strings.Contains(c.down, node)
				main.Members = append(main.Members, client.MemberInfo{Node: node, ServerID: node + "-1", Voter: true, Healthy: up, Build: "1"})
				l.Nodes = append(l.Nodes, client.LayoutNode{Name: node, ServerID: node + "-1", Connected: up, Draining: strings.Contains(c.draining, node)})
			}
			p, err := planShrink(client.ClusterInfo{Groups: []client.GroupInfo{main}}, l, slices.Collect(strings.SplitSeq(c.names, "")))
			if c.refusal != "" {
				require.Error(t, err)
				require.Regexp(t, c.refusal, err.Error())
				return
			}
			require.NoError(t, err)
			order := ""
			for _, s := range p.servers {
				order += s.Node
			}
			require.Equal(t, c.order, order)
			require.Equal(t, c.fragile, strings.Join(p.fragile, ", "))
			require.Len(t, p.replicas, len(c.replicas))
			for shard, want := range c.replicas {
				require.Equal(t, want, p.replicas[shard], shard)
			}
		})
	}
}

// A shard can lose its leader between the plan and a step, for example because a leaving node has just died.
func TestShrinkPlansAgainAfterAnElection(t *testing.T) {
	var (
		election body = transport.Errorf(api.CodeConflict, "shard main has no leader")
		gone     body = transport.Errorf(api.CodeNotFound, "no such node")
		changed       = shardReply(transport.ShardReply{})
		server   body = marshaled{transport.ControlReply{ServerID: "n4-0a"}}
		removal       = []body{changed, changed, server, server}
		refusal       = []body{changed, changed, server, election}
	)
	drained, tooMany := twoShards(), twoShards()
	drained.Shards = drained.Shards[:1]
	tooMany.Shards[1].Replicas = 5
	for name, c := range map[string]struct {
		layout  *transport.ShardList
		replies []body
		failure string
	}{
		"fewer replicas":    {layout: tooMany, replies: []body{election, changed, gone, gone, server, server}},
		"a removal":         {layout: drained, replies: slices.Concat(refusal, removal)},
		"a lasting refusal": {layout: drained, replies: slices.Repeat(refusal, shrinkAttempts), failure: "shard main has no leader"},
		"an undone drain":   {layout: twoShards(), replies: []body{changed, changed}, failure: "undone"},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			n := shardedNode(t, c.layout, c.replies...)
			if c.failure == "" {
				require.Contains(t, n.run(ExitOK, "", "cluster", "shrink", "n4").out, "node n4 removed")
			} else {
				require.Contains(t, n.run(ExitRefused, "", "cluster", "shrink", "n4").err, c.failure)
			}
			require.Len(t, n.controlKinds(), len(c.replies))
		})
	}
}
