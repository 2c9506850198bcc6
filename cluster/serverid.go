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
//	n3-1f2e3d4c           the ID of a data folder of node n3, and of its first replica of group 0
//	n3-1f2e3d4c.9a0b1c2d  any other replica in that folder
//
// Links and discovery know only the first form. Releases up to machine version 2 cannot read the
// second, so it is used only in a cluster with a layout.

// idSuffix is the length of a separator and 8 hexadecimal digits.
const idSuffix = 9

func randomDigits() string {
	var b [4]byte
	rand.Read(b[:]) // never fails
	return hex.EncodeToString(b[:])
}

// newServerID returns the ID for a new data folder of a node.
func newServerID(node string) string { return node + "-" + randomDigits() }

// newReplicaID returns the ID for a new replica in a data folder.
func newReplicaID(folder string) string { return folder + "." + randomDigits() }

// folderOf returns the ID of the data folder that a server belongs to.
func folderOf(id string) string {
	if n := len(id) - idSuffix; n > idSuffix && id[n] == '.' && id[n-idSuffix] == '-' {
		return id[:n]
	}
	return id
}

// nodeOf returns the name of the node that a server belongs to.
func nodeOf(id raft.ServerID) string {
	folder := folderOf(string(id))
	if n := len(folder) - idSuffix; n > 0 && folder[n] == '-' {
		return folder[:n]
	}
	return folder
}

func hostPort(s raft.Server) string { return raftio.HostPort(s.Address) }

func raftID(s string) raft.ServerID { return raft.ServerID(s) }

// serverDirectory implements Directory. All servers of a data folder have the same address.
type serverDirectory struct{ *Peers }

func (d serverDirectory) PeerAddr(serverID string) string {
	return d.Peers.PeerAddr(folderOf(serverID))
}
