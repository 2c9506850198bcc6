//go:build linux && upgrade && e2e

package jepsen

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
)

const (
	failingQueue   = "failing" // failures open its breaker
	heldQueue      = "held"    // an operator opens its breaker
	breakerBacklog = 40        // messages in each of them
)

// openBreakers are two queues that go through an upgrade with a backlog behind an open circuit breaker. The
// checks leave it to the machine version when and how a breaker probes.
type openBreakers struct {
	*stage
	heldWorker *ackingWorker // waits through the whole upgrade
}

// openBreakers creates and fills both queues, and opens their breakers.
func (s *stage) openBreakers() *openBreakers {
	s.t.Helper()
	b := &openBreakers{stage: s}
	for _, queue := range []string{failingQueue, heldQueue} {
		require.NoError(s.t, s.admin.CreateQueue(s.ctx, queue, client.QueueSettings{Breaker: true, FailureLimit: 10}))
		for n := range breakerBacklog {
			_, err := s.admin.Publish(s.ctx, queue, client.Message{Body: fmt.Append(nil, n)})
			require.NoError(s.t, err)
		}
	}
	require.NoError(s.t, s.admin.OpenBreaker(s.ctx, heldQueue))
	b.heldWorker = b.startWorker(heldQueue)
	b.failUntilOpen()
	return b
}

// failUntilOpen nacks the messages of the failing queue, at least one, until its breaker is open.
func (b *openBreakers) failUntilOpen() {
	b.t.Helper()
	b.await(func() bool {
		taken, err := b.admin.Take(b.ctx, failingQueue, client.TakeOptions{Wait: time.Second})
		require.NoError(b.t, err)
		if len(taken) == 0 {
			return false
		}
		errs, err := b.admin.Settle(b.ctx, taken[0].Handle.Nack(client.WithError("the provider is down")))
		require.NoError(b.t, errors.Join(append(errs, err)...))
		return b.info(failingQueue).Breaker.State == client.BreakerOpen
	}, "failures that open the breaker")
}

// requireWaiting requires that no breaker has closed, and that all messages are still in their queues.
func (b *openBreakers) requireWaiting() {
	b.t.Helper()
	q := b.info(failingQueue)
	require.Contains(b.t, []client.BreakerState{client.BreakerOpen, client.BreakerHalfOpen}, q.Breaker.State)
	require.False(b.t, q.Breaker.ByHand)
	require.EqualValues(b.t, breakerBacklog, left(q))
	b.requireHeld()
}

func (b *openBreakers) requireHeld() {
	b.t.Helper()
	q := b.info(heldQueue)
	require.Equal(b.t, client.BreakerOpen, q.Breaker.State)
	require.True(b.t, q.Breaker.ByHand)
	require.EqualValues(b.t, breakerBacklog, q.Ready)
	require.NoError(b.t, b.heldWorker.consumer.Err())
	require.Zero(b.t, b.heldWorker.count(), "delivered while the breaker was open by hand")
}

// finish requires that the failing queue delivers all messages once a worker acks them, and the held one only
// after its breaker is closed by hand.
func (b *openBreakers) finish() {
	b.t.Helper()
	b.awaitAcked(failingQueue, b.startWorker(failingQueue))
	b.requireHeld()
	require.NoError(b.t, b.admin.CloseBreaker(b.ctx, heldQueue))
	b.awaitAcked(heldQueue, b.heldWorker)
}

func (b *openBreakers) awaitAcked(queue string, w *ackingWorker) {
	b.t.Helper()
	b.await(func() bool { return left(b.info(queue)) == 0 }, "the backlog of "+queue)
	require.NoError(b.t, w.consumer.Stop(b.ctx))
	q := b.info(queue)
	require.Equal(b.t, breakerBacklog, w.count(), "different messages of %s", queue)
	require.EqualValues(b.t, breakerBacklog, q.Acked, queue)
	require.Zero(b.t, q.Dead, queue)
	require.Equal(b.t, client.BreakerClosed, q.Breaker.State, queue)
}

func (b *openBreakers) info(queue string) client.QueueInfo {
	b.t.Helper()
	q, err := b.admin.Queue(b.ctx, queue)
	require.NoError(b.t, err)
	return q
}

// ackingWorker is a consumer that acks every message.
type ackingWorker struct {
	consumer *client.Consumer

	mu     sync.Mutex
	bodies map[string]bool
}

func (b *openBreakers) startWorker(queue string) *ackingWorker {
	b.t.Helper()
	w := &ackingWorker{bodies: map[string]bool{}}
	var err error
	w.consumer, err = b.dial(b.cluster.URL(1)).Consume(b.ctx, queue, w.handle)
	require.NoError(b.t, err)
	return w
}

func (w *ackingWorker) handle(_ context.Context, d *client.Delivery) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.bodies[string(d.Body)] = true
	return nil
}

// count returns the number of different messages that the worker has got.
func (w *ackingWorker) count() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.bodies)
}
