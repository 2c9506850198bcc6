package transport

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

// Conn sends and receives frames on one network connection. A goroutine writes the
// frames from a bounded outbox and combines small ones. ReadFrame may be called by one
// goroutine at a time, all other methods by any goroutine. Close stops the writer and
// waits for it.
type Conn struct {
	nc   net.Conn
	opts ConnOptions
	pipe *PipeEnd // nil for a socket

	in     *bufio.Reader
	src    source
	header [HeaderSize]byte // of the frame being read
	offset int64            // position of the next frame in the stream; used by ReadFrame only
	limit  atomic.Uint32

	heartbeat atomic.Int64
	lastWrite atomic.Int64

	out     outbox
	gone    chan struct{} // closed when the connection has failed or was closed
	goneOne sync.Once
	cause   atomic.Pointer[error] // set before gone is closed
	done    chan struct{}         // closed when the writer has ended
}

// NewConn takes over nc after the preface and starts the writer. It panics if the
// options are invalid.
func NewConn(nc net.Conn, opts ConnOptions) *Conn {
	if err := opts.Validate(); err != nil {
		panic(err)
	}
	opts = opts.withDefaults()
	c := &Conn{
		nc:   nc,
		opts: opts,
		pipe: PipeEndOf(nc),
		src:  source{nc: nc, meter: opts.Meter},
		out:  newOutbox(opts.OutboxMax, opts.Meter),
		gone: make(chan struct{}),
		done: make(chan struct{}),
	}
	c.out.pipe = c.pipe
	if c.pipe != nil {
		c.pipe.in.unchecked.Store(true)
	}
	now := time.Now()
	c.src.last.Store(now.UnixNano())
	c.lastWrite.Store(now.UnixNano())
	c.limit.Store(opts.FrameMax)
	c.in = bufio.NewReaderSize(&c.src, opts.ReadBuffer)
	go c.write()
	return c
}

// NetConn returns the underlying connection.
func (c *Conn) NetConn() net.Conn { return c.nc }

// RemoteAddr returns the address of the other side.
func (c *Conn) RemoteAddr() net.Addr { return c.nc.RemoteAddr() }

// Send queues a frame. Frames are sent in the order of the calls. Send blocks while the
// outbox is full. The caller may reuse the payload afterwards. An error means that the
// frame is not sent; without an error, it can still be lost.
func (c *Conn) Send(ctx context.Context, f Frame) error {
	return c.put(ctx, func() error { return c.out.push(f) })
}

// SendBuilt queues a frame whose payload was appended to the result of BeginFrame. The connection owns b from now on.
func (c *Conn) SendBuilt(ctx context.Context, op Op, stream uint32, b []byte) error {
	putHeader(b, op, 0, stream)
	if c.pipe == nil || !c.pipe.out.unchecked.Load() {
		putChecksum(b)
	}
	return c.put(ctx, func() error { return c.out.pushBuilt(b) })
}

// TrySend is like Send, but returns ErrOutboxFull instead of blocking.
func (c *Conn) TrySend(f Frame) error {
	if err := c.out.push(f); err != nil {
		return c.reason(err)
	}
	return nil
}

// WaitRoom blocks while the outbox is full.
func (c *Conn) WaitRoom(ctx context.Context) error {
	return c.put(ctx, c.out.tryRoom)
}

// Queued returns the number of bytes that are waiting or being written.
func (c *Conn) Queued() int { return c.out.queuedBytes() }

// put calls push until the outbox has room.
func (c *Conn) put(ctx context.Context, push func() error) error {
	for {
		err := push()
		if !errors.Is(err, ErrOutboxFull) {
			return c.reason(err)
		}
		room := c.out.room()
		if room == nil { // the outbox has room again
			continue
		}
		select {
		case <-room:
		case <-c.gone:
			return c.Err()
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// reason replaces ErrClosed with the reason for which the connection was closed.
func (c *Conn) reason(err error) error {
	if errors.Is(err, ErrClosed) {
		if why := c.Err(); why != nil {
			return why
		}
	}
	return err
}

// Done returns a channel that is closed when the connection has failed or was closed.
func (c *Conn) Done() <-chan struct{} { return c.gone }

// Err returns nil until Done is closed. Then it returns an error that wraps ErrClosed
// and, if the connection has failed, the cause.
func (c *Conn) Err() error {
	p := c.cause.Load()
	if p == nil {
		return nil
	}
	if *p == nil {
		return ErrClosed
	}
	return fmt.Errorf("%w: %w", ErrClosed, *p)
}

// fail closes the connection. Only the first cause is stored.
func (c *Conn) fail(cause error) error {
	var err error
	c.goneOne.Do(func() {
		c.cause.Store(&cause)
		c.out.close()
		err = c.nc.Close()
		close(c.gone)
	})
	return err
}

// Close closes the connection and waits for the writer. It discards queued frames, and
// ReadFrame returns.
func (c *Conn) Close() error {
	err := c.fail(nil)
	<-c.done
	return err
}

// CloseAfterFlush refuses new frames, writes the queued ones, ends the stream, gives
// the other side a moment to read it, and closes the connection. It takes at most
// timeout.
func (c *Conn) CloseAfterFlush(timeout time.Duration) error {
	until := time.Now().Add(timeout)
	c.out.close()
	timer := time.NewTimer(timeout)
	defer timer.Stop()
	select {
	case <-c.done:
		linger(c.nc, time.Until(until), func() { c.fail(nil) }) // fail, because a second Close of nc would return an error
	case <-timer.C:
	}
	return c.Close()
}

// Abort sends an Error for the whole connection, and closes it like CloseAfterFlush.
func (c *Conn) Abort(e *Error, timeout time.Duration) error {
	err := c.TrySend(Frame{Op: OpError, Payload: e.AppendTo(nil)})
	return errors.Join(err, c.CloseAfterFlush(timeout))
}

// ConnOptions configures a Conn. Zero values mean the defaults.
type ConnOptions struct {
	// OutboxMax is the number of queued bytes from which on Send blocks. The last
	// accepted frame may exceed it. Default 4 MiB.
	OutboxMax int
	// FrameMax is the largest payload that ReadFrame accepts. Default FrameMax. A
	// server begins with HelloFrameMax and then calls SetFrameMax.
	FrameMax uint32
	// ReadBuffer is the size of the read buffer. Default 32 KiB.
	ReadBuffer int
	// WriteTimeout is the limit for one write of at most about 256 KiB. Then the
	// connection fails. Default 30 s.
	WriteTimeout time.Duration
	// Meter may be nil.
	Meter Meter
}

// Meter learns how much memory the outbox of a Conn holds, and whether the other side makes progress. Its
// methods must not block or call the Conn.
type Meter interface {
	// Queued reports more memory in the outbox.
	Queued(bytes int)
	// Writing is called before each write of at most about 256 KiB.
	Writing()
	// Written reports that writing has ended, and the memory that is free. A number above FrameMax is
	// that of one call of Queued, and such a number is never part of a sum.
	Written(bytes int)
	// Reading is called after each 64 KiB that were read.
	Reading()
}

const readingBytes = 64 << 10

type noMeter struct{}

func (noMeter) Queued(int)  {}
func (noMeter) Writing()    {}
func (noMeter) Written(int) {}
func (noMeter) Reading()    {}

func (o ConnOptions) withDefaults() ConnOptions {
	o.OutboxMax = cmp.Or(o.OutboxMax, 4<<20)
	o.FrameMax = cmp.Or(o.FrameMax, FrameMax)
	o.ReadBuffer = cmp.Or(o.ReadBuffer, 32<<10)
	o.WriteTimeout = cmp.Or(o.WriteTimeout, 30*time.Second)
	if o.Meter == nil {
		o.Meter = noMeter{}
	}
	return o
}

// Validate returns all mistakes in the options.
func (o ConnOptions) Validate() error {
	var errs []error
	if o.OutboxMax < 0 {
		errs = append(errs, fmt.Errorf("transport: OutboxMax %d is negative", o.OutboxMax))
	}
	if o.ReadBuffer < 0 {
		errs = append(errs, fmt.Errorf("transport: ReadBuffer %d is negative", o.ReadBuffer))
	}
	if o.WriteTimeout < 0 {
		errs = append(errs, fmt.Errorf("transport: WriteTimeout %v is negative", o.WriteTimeout))
	}
	return errors.Join(errs...)
}

// ReadFrame reads the next frame. It stores the payload in buf if that is large enough.
// Pass the last payload to reuse its memory, or nil to keep it. Invalid data returns a
// *FrameError with the offset in the stream after the preface; no more frames can be
// read then.
func (c *Conn) ReadFrame(buf []byte) (Frame, error) {
	f, err := readFrame(c.in, c.header[:], buf, c.limit.Load(), int(min(max(readStep, c.offset), readStepMax)), c.pipe == nil)
	if err == nil {
		c.offset += int64(f.Size())
		return f, nil
	}
	if wrong, ok := errors.AsType[*FrameError](err); ok {
		wrong.Offset += c.offset
		wrong.Of = "stream"
		return Frame{}, err
	}
	if why := c.Err(); why != nil {
		return Frame{}, why
	}
	return Frame{}, err
}

// NextSize waits for the header of the next frame, and returns the size of its payload. It returns 0 if
// the header is invalid or cut off, which ReadFrame then reports. Only the caller of ReadFrame may use it.
func (c *Conn) NextSize() (int, error) {
	h, err := c.in.Peek(HeaderSize)
	switch {
	case err == io.EOF:
		return 0, nil
	case err != nil:
		return 0, cmp.Or(c.Err(), err)
	}
	_, size, _, _ := parseHeader(h, c.limit.Load())
	return size, nil
}

// Buffered reports whether data of the next frame has arrived. If not, ReadFrame may
// block.
func (c *Conn) Buffered() bool { return c.in.Buffered() > 0 }

// SetFrameMax changes the largest payload that ReadFrame accepts.
func (c *Conn) SetFrameMax(n uint32) { c.limit.Store(n) }

// SetReadTimeout makes ReadFrame fail when no data has arrived for d, or up to a
// quarter longer. 0 disables the timeout.
func (c *Conn) SetReadTimeout(d time.Duration) {
	c.src.timeout.Store(int64(d))
	c.src.rearm(time.Now())
}

// SetReadDeadline makes ReadFrame fail at t, even if data arrives. Zero disables the
// deadline.
func (c *Conn) SetReadDeadline(t time.Time) {
	nanos := int64(0)
	if !t.IsZero() {
		nanos = t.UnixNano()
	}
	c.src.until.Store(nanos)
	c.src.rearm(time.Now())
}

// LastRead returns the time when data last arrived.
func (c *Conn) LastRead() time.Time { return time.Unix(0, c.src.last.Load()) }

// source reads from the network. It stores the time of the last data and extends the
// deadline.
type source struct {
	nc        net.Conn
	meter     Meter
	unmetered int          // bytes since Meter.Reading
	last      atomic.Int64 // Unix nanoseconds, like the next three
	timeout   atomic.Int64
	until     atomic.Int64
	armed     atomic.Int64
}

func (s *source) Read(b []byte) (int, error) {
	n, err := s.nc.Read(b)
	if s.unmetered += n; s.unmetered >= readingBytes {
		s.unmetered = 0
		s.meter.Reading()
	}
	if n > 0 {
		s.arrived()
	}
	return n, err
}

func (s *source) arrived() {
	now := time.Now()
	s.last.Store(now.UnixNano())
	// Setting a deadline is expensive, so extend it only after a quarter of the timeout.
	if d := s.timeout.Load(); d > 0 && now.UnixNano()-s.armed.Load() > d/4 {
		s.rearm(now)
	}
}

// rearm sets the read deadline. SetReadDeadline fails only if the connection is closed,
// which the next Read reports.
func (s *source) rearm(now time.Time) {
	var deadline time.Time
	if d := s.timeout.Load(); d > 0 {
		deadline = now.Add(time.Duration(d + d/4))
		s.armed.Store(now.UnixNano())
	}
	if u := s.until.Load(); u > 0 && (deadline.IsZero() || u < deadline.UnixNano()) {
		deadline = time.Unix(0, u)
	}
	_ = s.nc.SetReadDeadline(deadline)
}
