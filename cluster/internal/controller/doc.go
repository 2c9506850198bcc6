// Package controller changes the layout of a cluster. It runs on every node, and acts on the
// one that leads the shard main.
//
// It owns the decisions: which shards exist, which names they own, where their replicas are,
// and when a generation begins or opens. It never touches a replica: each node and each
// shard's leader follows the layout by itself (package cluster). It keeps nothing that a
// successor needs outside of the layout, so every step can be repeated.
//
// Start reading at controller.go. Then:
//
//	requests.go    what it asks other nodes
//	names.go       hands names over; memory queues, and the release of their names
//	shards.go      creates, assigns and deletes shards
//	replicas.go    changes the number of a shard's replicas
//	generation.go  begins and opens generations; recovers a lost majority
//	nodes.go       adds and drains nodes; rebalance
//	remove.go      takes a node out for good
//	capacity.go    the replicas that wait for memory or disk space
//	leaders.go     evens out the leaders
//	restore.go     the layout of a restored backup
//	mainloss.go    the first layout after main has lost its majority
package controller
