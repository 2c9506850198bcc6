package broker

import (
	"context"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// closeTimeout limits how long the last frames of a connection may take.
const closeTimeout = time.Second

// conn is a client's connection. The goroutine that called Serve reads frames and owns
// handles. The sender goroutine writes the output that push adds.
type conn struct {
	b    *Broker
	t    *transport.Conn
	done <-chan struct{} // closed when the connection has ended
	ctx  context.Context // ends with serve; for requests in flight

	caller
	rights   rights // used by the reader
	usage    *usage
	evicted  atomic.Pointer[transport.Error] // why the connection is being closed
	controls atomic.Int32                    // allowed controls whose replies are not sent yet

	version   uint16
	frameMax  int // largest payload that the client accepts
	identity  clientIdentity
	heartbeat time.Duration

	intake  intake        // used by the reader
	queries chan struct{} // has one element for each read in flight
	reads   sync.WaitGroup

	wake chan struct{} // capacity 1: there is work for the sender

	mu        sync.Mutex
	output    []*output                      // in the order of the entries
	reattach  map[uint32]transport.GroupInfo // by handle; nil if empty
	away      *transport.GoAway
	requests  int           // operations without an answer in the outbox
	cost      int           // bytes of those operations
	room      chan struct{} // closed when there is room for more operations; nil if the reader does not wait
	published meter
}

func (b *Broker) serve(nc net.Conn, p transport.Preface, from caller) {
	t := transport.NewConn(nc, transport.ConnOptions{
		OutboxMax: b.o.OutboxBytes, FrameMax: transport.HelloFrameMax, WriteTimeout: b.o.SendTimeout,
	})
	ctx, cancel := context.WithCancel(b.ctx)
	defer cancel()
	c := &conn{
		b: b, t: t, done: t.Done(), ctx: ctx, caller: from,
		queries: make(chan struct{}, b.o.QueriesMax),
		wake:    make(chan struct{}, 1),
	}
	c.intake = intake{c: c, o: &b.o, handles: map[uint32]*handle{}, rate: newPublishRate(&b.o)}
	defer func() { b.limits.disconnect(c.usage) }()
	delay, release := b.reserveReconnectDelay(nc)
	defer release()
	if err := c.hello(p, delay); err != nil {
		b.end(t, err)
		return
	}
	b.connsMu.Lock()
	b.conns[c] = struct{}{}
	if b.draining { // Drain ran in the meantime
		away := b.goAway()
		c.away = &away
	}
	b.connsMu.Unlock()
	b.metrics.connections.Inc()
	b.metrics.opened.Inc()
	c.wakeSender()

	var sender sync.WaitGroup
	sender.Go(c.send)
	err := c.read()
	b.connsMu.Lock()
	delete(b.conns, c)
	b.connsMu.Unlock()
	b.metrics.connections.Dec()
	c.intake.detach()
	cancel()
	b.end(t, err)
	sender.Wait()
	c.reads.Wait()
}

// Limits of the heartbeat that a client may propose.
const (
	heartbeatMin = 100 * time.Millisecond
	heartbeatMax = 5 * time.Minute
)

// hello reads the Hello frame, answers it and applies its settings to the connection.
func (c *conn) hello(p transport.Preface, reconnectDelay time.Duration) error {
	o := &c.b.o
	cluster := o.ClusterID()
	if p.ClusterID != ([16]byte{}) && p.ClusterID != cluster {
		return transport.Errorf(api.CodeHandshake, "another cluster: this one is %x", cluster)
	}
	c.t.SetReadDeadline(time.Now().Add(o.HelloTimeout))
	f, err := c.t.ReadFrame(nil)
	if err != nil {
		if e := clientError(err); e != nil && e.Code == api.CodeTimeout {
			return transport.Errorf(api.CodeHandshake, "no Hello within %v", o.HelloTimeout)
		}
		return err
	}
	if f.Op != transport.OpHello {
		return transport.Errorf(api.CodeHandshake, "%v before Hello", f.Op)
	}
	var h transport.Hello
	if err := h.Decode(f.Payload); err != nil {
		return err
	}
	if err := c.negotiate(&h); err != nil {
		return err
	}
	if err := c.login(&h); err != nil {
		return err
	}
	c.identify(&h)
	if err := c.b.acceptHello(c.t.NetConn(), c.principal.User); err != nil {
		transport.LogRefusal(c.t.NetConn(), err)
		return err
	}
	c.t.SetReadDeadline(time.Time{})
	c.t.SetFrameMax(uint32(o.FrameMax))
	c.t.SetHeartbeat(c.heartbeat)
	ok := transport.HelloOK{
		Version: c.version, ClusterID: cluster, Node: o.Node,
		FrameMax: uint32(o.FrameMax), MessageMax: uint32(o.MessageMax),
		MessagesMax: uint32(o.MessagesMax), WindowMax: uint32(o.WindowMax),
		HeartbeatMs: uint32(c.heartbeat.Milliseconds()),
		Groups:      c.b.groupInfos(), Nodes: o.Peers.Nodes(), Principal: c.principal.User,
		ReconnectDelayMs: uint32(reconnectDelay.Milliseconds()),
	}
	return c.t.TrySend(transport.Frame{Op: transport.OpHelloOK, Stream: f.Stream, Payload: ok.AppendTo(nil)})
}

// negotiate sets the version, frame size and heartbeat of the connection, or returns why
// the client cannot be served.
func (c *conn) negotiate(h *transport.Hello) error {
	switch {
	case h.VersionMin > h.VersionMax:
		return transport.Errorf(api.CodeHandshake, "invalid range of protocol versions: %d to %d", h.VersionMin, h.VersionMax)
	case h.VersionMin > transport.Version || h.VersionMax < transport.Version:
		return transport.Errorf(api.CodeVersion, "this node speaks version %d, the client %d to %d",
			transport.Version, h.VersionMin, h.VersionMax)
	case h.Compression != "":
		return transport.Errorf(api.CodeUnsupported, "compression is not supported yet")
	}
	c.version = transport.Version
	c.frameMax = c.b.o.FrameMax
	if h.FrameMax != 0 {
		if least := c.b.o.MessageMax + frameSlack; int(h.FrameMax) < least {
			return transport.Errorf(api.CodeLimit, "frame_max %d is too small, messages need %d", h.FrameMax, least)
		}
		c.frameMax = min(c.frameMax, int(h.FrameMax))
	}
	c.heartbeat = c.b.o.Heartbeat
	if h.HeartbeatMs != 0 {
		c.heartbeat = min(max(time.Duration(h.HeartbeatMs)*time.Millisecond, heartbeatMin), heartbeatMax)
	}
	return nil
}

// end closes a connection. If the client caused the end, it sends the reason first.
func (b *Broker) end(t *transport.Conn, err error) {
	e := clientError(err)
	if e == nil {
		if err := t.Close(); err != nil && !errors.Is(err, net.ErrClosed) {
			b.log.Debug("close of a connection", "remote", t.RemoteAddr(), "err", err)
		}
		return
	}
	b.metrics.refused(e.Code)
	if e.Code != api.CodeDenied { // the audit log has failed logins, with a limit
		b.log.Debug("connection refused", "remote", t.RemoteAddr(), "code", e.Code.String(), "why", e.Message)
	}
	if err := t.Abort(e, closeTimeout); err != nil {
		b.log.Debug("close of a connection", "remote", t.RemoteAddr(), "err", err)
	}
}

// clientError returns the error to send to a client before its connection is closed, or nil
// if there is none or the client is gone.
func clientError(err error) *transport.Error {
	var e *transport.Error
	var frame *transport.FrameError
	var timeout net.Error
	switch {
	case err == nil:
	case errors.As(err, &e):
		return e
	case errors.As(err, &frame):
		if !errors.Is(err, transport.ErrTruncated) {
			return transport.AsError(err)
		}
	case errors.As(err, &timeout) && timeout.Timeout():
		return transport.Errorf(api.CodeTimeout, "silent for too long")
	}
	return nil
}

func (b *Broker) refuseStopping(nc net.Conn) {
	b.end(transport.NewConn(nc, transport.ConnOptions{}),
		transport.Errorf(api.CodeShuttingDown, "node %s is stopping", b.o.Node))
}

// read handles frames until the connection ends, or the client makes an error after which
// its frames cannot be understood.
func (c *conn) read() error {
	var buf []byte
	for {
		f, err := c.t.ReadFrame(buf)
		if err != nil {
			return err
		}
		began := c.b.now()
		if err := c.take(f); err != nil {
			return err
		}
		if c.b.now()-began > int64(c.heartbeat)/4 {
			c.t.SetReadTimeout(heartbeatsMissed * c.heartbeat) // the broker was slow, not the client
		}
		buf = reuse(f.Payload, buf)
	}
}

// take handles a frame. An error ends the connection.
func (c *conn) take(f transport.Frame) error {
	if err := c.useRules(); err != nil {
		return err
	}
	switch o := operationOf(f.Op); {
	case o == nil: // A newer client may use new frames. That is no reason to end the connection.
		e := transport.Errorf(api.CodeUnsupported, "unknown op %d", uint16(f.Op))
		return c.sendFrame(transport.Frame{Op: transport.OpError, Stream: f.Stream, Payload: e.AppendTo(nil)})
	case o.decode != nil:
		return c.intake.take(o, f)
	default:
		return o.serve(c, f)
	}
}

func servePing(c *conn, f transport.Frame) error {
	return c.sendFrame(transport.Frame{Op: transport.OpPong, Stream: f.Stream})
}

func servePong(*conn, transport.Frame) error { return nil }

func refuseHello(*conn, transport.Frame) error {
	return transport.Errorf(api.CodeHandshake, "a second Hello")
}

func refuseFrame(_ *conn, f transport.Frame) error {
	return transport.Errorf(api.CodeMalformed, "a client must not send %v", f.Op)
}

// keepBuffer is the size of the largest read buffer that a connection keeps between frames.
const keepBuffer = 288 << 10 // a full batch of the Go client fits

// reuse returns the buffer for the next frame. Idle connections keep no large buffers.
func reuse(payload, before []byte) []byte {
	if cap(payload) > keepBuffer {
		return nil
	}
	if cap(payload) < cap(before) {
		return before
	}
	return payload
}

// admit counts an operation. It waits while the client has too many operations whose
// answers it has not read. It returns false if the connection has ended.
func (c *conn) admit(cost int) bool {
	for {
		c.mu.Lock()
		if c.requests < c.b.o.RequestsMax && c.cost < c.b.o.RequestBytes {
			c.requests++
			c.cost += cost
			c.mu.Unlock()
			return true
		}
		if c.room == nil {
			c.room = make(chan struct{})
		}
		room := c.room
		c.mu.Unlock()
		select {
		case <-room:
		case <-c.done:
			return false
		}
	}
}

// sent subtracts answered operations.
func (c *conn) sent(requests, cost int) {
	c.mu.Lock()
	c.requests -= requests
	c.cost -= cost
	if c.room != nil && c.requests < c.b.o.RequestsMax && c.cost < c.b.o.RequestBytes {
		close(c.room)
		c.room = nil
	}
	c.mu.Unlock()
}

// push queues the output of an entry for the sender.
func (c *conn) push(item *output) {
	c.mu.Lock()
	c.output = append(c.output, item)
	c.mu.Unlock()
	c.wakeSender()
}

func (c *conn) wakeSender() { signal(c.wake) }

// answer sends the result of an operation that was not submitted.
func (c *conn) answer(o *op, r transport.Result) {
	if o.kind == command.KindCredit { // it has no answer, and the client will repeat it
		c.sent(1, int(o.cost))
		return
	}
	c.b.metrics.refusedWith(&r)
	o.auditResult(&r)
	r.Stream = o.stream
	o.terms.addTo(&r)
	item := &output{results: []transport.PeerResult{{Result: r}}, requests: 1, cost: int(o.cost)}
	c.push(item)
}

// askReattach asks the client to attach its session again because the leader has changed.
func (c *conn) askReattach(handle uint32, info transport.GroupInfo) {
	c.mu.Lock()
	if c.reattach == nil {
		c.reattach = map[uint32]transport.GroupInfo{}
	}
	c.reattach[handle] = info // limited by HandlesMax; only the newest value counts
	c.mu.Unlock()
	c.wakeSender()
}

// askLeave asks the client to connect to another node.
func (c *conn) askLeave(away transport.GoAway) {
	c.mu.Lock()
	c.away = &away
	c.mu.Unlock()
	c.wakeSender()
}

func (c *conn) busy() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.requests > 0 || len(c.output) > 0 || c.t.Queued() > 0
}

// full reports whether the client is too slow for its output.
func (c *conn) full() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return 2*c.t.Queued() >= c.b.o.OutboxBytes || c.requests >= c.b.o.RequestsMax || c.cost >= c.b.o.RequestBytes
}

// sendContext returns a context that limits how long the outbox of a client may stay full.
func (c *conn) sendContext() (context.Context, context.CancelFunc) {
	return context.WithTimeout(c.b.ctx, c.b.o.SendTimeout)
}
