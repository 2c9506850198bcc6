//go:build linux && e2e

package jepsen

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/time/rate"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	breakerQueue = "breaker"
	// breakerTrips is the number of consecutive downstream failures that open the
	// breaker.
	breakerTrips = 5
	// breakerHolds is the prefetch of the consumer: more than a round of probes, so
	// that only the breaker limits the probes.
	breakerHolds = 16
	breakerFirst = 30 // messages before it opens
	breakerMore  = 5  // and while it is open
)

var (
	errProvider = errors.New("the provider is down")
	errOwn      = errors.New("this one is bad")
)

// breakerUnderKills tests a queue whose consumers need a service that fails. The
// breaker opens. Then only probes are delivered and no failure is counted, also after
// a change of leader. A probe that is not settled does not stop the next one, and the
// first ack closes the breaker.
func breakerUnderKills(s *scene) {
	// A failure that counted would dead-letter the message at once.
	s.createQueue(breakerQueue, client.QueueSettings{
		Breaker: true, FailureLimit: 1, Retry: client.RetryPolicy{Kind: client.RetryImmediate},
	})
	s.begins()
	s.pulse()
	b := &broken{scene: s, calls: make(chan call, breakerHolds), sent: newLedger()}
	s.consume(s.connect(0), breakerQueue, b.handle,
		client.WithConcurrency(breakerHolds), client.WithPrefetch(breakerHolds))
	cycles := 0
	for range s.work(10, func() bool { return cycles > 0 }) {
		cycles++
		b.trip()
		b.stayOpen()
		b.repair()
	}
	q := s.queue(breakerQueue)
	require.EqualValues(s.t, len(b.sent.sent), q.Acked)
	require.Zero(s.t, q.Dead, "failures that counted while the breaker was open")
	require.Empty(s.t, few(b.sent.misplaced(b.good)), "worked on")
	s.finished("%d times the breaker opened, %d probes failed, %d messages all done in the end",
		cycles, b.vain, len(b.good))
}

// pulse publishes a message now and then until the scene is over. In an idle group
// the clock of leases and breakers is written to the log only every 10 s, and a new
// leader continues from the last written time: if leaders died more often than that,
// the clock would stand still.
func (s *scene) pulse() {
	const queue = "breaker-pulse"
	s.createQueue(queue, client.QueueSettings{MaxMessages: 1, Overflow: client.OverflowDropNew})
	c := s.connect(1)
	ctx, cancel := context.WithCancel(s.ctx)
	over := make(chan struct{})
	go func() {
		defer close(over)
		pace := rate.NewLimiter(10, 1)
		for pace.Wait(ctx) == nil {
			if _, err := c.Publish(ctx, queue, client.Message{}); err != nil && ctx.Err() == nil {
				s.t.Errorf("pulse: %v", err)
				return
			}
		}
	}()
	s.t.Cleanup(func() { cancel(); <-over })
}

// broken is a service whose calls succeed or fail one by one, as the test decides.
type broken struct {
	*scene
	calls chan call
	sent  *ledger
	good  []string    // successful calls
	vain  uint64      // probes that failed
	down  atomic.Bool // calls fail at once
}

// call is a message that a handler processes until the test ends the call.
type call struct {
	text string
	end  chan<- error
}

func (b *broken) handle(ctx context.Context, d *client.Delivery) error {
	if b.down.Load() {
		return client.Downstream(errProvider)
	}
	end := make(chan error, 1)
	b.calls <- call{string(d.Body), end} // has room for all handlers
	select {
	case err := <-end:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func (b *broken) publish(n int) {
	b.t.Helper()
	var ms []client.Message
	for i := range n {
		ms = append(ms, client.Message{Body: fmt.Append(nil, len(b.sent.sent)+i)})
	}
	results, err := b.admin.PublishBatch(b.ctx, breakerQueue, ms)
	require.NoError(b.t, err)
	for i, r := range results {
		require.NoError(b.t, r.Err)
		b.sent.note(string(ms[i].Body), nil)
	}
}

// next waits for a call of the service.
func (b *broken) next() call {
	b.t.Helper()
	select {
	case c := <-b.calls:
		return c
	case <-b.ctx.Done():
		require.NoError(b.t, b.ctx.Err(), "waiting for a call")
	}
	return call{}
}

func (b *broken) succeed(c call) {
	b.good = append(b.good, c.text)
	c.end <- nil
}

func (b *broken) state() client.BreakerState { return b.queue(breakerQueue).Breaker.State }

// trip lets calls fail until the breaker opens. Calls that are still running then
// fail with an error of the message itself, not of the service.
func (b *broken) trip() {
	b.t.Helper()
	b.publish(breakerFirst)
	for range breakerTrips {
		b.next().end <- client.Downstream(errProvider)
	}
	b.await(func() bool { return b.state() != client.BreakerClosed }, "the breaker to open")
	b.down.Store(true)
	b.await(func() bool {
		for {
			select {
			case c := <-b.calls:
				c.end <- errOwn
				continue
			default:
			}
			return b.queue(breakerQueue).Leased == 0
		}
	}, "the end of what runs")
	b.publish(breakerMore)
}

// stayOpen checks the breaker until another node leads, and a pause was seen after that. All probes fail.
func (b *broken) stayOpen() {
	b.t.Helper()
	before, began := b.failovers(), time.Now()
	first := b.queue(breakerQueue)
	var probes uint64
	b.await(func() bool {
		since := b.failovers()
		q := b.queue(breakerQueue)
		require.NotEqual(b.t, client.BreakerClosed, q.Breaker.State, "no message was acked")
		probes = q.Delivered - first.Delivered
		require.LessOrEqual(b.t, probes, probesWithin(time.Since(began), first.Breaker.OpenFor), "delivered while the breaker was open")
		return b.watch(q) && since > before
	}, "an open breaker to outlast its leader")
	b.vain += probes
}

// probesWithin returns the most probes that fit into a time: one at once, and one after each pause.
func probesWithin(d, firstPause time.Duration) uint64 {
	n := uint64(1)
	for pause := firstPause; pause <= d; n++ {
		d -= pause
		pause = time.Duration(api.NextProbePause(uint32(pause.Milliseconds()), false)) * time.Millisecond
	}
	return n
}

// watch checks the queue during a pause of the breaker. It returns false if the pause did not
// last from the status first until the end of the check, or a probe was still leased.
func (b *broken) watch(first client.QueueInfo) (open bool) {
	b.t.Helper()
	why := b.why()
	var there []client.BrowsedMessage
	for m, err := range b.admin.Browse(b.ctx, breakerQueue, client.Filter{}) {
		require.NoError(b.t, err)
		there = append(there, m)
	}
	last := b.queue(breakerQueue)
	if first.Breaker.State != client.BreakerOpen || last.Breaker.State != client.BreakerOpen || first.Leased > 0 || last.Delivered != first.Delivered {
		return false
	}
	require.Equal(b.t, len(b.sent.sent)-len(b.good), len(there), "messages that are there")
	for _, m := range there {
		require.Equal(b.t, client.Ready, m.State, "%s is %s", m.ID, m.State)
		require.Zero(b.t, m.Failures, "%s failed while the breaker was open", m.ID)
	}
	require.Contains(b.t, why, "breaker_open", "why nothing is delivered")
	return true
}

// why returns the leader's reasons for not delivering.
func (b *broken) why() (kinds []string) {
	b.t.Helper()
	b.await(func() bool {
		kinds = nil
		e, err := b.admin.Explain(b.ctx, breakerQueue)
		require.NoError(b.t, err)
		for _, r := range e.Reasons {
			kinds = append(kinds, r.Kind)
		}
		return !slices.Contains(kinds, "no_leader")
	}, "an explanation by a leader")
	return kinds
}

// repair makes the service work again. The first probe hangs and the second succeeds. Then the
// breaker is closed, and the remaining messages are processed.
func (b *broken) repair() {
	b.t.Helper()
	began, pause := time.Now(), b.queue(breakerQueue).Breaker.OpenFor
	b.down.Store(false)
	hung, second := b.next(), b.next()
	q := b.queue(breakerQueue)
	require.NotEqual(b.t, client.BreakerClosed, q.Breaker.State)
	// Each round may double the one before, and more may follow the second after short pauses.
	require.LessOrEqual(b.t, q.Leased, max(1+2+4, 1+probesWithin(time.Since(began), pause)), "only probes are leased")
	b.succeed(second)
	b.await(func() bool { return b.state() == client.BreakerClosed }, "one ack to close the breaker")
	b.succeed(hung)
	b.await(func() bool {
		for {
			select {
			case c := <-b.calls:
				b.succeed(c)
				continue
			case <-time.After(time.Millisecond):
			}
			return left(b.queue(breakerQueue)) == 0
		}
	}, "the rest")
	require.Equal(b.t, client.BreakerClosed, b.state())
}
