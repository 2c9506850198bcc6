package cluster

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/ferrymq/ferrymq/cluster/internal/link"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Kinds of a transport.Control.
const (
	ControlTransferLeader = "transfer-leader" // Node: name of a node, "" for any
	ControlRemove         = "remove"          // Node: name of a node, or a server ID
	ControlFind           = "find-server"     // Node: as for ControlRemove; returns the server that ControlRemove would remove
)

const controlRetry = 100 * time.Millisecond

// Control changes the members or the leader of a group, or copies its state. It may be
// called on any node and forwards the request to the leader, except that a follower makes
// a backup itself. While there is no leader, it retries until ctx ends.
func (n *Node) Control(ctx context.Context, c transport.Control) (transport.QueryReply, error) {
	for {
		reply, err := n.routeControl(ctx, c)
		if !errors.Is(err, api.CodeNotLeader) && !errors.Is(err, api.CodeNoLeader) {
			return reply, err
		}
		select {
		case <-time.After(controlRetry):
		case <-ctx.Done():
			return reply, err
		case <-n.ctx.Done():
			return reply, transport.Errorf(api.CodeShuttingDown, "this node is shutting down")
		}
	}
}

// routeControl makes one attempt of Control.
func (n *Node) routeControl(ctx context.Context, c transport.Control) (transport.QueryReply, error) {
	r, err := n.findReplica(c.Group)
	if err != nil {
		return transport.QueryReply{}, err
	}
	switch info, self := r.Leader(); {
	case self:
		return n.onControl(ctx, n.opts.Name, c)
	case r.copies.continues(c) || beginsBackup(c) && n.catchUp(ctx, r, info.Leader):
		return n.control(ctx, r, c)
	case info.Leader != "":
		return link.Ask[transport.Control, transport.QueryReply](ctx, n.peers, info.Leader, RequestControl, c)
	}
	return transport.QueryReply{}, transport.Errorf(api.CodeNoLeader, "group %d has no leader", c.Group)
}

// onControl handles a Control request on the leader.
func (n *Node) onControl(ctx context.Context, _ string, c transport.Control) (transport.QueryReply, error) {
	r, err := n.findReplica(c.Group)
	if err != nil {
		return transport.QueryReply{}, err
	}
	if !r.copies.continues(c) {
		if err := r.Verify(ctx); err != nil {
			return transport.QueryReply{}, err
		}
	}
	return n.control(ctx, r, c)
}

// control handles a Control request on the node that has to do it.
func (n *Node) control(ctx context.Context, r *replica, c transport.Control) (_ transport.QueryReply, err error) {
	var body []byte
	switch c.Kind {
	case ControlTransferLeader:
		err = n.transferLeader(ctx, r, c.Node)
	case ControlRemove, ControlFind:
		var id raft.ServerID
		if id, err = n.findServer(ctx, r, c.Node); err == nil && c.Kind == ControlRemove {
			err = n.remove(ctx, r, id)
		}
		body = transport.Marshal(&transport.ControlReply{ServerID: string(id)})
	case transport.ControlBackup, transport.ControlRestore:
		body, err = n.onCopy(ctx, r, c)
	default:
		err = transport.Errorf(api.CodeUnsupported, "control %q", c.Kind)
	}
	if err != nil {
		return transport.QueryReply{}, err
	}
	return transport.QueryReply{Index: r.raft.CommitIndex(), Body: body}, nil
}

func (n *Node) transferLeader(ctx context.Context, r *replica, node string) error {
	if node == n.opts.Name {
		return nil // it leads already
	}
	var to []string
	if node != "" {
		if !slices.ContainsFunc(r.otherVoters(), func(s raft.Server) bool { return nodeOf(s.ID) == node }) {
			return transport.Errorf(api.CodeNotFound, "node %s is not a voter of group %d", node, r.ID())
		}
		to = []string{node}
	}
	if err := r.transferLeadership(ctx, to); err != nil {
		return transport.Errorf(api.CodeConflict, "leadership transfer of group %d failed: %v", r.ID(), err)
	}
	return nil
}
