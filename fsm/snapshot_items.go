package fsm

import (
	"fmt"

	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/fsm/unique"
	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/ferrymq/ferrymq/transport/wire"
)

// This file has the snapshot items of queues, tenants, subqueues, topics, deduplication IDs, sessions,
// consumers and requests. snapshot.go describes the frames around the items, and snapshot_messages.go
// has the messages.
//
// Each kind of item has a method of frameWriter that writes it, followed by a method of restorer that
// reads it. They keep these rules:
//
//   - An item is a sequence of values without names, so both methods list the fields in the same order.
//   - A field that a later machine version has added is there only if the state has that version.
//   - Items of one kind are written in the order of their keys, so equal states have equal bytes. The
//     readers check this order.
//   - Timers are not stored. A reader sets them again with timers.move, from the deadlines in the item.
//   - A cursor remembers its first error, so a reader need not check each value. A writer returns false
//     to stop the iteration that calls it.

func (f *frameWriter) queue(q *queue) bool {
	b := wire.AppendUint(f.b, q.id)
	b = wire.AppendString(b, q.name)
	b = command.AppendSettings(b, f.version, q.settings)
	b = wire.AppendBool(b, q.paused)
	for _, v := range [...]uint64{q.deadLetter, q.source, q.sequences, q.turns, q.active, q.published, q.acked, q.dead, q.purged, q.expired} {
		b = wire.AppendUint(b, v)
	}
	if f.version.CountsDeliveries() {
		b = q.deliveries.append(b, f.version)
	}
	if f.version.CountsDrops() {
		b = q.drops.append(b)
	}
	b = wire.AppendArrayLen(b, len(q.recalled))
	for _, token := range q.recalled {
		b = wire.AppendUint(b, token)
	}
	// The breaker comes first, then the bucket. restorer.throttling reads both.
	b = q.bucket.append(q.breaker.append(b, f.version))
	if f.version.LimitsIsolation() {
		b = wire.AppendBool(wire.AppendInt(wire.AppendUint(b, q.isolation.consumer), q.isolation.until), q.isolation.lapsed)
	}
	b = q.letterExpiry.append(b, f.version)
	b = q.pace.append(b, f.version)
	if f.version.Brakes() {
		b = wire.AppendInt(b, q.ackedAt)
	}
	if f.version.SharesQueues() {
		b = wire.AppendString(b, q.creator)
	}
	if f.version.AwaitsCredit() {
		b = q.creditWait.append(b)
	}
	f.b = appendSubscription(appendOptions(b, q, f.version), q)
	if f.hasUsers && q.subscription != nil {
		f.b = wire.AppendString(f.b, q.subscription.owner)
	}
	return true
}

func (x *restorer) queue(c *wire.Cursor) error {
	s := x.s
	// Empty queues share noMessages. A queue gets its own struct when its first message or subqueue is read.
	q := &queue{gen: s.gen, messages: &noMessages, id: c.Uint(), name: c.String()}
	command.ReadSettings(c, s.version, &q.settings)
	q.paused = c.Bool()
	q.deadLetter, q.source, q.sequences, q.turns = c.Uint(), c.Uint(), readCounter(c), readCounter(c)
	q.active = c.Uint()
	q.published, q.acked, q.dead, q.purged = c.Uint(), c.Uint(), c.Uint(), c.Uint()
	q.expired = c.Uint()
	if s.version.CountsDeliveries() {
		q.deliveries.read(c, s.version)
	}
	if s.version.CountsDrops() {
		q.drops = readQueueDrops(c)
	}
	// The argument of ArrayLen is the largest length that it accepts. Each element takes at least a byte.
	for range c.ArrayLen(min(recallMax, c.Left())) {
		q.recalled = append(q.recalled, c.Uint())
	}
	x.throttling(c, q)
	if s.version.LimitsIsolation() {
		q.isolation.consumer = c.Uint()
		s.timers.move(timerReserved, q.id, &q.isolation.until, readDeadline(c))
		q.isolation.lapsed = c.Bool()
	}
	q.letterExpiry = readLetterExpiry(c, s.version)
	x.pace(c, q)
	if s.version.Brakes() {
		q.ackedAt = readDeadline(c)
	}
	if s.version.SharesQueues() {
		q.creator = c.StringMax(api.MaxPrincipalBytes)
	}
	if s.version.AwaitsCredit() {
		x.creditWait(c, q)
	}
	x.options(c, q)
	x.subscription(c, q)
	if last, _, ok := s.queues.Max(); ok && last >= q.id {
		return fmt.Errorf("queue %d after %d", q.id, last)
	}
	s.queues.Set(q.id, q)
	s.names.Set(q.name, q.id)
	return nil
}

// append appends the token bucket of a rate limit, or a nil if the queue has none.
func (b *bucket) append(to []byte) []byte {
	if b == nil {
		return wire.AppendNil(to)
	}
	to = wire.AppendUint(to, uint64(b.tokens))
	to = wire.AppendUint(to, uint64(b.at))
	return wire.AppendInt(to, b.due)
}

// throttling reads the circuit breaker of a queue and the token bucket of its rate limit. Either may be
// nil.
func (x *restorer) throttling(c *wire.Cursor, q *queue) {
	q.breaker = x.breaker(c, timerBreaker, q.id)
	if !c.Nil() {
		b := &bucket{tokens: int64(c.UintMax(tokensMax)), at: int64(c.UintMax(command.MaxClock))}
		due := readDeadline(c)
		q.bucket = b
		x.s.timers.move(timerRate, q.id, &b.due, due)
	}
}

// appendSubscription appends three counters that every queue has, and then the queue's subscription to a
// topic, or a nil.
func appendSubscription(b []byte, q *queue) []byte {
	for _, v := range [...]uint64{q.overflowed, q.missed, q.duplicates} {
		b = wire.AppendUint(b, v)
	}
	sub := q.subscription
	if sub == nil {
		return wire.AppendNil(b)
	}
	b = wire.AppendUint(b, sub.topic)
	b = wire.AppendString(b, sub.filter)
	b = wire.AppendBool(b, sub.required)
	return wire.AppendUint(b, sub.session)
}

// subscription reads the fields of appendSubscription, and the owner that follows them in a cluster with
// users. It also notes where dedupEntry has to put the deduplication IDs of the queue.
func (x *restorer) subscription(c *wire.Cursor, q *queue) {
	q.overflowed, q.missed, q.duplicates = c.Uint(), c.Uint(), c.Uint()
	if !c.Nil() {
		q.subscription = &subscription{topic: c.Uint(), filter: c.String(), required: c.Bool(), session: c.Uint()}
		if x.s.access.HasUsers() {
			q.subscription.owner = c.StringMax(api.MaxPrincipalBytes)
		}
	}
	x.windows[q.id] = &q.window
}

// tenants writes the tenants that have a weight, a place in the round robin (turn), or a count of deliveries
// that passed over a lower priority (guard, see turns.go). A reader derives the other tenants from the subqueues.
func (f *frameWriter) tenants(q *queue) bool {
	if q.subqueues == nil {
		return f.err == nil
	}
	q.subqueues.tenants.Scan(func(_ string, t *tenant) bool {
		if t.weight == 0 && t.guard == 0 && t.turn == 0 {
			return true
		}
		if !f.item(tagTenant) {
			return false
		}
		b := wire.AppendUint(f.b, q.id)
		b = wire.AppendString(b, t.name)
		for _, v := range [...]uint64{uint64(t.weight), uint64(t.guard), t.turn, uint64(t.used)} {
			b = wire.AppendUint(b, v)
		}
		f.b = b
		return true
	})
	return f.err == nil
}

func (x *restorer) tenant(c *wire.Cursor) error {
	q, err := x.readQueue(c)
	if err != nil {
		return err
	}
	name := c.String()
	t := &tenant{gen: x.s.gen, name: name, weight: c.Uint32(), guard: c.Uint32(), turn: readCounter(c), used: c.Uint32()}
	last, _, _ := q.subqueues.tenants.Max()
	// name may equal last, because the tenant "" exists before any is read. The writer leaves out a tenant
	// whose three fields are 0.
	if name < last || (t.weight == 0 && t.guard == 0 && t.turn == 0) {
		return fmt.Errorf("tenant %q of queue %d after %q", name, q.id, last)
	}
	q.subqueues.tenants.Set(name, t)
	if t.turn != 0 { // its place in the round robin
		q.subqueues.ring.Set(t.turn, name)
	}
	return nil
}

// subqueues writes the subqueues of a queue. A subqueue is a message group, or one priority of a tenant.
func (f *frameWriter) subqueues(q *queue) bool {
	if q.subqueues == nil {
		return f.err == nil
	}
	q.subqueues.all.Scan(func(n uint32, l *subqueue) bool {
		if !f.item(tagSubqueue) {
			return false
		}
		b := wire.AppendUint(f.b, q.id)
		b = wire.AppendUint(b, uint64(n))
		b = wire.AppendUint(b, uint64(l.priority))
		b = wire.AppendString(b, l.tenant)
		b = wire.AppendString(b, l.group)
		b = wire.AppendUint(b, uint64(l.given))
		b = wire.AppendUint(b, l.last)
		b = wire.AppendBool(b, l.parked)
		f.b = wire.AppendBool(b, l.deadLettering)
		return true
	})
	return f.err == nil
}

func (x *restorer) subqueue(c *wire.Cursor) error {
	q, err := x.readQueue(c)
	if err != nil {
		return err
	}
	l := &subqueue{gen: x.s.gen, number: uint32(c.UintMax(subqueuesMax)), priority: c.Uint8(), tenant: c.String(), group: c.String(),
		given: c.Uint32(), last: readCounter(c), parked: c.Bool(), deadLettering: c.Bool()}
	if last, _, _ := q.subqueues.all.Max(); last >= l.number { // also refuses 0, which stands for no subqueue
		return fmt.Errorf("subqueue %d of queue %d after %d", l.number, q.id, last)
	}
	if l.priority > api.HighestPriority && !x.s.version.HasHighPriorities() {
		return fmt.Errorf("subqueue %d of queue %d has the priority %d", l.number, q.id, l.priority)
	}
	if fault := q.subqueueFault(l); fault != "" {
		return fmt.Errorf("subqueue %d of queue %d: %s", l.number, q.id, fault)
	}
	if _, twice := q.subqueues.named[l.key()]; twice {
		return fmt.Errorf("subqueue %d of queue %d is duplicate", l.number, q.id)
	}
	q.subqueues.add(l)
	return nil
}

// readQueue reads the number of a queue that has subqueues, and returns the queue.
func (x *restorer) readQueue(c *wire.Cursor) (*queue, error) {
	queueID := c.Uint()
	q, ok := x.s.queues.Get(queueID)
	if !ok || q.deadLetter == 0 { // 0: q is itself a dead-letter queue, and those have no subqueues
		return nil, fmt.Errorf("subqueues of queue %d", queueID)
	}
	if q.subqueues == nil {
		q.ownMessages()
		q.subqueues = newSubqueues(x.s.gen)
	}
	return q, nil
}

func (f *frameWriter) topic(t *topic) bool {
	b := wire.AppendUint(f.b, t.id)
	b = wire.AppendString(b, t.name)
	b = command.AppendTopicSettings(b, f.version, t.settings)
	b = wire.AppendUint(b, t.published)
	f.b = wire.AppendUint(b, t.duplicates)
	return true
}

func (x *restorer) topic(c *wire.Cursor) error {
	s := x.s
	t := &topic{gen: s.gen, id: c.Uint(), name: c.String()}
	command.ReadTopicSettings(c, s.version, &t.settings)
	t.published, t.duplicates = c.Uint(), c.Uint()
	if last, _, ok := s.topics.Max(); ok && last >= t.id {
		return fmt.Errorf("topic %d after %d", t.id, last)
	}
	s.topics.Set(t.id, t)
	s.topicNames.Set(t.name, t.id)
	x.windows[t.id] = &t.window
	return nil
}

// dedupWindow writes the deduplication window of a queue or topic, in order of the IDs.
func (f *frameWriter) dedupWindow(ownerID uint64, w *dedupWindow) bool {
	if w == nil {
		return true
	}
	w.byID(func(x dedupEntry) bool {
		if !f.item(tagDedupEntry) {
			return false
		}
		b := wire.AppendUint(f.b, ownerID)
		b = wire.AppendBytes(b, x.id[:])
		b = wire.AppendBytes(b, x.content[:])
		b = wire.AppendUint(b, x.index)
		b = wire.AppendUint(b, uint64(x.position))
		f.b = wire.AppendInt(b, x.due)
		return true
	})
	return f.err == nil
}

// dedupEntry reads one ID of a deduplication window. It creates the window with its first ID, and keeps
// the window's timer at the earliest end of an ID.
func (x *restorer) dedupEntry(c *wire.Cursor) error {
	ownerID := c.Uint()
	at := x.windows[ownerID] // points to the field window of the queue or topic
	if at == nil {
		return fmt.Errorf("message id of %d, which is missing", ownerID)
	}
	var y dedupEntry
	c.Fixed(y.id[:])
	c.Fixed(y.content[:])
	y.index, y.position, y.due = c.Uint(), c.Uint32(), readDeadline(c)
	if c.Err() != nil {
		return c.Err()
	}
	if *at == nil {
		*at = newDedupWindow()
	}
	w := *at
	if y.due <= 0 || !x.ids.add(w, y) {
		return fmt.Errorf("message id of %d out of order, or without end", ownerID)
	}
	x.s.dedupIDs++
	if w.armedAt == 0 || y.due < w.armedAt { // armedAt is the time of the timer, 0 without one
		x.s.timers.move(timerDedup, ownerID, &w.armedAt, y.due)
	}
	return nil
}

// jobs writes the IDs of a queue's unique jobs, in the order of their messages. A unique job is a message whose
// deduplication ID stays taken while the message is in the queue. These items share their tag
// with the items of deduplication windows, and differ from those by the nil at their beginning:
//
//	| nil | queue | sequence number of the message | ID |
//	| nil | queue | 0 | number of replaced messages |    first, and only if any was replaced
func (f *frameWriter) jobs(q *queue) bool {
	begin := func(sequence uint64) []byte {
		return wire.AppendUint(wire.AppendUint(wire.AppendNil(f.b), q.id), sequence)
	}
	if q.jobs != nil && q.jobs.Replaced > 0 && f.item(tagDedupEntry) {
		f.b = wire.AppendUint(begin(0), q.jobs.Replaced)
	}
	for sequence, id := range q.jobs.All() {
		if !f.item(tagDedupEntry) {
			break
		}
		f.b = wire.AppendBytes(begin(sequence), id[:])
	}
	return f.err == nil
}

// job reads an item of frameWriter.jobs, after its nil.
func (x *restorer) job(c *wire.Cursor) error {
	queueID, sequence := c.Uint(), c.UintMax(maxSequence)
	q, ok := x.s.queues.Get(queueID)
	if !ok || !x.s.version.KeepsOptions() { // unique jobs are an option of a queue
		return fmt.Errorf("unique job of queue %d, which cannot have any", queueID)
	}
	if q.jobs == nil {
		q.jobs = unique.New()
	}
	if sequence == 0 { // the item with the number of replaced messages
		q.jobs.Replaced = readCounter(c)
		return nil
	}
	var id unique.ID
	c.Fixed(id[:])
	if !q.jobs.Add(id, sequence) {
		return fmt.Errorf("unique job %d of queue %d is out of order, or a second successor", sequence, queueID)
	}
	return nil
}

// session writes a session with its stored results, which answer operations that the client repeats.
func (f *frameWriter) session(x *session) bool {
	b := wire.AppendUint(f.b, x.serial)
	b = wire.AppendBytes(b, x.id[:])
	b = wire.AppendBytes(b, x.secret[:])
	b = wire.AppendString(b, x.principal)
	b = wire.AppendUint(b, uint64(x.idleMillis))
	b = wire.AppendUint(b, x.epoch)
	b = wire.AppendBool(b, x.attached)
	b = wire.AppendString(b, x.node)
	b = wire.AppendBool(b, x.ending)
	b = wire.AppendInt(b, x.graceAt)
	b = wire.AppendInt(b, x.idleAt)
	b = wire.AppendUint(b, x.lastNumber)
	b = wire.AppendUint(b, x.answered)
	b = wire.AppendUint(b, x.lastOrdered)
	b = wire.AppendArrayLen(b, len(x.results))
	for i := range x.results {
		b = x.results[i].append(b)
		if f.version >= 2 {
			b = wire.AppendUint(b, uint64(x.results[i].contents)) // the checksum of its command
		}
	}
	if f.version >= 2 {
		b = wire.AppendUint(b, uint64(x.connection))
		b = wire.AppendInt(b, x.since)
	}
	if f.version.TiesSessions() {
		b = wire.AppendUint(wire.AppendString(b, x.process.Node), x.process.Boot)
	}
	f.b = b
	return true
}

func (x *restorer) session(c *wire.Cursor) error {
	s := x.s
	y := &session{gen: s.gen, serial: c.Uint()}
	c.Fixed(y.id[:])
	c.Fixed(y.secret[:])
	y.principal = c.String()
	y.idleMillis = c.Uint32()
	y.epoch = c.Uint()
	y.attached, y.node, y.ending = c.Bool(), c.String(), c.Bool()
	graceAt, idleAt := readDeadline(c), readDeadline(c)
	y.lastNumber, y.answered, y.lastOrdered = c.Uint(), c.Uint(), c.Uint()
	for range c.ArrayLen(api.WindowOperations) {
		k := readStoredResult(c)
		if s.version >= 2 {
			k.contents = c.Uint32()
		}
		y.resultItems += int(k.items)
		y.results = append(y.results, k)
	}
	if s.version >= 2 {
		y.connection, y.since = c.Uint32(), readDeadline(c)
	}
	if s.version.TiesSessions() {
		y.process.Node, y.process.Boot = c.StringMax(api.MaxNodeBytes), c.Uint()
	}
	if last, _, ok := s.sessions.Max(); ok && last >= y.serial {
		return fmt.Errorf("session %d after %d", y.serial, last)
	}
	s.sessions.Set(y.serial, y)
	// Rebuild the derived indexes. A session that is ending only waits to be cleaned up, and is in none of
	// them.
	if !y.attached && !y.ending {
		s.detached.Set(due{y.since, y.serial})
	}
	if !y.ending {
		s.register(y) // indexes it by its ID, and counts it
	}
	s.timers.move(timerGrace, y.serial, &y.graceAt, graceAt)
	s.timers.move(timerIdle, y.serial, &y.idleAt, idleAt)
	return nil
}

func (k *storedResult) append(b []byte) []byte {
	for _, v := range [...]uint64{k.number, k.index, k.value, uint64(k.position), uint64(k.retry),
		uint64(k.items), uint64(k.code), uint64(k.cause)} {
		b = wire.AppendUint(b, v)
	}
	b = wire.AppendString(b, k.detail)
	b = wire.AppendArrayLen(b, len(k.verdicts))
	for _, v := range k.verdicts {
		b = wire.AppendUint(b, uint64(v.Code))
		b = wire.AppendUint(b, uint64(v.Cause))
		b = wire.AppendUint(b, uint64(v.RetryAfterMs))
		b = wire.AppendUint(b, v.FirstIndex)
		b = wire.AppendUint(b, uint64(v.FirstPosition))
	}
	return b
}

func readStoredResult(c *wire.Cursor) storedResult {
	k := storedResult{number: c.Uint(), index: c.Uint(), value: c.Uint(), position: c.Uint32(), retry: c.Uint32(),
		items: uint32(c.UintMax(api.MaxItems)), code: api.Code(c.Uint8()), cause: api.Cause(c.Uint8()), detail: c.String()}
	const verdictLeast = 5 // bytes of the shortest verdict, which has five values
	if n := c.ArrayLen(min(api.MaxItems, c.Left()/verdictLeast)); n > 0 {
		k.verdicts = make([]api.Verdict, n)
		for i := range k.verdicts {
			k.verdicts[i] = api.Verdict{Code: api.Code(c.Uint8()), Cause: api.Cause(c.Uint8()), RetryAfterMs: c.Uint32(),
				FirstIndex: c.Uint(), FirstPosition: c.Uint32()}
		}
	}
	return k
}

func (f *frameWriter) consumer(c *consumer) bool {
	b := f.b
	for _, v := range [...]uint64{c.serial, c.session, c.queue, uint64(c.number), uint64(c.creditMessages),
		uint64(c.creditBytes), uint64(c.concurrency), uint64(c.leaseMillis)} {
		b = wire.AppendUint(b, v)
	}
	b = wire.AppendBool(b, c.noAck)
	b = wire.AppendBool(b, c.closing)
	b = wire.AppendUint(b, c.turn)
	b = wire.AppendUint(b, c.reservedFor)
	b = wire.AppendInt(b, c.armedAt)
	b = wire.AppendUint(b, c.assigned)
	b = wire.AppendUint(b, c.taken)
	b = wire.AppendArrayLen(b, len(c.sizes))
	for _, n := range c.sizes {
		b = wire.AppendUint(b, uint64(n))
	}
	if f.version.AllowsSoleConsumers() {
		b = wire.AppendBool(b, c.sole)
	}
	if f.version.AwaitsCredit() {
		b = wire.AppendBool(b, c.grows)
	}
	if f.version.ProbesWithoutResults() {
		b = c.breaker.append(b, f.version)
	}
	if a := c.absence; f.version.AwaitsConsumers() {
		b = wire.AppendUint(wire.AppendUint(wire.AppendInt(b, a.until), uint64(a.messages)), uint64(a.bytes))
	}
	if f.version.RanksConsumers() {
		b = wire.AppendInt(b, c.priority)
	}
	if c.isTake() { // the reader recognizes a take by its session, which is 0
		b = wire.AppendString(wire.AppendString(b, c.taker.User), c.taker.Door)
		if f.version.TiesSessions() {
			b = wire.AppendUint(b, c.tiedTo)
		}
		if f.version.RepeatsTakes() {
			b = wire.AppendBool(wire.AppendBool(b, c.wasRepeated), c.attempt != nil)
			if a := c.attempt; a != nil {
				b = wire.AppendInt(wire.AppendString(b, a.id), a.until)
			}
		}
	}
	f.b = b
	return true
}

func (x *restorer) consumer(c *wire.Cursor) error {
	s := x.s
	y := &consumer{gen: s.gen, serial: c.Uint(), session: c.Uint(), queue: c.Uint(), number: c.Uint32(),
		creditMessages: c.Uint32(), creditBytes: c.Uint32(), concurrency: c.Uint32(), leaseMillis: c.Uint32(),
		noAck: c.Bool(), closing: c.Bool(), turn: c.Uint(), reservedFor: c.Uint()}
	armedAt := readDeadline(c)
	y.assigned, y.taken = readCounter(c), readCounter(c)
	// Only a consumer without acks has sizes: one for each message that was sent and that its client has not
	// taken yet. They count against its credit.
	for range c.ArrayLen(int(s.version.MaxCredit())) {
		n := c.Uint32()
		y.sizes = append(y.sizes, n)
		y.leasedBytes += uint64(n)
	}
	y.sole = s.version.AllowsSoleConsumers() && c.Bool()
	y.grows = s.version.AwaitsCredit() && c.Bool()
	if s.version.ProbesWithoutResults() {
		y.breaker = x.breaker(c, timerConsumerBreaker, y.serial)
	}
	if s.version.AwaitsConsumers() {
		s.timers.move(timerAwaited, y.serial, &y.absence.until, readDeadline(c))
		y.absence.messages, y.absence.bytes = c.Uint32(), c.Uint32()
	}
	if s.version.RanksConsumers() {
		y.priority = c.Int()
	}
	if y.session == 0 && s.version.AllowsTakes() { // a take (take.go) belongs to a user, not to a session
		y.taker = api.Taker{User: c.StringMax(api.MaxPrincipalBytes), Door: c.StringMax(api.MaxDoorBytes)}
		if s.version.TiesSessions() {
			y.tiedTo = c.Uint()
		}
		if s.version.RepeatsTakes() {
			y.wasRepeated = c.Bool()
			if c.Bool() {
				y.attempt = &takeAttempt{c.StringMax(api.MaxAttemptIDBytes), readDeadline(c)}
			}
		}
	}
	if last, _, ok := s.consumers.Max(); ok && last >= y.serial {
		return fmt.Errorf("consumer %d after %d", y.serial, last)
	}
	s.consumers.Set(y.serial, y)
	s.timers.move(timerLease, y.serial, &y.armedAt, armedAt)
	return nil
}

// request writes a request: a message whose sender waits for an answer. The answer is the ID of its body.
func (f *frameWriter) request(a *requestState) bool {
	b := f.b
	for _, v := range [...]uint64{a.serial, a.session, a.number, a.id.index, uint64(a.id.position), uint64(a.deadline)} {
		b = wire.AppendUint(b, v)
	}
	b = wire.AppendBool(b, a.answered)
	b = wire.AppendUint(b, uint64(a.code))
	b = wire.AppendUint(b, a.answer.index)
	f.b = wire.AppendUint(b, uint64(a.answer.position))
	if f.version >= 2 {
		f.b = wire.AppendBool(f.b, a.steady)
	}
	return true
}

func (x *restorer) request(c *wire.Cursor) error {
	a := &requestState{serial: c.Uint(), session: c.Uint(), number: c.Uint(), id: messageID{c.Uint(), c.Uint32()},
		deadline: int64(c.UintMax(deadlineMax)), answered: c.Bool(), code: api.Code(c.Uint8()),
		answer: messageID{c.Uint(), c.Uint32()}}
	a.steady = x.s.version >= 2 && c.Bool()
	if c.Err() != nil {
		return c.Err()
	}
	// Every request ends at some time, so the deadline 0, which means no timer, is invalid.
	if last, _, ok := x.s.requests.all.Max(); (ok && last >= a.serial) || a.deadline == 0 {
		return fmt.Errorf("request %d after %d, until %d", a.serial, last, a.deadline)
	}
	x.s.requests.add(a, &x.s.timers)
	return nil
}
