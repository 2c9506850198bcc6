package memnet

import (
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"time"
)

// conn is one end of a connection. It writes to one pipe and reads from another.
type conn struct {
	n             *Network
	local, remote address
	in, out       *pipe
	readUntil     deadline
	writeUntil    deadline
	once          sync.Once
}

func newConns(n *Network, a, b address) (near, far *conn) {
	there, back := newPipe(link{a.host, b.host}, n.weather), newPipe(link{b.host, a.host}, n.weather)
	there.twin, back.twin = back, there
	near = &conn{n: n, local: a, remote: b, in: back, out: there}
	far = &conn{n: n, local: b, remote: a, in: there, out: back}
	for _, c := range []*conn{near, far} {
		c.readUntil.init()
		c.writeUntil.init()
	}
	return near, far
}

func (c *conn) link() link { return link{c.local.host, c.remote.host} }

func (c *conn) Read(b []byte) (int, error) {
	n, err := c.in.read(b, c.readUntil.passed())
	return n, c.wrap("read", err)
}

func (c *conn) Write(b []byte) (int, error) {
	n, err := c.out.write(b, c.writeUntil.passed())
	return n, c.wrap("write", err)
}

func (c *conn) wrap(op string, err error) error {
	if err == nil || err == errEOF {
		return err
	}
	return &net.OpError{Op: op, Net: "memory", Source: c.local, Addr: c.remote, Err: err}
}

// CloseWrite ends the stream. The other side then reads io.EOF.
func (c *conn) CloseWrite() error {
	c.out.end()
	return nil
}

// Close ends both directions. Written data still arrives.
func (c *conn) Close() error {
	c.once.Do(func() {
		c.out.end()
		c.out.abandonWrite()
		c.in.abandonRead()
		c.readUntil.set(time.Time{})
		c.writeUntil.set(time.Time{})
		c.n.remove(c)
	})
	return nil
}

func (c *conn) LocalAddr() net.Addr  { return c.local }
func (c *conn) RemoteAddr() net.Addr { return c.remote }

func (c *conn) SetDeadline(t time.Time) error {
	c.readUntil.set(t)
	c.writeUntil.set(t)
	return nil
}

func (c *conn) SetReadDeadline(t time.Time) error {
	c.readUntil.set(t)
	return nil
}

func (c *conn) SetWriteDeadline(t time.Time) error {
	c.writeUntil.set(t)
	return nil
}

var errEOF = io.EOF

// pipe is one direction of a connection: a bounded buffer that can be cut, ended by the
// writer, or reset.
type pipe struct {
	twin    *pipe // the other direction; both are reset together
	link    link
	weather Weather // nil: data arrives at once

	mu        sync.Mutex    // guards the fields below; not held while waiting
	changed   chan struct{} // closed at the next change; nil while no goroutine waits
	buf       []byte
	off       int       // offset of the first unread byte in buf
	underway  []segment // parts of buf that have not arrived, in order; only with weather
	arrived   int       // arrived bytes of buf, from off on
	endDue    time.Time // when the end of the stream arrives
	cut       bool
	cutAt     time.Time
	ended     bool // the writer has ended the stream; the reader gets io.EOF after the last byte
	broken    bool // reset; both sides get an error at once
	readGone  bool // the reading end was closed
	writeGone bool // the writing end was closed
}

// segment is data that arrives at the same time.
type segment struct {
	bytes int
	due   time.Time
}

func newPipe(l link, w Weather) *pipe { return &pipe{link: l, weather: w} }

// notify wakes all waiting goroutines. The caller holds mu.
func (p *pipe) notify() {
	if p.changed != nil {
		close(p.changed)
		p.changed = nil
	}
}

// next returns a channel that is closed at the next change. The caller holds mu.
func (p *pipe) next() <-chan struct{} {
	if p.changed == nil {
		p.changed = make(chan struct{})
	}
	return p.changed
}

func (p *pipe) update(f func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	f()
	p.notify()
}

func (p *pipe) abandonRead()  { p.update(func() { p.readGone = true; p.forget() }) }
func (p *pipe) abandonWrite() { p.update(func() { p.writeGone = true }) }

// end ends the stream. The end arrives after the last byte.
func (p *pipe) end() {
	p.update(func() {
		if p.ended {
			return
		}
		p.ended, p.endDue = true, p.due(0)
	})
}

// setCut stops the direction or lets it continue. Waiting data then arrives late, as
// after TCP's retransmission delay.
func (p *pipe) setCut(cut bool) {
	p.update(func() {
		switch {
		case cut && !p.cut:
			p.cutAt = time.Now()
		case !cut && p.cut && p.weather != nil && (len(p.underway) > 0 || p.ended):
			now := time.Now()
			p.delayUntil(now.Add(p.weather.Thaw(p.link.from, p.link.to, now.Sub(p.cutAt))))
		}
		p.cut = cut
	})
}

// delayUntil delays all data that has not arrived to at least t. The caller holds mu.
func (p *pipe) delayUntil(t time.Time) {
	for i := range p.underway {
		p.underway[i].due = later(p.underway[i].due, t)
	}
	if p.ended {
		p.endDue = later(p.endDue, t)
	}
}

func later(a, b time.Time) time.Time {
	if a.Before(b) {
		return b
	}
	return a
}

// reset resets both directions.
func (p *pipe) reset() {
	p.update(func() { p.broken = true; p.forget() })
	p.twin.update(func() { p.twin.broken = true; p.twin.forget() })
}

// forget discards all data. The caller holds mu.
func (p *pipe) forget() { p.buf, p.off, p.underway, p.arrived = nil, 0, nil, 0 }

// due returns when data that is sent now arrives. It is never earlier than the data
// before it. The caller holds mu.
func (p *pipe) due(bytes int) time.Time {
	if p.weather == nil {
		return time.Time{}
	}
	t := time.Now().Add(p.weather.Travel(p.link.from, p.link.to, bytes))
	if n := len(p.underway); n > 0 {
		t = later(t, p.underway[n-1].due)
	}
	return t
}

// arrive counts the data that has arrived by now, and returns when the next data
// arrives. The caller holds mu.
func (p *pipe) arrive() (next time.Time) {
	if p.weather == nil {
		p.arrived = len(p.buf) - p.off
		return time.Time{}
	}
	now, gone := time.Now(), 0
	for _, s := range p.underway {
		if s.due.After(now) {
			next = s.due
			break
		}
		p.arrived += s.bytes
		gone++
	}
	p.underway = p.underway[:copy(p.underway, p.underway[gone:])]
	if next.IsZero() && p.ended && p.endDue.After(now) {
		next = p.endDue
	}
	return next
}

// read waits for data until over is closed.
func (p *pipe) read(b []byte, over <-chan struct{}) (int, error) {
	var timer *time.Timer
	for {
		n, wait, next, err := p.tryRead(b)
		if n > 0 || err != nil || len(b) == 0 {
			return n, err
		}
		select {
		case <-over:
			return 0, os.ErrDeadlineExceeded
		default:
		}
		var arrival <-chan time.Time
		if !next.IsZero() {
			if timer == nil {
				timer = time.NewTimer(time.Until(next))
				defer timer.Stop()
			} else {
				timer.Reset(time.Until(next))
			}
			arrival = timer.C
		}
		select {
		case <-wait:
		case <-arrival:
		case <-over:
			return 0, os.ErrDeadlineExceeded
		}
	}
}

// tryRead reads without waiting. If there is no data, it returns a channel for the next
// change, and the time when data will arrive.
func (p *pipe) tryRead(b []byte) (n int, wait <-chan struct{}, next time.Time, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case p.readGone:
		return 0, nil, next, net.ErrClosed
	case p.broken:
		return 0, nil, next, syscall.ECONNRESET
	case p.cut:
		return 0, p.next(), next, nil
	}
	next = p.arrive()
	switch {
	case p.arrived > 0:
		n = copy(b, p.buf[p.off:p.off+p.arrived])
		p.off += n
		p.arrived -= n
		if p.off == len(p.buf) {
			p.buf, p.off = p.buf[:0], 0
		}
		p.notify()
		return n, nil, next, nil
	case p.ended && next.IsZero():
		return 0, nil, next, errEOF
	}
	return 0, p.next(), next, nil
}

// write waits for room in the buffer until over is closed.
func (p *pipe) write(b []byte, over <-chan struct{}) (done int, err error) {
	for {
		select {
		case <-over:
			return done, os.ErrDeadlineExceeded
		default:
		}
		n, wait, err := p.tryWrite(b[done:])
		done += n
		if err != nil || done == len(b) {
			return done, err
		}
		if wait == nil {
			continue
		}
		select {
		case <-wait:
		case <-over:
			return done, os.ErrDeadlineExceeded
		}
	}
}

func (p *pipe) tryWrite(b []byte) (n int, wait <-chan struct{}, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case p.writeGone:
		return 0, nil, net.ErrClosed
	case p.broken:
		return 0, nil, syscall.ECONNRESET
	case p.ended, p.readGone && !p.cut:
		return 0, nil, syscall.EPIPE
	}
	room := bufferMax - (len(p.buf) - p.off)
	if room <= 0 {
		return 0, p.next(), nil
	}
	if p.off > 0 && len(p.buf)+min(room, len(b)) > cap(p.buf) {
		p.buf = p.buf[:copy(p.buf, p.buf[p.off:])]
		p.off = 0
	}
	n = min(room, len(b))
	if n > 0 {
		p.buf = append(p.buf, b[:n]...)
		p.send(n)
	}
	return n, nil, nil
}

// send adds the last bytes of buf to underway. If other data is already under way, the
// reader waits for that and does not have to be woken. The caller holds mu.
func (p *pipe) send(bytes int) {
	if p.weather == nil {
		p.notify()
		return
	}
	due := p.due(bytes)
	if n := len(p.underway); n > 0 {
		if p.underway[n-1].due.Equal(due) {
			p.underway[n-1].bytes += bytes
		} else {
			p.underway = append(p.underway, segment{bytes, due})
		}
		return
	}
	p.underway = append(p.underway, segment{bytes, due})
	p.notify()
}

// deadline closes a channel at a given time.
type deadline struct {
	mu    sync.Mutex // guards the fields below
	timer *time.Timer
	turn  uint64 // incremented by every set; timers of earlier values do nothing
	over  chan struct{}
}

func (d *deadline) init() { d.over = make(chan struct{}) }

// passed returns a channel that is closed when the current deadline has passed.
func (d *deadline) passed() <-chan struct{} {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.over
}

// set changes the deadline; zero removes it. It also affects waiting reads and writes,
// because the channel stays the same until it is closed.
func (d *deadline) set(t time.Time) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.timer != nil {
		d.timer.Stop()
		d.timer = nil
	}
	d.turn++
	select {
	case <-d.over:
		d.over = make(chan struct{})
	default:
	}
	if t.IsZero() {
		return
	}
	wait := time.Until(t)
	if wait <= 0 {
		close(d.over)
		return
	}
	turn := d.turn
	d.timer = time.AfterFunc(wait, func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		if d.turn == turn {
			d.timer = nil
			close(d.over)
		}
	})
}
