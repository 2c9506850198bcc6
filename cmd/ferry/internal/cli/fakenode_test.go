package cli

import (
	"net"
	"slices"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
	"github.com/ferrymq/ferrymq/transport/wire"
)

type body interface{ AppendTo([]byte) []byte }

// fakeNode is a scripted node. It accepts every operation without an entry in results,
// and answers queries with fixed replies.
type fakeNode struct {
	t   *testing.T
	url string

	mu        sync.Mutex
	ops       []fakeOp
	queries   []transport.Query
	controls  []transport.Control
	replies   map[string]body                   // to queries, by kind
	results   map[transport.Op]transport.Result // of operations
	answer    *transport.Answer                 // to every request
	deliver   []transport.Delivery              // to the next consumer
	loses     bool                              // after these deliveries the queue has no leader
	changes   bool                              // after the next reply to a query the leader changes, and refuses further queries
	held      []transport.Delivery              // delayed deliveries, which are sent just before the next reply to a query
	large     []transport.Delivery              // deliveries that replies overtake; they are sent with the second Cancel, and the first waits for them
	queryCode api.Code                          // refuses every query, if it is set
	refuses   api.Code                          // refuses every connection, if it is set
	silent    bool                              // answers no operation

	controlReplies []body   // to controls, in turn; the last one stays
	missing        []string // shards that a partial list lacks
}

type fakeOp struct {
	op      transport.Op
	payload []byte
}

func newFakeNode(t *testing.T) *fakeNode {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	n := &fakeNode{t: t, url: "ferry://" + l.Addr().String(), replies: map[string]body{}, results: map[transport.Op]transport.Result{}}
	var conns sync.WaitGroup
	conns.Go(func() {
		for {
			nc, err := l.Accept()
			if err != nil {
				return
			}
			conns.Go(func() { n.serve(nc) })
		}
	})
	t.Cleanup(func() {
		require.NoError(t, l.Close())
		conns.Wait()
	})
	return n
}

// run runs a command against the node and expects an exit code.
func (n *fakeNode) run(code int, in string, args ...string) ran {
	n.t.Helper()
	r := ferry(n.t, map[string]string{"FERRY_URL": n.url}, in, args...)
	require.Equal(n.t, code, r.code, "ferry %q: %s%s", args, r.out, r.err)
	return r
}

// firstQuery returns the body of the first query of a kind. One of another kind can arrive first.
func (n *fakeNode) firstQuery(kind string) []byte {
	n.t.Helper()
	n.mu.Lock()
	defer n.mu.Unlock()
	i := slices.IndexFunc(n.queries, func(q transport.Query) bool { return q.Kind == kind })
	require.GreaterOrEqual(n.t, i, 0, "no query %s", kind)
	return n.queries[i].Body
}

// fakeNodeConn is one connection to a fakeNode.
type fakeNodeConn struct {
	n        *fakeNode
	t        *transport.Conn
	handle   uint32
	consumer uint32
	waiting  uint32 // stream of the Cancel behind large
}

func (n *fakeNode) serve(nc net.Conn) {
	defer nc.Close()
	if _, err := transport.ReadPreface(nc); err != nil {
		return // the client has closed the connection
	}
	c := &fakeNodeConn{n: n, t: transport.NewConn(nc, transport.ConnOptions{})}
	defer c.t.Close()
	for {
		f, err := c.t.ReadFrame(nil)
		if err != nil {
			return
		}
		n.mu.Lock()
		c.take(f)
		n.mu.Unlock()
	}
}

func (c *fakeNodeConn) send(op transport.Op, stream uint32, b body) {
	_ = c.t.TrySend(transport.Frame{Op: op, Stream: stream, Payload: b.AppendTo(nil)}) // the client has closed the connection
}

func (c *fakeNodeConn) result(stream uint32, r transport.Result) {
	r.Stream = stream
	c.send(transport.OpEvents, 0, &transport.Events{Results: []transport.Result{r}})
}

func (c *fakeNodeConn) take(f transport.Frame) {
	n := c.n
	switch f.Op {
	case transport.OpHello:
		if n.refuses != 0 {
			c.send(transport.OpError, f.Stream, transport.Errorf(n.refuses, "go away"))
			return
		}
		c.send(transport.OpHelloOK, f.Stream, transport.HelloOK{
			Version: 1, Node: "n1", FrameMax: transport.FrameMax, MessageMax: api.MaxMessageBytes,
			MessagesMax: api.MaxItems, WindowMax: api.WindowOperations, HeartbeatMs: 2000, MachineVersion: api.VersionServed,
			Groups: []transport.GroupInfo{{Leader: "n1", Term: 1}},
		})
	case transport.OpPing:
		_ = c.t.TrySend(transport.Frame{Op: transport.OpPong, Stream: f.Stream})
	case transport.OpOpen:
		c.result(f.Stream, transport.Result{Index: 1})
	case transport.OpAttach:
		var a transport.Attach
		require.NoError(n.t, a.Decode(f.Payload))
		c.handle = a.Handle
		r, ok := n.results[f.Op]
		if !ok {
			r = transport.Result{Index: 2, Chains: true}
		}
		c.result(f.Stream, r)
	case transport.OpQuery:
		var q transport.Query
		require.NoError(n.t, q.Decode(f.Payload))
		q.Body = slices.Clone(q.Body)
		n.queries = append(n.queries, q)
		if n.queryCode != 0 {
			c.send(transport.OpError, f.Stream, transport.Errorf(n.queryCode, "%s", q.Kind))
			return
		}
		reply, ok := n.replies[q.Kind]
		if !ok {
			c.send(transport.OpError, f.Stream, transport.Errorf(api.CodeNotFound, "%s", q.Kind))
			return
		}
		c.sendDeliveries(n.held, c.consumer)
		n.held = nil
		answer := transport.QueryReply{Body: reply.AppendTo(nil)}
		if q.Partial {
			answer.Missing = n.missing
		}
		c.send(transport.OpQueryReply, f.Stream, answer)
		if n.changes {
			n.queryCode = api.CodeNoLeader
			c.send(transport.OpReattach, 0, transport.Reattach{Handle: c.handle, Group: transport.GroupInfo{Leader: "n1", Term: 2}})
		}
	case transport.OpControl:
		var m transport.Control
		require.NoError(n.t, m.Decode(f.Payload))
		m.Body = slices.Clone(m.Body)
		n.controls = append(n.controls, m)
		c.answerControl(f.Stream)
	case transport.OpEnd, transport.OpCredit, transport.OpPong:
	default:
		n.ops = append(n.ops, fakeOp{f.Op, slices.Clone(f.Payload)})
		if !n.silent {
			c.operate(f)
		}
	}
}

func (c *fakeNodeConn) answerControl(stream uint32) {
	var answer transport.QueryReply
	if all := c.n.controlReplies; len(all) > 0 {
		c.n.controlReplies = all[min(1, len(all)-1):]
		if refusal, ok := all[0].(*transport.Error); ok {
			c.send(transport.OpError, stream, refusal)
			return
		}
		answer.Body = all[0].AppendTo(nil)
	}
	c.send(transport.OpQueryReply, stream, answer)
}

func (c *fakeNodeConn) operate(f transport.Frame) {
	n := c.n
	if f.Op == transport.OpCancel && n.large != nil {
		if c.waiting == 0 {
			c.waiting = f.Stream
			return
		}
		c.sendDeliveries(n.large, c.consumer)
		n.large = nil
		c.result(c.waiting, n.results[f.Op])
	}
	r, ok := n.results[f.Op]
	if !ok {
		r = transport.Result{Index: 100, Value: 3}
	}
	c.result(f.Stream, r)
	h, err := transport.DecodeOpHeader(f.Payload)
	require.NoError(n.t, err)
	switch {
	case f.Op == transport.OpRequest && n.answer != nil:
		a := *n.answer
		a.Handle, a.Number = h.Handle, h.Number
		c.send(transport.OpEvents, 0, &transport.Events{Answers: []transport.Answer{a}})
	case f.Op == transport.OpConsume:
		var k transport.Consume
		require.NoError(n.t, k.Decode(f.Payload))
		c.consumer = k.Consumer
		c.sendDeliveries(n.deliver, k.Consumer)
		n.deliver = nil
		if n.loses {
			n.results[transport.OpAttach] = transport.Result{Code: api.CodeNoLeader}
			c.send(transport.OpReattach, 0, transport.Reattach{Handle: c.handle})
		}
	}
}

func (c *fakeNodeConn) sendDeliveries(all []transport.Delivery, consumer uint32) {
	var e transport.Events
	for _, d := range all {
		d.Handle, d.Consumer = c.handle, consumer
		e.Deliveries = append(e.Deliveries, d)
	}
	if len(all) > 0 {
		c.send(transport.OpEvents, 0, &e)
	}
}

// lastOp decodes the last operation of a kind.
func (n *fakeNode) lastOp(op transport.Op, into interface{ Decode([]byte) error }) {
	n.t.Helper()
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, o := range slices.Backward(n.ops) {
		if o.op == op {
			require.NoError(n.t, into.Decode(o.payload))
			return
		}
	}
	require.Fail(n.t, "no "+op.String())
}

// countOps returns the number of operations of a kind.
func (n *fakeNode) countOps(op transport.Op) (count int) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, o := range n.ops {
		if o.op == op {
			count++
		}
	}
	return count
}

// change changes the replies while the node serves.
func (n *fakeNode) change(f func()) {
	n.mu.Lock()
	defer n.mu.Unlock()
	f()
}

// recordOf returns the encoded message.
func recordOf(t *testing.T, m *record.Message) []byte {
	t.Helper()
	b, err := record.Append(nil, m)
	require.NoError(t, err)
	return b
}

// sent returns the record of a frame that has one.
func sent(t *testing.T, records []byte) *record.Message {
	t.Helper()
	c := wire.NewCursor(records)
	v, err := record.Parse(c.Bytes())
	require.NoError(t, err)
	m := v.Message()
	return &m
}
