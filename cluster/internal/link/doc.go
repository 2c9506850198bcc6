// Package link keeps one connection to each other node of a cluster. All Raft groups of a node
// and its broker share these links.
//
// It owns dialing, the proof of the cluster key, frames in order, and requests with their
// replies. It also does the handshake of raft's own connections. It never decides which nodes
// are members, and knows no Raft group.
//
// Where to start reading:
//
//	peers.go       Peers, all links of a node; options.go: its options and handlers
//	peer.go        one other node: dialing it again, and announcing this node to it
//	link.go        one connection: frames, requests and replies
//	request.go     requests and replies as Go types
//	handshake.go   the first bytes of a link and of a raft connection
//	tooold.go      refusing a node that is older than the last release
//	compress.go    how two nodes agree to compress a connection
package link
