//go:build e2e && linux

package overload

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
)

const (
	heldQueue = "held"
	// heldProducers publish heldBytes each, which together is more than a node has.
	heldProducers, heldBytes = 20, 15_000_000
	// A publisher counts as blocked when it has waited for blockedFor.
	blockedFor = 2 * time.Second
	// heldAcks are several times the credit of a worker.
	heldAcks = 5000
)

// blockedWorker returns a load in which producers wait for a held queue, and so does its only worker, which
// publishes and consumes on one connection. The worker's acks must pass its publishes, because only they end the hold.
func blockedWorker(size int) func(*scene) {
	return func(s *scene) {
		body, messages := bodyOf(size), heldBytes/size
		began := time.Now()
		log := func(step string) { s.t.Logf("%v: %s", time.Since(began).Round(time.Second/10), step) }
		stopFilling := s.hold()
		defer stopFilling()
		log("the queue is held")

		worker, err := s.connect(dial)
		require.NoError(s.t, err)
		var received, batches, produced, finished atomic.Int64
		working, work := context.WithCancel(s.ctx)
		defer work()
		s.background(func() error {
			return worker.consume(s.ctx, heldQueue, func([]byte) {
				received.Add(1)
				<-working.Done()
			})
		})
		s.await(&received, 1)
		s.each(heldProducers, func(int) error {
			l, err := s.connect(dial)
			if err == nil {
				s.background(func() error {
					defer produced.Add(1)
					return l.publish(s.ctx, heldQueue, body, messages)
				})
			}
			return err
		})
		s.background(func() (err error) {
			for ; err == nil && working.Err() == nil; batches.Add(1) {
				err = worker.publish(s.ctx, heldQueue, body, messages) // more than the pool gives to one connection
			}
			if err == nil {
				finished.Add(1)
			}
			return err
		})
		for before := int64(-1); batches.Load() > before; time.Sleep(blockedFor) {
			before = batches.Load()
		}
		require.Zero(s.t, produced.Load()+finished.Load(), "publishers that were not held: %v", context.Cause(s.ctx))
		log("all publishers are blocked")

		stopFilling()
		work()
		s.awaitAcks(heldAcks)
		log("the acks are stored")
		s.await(&finished, 1)
		log("the worker's publishes are accepted")
	}
}

// hold fills heldQueue until even its workers are refused, and keeps it so until stop is called.
func (s *scene) hold() (stop func()) {
	require.NoError(s.t, s.admin.CreateQueue(s.ctx, heldQueue, client.QueueSettings{}))
	conn := s.cluster.Dial(s.t, client.WithoutRetryBusy())
	filling, stop := context.WithCancel(s.ctx)
	_, err := conn.Consume(filling, heldQueue, func(context.Context, *client.Delivery) error {
		<-filling.Done() // it only makes the connection a worker
		return nil
	}, client.WithPrefetch(1))
	require.NoError(s.t, err)
	var refusals atomic.Int64
	s.background(func() error {
		batch := make([]client.Message, 1000)
		for n := 0; filling.Err() == nil; n++ {
			for i := range batch { // groups and times take the most memory
				batch[i] = client.Message{GroupKey: fmt.Sprint(n, ".", i), TTL: time.Hour}
			}
			results, err := conn.PublishBatch(s.ctx, heldQueue, batch)
			if err == nil {
				err = results[0].Err
			}
			if errors.Is(err, client.ErrBusy) && strings.Contains(err.Error(), "is held") {
				refusals.Add(1)
				time.Sleep(100 * time.Millisecond)
			} else if err != nil {
				return err // also for an alarm
			}
		}
		return nil
	})
	s.await(&refusals, 3)
	return stop
}

// awaitAcks waits until the cluster has stored so many acks for heldQueue.
func (s *scene) awaitAcks(want uint64) {
	for acked := uint64(0); acked < want; time.Sleep(50 * time.Millisecond) {
		require.NoError(s.t, context.Cause(s.ctx), "%d of %d acks are stored", acked, want)
		if q, err := s.admin.Queue(s.ctx, heldQueue); s.ctx.Err() == nil {
			require.NoError(s.t, err)
			acked = q.Acked
		}
	}
}
