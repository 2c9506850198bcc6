package client

import (
	"context"

	"github.com/ferrymq/ferrymq/transport"
)

// shardList asks the connected node for the layout. The node waits a moment for the revision
// atLeast. It needs no leader.
func (c *Conn) shardList(ctx context.Context, op string, atLeast uint64) (list transport.ShardList, err error) {
	q := transport.Query{Kind: transport.QueryShards, Body: transport.Marshal(transport.ShardsQuery{AtLeast: atLeast})}
	err = c.query(ctx, op, q, &list, []ReadOption{Stale()})
	return list, err
}

// changeLayout sends a control that changes the layout, once. resource is for errors.
func (c *Conn) changeLayout(ctx context.Context, op, resource string, control transport.Control) (reply transport.ShardReply, err error) {
	payload, err := c.askControl(ctx, op, control, true)
	var q transport.QueryReply
	if err == nil {
		err = q.Decode(payload)
	}
	if err == nil {
		err = transport.Unmarshal(q.Body, &reply)
	}
	if err != nil {
		return reply, about(err, op, resource)
	}
	return reply, nil
}
