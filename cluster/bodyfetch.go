package cluster

import (
	"context"
	"errors"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/body"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
)

// fetchBody returns a record that cannot be read here from another node, and makes keepBodies
// mend the file.
func (g *Group) fetchBody(index uint64, position uint32) ([]byte, error) {
	data, err := g.opts.FetchBody(index, position)
	if err == nil {
		signal(g.fsm.growth.due)
	}
	return data, err
}

// BodyRequest asks for the record of a message.
type BodyRequest struct {
	Group    uint32
	Index    uint64 `body:"required"`
	Position uint32
}

// BodyReply answers a BodyRequest.
type BodyReply struct {
	Record []byte `body:"required"`
}

// fetchBody asks the other nodes for the record of a message.
func (n *Node) fetchBody(group uint32, index uint64, position uint32) ([]byte, error) {
	ctx, cancel := context.WithTimeout(n.ctx, requestTimeout)
	defer cancel()
	err := errors.New("none is connected")
	for _, other := range n.peers.Nodes() {
		if !n.peers.Up(other.Node) {
			continue
		}
		var r BodyReply
		if r, err = ask[BodyRequest, BodyReply](ctx, n.peers, other.Node, RequestBody, BodyRequest{group, index, position}); err != nil {
			continue
		}
		if err = record.Check(r.Record); err == nil {
			return r.Record, nil
		}
	}
	return nil, err
}

// onBody handles a BodyRequest.
func (n *Node) onBody(_ context.Context, _ string, q BodyRequest) (BodyReply, error) {
	r, err := n.findReplica(q.Group)
	if err != nil {
		return BodyReply{}, err
	}
	var ref body.Ref
	r.View(func(s *fsm.View) { ref, err = s.Bodies().Get(q.Index, q.Position) })
	if err != nil {
		return BodyReply{}, transport.Errorf(api.CodeNotFound, "%v", err)
	}
	data, err := ref.LoadOwn()
	if err != nil {
		return BodyReply{}, transport.Errorf(api.CodeInternal, "%v", err)
	}
	return BodyReply{Record: data}, nil
}
