package basic

import (
	"context"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/channel"
	"github.com/ferrymq/ferrymq/protocols/amqp/internal/frame"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	// getLease is the lease of a get. It belongs to no session, so it ends this long after its node is lost.
	getLease    = 30 * time.Second
	extendEvery = getLease / 3
	// maxGets limits the unacked gets of a channel.
	maxGets = 65536
)

// getter serves basic.get.
type getter struct {
	link      *channel.Link
	queues    Queues
	deliverer *deliverer
	leases    *takenLeases
	grouped   bool // a get has had a message of a message group
}

// take leases a message, behind the settles of earlier gets. It does not wait for their answers, so that an ack
// and the next get share an entry. An idle queue costs no entry, because the client asks the leader first.
// After a nack it does not ask, because the question would overtake the entry that forwards a dead letter.
func (g *getter) take(ctx context.Context, queue string, afterNack bool) (taken []client.Taken, _ error) {
	once := func() (err error) {
		taken, err = g.link.Client.Take(ctx, queue, client.TakeOptions{Lease: getLease, NoWatch: afterNack})
		return err
	}
	if err := g.leases.unsent.wait(ctx); err != nil {
		return nil, err
	}
	settling := g.leases.isSettling(queue)
	err := channel.WhileDetached(ctx, once)
	if err == nil && len(taken) == 0 && settling { // an ack that was not applied yet may free the next message
		if err = g.leases.unanswered.wait(ctx); err == nil {
			err = channel.WhileDetached(ctx, once)
		}
	}
	return taken, err
}

func (g *getter) get(ctx context.Context, m *frame.BasicGet, afterNack bool) error {
	from, err := sourceOf(g.link, g.queues, m.Queue)
	if err != nil {
		return err
	}
	if g.leases.count() >= maxGets {
		return frame.Errorf(frame.PreconditionFailed, "this channel has %d unacked messages from basic.get, which is its limit", maxGets)
	}
	taken, err := g.take(ctx, from.native, afterNack)
	if err != nil {
		return from.errorOf(g.link, err)
	}
	if len(taken) == 0 {
		g.link.Send(&frame.BasicGetEmpty{})
		return nil
	}
	t := &taken[0]
	g.leases.hold(t.Handle, from.native)
	g.grouped = g.grouped || t.GroupKey != ""
	if t.Attempt > 1 {
		from.counting = g.queues.Counting(ctx, from.native, nil)
	}
	c := from.contentOf(&t.Message, t.Attempt, t.Failures)
	answer := frame.BasicGetOk{
		Redelivered: t.Attempt > 1, Exchange: c.Exchange, RoutingKey: c.Key, MessageCount: uint32(min(t.Remaining, math.MaxUint32)),
	}
	g.deliverer.sendTaken(&answer, c.Properties, &from, t, m.NoAck)
	return nil
}

// takenLeases extends and settles the leases of a channel's gets.
type takenLeases struct {
	link       *channel.Link
	jobs       *jobTable
	unanswered *pending
	unsent     *pending    // settlements that a take could still overtake
	check      func(error) // gets the result of each settle

	mu      sync.Mutex
	leased  map[client.Handle]string // the queue of each lease
	timer   *time.Timer              // of the next extension; nil if none is planned
	queued  []client.Settlement
	ending  []*job // of the queued settlements
	sending bool   // a goroutine sends the queued settlements

	queuedFor, sentFor []string // the queues of the queued and of the sent settles
}

func (l *takenLeases) count() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.leased)
}

// isSettling reports whether a settle for a queue may be unanswered.
func (l *takenLeases) isSettling(queue string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Contains(l.queuedFor, queue) || slices.Contains(l.sentFor, queue)
}

// hold extends a lease from now on.
func (l *takenLeases) hold(h client.Handle, queue string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.leased == nil {
		l.leased = map[client.Handle]string{}
	}
	l.leased[h] = queue
	if l.timer == nil {
		l.timer = time.AfterFunc(extendEvery, l.extend)
	}
}

// forget no longer extends a lease.
func (l *takenLeases) forget(h client.Handle) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.leased, h)
}

func (l *takenLeases) extend() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.leased) == 0 {
		l.timer = nil
		return
	}
	if len(l.queued) < maxGets { // otherwise extensions would pile up while the cluster does not answer
		for h := range l.leased {
			l.queue(h.Extend(getLease))
		}
	}
	l.timer.Reset(extendEvery)
}

func (l *takenLeases) settle(u *unacked, how action) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.queuedFor = append(l.queuedFor, l.leased[u.handle])
	delete(l.leased, u.handle)
	if u.job != nil {
		l.ending = append(l.ending, u.job)
	}
	l.queue(how.settlementOf(u.handle))
}

// queue makes a goroutine send a settlement, with all that come while it waits for earlier ones. The
// mutex is held.
func (l *takenLeases) queue(s client.Settlement) {
	l.queued = append(l.queued, s)
	l.unanswered.add(1)
	l.unsent.add(1)
	if !l.sending {
		l.sending = true
		go l.send()
	}
}

func (l *takenLeases) send() {
	ctx := context.WithoutCancel(l.link.Context) // a closing connection still settles; the end of its client ends the call
	for list, jobs := l.next(); len(list) > 0; list, jobs = l.next() {
		for part := range slices.Chunk(list, api.MaxItems) {
			errs, _ := l.link.Client.Internal().SettleAndNotify(ctx, l.unsent.done, part...)
			for _, err := range errs {
				l.check(err)
			}
			l.unanswered.done(len(part))
		}
		for _, j := range jobs {
			l.jobs.remove(j)
		}
	}
}

// next returns the queued settlements and their jobs. If there are none, the goroutine must end.
func (l *takenLeases) next() (list []client.Settlement, jobs []*job) {
	l.mu.Lock()
	defer l.mu.Unlock()
	list, l.queued = l.queued, nil
	jobs, l.ending = l.ending, nil
	l.sentFor, l.queuedFor = l.queuedFor, l.sentFor[:0]
	l.sending = len(list) > 0
	return list, jobs
}

// stop ends the extensions.
func (l *takenLeases) stop() {
	l.mu.Lock()
	defer l.mu.Unlock()
	clear(l.leased)
	if l.timer != nil {
		l.timer.Stop()
	}
}
