package cluster

import (
	"context"

	"github.com/ferrymq/ferrymq/cluster/internal/controller"
	"github.com/ferrymq/ferrymq/fsm/layout"
	"github.com/ferrymq/ferrymq/transport/api"
)

// A restore is refused if a node lacks the memory or disk space for a replica that it would get. This file
// finds out how much the nodes have, and checks the shard main. controller.PlanRestore checks the other
// shards.

// capacitiesForRestore returns the free memory and disk space of the nodes. It leaves their present
// replicas out, because the backup replaces them. It is called before the backup takes any memory or disk
// space. The caller adds the sizes of the backup's shards.
func (n *Node) capacitiesForRestore(ctx context.Context) layout.Capacities {
	n.catalog.CompareAll(ctx) // gets a fresh report from each connected node
	capacities := layout.Capacities{Nodes: n.catalog.Capacities().Nodes, Shards: map[uint32]layout.Size{}}
	for node, r := range capacities.Nodes {
		r.Replicas = nil
		capacities.Nodes[node] = r
	}
	return capacities
}

// checkCapacityForMain returns an error if a voter of main lacks the capacity for main's part of the
// backup. The cluster has no leader until a majority has the restored state, so consumers could not drain
// the queues to free space either.
func checkCapacityForMain(main *replica, capacities layout.Capacities) error {
	// The cluster may have no layout yet, so the check gets one that has only main, on its present voters.
	plan := layout.Shard{Name: api.MainShard, Nodes: nodesOf(votersOf(main.servers()))}
	return controller.CheckRestoreCapacity(&layout.Layout{Shards: []layout.Shard{plan}}, capacities)
}
