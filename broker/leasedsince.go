package broker

import (
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/internal/rabbit/celery"
	"github.com/ferrymq/ferrymq/transport/record"
)

// Lists and metrics show since when a consumer has had its oldest unacked message, so that an operator can
// find a worker that hangs. Normally that is the start of its oldest lease (leasestarts.go).
//
// Celery is the exception. A Celery worker takes a task with an ETA (the time at which it should run) at
// once, and keeps it unacked until it is due, maybe for days. That is no sign of a hang, so such a task
// counts as leased only from its ETA on. The state does not have the ETA, so this file reads it from the
// messages whose leases are old.

const (
	etaAfter     = 5 * time.Second // younger leases count without a look at their messages
	etaLeasesMax = 256             // leases of one consumer that are looked at
	etasMax      = 1 << 16         // size of an etaCache
)

// queueLeasedSince is leasedSince for all consumers of a queue.
func (r *replica) queueLeasedSince(q *fsm.QueueCounts, now int64) int64 {
	began := r.leases.began(q.OldestToken, now)
	if !isOldLease(began, now) {
		return began
	}
	var holders []fsm.Holder
	more := false
	r.group.View(func(s fsm.View) { holders, more, _ = s.Consumers(q.Name, 0, pageMax) })
	if more { // too many consumers to read their messages, so ETAs are ignored
		return began
	}
	return r.leasedSince(holders, now)
}

// leasedSince returns since when consumers have had a message that is due, in Unix milliseconds, or 0 if
// they hold none. It may read from the disk, and must not be called within a View.
func (r *replica) leasedSince(holders []fsm.Holder, now int64) (since int64) {
	for i := range holders {
		began := r.leases.began(holders[i].OldestToken, now)
		// An ETA can only make the time later. So the messages are read only if this consumer could lower the
		// result.
		if isOldLease(began, now) && (since == 0 || began < since) {
			began = r.firstDue(holders[i].Serial, now)
		}
		since = earliest(since, began)
	}
	return since
}

func isOldLease(began, now int64) bool { return began != 0 && now-began >= etaAfter.Milliseconds() }

// firstDue is leasedSince for one consumer. It reads only the message of the oldest lease, unless that has an
// ETA. Then a later lease may have been due earlier, so it looks at up to etaLeasesMax.
func (r *replica) firstDue(serial uint64, now int64) (since int64) {
	var leased []fsm.HeldMessage
	r.group.View(func(s fsm.View) { leased = s.HeldBy(serial, 1) })
	if len(leased) > 0 && r.etas.of(&leased[0]) != 0 {
		r.group.View(func(s fsm.View) { leased = s.HeldBy(serial, etaLeasesMax) })
	}
	for i := range leased {
		began := r.leases.began(leased[i].Token, now)
		if since != 0 && began >= since { // this lease and all later ones began too late to change the result
			break
		}
		if due := max(began, r.etas.of(&leased[i])); due <= now { // a task that is not due yet does not count
			since = earliest(since, due)
		}
	}
	return since
}

// etaCache saves reading a leased message again for each list and each request for metrics.
type etaCache struct {
	mu      sync.Mutex
	byToken map[uint64]int64 // the ETA by the token of the lease; 0: the message has none
}

// of returns the ETA of a message in Unix milliseconds. It returns 0 if the message has none, is large,
// or cannot be read.
func (c *etaCache) of(m *fsm.HeldMessage) int64 {
	c.mu.Lock()
	eta, known := c.byToken[m.Token]
	c.mu.Unlock()
	if known || m.Body.Len() > record.SmallMax {
		return eta
	}
	data, err := m.Body.LoadOwn()
	if err != nil {
		return 0
	}
	headers, _ := record.EnvelopeHeaders(data)
	eta = celery.ETA(headers)

	c.mu.Lock()
	defer c.mu.Unlock()
	if c.byToken == nil || len(c.byToken) >= etasMax {
		c.byToken = map[uint64]int64{} // a full cache starts again, which also drops the settled leases
	}
	c.byToken[m.Token] = eta
	return eta
}
