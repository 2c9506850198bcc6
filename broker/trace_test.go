package broker

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// TestTraceQuery: a client can read the events of a message on every node, also after the
// message was deleted. The node asks the leader.
func TestTraceQuery(t *testing.T) {
	tr := NewTrace(100)
	p := newPair(t, func(o *Options) { o.Trace = func(uint32) *Trace { return tr } })
	p.g.state.SetTrace(tr.Add)
	c := attached(t, p.b, 1)
	c.create("q")
	c.consume("q", 7)
	r := c.wantCode(c.publish("q", "x"), api.CodeOK)
	c.wantCode(c.settle(api.ActionAck, c.delivery()), api.CodeOK)
	for _, stale := range []bool{false, true} {
		var reply transport.TraceReply
		c.ask(transport.Query{Kind: transport.QueryTrace, Stale: stale, Body: transport.TraceQuery{Index: r.Index, Position: r.Position}.AppendTo(nil)}, &reply)
		if len(reply.Events) != 3 || reply.FromIndex != 1 {
			t.Fatalf("%+v", reply)
		}
		if e := reply.Events[0]; e.Kind != api.TracePublished || e.Session != sessionID(1) || e.Consumer != 0 || e.Node != "b" {
			t.Fatalf("%+v", e)
		}
		if e := reply.Events[2]; e.Kind != api.TraceAcked || e.Session != sessionID(1) || e.Consumer != 7 || e.Node != "b" || e.Queue != "q" {
			t.Fatalf("%+v", e)
		}
	}
}

func TestASearchWaitsForTheOneThatRuns(t *testing.T) {
	p := newPair(t, func(o *Options) { o.Trace = func(uint32) *Trace { return NewTrace(1) } })
	qs := p.b.queries
	q := &transport.Query{Kind: transport.QueryTimeline, Body: transport.Marshal(&transport.TimelineQuery{SenderID: "x"})}
	_, err := qs.readTrace(t.Context(), qs.shards.main.group.get(), q)
	require.NoError(t, err)

	qs.search <- struct{}{}
	ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
	defer cancel()
	_, err = qs.readTrace(ctx, qs.shards.main.group.get(), q)
	require.ErrorIs(t, err, context.DeadlineExceeded)
}
