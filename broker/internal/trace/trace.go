// Package trace keeps the recent history of a group's messages, for the query "trace".
//
// It owns a ring of events with a limited size. It never reads the state or the log: the
// replica adds the events while it applies entries. Start reading at Trace.
package trace

import (
	"sync"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	textBytes     = 64   // average size of the details for each event
	searchStep    = 4096 // events that a search checks before it lets new ones in
	recentSources = 16   // sources that are compared with that of a new event
	replyMax      = 1000 // events in a reply
	blockEvents   = 512  // events in a block of 28 KB; blocks are allocated one by one, so that no entry waits long
)

// Trace keeps the last events of the messages of a group, as this node's replica derives
// them from the log. Every replica has one, so the history is available after a failover.
// Its memory is limited, and it records how far back it reaches. Create it before the
// replica is opened, and pass it to both.
type Trace struct {
	most int // events that the ring has room for

	mu       sync.Mutex
	max      int           // events that are kept
	blocks   []*eventBlock // ring buffer; after Keep, nil where it has no events
	spare    *eventBlock   // that was emptied last
	sources  int           // of the newest block; the next one will need about as many
	first    uint64        // number of the oldest event
	next     uint64        // number of the next event
	text     int           // size of the details
	from     uint64        // all events since this entry are here
	fromWall int64
}

// eventBlock has blockEvents events. An event has no pointers, so the garbage collector does not
// read it. Its texts are in a source, which many events share.
type eventBlock struct {
	sources []eventSource
	events  [blockEvents]storedEvent
}

type storedEvent struct {
	index, token uint64
	wallMillis   int64
	id           api.MessageID
	source       uint16
}

// eventSource is the part of an event that repeats. One with a detail belongs to a single event.
type eventSource struct {
	session                   api.SessionID
	consumer                  uint32
	kind, queue, node, detail string
	taker                     api.Taker
}

// source returns the number of a recent equal source, or adds one.
func (b *eventBlock) source(e *fsm.TraceEvent) uint16 {
	n := len(b.sources)
	for i := n - 1; i >= max(0, n-recentSources) && e.Detail == ""; i-- {
		s := &b.sources[i]
		if s.session == e.Session && s.consumer == e.Consumer && s.kind == e.Kind && s.queue == e.Queue && s.node == e.Node && s.detail == "" && s.taker == e.Taker {
			return uint16(i)
		}
	}
	b.sources = append(b.sources, eventSource{e.Session, e.Consumer, e.Kind, e.Queue, e.Node, e.Detail, e.Taker})
	return uint16(n)
}

// New returns a Trace for the given number of events, at least one.
func New(events int) *Trace {
	events = max(1, events)
	// One more block, because a block is used again only when all its events are removed.
	return &Trace{most: events, max: events, from: 1, blocks: make([]*eventBlock, (events+blockEvents-1)/blockEvents+1)}
}

// Keep sets the number of events, at most that of New, and frees the memory of the older ones.
func (t *Trace) Keep(events int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for t.max = min(max(1, events), t.most); t.next-t.first > uint64(t.max); {
		t.forget()
	}
	for n, size := t.next/blockEvents+1, uint64(len(t.blocks)); n < t.first/blockEvents+size; n++ {
		t.blocks[n%size] = nil
	}
}

// Add adds an event and removes the oldest ones if there is no room.
func (t *Trace) Add(e fsm.TraceEvent) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for t.next-t.first == uint64(t.max) || t.next > t.first && t.text+len(e.Detail) > textBytes*t.max {
		t.forget()
	}
	b := t.block(t.next)
	if t.next%blockEvents == 0 {
		clear(b.events[:]) // loads them into the processor's cache together
		clear(b.sources)
		b.sources = b.sources[:0]
	}
	b.events[t.next%blockEvents] = storedEvent{e.Index, e.Token, e.WallMillis, e.ID, b.source(&e)}
	t.sources = len(b.sources)
	t.next++
	t.text += len(e.Detail)
}

// block returns the block of an event, and allocates it for its first one.
func (t *Trace) block(number uint64) *eventBlock {
	b := &t.blocks[number/blockEvents%uint64(len(t.blocks))]
	if *b == nil {
		if *b, t.spare = t.spare, nil; *b == nil {
			*b = &eventBlock{sources: make([]eventSource, 0, t.sources+t.sources/8)}
		}
	}
	return *b
}

func (t *Trace) at(number uint64) (*storedEvent, *eventSource) {
	b := t.block(number)
	e := &b.events[number%blockEvents]
	return e, &b.sources[e.source]
}

func (t *Trace) forget() {
	e, s := t.at(t.first)
	t.text -= len(s.detail)
	s.detail = ""
	t.from, t.fromWall = e.index+1, e.wallMillis
	if t.first++; t.max < t.most && t.first%blockEvents == 0 {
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
	t.first, t.next, t.text = 0, 0, 0
	t.from, t.fromWall = index+1, wallMillis
}

// Find returns the last replyMax events of a message. The replica can add events in
// the meantime.
func (t *Trace) Find(id api.MessageID) (r transport.TraceReply) {
	t.mu.Lock()
	number, end := t.first, t.next
	for number < end {
		number = max(number, t.first)
		for stop := min(number+searchStep, end); number < stop; number++ {
			if e, s := t.at(number); e.id == id {
				r.Events = append(r.Events, transport.TraceEvent{
					Index: e.index, WallMs: e.wallMillis, Queue: s.queue, Kind: s.kind, Token: e.token,
					Session: s.session, Consumer: s.consumer, Node: s.node, Detail: s.detail, Taker: s.taker,
				})
			}
		}
		t.mu.Unlock()
		t.mu.Lock()
		end = min(end, t.next) // Restored may have been called
	}
	r.FromIndex, r.FromMs = t.from, t.fromWall
	t.mu.Unlock()
	r.Events = r.Events[max(0, len(r.Events)-replyMax):]
	return r
}
