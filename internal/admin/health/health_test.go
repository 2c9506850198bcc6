package health

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/api"
)

// clusterOf returns a cluster with the named shards on all nodes, or one without shards. Each node is
// L (the leader), + (healthy), ~ (connected, but unhealthy), - (not connected) or 0 (it has an empty directory).
func clusterOf(nodes, zones string, shards ...string) Cluster {
	c := Cluster{ClusterInfo: client.ClusterInfo{Node: "n1"}, Confirmed: true}
	g := client.GroupInfo{Voters: len(nodes), HealthyVoters: strings.Count(nodes, "+") + strings.Count(nodes, "L")}
	g.FailureTolerance = max(0, g.HealthyVoters-g.Voters/2-1)
	l, names := client.ShardLayout{Revision: 1}, []string{}
	for i, is := range nodes {
		name, zone := fmt.Sprint("n", i+1), zones[min(i, len(zones)):min(i+1, len(zones))]
		m := client.MemberInfo{Node: name, ServerID: name + "-0a", Voter: true, Healthy: is == '+' || is == 'L', Lost: is == '0'}
		if m.Healthy || is == '~' {
			m.MachineVersion = api.VersionServed
		}
		if is == 'L' {
			g.Leader = name
		}
		g.Members, names = append(g.Members, m), append(names, name)
		c.Usage = append(c.Usage, client.NodeUsage{Node: name, Zone: zone})
		l.Nodes = append(l.Nodes, client.LayoutNode{Name: name, ServerID: m.ServerID, Zone: zone, Connected: is != '-'})
	}
	for i, name := range shards {
		g.Group, g.Shard = uint32(i), name
		l.Shards = append(l.Shards, client.ShardInfo{Name: name, Group: g.Group, State: client.ShardOpen, Replicas: 3, Nodes: names, Voters: names})
		c.Groups, c.Layout = append(c.Groups, g), l
	}
	if len(shards) == 0 {
		c.Groups = append(c.Groups, g)
	}
	return c
}

func kindsOf(c Cluster) string {
	var kinds []string
	for _, p := range c.Problems() {
		kinds = append(kinds, string(p.Severity)+" "+p.Kind)
	}
	return list(kinds)
}

func TestProblemsAreTheSameWithAndWithoutShards(t *testing.T) {
	for name, x := range map[string]struct {
		nodes, zones       string
		change             func(*Cluster)
		kinds, says, never string
		last               State // of the last node
	}{
		"healthy":     {nodes: "L++", zones: "abc", last: Healthy},
		"one node":    {nodes: "L", last: Healthy},
		"single zone": {nodes: "L++", zones: "aaa", last: Healthy},
		"five spread": {nodes: "L++++", zones: "aabbc", last: Healthy},
		"two nodes":   {nodes: "L+", kinds: "notice few_replicas", last: Healthy},
		"shared zone": {nodes: "L++", zones: "aba", kinds: "degraded one_zone", says: "zone a fails.*n1, n3", never: "rebalance", last: Healthy},
		"dead node":   {nodes: "L+-", kinds: "critical unreachable", says: "read its log first.*`ferry cluster remove n3-0a`.*permanently", last: Unreachable},
		"one of five": {nodes: "L+++-", kinds: "degraded unreachable", last: Unreachable},
		"catching up": {nodes: "L+~", kinds: "critical not_in_step", never: "ferry", last: Unhealthy},
		"replaced":    {nodes: "L+0", kinds: "critical lost_replica", never: "ferry", last: Unhealthy},
		"election":    {nodes: "~++", kinds: "critical no_leader", says: "3 of 3 voters answer", never: "ferry|may fail", last: NoLeader},
		"no majority": {nodes: "~--", kinds: "degraded unreachable, degraded unreachable, critical no_leader",
			says: "not connected: n2, n3.*stop n1.*`ferry cluster recover.*is lost", never: "cluster remove|shard recover|may fail", last: Unreachable},
		"one copy left": {nodes: "~00", kinds: "degraded lost_replica, degraded lost_replica, critical no_leader",
			says: "former data directories.*n2, n3.*`ferry cluster recover", never: "not connected|may fail", last: Unhealthy},
		"stale": {nodes: "L+-", change: func(c *Cluster) { c.Confirmed = false }, kinds: "degraded unreachable", never: "ferry", last: Unreachable},
		"silent leader": {nodes: "+L+", change: func(c *Cluster) { c.Groups[0].Fault = "timeout" },
			kinds: "critical no_leader", says: "leader n2 does not answer", never: "may fail", last: NoLeader},
		"dead leader": {nodes: "+--", change: func(c *Cluster) { c.Groups[0].Leader, c.Groups[0].Fault = "n2", "timeout" },
			kinds: "degraded unreachable, degraded unreachable, critical no_leader", never: "ferry", last: Unreachable},
		"full disk": {nodes: "L++", change: func(c *Cluster) { c.Usage[2].DiskFull = true }, kinds: "degraded disk_full", last: DiskFull},
		"paused": {nodes: "L+~", change: func(c *Cluster) { c.Groups[0].Members[2].Unfit = "this replica is paused" },
			kinds: "critical unfit", says: "is paused", last: Unhealthy},
		"paused and needed": {nodes: "L-~", change: func(c *Cluster) { c.Groups[0].Members[2].Unfit, c.Groups[0].Alarms = "paused", []string{"disk"} },
			kinds: "critical unreachable, critical unfit, critical disk", says: "acks and purges wait", never: "ferry|still accepted", last: Unhealthy},
		"outdated": {nodes: "L+-", change: func(c *Cluster) { c.Warnings = []client.NodeWarning{{Node: "n1", Kind: WarningOutdated}} },
			kinds: "critical unreachable", says: "Keep its data directory", never: "cluster remove|Start it", last: Unreachable},
		"wrong MTU": {nodes: "+L+", change: func(c *Cluster) { c.Groups[0].Warnings = []string{WarningNotCommitting} },
			kinds: "critical not_committing", says: "MTU.*stop n2.*no writes", never: "healthy|may fail", last: NoCommits},
		"wrong MTU of two": {nodes: "L+", change: func(c *Cluster) { c.Groups[0].Warnings = []string{WarningNotCommitting} },
			kinds: "critical not_committing, notice few_replicas", says: "MTU", never: "stop n1", last: NoCommits},
		"no commits for a full disk": {nodes: "L-~", change: func(c *Cluster) {
			c.Groups[0].Members[2].Unfit, c.Groups[0].Warnings = "paused", []string{WarningNotCommitting}
		}, kinds: "critical unreachable, critical unfit", never: "MTU", last: Unhealthy},
		"alarm": {nodes: "L++", change: func(c *Cluster) { c.Groups[0].Alarms = []string{"memory"} }, kinds: "critical memory", says: "--memory-limit", last: Healthy},
	} {
		for _, shards := range [][]string{nil, {"main"}} {
			t.Run(fmt.Sprint(name, shards), func(t *testing.T) {
				c := clusterOf(x.nodes, x.zones, shards...)
				if x.change != nil {
					x.change(&c)
				}
				require.Equal(t, x.kinds, kindsOf(c))
				require.Equal(t, x.last, c.Nodes()[len(x.nodes)-1].State())
				text := fmt.Sprint(c.Problems(), c.Shards()[0].Redundancy())
				require.Regexp(t, x.says, text)
				if x.never != "" {
					require.NotRegexp(t, x.never, text)
				}
			})
		}
	}
}

func TestANodeThatIsTooOldIsNeitherRemovedNorGivenUp(t *testing.T) {
	for name, x := range map[string]struct {
		nodes           string // those that are not connected are refused
		active, refused int    // machine versions
		kinds           string
	}{
		"one node":         {"L+-", api.VersionServed, api.VersionServed - 1, "critical too_old"},
		"a majority":       {"~--", api.VersionServed - 1, api.VersionServed - 1, "degraded too_old, degraded too_old, critical no_leader"},
		"behind the shard": {"L+-", api.VersionServed + 1, api.VersionServed, "critical too_old"},
	} {
		for _, shards := range [][]string{nil, {"main"}} {
			t.Run(fmt.Sprint(name, shards), func(t *testing.T) {
				c := clusterOf(x.nodes, "", shards...)
				g := &c.Groups[0]
				g.MachineVersion = x.active
				for i, is := range x.nodes {
					g.Members[i].MachineVersion = api.VersionServed + 1
					if is == '-' {
						g.Members[i].Build, g.Members[i].MachineVersion = "old", x.refused
					}
				}
				require.Equal(t, x.kinds, kindsOf(c))
				require.Equal(t, Unhealthy, c.Nodes()[2].State())
				text := fmt.Sprint(c.Problems())
				require.Regexp(t, `n3 runs the build "old", which is too old for node n1.*Upgrade it, and keep its data directory`, text)
				require.NotRegexp(t, "ferry|remove|recover|Start|should elect", text)
			})
		}
	}
}

func TestAShardIsRecoveredOnlyAfterMain(t *testing.T) {
	for nodes, command := range map[string]string{"~00": "", "~0-": " --lost n3", "~--": " --lost n2,n3"} {
		c := clusterOf(nodes, "", "main", "billing")
		require.Regexp(t, "`ferry cluster recover --lost n2,n3`.*main first", fmt.Sprint(c.Problems()))
		require.NotContains(t, fmt.Sprint(c.Problems()), "shard recover")
		c.Groups[0] = clusterOf("L", "", "main").Groups[0]
		require.Contains(t, fmt.Sprint(c.Problems()), "`ferry shard recover billing"+command+"`")
		require.NotContains(t, fmt.Sprint(c.Problems()), "cluster remove")
	}
}

func TestProblemsOfPlacement(t *testing.T) {
	c := clusterOf("L++", "aab", "main")
	c.Layout.Nodes = append(c.Layout.Nodes, client.LayoutNode{Name: "n4", Zone: "b", Connected: true})
	require.Nil(t, c.Problems()[0].Command, "zone b would have two replicas then")
	c.Layout.Nodes[3].Zone = "c"
	require.Equal(t, "ferry cluster rebalance", c.Problems()[0].Command.String())

	s := &c.Layout.Shards[0]
	s.Voters, s.Waits = []string{"n1"}, map[string]string{"n2": "memory"}
	require.Equal(t, "degraded few_replicas, degraded waits_for_room", kindsOf(c))
	require.Contains(t, c.Problems()[1].String(), "Node n2 lacks memory")
	require.Equal(t, "waits for room", c.Shards()[0].Replica("n2"))
}

func TestAdviceWaitsForNothingThatCannotHappen(t *testing.T) {
	c := clusterOf("~--", "", "main", "billing")
	c.Layout.Nodes = append(c.Layout.Nodes, client.LayoutNode{Name: "n4", Connected: true}, client.LayoutNode{Name: "n5"})
	require.Regexp(t, "add them to --lost: n5.*`ferry cluster recover --lost n2,n3`", fmt.Sprint(c.Problems()))
	c.Groups[0], c.Layout.Nodes[1].Draining = clusterOf("L", "", "main").Groups[0], true
	require.NotRegexp(t, "cluster drain|without any queue", fmt.Sprint(c.Problems()))
	require.Contains(t, fmt.Sprint(clusterOf("0", "", "main").Problems()), "without any queue")
}

func TestNoAdviceStartsANodeThatWasGivenUp(t *testing.T) {
	c := clusterOf("~--", "", "main", "billing")
	c.Groups[0], c.Layout.Nodes[2].Removed = clusterOf("L", "", "main").Groups[0], true
	require.Contains(t, fmt.Sprint(c.Problems()), "not connected: n2. These nodes were given up, and cannot return: n3.")
	c.Layout.Nodes[1].Removed = true
	require.NotContains(t, fmt.Sprint(c.Problems()), "Start")
	require.Contains(t, fmt.Sprint(c.Problems()), "`ferry shard recover billing")
}

func TestReplicaThatMayBeOnlyPlannedIsNotLost(t *testing.T) {
	c := clusterOf("-0", "", "main")
	members := c.Groups[0].Members
	members[1].MachineVersion = api.VersionServed // it runs with the directory that the layout names
	require.Equal(t, "degraded unreachable, critical no_leader", kindsOf(c))
	members[0].LastIndex = 7 // a replica has listed the members
	require.Contains(t, kindsOf(c), "lost_replica")
}

func TestClusterNearALimitIsNotHealthy(t *testing.T) {
	c := clusterOf("L++", "", "main")
	c.Warnings = []client.NodeWarning{{Kind: "token_expires"}}
	require.True(t, c.Healthy())
	c.Warnings[0].Kind = WarningNearLimit
	require.False(t, c.Healthy())
}
