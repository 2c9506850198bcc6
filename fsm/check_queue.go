package fsm

import (
	"cmp"
	"fmt"
	"iter"

	"github.com/ferrymq/ferrymq/transport/api"
	"github.com/tidwall/btree"
)

// This file has the part of Check (check.go) for one queue. It counts the messages again, and compares the
// result with each counter and index that the queue keeps to be fast.
//
// Each message is in exactly one place:
//
//	packed    ready, in a compact list
//	returned  ready, with a struct of its own, such as after a failed attempt
//	waiting   for a delay or a retry, or as a suspect for an idle consumer
//	leased    held by a consumer
//	parked    dead, until the dead-letter queue has space for it
//
// A subqueue is a message group, or one priority of a tenant, and has its own ready messages. A suspect is
// a message that may crash its consumer, and is delivered alone (isolation.go).

// checkPair checks that a queue and its dead-letter queue refer to each other, and that
// their names are valid.
func (s *checker) checkPair(q *queue) error {
	bad := fmt.Errorf("queue %d: dead-letter queue %d, source %d do not pair", q.id, q.deadLetter, q.source)
	// An ordinary queue has only deadLetter, and a dead-letter queue has only source. Each is the ID of the other.
	if (q.deadLetter == 0) == (q.source == 0) {
		return bad
	}
	p, ok := s.queues.Get(q.deadLetter + q.source) // one of them is 0
	if !ok || p.source+p.deadLetter != q.id || (p.source == 0) == (q.source == 0) {
		return bad
	}
	if q.source == 0 && (nameFault("queue", q.name) != "" || p.name != q.name+api.DeadLetterSuffix) {
		return fmt.Errorf("queue %d: name %q, dead-letter queue %q", q.id, q.name, p.name)
	}
	return nil
}

// checkQueue checks one queue, and adds its messages to all, for checkBodies.
func (s *checker) checkQueue(q *queue, all *tally) error {
	if err := s.checkSettings(q); err != nil {
		return err
	}
	if err := q.checkTimed(); err != nil {
		return fmt.Errorf("queue %d: %w", q.id, err)
	}
	found, err := s.checkMessages(q.messages, q.sequences)
	if err != nil {
		return fmt.Errorf("queue %d: %w", q.id, err)
	}
	all.merge(found)
	if noMessages.messageCount() > 0 { // empty queues share this struct, so it must never change
		return fmt.Errorf("the shared empty messages have a message")
	}
	if found.messages != q.messageCount() || found.bytes != q.bytes {
		return fmt.Errorf("queue %d: %d messages, %d bytes counted, %d and %d found",
			q.id, q.messageCount(), q.bytes, found.messages, found.bytes)
	}
	if aside := q.countAside(); aside != q.asideBytes {
		return fmt.Errorf("queue %d: %d bytes wait or are parked, %d counted", q.id, aside, q.asideBytes)
	}
	if n := q.countForwarded(); n != q.forwarded {
		return fmt.Errorf("queue %d: %d forwarded letters, %d counted", q.id, n, q.forwarded)
	}
	if n := q.ids.len(); n != found.messages {
		return fmt.Errorf("queue %d: %d of %d messages are in the index of IDs", q.id, n, found.messages)
	}
	// In a dead-letter queue, each ready message has a death: why and where it failed. A packed message has no
	// space for that.
	if q.deadLetter == 0 {
		q.returned.Scan(func(sequence uint64, m message) bool { // a dead-letter queue has no subqueues
			if m.death() == nil {
				err = fmt.Errorf("queue %d: dead letter %d without death", q.id, sequence)
			}
			return err == nil
		})
		if err == nil && q.packed.count > 0 {
			err = fmt.Errorf("queue %d: dead letters in the packed list", q.id)
		}
	}
	if err != nil {
		return err
	}
	// If the first parked message fits into the dead-letter queue (no cause against it), the queue must be in
	// s.movable, or no entry would move it. d is nil for a dead-letter queue, which parks nothing.
	d, _ := s.queues.Get(q.deadLetter)
	if _, m, parks := q.parked.Min(); parks && d.fits(m.size) == api.CauseNone {
		if _, moves := s.movable.Get(q.id); !moves {
			return fmt.Errorf("queue %d: its first parked message fits, but is not listed to move", q.id)
		}
	}
	if err = s.checkSubqueues(q); err != nil {
		return fmt.Errorf("queue %d: %w", q.id, err)
	}
	if err = cmp.Or(s.checkThrottling(q), s.checkIsolation(q), checkJobs(q)); err != nil {
		return fmt.Errorf("queue %d: %w", q.id, err)
	}
	return nil
}

// checkSettings checks that the defaults of a queue's settings are filled in.
func (s *checker) checkSettings(q *queue) error {
	want, r := withDefaults(q.settings)
	if q.source != 0 { // the settings of a dead-letter queue follow from those of its queue
		src, _ := s.queues.Get(q.source)
		want, r = deadLetterSettings(src.settings), Result{}
	}
	if r.Code != api.CodeOK || want != q.settings {
		return fmt.Errorf("queue %d: settings %+v", q.id, q.settings)
	}
	return nil
}

// checkTimed checks that waiting messages have valid times and flags, and that the queue's
// index of times has each of them and nothing else.
func (q *queue) checkTimed() (err error) {
	var want, found [3]int        // times of the messages, and entries of the index, for each of the three clocks
	var scheduled, counted uint64 // scheduled messages that were found, and the queue's count of them
	// visit checks a message that is ready or, with waits, in q.waiting. m.at is when it becomes ready.
	visit := func(sequence uint64, m message, waits bool) bool {
		reserved := m.flags&flagReserved != 0
		if serial, listed := q.reservedFor(sequence); reserved != listed {
			err = fmt.Errorf("message %d: reserved %v, reserved consumer %d", sequence, reserved, serial)
			return false
		}
		// Only a waiting suspect is reserved. A waiting message waits either for a consumer (reserved) or for a time,
		// never for both or neither. A ready message waits for nothing. fitting rejects flags that contradict each other.
		hasTime := !m.at.zero()
		badReservation := reserved && (!waits || m.flags&flagSuspect == 0)
		badWait := waits && reserved == hasTime
		badReady := !waits && (hasTime || m.flags&flagScheduled != 0)
		if badReservation || badWait || badReady || !m.flags.fitting() {
			err = fmt.Errorf("message %d: waits %v for %d, flags %d", sequence, waits, m.at.int64(), m.flags)
			return false
		}
		if m.flags&flagScheduled != 0 {
			scheduled += uint64(bit(!m.flags.isSuccessor())) // the successor of a unique job is not counted
			// A message must be ready before it expires. But while it waits for the wall clock, with flagSteady,
			// expires is the length of its TTL and no time.
			if end := m.expires.int64(); end != 0 && end <= m.at.int64() && !(m.flags.awaitsWall() && m.flags&flagSteady != 0) {
				err = fmt.Errorf("message %d is ready at %d, after it expires", sequence, m.at.int64())
				return false
			}
		}
		lease, steady, wall := m.dues() // when it is due on each clock; 0: not on this one
		for set, at := range [...]int64{lease, steady, wall} {
			if at == 0 {
				continue
			}
			want[set]++
			if q.timed == nil {
				err = fmt.Errorf("message %d waits for %d, and nothing is due", sequence, at)
			} else if _, ok := q.timed.sets()[set].Get(due{at, sequence}); !ok {
				err = fmt.Errorf("message %d is not due at %d in set %d", sequence, at, set)
			}
		}
		return err == nil
	}
	q.eachReturned(func(sequence uint64, m message) bool { return visit(sequence, m, false) })
	if err == nil {
		q.waiting.Scan(func(sequence uint64, m message) bool { return visit(sequence, m, true) })
	}
	// A leased or parked message has no time to wait for. retries is true if it is neither scheduled nor reserved.
	hasNoWait := func(sequence uint64, m *message) bool {
		if !m.at.zero() || !m.retries() || !m.flags.fitting() {
			err = fmt.Errorf("message %d waits for %d, flags %d", sequence, m.at.int64(), m.flags)
		}
		return err == nil
	}
	if err == nil {
		q.leased.Scan(func(sequence uint64, l lease) bool {
			m := l.rest()
			return hasNoWait(sequence, &m)
		})
	}
	if err == nil {
		q.parked.Scan(func(sequence uint64, m message) bool { return hasNoWait(sequence, &m) })
	}
	if t := q.timed; t != nil {
		counted = t.scheduled
		for i, set := range t.sets() {
			found[i] = set.Len()
		}
	}
	if err == nil && (found != want || counted != scheduled) {
		err = fmt.Errorf("%v are due and %d scheduled, want %v and %d", found, counted, want, scheduled)
	}
	return err
}

// sets returns the sets of the index in the order of the results of message.dues.
func (t *timed) sets() [3]*btree.BTreeG[due] {
	return [...]*btree.BTreeG[due]{t.lease, t.steady, t.wall}
}

// checkMessages counts messages, and checks that each has its own sequence number, up to sequences, and a
// body.
func (s *checker) checkMessages(h *messages, sequences uint64) (t tally, err error) {
	seen := map[uint64]bool{} // not for packed messages: the format of their list makes the numbers ascend
	// see checks and counts any message. Its time can be ahead of the state only in machine versions whose wall
	// clock can go back.
	see := func(sequence, index uint64, position, size uint32, wall int64) bool {
		if seen[sequence] || sequence == 0 || sequence > sequences {
			err = fmt.Errorf("sequence number %d of %d is duplicate or invalid", sequence, sequences)
		} else if _, fault := s.bodies.Get(index, position); fault != nil {
			err = fault
		} else if (wall > s.clock.WallMillis && !s.version.WallGoesBack()) || index > s.index {
			err = fmt.Errorf("message %d-%d is from the future", index, position)
		}
		t.add(index, position, size)
		return err == nil
	}
	visit := func(sequence uint64, m message) bool {
		good := see(sequence, m.index, m.position, m.size, m.wall.int64())
		seen[sequence] = true
		return good
	}
	for _, walk := range []func(){
		func() { h.eachReturned(visit) },
		func() { h.waiting.Scan(visit) },
		func() { h.leased.Scan(func(sequence uint64, l lease) bool { return visit(sequence, l.message) }) },
		func() {
			h.parked.Scan(func(sequence uint64, m message) bool {
				if m.death() == nil {
					err = fmt.Errorf("parked message %d without death", sequence)
				}
				return err == nil && visit(sequence, m)
			})
		},
		func() {
			h.eachPackedList(func(_ uint32, l *packedList) bool {
				l.each(func(sequence uint64, m packed) bool { return see(sequence, m.index, m.position, m.size, m.wall) })
				return err == nil
			})
		},
	} {
		if err == nil {
			walk()
		}
	}
	return t, err
}

// tally has the sums of a walk over messages or bodies.
type tally struct {
	messages uint64
	bytes    uint64
	ids      uint64 // sum of hashed IDs: equal for equal sets, in any order
}

func (t *tally) add(index uint64, position, size uint32) {
	t.messages++
	t.bytes += uint64(size)
	t.ids += mix(mix(index) ^ uint64(position))
}

func (t *tally) merge(o tally) {
	t.messages += o.messages
	t.bytes += o.bytes
	t.ids += o.ids
}

// checkBodies checks that each body has as many references as there are messages and answers of requests with
// its ID. messages has the sums of all queues and answers. Purged and deleted messages keep their bodies until
// they are removed, so checkBodies adds them.
func (s *checker) checkBodies(messages *tally) (err error) {
	s.discarded.Scan(func(serial uint64, j *discarded) bool {
		found, fault := s.checkMessages(&j.messages, ^uint64(0)) // purged or deleted messages: any sequence number
		switch {
		case fault != nil:
			err = fmt.Errorf("discarded messages %d: %w", serial, fault)
		case found.messages == 0 || serial > s.serials: // the record is removed with its last message
			err = fmt.Errorf("discarded messages %d: none, or invalid serial", serial)
		case found.messages != j.messageCount():
			err = fmt.Errorf("discarded messages %d: %d messages counted, %d found", serial, j.messageCount(), found.messages)
		}
		messages.merge(found)
		return err == nil
	})
	if err != nil {
		return err
	}
	var bodies tally
	s.bodies.Each(func(index uint64, position uint32, references uint64) {
		bodies.messages += references
		bodies.ids += references * mix(mix(index)^uint64(position))
	})
	if messages.messages != bodies.messages || messages.ids != bodies.ids {
		return fmt.Errorf("%d messages, %d references to bodies, or not of the same ids", messages.messages, bodies.messages)
	}
	return nil
}

// checkSubqueues checks that the derived counts and lists of a queue's subqueues agree with
// the messages.
func (s *checker) checkSubqueues(q *queue) error {
	o := q.subqueues
	if o == nil {
		return nil
	}
	// A queue drops the struct when it has nothing to remember (idle), and a dead-letter queue never has one.
	if o.idle() || q.deadLetter == 0 {
		return fmt.Errorf("no subqueues, but tenants")
	}
	// found has a new count for each subqueue, of its messages that are not ready. count adds a message to it, and
	// calls with to note the message's state there.
	found := map[uint32]*subqueue{}
	count := func(m *message, with func(*subqueue)) (err error) {
		l, ok := o.all.Get(m.subqueue)
		switch {
		case m.subqueue == 0: // the message is in no subqueue
			return nil
		case !ok:
			return fmt.Errorf("subqueue %d is missing", m.subqueue)
		}
		f := found[m.subqueue]
		if f == nil {
			f = &subqueue{}
			found[m.subqueue] = f
		}
		f.messages++
		with(f)
		if f.leased > 0 && l.group != "" && f.last != l.last { // all leases of a group are at one consumer, last
			return fmt.Errorf("subqueue %d is leased by consumer %d, not %d", m.subqueue, f.last, l.last)
		}
		return nil
	}
	var err error
	each := func(m *message, with func(*subqueue)) bool {
		err = count(m, with)
		return err == nil
	}
	q.leased.Scan(func(_ uint64, m lease) bool {
		return each(&m.message, func(l *subqueue) { l.leased, l.last = l.leased+1, m.consumer })
	})
	if err == nil {
		q.waiting.Scan(func(sequence uint64, m message) bool { return each(&m, func(l *subqueue) { l.wait(sequence, &m) }) })
	}
	if err == nil {
		q.parked.Scan(func(_ uint64, m message) bool { return each(&m, func(*subqueue) {}) })
	}
	if err != nil {
		return err
	}
	return s.checkEachSubqueue(q, found)
}

// checkEachSubqueue compares each subqueue with found, which has the counts of its leased, waiting and
// parked messages. Then it compares the sums with the totals of the queue.
func (s *checker) checkEachSubqueue(q *queue, found map[uint32]*subqueue) (err error) {
	o := q.subqueues
	var ready, messages, packed uint64
	// A subqueue is listed while its first ready message, the front, can be delivered (servable). A group is
	// deadLettering while its messages follow their dead head to the dead-letter queue. Its batch is the messages
	// that one consumer has got of it (given), and is open while that consumer may get the next one too.
	listed, deadLettering, open := map[string]int{}, 0, 0
	byTenant := map[string]int{}
	o.all.Scan(func(n uint32, sub *subqueue) bool {
		recount := found[n]
		if recount == nil {
			recount = &subqueue{}
		}
		front, m, ok := sub.readyList.front()
		servable := ok && s.servable(q, sub, &m)
		switch {
		case sub.number != n || o.named[sub.key()] != n || q.subqueueFault(sub) != "":
			err = fmt.Errorf("subqueue %d: %s", n, q.subqueueFault(sub))
		// Only a parked group, which delivers nothing until it is resumed, stays without messages.
		case sub.messages != recount.messages+sub.readyList.ready() || (sub.messages == 0 && (!sub.parked || sub.deadLettering)):
			err = fmt.Errorf("subqueue %d: %d messages counted, %d found", n, sub.messages, recount.messages+sub.readyList.ready())
		case sub.leased != recount.leased || sub.retrying != recount.retrying || (sub.group != "" && sub.reserved != recount.reserved):
			err = fmt.Errorf("subqueue %d: %d leased, %d retrying, reserved %v; found %+v", n, sub.leased, sub.retrying, sub.reserved, recount)
		// A batch includes all leases of the group, and ends with the last of them.
		case sub.group != "" && (sub.given < sub.leased || (sub.leased == 0 && sub.given > 0) || sub.last > s.serials):
			err = fmt.Errorf("subqueue %d: %d of the batch given, %d leased, by %d", n, sub.given, sub.leased, sub.last)
		case sub.spot.front != front || sub.listed != servable:
			err = fmt.Errorf("subqueue %d: first message and state %+v, want %d %v", n, sub.spot, front, servable)
		}
		// waits is the index of the waiting messages of the subqueue, which the recount has built again.
		if (sub.waits == nil) != (recount.waits == nil) || (sub.waits != nil && sub.waits.Len() != recount.waits.Len()) {
			err = fmt.Errorf("subqueue %d: wrong index of waiting messages", n)
		}
		sub.readyList.each(func(sequence uint64, _ message) bool {
			if at, known := o.where.Get(sequence); !known || at != n {
				err = fmt.Errorf("subqueue %d: sequence number %d is indexed for subqueue %d", n, sequence, at)
			}
			return err == nil
		})
		if sub.listed {
			listed[sub.tenant]++
		}
		if sub.deadLettering && (ok || sub.waits != nil) { // it still has ready or waiting messages to move
			deadLettering++
		}
		// A consumer orders its open batches by the size of their next message. When its credit changes, it relists
		// only those with a size between the old room (seenRoom) and the new one (batchRoom). So the size must be
		// right, and the two rooms must be equal by now.
		if sub.open {
			open++
			if c, held := s.consumers.Get(sub.last); !held {
				err = fmt.Errorf("subqueue %d has an open batch, but no consumer", n)
			} else if _, held = c.openBatches.Get(openKey(m.size, n)); !held || sub.size != m.size {
				err = fmt.Errorf("subqueue %d has an open batch that consumer %d does not have", n, sub.last)
			} else if c.seenRoom != s.batchRoom(q, c) {
				err = fmt.Errorf("subqueue %d has an open batch, and was checked with credit %d, not %d", n, c.seenRoom, s.batchRoom(q, c))
			}
		}
		ready += sub.readyList.ready()
		packed += sub.packed.count
		messages += sub.messages
		byTenant[sub.tenant]++
		return err == nil
	})
	for c := range s.holdersOf(q) {
		open -= c.openBatches.Len() // open ends at 0 if the consumers have no other open batches
	}
	// The ready messages without a subqueue are listed like one subqueue of the tenant "", in o.plain.
	front, _, ok := q.front()
	if ok {
		listed[""]++
	}
	switch _, in := s.deadLettering.Get(q.id); {
	case err != nil:
		return err
	case o.plain != spot{front, ok}:
		return fmt.Errorf("default subqueue: first message %+v, want %d", o.plain, front)
	case ready != uint64(o.where.Len()) || messages != o.messages || packed != o.packed || open != 0:
		return fmt.Errorf("subqueues: %d ready, %d of them indexed, %d messages, %d packed, %d counted, %d open", ready, o.where.Len(), messages, packed, o.packed, open)
	case deadLettering != o.deadLettering.Len() || in != (deadLettering > 0):
		return fmt.Errorf("%d subqueues are moving to the dead-letter queue, %d listed", deadLettering, o.deadLettering.Len())
	}
	return q.checkTenants(byTenant, listed)
}

// checkTenants checks the tenants of a queue. The maps have, for each tenant, the number of its subqueues,
// and of those that can deliver. In a fair queue, exactly the tenants that can deliver are in the ring, the
// order in which they are served, under the key turn.
func (q *queue) checkTenants(subqueues, listed map[string]int) (err error) {
	o := q.subqueues
	if o.tenants.Len() > api.MaxTenants+1 { // the tenant "" is always there
		return fmt.Errorf("%d tenants", o.tenants.Len())
	}
	turns, leased := 0, q.leasesByTenant()
	o.tenants.Scan(func(name string, t *tenant) bool {
		if t.turn != 0 {
			turns++
		}
		at, in := o.ring.Get(t.turn)
		switch {
		case t.name != name || len(name) > api.MaxKeyBytes || t.subqueues != subqueues[name] || t.ready.Len() != listed[name]:
			err = fmt.Errorf("tenant %q: %d subqueues, %d listed", name, t.subqueues, t.ready.Len())
		case t.leased != leased[name]:
			err = fmt.Errorf("tenant %q: %d leases counted, %d found", name, t.leased, leased[name])
		case name != "" && t.subqueues == 0 && t.weight == 0: // such a tenant is removed
			err = fmt.Errorf("tenant %q has nothing", name)
		// The default weight 1 is stored as 0. A queue that is not fair has only the tenant "", without a weight.
		case t.weight == 1 || t.weight > api.MaxTenantWeight || (!q.settings.Fair && (t.weight != 0 || name != "")):
			err = fmt.Errorf("tenant %q: weight %d", name, t.weight)
		case t.guard > 0 && t.ready.Len() == 0: // guard counts the deliveries that passed over a lower priority
			err = fmt.Errorf("tenant %q: starvation guard at %d without ready messages", name, t.guard)
		case (t.turn != 0) != (q.settings.Fair && q.canServe(t)) || (t.turn != 0 && (!in || at != name)):
			err = fmt.Errorf("tenant %q: turn %d, %d subqueues can be served", name, t.turn, t.ready.Len())
		case t.used > 0 && (t.turn == 0 || t.used >= t.quantum()): // a turn ends when the tenant has got its quantum of messages
			err = fmt.Errorf("tenant %q: %d of %d used", name, t.used, t.quantum())
		}
		return err == nil
	})
	if err == nil && turns != o.ring.Len() {
		err = fmt.Errorf("%d turns, %d in the ring", turns, o.ring.Len())
	}
	return err
}

// leasesByTenant counts tenant.leased again.
func (q *queue) leasesByTenant() map[string]uint64 {
	leased := map[string]uint64{}
	q.subqueues.all.Scan(func(_ uint32, l *subqueue) bool {
		leased[l.tenant] += uint64(l.leased)
		return true
	})
	q.waiting.Scan(func(_ uint64, m message) bool {
		if l, ok := q.subqueues.all.Get(m.subqueue); ok && m.flags&flagReserved != 0 {
			leased[l.tenant]++
		}
		return true
	})
	return leased
}

// checkSuspect checks that a message suspected of a crash is the only lease of its
// consumer, and that a consumer is reserved only for a message that it can get.
func checkSuspect(q *queue, c *consumer) error {
	suspect := false
	c.held.Scan(func(_, sequence uint64) bool {
		l, _ := q.leased.Get(sequence)
		suspect = suspect || l.flags&flagSuspect != 0
		return true
	})
	if suspect != c.holdsSuspect || (suspect && c.held.Len() > 1) {
		return fmt.Errorf("has %d messages, one of them suspect: %v, noted: %v", c.held.Len(), suspect, c.holdsSuspect)
	}
	if c.reservedFor == 0 { // else it is the sequence number of the suspect that the consumer waits for
		return nil
	}
	m, ok := q.waiting.Get(c.reservedFor)
	// The suspect must wait for this very consumer, which must be attached, use acks, and hold no other suspect.
	if serial, _ := q.reservedFor(c.reservedFor); !ok || m.flags&flagReserved == 0 || serial != c.serial || !c.present() || c.holdsSuspect || c.noAck {
		return fmt.Errorf("reserved for message %d, which is reserved for consumer %d, live %v", c.reservedFor, serial, c.live)
	}
	if q.subqueues != nil {
		if l, grouped := q.subqueues.all.Get(m.subqueue); grouped && l.group != "" && (l.parked || l.blocked(q)) {
			return fmt.Errorf("reserved for message %d, whose group %q is blocked, parked: %v", c.reservedFor, l.group, l.parked)
		}
	}
	return nil
}

// checkIsolation checks that a consumer is reserved only for a limited time, while suspects wait and
// none is leased. A suspect is set aside while it waits for an idle consumer (q.reservations). It must be
// deliverable as soon as there is one, so its message group must have no leases, and be neither parked nor
// blocked by a retry.
func (s *checker) checkIsolation(q *queue) (err error) {
	// With limits, the queue reserves one consumer (x.consumer) until x.until. x.lapsed means that this time ran
	// out. Older machine versions reserve a consumer for each suspect (reservedFor), without an end.
	// q.reservations has the suspects that wait, and is nil if there are none.
	x, limits, leased := q.isolation, s.version.LimitsIsolation(), uint32(0)
	for c := range s.holdersOf(q) {
		if c.holdsSuspect {
			leased++
		} else if c.reservedFor != 0 && limits {
			return fmt.Errorf("consumer %d is reserved without an end", c.serial)
		}
	}
	c, found := s.consumers.Get(x.consumer)
	reserved := x.consumer != 0
	badEnd := reserved != (x.until != 0) || x.until < 0 || x.until > s.clock.LeaseMillis+api.ReservationMillis
	withoutSuspects := (reserved || x.lapsed) && q.reservations == nil
	badConsumer := reserved && (!found || c.queue != q.id || !c.present() || c.noAck)
	needless := reserved && (x.lapsed || leased > 0)
	switch {
	case leased != x.leased, badEnd, withoutSuspects, badConsumer, needless:
		return fmt.Errorf("%d suspects are leased and %d wait: %+v", leased, q.reservedCount(), x)
	case q.reservations == nil:
		return nil
	}
	q.reservations.Scan(func(sequence, serial uint64) bool {
		m, waits := q.waiting.Get(sequence)
		if !waits || limits != (serial == 0) { // only without limits does a suspect name its consumer
			err = fmt.Errorf("suspect %d: waits %v, for consumer %d", sequence, waits, serial)
		} else if limits && m.subqueue != 0 {
			if l, _ := q.subqueues.all.Get(m.subqueue); l.group != "" && (l.leased > 0 || l.parked || l.blocked(q)) {
				err = fmt.Errorf("suspect %d is set aside, and its group %q has leases, or is parked or blocked", sequence, l.group)
			}
		}
		return err == nil
	})
	return err
}

// checkThrottling checks that a queue has a breaker and a rate limit if its settings ask
// for them, each in a valid state.
func (s *checker) checkThrottling(q *queue) error {
	if q.settings.Breaker != (q.breaker != nil) || (q.settings.DispatchRate != 0) != (q.bucket != nil) {
		return fmt.Errorf("settings have breaker %v, rate %d, the queue has not", q.settings.Breaker, q.settings.DispatchRate)
	}
	if b := q.breaker; b != nil {
		if err := q.checkProbes(); err != nil || !s.isValidBreaker(b) {
			return fmt.Errorf("breaker %+v: %w", *b, cmp.Or(err, ErrBroken))
		}
	}
	// The token bucket of the rate limit holds at most one burst. It counts in fractions of a token.
	if b := q.bucket; b != nil && (b.tokens < 0 || b.tokens > int64(q.settings.DispatchBurst)*wholeToken ||
		b.at > s.clock.LeaseMillis || b.due < 0) {
		return fmt.Errorf("bucket %+v", *b)
	}
	return nil
}

// checkNothingDeliverable checks that no consumer could get a message that waits.
func (s *checker) checkNothingDeliverable(q *queue) error {
	if q.paused || q.awaitsRetry() || !q.breaker.allows() {
		return nil
	}
	serial, found := s.nextConsumer(q)
	if !found {
		return nil
	}
	// A message may still wait for the rate limit. Then the timer must be set for the next token.
	if b := q.bucket; b != nil && b.due != 0 {
		if at := q.nextToken(b.at); b.due != at {
			return fmt.Errorf("the next token is there at %d, its timer is at %d", at, b.due)
		}
		return nil
	}
	return fmt.Errorf("a message waits, and consumer %d could get it", serial)
}

// holdersOf returns the consumers of a queue, and then its takes.
func (s *checker) holdersOf(q *queue) iter.Seq[*consumer] {
	return func(yield func(*consumer) bool) {
		for _, serial := range append(q.members.Keys(), q.takes.Keys()...) {
			if c, _ := s.consumers.Get(serial); !yield(c) {
				return
			}
		}
	}
}
