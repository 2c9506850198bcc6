package trace

import (
	"cmp"
	"hash/maphash"
	"maps"
	"math"
	"slices"
	"strings"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// A user asks what has happened to a message, by its message ID or by an ID that its sender gave it. The ring has
// no index, and a message gets a new ID when it is edited or goes through a dead-letter exchange. The first event
// under each ID has marks: hashes of the sender's IDs, and a link to the former ID. Timeline uses them in three steps:
//
//  1. firstIDs reads the marks backwards, and follows the links to the oldest known ID of each selected message.
//  2. collect reads the events forwards, and follows the links to all later IDs.
//  3. compact makes the result fit into a reply: it keeps the newest messages, folds repeated events into a count,
//     and cuts the middle out of a history that is still too long.
//
// Example: message 5 was edited and became 9, which was dead-lettered and became 12. A search for 9 goes back to 5,
// and returns the events of 5, 9 and 12.
//
// A search locks the ring for one block at a time, so that it does not delay the replica.

const (
	replyMax       = 1000      // events in a reply
	replyMessages  = 100       // messages in a reply, each with its copies
	replyTextBytes = 256 << 10 // details in a reply
	shownMax       = 200       // messages that a search follows; above replyMessages, because several may turn out to be one
	hiddenMax      = 4096      // further messages that began in queues which the user may not see, and may have reached others
	foundMax       = 8192      // events that a search collects before it compacts them
	repeatsShown   = 3         // more equal events are folded
)

// Search selects messages. It follows them through edits and dead-letter exchanges, which give a message a new ID.
type Search struct {
	Group    uint32        // of the trace
	ID       api.MessageID // zero, or of another group: none
	SenderID string        // an ID that the sender gave the message (see record.SenderIDs); "": none
	// Show reports whether the user may see an event, and removes from it what must stay hidden. bySender is
	// true if only SenderID has found the event. That needs more rights, because a sender's ID is content of the
	// message. Hidden events count against no limit of the reply.
	Show func(e *transport.TraceEvent, bySender bool) bool
}

// match is a message that a search has found, with all its later IDs.
type match struct {
	first    messageID // its oldest known ID
	bySender bool      // only Search.SenderID has found it, not Search.ID
}

// found is an event that a search has found. Events are ordered by their number in the ring, then by repeat.
//
// The ring stores an event that repeats often only once, with a loop: a counter and a copy of the last repeat. That
// copy has no number, so it borrows the number of the event that followed it, and sorts before that event.
// Example: event 7 last repeated between the events 20 and 21. That repeat has the number 21 and the loop's serial
// as repeat. Event 21 itself has the highest possible repeat, like every event with a number of its own.
type found struct {
	transport.TraceEvent
	match
	number, repeat uint64
	folded         bool // its message has had too many events to list them all
}

// Find returns the last replyMax events of one message ID.
func (t *Trace) Find(id api.MessageID) (r transport.TraceReply) {
	var all []found
	for n, last := t.blockRange(); n <= last; n++ {
		all = t.collect(all, n, id.Group, map[messageID]match{idOf(id): {}}, false) // false: without its later IDs
	}
	sortFound(all)
	t.finish(&r, all[max(0, len(all)-replyMax):])
	return r
}

// Timeline returns the events of the messages that s selects. The replica can add events in the meantime.
func (t *Trace) Timeline(s Search) (r transport.TraceReply) {
	var all, some []found
	matches := t.firstIDs(&s)
	for n, last := t.blockRange(); n <= last && len(matches) > 0; n++ {
		some = t.collect(some[:0], n, s.Group, matches, true) // true: with their later IDs
		for i := range some {
			if f := &some[i]; s.Show(&f.TraceEvent, f.bySender) {
				all = append(all, *f)
			}
		}
		if len(all) > foundMax { // bounds the memory of the search
			all = compact(all, &r)
		}
	}
	t.finish(&r, compact(all, &r))
	return r
}

// blockRange returns the numbers of the oldest and the newest block of the ring.
func (t *Trace) blockRange() (first, last int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	return int64(t.first / blockEvents), int64(t.next / blockEvents)
}

// read calls f with the numbers of the events that a block still has, if any. It locks the ring for one block only.
func (t *Trace) read(block int64, f func(b *eventBlock, from, end uint64)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if from, end := max(t.first, uint64(block)*blockEvents), min(t.next, uint64(block+1)*blockEvents); from < end {
		f(t.block(from), from, end)
	}
}

// firstIDs reads the marks from the newest to the oldest, and returns the first known ID of each selected message.
func (t *Trace) firstIDs(s *Search) map[messageID]match {
	matches, hash := map[messageID]match{}, maphash.String(t.seed, s.SenderID)
	if s.ID.Index != 0 && s.ID.Group == s.Group { // the search has a message ID of this group
		matches[idOf(s.ID)] = match{first: idOf(s.ID)}
	}
	left := map[bool]int{true: shownMax, false: hiddenMax} // further matches allowed, by whether the user sees their first event
	var probe transport.TraceEvent                         // one for all calls of Show, because it escapes
	for first, n := t.blockRange(); n >= first; n-- {
		t.read(n, func(b *eventBlock, from, _ uint64) {
			for _, m := range slices.Backward(b.marks) {
				// Skip the marks of events that the ring has forgotten, and the hashes of other sender IDs.
				if uint64(m.event) < from%blockEvents || (!m.link && m.value != hash) {
					continue
				}
				e := &b.events[m.event]
				switch x, known := matches[e.id()]; {
				case m.link && known: // go on with the former ID
					delete(matches, e.id())
					// Two matches may lead to the same former ID. If Search.ID has found either of them, the merged
					// match is not bySender, so that it needs no more rights than a search by that ID alone.
					other, met := matches[m.former()]
					matches[m.former()] = match{m.former(), x.bySender && (!met || other.bySender)}
				// Another message has the sender's ID. After shownMax visible messages, older ones are ignored.
				case !m.link && !known && left[true] > 0:
					// Ask whether the user may see its queue. Hidden messages have their own limit, so that they
					// cannot crowd out visible ones.
					probe.Queue = b.sources[e.source].queue
					shown := s.Show(&probe, true)
					left[shown]--
					if left[shown] >= 0 {
						matches[e.id()] = match{e.id(), true}
					}
				}
			}
		})
	}
	return matches
}

// collect appends the events that a block has of the matches. With follow, it adds their later IDs to matches.
func (t *Trace) collect(all []found, block int64, group uint32, matches map[messageID]match, follow bool) []found {
	t.read(block, func(b *eventBlock, from, end uint64) {
		for _, m := range b.marks { // oldest first, so a chain of new IDs within the block is followed too
			if !m.link || !follow {
				continue
			}
			if x, ok := matches[m.former()]; ok {
				matches[b.events[m.event].id()] = x
			}
		}
		for number := from; number < end; number++ {
			e := &b.events[number%blockEvents]
			x, ok := matches[e.id()]
			if !ok {
				continue
			}
			s := &b.sources[e.source]
			f := found{s.event(e, group), x, number, math.MaxUint64, false} // it sorts after all repeats with the same number
			// List the last repeat as an event, and let the first event count the others.
			if l := s.loop; l != nil && l.repeats > 0 {
				f.Repeats = l.repeats - 1
				all = append(all, found{s.event(&l.last, group), x, l.before, l.serial, false})
			}
			all = append(all, f)
		}
	})
	return all
}

func (s *eventSource) event(e *storedEvent, group uint32) transport.TraceEvent {
	x := transport.TraceEvent{
		Index: e.index, WallMs: e.wallMillis, Queue: s.queue, Kind: s.kind, Token: e.token,
		Session: s.session, Consumer: s.consumer, Node: s.node, Detail: s.detail, Taker: s.taker,
		Group: group, Message: transport.BrowseID{Index: e.idIndex, Position: e.idPosition},
	}
	switch r := s.route; {
	case r == nil:
	case s.kind == api.TracePublished:
		x.Exchange, x.RoutingKey = r.exchange, r.validKey()
		x.Detail = transport.RouteText(x.Exchange, x.RoutingKey)
	default: // a drop, whose Queue is the exchange
		x.Detail += ` (key "` + r.validKey() + `")`
	}
	return x
}

func sortFound(all []found) {
	slices.SortFunc(all, func(a, b found) int { return cmp.Or(cmp.Compare(a.number, b.number), cmp.Compare(a.repeat, b.repeat)) })
}

// compact keeps the newest messages, and gives each an equal part of the reply, so that no loop hides another
// message. It notes in r what it leaves out.
func compact(all []found, r *transport.TraceReply) (kept []found) {
	sortFound(all)
	byMessage := map[messageID][]found{}
	for _, f := range all {
		byMessage[f.first] = append(byMessage[f.first], f)
	}
	newest := slices.SortedFunc(maps.Keys(byMessage), func(a, b messageID) int {
		return cmp.Or(cmp.Compare(b.index, a.index), cmp.Compare(b.position, a.position))
	})
	if len(newest) > replyMessages {
		newest, r.More = newest[:replyMessages], true
	}
	for _, id := range newest {
		events, limit := byMessage[id], replyMax/len(newest)
		// A message that was found by a sender's ID is always folded. A message that was found by its own ID is folded
		// only if its events exceed its part, because scripts count them. Timeline may call compact several times, and
		// a message that an earlier call has folded stays folded.
		if events[0].bySender || events[0].folded || len(events) > limit {
			events = fold(events)
		}
		kept = append(kept, cutMiddle(events, limit, r)...)
	}
	sortFound(kept)
	return kept
}

// fold keeps the first and the last of many equal events of a message. The first counts those in between.
func fold(events []found) (folded []found) {
	// A run is a set of equal events, which need not be adjacent. at is the index of its first event in folded.
	type run struct{ total, seen, at int }
	runs, runOf := map[eventSource]*run{}, make([]*run, len(events))
	for i, f := range events {
		key := eventSource{session: f.Session, consumer: f.Consumer, kind: f.Kind, queue: f.Queue, detail: f.Detail, taker: f.Taker}.repeating()
		if runs[key] == nil {
			runs[key] = &run{}
		}
		runOf[i] = runs[key]
		runOf[i].total++
	}
	for i, f := range events {
		r := runOf[i]
		r.seen++
		if r.seen == 1 {
			r.at = len(folded)
		} else if r.seen < r.total && r.total > repeatsShown { // neither the first nor the last of a long run
			folded[r.at].Repeats += 1 + f.Repeats // f itself, and those that it had counted
			continue
		}
		f.folded = true
		folded = append(folded, f)
	}
	return folded
}

// cutMiddle keeps the beginning and the end of a list of events.
func cutMiddle[E any](events []E, limit int, r *transport.TraceReply) []E {
	if len(events) <= limit {
		return events
	}
	r.Cut = true
	return slices.Delete(events, limit/2, len(events)-limit/2)
}

// finish puts the events into the reply, and notes how far back the ring reaches.
func (t *Trace) finish(r *transport.TraceReply, all []found) {
	for _, f := range all {
		r.Events = append(r.Events, f.TraceEvent)
	}
	shortenDetails(r.Events)
	t.mu.Lock()
	defer t.mu.Unlock()
	r.FromIndex, r.FromMs = t.from, t.fromWall
}

// shortenDetails lets a reply fit into a frame. The newest events keep their whole details.
func shortenDetails(events []transport.TraceEvent) {
	const short = replyTextBytes / replyMax // an equal share for each event of a full reply
	bytes := 0
	for i := range slices.Backward(events) {
		e := &events[i]
		bytes += len(e.Detail)
		if bytes <= replyTextBytes {
			continue
		}
		e.Exchange, e.RoutingKey = "", ""
		if len(e.Detail) > short {
			e.Detail = strings.ToValidUTF8(e.Detail[:short], "") + "…" // the cut may split a character
		}
	}
}

// Merge adds the timeline of another group to r, by the wall clock. r then reaches back as far as both do.
func Merge(r, other *transport.TraceReply) {
	if r.FromIndex == 0 || other.FromMs > r.FromMs { // r is still empty, or other begins later
		r.FromIndex, r.FromMs = other.FromIndex, other.FromMs
	}
	r.More, r.Cut, r.Missing = r.More || other.More, r.Cut || other.Cut, append(r.Missing, other.Missing...)
	var merged []transport.TraceEvent
	a, b := r.Events, other.Events
	for len(a) > 0 && len(b) > 0 { // sorting could change the order within a group
		if b[0].WallMs < a[0].WallMs {
			a, b = b, a // a is always the list with the earlier next event
		}
		merged, a = append(merged, a[0]), a[1:]
	}
	r.Events = cutMiddle(slices.Concat(merged, a, b), replyMax, r)
	shortenDetails(r.Events)
}
