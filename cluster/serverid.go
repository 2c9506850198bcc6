package cluster

import (
	"crypto/rand"
	"encoding/hex"

	"github.com/hashicorp/raft"

	"github.com/ferrymq/ferrymq/cluster/internal/raftio"
)

// A server is a replica in Raft's configuration. A replica that may have forgotten an entry or a vote
// must become another server, so an ID is never used twice. There are two forms:
//
//	n3-1f2e3d4c           the ID of a data directory of node n3, and of its first replica of group 0
//	n3-1f2e3d4c.9a0b1c2d  any other replica in that directory
//
// Links and discovery know only the first form. The second is used only in a cluster with a layout.
//
// The suffix is random. A counter would be shorter, but an old copy of the directory would use a number twice.

// idSuffix is the length of a separator and 8 hexadecimal digits.
const idSuffix = 9

func randomDigits() string {
	var b [4]byte
	rand.Read(b[:]) // never fails
	return hex.EncodeToString(b[:])
}

// newServerID returns the ID for a new data directory of a node.
func newServerID(node string) string { return node + "-" + randomDigits() }

// newReplicaID returns the ID for a new replica in a data directory.
func newReplicaID(directory string) string { return directory + "." + randomDigits() }

// dirOf returns the ID of the data directory that a server belongs to.
func dirOf(id string) string {
	// A node's name may contain dots too, so both suffixes must be there, in the form "-xxxxxxxx.xxxxxxxx".
	if n := len(id) - idSuffix; n > idSuffix && id[n] == '.' && id[n-idSuffix] == '-' {
		return id[:n]
	}
	return id
}

// nodeOf returns the name of the node that a server belongs to.
func nodeOf(id raft.ServerID) string {
	directory := dirOf(string(id))
	if n := len(directory) - idSuffix; n > 0 && directory[n] == '-' {
		return directory[:n]
	}
	return directory
}

func hostPort(s raft.Server) string { return raftio.HostPort(s.Address) }

func raftID(s string) raft.ServerID { return raft.ServerID(s) }

// serverDirectory implements Directory. All servers of a data directory have the same address.
type serverDirectory struct{ *Peers }

func (d serverDirectory) PeerAddr(serverID string) string {
	return d.Peers.PeerAddr(dirOf(serverID))
}
