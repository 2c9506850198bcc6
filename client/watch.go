package client

import (
	"container/list"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/api"
)

// A take (Conn.Take) writes a log entry even if it gets nothing, so polling an empty queue would fill
// the log. Therefore it first sends a Watch, a read that the leader answers when messages are ready.
//
// The callers that wait for one queue share one Watch, which says how many messages they want together.
// The leader answers with the number that it has for them. The client wakes the oldest callers until
// they want at least that number, and watches again for the others. For example, three callers want 10
// messages each, and the leader answers 12. The first two are woken and take, and the third keeps
// waiting.
//
// If a take has just left ready messages in its queue (a backlog), the next take skips the Watch,
// unless other callers wait.
//
// The shared Watch cannot see that a take with an attempt ID would repeat an earlier one. So such a take
// asks for that by itself: before it waits, and afterwards, because the earlier one may have waited too.
// Meanwhile the leader's answers to the shared Watch name the takes that can be repeated.

const (
	// watchSettled is how long a caller must have waited with an unanswered Watch, before the silence
	// means that the queue is empty. A node without a leader refuses a Watch sooner.
	watchSettled = time.Second
	// backlogLife is how long after a take that left messages the next take needs no Watch.
	backlogLife = time.Second
	backlogsMax = 4096 // queues for which that is remembered
	// watchLinger is how long a Watch stays without callers, because a worker polls again at once. Then
	// it is withdrawn: the leader would wake it instead of the Watch of another client.
	watchLinger = 100 * time.Millisecond

	maxWatchWait = api.MaxWatchMillis * time.Millisecond

	// maxAttemptAsks limits the unanswered Watches with an attempt ID in a shard. Further takes wait for their turn,
	// because thousands of long polls may end together.
	maxAttemptAsks = maxRPCs / 4
)

// errNodeStops ends the waiting watches at a node that has asked its clients to leave.
var errNodeStops = errors.New("the node stops")

// watches has the callers of a Conn that wait for messages to take.
type watches struct {
	conn *Conn

	mu       sync.Mutex
	queues   map[string]*queueWatch // each has a goroutine; at most api.MaxWatches
	backlogs map[string]time.Time   // by queue: when a take has left messages
}

// queueWatch has the callers that wait for one queue. The mutex of watches guards it.
type queueWatch struct {
	queue   string
	waiters list.List   // of *waiter, oldest first
	wanted  int         // messages that the callers want together
	linger  *time.Timer // runs while no caller waits; nil: it has not run yet

	// Of the unanswered Watch.
	sentAt   time.Time          // when it was last sent; zero: not yet
	withdraw context.CancelFunc // ends the wait for its answer; nil between two Watches
}

// waiter is a caller that waits for want messages.
type waiter struct {
	watch *queueWatch
	place *list.Element // nil: it no longer waits
	want  int
	id    string      // its attempt ID, or ""
	woken chan wakeUp // capacity 1
}

type wakeUp struct {
	ready bool // the caller should take now
	err   error
}

func newWatches(c *Conn) *watches {
	return &watches{conn: c, queues: map[string]*queueWatch{}, backlogs: map[string]time.Time{}}
}

// awaitMessages waits until a take is worth a log entry. It returns true when the take would get
// something or the queue is gone, and false when end has passed or the node stops. After end it only
// asks. The caller has checked the machine version.
func (c *Conn) awaitMessages(ctx context.Context, queue string, o *TakeOptions, end time.Time) (ready bool, err error) {
	s, want := c.watches, max(1, o.Max)
	if s.hasBacklog(queue) {
		return true, nil
	}
	if ready, err := s.askForAttempt(ctx, queue, o); ready || err != nil {
		return ready, err
	}
	wait := time.Until(end)
	if wait <= 0 {
		return s.ask(ctx, queue, want)
	}
	w, err := s.join(queue, want, o.AttemptID)
	if err != nil {
		return false, err
	}
	timer := time.NewTimer(wait)
	defer timer.Stop()
	stops := false
	select {
	case up := <-w.woken:
		return s.afterWakeUp(ctx, queue, o, up)
	case <-o.stop:
		stops = true
	case <-ctx.Done():
		s.leave(w)
		return false, localError(api.CodeTimeout, "take", queue, "", ctxError(ctx))
	case <-timer.C:
	}
	waited, sentAt := s.leave(w)
	if !waited { // it was woken just as the time ran out
		return s.afterWakeUp(ctx, queue, o, <-w.woken)
	}
	if ready, err := s.askForAttempt(ctx, queue, o); ready || err != nil || stops {
		return ready, err
	}
	// An unanswered Watch means an empty queue only if it has been at a node for long enough.
	tooShort := sentAt.IsZero() || min(wait, time.Since(sentAt)) < watchSettled
	// Without a node name there is no connection, and the silence says nothing either.
	if tooShort || c.shardConnOf(queue).nodeName() == "" {
		return s.ask(ctx, queue, want)
	}
	return false, nil
}

// afterWakeUp returns the result of awaitMessages for a caller that was woken. If its node stops, an empty answer
// must not hide an earlier take with its attempt ID.
func (s *watches) afterWakeUp(ctx context.Context, queue string, o *TakeOptions, up wakeUp) (ready bool, err error) {
	if up.ready || up.err != nil {
		return up.ready, up.err
	}
	return s.askForAttempt(ctx, queue, o)
}

// askForAttempt reports whether a take with an attempt ID would get messages now. It is false without an ID.
func (s *watches) askForAttempt(ctx context.Context, queue string, o *TakeOptions) (ready bool, err error) {
	if o.AttemptID == "" {
		return false, nil
	}
	ctx, cancel := s.conn.bounded(ctx)
	defer cancel()
	asks := s.conn.shardConnOf(queue).attemptAsks
	select {
	case asks <- struct{}{}:
		defer func() { <-asks }()
	case <-ctx.Done():
		return false, localError(api.CodeTimeout, "take", queue, "", ctxError(ctx))
	}
	r, err := s.send(ctx, transport.Watch{Queue: queue, Want: uint32(max(1, o.Max)), AttemptID: o.AttemptID}, nil)
	return r.Messages > 0 || r.Gone, err
}

// ask reports whether a take is worth a log entry now.
func (s *watches) ask(ctx context.Context, queue string, want int) (ready bool, err error) {
	m := transport.Watch{Queue: queue, Want: uint32(want)}
	if !s.conn.opts.fixed {
		r, err := s.send(ctx, m, nil)
		return r.Messages > 0 || r.Gone, err
	}
	if !s.conn.window.isEmpty() { // a Watch would overtake the publishes on other channels of a gateway's client
		return true, nil
	}
	// A gateway must report the lock of an empty queue too.
	m.Session = s.conn.owner.current().id
	r, err := s.send(ctx, m, nil)
	return err == nil && !r.Unlocked, err
}

// send sends a Watch, also again after a failover, and returns its answer. If w is not nil, the Watch
// waits for the callers of w.
func (s *watches) send(ctx context.Context, m transport.Watch, w *queueWatch) (r transport.WatchReply, err error) {
	err = s.conn.routed(ctx, func() error {
		payload, err := s.conn.shardConnOf(m.Queue).roundTrip(ctx, &rpc{
			op: transport.OpWatch, name: "take", resource: m.Queue, repeat: true, waits: w != nil,
			// body runs for each send, so a Watch that is sent again has what the callers want by then.
			body: func(group uint32) []byte {
				m.Group = group
				if w != nil {
					s.complete(&m, w)
				}
				return m.AppendTo(nil)
			},
		})
		if err != nil {
			return err
		}
		var reply transport.QueryReply
		if err = reply.Decode(payload); err == nil {
			err = transport.Unmarshal(reply.Body, &r)
		}
		if err != nil {
			return about(err, "take", m.Queue)
		}
		return nil
	})
	return r, err
}

// complete fills in the longest wait, and what the callers want at the moment when a Watch is sent.
func (s *watches) complete(m *transport.Watch, w *queueWatch) {
	s.mu.Lock()
	defer s.mu.Unlock()
	w.sentAt = time.Now()
	m.WaitMs, m.Want = api.MaxWatchMillis, uint32(w.wanted)
}

// join adds a caller to those that wait for a queue.
func (s *watches) join(queue string, want int, attemptID string) (*waiter, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	q := s.queues[queue]
	if q == nil {
		if len(s.queues) >= api.MaxWatches {
			return nil, errorf(api.CodeLimit, "take", queue, "takes of this connection wait for %d queues already", len(s.queues))
		}
		q = &queueWatch{queue: queue}
		if !s.conn.shardConns.spawn(func() { s.run(q) }) {
			return nil, closedError("take", queue)
		}
		s.queues[queue] = q
	}
	w := &waiter{watch: q, want: want, id: attemptID, woken: make(chan wakeUp, 1)}
	w.place = q.waiters.PushBack(w)
	q.wanted += want
	if q.linger != nil {
		q.linger.Stop()
	}
	return w, nil
}

// leave removes a caller, and reports whether it was still waiting; otherwise it has been woken. sentAt
// is when the Watch of its queue was sent.
func (s *watches) leave(w *waiter) (waited bool, sentAt time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if w.place == nil {
		return false, sentAt
	}
	q := w.watch
	q.remove(w)
	if q.waiters.Len() == 0 {
		q.linger = time.AfterFunc(watchLinger, func() { s.endIdle(q) })
	}
	return true, q.sentAt
}

// endIdle withdraws the Watch of a queue for which no caller waits.
func (s *watches) endIdle(q *queueWatch) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if q.waiters.Len() == 0 && q.withdraw != nil {
		q.withdraw()
	}
}

func (q *queueWatch) remove(w *waiter) {
	q.waiters.Remove(w.place)
	w.place = nil
	q.wanted -= w.want
}

// run keeps a Watch at the leader as long as callers wait for a queue.
func (s *watches) run(q *queueWatch) {
	for {
		// The leader answers within maxWatchWait. The request timeout is added for reaching it.
		ctx, cancel := context.WithTimeout(context.Background(), maxWatchWait+s.conn.opts.requestTimeout)
		if !s.begin(q, cancel) {
			cancel()
			return
		}
		r, err := s.send(ctx, transport.Watch{Queue: q.queue}, q)
		// The Watch was withdrawn, or no leader answered. That is no error for the callers, who have their own time
		// limits. The empty answer wakes none of them, and the loop watches again if any is left.
		if err != nil && ctx.Err() != nil {
			err = nil
			s.withdrawAtNode(q.queue)
		}
		cancel()
		s.answer(q, r, err)
	}
}

// begin prepares the next Watch. If no caller is left, it removes the queue and returns false.
func (s *watches) begin(q *queueWatch, withdraw context.CancelFunc) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if q.waiters.Len() == 0 {
		delete(s.queues, q.queue)
		return false
	}
	q.withdraw = withdraw
	return true
}

// withdrawAtNode ends the waiting Watch of a queue at the node, by replacing it with one that wants
// nothing.
func (s *watches) withdrawAtNode(queue string) {
	ctx, cancel := context.WithTimeout(s.conn.ctx, watchSettled)
	defer cancel()
	_, _ = s.send(ctx, transport.Watch{Queue: queue}, nil) // otherwise it ends with its link or its wait
}

// answer wakes the callers for which the leader has messages, or all if the Watch has ended otherwise.
func (s *watches) answer(q *queueWatch, r transport.WatchReply, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	q.sentAt, q.withdraw = time.Time{}, nil
	// If the queue is gone, the callers are woken as ready, so that their takes report that.
	all, up := r.Gone || err != nil, wakeUp{ready: err == nil, err: err}
	if errors.Is(err, errNodeStops) {
		up.err = nil // the takes return without messages and without an error
	}
	for place := q.waiters.Front(); place != nil && len(r.Repeatable) > 0; {
		w := place.Value.(*waiter)
		place = place.Next()
		if _, found := slices.BinarySearch(r.Repeatable, w.id); found {
			q.remove(w)
			w.woken <- up
		}
	}
	left := int(r.Messages)
	for q.waiters.Len() > 0 && (all || left > 0) {
		w := q.waiters.Front().Value.(*waiter)
		q.remove(w)
		left -= w.want
		w.woken <- up
	}
}

// took notes whether the next take of a queue will probably get messages.
func (s *watches) took(queue string, more bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !more {
		delete(s.backlogs, queue)
		return
	}
	// A forgotten backlog costs only one Watch, so a full map is simply emptied.
	if _, known := s.backlogs[queue]; !known && len(s.backlogs) >= backlogsMax {
		clear(s.backlogs)
	}
	s.backlogs[queue] = time.Now()
}

// hasBacklog reports whether a take has just left messages in a queue, and no other caller waits for them.
func (s *watches) hasBacklog(queue string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	at, ok := s.backlogs[queue]
	return ok && time.Since(at) < backlogLife && s.queues[queue] == nil
}
