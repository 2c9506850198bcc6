package snapshot

import (
	"github.com/ferrymq/ferrymq/cluster/internal/link"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// Kinds of requests between nodes that this package handles.
const (
	RequestBodies    = "bodies"    // bodiesRequest -> bodiesReply
	RequestBodySpace = "bodyroom"  // bodySpaceRequest -> BodyFilesReply
	RequestBodyList  = "bodylist"  // bodyListRequest -> bodyListReply
	RequestBodyFiles = "bodyfiles" // BodyFilesRequest -> BodyFilesReply
)

// Find returns this node's store for a group, and the name of the leader or "" if none is known.
// Its error is for the sender of a request.
type Find func(group uint32) (s *Store, leader string, err error)

// server answers the requests of other nodes.
type server struct {
	node     string // this node's name, for errors
	refusals *transport.LimitedLog
	find     Find
}

// Serve registers the handlers of these requests for all groups of a node. When the node refuses a snapshot
// for lack of disk space, it logs that to refusals.
func Serve(peers *link.Peers, node string, refusals *transport.LimitedLog, find Find) {
	v := server{node, refusals, find}
	peers.Handle(RequestBodies, link.Answer(v.onBodies))
	peers.Handle(RequestBodySpace, link.Answer(v.onBodySpace))
	peers.Handle(RequestBodyList, link.Answer(v.onBodyList))
	peers.Handle(RequestBodyFiles, link.Answer(v.onBodyFiles))
}

// findForLeader returns a store with files for a request that only the leader may send.
func (v server) findForLeader(group uint32, from string) (*Store, error) {
	s, leader, err := v.find(group)
	switch {
	case err != nil:
		return nil, err
	case s.files == nil:
		return nil, transport.Errorf(api.CodeUnsupported, "this node keeps no files")
	// The request is refused only if another leader is known: a replica that needs a snapshot may know none yet.
	case leader != "" && leader != from:
		return nil, transport.Errorf(api.CodeNotLeader, "node %s does not lead group %d", from, group)
	}
	return s, nil
}
