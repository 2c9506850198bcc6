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
	// requestStatus requests the status of a group from its leader, or from any replica.
	requestStatus = "status"

	// shardTimeout limits how long the status of a cluster with shards waits for one leader.
	shardTimeout = 2 * time.Second
)

// statusRequest is the body of requestStatus.
type statusRequest struct {
	Group uint32 `body:"required"`
	Stale bool   // any node answers, without members if it has no replica
}

// admin implements broker.Admin.
type admin struct {
	node *cluster.Node

	// addProblems adds a group's alarms, warnings and held queues on this node. Required.
	addProblems func(*transport.GroupStatus)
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
	case len(info.Groups[0].Members) == 0:
		var others []string
		for _, n := range a.node.Peers().Nodes() {
			others = append(others, n.Node)
		}
		a.askReplicas(ctx, &info.Groups[0], others)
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
	short, cancel := context.WithTimeout(ctx, shardTimeout)
	defer cancel()
	all := make([]transport.GroupStatus, len(l.Shards))
	var asking sync.WaitGroup
	for i := range l.Shards {
		s := &l.Shards[i]
		at := slices.IndexFunc(own, func(g transport.GroupStatus) bool { return g.Group == s.Group && len(g.Members) > 0 })
		if at < 0 {
			all[i] = a.planned(l, s)
		} else {
			all[i] = own[at]
			if stale && own[at].Leader != "" {
				continue
			}
		}
		asking.Go(func() {
			switch status, err := a.byLeader(short, s.Group); {
			case err == nil:
				all[i] = status
			case short.Err() != nil:
				all[i].Fault = "the leader did not answer within " + shardTimeout.String()
			default:
				all[i].Fault = cmp.Or(transport.AsError(err).Message, err.Error())
			}
			if all[i].Fault != "" && at < 0 && s.IsOpen() {
				a.askReplicas(ctx, &all[i], s.Listed())
			}
		})
	}
	asking.Wait()
	for i := range all {
		all[i].Shard = l.Shards[i].Name
	}
	return all
}

// askReplicas finds the members of a group of which this node has no replica, and no leader answers.
// Only a replica knows which servers vote, and so whether a connected node still has its own.
func (a admin) askReplicas(ctx context.Context, g *transport.GroupStatus, nodes []string) {
	ctx, cancel := context.WithTimeout(ctx, reportTimeout)
	defer cancel()
	replies, errs := make([]transport.GroupStatus, len(nodes)), make([]error, len(nodes))
	var asking sync.WaitGroup
	for i, node := range nodes {
		asking.Go(func() { replies[i], errs[i] = a.ask(ctx, node, statusRequest{Group: g.Group, Stale: true}) })
	}
	asking.Wait()
	for i, m := range g.Members { // in case that no replica is left
		at := slices.Index(nodes, m.Node)
		g.Members[i].Lost = at >= 0 && errs[at] == nil
	}
	var term uint64
	for i, r := range replies {
		if errs[i] == nil && len(r.Members) > 0 && r.Term >= term {
			g.Members, term = r.Members, r.Term
		}
	}
}

// planned returns the status of a shard from the layout. That does not show whether a replica is healthy.
func (a admin) planned(l *layout.Layout, s *layout.Shard) transport.GroupStatus {
	catalog := a.node.Catalog()
	lead, reported := catalog.Lead(s.Group)
	status := transport.GroupStatus{Group: s.Group, Leader: lead.Node, Term: lead.Term, MachineVersion: uint16(catalog.MachineVersion(s.Group))}
	for _, name := range s.Listed() {
		if n := l.Node(name); n != nil {
			m := transport.MemberInfo{
				Node: name, ServerID: n.Folder, Addr: n.Addr, ClientAddr: a.node.Peers().ClientAddr(name),
				Voter: !reported || slices.Contains(lead.Voters, name), Leader: name == lead.Node, LastContactMs: -1,
			}
			m.Build, m.MachineVersion = a.node.BuildOf(n.Folder)
			status.Members = append(status.Members, m)
		}
	}
	return status
}

// status returns the status of this node's replicas.
func (a admin) status() transport.ClusterInfo {
	info := a.node.Status()
	for i := range info.Groups {
		a.addProblems(&info.Groups[i])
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
	return a.ask(ctx, leader, statusRequest{Group: group})
}

func (a admin) ask(ctx context.Context, node string, q statusRequest) (transport.GroupStatus, error) {
	body, err := a.node.Peers().Request(ctx, node, requestStatus, transport.Marshal(&q))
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
	if s, here := a.statusOf(g.ID()); here {
		return s, nil
	}
	return transport.GroupStatus{}, transport.Errorf(api.CodeNotFound, "group %d is not here", g.ID())
}

// statusOf returns the status of this node's replica of a group.
func (a admin) statusOf(group uint32) (_ transport.GroupStatus, here bool) {
	for _, s := range a.status().Groups {
		if s.Group == group {
			return s, true
		}
	}
	return transport.GroupStatus{Group: group}, false
}

// onStatus answers requestStatus.
func (a admin) onStatus(ctx context.Context, _ string, body []byte) ([]byte, error) {
	var q statusRequest
	if err := transport.Unmarshal(body, &q); err != nil {
		return nil, err
	}
	if q.Stale {
		status, _ := a.statusOf(q.Group)
		return transport.Marshal(&status), nil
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
