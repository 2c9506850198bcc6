package amqp

import (
	"errors"
	"io"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/ferrymq/ferrymq/protocols/amqp/internal/channel"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/frame"
)

// getsMax limits the gets that run at once, each of which may hold a whole message.
const getsMax = 16

// wire091 is a connection of AMQP 0-9-1.
type wire091 struct {
	connection
	channels channelSet
	gets     chan struct{} // has a value for each get that runs
	owed     atomic.Int32  // owed commands that have not run yet: see repeats.go

	// Only the reader uses these fields.
	reading *openChannel // of the last content frame, or nil
	streak  *streak      // or nil
	mayAck  bool         // the client has asked for messages that it must ack
}

// send sends methods on a channel. For muted, see writer.add.
func (c *wire091) send(number uint16, muted *atomic.Bool, methods ...frame.Method) {
	c.out.add(muted, mark{}, func(b []byte) []byte {
		for _, m := range methods {
			b = frame.AppendMethod(b, number, m)
		}
		return b
	})
}

func (c *wire091) heartbeatFrame() []byte {
	return frame.Append(nil, frame.Frame{Type: frame.TypeHeartbeat})
}
func (c *wire091) channelCount() int { return c.channels.count() }
func (c *wire091) consumes() bool    { return c.channels.consumes() }

func (c *wire091) closeChannels() {
	var closing sync.WaitGroup
	for _, ch := range c.channels.close() {
		closing.Add(1)
		ch.submit(command{step: func() {
			defer closing.Done()
			ch.finish()
			c.channels.remove(ch)
		}})
	}
	closing.Wait()
}

func (c *wire091) sendClose(f *failure, requested bool) {
	if f != nil {
		c.send(0, nil, &frame.ConnectionClose{Code: f.Code, Text: f.Text, Cause: f.cause})
	}
	if requested {
		c.send(0, nil, &frame.ConnectionCloseOk{})
	}
}

func (c *wire091) sendBlocked(reason string) {
	switch {
	case !c.understands("connection.blocked"):
	case reason == "":
		c.send(0, nil, &frame.ConnectionUnblocked{})
	default:
		c.send(0, nil, &frame.ConnectionBlocked{Reason: frame.ShortText(reason)})
	}
}

// mayYield leaves out the transaction of a consumer, because its acks may end the alarm.
func (c *wire091) mayYield() (*frame.BasicPublish, []byte) {
	if ch := c.reading; ch != nil && (!ch.transacts || !ch.consumes.Load()) {
		return &ch.content.publish, ch.content.properties
	}
	return nil, nil
}

// Reserve implements frame.Memory. The memory of a body was reserved with its header.
func (c *wire091) Reserve(f frame.Frame, bytes int) error {
	c.releaseFrame()
	c.reading = nil
	if ch := c.channels.get(f.Channel); ch != nil && ch.content.expects == f.Type {
		c.reading = ch
		if bytes <= ch.content.held {
			return nil
		}
	}
	return c.connection.Reserve(f, bytes)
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

func (c *wire091) read() {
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
			c.loseReading(err)
			return
		}
		c.awaitRoom()
	}
	awaitCloseOk(c.frames, c.nc, c.discard)
}

// discard handles a frame that arrives after the end of the connection.
func (c *wire091) discard(f frame.Frame) {
	switch {
	case is[*frame.ConnectionClose](f):
		c.requestClose()
	case is[*frame.ConnectionCloseOk](f):
		c.unanswered.Store(false)
	case is[*frame.BasicPublish](f):
		c.countDiscarded()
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

// handle returns an error that closes the connection, or nil.
func (c *wire091) handle(f frame.Frame) error {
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
		c.send(f.Channel, nil, &frame.ChannelCloseOk{})
		return nil
	case !is[*frame.ChannelOpen](f):
		return frame.Errorf(frame.ChannelError, "expected 'channel.open'")
	}
	memory, err := channel.Admit(c.port.o.Budget, "channel", channelBytes)
	if err != nil {
		return err
	}
	if c.channels.add(f.Channel, func() *openChannel { return newOpenChannel(c, f.Channel, memory) }) {
		c.send(f.Channel, nil, &frame.ChannelOpenOk{})
	} else {
		memory.Close()
	}
	return nil
}

// handleOwn handles a method on channel 0.
func (c *wire091) handleOwn(payload []byte) error {
	m, err := frame.ReadMethod(payload)
	if err != nil {
		return err
	}
	switch m := m.(type) {
	case *frame.ConnectionClose:
		c.requestClose()
	case *frame.ConnectionUpdateSecret:
		if err := c.updateSecret(m.Secret); err != nil {
			return err
		}
		c.send(0, nil, &frame.ConnectionUpdateSecretOk{})
	case *frame.ConnectionBlocked, *frame.ConnectionUnblocked: // clients may send them, and RabbitMQ ignores them
	default:
		return frame.Errorf(frame.ChannelError, "unexpected method '%v' on channel 0 of an open connection", m.ID())
	}
	return nil
}

// channelSet has the channels of a connection, by number.
type channelSet struct {
	mu     sync.Mutex
	all    map[uint16]*openChannel
	closed bool
}

func (s *channelSet) get(number uint16) *openChannel {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.all[number]
}

func (s *channelSet) count() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.all)
}

// add creates a channel, and returns false after close.
func (s *channelSet) add(number uint16, create func() *openChannel) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return false
	}
	if s.all == nil {
		s.all = map[uint16]*openChannel{}
	}
	s.all[number] = create()
	return true
}

func (s *channelSet) remove(ch *openChannel) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.all[ch.number] == ch {
		delete(s.all, ch.number)
		ch.memory.Close()
	}
}

// consumes reports whether an open channel has asked for messages.
func (s *channelSet) consumes() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, ch := range s.all {
		if ch.consumes.Load() {
			return true
		}
	}
	return false
}

// close returns the last channels.
func (s *channelSet) close() []*openChannel {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closed = true
	return slices.Collect(maps.Values(s.all))
}
