package fsm

import (
	"encoding/binary"
	"math"
	"slices"

	"github.com/tidwall/btree"

	"github.com/ferrymq/ferrymq/fsm/pages"
	"github.com/ferrymq/ferrymq/transport/api"
)

// A backlog may have tens of millions of messages that were never delivered. Little must be known about
// such a message: its sequence number, ID, size and time of publish. All but the size differ little from those of
// the message before, so this file stores their differences. As varints, they take about ten bytes a message.
//
// A chunk has up to chunkMax messages, and can only be decoded from its start. A cursor is a position in
// a chunk. A packedList is a row of chunks:
//
//	head (partly read) | sealed | sealed | ... | tail (being written)
//
// Only the tail is changed in place, so snapshots share all other chunks. The walks at the end of the
// file read packed and other ready messages together, in order, without removing them.

// packedList is a queue of ready messages that were never delivered, in little memory:
// sealed chunks behind the one that is being read, and an open tail. Messages are appended
// to the tail and removed from the front; only an operator, a probe or the eviction of old messages
// removes one from the middle. Each subqueue has one packed list.
type packedList struct {
	count  uint64
	head   *chunk // the chunk that is being read; nil: all messages are in the tail
	headAt cursor
	sealed btree.Map[uint64, *chunk] // by first sequence number; empty without head

	tail   chunk
	tailAt cursor // read up to here if there is no head
	tailTo cursor // written up to here
}

func (l *packedList) append(sequence uint64, m packed) {
	if l.tail.count == chunkMax {
		l.seal()
	}
	l.tail.append(&l.tailTo, sequence, m)
	l.count++
}

// nextSequence returns the sequence number after the last message. The list must not be empty.
func (l *packedList) nextSequence() uint64 { return l.tailTo.sequence }

// seal makes a chunk of the tail. It copies the bytes to a slice of their exact size, and
// the next tail uses the buffer again.
func (l *packedList) seal() {
	c := &chunk{first: l.tail.first, count: l.tail.count, data: slices.Clone(l.tail.data)}
	if l.head == nil {
		l.head, l.headAt = c, l.tailAt // the tail was being read, so its read position is kept
	} else {
		l.sealed.Set(c.first, c)
	}
	l.clearTail()
}

func (l *packedList) clearTail() {
	l.tail = chunk{data: l.tail.data[:0]}
	l.tailAt, l.tailTo = cursor{}, cursor{}
}

// front returns the first message.
func (l *packedList) front() (sequence uint64, m packed, ok bool) {
	switch {
	case l.count == 0:
		return 0, packed{}, false
	case l.head != nil:
		sequence, m, _ = l.head.next(l.headAt)
		return sequence, m, true
	default:
		sequence, m, _ = l.tail.next(l.tailAt)
		return sequence, m, true
	}
}

// back returns the last message.
func (l *packedList) back() (sequence uint64, m packed, ok bool) {
	c, at := l.seek(maxSequence) // the last chunk
	for at.n < c.count {
		sequence, m, at = c.next(at)
	}
	return sequence, m, l.count > 0
}

// pop removes the message that front returned.
func (l *packedList) pop() {
	l.count--
	if l.head == nil {
		_, _, l.tailAt = l.tail.next(l.tailAt)
		if l.tailAt.n == l.tail.count {
			l.clearTail()
		}
		return
	}
	if _, _, l.headAt = l.head.next(l.headAt); l.headAt.n < l.head.count {
		return
	}
	l.head, l.headAt = nil, cursor{}
	if first, c, ok := l.sealed.Min(); ok {
		l.head = c
		l.sealed.Delete(first)
	}
}

// each visits the messages from the front until visit returns false.
func (l *packedList) each(visit func(sequence uint64, m packed) bool) {
	walk := func(c *chunk, at cursor) bool {
		for at.n < c.count {
			sequence, m, next := c.next(at)
			at = next
			if !visit(sequence, m) {
				return false
			}
		}
		return true
	}
	if l.head != nil {
		if !walk(l.head, l.headAt) {
			return
		}
		more := true
		l.sealed.Scan(func(_ uint64, c *chunk) bool {
			more = walk(c, cursor{})
			return more
		})
		if !more {
			return
		}
	}
	walk(&l.tail, l.tailAt)
}

// eachChunk visits the unread messages in chunks, until visit returns false. It returns false
// if visit did.
func (l *packedList) eachChunk(visit func(*chunk) bool) (more bool) {
	unread := func(c *chunk, at cursor) bool {
		if at.n == 0 {
			return visit(c)
		}
		rest, _ := c.without(0, at) // no message has the sequence number 0
		return visit(&rest)
	}
	if l.head != nil && !unread(l.head, l.headAt) {
		return false
	}
	more = true
	l.sealed.Scan(func(_ uint64, c *chunk) bool {
		more = visit(c)
		return more
	})
	return more && unread(&l.tail, l.tailAt)
}

// seek returns the chunk that would have a sequence number, and where its unread part
// begins.
func (l *packedList) seek(sequence uint64) (c *chunk, at cursor) {
	// The chunk is the last one that begins at or before sequence. The head is the fallback.
	if l.head == nil || (l.tail.count > 0 && sequence >= l.tail.first) {
		return &l.tail, l.tailAt
	}
	c, at = l.head, l.headAt
	l.sealed.Descend(sequence, func(_ uint64, sealed *chunk) bool {
		c, at = sealed, cursor{}
		return false
	})
	return c, at
}

// find returns the message with a sequence number.
func (l *packedList) find(sequence uint64) (m packed, ok bool) {
	c, at := l.seek(sequence)
	// Decode until p, the sequence number of m, reaches or passes the wanted one.
	for p := uint64(0); at.n < c.count && p < sequence; ok = p == sequence {
		p, m, at = c.next(at)
	}
	return m, ok
}

// countBetween returns the number of messages behind a sequence number, up to another. It decodes only the chunks at
// both ends.
func (l *packedList) countBetween(after, last uint64) (n uint64) {
	if after >= last {
		return 0
	}
	decode := func(c *chunk, at cursor) {
		for at.n < c.count {
			var sequence uint64
			if sequence, _, at = c.next(at); sequence > after && sequence <= last {
				n++
			}
		}
	}
	first, firstAt := l.seek(after + 1)
	decode(first, firstAt)
	end, endAt := l.seek(last)
	if end == first {
		return n
	}
	l.sealed.Ascend(first.first+1, func(_ uint64, c *chunk) bool {
		if c != end {
			n += uint64(c.count)
		}
		return c != end
	})
	decode(end, endAt)
	return n
}

// remove removes a message, which must be in the list. It packs the rest of the chunk
// again; the other chunks do not change.
func (l *packedList) remove(sequence uint64) {
	if first, _, _ := l.front(); first == sequence {
		l.pop()
		return
	}
	l.count--
	c, at := l.seek(sequence)
	rest, end := c.without(sequence, at)
	switch {
	case c == l.head: // rest is not empty: the front message stays
		l.head, l.headAt = &rest, cursor{}
	case c != &l.tail: // a sealed chunk, whose key changes if it loses its first message
		l.sealed.Delete(c.first)
		if rest.count > 0 {
			l.sealed.Set(rest.first, &rest)
		}
	case rest.count > 0: // the tail
		l.tail, l.tailAt, l.tailTo = rest, cursor{}, end
	default:
		l.clearTail()
	}
}

const chunkMax = 256 // messages in a packed chunk

// chunk packs up to chunkMax messages with ascending sequence numbers. A sealed chunk never changes.
// A message takes about six to twelve bytes, in these varints:
//
//	index      difference to the previous message, shifted left by one; the low bit is 1 if gap follows
//	gap        how many sequence numbers are missing before the message; only if there are any. A 0 before
//	           it, which may be 0 then too, says that this message and all later ones have the field headers
//	position   difference to the previous message if the index is the same, else the position itself
//	size       of headers and body
//	wall       wall clock of the publish, as the difference to the previous message
//	headers    their size; from the first message on that has any, and so never before machine version 11
type chunk struct {
	first uint64 // sequence number of the first message
	count int
	data  []byte
}

// cursor is a position in a chunk. Numbers in the chunk are differences, so it has the
// values of the message before it.
type cursor struct {
	off      int    // in chunk.data
	n        int    // messages before it
	sequence uint64 // sequence number of the next message if none is missing; 0 at the front
	index    uint64 // with position and wall: of the message before
	position uint32
	headers  bool // the messages have that field
	wall     int64
}

// packed is a message that was never delivered and has neither a delay nor a TTL.
type packed struct {
	index    uint64
	wall     int64
	position uint32
	size     uint32
	headers  uint16
}

// append adds a message. Sequence numbers ascend; indexes, and positions within an index,
// never descend. If the wall clock does, the difference takes ten bytes.
func (c *chunk) append(at *cursor, sequence uint64, m packed) {
	if c.count == 0 {
		c.first, at.sequence = sequence, sequence
	}
	di := m.index - at.index
	p := m.position
	if di == 0 {
		p -= at.position
	}
	gap := sequence - at.sequence
	headers := at.headers || m.headers != 0
	if gap == 0 && headers == at.headers {
		c.data = binary.AppendUvarint(c.data, di<<1)
	} else {
		c.data = binary.AppendUvarint(c.data, di<<1|1)
		if headers != at.headers {
			c.data = append(c.data, 0)
		}
		c.data = binary.AppendUvarint(c.data, gap)
	}
	c.data = binary.AppendUvarint(c.data, uint64(p))
	c.data = binary.AppendUvarint(c.data, uint64(m.size))
	c.data = binary.AppendUvarint(c.data, uint64(m.wall-at.wall))
	if headers {
		c.data = binary.AppendUvarint(c.data, uint64(m.headers))
	}
	c.count++
	*at = cursor{off: len(c.data), n: c.count, sequence: sequence + 1, index: m.index, position: m.position, headers: headers, wall: m.wall}
}

// next returns the message at the cursor, its sequence number, and the cursor of the
// message after it.
func (c *chunk) next(at cursor) (uint64, packed, cursor) {
	b := c.data[at.off:]
	di, n := binary.Uvarint(b)
	sequence := at.sequence
	if at.n == 0 {
		sequence = c.first
	}
	if di&1 != 0 {
		if b[n] == 0 {
			at.headers = true
			n++
		}
		gap, k := binary.Uvarint(b[n:])
		n += k
		sequence += gap
	}
	di >>= 1
	p, k := binary.Uvarint(b[n:])
	n += k
	size, k := binary.Uvarint(b[n:])
	n += k
	dw, k := binary.Uvarint(b[n:])
	n += k
	m := packed{index: at.index + di, position: uint32(p), size: uint32(size), wall: at.wall + int64(dw)}
	if di == 0 {
		m.position += at.position
	}
	if at.headers {
		headers, k := binary.Uvarint(b[n:])
		m.headers, n = uint16(headers), n+k
	}
	return sequence, m, cursor{off: at.off + n, n: at.n + 1, sequence: sequence + 1, index: m.index, position: m.position, headers: at.headers, wall: m.wall}
}

// nextChecked is like chunk.next, for bytes that cannot be trusted. ok is false if they are invalid.
func nextChecked(data []byte, at cursor) (sequence uint64, m packed, next cursor, ok bool) {
	off := at.off
	// read reads one varint, and clears ok if it is malformed or above limit. The fields are those of chunk, in
	// order.
	read := func(limit uint64) (v uint64) {
		v, n := binary.Uvarint(data[off:])
		ok = ok && n > 0 && v <= limit
		off += max(n, 0)
		return v
	}
	ok = true
	di := read(math.MaxUint64)
	headers := at.headers
	if di&1 != 0 {
		if off < len(data) && data[off] == 0 {
			headers = true
			off++
		}
		read(maxSequence - at.sequence) // gap
	}
	position := read(math.MaxUint32)
	read(api.MaxMessageBytesV4)
	read(math.MaxUint64) // the difference of wall clocks is negative after the clock was set back
	if headers {
		read(math.MaxUint16) // in a history it may exceed the size, see attributeMemory
	}
	di >>= 1
	// Adding the differences must overflow neither the index nor the position.
	if !ok || di > math.MaxUint64-at.index || (di == 0 && position+uint64(at.position) > math.MaxUint32) {
		return 0, m, at, false
	}
	// The bytes are safe to decode now. At the front, the caller's cursor has the first sequence number.
	c := chunk{first: at.sequence, data: data}
	sequence, m, next = c.next(at)
	return sequence, m, next, next.off == off && sequence < maxSequence
}

// without returns a new chunk with the messages from a cursor on, except the one with this sequence number. end is
// the cursor at which more can be appended.
func (c *chunk) without(sequence uint64, at cursor) (rest chunk, end cursor) {
	rest.data = make([]byte, 0, len(c.data))
	for at.n < c.count {
		p, m, next := c.next(at)
		at = next
		if p != sequence {
			rest.append(&end, p, m)
		}
	}
	return rest, end
}

// readyListWalk reads the ready messages of a subqueue in order, without removing them.
// It merges two sorted lists: the packed messages, and the returned ones, which are all that are not packed.
type readyListWalk struct {
	unread   packedWalk
	packed   packed // next message of the packed list
	sequence uint64 // its sequence number; 0: there is none
	returned *pages.Iter[message]
	more     bool // returned has a next message
}

func (k *readyList) walk() *readyListWalk {
	w := &readyListWalk{unread: k.packed.walk(0), returned: k.returned.Iter()}
	w.sequence, w.packed, _ = w.unread.next()
	w.more = w.returned.First()
	return w
}

// front returns the sequence number and the size of the next message. The method next
// passes it.
func (w *readyListWalk) front() (sequence uint64, size uint32, ok bool) {
	if w.more && (w.sequence == 0 || w.returned.Key() < w.sequence) {
		return w.returned.Key(), w.returned.Value().size, true
	}
	return w.sequence, w.packed.size, w.sequence != 0
}

func (w *readyListWalk) next() {
	if w.more && (w.sequence == 0 || w.returned.Key() < w.sequence) {
		w.more = w.returned.Next()
		return
	}
	w.sequence, w.packed, _ = w.unread.next()
}

// readyWalk reads the ready messages of all subqueues by sequence number.
type readyWalk struct {
	plain     *readyListWalk // the default subqueue: messages without group, priority and tenant
	subqueues *subqueuesWalk
}

func (h *messages) walkReady() *readyWalk { return &readyWalk{h.readyList.walk(), h.walkSubqueues(0)} }

// next returns the next message's sequence number and size.
func (r *readyWalk) next() (sequence uint64, size uint32, ok bool) {
	sequence, size, ok = r.plain.front()
	if at, found := r.subqueues.front(); found && (!ok || at < sequence) {
		m := r.subqueues.next()
		return at, m.size, true
	}
	if ok {
		r.plain.next()
	}
	return sequence, size, ok
}

// subqueuesWalk reads the ready messages of all subqueues except the default one, by
// sequence number. It opens a subqueue when it reads the first message of it, as a queue
// may have very many.
type subqueuesWalk struct {
	subqueues *subqueues            // nil if there are none
	where     *pages.Iter[uint32]   // over the index from sequence number to subqueue number
	more      bool                  // where has a next message
	walks     map[uint32]packedWalk // by subqueue; looked up, never iterated
	passed    int                   // packed messages that it read over to reach others
}

// walkSubqueues returns a walk that begins after a sequence number.
func (h *messages) walkSubqueues(after uint64) *subqueuesWalk {
	if h.subqueues == nil {
		return &subqueuesWalk{}
	}
	w := &subqueuesWalk{subqueues: h.subqueues, where: h.subqueues.where.Iter(), walks: map[uint32]packedWalk{}}
	w.more = w.where.Seek(after + 1)
	return w
}

// front returns the sequence number of the next message. The method next returns the
// message.
func (w *subqueuesWalk) front() (sequence uint64, ok bool) {
	if !w.more {
		return 0, false
	}
	return w.where.Key(), true
}

// next returns the message of front, and goes to the one after it.
func (w *subqueuesWalk) next() message {
	sequence, n := w.where.Key(), w.where.Value()
	w.more = w.where.Next()
	l, _ := w.subqueues.all.Get(n)
	if m, ok := l.returned.Get(sequence); ok {
		return m
	}
	// The message is packed. Those of one subqueue come in order, so its walk goes on where it stopped.
	from, begun := w.walks[n]
	if !begun {
		from = l.packed.walk(sequence)
		w.passed += from.passed
	}
	_, p, _ := from.next()
	w.walks[n] = from
	m := p.message()
	m.subqueue = uint24Of(n)
	return m
}

// packedWalk reads the messages of a packed list in order, without removing them.
type packedWalk struct {
	list   *packedList
	chunk  *chunk
	at     cursor
	passed int // messages that it read over to reach the first
}

// walk returns a walk that begins at a sequence number, or after it if there is no such
// message.
func (l *packedList) walk(sequence uint64) packedWalk {
	w := packedWalk{list: l}
	w.chunk, w.at = l.seek(sequence)
	for w.at.n < w.chunk.count {
		at, _, behind := w.chunk.next(w.at)
		if at >= sequence {
			break
		}
		w.at = behind
		w.passed++
	}
	return w
}

func (w *packedWalk) next() (sequence uint64, m packed, ok bool) {
	for w.at.n == w.chunk.count {
		if w.chunk == &w.list.tail {
			return 0, m, false
		}
		w.chunk, w.at = w.list.behind(w.chunk)
	}
	sequence, m, w.at = w.chunk.next(w.at)
	return sequence, m, true
}

// behind returns the chunk after c, which must not be the tail.
func (l *packedList) behind(c *chunk) (next *chunk, at cursor) {
	next, at = &l.tail, l.tailAt
	// The tail follows unless a sealed chunk begins after c.
	l.sealed.Ascend(c.first+1, func(_ uint64, sealed *chunk) bool {
		next, at = sealed, cursor{}
		return false
	})
	return next, at
}
