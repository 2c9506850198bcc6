package fsm

import (
	"fmt"

	"github.com/ferrymq/ferrymq/transport/api"
)

// This file has the part of Check (check.go) for the subqueues of a queue. A subqueue is a message group, or one
// priority of a tenant, and has its own ready messages.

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
		l, ok := o.all.Get(m.subqueue.get())
		switch {
		case m.subqueue.get() == 0: // the message is in no subqueue
			return nil
		case !ok:
			return fmt.Errorf("subqueue %d is missing", m.subqueue.get())
		}
		f := found[m.subqueue.get()]
		if f == nil {
			f = &subqueue{}
			found[m.subqueue.get()] = f
		}
		f.messages++
		with(f)
		if f.leased > 0 && l.group != "" && f.last != l.last { // all leases of a group are at one consumer, last
			return fmt.Errorf("subqueue %d is leased by consumer %d, not %d", m.subqueue.get(), f.last, l.last)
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
			if c, ok := s.consumers.Get(sub.last); !ok {
				err = fmt.Errorf("subqueue %d has an open batch, but no consumer", n)
			} else if _, ok = c.openBatches.Get(openKey(m.size, n)); !ok || sub.size != m.size {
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
		if l, ok := q.subqueues.all.Get(m.subqueue.get()); ok && m.flags&flagReserved != 0 {
			leased[l.tenant]++
		}
		return true
	})
	return leased
}
