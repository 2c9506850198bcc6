package cluster

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/ferrymq/ferrymq/cluster/internal/link"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Two processes may claim the same node name: an operator starts an empty node under a name in use, copies
// a data directory, or starts a removed server again. This file decides which process keeps the name. A
// server here is a data directory, and the Boot number of a hello tells its processes apart. The layout is the
// replicated list of the cluster's nodes and shards. A cluster without shards has none, and only Raft's
// configuration lists its members.

// aliveTimeout is how long a process may take to show that it is alive. A link without
// any data is closed earlier.
const aliveTimeout = 2 * time.Second

// admit checks whether a node may open a link or announce itself. If two running
// servers have the same node name, the voter keeps it, and among equals the server that
// was connected first. So neither an empty node that was started under a name in use,
// nor a copy of a data directory, can disturb the links of the other server.
//
// CodeFenced and CodeConflict are final: the refused node stops.
func (n *Node) admit(h transport.PeerHello) error {
	l := n.peers.Link(h.Node)
	if l == nil || l.Hello().Boot == h.Boot { // no other process has the name
		return nil
	}
	other := *l.Hello()
	// The higher role wins: voter, then non-voter, then no member.
	if n.roleOfDir(h.ServerID) > n.roleOfDir(other.ServerID) {
		return nil
	}
	ctx, cancel := context.WithTimeout(n.ctx, aliveTimeout)
	defer cancel()
	if !isAlive(ctx, l) {
		return nil // the old process has ended; this is the next one
	}
	// A server that has data but is no member may have been removed.
	if h.HasState && n.roleOfDir(h.ServerID) == notMember {
		return n.refuseRemoved(ctx, h, other)
	}
	err := transport.Errorf(api.CodeConflict, "server %s of node %s at %s is alive; start server %s at %s under another name, or stop the other one first",
		other.ServerID, h.Node, other.PeerAddr, h.ServerID, h.PeerAddr)
	n.refusals.Log(slog.LevelError, "", "refused a second server: "+err.Message, h.PeerAddr)
	return err
}

// refuseRemoved refuses a server that was removed while its node has another running
// server. Without a layout, only the leader knows for certain whether it was removed.
func (n *Node) refuseRemoved(ctx context.Context, h, other transport.PeerHello) error {
	// A layout lists the removed directories as banned, so the leader need not be asked.
	if l := n.catalog.Layout(); l.Exists() && !l.Banned(h.ServerID) {
		return transport.Errorf(api.CodeConflict, "node %s is server %s at %s now: to return to server %s, stop that one first", h.Node, other.ServerID, other.PeerAddr, h.ServerID)
	} else if l.Exists() {
		return transport.Errorf(api.CodeFenced, "server %s was removed", h.ServerID)
	}
	r, err := n.findReplica(mainGroup)
	if err == nil {
		err = r.Verify(ctx) // succeeds only on the leader
	}
	if err != nil {
		return transport.Errorf(api.CodeNotLeader, "node name %s is in use by server %s at %s; the leader knows whether server %s was removed",
			h.Node, other.ServerID, other.PeerAddr, h.ServerID)
	}
	if n.roleOfDir(h.ServerID) != notMember {
		return nil // added in the meantime
	}
	return transport.Errorf(api.CodeFenced, "server %s was removed; node %s is server %s at %s now",
		h.ServerID, h.Node, other.ServerID, other.PeerAddr)
}

// roleOfDir returns the highest role that a server of a data directory has in the main group.
// With a layout, the directory that it lists for a node counts as a voter, and any other as no member.
func (n *Node) roleOfDir(directory string) (role int) {
	l, r := n.catalog.Layout(), n.replicas.get(mainGroup)
	// Raft's configuration decides only in a cluster without a layout, and only if this node has a replica of main.
	if l.Exists() || r == nil {
		// The ID of a directory is its node's name and a suffix, which nodeOf removes.
		if listed := l.Node(nodeOf(raftID(directory))); listed != nil && listed.Folder == directory {
			return voter
		}
		return notMember
	}
	for _, s := range r.servers() {
		if id := string(s.ID); dirOf(id) == directory {
			role = max(role, r.roleOf(id))
		}
	}
	return role
}

// isAlive reports whether the process at the other end of the link responds.
func isAlive(ctx context.Context, l *link.Link) bool {
	_, err := l.Request(ctx, RequestAlive, nil)
	// A refusal is a response too: a busy node has no room for the request.
	return err == nil || errors.Is(err, api.CodeBusy)
}

// onAlive answers the request of isAlive. The answer is empty, as only its arrival matters.
func (n *Node) onAlive(context.Context, string, []byte) ([]byte, error) { return nil, nil }

// onRefused stops this node if another node's refusal is final.
func (n *Node) onRefused(err error) {
	switch {
	case n.Err() != nil: // the node has failed already
	case errors.Is(err, api.CodeFenced):
		// Without a link, this node cannot ask whether the leader has its entries (history.go).
		n.fail(fmt.Errorf("%w: %w", errRemovedUnchecked, err))
	case errors.Is(err, api.CodeConflict):
		n.fail(fmt.Errorf("%w: %w", ErrNameInUse, err))
	}
}
