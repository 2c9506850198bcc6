// Package server assembles a node from the other packages. It owns the order of start
// and stop, the reaction to failures, the lock of the data directory, and the HTTP
// server.
//
// Start reading at Supervise in supervisor.go (parts that survive a rebuild), then
// startNode in node.go (all others). setup.go applies a file of definitions at the start.
//
// A data directory holds
//
//	LOCK           locked while the process runs
//	identity.json  the node's name, server ID and cluster, with a copy in
//	               identity.json.copy
//	last-backup    the time of the newest backup that the node has served
//	oidc-keys-*    the last public keys of each OpenID Connect issuer
//	group-0/       the stores of group 0; see package cluster/store
//	group-0.old-1/ what a rebuild or a recovery has replaced
//	group-0.new/   what a recovery is writing; see recover.go
//
// The package is a part of the program, not of the library: its API may change in any release. To run a
// broker in a test, use package ferrytest.
package server
