package client

import (
	"context"
	"errors"
	"fmt"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/ferrymq/ferrymq/internal/text/jwt"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	dialTimeout      = time.Second
	handshakeTimeout = 2 * time.Second
	// linkOutbox is how many bytes may wait for the network. The rest waits in batches,
	// which can still grow.
	linkOutbox = 1 << 20
	// linkFrames is how many frames the reader may be ahead of the manager.
	linkFrames = 16
	// gatewayBuffer is the read buffer with a fixed session, of which a gateway has thousands.
	gatewayBuffer = 2 << 10
	// smallFrame is the size of a small frame. send adds a sixteenth of it to its estimate of a payload.
	smallFrame = 4 << 10
)

// incoming is a received frame or the error that ended the link. Events frames are already
// decoded.
type incoming struct {
	op      transport.Op
	stream  uint32
	events  *transport.Events
	handled func() // of events that came as a value; otherwise nil
	payload []byte
	err     error
}

// link is a network connection to one node, after the handshake. The manager (manager.go) owns it, and
// should never wait for the network. So:
//
//   - A reader goroutine answers pings, decodes events, and passes the other frames to the manager
//     through the channel frames. The error that ends the link arrives there too.
//   - The manager sends by adding a frame to the connection's send buffer, which package transport
//     calls its outbox. It asks hasRoom first. If the buffer is full, a second goroutine (waitRoom)
//     waits for free space and wakes the manager.
//
// A broken link is not repaired. The manager dials a new one, and the session resends what was not
// answered.
type link struct {
	conn    *transport.Conn
	addr    string
	hello   transport.HelloOK
	frames  chan incoming
	wake    chan struct{} // of the manager
	full    atomic.Bool   // waitRoom runs
	largeAt atomic.Int64  // when the last large frame had arrived, in Unix nanoseconds; math.MaxInt64 while one is read
	ctx     context.Context
	cancel  context.CancelFunc
	ended   sync.WaitGroup // the goroutines read and waitRoom

	silence silence // notices that the node has stopped answering (silence.go)
}

// dialLink connects to a node and performs the handshake. If a client reconnects and the node refuses its JWT, it waits
// a little for the next one.
func dialLink(ctx context.Context, addr string, o *options, wake chan struct{}, reconnects bool) (*link, error) {
	credentials, err := o.readCredentials()
	if err != nil {
		return nil, err
	}
	l, err := dialWith(ctx, addr, o, wake, credentials)
	if reconnects && errors.Is(err, ErrDenied) && jwt.Is(credentials.Token.Reveal()) {
		if renewed, ok := o.awaitRenewal(ctx, credentials); ok {
			return dialWith(ctx, addr, o, wake, renewed)
		}
	}
	// Later links are not checked, because a restarted node shows an older version until it has applied its log.
	if err == nil && !reconnects {
		if err := checkServed(&l.hello); err != nil {
			return nil, errors.Join(err, l.close())
		}
	}
	return l, err
}

func dialWith(ctx context.Context, addr string, o *options, wake chan struct{}, credentials Credentials) (*link, error) {
	if err := o.checkUse(credentials, addr); err != nil {
		return nil, err
	}
	for _, secret := range []string{credentials.Token.Reveal(), credentials.Password.Reveal()} {
		if err := jwt.CheckSize(secret); err != nil && jwt.Is(secret) { // the node would only say that the frame is too large
			return nil, localError(api.CodeDenied, "hello", addr, err.Error(), nil)
		}
	}
	began := time.Now()
	dialCtx, cancel := context.WithTimeout(ctx, dialTimeout)
	defer cancel()
	raw, err := o.dialer(dialCtx, addr)
	if err != nil {
		return nil, fmt.Errorf("dial %s: %w", addr, err)
	}
	// The handshake blocks in reads and writes, which only closing the connection can interrupt.
	stop := context.AfterFunc(ctx, func() { raw.Close() })
	defer stop()
	nc := raw
	if err := nc.SetDeadline(time.Now().Add(handshakeTimeout)); err != nil {
		return nil, errors.Join(fmt.Errorf("dial %s: %w", addr, err), nc.Close())
	}
	if o.encrypted {
		if nc, err = startTLS(ctx, raw, addr, credentials); err != nil {
			return nil, err
		}
	}
	if err := transport.WritePreface(nc, transport.Preface{Kind: transport.KindClient}); err != nil {
		return nil, errors.Join(fmt.Errorf("preface to %s: %w", addr, err), nc.Close())
	}
	sizes := transport.ConnOptions{OutboxMax: linkOutbox, FrameMax: transport.LargeFrameMax}
	if o.fixed {
		sizes.ReadBuffer = gatewayBuffer
	}
	conn := transport.NewConn(nc, sizes)
	hello, err := shakeHands(ctx, conn, o, credentials)
	if err != nil {
		return nil, errors.Join(helloError(addr, err), conn.Close())
	}
	l := &link{
		conn: conn, addr: addr, hello: hello, silence: silence{handshake: time.Since(began)},
		frames: make(chan incoming, linkFrames), wake: wake,
	}
	l.ctx, l.cancel = context.WithCancel(context.Background()) // the link outlives the ctx of the dial
	if hello.HeartbeatMs > 0 {
		conn.SetHeartbeat(millis(hello.HeartbeatMs))
	}
	conn.ReceiveEvents(l.takeEvents)
	l.ended.Go(l.read)
	return l, nil
}

// clientVersion identifies this library to the node.
const clientVersion = "ferrymq-go/1"

// shakeHands sends the Hello with the login, and returns the node's answer.
func shakeHands(ctx context.Context, conn *transport.Conn, o *options, c Credentials) (ok transport.HelloOK, err error) {
	hello := transport.Hello{
		VersionMin: transport.Version, VersionMax: transport.Version,
		Client: clientVersion, Name: o.name, FrameMax: transport.LargeFrameMax,
		HeartbeatMs: uint32(o.heartbeat.Milliseconds()), TLS: o.encrypted, Routes: true, Envelopes: o.envelopes,
		MachineVersion: versionKnown,
	}
	if !c.Token.IsZero() {
		hello.Auth, hello.AuthData = transport.AuthToken, []byte(c.Token.Reveal())
	} else if c.Login != "" {
		hello.Auth, hello.AuthData = transport.AuthPassword, []byte(c.Login+"\x00"+c.Password.Reveal())
	}
	conn.SetReadDeadline(time.Now().Add(handshakeTimeout))
	if err := conn.Send(ctx, transport.Frame{Op: transport.OpHello, Payload: hello.AppendTo(nil)}); err != nil {
		return ok, err
	}
	f, err := conn.ReadFrame(nil)
	if err != nil {
		return ok, err
	}
	conn.SetReadDeadline(time.Time{})
	switch f.Op {
	case transport.OpHelloOK:
		return ok, ok.Decode(f.Payload)
	case transport.OpError:
		return ok, decodeError(f.Payload, "hello", "")
	}
	return ok, errorf(api.CodeHandshake, "hello", "", "answered by %v", f.Op)
}

func decodeError(payload []byte, op, node string) error {
	var e transport.Error
	if err := e.Decode(payload); err != nil {
		return err
	}
	return wireError(&e, op, "", node)
}

func wireError(e *transport.Error, op, resource, node string) *Error {
	return &Error{
		Code: e.Code, Op: op, Resource: resource, Detail: e.Message, Node: node,
		Retryable: e.Retryable, RetryAfter: millis(e.RetryAfterMs),
	}
}

// read passes frames to the manager until the link ends.
func (l *link) read() {
	var buf []byte // the last payload if nothing refers to it any more, for reuse; otherwise nil
	for {
		f, err := l.readFrame(buf)
		if err != nil {
			l.pass(incoming{err: err})
			return
		}
		buf = nil // most payloads are kept
		in := incoming{op: f.Op, stream: f.Stream, payload: f.Payload}
		switch f.Op {
		case transport.OpPing:
			buf = f.Payload
			// If the send buffer is full, the Pong is dropped: the bytes in the buffer also show the node
			// that the client is alive.
			if err := l.conn.TrySend(transport.Frame{Op: transport.OpPong, Stream: f.Stream}); err != nil &&
				!errors.Is(err, transport.ErrOutboxFull) {
				l.pass(incoming{err: err})
				return
			}
			continue
		case transport.OpEvents:
			in.events = transport.NewEvents()
			if err := in.events.Decode(f.Payload); err != nil {
				l.pass(incoming{err: err})
				return
			}
			if len(in.events.Deliveries)+len(in.events.Answers) == 0 {
				buf = f.Payload // deliveries and answers refer to the payload, results do not
			}
		}
		if !l.pass(in) {
			return
		}
	}
}

// readFrame reads the next frame. For a large frame, above transport.FrameMax, it records the time in
// largeAt: answers wait behind such a frame, and checkStall must not take them for lost.
func (l *link) readFrame(buf []byte) (transport.Frame, error) {
	size, err := l.conn.NextSize()
	if err != nil {
		return transport.Frame{}, err
	}
	if size > transport.FrameMax {
		buf = make([]byte, size) // growing it would need twice the memory
		l.largeAt.Store(math.MaxInt64)
		defer func() { l.largeAt.Store(time.Now().UnixNano()) }()
	}
	return l.conn.ReadFrame(buf)
}

// pass gives a frame to the manager. It returns false if the link was closed first.
func (l *link) pass(in incoming) bool {
	select {
	case l.frames <- in:
		return true
	case <-l.ctx.Done():
		return false
	}
}

// takeEvents gives the manager the events of a broker in this process, unless it is too far behind.
func (l *link) takeEvents(e *transport.Events, handled func()) bool {
	select {
	case l.frames <- incoming{op: transport.OpEvents, events: e, handled: handled}:
		return true
	default:
		return false
	}
}

// waitRoom wakes the manager when the send buffer has free space again.
func (l *link) waitRoom() {
	if l.conn.WaitRoom(l.ctx) == nil { // the reader reports an error to the manager
		l.full.Store(false)
		signal(l.wake)
	}
}

// hasRoom reports whether a frame can be queued without waiting. If not, the manager is
// woken when it can.
func (l *link) hasRoom() bool {
	if l.conn.Queued() < linkOutbox {
		return true
	}
	if !l.full.Swap(true) { // only one waitRoom runs at a time
		l.ended.Go(l.waitRoom)
	}
	return false
}

// send queues a frame. Callers must have checked hasRoom, so that it hardly waits. An error
// means that the link is dead. The reader reports that to the manager, which resends the
// frame on the next link. Only after transport.ErrFrameTooLarge the link is still alive.
func (l *link) send(op transport.Op, stream uint32, size int, body func(dst []byte) []byte) error {
	// size only estimates the payload that body appends, so the buffer gets 256 bytes more.
	dst := body(transport.BeginFrame(size + smallFrame/16))
	if len(dst)-transport.HeaderSize > max(int(l.hello.FrameMax), transport.FrameMax) { // the node would end the link
		return transport.ErrFrameTooLarge
	}
	l.silence.traffic = true // the link is in use
	return l.conn.SendBuilt(l.ctx, op, stream, dst)
}

func (l *link) close() error {
	l.cancel()
	err := l.conn.Close()
	l.ended.Wait()
	return err
}
