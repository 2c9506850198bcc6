package amqp

import (
	"errors"
	"io"
	"slices"
	"sync"

	"github.com/ferrymq/ferrymq/internal/amqp10"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/frame"
)

// A connection of AMQP 1.0 has sessions (session10.go), and these have links (link.go). A client publishes on a link
// (inbound.go), consumes on one (outbound.go), or sends requests on a pair of them (requests.go).
//
// The reader never waits for a publish, because the acks behind it may end its hold. It passes each message to the
// steps of its link, and a blocked link gets no more credit. The window of the session bounds the bytes that still arrive.
//
// The client may use a channel or a handle again at once, while the door still closes its predecessor. So the door
// chooses its own numbers.

// wire10 is a connection of AMQP 1.0.
type wire10 struct {
	connection
	broker     *brokerSession
	unfinished sync.WaitGroup // links

	frame   amqp10.Frame // only the reader uses it
	reading *link        // of the last transfer, or nil; likewise

	// mu guards these fields, and those of sessions and links that say so. Package basic calls in while it holds its own
	// mutexes, so mu is never held during a call to that.
	mu        sync.Mutex
	sessions  map[uint16]*session10 // by the client's channel, until it ends them
	numbers   numberSet             // the door's channels
	links     int
	consumers int
	settling  map[*link]struct{} // with settles that no request has waited for
	closed    bool
}

// numberSet gives out the lowest free number.
type numberSet struct {
	used []bool
	most uint32
}

func (s *numberSet) take() (n uint32, ok bool) {
	i := slices.Index(s.used, false)
	if i < 0 {
		if i = len(s.used); uint32(i) > s.most {
			return 0, false
		}
		s.used = append(s.used, false)
	}
	s.used[i] = true
	return uint32(i), true
}

func (s *numberSet) give(n uint32) { s.used[n] = false }

func (c *wire10) send(channel uint16, performative amqp10.Value) {
	c.out.add(nil, mark{}, func(b []byte) []byte { return amqp10.AppendFrame(b, channel, performative) })
}

func (c *wire10) heartbeatFrame() []byte { return amqp10.AppendFrame(nil, 0, nil) }
func (c *wire10) awaitOwed()             {} // nothing is answered early
func (c *wire10) sendBlocked(string)     {} // the client gets no credit

// sendClose lets a stop of the node look like a lost socket to a client without heartbeats. Proton would otherwise
// stall until its next write, instead of connecting again.
func (c *wire10) sendClose(f *failure, requested bool) {
	var why *frame.Error
	if f != nil {
		why = f.Error
	}
	if why != errStopping || requested || c.heartbeat > 0 {
		c.send(0, amqp10.Close.With(encodeError(why)))
	}
}

func (c *wire10) channelCount() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.links
}

func (c *wire10) consumes() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.consumers > 0
}

// mayYield leaves out the publishes of a worker, whose acks follow them.
func (c *wire10) mayYield() (*frame.BasicPublish, []byte) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if l := c.reading; l != nil && l.role == publishes && c.consumers == 0 && l.in.last != (frame.BasicPublish{}) {
		return new(l.in.last), nil
	}
	return nil, nil
}

func (c *wire10) closeChannels() {
	c.mu.Lock()
	c.closed = true
	for _, s := range c.sessions {
		s.end()
	}
	clear(c.sessions)
	c.mu.Unlock()
	c.unfinished.Wait()
}

func (c *wire10) read() {
	for f := &c.frame; ; {
		err := f.Read(c.frames, frameMax)
		switch {
		case err != nil:
		case !c.isEnding():
			err = c.handle(f)
		case f.Code == amqp10.Close: // the answer to the door's
			c.unanswered.Store(false)
			return
		case f.Code == amqp10.Transfer && !f.Bool(transferMore):
			c.countDiscarded()
		}
		c.releaseFrame()
		if err != nil && !isUndecodable(err) {
			if !c.isEnding() {
				c.loseReading(err)
			}
			return
		}
		if err != nil && !c.isEnding() {
			c.fail(errorOf10(err), 0)
		}
		if _, garbled := errors.AsType[amqp10.FrameError](err); garbled {
			_, _ = io.Copy(io.Discard, c.nc) // closing with unread bytes could destroy the error
			return
		}
		c.awaitRoom()
	}
}

// handle returns an error that closes the connection, or nil.
func (c *wire10) handle(f *amqp10.Frame) error {
	switch {
	case f.SASL, f.Code != amqp10.Unknown && (f.Code <= amqp10.Open || f.Code > amqp10.Close):
		return frame.Errorf(frame.ChannelError, "%v is not allowed on an open connection", f.Code)
	case f.Code == amqp10.Unknown:
		return nil
	case f.Code == amqp10.Close:
		c.requestClose()
		return nil
	case f.Code == amqp10.Begin:
		return c.begin(f)
	}
	s := c.sessionOn(f.Channel, f.Code == amqp10.End)
	if s == nil {
		return frame.Errorf(frame.ChannelError, "%v on channel %d, which has no session", f.Code, f.Channel)
	}
	return s.handle(f)
}

// sessionOn returns the session of a channel, or nil. With remove the channel is free afterwards.
func (c *wire10) sessionOn(channel uint16, remove bool) *session10 {
	c.mu.Lock()
	defer c.mu.Unlock()
	s := c.sessions[channel]
	if remove {
		delete(c.sessions, channel)
	}
	return s
}
