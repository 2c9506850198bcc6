package transport

import (
	"net"
	"slices"
	"sync"
	"time"
)

// write writes the queued frames. It ends when the connection fails or is closed, or
// when the outbox is closed and empty.
func (c *Conn) write() {
	defer close(c.done)
	var (
		to      = rawConn(c.nc)
		batch   []segment
		buffers net.Buffers
		timer   = time.NewTimer(time.Hour)
	)
	defer timer.Stop()
	timer.Stop()
	for {
		var last bool
		batch, last = c.out.take(batch[:0])
		if last {
			return
		}
		if len(batch) == 0 {
			if !c.idle(timer) {
				return
			}
			continue
		}
		buffers = buffers[:0]
		for i := range batch {
			buffers = append(buffers, batch[i].b)
		}
		if err := c.writeBatch(to, buffers); err != nil {
			c.fail(err)
			return
		}
		clear(buffers) // an idle connection keeps no frame
		c.out.release(batch)
	}
}

// writeBatch writes all buffers, in one system call if the connection supports it.
func (c *Conn) writeBatch(to net.Conn, buffers net.Buffers) error {
	now := time.Now()
	if err := to.SetWriteDeadline(now.Add(c.opts.WriteTimeout)); err != nil {
		return err
	}
	c.lastWrite.Store(now.UnixNano())
	if len(buffers) == 1 {
		for part := range slices.Chunk(buffers[0], batchBytes+chunkSize) {
			if len(buffers[0]) > FrameMax { // the timeout limits a pause, not the whole frame
				if err := to.SetWriteDeadline(time.Now().Add(c.opts.WriteTimeout)); err != nil {
					return err
				}
			}
			c.opts.Meter.Writing()
			if _, err := to.Write(part); err != nil {
				return err
			}
		}
		return nil
	}
	c.opts.Meter.Writing()
	if layer, ok := to.(interface{ WriteAll(...[]byte) error }); ok { // TLS or compression
		return layer.WriteAll(buffers...)
	}
	_, err := buffers.WriteTo(to)
	return err
}

// idle waits for frames. If none was written for the heartbeat interval, it queues a
// Ping. It returns false when the connection is closed.
func (c *Conn) idle(timer *time.Timer) bool {
	if every := time.Duration(c.heartbeat.Load()); every > 0 {
		silent := time.Since(time.Unix(0, c.lastWrite.Load()))
		if silent >= every {
			c.lastWrite.Store(time.Now().UnixNano())
			// push fails only if the outbox is closed or not empty, and then no Ping is
			// needed.
			return c.out.push(Frame{Op: OpPing}) == nil || c.alive()
		}
		timer.Reset(every - silent)
	}
	select {
	case <-c.out.wake:
	case <-timer.C:
	case <-c.gone:
		return false
	}
	timer.Stop()
	return true
}

func (c *Conn) alive() bool {
	select {
	case <-c.gone:
		return false
	default:
		return true
	}
}

// SetHeartbeat sends a Ping on stream 0 when no frame was written for the interval, and
// makes the connection fail when no data was read for three intervals. The reader of
// the other side has to answer with a Pong. 0 disables the heartbeat.
func (c *Conn) SetHeartbeat(interval time.Duration) {
	c.heartbeat.Store(int64(interval))
	c.SetReadTimeout(3 * interval)
	c.out.mu.Lock()
	defer c.out.mu.Unlock()
	c.out.added(0) // wakes the writer, which reads the new interval
}

// lingerMax and lingerBytes limit how long and how much linger reads.
const (
	lingerMax   = time.Second
	lingerBytes = 1 << 20
)

// linger ends the stream and waits until the other side ends its stream, too. Closing a
// connection with unread data would reset it, and the other side could lose an Error
// that it has not read yet. After the timeout, linger calls end, which must close the
// connection.
func linger(nc net.Conn, timeout time.Duration, end func()) {
	half, ok := rawConn(nc).(interface{ CloseWrite() error })
	if !ok || timeout <= 0 || half.CloseWrite() != nil {
		return
	}
	timer := time.AfterFunc(min(timeout, lingerMax), end) // unblocks the read
	defer timer.Stop()
	b := make([]byte, 4<<10)
	for total := 0; total < lingerBytes; {
		n, err := nc.Read(b)
		if err != nil {
			return // the other side has read everything, or the connection is closed
		}
		total += n
	}
}

const (
	chunkSize  = 16 << 10 // small frames are copied into chunks of this size
	smallMax   = 4 << 10  // larger frames are written without copying
	batchBytes = 256 << 10
	batchParts = 64
)

// chunks are shared by all connections, so that idle connections use none.
var chunks = sync.Pool{New: func() any { b := make([]byte, 0, chunkSize); return &b }}

// segment is data to write: a chunk with small frames, or one large frame.
type segment struct {
	b     []byte
	chunk *[]byte // returned to chunks after writing; nil for a large frame
}

// outbox is the queue of frames to write, limited in bytes. Senders call push. The
// writer calls take, and release after writing.
type outbox struct {
	max   int
	meter Meter
	wake  chan struct{} // wakes the writer
	pipe  *PipeEnd      // nil for a socket

	mu     sync.Mutex // guards the fields below; not held while waiting
	queue  []segment
	queued int           // including the bytes that are being written
	full   chan struct{} // closed when there is room again; nil while no sender waits
	closed bool
}

func newOutbox(limit int, meter Meter) outbox {
	return outbox{max: limit, meter: meter, wake: make(chan struct{}, 1)}
}

// push queues a copy of a frame.
func (o *outbox) push(f Frame) error {
	if f.Size() > smallMax || o.pipe != nil {
		if err := o.tryRoom(); err != nil { // check before copying the frame
			return err
		}
		return o.pushBuilt(AppendFrame(FrameBuffer(len(f.Payload)), f))
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if err := o.refusal(); err != nil {
		return err
	}
	s := o.tail(f.Size())
	s.b = AppendFrame(s.b, f)
	o.added(f.Size())
	return nil
}

// pushBuilt queues frames that were already built. The outbox owns b.
func (o *outbox) pushBuilt(b []byte) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	if err := o.refusal(); err != nil {
		return err
	}
	if o.pipe != nil && o.queued == 0 && len(b) <= smallMax && o.pipe.takeFrame(b) {
		return nil
	}
	if len(b) > smallMax {
		o.queue = append(o.queue, segment{b: b})
		o.meter.Queued(cap(b))
	} else {
		s := o.tail(len(b))
		s.b = append(s.b, b...)
		FreeFrameBuffer(b)
	}
	o.added(len(b))
	return nil
}

// refusal returns the reason why no frame can be queued now, or nil. A frame is
// accepted if the outbox is below its limit, regardless of the frame's size. So small
// frames cannot block a large one forever.
func (o *outbox) refusal() error {
	switch {
	case o.closed:
		return ErrClosed
	case o.queued >= o.max:
		return ErrOutboxFull
	}
	return nil
}

// tail returns a segment at the end of the queue that has room for n bytes.
func (o *outbox) tail(n int) *segment {
	if last := len(o.queue) - 1; last >= 0 {
		if s := &o.queue[last]; s.chunk != nil && cap(s.b)-len(s.b) >= n {
			return s
		}
	}
	chunk := chunks.Get().(*[]byte)
	o.meter.Queued(chunkSize)
	o.queue = append(o.queue, segment{b: (*chunk)[:0], chunk: chunk})
	return &o.queue[len(o.queue)-1]
}

func (o *outbox) added(n int) {
	o.queued += n
	select {
	case o.wake <- struct{}{}:
	default:
	}
}

// tryRoom returns nil if a frame would be accepted now.
func (o *outbox) tryRoom() error {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.refusal()
}

// room returns a channel that is closed when the outbox may have room, or nil if it has
// room now.
func (o *outbox) room() <-chan struct{} {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.closed || o.queued < o.max {
		return nil
	}
	if o.full == nil {
		o.full = make(chan struct{})
	}
	return o.full
}

func (o *outbox) queuedBytes() int {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.queued
}

// isEmpty reports whether the outbox is open, and all its frames are written.
func (o *outbox) isEmpty() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.queued == 0 && !o.closed
}

// take moves the next segments to batch. last is true when the outbox is closed and
// empty.
func (o *outbox) take(batch []segment) (_ []segment, last bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	n, bytes := 0, 0
	for n < len(o.queue) && n < batchParts && (n == 0 || bytes+len(o.queue[n].b) <= batchBytes) {
		bytes += len(o.queue[n].b)
		n++
	}
	batch = append(batch, o.queue[:n]...)
	rest := copy(o.queue, o.queue[n:])
	clear(o.queue[rest:])
	o.queue = o.queue[:rest]
	return batch, n == 0 && o.closed
}

// release frees the segments after they were written.
func (o *outbox) release(batch []segment) {
	bytes, memory := 0, 0
	for i := range batch {
		if memory > 0 && memory+cap(batch[i].b) > FrameMax { // see Meter
			o.meter.Written(memory)
			memory = 0
		}
		bytes, memory = bytes+len(batch[i].b), memory+cap(batch[i].b)
		if chunk := batch[i].chunk; chunk != nil {
			chunks.Put(chunk)
		} else {
			FreeFrameBuffer(batch[i].b)
		}
		batch[i] = segment{}
	}
	o.meter.Written(memory)
	o.mu.Lock()
	defer o.mu.Unlock()
	o.queued -= bytes
	o.wakeSenders()
}

// close refuses new frames. Queued frames can still be written.
func (o *outbox) close() {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.closed {
		return
	}
	o.closed = true
	o.wakeSenders()
	o.added(0)
}

func (o *outbox) wakeSenders() {
	if o.full != nil && (o.closed || o.queued < o.max) {
		close(o.full)
		o.full = nil
	}
}
