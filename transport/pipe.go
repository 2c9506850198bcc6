package transport

import (
	"io"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"
)

// A pipe connects the broker with a client in the same process, such as the AMQP server. Nothing can damage its
// bytes, and both ends share their memory. So a Conn on a pipe saves work in three ways:
//
//   - Its frames need no checksum.
//   - A small frame goes straight to a reader that waits, without waking the writer (takeFrame).
//   - Events go to the other end as values, without a frame and without waking the reader (PassEvents).

// Pipe returns the ends of a connection in memory. It is like net.Pipe.
func Pipe() (*PipeEnd, *PipeEnd) {
	a, b := new(pipeStream), new(pipeStream)
	a.changed.L, b.changed.L = &a.mu, &b.mu
	return &PipeEnd{in: a, out: b}, &PipeEnd{in: b, out: a}
}

// PipeEnd is one end of a Pipe. It implements net.Conn.
type PipeEnd struct{ in, out *pipeStream }

// End returns p. A connection that wraps a PipeEnd and changes no byte has this method too.
func (p *PipeEnd) End() *PipeEnd { return p }

// PipeEndOf returns the PipeEnd of a connection, or nil if it has none.
func PipeEndOf(nc net.Conn) *PipeEnd {
	if p, ok := nc.(interface{ End() *PipeEnd }); ok {
		return p.End()
	}
	return nil
}

// InProcess reports whether the connection is a pipe.
func (c *Conn) InProcess() bool { return c.pipe != nil }

// ReceiveEvents lets the other end of a pipe call take in place of sending an Events frame. take must not block. If it
// returns true, it owns the Events, must not change their records, and calls handled once it counts their memory
// itself. On a socket, ReceiveEvents does nothing.
func (c *Conn) ReceiveEvents(take func(e *Events, handled func()) bool) {
	if c.pipe == nil {
		return
	}
	s := c.pipe.in
	s.mu.Lock()
	defer s.mu.Unlock()
	s.takeEvents = func(e *Events, handled func()) bool {
		c.src.arrived()
		return take(e, handled)
	}
}

// PassEvents gives events to the other end of a pipe, and reports whether it has taken them. It does not unless it has
// handled all earlier frames. The caller then sends a frame, which the outbox limits and counts.
func (c *Conn) PassEvents(e *Events, handled func()) (taken bool) {
	if c.pipe == nil || !c.out.isEmpty() {
		return false
	}
	s := c.pipe.out
	s.mu.Lock()
	take, idle := s.takeEvents, s.idle()
	s.mu.Unlock()
	return idle && take != nil && take(e, handled)
}

// pipeStream is one direction of a pipe.
type pipeStream struct {
	mu      sync.Mutex
	changed sync.Cond
	unread  []byte // the rest of frame, or of the bytes of a Write
	frame   []byte // from takeFrame; nil once it is read
	writing bool   // a Write has set unread, and has not returned
	readers int    // that wait for data

	takeEvents func(*Events, func()) bool // see Conn.ReceiveEvents
	unchecked  atomic.Bool                // the reader is a Conn that ignores checksums

	reader, writer pipeSide
}

// pipeSide has the reasons for which the reads or the writes of a stream fail.
type pipeSide struct {
	closed   bool
	deadline time.Time
	expired  bool
	timer    *time.Timer // sets expired
}

// takeFrame never waits. It takes over a FrameBuffer only if the other side waits for data and has read all earlier
// data. So frames for a slow reader stay in the outbox, which limits and counts them.
func (p *PipeEnd) takeFrame(b []byte) bool {
	s := p.out
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.idle() {
		return false
	}
	s.unread, s.frame = b, b
	s.changed.Broadcast()
	return true
}

func (s *pipeStream) idle() bool   { return s.readers > 0 && !s.inUse() && !s.closed() }
func (s *pipeStream) inUse() bool  { return s.writing || len(s.unread) > 0 }
func (s *pipeStream) closed() bool { return s.reader.closed || s.writer.closed }

func (s *pipeStream) writeError() error {
	switch {
	case s.closed():
		return io.ErrClosedPipe
	case s.writer.expired:
		return os.ErrDeadlineExceeded
	}
	return nil
}

// Write waits until the other side has read b.
func (p *PipeEnd) Write(b []byte) (n int, err error) {
	s := p.out
	s.mu.Lock()
	defer s.mu.Unlock()
	for s.inUse() && s.writeError() == nil {
		s.changed.Wait()
	}
	if err := s.writeError(); err != nil {
		return 0, err
	}
	s.unread, s.writing = b, true
	s.changed.Broadcast()
	for len(s.unread) > 0 && s.writeError() == nil {
		s.changed.Wait()
	}
	if n = len(b) - len(s.unread); n < len(b) {
		err = s.writeError()
	}
	s.unread, s.writing = nil, false
	s.changed.Broadcast()
	return n, err
}

// Read returns a frame that was taken even if the other side has closed since.
func (p *PipeEnd) Read(b []byte) (int, error) {
	s := p.in
	s.mu.Lock()
	defer s.mu.Unlock()
	for {
		switch {
		case s.reader.closed:
			return 0, io.ErrClosedPipe
		case s.reader.expired:
			return 0, os.ErrDeadlineExceeded
		case len(s.unread) > 0:
			n := copy(b, s.unread)
			if s.unread = s.unread[n:]; len(s.unread) == 0 {
				FreeFrameBuffer(s.frame)
				s.unread, s.frame = nil, nil
				s.changed.Broadcast()
			}
			return n, nil
		case s.writer.closed:
			return 0, io.EOF
		}
		s.readers++
		s.changed.Wait()
		s.readers--
	}
}

func (p *PipeEnd) Close() error {
	p.in.close(&p.in.reader)
	p.out.close(&p.out.writer)
	return nil
}

func (s *pipeStream) close(side *pipeSide) {
	s.mu.Lock()
	defer s.mu.Unlock()
	side.closed = true
	if side.timer != nil {
		side.timer.Stop()
	}
	s.changed.Broadcast()
}

func (p *PipeEnd) SetReadDeadline(t time.Time) error  { return p.in.setDeadline(&p.in.reader, t) }
func (p *PipeEnd) SetWriteDeadline(t time.Time) error { return p.out.setDeadline(&p.out.writer, t) }

func (p *PipeEnd) SetDeadline(t time.Time) error {
	if err := p.SetReadDeadline(t); err != nil {
		return err
	}
	return p.SetWriteDeadline(t)
}

func (s *pipeStream) setDeadline(side *pipeSide, t time.Time) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if side.closed {
		return io.ErrClosedPipe
	}
	side.deadline = t
	s.watchDeadline(side)
	return nil
}

// watchDeadline sets expired, or starts the timer for that. The mutex is held.
func (s *pipeStream) watchDeadline(side *pipeSide) {
	left := time.Until(side.deadline)
	switch side.expired = false; {
	case side.closed || side.deadline.IsZero():
	case left <= 0:
		side.expired = true
		s.changed.Broadcast()
	case side.timer != nil:
		side.timer.Reset(left)
	default:
		side.timer = time.AfterFunc(left, func() {
			s.mu.Lock()
			defer s.mu.Unlock()
			s.watchDeadline(side)
		})
	}
}

func (*PipeEnd) LocalAddr() net.Addr  { return pipeAddr{} }
func (*PipeEnd) RemoteAddr() net.Addr { return pipeAddr{} }

type pipeAddr struct{}

func (pipeAddr) Network() string { return "pipe" }
func (pipeAddr) String() string  { return "pipe" }
