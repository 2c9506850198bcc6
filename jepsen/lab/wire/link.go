package wire

import (
	"bytes"
	"container/heap"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"
)

// link carries packets in one direction. Except for the rule and the counters, only the
// goroutine that reads the sender's device uses it.
type link struct {
	rule    atomic.Pointer[Rule] // nil: no fault
	count   counters
	waiting atomic.Int64 // bytes in late

	random *rand.Rand
	free   time.Time // when Rate permits the next packet
	last   time.Time // when the last packet in order is due
}

const (
	// waitingBytesMax bounds the delayed packets of a link.
	waitingBytesMax = 32 << 20
	// rateWaitMax bounds how long a packet waits for Rate.
	rateWaitMax = time.Second
	// heldBack is the additional delay of a reordered packet.
	heldBack = 3 * time.Millisecond
)

// fate is the decision about a packet.
type fate struct {
	drop   bool
	copies int
	at     time.Time // zero: now
}

// decide applies a rule to a packet, and may damage it. It draws the same number of random
// values for every packet, so that the fate of one does not change the others.
func (l *link) decide(r *Rule, f frame, now time.Time) fate {
	lost, twice := l.draw(r.Loss), l.draw(r.Duplicate)
	corrupt, mangle, reorder := l.draw(r.Corrupt), l.draw(r.Mangle), l.draw(r.Reorder)
	jitter := time.Duration((l.random.Float64()*2 - 1) * float64(r.Jitter))
	damage := l.random.Uint64()
	switch {
	case r.Block, r.MTU > 0 && len(f.packet()) > r.MTU:
		l.count.blocked.Add(1)
		return fate{drop: true}
	case lost:
		l.count.lost.Add(1)
		return fate{drop: true}
	}
	if corrupt && f.corrupt(damage) {
		l.count.corrupted.Add(1)
	} else if mangle && f.mangle(damage) {
		l.count.mangled.Add(1)
	}
	at, ok := l.due(r, len(f), now, max(0, r.Delay+jitter), reorder)
	if !ok {
		l.count.overflowed.Add(1)
		return fate{drop: true}
	}
	d := fate{copies: 1, at: at}
	if twice {
		l.count.duplicated.Add(1)
		d.copies = 2
	}
	return d
}

// draw returns true with the given probability.
func (l *link) draw(probability float64) bool { return l.random.Float64() < probability }

// due returns when a packet arrives, zero for at once. It returns false for a drop.
func (l *link) due(r *Rule, size int, now time.Time, delay time.Duration, reorder bool) (at time.Time, ok bool) {
	at = now
	if r.Rate > 0 {
		if l.free.After(now) {
			if l.free.Sub(now) > rateWaitMax {
				return at, false
			}
			l.count.limited.Add(1)
			at = l.free
		}
		l.free = at.Add(time.Duration(float64(size) / float64(r.Rate) * float64(time.Second)))
		at = l.free
	}
	if delay > 0 {
		l.count.delayed.Add(1)
		at = at.Add(delay)
	}
	if reorder {
		l.count.reordered.Add(1)
		return at.Add(heldBack), true
	}
	if at.Before(l.last) {
		at = l.last
	}
	l.last = at
	if !at.After(now) {
		at = time.Time{}
	}
	return at, true
}

// Link is a direction between two hosts.
type Link struct{ From, To string }

func (l Link) String() string { return l.From + ">" + l.To }

// Counters of a link, in packets except for Bytes. Every packet ends in one of Delivered,
// Blocked, Lost, Overflowed and Refused (its duplicate in another), and may also count in
// the others.
type Counters struct {
	Delivered int64 // written to the receiver's device
	Bytes     int64 // of those

	Blocked    int64
	Lost       int64
	Overflowed int64 // too many were delayed
	Refused    int64 // by the receiver's device

	Reset      int64 // blocked and answered with a reset
	Delayed    int64 // later than without Delay and Jitter
	Limited    int64 // waited for Rate
	Duplicated int64
	Corrupted  int64
	Mangled    int64
	Reordered  int64 // held back
}

// Hurt returns how often a rule affected a packet.
func (c Counters) Hurt() int64 {
	return c.Blocked + c.Lost + c.Overflowed + c.Delayed + c.Limited +
		c.Duplicated + c.Corrupted + c.Mangled + c.Reordered
}

// Sub returns the difference to earlier counters.
func (c Counters) Sub(earlier Counters) Counters {
	return Counters{
		Delivered: c.Delivered - earlier.Delivered, Bytes: c.Bytes - earlier.Bytes,
		Blocked: c.Blocked - earlier.Blocked, Lost: c.Lost - earlier.Lost,
		Overflowed: c.Overflowed - earlier.Overflowed, Refused: c.Refused - earlier.Refused,
		Reset: c.Reset - earlier.Reset, Delayed: c.Delayed - earlier.Delayed, Limited: c.Limited - earlier.Limited,
		Duplicated: c.Duplicated - earlier.Duplicated, Corrupted: c.Corrupted - earlier.Corrupted,
		Mangled: c.Mangled - earlier.Mangled, Reordered: c.Reordered - earlier.Reordered,
	}
}

// counters are Counters for concurrent use.
type counters struct {
	delivered, bytes                          atomic.Int64
	blocked, lost, overflowed, refused        atomic.Int64
	reset, delayed, limited                   atomic.Int64
	duplicated, corrupted, mangled, reordered atomic.Int64
}

func (c *counters) read() Counters {
	return Counters{
		Delivered: c.delivered.Load(), Bytes: c.bytes.Load(),
		Blocked: c.blocked.Load(), Lost: c.lost.Load(),
		Overflowed: c.overflowed.Load(), Refused: c.refused.Load(),
		Reset: c.reset.Load(), Delayed: c.delayed.Load(), Limited: c.limited.Load(),
		Duplicated: c.duplicated.Load(), Corrupted: c.corrupted.Load(),
		Mangled: c.mangled.Load(), Reordered: c.reordered.Load(),
	}
}

// frame is the data of a device: a header with the work that is left (virtio_net_hdr, in
// the machine's byte order), then an IP packet.
//
//	0 flags u8 | 1 segmentation u8 | 2 header bytes u16 | 4 segment bytes u16
//	6 checksum begins at u16 | 8 checksum's place behind that u16
type frame []byte

const (
	frameHeaderBytes = 10
	// frameBytesMax is the largest IP packet with its header.
	frameBytesMax = frameHeaderBytes + 1<<16

	ipv4Bytes = 20 // the shortest header
	tcpBytes  = 20
	udpBytes  = 8

	flagNeedsChecksum = 1

	protocolTCP = 6
	protocolUDP = 17

	tcpFIN = 1
	tcpSYN = 2
	tcpRST = 4
	tcpACK = 16
)

// ipv4 reports whether the frame is a complete IPv4 packet. The other methods require one.
func (f frame) ipv4() bool {
	return len(f) >= frameHeaderBytes+ipv4Bytes && f.packet()[0]>>4 == 4 && f.segment() != nil
}

func (f frame) packet() []byte { return f[frameHeaderBytes:] }

// to returns the last byte of the destination address.
func (f frame) to() byte { return f.packet()[19] }

func (f frame) protocol() byte { return f.packet()[9] }

// segment returns the data behind the IP header, nil if the header is incomplete.
func (f frame) segment() []byte {
	p := f.packet()
	header := int(p[0]&15) * 4
	if header < ipv4Bytes || header > len(p) {
		return nil
	}
	return p[header:]
}

// payload returns the data of TCP or UDP, which may be empty.
func (f frame) payload() []byte {
	s := f.segment()
	header := len(s)
	switch {
	case f.protocol() == protocolTCP && len(s) >= tcpBytes:
		header = int(s[12]>>4) * 4
	case f.protocol() == protocolUDP && len(s) >= udpBytes:
		header = udpBytes
	}
	return s[min(header, len(s)):]
}

// mangle flips one bit of the payload. The receiver cannot detect it, because the checksum
// is computed later. It returns false without a payload.
func (f frame) mangle(random uint64) bool {
	p := f.payload()
	if len(p) == 0 || f[0]&flagNeedsChecksum == 0 {
		return false
	}
	flip(p, random)
	return true
}

// corrupt completes the checksum and then flips one bit behind the IP header, so that the
// receiver drops the packet.
func (f frame) corrupt(random uint64) bool {
	s := f.segment()
	if len(s) == 0 {
		return false
	}
	f.finish()
	flip(s, random)
	return true
}

func flip(b []byte, random uint64) { b[random>>3%uint64(len(b))] ^= 1 << (random & 7) }

// finish does the work that the header describes: it completes the checksum, which so far
// has the sum of the pseudo-header.
func (f frame) finish() {
	begin := int(binary.NativeEndian.Uint16(f[6:]))
	place := begin + int(binary.NativeEndian.Uint16(f[8:]))
	p := f.packet()
	if f[0]&flagNeedsChecksum != 0 && place+2 <= len(p) {
		binary.BigEndian.PutUint16(p[place:], ^checksum(p[begin:], 0))
	}
	clear(f[:frameHeaderBytes])
}

// checksum returns the sum of RFC 1071, not inverted.
func checksum(b []byte, sum uint32) uint16 {
	for ; len(b) >= 2; b = b[2:] {
		sum += uint32(binary.BigEndian.Uint16(b))
		sum = sum&0xffff + sum>>16
	}
	if len(b) == 1 {
		sum += uint32(b[0]) << 8
	}
	for sum > 0xffff {
		sum = sum&0xffff + sum>>16
	}
	return uint16(sum)
}

// reset returns a TCP reset that answers the packet, nil if there must be none.
func (f frame) reset() frame {
	s := f.segment()
	if f.protocol() != protocolTCP || len(s) < tcpBytes || s[13]&tcpRST != 0 {
		return nil
	}
	answer := make(frame, frameHeaderBytes+ipv4Bytes+tcpBytes)
	ip, tcp := answer.packet()[:ipv4Bytes], answer.packet()[ipv4Bytes:]
	copy(tcp[0:], s[2:4])
	copy(tcp[2:], s[0:2])
	tcp[12], tcp[13] = tcpBytes/4<<4, tcpRST
	if s[13]&tcpACK != 0 {
		copy(tcp[4:], s[8:12]) // the next sequence number that the sender expects
	} else {
		tcp[13] |= tcpACK
		next := binary.BigEndian.Uint32(s[4:]) + uint32(len(f.payload()))
		next += uint32(s[13]&tcpSYN/tcpSYN + s[13]&tcpFIN/tcpFIN)
		binary.BigEndian.PutUint32(tcp[8:], next)
	}
	ip[0], ip[8], ip[9] = 4<<4|ipv4Bytes/4, 64, protocolTCP
	binary.BigEndian.PutUint16(ip[2:], ipv4Bytes+tcpBytes)
	copy(ip[12:], f.packet()[16:20])
	copy(ip[16:], f.packet()[12:16])
	binary.BigEndian.PutUint16(ip[10:], ^checksum(ip, 0))
	pseudo := uint32(checksum(ip[12:20], protocolTCP+tcpBytes))
	binary.BigEndian.PutUint16(tcp[16:], ^checksum(tcp, pseudo))
	return answer
}

// late holds the delayed packets of a sender. run runs in its own goroutine; add is safe
// for concurrent use.
type late struct {
	deliver func(letter)
	wake    chan struct{} // has a value when there is a new first letter

	mu    sync.Mutex
	queue letters
	added uint64
}

// letter is a delayed packet.
type letter struct {
	at    time.Time
	order uint64 // among letters with the same time
	link  *link
	to    byte
	frame frame
}

func newLate(deliver func(letter)) *late {
	return &late{deliver: deliver, wake: make(chan struct{}, 1)}
}

// add copies a packet. It returns false when the link has too many delayed packets.
func (l *late) add(k *link, to byte, f frame, at time.Time) bool {
	size := int64(len(f))
	if k.waiting.Add(size) > waitingBytesMax {
		k.waiting.Add(-size)
		return false
	}
	l.mu.Lock()
	l.added++
	heap.Push(&l.queue, letter{at, l.added, k, to, bytes.Clone(f)})
	first := l.queue[0].order == l.added
	l.mu.Unlock()
	if first {
		select {
		case l.wake <- struct{}{}:
		default:
		}
	}
	return true
}

// run delivers packets until ctx ends, and then drops the rest.
func (l *late) run(ctx context.Context) {
	timer := time.NewTimer(0)
	defer timer.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-timer.C:
		case <-l.wake:
		}
		for ctx.Err() == nil {
			next, wait, any := l.next(time.Now())
			if !any {
				break
			}
			if wait > 0 {
				timer.Reset(wait)
				break
			}
			next.link.waiting.Add(-int64(len(next.frame)))
			l.deliver(next)
		}
	}
}

// next returns the first letter if it is due, otherwise the time until then.
func (l *late) next(now time.Time) (next letter, wait time.Duration, any bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.queue) == 0 {
		return letter{}, 0, false
	}
	if wait := l.queue[0].at.Sub(now); wait > 0 {
		return letter{}, wait, true
	}
	return heap.Pop(&l.queue).(letter), 0, true
}

// letters is a heap with the first letter at its top.
type letters []letter

func (q letters) Len() int { return len(q) }
func (q letters) Less(i, j int) bool {
	if !q[i].at.Equal(q[j].at) {
		return q[i].at.Before(q[j].at)
	}
	return q[i].order < q[j].order
}
func (q letters) Swap(i, j int) { q[i], q[j] = q[j], q[i] }
func (q *letters) Push(x any)   { *q = append(*q, x.(letter)) }
func (q *letters) Pop() any {
	old := *q
	last := old[len(old)-1]
	old[len(old)-1] = letter{} // releases its packet
	*q = old[:len(old)-1]
	return last
}

// Rule has the faults of a directed link. The zero Rule has none. Probabilities are
// between 0 and 1, and independent.
type Rule struct {
	// Block drops all packets, also delayed ones. With Reset, the sender of a TCP packet
	// gets a reset.
	Block bool
	Reset bool

	// MTU blocks larger packets, and does not tell the sender; 0 is no limit. It must be below the 1,500
	// bytes of the devices, because an offloaded packet counts as a whole.
	MTU int

	Loss      float64 // the packet is dropped
	Duplicate float64 // the packet arrives twice
	Corrupt   float64 // one bit is flipped, and the checksum is wrong
	Mangle    float64 // one bit of the payload is flipped, and the checksum is right
	Reorder   float64 // the packet is delayed until after later ones

	// Delay is added to every packet, and a random time between -Jitter and Jitter.
	// Neither changes the order.
	Delay  time.Duration
	Jitter time.Duration

	// Rate is a limit in bytes per second; 0 is none. A packet that would wait longer
	// than a second is dropped.
	Rate int64
}

// DelayMax bounds Delay and Jitter.
const DelayMax = time.Minute

// ErrRule is returned for an invalid rule.
var ErrRule = errors.New("bad rule")

func (r Rule) validate() error {
	var wrong []error
	for _, p := range []struct {
		name  string
		value float64
	}{
		{"Loss", r.Loss},
		{"Duplicate", r.Duplicate},
		{"Corrupt", r.Corrupt},
		{"Mangle", r.Mangle},
		{"Reorder", r.Reorder},
	} {
		if !(p.value >= 0 && p.value <= 1) {
			wrong = append(wrong, fmt.Errorf("%w: %s is %v, not 0 to 1", ErrRule, p.name, p.value))
		}
	}
	if r.Delay < 0 || r.Delay > DelayMax || r.Jitter < 0 || r.Jitter > DelayMax {
		wrong = append(wrong, fmt.Errorf("%w: Delay %v ± %v, not 0 to %v", ErrRule, r.Delay, r.Jitter, DelayMax))
	}
	if r.Rate < 0 {
		wrong = append(wrong, fmt.Errorf("%w: Rate is %d", ErrRule, r.Rate))
	}
	if r.Reset && !r.Block {
		wrong = append(wrong, fmt.Errorf("%w: Reset without Block", ErrRule))
	}
	return errors.Join(wrong...)
}
