// Package raftio is the input and output of hashicorp/raft: its connections, its transport and
// its log. It has the code that depends on how that library works inside, so it must be read
// again when the library is upgraded.
//
// It never reads the data of an entry, and knows nothing of the state machine or of the members
// of a cluster. Each Raft group has its own StreamLayer, Transport and Log.
//
// Where to start reading:
//
//	transport.go     raft's messages between nodes; streamlayer.go: its connections
//	address.go       the addresses of servers, and how one is changed
//	silent.go        servers that do not answer heartbeats
//	entrystream.go   entries for a follower that keeps up, without copies
//	inbox.go         a follower writes all waiting requests with one fsync
//	transfer.go      the connection of a snapshot
//	log.go           the layers of the log; logcache.go, timedlog.go
//	leaderlog.go     the leader writes its log while the followers write theirs
//	large.go         large entries are in memory only while they are sent or applied
//	failure.go       the errors of a store at which raft would panic
//	fence.go         entries that were appended in another term than they were proposed in
//	stable.go        raft's term and vote
//	config.go        changes the settings of a running raft
package raftio
