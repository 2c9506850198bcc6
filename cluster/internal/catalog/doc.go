// Package catalog keeps the layout and the users on every node of a cluster with shards, and
// knows which node leads each shard.
//
// Only the shard main changes the layout and the users. A node takes newer ones from its own
// replicas and from the other nodes, and saves them. So it can serve the other shards while
// main has no leader, and without a replica of its own. Revisions only rise. The package
// never changes a replica, and does nothing in a cluster without a layout.
//
// Start reading at catalog.go. exchange.go has the request between nodes, leads.go what
// leaders report, capacities.go the room of the nodes, and file.go the format on the disk.
package catalog
