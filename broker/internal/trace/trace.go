// Package trace keeps the recent history of a group's messages, for the queries "trace" and "timeline".
//
// It owns a ring of events with a limited size. It never reads the state or the log: the
// replica adds the events while it applies entries. Start reading at Trace; search.go and uses.go read it.
package trace

import (
	"hash/maphash"
	"strings"
	"sync"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
)

// An event is one thing that happened to a message, such as a publish, a delivery or an ack. The replica adds
// several for each message, so an event must be cheap in time and memory:
//
//   - Events are numbered, and stored in a ring of blocks. When the ring is full, or the texts of the details are
//     too large, the oldest events are forgotten.
//   - An event has only numbers. Its texts and its session are in a source, which similar events of a block share.
//   - The first event of a message has marks, by which a search finds it.
//   - After loopAttempts deliveries of a message, an event that repeats is stored once and then counted in a loop.
//
// An event takes 40 bytes, and each ID of a message 16. An error text or an exchange takes about 130 bytes and
// its text, unless it repeats.

const (
	textBytes     = 64  // average size of the details for each event
	recentSources = 16  // sources that are compared with that of a new event
	loopAttempts  = 10  // deliveries of a message after which equal events are only counted
	eventsPerLoop = 16  // the ring has at most one loop for so many events, because a loop takes about 350 bytes
	blockEvents   = 512 // events in a block of 20 KB; blocks are allocated one by one, so that no entry waits long
)

// Trace keeps the last events of the messages of a group, as this node's replica derives
// them from the log. Every replica has one, so the history is available after a failover.
// Its memory is limited, and it records how far back it reaches. Create it before the
// replica is opened, and pass it to both.
type Trace struct {
	most int          // capacity of the ring, in events
	seed maphash.Seed // random, so that no sender can choose an ID with the hash of another

	mu       sync.Mutex
	max      int               // events that are kept; Keep can set it below most
	blocks   []*eventBlock     // ring buffer; may be nil where it has no events
	spare    *eventBlock       // the block that forget has emptied last, for reuse
	sources  int               // number of sources in the newest block; the next block will need about as many
	first    uint64            // number of the oldest event
	next     uint64            // number of the next event
	text     int               // size of the details
	from     uint64            // the ring has all events from this log index on
	fromWall int64             // the wall clock at that point, in Unix milliseconds
	loops    map[loopKey]*loop // of the events in the ring whose repeats are counted
	repeats  uint64            // events that loops have counted
	usesNext uint64            // number of the next event that CollectUses reads

	uses useTable // which clients use which queues (uses.go); it has its own mutex
}

// eventBlock has blockEvents events. An event has no pointers, so the garbage collector does not
// read it. Its texts are in a source, which many events share.
type eventBlock struct {
	sources []eventSource
	marks   []mark // in the order of their events
	events  [blockEvents]storedEvent
}

type storedEvent struct {
	index, token uint64 // the log index of the event, and the token of the message's lease
	wallMillis   int64
	idIndex      uint64 // with idPosition, the message's ID
	idPosition   uint32
	source       uint16 // index in the block's sources
}

// messageID is the ID of a message within its group.
type messageID struct {
	index    uint64
	position uint32
}

func idOf(id api.MessageID) messageID { return messageID{id.Index, id.Position} }

func (e *storedEvent) id() messageID { return messageID{e.idIndex, e.idPosition} }

// mark belongs to the first event of a message. It has the hash of one of its record.SenderIDs, or links it
// to its former ID.
type mark struct {
	value    uint64 // the hash, or the index of the former ID
	position uint32 // of the former ID
	event    uint16 // index in the block's events
	link     bool   // it has a former ID, not a hash
}

func (m mark) former() messageID { return messageID{m.value, m.position} }

// loop counts the repeats of an event, and has the last one. Otherwise a consumer that requeues one message
// would push all other events out of the ring within seconds.
type loop struct {
	repeats uint64
	last    storedEvent
	before  uint64 // number of the next event that was stored after last; it places last in the history
	serial  uint64 // Trace.repeats at that time; it orders the loops that have the same before
}

type loopKey struct {
	id     messageID
	source eventSource
}

// eventSource is the part of an event that repeats. One with a loop belongs to a single event.
type eventSource struct {
	session                   api.SessionID
	consumer                  uint32 // 0: none
	events                    uint16 // that share it, and are not forgotten
	drop                      api.DropReason
	kind, queue, node, detail string
	route                     *route // nil: none
	taker                     api.Taker
	loop                      *loop
}

// route is the exchange and the key of a published or dropped message.
type route struct{ exchange, key string }

// routeBytes is the size of a route without its texts.
const routeBytes = 32

// address returns the exchange and the key of an event. Both are "" if it has none.
func (s *eventSource) address() route {
	if s.route == nil {
		return route{}
	}
	return *s.route
}

// validKey returns the key as a reply can have it.
func (r route) validKey() string { return strings.ToValidUTF8(r.key, "?") }

// textSize returns the bytes that the detail and the route of an event count for.
func textSize(detail string, r route) int {
	if r.exchange == "" {
		return len(detail)
	}
	return len(detail) + routeBytes + len(r.exchange) + len(r.key)
}

func sourceOf(e *fsm.TraceEvent, l *loop) eventSource {
	s := eventSource{e.Session, e.Consumer, 1, e.Drop, e.Kind, e.Queue, e.Node, e.Detail, nil, e.Taker, l}
	if e.Exchange != "" {
		s.route = &route{strings.Clone(e.Exchange), strings.Clone(e.Key)}
	}
	return s
}

// repeating returns the part of s that is equal in repeated events. The session counts only for a consumer,
// because other clients may come with a new session each time.
func (s eventSource) repeating() eventSource {
	s.node, s.loop, s.events = "", nil, 0
	if s.consumer == 0 {
		s.session = api.SessionID{}
	}
	return s
}

// source returns the number of a recent equal source, or adds one.
func (b *eventBlock) source(e *fsm.TraceEvent, l *loop) uint16 {
	n := len(b.sources)
	for i := n - 1; i >= max(0, n-recentSources) && l == nil; i-- {
		s := &b.sources[i]
		if s.detail == e.Detail && s.session == e.Session && s.consumer == e.Consumer && s.kind == e.Kind && s.queue == e.Queue &&
			s.node == e.Node && s.taker == e.Taker && s.drop == e.Drop && s.address() == (route{e.Exchange, e.Key}) && s.loop == nil {
			s.events++
			return uint16(i)
		}
	}
	b.sources = append(b.sources, sourceOf(e, l))
	return uint16(n)
}

// New returns a Trace for the given number of events, at least one.
func New(events int) *Trace {
	events = max(1, events)
	// One more block, because a block is used again only when all its events are removed.
	return &Trace{most: events, max: events, from: 1, seed: maphash.MakeSeed(), loops: map[loopKey]*loop{},
		uses:   useTable{all: map[useKey[Client]]*useTimes{}},
		blocks: make([]*eventBlock, (events+blockEvents-1)/blockEvents+1)}
}

// Keep sets the number of events, at most that of New, and frees the memory of the older ones.
func (t *Trace) Keep(events int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.max = min(max(1, events), t.most)
	for t.next-t.first > uint64(t.max) {
		t.forget()
	}
	// Free the unused blocks: those after the newest one, around the ring up to the oldest one. For example, if a
	// ring of 5 blocks has events in blocks 1 and 2, n is 3, 4 and 5, which frees blocks 3, 4 and 0.
	for n, size := t.next/blockEvents+1, uint64(len(t.blocks)); n < t.first/blockEvents+size; n++ {
		t.blocks[n%size] = nil
	}
}

// Add adds an event and removes the oldest ones if the ring is full.
func (t *Trace) Add(e fsm.TraceEvent) {
	t.mu.Lock()
	defer t.mu.Unlock()
	stored := storedEvent{index: e.Index, token: e.Token, wallMillis: e.WallMillis, idIndex: e.ID.Index, idPosition: e.ID.Position}
	var l *loop
	if e.Attempt > loopAttempts {
		key := loopKey{stored.id(), sourceOf(&e, nil).repeating()}
		l = t.loops[key]
		if l != nil { // a repeat: count it, and store no event
			t.repeats++
			*l = loop{l.repeats + 1, stored, t.next, t.repeats}
			return
		}
		if len(t.loops) < t.max/eventsPerLoop { // this event is stored, and its repeats will be counted
			l = &loop{}
			t.loops[key] = l
		}
	}
	// Make room for the event and for its detail. All details together may take textBytes for each event of a full
	// ring. An empty ring takes a detail of any size.
	size := textSize(e.Detail, route{e.Exchange, e.Key})
	for t.next-t.first == uint64(t.max) || (t.next > t.first && t.text+size > textBytes*t.max) {
		t.forget()
	}
	b := t.block(t.next)
	if t.next%blockEvents == 0 { // the first event of a block, which may have been used before
		clear(b.events[:]) // loads them into the processor's cache together
		clear(b.sources)
		b.sources, b.marks = b.sources[:0], b.marks[:0]
	}
	stored.source = b.source(&e, l)
	b.events[t.next%blockEvents] = stored
	if e.New != nil { // the first event of a message, or a duplicate of one
		t.mark(b, e.New)
	}
	t.sources = len(b.sources)
	t.next++
	t.text += size
}

// mark adds the marks of the next event. The link comes first, so that a search, which reads backwards, meets it last.
// The search follows a link only for a message that it has found already, which may be by one of these hashes.
func (t *Trace) mark(b *eventBlock, m *fsm.TracedMessage) {
	event := uint16(t.next % blockEvents)
	if m.Former.Index != 0 { // it continues an edited message or a dead letter
		b.marks = append(b.marks, mark{m.Former.Index, m.Former.Position, event, true})
	}
	var ids record.SenderIDs
	ids.Peek(m.Record) // reads the IDs that the sender gave the message
	for _, id := range &ids {
		if len(id) > 0 {
			b.marks = append(b.marks, mark{value: maphash.Bytes(t.seed, id), event: event})
		}
	}
}

// block returns the block of an event, and allocates it for its first one.
func (t *Trace) block(number uint64) *eventBlock {
	b := &t.blocks[number/blockEvents%uint64(len(t.blocks))]
	if *b == nil {
		*b, t.spare = t.spare, nil
		if *b == nil {
			// An eighth more, so that it rarely has to grow.
			*b = &eventBlock{sources: make([]eventSource, 0, t.sources+t.sources/8)}
		}
	}
	return *b
}

// at returns the event with a number, and its source.
func (t *Trace) at(number uint64) (*storedEvent, *eventSource) {
	b := t.block(number)
	e := &b.events[number%blockEvents]
	return e, &b.sources[e.source]
}

// forget removes the oldest event. If Keep or long details have shrunk the ring, a block that becomes empty
// leaves the ring too.
func (t *Trace) forget() {
	e, s := t.at(t.first)
	if s.loop != nil {
		delete(t.loops, loopKey{e.id(), s.repeating()})
	}
	t.text -= textSize(s.detail, s.address())
	s.events--
	if s.events == 0 {
		s.detail, s.route = "", nil // frees the texts now, although the block stays
	}
	t.from, t.fromWall = e.index+1, e.wallMillis // the events of this entry are no longer complete
	t.first++
	if t.first%blockEvents == 0 && t.next-t.first+1 < uint64(t.most) {
		emptied := &t.blocks[(t.first-1)/blockEvents%uint64(len(t.blocks))]
		t.spare, *emptied = *emptied, nil
	}
}

// Restored reports that the state was replaced by a snapshot that includes the entry at
// index. The events before it are unknown.
func (t *Trace) Restored(index uint64, wallMillis int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	clear(t.blocks)
	clear(t.loops)
	t.first, t.next, t.text, t.usesNext = 0, 0, 0, 0
	t.from, t.fromWall = index+1, wallMillis
}
