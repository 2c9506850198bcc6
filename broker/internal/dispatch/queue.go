package dispatch

import (
	"container/heap"
	"math"
	"slices"

	"github.com/ferrymq/ferrymq/broker/internal/frames"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	quantumBytes = 64 << 10 // limit of a session's turn, unless its first command is larger
	settleLead   = 1 << 20  // a turn that begins with a settle counts as so many bytes earlier
	smallBytes   = 16 << 10 // limit of a batch that need not wait for large ones
	fewItems     = 1280     // most messages and settles in an entry above queue.limit; an entry's work is limited
	itemBytes    = 64       // assumed size of a message in a forwarded command that was not counted
	fewSessions  = 128      // singlesFit looks at each session, so it gives up above this number
	idleSessions = 256      // sessions that are kept before sweep removes any
)

// queue holds the commands of a group that are not dispatched yet, and decides which go into the next entry. With
// a single line, a client that sends little would wait for the whole backlog of a busy one. So each session has
// its own line, a flow, and the flows are served by fair queueing in bytes:
//
//   - The commands of a flow keep their order. They are cut into batches of at most q.turn bytes; only a single
//     command may be larger. A turn takes the first batch of one flow, and an entry joins several turns.
//   - The position of a flow grows by the bytes of each of its turns. The next turn goes to the flow with the
//     lowest position after its first command.
//   - The clock is the position at which the last turn began. A flow that begins to wait starts there at the
//     earliest, so it gains nothing from having been idle.
//   - Settles free space, so they get a head start of settleLead.
//
// Example: session A has megabytes waiting. After ten turns of 64 KiB its position is 640 KiB, and the clock is at
// 576 KiB. Session B now queues 100 bytes. It starts at 576 KiB, so it has the next turn.
//
// Oversized commands (frames.Oversized) do not count in bytes, and only takeOversized returns them. A node has at
// most one of them in flight, and queues at most one from its own clients. So oversized and ordinary commands
// cannot keep each other out.
//
// The dispatcher's mutex guards the queue.
type queue struct {
	limit     int               // of an entry, in bytes
	turn      int               // of a session's turn, in bytes
	bytes     int               // of all waiting commands, except oversized ones
	commands  int               // number of waiting commands
	oversized int               // how many of them are oversized
	messages  int               // about how many messages they store
	copies    int64             // see op.copies
	first     []*batch          // commands that go before those of all sessions
	sessions  map[flowKey]*flow // those with commands, and idle ones whose position is ahead of the clock
	fairQueue fairQueue         // the sessions with commands
	clock     int64             // position at which the last turn began
	arrivals  uint64            // number of the last session that began to wait
	sweepAt   int               // number of sessions at which sweep removes idle ones
	mixed     bool              // a turn had other commands than publishes of busy sessions (op.bulk); the runner resets it

	spare       spareBatches // for turns
	spareJoined spareBatches // for entries; separate, so that only few batches grow to that size
}

// flowKey identifies a session, and the link over which its commands arrive; nil for a
// local client.
type flowKey struct {
	peer    *peer
	session api.SessionID
}

// flow holds the waiting commands of one session, in order.
type flow struct {
	batches  []*batch
	bytes    int
	position int64  // on the queue's clock, in bytes
	arrival  uint64 // from queue.arrivals; of two flows with equal positions, the earlier goes first
	index    int    // in the heap queue.fairQueue
}

func newQueue(limit int) queue {
	return queue{limit: limit, turn: min(quantumBytes, limit), sessions: map[flowKey]*flow{}, sweepAt: idleSessions}
}

// waiting returns how many bytes a session has in the queue.
func (q *queue) waiting(key flowKey) int {
	if f := q.sessions[key]; f != nil {
		return f.bytes
	}
	return 0
}

// add appends a command of a session. Commands are never split.
func (q *queue) add(key flowKey, o op, encode func([]byte) []byte) {
	f := q.sessions[key]
	if f == nil {
		f = &flow{}
		q.sessions[key] = f
	}
	waits := len(f.batches) > 0 // the flow is already in the heap
	if !waits || len(f.batches[len(f.batches)-1].commands) >= q.turn {
		f.batches = append(f.batches, q.spare.take())
	}
	last := f.batches[len(f.batches)-1]
	size := last.add(o, encode)
	q.messages += last.ops[len(last.ops)-1].messages()
	q.copies += int64(o.copies)
	// The size is known only after encoding. If the command has overfilled a batch of others, it gets a new one.
	if len(last.ops) > 1 && len(last.commands) > q.turn {
		next := q.spare.take()
		last.moveLast(next)
		f.batches = append(f.batches, next)
	}
	f.bytes += size
	q.count(size)
	if !waits { // the flow begins to wait
		f.position = max(f.position, q.clock)
		q.arrivals++
		f.arrival = q.arrivals
		q.fairQueue.push(f)
	}
}

// counted returns the bytes with which a command or batch counts against the limits.
func counted(size int) int {
	if frames.Oversized(size) {
		return 0
	}
	return size
}

func (q *queue) count(size int) {
	q.bytes += counted(size)
	q.commands++
	if frames.Oversized(size) {
		q.oversized++
	}
}

func (q *queue) uncount(b *batch) {
	q.bytes -= counted(len(b.commands))
	q.messages -= b.messages()
	q.copies -= b.copies()
	q.commands -= len(b.ops)
	if b.oversized() {
		q.oversized--
	}
}

// hasLocalOversized reports whether an oversized command of this node waits.
func (q *queue) hasLocalOversized() bool {
	local := func(b *batch) bool { return b.oversized() && b.ops[0].peer == nil }
	return slices.ContainsFunc(q.fairQueue, func(f *flow) bool { return slices.ContainsFunc(f.batches, local) })
}

// takeOversized removes and returns the oversized command of the session that has waited longest, or nil.
func (q *queue) takeOversized() *batch {
	if q.oversized == 0 || len(q.first) > 0 { // the commands in q.first go before oversized ones too
		return nil
	}
	var oldest *flow
	for _, f := range q.fairQueue {
		if f.batches[0].oversized() && (oldest == nil || f.arrival < oldest.arrival) {
			oldest = f
		}
	}
	if oldest == nil {
		return nil
	}
	q.arrivals++
	oldest.arrival = q.arrivals // its next oversized command waits behind those of other sessions
	defer q.sweep()
	return q.takeTurn(oldest)
}

// push queues the broker's own commands before all others, for one entry.
func (q *queue) push(commands ...*ownCommand) {
	b := q.spare.take()
	for _, o := range commands {
		q.bytes += b.add(o.op(), func(to []byte) []byte { return append(to, o.command...) })
	}
	q.commands += len(commands)
	q.first = append([]*batch{b}, q.first...)
}

// takeUpTo removes and returns the commands of the next entry, or nil if there are none. It joins turns up to
// limit bytes. That may be more than q.limit, but only an entry with at most fewItems items grows beyond q.limit.
func (q *queue) takeUpTo(limit int) *batch {
	if len(q.first) > 0 {
		b := q.first[0]
		q.first = q.first[1:]
		q.bytes -= len(b.commands)
		q.commands -= len(b.ops)
		return b
	}
	f := q.next(transport.FrameMax) // any turn that is not oversized
	if f == nil {
		return nil
	}
	return q.fill(q.takeTurn(f), limit)
}

// takeSmall is like takeUpTo, for an entry of at most smallBytes. It returns nil if the next
// turn has more.
func (q *queue) takeSmall() *batch {
	limit := min(smallBytes, q.limit)
	if f := q.next(limit); f != nil && len(q.first) == 0 {
		return q.fill(q.takeTurn(f), limit)
	}
	return nil
}

// singlesFit reports whether all queued commands fit into limit bytes, and nearly all their bytes are singles.
// A single is a command with one message that is all its session has queued. Such publishers mostly wait for
// their answers. Dividing their messages among several entries would only add fsyncs.
func (q *queue) singlesFit(limit int) bool {
	if q.bytes > limit || len(q.fairQueue) > fewSessions {
		return false
	}
	rest := q.bytes // without the singles
	for _, f := range q.fairQueue {
		// If the first command has all the bytes of the flow, it is the only one.
		if o := &f.batches[0].ops[0]; o.Items == 1 && int(o.bytes) == f.bytes {
			rest -= f.bytes
		}
	}
	return rest <= min(smallBytes, q.limit/2) // the other commands are too small to matter
}

// next returns the session with the next turn, or nil if the turn has more than left bytes.
func (q *queue) next(left int) *flow {
	if len(q.fairQueue) == 0 || len(q.fairQueue[0].batches[0].commands) > left {
		return nil
	}
	return q.fairQueue[0]
}

// fill adds turns to an entry until the next one would pass the limit.
func (q *queue) fill(entry *batch, limit int) *batch {
	for f := q.next(limit - len(entry.commands)); f != nil; f = q.next(limit - len(entry.commands)) {
		// Only an entry with few items may grow beyond q.limit.
		if next := f.batches[0]; len(entry.commands)+len(next.commands) > q.limit && entry.items()+next.items() > fewItems {
			break
		}
		if !entry.joined { // a single turn needs no copy, but a second one moves both into a larger batch
			first := entry
			entry = q.spareJoined.take()
			entry.joined, entry.turns = true, 0
			q.join(entry, first)
		}
		q.join(entry, q.takeTurn(f))
	}
	q.sweep()
	return entry
}

// join moves the commands of a turn to an entry.
func (q *queue) join(entry, turn *batch) {
	entry.commands = append(entry.commands, turn.commands...)
	entry.ops = append(entry.ops, turn.ops...)
	entry.turns++
	q.free(turn)
}

// free keeps the memory of a batch that is no longer used.
func (q *queue) free(b *batch) {
	if b.joined {
		q.spareJoined.put(b)
	} else {
		q.spare.put(b)
	}
}

// takeTurn removes and returns the first batch of the session with the next turn.
func (q *queue) takeTurn(f *flow) *batch {
	q.clock = max(q.clock, f.start()) // a head start must not turn the clock back
	b := f.batches[0]
	n := copy(f.batches, f.batches[1:])
	f.batches[n] = nil
	f.batches = f.batches[:n]
	f.bytes -= len(b.commands)
	q.uncount(b)
	f.position += int64(counted(len(b.commands)))
	q.mixed = q.mixed || slices.ContainsFunc(b.ops, func(o op) bool { return !o.bulk })
	if n > 0 { // the flow has more batches, and its position has changed
		q.fairQueue.fix(f)
	} else {
		q.fairQueue.remove(f)
	}
	return b
}

// sweep removes the sessions that have no commands and are not ahead of the clock.
func (q *queue) sweep() {
	if len(q.fairQueue) == 0 {
		// No session waits, so it does not matter which ones are ahead.
		if len(q.sessions) > idleSessions {
			q.sessions = map[flowKey]*flow{} // clear would keep the memory of the large map
		} else {
			clear(q.sessions)
		}
		q.clock = 0
	}
	if len(q.sessions) < q.sweepAt {
		return
	}
	for key, f := range q.sessions {
		if len(f.batches) == 0 && f.position <= q.clock {
			delete(q.sessions, key)
		}
	}
	q.sweepAt = max(idleSessions, 2*len(q.sessions)) // doubling keeps the cost for each session constant
}

// takeAll removes and returns all commands.
func (q *queue) takeAll() []*batch {
	all := q.first
	for _, f := range q.fairQueue {
		all = append(all, f.batches...)
	}
	q.first, q.fairQueue, q.bytes, q.commands, q.oversized, q.messages, q.copies = nil, nil, 0, 0, 0, 0, 0
	q.sweep()
	return all
}

// drop removes the commands that arrived over a link.
func (q *queue) drop(p *peer) {
	for key, f := range q.sessions {
		if key.peer != p {
			continue
		}
		delete(q.sessions, key)
		if len(f.batches) > 0 {
			q.fairQueue.remove(f)
		}
		for _, b := range f.batches {
			q.uncount(b)
		}
	}
}

// fairQueue is a heap of the sessions with commands. The first one has the next turn.
type fairQueue []*flow

// start returns the position at which the session's next turn begins. A turn of settles
// begins earlier, because they free space.
func (f *flow) start() int64 {
	if f.batches[0].ops[0].frees() {
		return f.position - settleLead
	}
	return f.position
}

// end returns the position at which the first command of that turn ends.
func (f *flow) end() int64 {
	if f.batches[0].oversized() {
		return math.MaxInt64 // it sorts last, so it blocks no other flow; takeOversized finds it
	}
	return f.start() + int64(f.batches[0].ops[0].bytes)
}

func (fq *fairQueue) push(f *flow)   { heap.Push(fq, f) }
func (fq *fairQueue) fix(f *flow)    { heap.Fix(fq, f.index) }
func (fq *fairQueue) remove(f *flow) { heap.Remove(fq, f.index) }

// The following methods implement heap.Interface.

func (fq fairQueue) Len() int { return len(fq) }

func (fq fairQueue) Less(i, j int) bool {
	a, b := fq[i].end(), fq[j].end()
	return a < b || (a == b && fq[i].arrival < fq[j].arrival)
}

func (fq fairQueue) Swap(i, j int) {
	fq[i], fq[j] = fq[j], fq[i]
	fq[i].index, fq[j].index = i, j
}

// Push implements heap.Interface. Use push instead.
func (fq *fairQueue) Push(x any) {
	f := x.(*flow)
	f.index = len(*fq)
	*fq = append(*fq, f)
}

// Pop implements heap.Interface. Use remove instead.
func (fq *fairQueue) Pop() any {
	last := len(*fq) - 1
	f := (*fq)[last]
	(*fq)[last] = nil
	*fq = (*fq)[:last]
	return f
}

const (
	spareMax   = 64         // most spare batches in one spareBatches
	spareBytes = 1536 << 10 // most memory of one of them
	sparesFull = 4 << 20    // most memory of all of them
)

// batch holds consecutive commands for an entry or a PeerSubmit.
type batch struct {
	commands []byte // encoded, one after the other
	ops      []op   // one for each command, in the same order
	joined   bool   // it has the commands of several turns
	turns    int    // the number of these turns, if it is joined
}

// add appends a command and returns its size. encode writes directly into the entry.
func (b *batch) add(o op, encode func([]byte) []byte) int {
	start := len(b.commands)
	b.commands = encode(b.commands)
	o.bytes = int32(len(b.commands) - start)
	b.ops = append(b.ops, o)
	return int(o.bytes)
}

// items returns about how many messages and settles the batch has.
func (b *batch) items() (n int) {
	for i := range b.ops {
		n += b.ops[i].items()
	}
	return n
}

// messages returns about how many messages the batch stores.
func (b *batch) messages() (n int) {
	for i := range b.ops {
		n += b.ops[i].messages()
	}
	return n
}

// copies returns the sum of op.copies.
func (b *batch) copies() (n int64) {
	for i := range b.ops {
		n += int64(b.ops[i].copies)
	}
	return n
}

// large reports whether small batches need not wait for this one.
func (b *batch) large() bool { return len(b.commands) > smallBytes }

// oversized reports whether the batch is one oversized command.
func (b *batch) oversized() bool { return frames.Oversized(len(b.commands)) }

// moveLast moves the last command to another batch.
func (b *batch) moveLast(to *batch) {
	last := len(b.ops) - 1
	o := b.ops[last]
	start := len(b.commands) - int(o.bytes)
	to.commands = append(to.commands, b.commands[start:]...)
	to.ops = append(to.ops, o)
	b.ops[last] = op{}
	b.commands, b.ops = b.commands[:start], b.ops[:last]
}

// spareBatches keeps empty batches to reuse their memory.
type spareBatches struct {
	batches []*batch
	bytes   int // of memory for commands
}

func (s *spareBatches) take() *batch {
	last := len(s.batches) - 1
	if last < 0 {
		return &batch{}
	}
	b := s.batches[last]
	s.batches[last] = nil
	s.batches = s.batches[:last]
	s.bytes -= cap(b.commands)
	return b
}

// put keeps a batch that is no longer used, unless it is too large.
func (s *spareBatches) put(b *batch) {
	size := cap(b.commands)
	if len(s.batches) == spareMax || size > spareBytes || s.bytes+size > sparesFull {
		return
	}
	clear(b.ops) // so that they keep no connection alive
	b.commands, b.ops = b.commands[:0], b.ops[:0]
	s.batches = append(s.batches, b)
	s.bytes += size
}
