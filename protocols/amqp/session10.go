package amqp

import (
	"math"

	"github.com/ferrymq/ferrymq/internal/amqp10"
	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/channel"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/frame"
)

const (
	sessionBytes = 1 << 10

	// A session may have one part in inflowPart of the spare memory for publishes unanswered, within these bounds. Its
	// window has so many frames of the size of its last ones.
	inflowPart = 8
	inflowMin  = 16 << 10
	inflowMax  = 8 << 20
	windowMax  = 4096
	// In a connection that consumes, a window of the largest frames fits into this part.
	workerPart = 2
	shortPart  = 16

	// The door never waits for its own outgoing window.
	outgoingWindow = math.MaxInt32
)

// The fields of begin and flow.
const (
	beginNextOutgoing, beginWindow, beginHandleMax = 1, 2, 4

	flowNextIncoming, flowWindow, flowHandle, flowCount, flowCredit, flowDrain, flowEcho = 0, 1, 4, 5, 6, 8, 9
)

// session10 is a session of AMQP 1.0. The mutex of its connection guards it.
type session10 struct {
	conn    *wire10
	number  uint16 // the door's channel
	memory  *budget.Account
	links   map[uint32]*link // by the client's handle, until it detaches them
	handles numberSet        // the door's
	open    int              // links that are not released
	ending  bool

	// The client's transfers. Neither the window nor a credit is ever lowered: go-amqp would take that for a huge one.
	nextIn, window uint32
	frameBytes     int // the memory of a recent one
	unanswered     int // bytes of whole messages
	partial        int // links in the middle of a message

	// The door's transfers: see outbound.go.
	nextOut, room uint32
	nextID        uint32
	unsettled     map[uint32]sentMessage // by delivery ID
	rest          *restOfMessage
	starved       []*link // that wait for room, the oldest first
}

func (c *wire10) begin(f *amqp10.Frame) error {
	f.Require(beginNextOutgoing, beginWindow)
	s := &session10{conn: c, links: map[uint32]*link{}, unsettled: map[uint32]sentMessage{}, frameBytes: frameMax,
		nextIn: f.Uint(beginNextOutgoing, 0), room: f.Uint(beginWindow, 0), handles: numberSet{most: f.Uint(beginHandleMax, math.MaxUint32)}}
	if f.Err != nil {
		return f.Err
	}
	var err error
	if s.memory, err = channel.Admit(c.port.o.Budget, "session", sessionBytes); err != nil {
		return err
	}
	if err = c.addSession(f.Channel, s); err != nil {
		s.memory.Close()
	}
	return err
}

func (c *wire10) addSession(channel uint16, s *session10) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed || c.sessions[channel] != nil {
		return frame.Errorf(frame.ChannelError, "channel %d has a session already", channel)
	}
	number, ok := c.numbers.take()
	if !ok {
		return frame.Errorf(frame.ResourceError, "a connection has at most %d sessions", c.numbers.most+1)
	}
	s.number, c.sessions[channel] = uint16(number), s
	s.widen()
	s.send(amqp10.Begin.With(amqp10.Ushort(channel), amqp10.Uint(0), amqp10.Uint(s.window), amqp10.Uint(outgoingWindow), amqp10.Uint(channelMax)))
	return nil
}

func (s *session10) send(performative amqp10.Value) { s.conn.send(s.number, performative) }

// handle handles a frame on the reader. It returns an error that closes the connection, or nil.
func (s *session10) handle(f *amqp10.Frame) error {
	switch f.Code {
	case amqp10.Attach:
		return s.attach(f)
	case amqp10.Flow:
		return s.flow(f)
	case amqp10.Disposition:
		return s.dispose(f)
	case amqp10.End:
		for _, l := range s.allLinks() {
			l.dropPartial()
		}
		s.conn.mu.Lock()
		defer s.conn.mu.Unlock()
		s.end()
		return nil
	}
	l, err := s.linkOf(f, 0)
	switch {
	case err != nil:
		return err
	case f.Code == amqp10.Transfer:
		return l.receive(f)
	}
	l.dropPartial()
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	delete(s.links, f.Uint(0, 0))
	l.detach(f.Bool(1))
	return nil
}

func (s *session10) allLinks() (all []*link) {
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	for _, l := range s.links {
		all = append(all, l)
	}
	return all
}

// linkOf returns the link whose handle is in a field.
func (s *session10) linkOf(f *amqp10.Frame, field int) (*link, error) {
	f.Require(field)
	handle := f.Uint(field, 0)
	s.conn.mu.Lock()
	defer s.conn.mu.Unlock()
	if l := s.links[handle]; l != nil || f.Err != nil {
		return l, f.Err
	}
	return nil, withCondition(unattachedHandle, frame.Errorf(frame.ChannelError, "%v names the handle %d, which has no link", f.Code, handle))
}

// end closes all links, and answers behind the last one. The mutex is held.
func (s *session10) end() {
	if s.ending {
		return
	}
	s.ending = true
	s.open++
	for _, l := range s.links {
		l.detach(true)
	}
	clear(s.links)
	s.release()
}

// release notes that a link is gone. The mutex is held.
func (s *session10) release() {
	if s.open--; s.open == 0 && s.ending {
		if !s.conn.closed {
			s.send(amqp10.End.With())
		}
		s.conn.numbers.give(uint32(s.number))
		s.memory.Close()
	}
}

// widen lets the client send more frames, if that doubles its window. It reports whether it did. The mutex is held.
func (s *session10) widen() bool {
	b := s.conn.port.o.Budget
	spare := b.Publishes.Spare()
	if b.HeapShort() { // the pool may have more room than the heap
		spare /= shortPart
	}
	frames := min(max(min(max(spare/inflowPart, inflowMin), inflowMax)-s.unanswered, 0)/s.frameBytes, windowMax)
	if s.conn.consumers > 0 { // the reader must get to the acks, also if the next frames are all full
		frames = min(frames, spare/workerPart/frameMax)
	}
	if s.unanswered == 0 || s.partial > 0 { // a message of any size can be finished
		frames = max(frames, 1)
	}
	if frames <= 2*int(s.window) {
		return false
	}
	s.window = uint32(frames)
	return true
}

// sendFlow sends the state of the session, and that of a link if there are fields of one. The mutex is held.
func (s *session10) sendFlow(ofLink ...amqp10.Value) {
	fields := []amqp10.Value{amqp10.Uint(s.nextIn), amqp10.Uint(s.window), amqp10.Uint(s.nextOut), amqp10.Uint(outgoingWindow)}
	s.send(amqp10.Flow.With(append(fields, ofLink...)...))
}

// left returns what remains of a window or credit. The client gave it when it had seen fewer transfers than were sent.
func left(given, seen, sent uint32) uint32 { return given - min(given, sent-seen) }

func (s *session10) flow(f *amqp10.Frame) (err error) {
	var l *link
	if f.Has(flowHandle) {
		if l, err = s.linkOf(f, flowHandle); err != nil {
			return err
		}
	}
	f.Require(flowWindow)
	window, seen, credit, count := f.Uint(flowWindow, 0), f.Uint(flowNextIncoming, 0), f.Uint(flowCredit, 0), f.Uint(flowCount, 0)
	drain, echo := f.Bool(flowDrain), f.Bool(flowEcho)
	if f.Err != nil {
		return f.Err
	}
	grants := l != nil && l.role.sends() && f.Has(flowCredit)

	s.conn.mu.Lock()
	s.room = left(window, seen, s.nextOut)
	offers := s.resume()
	if grants {
		l.credit, offers = left(credit, count, l.count), append(offers, l)
		l.out.flows++
	}
	if echo && l == nil {
		s.sendFlow()
	}
	s.conn.mu.Unlock()

	offer(offers)
	if l != nil && (echo || (drain && grants)) {
		l.answerFlow(drain && grants)
	}
	return nil
}
