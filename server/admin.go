package server

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/cluster"
	"github.com/ferrymq/ferrymq/fsm/layout"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/route"
)

const (
	// requestStatus requests the status of a group from its leader.
	requestStatus = "status"

	// shardTimeout limits how long the status of a cluster with shards waits for one leader.
	shardTimeout = 2 * time.Second
)

// admin implements broker.Admin.
type admin struct {
	node *cluster.Node

	// alarms lists a group's alarms and warnings on this node. Required.
	alarms func(group uint32) (alarms, warnings []string)
}

// Status returns the status of all shards as their leaders report it, or with stale as this
// node knows it. With a layout, a shard without a leader has a Fault, and is no error.
func (a admin) Status(ctx context.Context, stale bool) (transport.ClusterInfo, error) {
	info, l := a.status(), a.node.Catalog().Layout()
	switch {
	case l.Exists():
		info.Groups = a.shards(ctx, l, info.Groups, stale)
	case !stale || len(info.Groups) == 0:
		main, err := a.byLeader(ctx, route.Main)
		if err != nil {
			return transport.ClusterInfo{}, err
		}
		info.Groups = []transport.GroupStatus{main}
	}
	nodes := []string{info.Node}
	if !stale {
		nodes = nodesOf(l, info.Groups[0].Members)
	}
	info.Warnings, info.Usage = a.reportsOf(ctx, nodes)
	return info, nil
}

// nodesOf returns the nodes of a layout and the members of main in order, each once. A node that is being
// replaced has two servers.
func nodesOf(l *layout.Layout, members []transport.MemberInfo) (nodes []string) {
	for _, n := range l.Nodes {
		nodes = append(nodes, n.Name)
	}
	for _, m := range members {
		nodes = append(nodes, m.Node)
	}
	slices.Sort(nodes)
	return slices.Compact(nodes)
}

// shards asks all leaders at once. own has the status of this node's replicas, which is enough if stale is set.
func (a admin) shards(ctx context.Context, l *layout.Layout, own []transport.GroupStatus, stale bool) []transport.GroupStatus {
	ctx, cancel := context.WithTimeout(ctx, shardTimeout)
	defer cancel()
	all := make([]transport.GroupStatus, len(l.Shards))
	var asking sync.WaitGroup
	for i := range l.Shards {
		s := &l.Shards[i]
		at := slices.IndexFunc(own, func(g transport.GroupStatus) bool { return g.Group == s.Group && len(g.Members) > 0 })
		if at < 0 {
			all[i] = a.planned(l, s)
		} else if all[i] = own[at]; stale && own[at].Leader != "" {
			continue
		}
		asking.Go(func() {
			switch status, err := a.byLeader(ctx, s.Group); {
			case err == nil:
				all[i] = status
			case ctx.Err() != nil:
				all[i].Fault = "the leader did not answer within " + shardTimeout.String()
			default:
				all[i].Fault = cmp.Or(transport.AsError(err).Message, err.Error())
			}
			if all[i].Fault != "" && s.Durability == api.DurabilityMemory {
				doubtReplicas(all[i].Members, a.node.Name(), at >= 0)
			}
		})
	}
	asking.Wait()
	for i := range all {
		all[i].Shard = l.Shards[i].Name
	}
	return all
}

// doubtReplicas corrects the members of a memory shard that no leader has reported. A connected node
// may have lost its replica in a crash, so only that of this node counts, if it runs.
func doubtReplicas(members []transport.MemberInfo, self string, runs bool) {
	for i := range members {
		if m := &members[i]; m.Healthy && (m.Node != self || !runs) {
			m.Healthy, m.Unfit = false, "the node is connected, but its replica has no vote if it has crashed"
		}
	}
}

// planned returns what the layout says of a shard. As on a follower, a member is healthy if it is connected.
func (a admin) planned(l *layout.Layout, s *layout.Shard) transport.GroupStatus {
	catalog := a.node.Catalog()
	lead, reported := catalog.Lead(s.Group)
	status := transport.GroupStatus{Group: s.Group, Leader: lead.Node, Term: lead.Term, MachineVersion: uint16(catalog.MachineVersion(s.Group))}
	for _, name := range s.Listed() {
		if n := l.Node(name); n != nil {
			status.Members = append(status.Members, transport.MemberInfo{
				Node: name, ServerID: n.Folder, Addr: n.Addr, ClientAddr: a.node.Peers().ClientAddr(name),
				Voter: !reported || slices.Contains(lead.Voters, name), Leader: name == lead.Node, Healthy: catalog.Connected(n), LastContactMs: -1,
			})
		}
	}
	return status
}

// status returns the status of this node's replicas.
func (a admin) status() transport.ClusterInfo {
	info := a.node.Status()
	for i := range info.Groups {
		g := &info.Groups[i]
		g.Alarms, g.Warnings = a.alarms(g.Group)
	}
	return info
}

// byLeader returns the status of a group from its leader, which verifies that it
// still leads.
func (a admin) byLeader(ctx context.Context, group uint32) (transport.GroupStatus, error) {
	hint, _ := a.node.Catalog().Leader(group)
	leader := hint.Leader
	if g := a.node.Group(group); g != nil {
		info, self := g.Leader()
		if self {
			return a.led(ctx, g)
		}
		leader = cmp.Or(info.Leader, leader)
	}
	if l := a.node.Catalog().Layout(); leader == "" && l.Exists() {
		return transport.GroupStatus{}, transport.Errorf(api.CodeNoLeader, "shard %s has no leader", l.NameOf(group))
	} else if leader == "" {
		return transport.GroupStatus{}, transport.Errorf(api.CodeNoLeader, "group %d has no leader", group)
	}
	body, err := a.node.Peers().Request(ctx, leader, requestStatus, transport.Marshal(&cluster.StatsRequest{Group: group}))
	if err != nil {
		return transport.GroupStatus{}, err
	}
	var status transport.GroupStatus
	return status, transport.Unmarshal(body, &status)
}

func (a admin) led(ctx context.Context, g *cluster.Group) (transport.GroupStatus, error) {
	if err := g.Verify(ctx); err != nil {
		return transport.GroupStatus{}, err
	}
	for _, s := range a.status().Groups {
		if s.Group == g.ID() {
			return s, nil
		}
	}
	return transport.GroupStatus{}, transport.Errorf(api.CodeNotFound, "group %d is not here", g.ID())
}

// onStatus answers requestStatus on the leader.
func (a admin) onStatus(ctx context.Context, _ string, body []byte) ([]byte, error) {
	var q cluster.StatsRequest
	if err := transport.Unmarshal(body, &q); err != nil {
		return nil, err
	}
	g := a.node.Group(q.Group)
	if g == nil {
		return nil, transport.Errorf(api.CodeNotFound, "group %d is not here", q.Group)
	}
	status, err := a.led(ctx, g)
	if err != nil {
		return nil, err
	}
	return transport.Marshal(&status), nil
}

// Control changes membership or leadership, on the node that can do it.
func (a admin) Control(ctx context.Context, c transport.Control) (transport.QueryReply, error) {
	return a.node.Control(ctx, c)
}

// stats returns the progress of a replica on a node.
func (a admin) stats(ctx context.Context, node string, group uint32) (cluster.StatsReply, error) {
	var reply cluster.StatsReply
	body, err := a.node.Peers().Request(ctx, node, cluster.RequestStats, transport.Marshal(&cluster.StatsRequest{Group: group}))
	if err != nil {
		return reply, err
	}
	return reply, transport.Unmarshal(body, &reply)
}
