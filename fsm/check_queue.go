package fsm

import (
	"cmp"
	"fmt"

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
//	waiting   for a delay or a retry, or as a suspect for an idle consumer (isolation.go)
//	leased    delivered to a consumer
//	parked    dead, until the dead-letter queue has space for it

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
	if headers := q.countReadyHeaders(); headers != q.readyHeaders {
		return fmt.Errorf("queue %d: ready messages have %d bytes of headers, %d counted", q.id, headers, q.readyHeaders)
	}
	if taken := s.countTaken(q); taken != q.taken {
		return fmt.Errorf("queue %d: %d taken messages, %d counted", q.id, taken, q.taken)
	}
	if n := q.countForwarded(); n != q.forwarded {
		return fmt.Errorf("queue %d: %d forwarded letters, %d counted", q.id, n, q.forwarded)
	}
	if sum := q.sumHistory(); sum != q.history {
		return fmt.Errorf("queue %d: its histories take %+v, %+v counted", q.id, sum, q.history)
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
	// seen has a bit for each sequence number, because there can be millions. It leaves out the packed lists, whose
	// format makes the numbers ascend.
	seen := map[uint64]uint64{}
	// see checks and counts any message. Its time can be ahead of the state only in machine versions whose wall
	// clock can go back.
	see := func(sequence, index uint64, position, size uint32, wall int64) bool {
		if seen[sequence/64]&(1<<(sequence%64)) != 0 || sequence == 0 || sequence > sequences {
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
		seen[sequence/64] |= 1 << (sequence % 64)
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
