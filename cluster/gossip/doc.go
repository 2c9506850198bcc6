// Package gossip finds the other nodes with memberlist and distributes 512 bytes of
// metadata for each node. It implements cluster.Discovery.
//
// Its results are only hints. A node that gossip believes to be dead may only be slow, and a
// node that it has never seen may be a voter. So this package never changes the members of
// a Raft group. It does not know the format of the metadata.
//
// Two properties of memberlist matter here. It calls its delegates while it holds its lock,
// so they only update a table and never wait. And it stops talking to a dead node after half
// a minute, so two parts of a cluster that were disconnected for longer would never find
// each other again. joinLoop connects them.
//
// Start reading at Start in gossip.go, then members.go.
//
// The package is part of the server and no library for users: its names may change.
package gossip
