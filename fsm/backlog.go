package fsm

import (
	"cmp"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/record"
	"github.com/ferrymq/ferrymq/transport/routed"
	"github.com/ferrymq/ferrymq/transport/wire"
)

// A leader that runs short of room holds its large queues: it refuses their messages before the log. The
// functions here find these queues and their workers by the leader's rule. They only read the state.

// Size is the room that messages take. A body that queues share counts in full.
type Size struct {
	Bytes  uint64 // on the disk
	Memory uint64 // beside their bodies
}

// Plus returns the sum of two sizes.
func (a Size) Plus(b Size) Size { return Size{a.Bytes + b.Bytes, a.Memory + b.Memory} }

// Backlog is the size of a queue's messages, in all their states.
type Backlog struct {
	Size
	Dead    Size // the part of its dead letters, also of the parked ones
	Delayed Size // the part that waits for a delay or a retry

	// IDs is the memory of its deduplication IDs, if it stores new ones. It is no part of Size, because no
	// worker can free it, and only the heap limits it.
	IDs uint64

	Replaces  bool // each new message replaces an old one, so the backlog grows only if they get larger
	StaysFull bool // it has overflowed, and will again before the backlog has grown by an eighth

	// LeakOf is the number of queues in the share of an empty queue that seems leaked, and otherwise 0.
	LeakOf int64
}

// Idle returns the part of a backlog that its workers cannot shrink.
func (b Backlog) Idle() Size {
	idle := b.Dead
	if b.StaysFull { // but not on the disk, where larger bodies can enlarge it many times
		idle.Memory = b.Memory
	}
	return idle
}

// MostlyDead reports whether dead letters take most of a backlog's memory or, for another cause, its disk space.
func (b Backlog) MostlyDead(cause api.Cause) bool {
	if cause == api.CauseMemory {
		return 2*b.Dead.Memory > b.Memory
	}
	return 2*b.Dead.Bytes > b.Bytes
}

// HoldRule returns the resource of which a backlog takes too much, or api.CauseNone.
type HoldRule func(Backlog) api.Cause

// HeldQueue is a queue whose publishers must wait.
type HeldQueue struct {
	ID      uint64
	Name    string
	Cause   api.Cause // api.CauseNone: no queue is held
	Backlog Backlog   // with its dead letters
	ForIDs  bool      // its deduplication IDs alone would hold it
	Topic   bool      // it is a FIFO topic of SNS, which is only held ForIDs
}

// Client is the session of a publisher or a worker.
type Client struct {
	Session api.SessionID
	User    string
	Node    string // through which it is attached
	Shared  bool   // it stands for all requests of one user and host, as with SQS
}

// ownBacklog returns the backlog of a queue without its dead-letter queue.
func (s *view) ownBacklog(q *queue) Backlog {
	if q.messageCount() == 0 {
		return Backlog{}
	}
	memory := q.memory() - q.options.memory()
	b := Backlog{Size: Size{q.bytes + memory, memory}} // a snapshot has the index too, unpacked
	if waiting, parked := uint64(q.waiting.Len()), uint64(q.parked.Len()); waiting+parked > 0 {
		// The state has no sums for these, so they count with their average size.
		each := (memory - q.packed.count*packedBytes) / (q.messageCount() - q.packed.count)
		bytes := each + q.asideBytes/(waiting+parked)
		b.Delayed, b.Dead = Size{waiting * bytes, waiting * each}, Size{parked * bytes, parked * each}
	}
	saved := s.usable(q.memoryCounted.saved)
	b.Memory += takeMemory(q.takes.Len(), len(q.attemptIDs)) + q.groupDeathsAhead() - saved.messages - saved.histories - saved.ahead
	parked := q.parked.Packed()
	saved = s.usable(savingsOf(parked, parked[countDeaths]*deathBytes))
	b.Dead.Memory = min(b.Memory, b.Dead.Memory-min(b.Dead.Memory, saved.messages+saved.histories))
	b.Delayed.Memory = min(b.Delayed.Memory, b.Memory-b.Dead.Memory)
	return b
}

// backlogOf returns the backlog of a queue together with its dead-letter queue.
func (s *view) backlogOf(q *queue) Backlog {
	b := s.ownBacklog(q)
	if letters, ok := s.queues.Get(q.deadLetter); ok {
		dead := s.ownBacklog(letters).Size
		b.Size, b.Dead = b.Plus(dead), b.Dead.Plus(dead)
	}
	return b
}

// limitEffect is what a queue's own limits do to new messages.
type limitEffect uint8

const (
	limitAdmits   limitEffect = iota // the backlog grows
	limitReplaces                    // see Backlog.Replaces
	limitStops                       // the backlog cannot grow
)

// Parts of a queue's size.
const (
	atLimitPart   = 64 // messages differ in size, so within this of a limit counts as being there
	staysFullPart = 8  // see Backlog.StaysFull
)

// limitAfter returns what the limits of a queue do once it has grown by one part in so many.
func (s *view) limitAfter(q *queue, part uint64) limitEffect {
	growth := func(bytes uint64) uint64 { return bytes/max(1, q.messageCount()) + bytes/part }
	more := load{amount{1 + q.messageCount()/part, growth(q.bytes)}, growth(q.readyHeaders)}
	atByteLimit := q.boundsBytes() && !q.rules().MaxReadyBytes.Allows(q.limitedBytes(q.readyLoad().plus(more)))
	letters, hasLetters := s.queues.Get(q.deadLetter)
	full := hasLetters && q.fitsAll(more.messages, more.bytes) != api.CauseNone
	// A limit of ready messages does not bound a backlog of delayed ones.
	cause := q.readyCause(more)
	readyFull := (cause == api.CauseMessages || (cause == api.CauseBytes && q.boundsBytes())) && q.asideBytes <= q.readyBytes()
	deletes := q.dropsDead(api.DeathOverflow)
	switch {
	case full && q.settings.Overflow != api.OverflowDropOldest, readyFull && q.rules().RefuseWhenFull:
		return limitStops
	case full && !deletes && letters.fitsAll(more.messages, more.bytes) != api.CauseNone:
		return limitStops
	case !deletes || (!full && !readyFull):
		return limitAdmits
	case q.within(0, q.bytes+more.bytes) != api.CauseNone, atByteLimit:
		return limitStops
	}
	return limitReplaces
}

// growing returns the part of a queue's backlog that new messages can enlarge. That is none at a limit of its own,
// at which it refuses or deletes messages.
func (s *view) growing(q *queue, b Backlog) Backlog {
	effect := s.limitAfter(q, atLimitPart)
	if effect == limitStops {
		return Backlog{}
	}
	b.LeakOf, b.Replaces = s.shares.leakOf(q), effect == limitReplaces
	mostlyReady := 2*q.ready() >= q.messageCount() && 2*q.readyBytes() >= q.bytes // a limit may not count the others
	b.StaysFull = q.overflowed > 0 && mostlyReady && s.limitAfter(q, staysFullPart) != limitAdmits
	return b
}

// growingIDs returns Backlog.IDs. A length limit does not bound them.
func (q *queue) growingIDs() uint64 {
	if q.settings.DedupMs == 0 {
		return 0
	}
	return uint64(q.window.len()) * IDBytes
}

func (s *view) Backlog(queueID uint64) Backlog {
	if t, ok := s.fifoTopics.byID.Get(queueID); ok {
		return t.idBacklog()
	}
	q, ok := s.queues.Get(queueID)
	if !ok {
		return Backlog{}
	}
	b := s.growing(q, s.backlogOf(q))
	b.IDs = q.growingIDs()
	return b
}

// largestHeld returns the largest of some queues that is held. size returns the backlog by which a queue is judged.
func (s *view) largestHeld(queues []uint64, rule HoldRule, size func(*queue) Backlog) (held HeldQueue) {
	for _, id := range queues {
		q, ok := s.queues.Get(id)
		if !ok || q.kept != nil { // a history is never held
			continue
		}
		cause := rule(s.growing(q, size(q)))
		ids := q.growingIDs()
		forIDs := cause != api.CauseDisk && ids > 0 && rule(Backlog{IDs: ids}) != api.CauseNone
		if forIDs {
			cause = api.CauseMemory
		}
		if cause == api.CauseNone {
			continue
		}
		if b := s.backlogOf(q); b.Bytes > held.Backlog.Bytes || held.Cause == api.CauseNone {
			b.LeakOf, b.IDs = s.shares.leakOf(q), ids
			held = HeldQueue{ID: id, Name: q.name, Cause: cause, Backlog: b, ForIDs: forIDs}
		}
	}
	return held
}

func (s *view) LargestHeld(rule HoldRule) HeldQueue {
	var filled []uint64
	s.queues.Scan(func(id uint64, q *queue) bool {
		if q.messageCount() > 0 {
			filled = append(filled, cmp.Or(q.source, id))
		}
		return true
	})
	return s.largestHeld(filled, rule, s.backlogOf)
}

func (s *view) HeldForLetters(queues []uint64, rule HoldRule) HeldQueue {
	return s.largestHeld(queues, rule, s.ownBacklog)
}

func (s *view) HeldTarget(publishes []command.CommitPublish, rule HoldRule) (held HeldQueue, position uint32) {
	find := targetFinder{s: s, wordsLeft: s.bounds.Words}
	copies := 0 // Apply stores no message beyond api.MaxFanOut
	for i := range publishes {
		p := &publishes[i]
		if id, ok := s.names.Get(p.Queue); ok {
			if held = s.largestHeld([]uint64{id}, rule, s.backlogOf); held.Cause != api.CauseNone {
				return held, position
			}
			position += p.Count
			continue
		}
		for c := wire.NewCursor(p.Records); c.Left() > 0 && c.Err() == nil && copies <= api.MaxFanOut; position++ {
			queues, known := find.next(p, c.Bytes())
			if known {
				continue
			}
			copies += len(queues)
			if held = s.largestHeld(queues, rule, s.backlogOf); held.Cause == api.CauseNone {
				held = s.heldForIDs(queues, rule)
			}
			if held.Cause == api.CauseNone && find.mark.Begins() {
				held = heldTopic(s.fifoTopics.named(find.exchange), rule)
			}
			if held.Cause != api.CauseNone {
				return held, position
			}
		}
	}
	return HeldQueue{}, 0
}

// heldForIDs returns the queue with the most deduplication IDs, if those of all these queues together would hold one.
func (s *view) heldForIDs(queues []uint64, rule HoldRule) HeldQueue {
	var sum uint64
	var most *queue
	for _, id := range queues {
		if q, ok := s.queues.Get(id); ok {
			sum += q.growingIDs()
			if most == nil || q.growingIDs() > most.growingIDs() {
				most = q
			}
		}
	}
	if sum == 0 || rule(Backlog{IDs: sum}) == api.CauseNone {
		return HeldQueue{}
	}
	b := s.backlogOf(most)
	b.IDs = most.growingIDs()
	return HeldQueue{ID: most.id, Name: most.name, Cause: api.CauseMemory, Backlog: b, ForIDs: true}
}

// targetFinder finds the queues of one command's messages. It may do the work of a whole entry, so Apply
// stores no message whose search it has given up. Later messages that need no search are still found.
type targetFinder struct {
	s         *view
	router    router
	wordsLeft int

	// Of the last message:
	info     record.Info
	list     int // equal only for messages with the same queues
	exchange string
	mark     routed.Mark

	// Of the last message for a topic:
	topic   *topic
	subject string
	matched []uint64
	matches int // searches so far
}

// next returns the queues of a message for a topic or an exchange, or none if Apply refuses it. known says that it
// has returned them before.
func (f *targetFinder) next(p *command.CommitPublish, message []byte) (queues []uint64, known bool) {
	f.info, f.mark = record.Info{}, routed.Unmarked
	if p.Routed() {
		address, content, err := routed.Split(message)
		if err != nil || f.info.Peek(content) != nil {
			return nil, false
		}
		ways := len(f.router.ways)
		at, words := f.router.find(f.s, address, content, f.wordsLeft)
		f.wordsLeft = max(0, f.wordsLeft-words)
		if at == noWay {
			return nil, false
		}
		w := &f.router.ways[at]
		f.list, f.exchange, f.mark = int(at), w.exchange, w.mark
		return w.queues, f.list < ways
	}
	id, _ := f.s.topicNames.Get(p.Queue)
	t, ok := f.s.topics.Get(id)
	if !ok || f.info.Peek(message) != nil {
		return nil, false
	}
	known = t == f.topic && string(f.info.Subject) == f.subject
	if !known {
		var words int
		f.topic, f.subject = t, string(f.info.Subject)
		f.matched, words = t.filters.collect(f.matched[:0], f.subject, f.wordsLeft)
		f.wordsLeft = max(0, f.wordsLeft-words)
		f.matches++
	}
	f.list = -f.matches // the ways have the other numbers
	return f.matched, known
}

func (s *view) Sender(h *command.OpHeader, rule HoldRule) (_ Client, works, isNew bool) {
	x, ok := s.sessions.Get(s.byID[h.Session])
	if !ok {
		return Client{}, false, h.Number == 1 // its Open may be just ahead of it
	}
	if h.Epoch < x.epoch || h.Number <= x.lastNumber {
		return Client{}, false, false
	}
	for _, m := range x.consumers {
		c, _ := s.consumers.Get(m.serial)
		if q, ok := s.queues.Get(c.queue); ok && rule(s.backlogOf(q)) != api.CauseNone {
			works = true
			break
		}
	}
	return Client{Session: x.id, User: x.user(), Node: x.node}, works, true
}

func (s *view) AckedBacklog(settles []api.SettleItem) (largest Backlog) {
	for i := range settles {
		if q, ok := s.queues.Get(settles[i].Incarnation); ok && settles[i].Action == api.ActionAck {
			b := s.backlogOf(q)
			largest.Size = Size{max(largest.Bytes, b.Bytes), max(largest.Memory, b.Memory)}
		}
	}
	return largest
}

func (s *view) Workers(rule HoldRule, limit int) (all []Client) {
	seen := map[Client]bool{}
	s.queues.Scan(func(_ uint64, q *queue) bool {
		if q.members.Len()+q.takes.Len() == 0 || rule(s.backlogOf(q)) == api.CauseNone {
			return true
		}
		add := func(serial uint64, _ struct{}) bool {
			c, _ := s.consumers.Get(serial)
			x, ok := s.sessions.Get(cmp.Or(c.session, c.tiedTo, c.takenBy))
			if !ok || !x.attached {
				return true
			}
			worker := Client{Session: x.id, User: x.user(), Node: x.node, Shared: c.taker.Door != "" && c.tiedTo == 0}
			if !seen[worker] && len(all) < limit {
				seen[worker] = true
				all = append(all, worker)
			}
			return len(all) < limit
		}
		q.members.Scan(add)
		q.takes.Scan(add)
		return len(all) < limit
	})
	return all
}
