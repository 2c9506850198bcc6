//go:build linux && e2e

package jepsen

import (
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
)

const (
	lagQueue  = "laggard"
	lagCredit = 4
	// lagTaken is how many messages a laggard takes before it stops: several times
	// its credit, so that the credit has to be renewed.
	lagTaken = 3 * lagCredit
	// lagBatch is the number of messages published while the laggard takes none:
	// many times its credit, so that any excess is visible.
	lagBatch = 20 * lagCredit
)

// laggard is a consumer without acks that repeatedly stops taking messages. Beside
// it a consumer with acks takes all that it can get. While the laggard takes
// nothing, it is assigned no more than its credit; the other consumer gets the
// remaining messages. The credit begins again when the laggard's session is attached
// again, because the messages assigned before count as taken.
type laggard struct {
	*scene
	conn       *client.Conn
	took, more chan struct{} // took: a message was taken; more: the laggard may take another one
	idle       bool          // the laggard waits for more
	came       *arrivals
	attached   attachments
	cut        atomic.Int64 // lost connections

	mu     sync.Mutex
	others map[client.MessageID]bool // messages of the other consumer

	sent            int
	steady, crossed int // pauses of the laggard without an attachment, and with one
}

// laggardUnderKills runs until the laggard has paused with and without an attachment.
func laggardUnderKills(s *scene) {
	l := &laggard{scene: s, took: make(chan struct{}), more: make(chan struct{}),
		came: &arrivals{times: map[client.MessageID]int{}}, others: map[client.MessageID]bool{}}
	s.createQueue(lagQueue, client.QueueSettings{})
	s.begins()
	l.conn = s.connect(0, client.WithLogger(slog.New(&l.attached)), client.WithStateFunc(func(state client.State, _ error) {
		if state == client.Reconnecting {
			l.cut.Add(1)
		}
	}))
	s.consume(s.connect(1), lagQueue, func(_ context.Context, d *client.Delivery) error {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.others[d.ID] = true
		return nil
	})
	ctx, cancel := context.WithCancel(s.ctx)
	var taking sync.WaitGroup
	defer taking.Wait()
	defer cancel()
	before := l.upsets()
	taking.Go(func() { l.take(ctx) })
	for range s.work(20, func() bool { return l.steady > 0 && l.crossed > 0 }) {
		l.catchUp()
		l.waitAndSee()
	}
	require.NotZero(s.t, l.attached.n.Load(), "attachments in its log")
	share := l.share()
	require.EqualValues(s.t, l.sent, s.queue(lagQueue).Acked, "assigned, or acked by the other")
	require.Empty(s.t, few(l.came.wrong(share, lagMax(l.upsets()-before))))
	s.finished("a laggard took %d of %d messages, and what it had no credit for went to another; %d of %d times nothing upset it",
		len(l.came.times), l.sent, l.steady, l.steady+l.crossed)
}

// take takes messages one at a time: it reports each on took, and waits for more.
func (l *laggard) take(ctx context.Context) {
	for d, err := range l.conn.Messages(ctx, lagQueue, client.WithoutAcks(), client.WithPrefetch(lagCredit)) {
		if err != nil {
			if ctx.Err() == nil {
				l.t.Errorf("take: %v", err)
			}
			return
		}
		l.came.take(d)
		select {
		case l.took <- struct{}{}:
		case <-ctx.Done():
			return
		}
		select {
		case <-l.more:
		case <-ctx.Done():
			return
		}
	}
}

// catchUp lets the laggard take lagTaken messages and then stop.
func (l *laggard) catchUp() {
	l.t.Helper()
	for range lagTaken {
		if l.idle {
			select {
			case l.more <- struct{}{}:
			case <-l.ctx.Done():
				require.NoError(l.t, l.ctx.Err())
			}
		}
		for l.idle = false; !l.idle; {
			select {
			case <-l.took:
				l.idle = true
			default:
				l.publish(l.admin, lagCredit)
			}
		}
	}
}

// waitAndSee publishes while the laggard takes nothing, and checks how many messages
// are assigned to it.
func (l *laggard) waitAndSee() {
	l.t.Helper()
	l.publish(l.conn, 1)
	upsets, share := l.upsets(), l.share()
	l.publish(l.admin, lagBatch)
	share = l.share() - share
	l.publish(l.conn, 1) // through the laggard's session: all earlier attachments were answered
	if upsets = l.upsets() - upsets; upsets == 0 {
		l.steady++
	} else {
		l.crossed++
	}
	require.LessOrEqual(l.t, share, lagMax(upsets), "assigned to who takes nothing, after %d upsets", upsets)
}

// lagMax returns how many messages may be assigned to a laggard. Each upset may have
// attached its session twice, because the first response may have been lost.
func lagMax(upsets int) int { return lagCredit * (1 + 2*upsets) }

// upsets counts the events that may have attached the laggard's session or detached
// it.
func (l *laggard) upsets() int {
	l.t.Helper()
	return int(l.attached.n.Load()) + int(l.cut.Load()) + int(l.term())
}

// share returns how many messages were assigned to the laggard so far. It waits
// until the queue is empty; then these are the messages that the other consumer did
// not get.
func (l *laggard) share() int {
	l.t.Helper()
	var q client.QueueInfo
	l.await(func() bool { q = l.queue(lagQueue); return left(q) == 0 }, lagQueue+" to be empty")
	l.mu.Lock()
	defer l.mu.Unlock()
	return int(q.Acked) - len(l.others)
}

func (l *laggard) publish(c *client.Conn, n int) {
	l.t.Helper()
	results, err := c.PublishBatch(l.ctx, lagQueue, make([]client.Message, n))
	require.NoError(l.t, err)
	for _, r := range results {
		require.NoError(l.t, r.Err)
	}
	l.sent += n
}

// attachments counts the attachments of a client's session, from its log.
type attachments struct{ n atomic.Int64 }

func (a *attachments) Enabled(context.Context, slog.Level) bool { return true }

func (a *attachments) Handle(_ context.Context, r slog.Record) error {
	if strings.HasPrefix(r.Message, "session attached") {
		a.n.Add(1)
	}
	return nil
}

func (a *attachments) WithAttrs([]slog.Attr) slog.Handler { return a }
func (a *attachments) WithGroup(string) slog.Handler      { return a }

// term returns the leader's term, as soon as there is a leader.
func (s *scene) term() uint64 {
	s.t.Helper()
	_, group := s.cluster.AwaitLeader(s.t, s.admin)
	return group.Term
}

// arrivals are the messages that a consumer without acks received.
type arrivals struct {
	mu    sync.Mutex
	times map[client.MessageID]int
	odd   []string // problems of single deliveries
}

func (a *arrivals) take(d *client.Delivery) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.times[d.ID]++
	if d.Attempt != 1 || d.Redelivered || d.Token != 0 {
		a.odd = append(a.odd, fmt.Sprintf("%s has attempt %d and token %d", d.ID, d.Attempt, d.Token))
	}
}

// wrong returns the problems; up to lossMax messages may be missing.
func (a *arrivals) wrong(messages, lossMax int) []string {
	a.mu.Lock()
	defer a.mu.Unlock()
	wrong := a.odd
	for id, n := range a.times {
		if n > 1 {
			wrong = append(wrong, fmt.Sprintf("%s came %d times", id, n))
		}
	}
	if lost := messages - len(a.times); lost > lossMax || lost < 0 {
		wrong = append(wrong, fmt.Sprintf("%d of %d messages are missing, at most %d may be", lost, messages, lossMax))
	}
	return wrong
}

func TestArrivalsFindRepeatsAndLosses(t *testing.T) {
	a := &arrivals{times: map[client.MessageID]int{}}
	first := &client.Delivery{ID: client.MessageID{Index: 1}, Attempt: 1}
	a.take(first)
	require.Empty(t, a.wrong(3, 2))
	require.Equal(t, []string{"2 of 3 messages are missing, at most 1 may be"}, a.wrong(3, 1))
	require.Len(t, a.wrong(0, 1), 1, "more came than there were")
	a.take(&client.Delivery{ID: client.MessageID{Index: 2}, Attempt: 2, Token: 7, Redelivered: true})
	require.Equal(t, []string{"0-2-0 has attempt 2 and token 7"}, a.wrong(2, 0))
	a.odd = nil
	a.take(first)
	require.Equal(t, []string{"0-1-0 came 2 times"}, a.wrong(2, 0))
}
