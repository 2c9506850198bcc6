package amqp

import (
	"errors"
	"io"
	"net"
	"os"
	"time"

	"github.com/ferrymq/ferrymq/protocols/amqp/internal/channel"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/frame"
	"github.com/ferrymq/ferrymq/transport/access"
)

// Limits above which a connection is not read.
const (
	// unwrittenMax is reached only by answers and returned messages: see deliveriesMax.
	unwrittenMax = 32 << 20
	// queuedMax limits the commands that wait behind a method of their channel, and queuedMin does while
	// memory is scarce.
	queuedMax = 4 << 20
	queuedMin = 16 << 10
)

// patientReader fails if its socket is silent for some time. The time starts with each read, so it
// does not run while the door itself does not read.
type patientReader struct {
	nc       net.Conn
	patience time.Duration   // 0: the deadline of the socket stays as it is
	inflow   *channel.Inflow // nil during the handshake
}

func (r *patientReader) Read(b []byte) (int, error) {
	if r.patience > 0 {
		_ = r.nc.SetReadDeadline(time.Now().Add(r.patience)) // if it is closed, reading fails
	}
	if r.inflow != nil {
		return r.inflow.Read(r.nc, b)
	}
	return r.nc.Read(b)
}

// awaitCloseOk discards frames until connection.close-ok or the end of the socket. It passes each
// frame to discard. Closing a socket with unread bytes resets it, and the client could then miss
// the last frames.
func awaitCloseOk(frames *frame.Reader, nc net.Conn, discard func(frame.Frame)) {
	for {
		f, err := frames.Next()
		if _, garbled := errors.AsType[*frame.Error](err); garbled {
			_, _ = io.Copy(io.Discard, nc)
		}
		if err != nil {
			return
		}
		discard(f)
		if is[*frame.ConnectionCloseOk](f) {
			return
		}
	}
}

// is reports whether a frame has the method M.
func is[M frame.Method](f frame.Frame) bool {
	var m M
	return f.Type == frame.TypeMethod && frame.IDOf(f.Payload) == m.ID()
}

// read handles the client's frames until the connection ends, and then discards them.
func (c *connection) read() {
	defer c.hurry() // the client no longer waits
	for !c.isEnding() {
		f, err := c.frames.Next()
		switch {
		case err != nil:
		case !c.isEnding():
			err = c.handle(f)
		case is[*frame.ConnectionCloseOk](f): // another goroutine has ended the connection meanwhile
			c.discard(f)
			return
		default:
			c.discard(f)
		}
		c.releaseFrame()
		switch e, ok := errors.AsType[*frame.Error](err); {
		case ok:
			c.fail(e, causeOf(f))
		case err != nil:
			if errors.Is(err, os.ErrDeadlineExceeded) {
				c.logEnd("missed heartbeats from the client, whose interval is " + c.heartbeat.String())
				c.unanswered.Store(true)
			}
			c.lose()
			return
		}
		c.awaitRoom()
	}
	awaitCloseOk(c.frames, c.nc, c.discard)
}

// discard handles a frame that arrives after the end of the connection.
func (c *connection) discard(f frame.Frame) {
	switch {
	case is[*frame.ConnectionClose](f):
		c.requestClose()
	case is[*frame.ConnectionCloseOk](f):
		c.unanswered.Store(false)
	case is[*frame.BasicPublish](f):
		c.port.metrics.discarded.Inc()
		if c.port.stopping.Err() != nil {
			c.port.discardedAtStop.Add(1)
		}
		if c.saidGoodbye.Load() && !c.mustRead.Load() && !c.requested.Load() {
			c.markDeaf()
		}
	}
}

// causeOf returns the method that a frame belongs to, or 0.
func causeOf(f frame.Frame) frame.ID {
	if f.Type == frame.TypeMethod {
		return frame.IDOf(f.Payload)
	}
	return 0
}

// awaitRoom waits while the client asks for more than it reads, or than its channels have done.
func (c *connection) awaitRoom() {
	if !c.hasRoom() {
		c.port.metrics.stalled.Inc()
		c.out.progress.await(c.ending, c.hasRoom)
		c.port.metrics.stalled.Dec()
	}
	c.awaitDeliveries()
	c.changes.await(c.ending, func() bool {
		queued := c.queued.Load()
		return queued <= queuedMin || (queued <= queuedMax && c.MayReadAhead())
	})
}

func (c *connection) addQueued(bytes int64) {
	c.queued.Add(bytes)
	c.shared.Inflow.Add(int(bytes), 0)
}

func (c *connection) hasRoom() bool { return c.out.Unwritten() <= unwrittenMax }

// handle returns an error that closes the connection, or nil.
func (c *connection) handle(f frame.Frame) error {
	switch {
	case f.Type == frame.TypeHeartbeat && f.Channel == 0:
		return nil
	case f.Type == frame.TypeHeartbeat, f.Channel == 0 && f.Type != frame.TypeMethod:
		return frame.Errorf(frame.UnexpectedFrame, "a frame of type %d cannot be on channel %d", f.Type, f.Channel)
	case f.Channel == 0:
		return c.handleOwn(f.Payload)
	}
	if ch := c.channels.get(f.Channel); ch != nil {
		return ch.receive(f)
	}
	switch {
	case f.Channel > c.channelMax:
		return frame.Errorf(frame.NotAllowed, "channel %d is above the negotiated channel_max (%d)", f.Channel, c.channelMax)
	case is[*frame.ChannelCloseOk](f): // both sides have closed it at once
		return nil
	case is[*frame.ChannelClose](f):
		c.out.send(f.Channel, nil, &frame.ChannelCloseOk{})
		return nil
	case !is[*frame.ChannelOpen](f):
		return frame.Errorf(frame.ChannelError, "expected 'channel.open'")
	}
	memory, err := channel.Admit(c.port.o.Budget, "channel", channelBytes)
	if err != nil {
		return err
	}
	if c.channels.add(f.Channel, func() *openChannel { return newOpenChannel(c, f.Channel, memory) }) {
		c.out.send(f.Channel, nil, &frame.ChannelOpenOk{})
	} else {
		memory.Close()
	}
	return nil
}

// handleOwn handles a method on channel 0.
func (c *connection) handleOwn(payload []byte) error {
	m, err := frame.ReadMethod(payload)
	if err != nil {
		return err
	}
	switch m := m.(type) {
	case *frame.ConnectionClose:
		c.requestClose()
	case *frame.ConnectionUpdateSecret:
		return c.updateSecret(m.Secret)
	case *frame.ConnectionBlocked, *frame.ConnectionUnblocked: // clients may send them, and RabbitMQ ignores them
	default:
		return frame.Errorf(frame.ChannelError, "unexpected method '%v' on channel 0 of an open connection", m.ID())
	}
	return nil
}

// updateSecret lets the connection outlive the token of its login. AMQP has no answer "try later", so a secret
// that cannot be checked now ends the connection with 320, after which libraries connect again.
func (c *connection) updateSecret(secret string) error {
	if c.principal.User != access.AnonymousUser {
		who, err := c.peer.loginWithPassword(c.login, secret)
		if err == nil {
			err = c.peer.checkRenewal(c.principal, who)
		}
		if errors.Is(err, errNotReady) {
			return forced(err)
		}
		if e, ok := errors.AsType[*frame.Error](err); ok && e.Code == frame.ConnectionForced {
			return e // the secret may be right
		}
		if err != nil {
			return frame.Errorf(frame.NotAllowed, "New secret was refused: %v", err)
		}
		c.renew(who)
	}
	c.out.send(0, nil, &frame.ConnectionUpdateSecretOk{})
	return nil
}
