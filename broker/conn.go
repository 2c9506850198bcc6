package broker

import (
	"context"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// closeTimeout limits how long the last frames of a connection may take.
const closeTimeout = time.Second

// conn is a client's connection. The goroutine that called Serve reads its frames, and
// passes operations to the intake. The sender has a goroutine of its own.
type conn struct {
	b   *Broker
	t   *transport.Conn
	ctx context.Context // ends with serve; for requests in flight

	caller
	rights   rights // used by the reader
	usage    *usage
	evicted  atomic.Pointer[transport.Error] // why the connection is being closed
	controls atomic.Int32                    // allowed controls whose replies are not sent yet

	version   uint16
	frameMax  int // largest payload that the client accepts
	identity  clientIdentity
	heartbeat time.Duration

	intake  intake // used by the reader
	sender  sender
	queries chan struct{} // has one element for each read in flight
	reads   sync.WaitGroup

	mu        sync.Mutex
	published meter
}

func (b *Broker) serve(nc net.Conn, p transport.Preface, from caller) {
	t := transport.NewConn(nc, transport.ConnOptions{
		OutboxMax: b.o.OutboxBytes, FrameMax: transport.HelloFrameMax, WriteTimeout: b.o.SendTimeout,
	})
	ctx, cancel := context.WithCancel(b.ctx)
	defer cancel()
	c := &conn{
		b: b, t: t, ctx: ctx, caller: from,
		queries: make(chan struct{}, b.o.QueriesMax),
	}
	c.sender = sender{c: c, o: &b.o, wake: make(chan struct{}, 1)}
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
		c.sender.askLeave(b.goAway())
	}
	b.connsMu.Unlock()
	b.metrics.connections.Inc()
	b.metrics.opened.Inc()

	var sending sync.WaitGroup
	sending.Go(c.sender.run)
	err := c.read()
	b.connsMu.Lock()
	delete(b.conns, c)
	b.connsMu.Unlock()
	b.metrics.connections.Dec()
	c.intake.detach()
	cancel()
	b.end(t, err)
	sending.Wait()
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
		Groups:      c.b.replicas.leaders(o.Groups), Nodes: o.Peers.Nodes(), Principal: c.principal.User,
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
		return c.sender.sendFrame(transport.Frame{Op: transport.OpError, Stream: f.Stream, Payload: e.AppendTo(nil)})
	case o.decode != nil:
		return c.intake.take(o, f)
	default:
		return o.serve(c, f)
	}
}

func servePing(c *conn, f transport.Frame) error {
	return c.sender.sendFrame(transport.Frame{Op: transport.OpPong, Stream: f.Stream})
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
