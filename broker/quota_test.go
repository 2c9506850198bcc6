package broker

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/fsm/command"
)

// The consumers, gets and polls of AMQP and SQS are these three ways to receive.
func TestAQuotaIsDeliveredAndNotExceededAcrossElections(t *testing.T) {
	for way, wait := range map[string]time.Duration{"consumer": 0, "short polls": 0, "long polls": 20 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			s := &takeStage{stage: newStage(t, command.VersionServed)}
			var delivered, takes atomic.Int64
			s.near, s.far = s.dial(s.a), s.dial(s.b, countingTakes(&takes))
			_, err := s.near.CreateQueueWithOptions(t.Context(), "q", client.QueueSettings{Lease: time.Hour}, client.QueueOptions{DispatchQuota: client.PerMinute(12)})
			require.NoError(t, err)
			s.publish(50)
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			if way == "consumer" {
				_, err = s.far.Consume(ctx, "q", func(context.Context, *client.Delivery) error {
					delivered.Add(1)
					return nil
				})
				require.NoError(t, err)
			} else {
				go func() {
					for tick := time.Tick(100 * time.Millisecond); ctx.Err() == nil; {
						taken, _ := s.far.Take(ctx, "q", client.TakeOptions{Wait: wait})
						delivered.Add(int64(len(taken)))
						select {
						case <-tick:
						case <-ctx.Done():
						}
					}
				}()
			}
			for range 2 {
				time.Sleep(41 * time.Second)
				old, _ := s.g.Leader()
				info := s.g.elect("a", old.Term+1)
				s.a.LeaderChanged(0, info, true)
				s.b.LeaderChanged(0, info, false)
			}
			time.Sleep(38 * time.Second)
			t.Log(way, delivered.Load(), takes.Load())
			require.InDelta(t, 24, delivered.Load(), 1, way)
			require.LessOrEqual(t, takes.Load(), delivered.Load()+2, "%s: an empty poll writes no entry", way)
		})
	}
}
