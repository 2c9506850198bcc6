package serve

import (
	"context"

	"github.com/ferrymq/ferrymq/cluster"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// requestStatus requests the status of a group from its leader.
const requestStatus = "status"

// admin implements broker.Admin.
type admin struct {
	node *cluster.Node

	// alarms lists a group's alarms and warnings on this node. Required.
	alarms func(group uint32) (alarms, warnings []string)
}

// Status returns the status of all groups as their leaders report it, or with stale
// as this node knows it.
func (a admin) Status(ctx context.Context, stale bool) (transport.ClusterInfo, error) {
	info := a.status()
	if stale {
		info.Warnings = a.warningsOf(ctx, transport.MemberInfo{Node: info.Node})
		return info, nil
	}
	for i := range info.Groups {
		group, err := a.byLeader(ctx, info.Groups[i].Group)
		if err != nil {
			return transport.ClusterInfo{}, err
		}
		info.Groups[i] = group
	}
	info.Warnings = a.warningsOf(ctx, info.Groups[0].Members...)
	return info, nil
}

// status returns the status of all groups as this node knows it.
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
	g := a.node.Group(group)
	if g == nil {
		return transport.GroupStatus{}, transport.Errorf(api.CodeNotFound, "group %d is not here", group)
	}
	leader, self := g.Leader()
	switch {
	case self:
		return a.led(ctx, g)
	case leader.Leader == "":
		return transport.GroupStatus{}, transport.Errorf(api.CodeNoLeader, "group %d has no leader", group)
	}
	body, err := a.node.Peers().Request(ctx, leader.Leader, requestStatus, transport.Marshal(&cluster.StatsRequest{Group: group}))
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
