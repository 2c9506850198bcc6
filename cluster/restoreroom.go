package cluster

import (
	"context"

	"github.com/ferrymq/ferrymq/cluster/internal/controller"
	"github.com/ferrymq/ferrymq/fsm/layout"
	"github.com/ferrymq/ferrymq/transport/api"
)

// roomsForRestore returns the rooms of the nodes for a backup, which replaces all that they have.
// It is called before the backup takes any memory or disk space. The caller adds the sizes of the shards.
func (n *Node) roomsForRestore(ctx context.Context) layout.Rooms {
	n.catalog.CompareAll(ctx)
	rooms := layout.Rooms{Nodes: n.catalog.Rooms().Nodes, Shards: map[uint32]layout.Size{}}
	for node, r := range rooms.Nodes {
		r.Replicas = nil
		rooms.Nodes[node] = r
	}
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	for _, l := range n.peers.Links() {
		node := l.Hello().Node
		if _, reported := rooms.Nodes[node]; reported {
			continue
		}
		if r, answered := requestRoom(ctx, n.peers, node, roomRequest{}); answered { // an older build tells only its disk space
			rooms.Nodes[node] = layout.Room{Free: layout.Size{Memory: unlimited, Disk: min(r.BeforeAlarm, unlimited)}}
		}
	}
	return rooms
}

// checkRoomForMain returns an error if a voter of main has no room for its section. A cluster has no
// leader until a majority has the restored state, so it could not be drained either.
func checkRoomForMain(main *replica, rooms layout.Rooms) error {
	plan := layout.Shard{Name: api.MainShard, Nodes: nodesOf(votersOf(main.servers()))}
	return controller.CheckRestoreRoom(&layout.Layout{Shards: []layout.Shard{plan}}, rooms)
}
