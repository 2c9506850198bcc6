package broker

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/transport/api"
)

// withPolledJobs runs a test with jobs in the queue q. The memory has room for about 17,000 leases.
func withPolledJobs(t *testing.T, jobs int, test func(t *testing.T, s *takeStage)) {
	synctest.Test(t, func(t *testing.T) {
		s := &takeStage{stage: newStage(t, command.VersionCurrent, func(o *Options) {
			o.BacklogLimit, o.Budget = 2<<20, budget.New(budget.Options{Memory: 64 << 20})
		})}
		share := s.a.o.Budget.NewShare(0, false, budget.Sizes{})
		share.Join()
		share.Update(budget.Usage{Messages: 4 << 20, FreeDisk: 1 << 40})
		share.SetOthersHeap(7 << 20)
		s.near, s.far = s.dial(s.a), s.dial(s.b)
		for _, name := range []string{"q", "neighbour"} {
			err := s.near.CreateQueue(t.Context(), name, client.QueueSettings{FailureLimit: 3})
			require.NoError(t, err)
		}
		_, err := s.near.PublishBatch(t.Context(), "q", make([]client.Message, jobs))
		require.NoError(t, err)
		test(t, s)
	})
}

// pollFor takes the jobs of a queue for a time, and acks them whenever it holds a batch. With a batch of 0 it acks none.
func (s *takeStage) pollFor(queue string, d, lease time.Duration, batch int) {
	var leased []client.Settlement
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
		taken, err := s.near.Take(s.t.Context(), queue, client.TakeOptions{Max: 50, Wait: 5 * time.Second, Lease: lease})
		require.NoError(s.t, err)
		require.Empty(s.t, s.a.Alarms(0))
		for i := range taken {
			leased = append(leased, taken[i].Handle.Ack())
		}
		if batch > 0 && len(leased) >= batch {
			for some := range slices.Chunk(leased, api.MaxItems) {
				errs, err := s.near.Settle(s.t.Context(), some...)
				require.NoError(s.t, errors.Join(append(errs, err)...))
			}
			leased = nil
		}
	}
}

func TestPollersThatNeverAckRaiseNoAlarmIn20Minutes(t *testing.T) {
	if testing.Short() {
		t.Skip("long")
	}
	for _, lease := range []time.Duration{3 * time.Minute, time.Hour} {
		withPolledJobs(t, 30_000, func(t *testing.T, s *takeStage) {
			paced := func() float64 { return gathered(t, s.a.QueueMetrics())["ferry_queue_paced q"] }
			s.pollFor("q", 8*time.Second, lease, 0)
			require.EqualValues(t, 1, paced())
			for range 20 {
				s.pollFor("q", time.Minute, lease, 0)
				_, err := s.near.Publish(t.Context(), "neighbour", client.Message{})
				require.NoError(t, err)
			}
			time.Sleep(lease + time.Minute)
			require.Zero(t, paced())
		})
	}
}

func TestARepairedPollerThatAcksInBatchesGetsFullSpeed(t *testing.T) {
	withPolledJobs(t, 30_000, func(t *testing.T, s *takeStage) {
		s.pollFor("q", 8*time.Second, time.Minute, 0)
		require.Contains(t, s.reasons("q"), api.ExplainPaced)
		s.pollFor("q", 100*time.Second, time.Hour, 1000)
		require.Zero(t, s.queue().Ready)
	})
}

func TestHealthyPollersAreNotPaced(t *testing.T) {
	for name, c := range map[string]struct{ jobs, batch int }{
		"they hold all jobs, which fit":    {12_000, 12_000},
		"they ack batches of a held queue": {170_000, 1000},
	} {
		t.Run(name, func(t *testing.T) {
			withPolledJobs(t, c.jobs, func(t *testing.T, s *takeStage) {
				s.pollFor("q", 3*time.Second, time.Hour, c.batch)
				require.GreaterOrEqual(t, s.queue().Acked, uint64(12_000))
			})
		})
	}
}

func TestJobsThatArePutOffArePacedOnlyIfTheyDoNotFit(t *testing.T) {
	for name, c := range map[string]struct {
		jobs    int
		heap    int64
		failure error // nil: the worker reports none
		paced   bool
	}{
		"snoozed":                 {15_000, 8 << 20, nil, false},
		"snoozed in a small heap": {30_000, 3 << 20, nil, true},
		"put off":                 {15_000, 8 << 20, client.Downstream(errBadDeploy), false},
		"small heap":              {15_000, 3 << 20, client.Downstream(errBadDeploy), true},
		"too many":                {30_000, 8 << 20, client.Downstream(errBadDeploy), true},
		"retried":                 {15_000, 3 << 20, errBadDeploy, true},
	} {
		t.Run(name, func(t *testing.T) {
			withPolledJobs(t, c.jobs, func(t *testing.T, s *takeStage) {
				s.a.o.Budget.Of(0).SetOthersHeap(c.heap)
				_, err := s.near.Consume(t.Context(), "q", func(_ context.Context, d *client.Delivery) error {
					if c.failure == nil {
						d.NackAsync(nil, client.WithReason(client.ReasonUnstarted), client.WithDelay(time.Hour))
						return nil
					}
					return client.RetryAfter(time.Hour, c.failure)
				}, client.WithPrefetch(100), client.WithErrorFunc(func(error) {}))
				require.NoError(t, err)
				time.Sleep(5 * time.Second)
				require.Equal(t, c.paced, s.queue().Ready > 0)
				require.Empty(t, s.a.Alarms(0))
			})
		})
	}
}

func TestPollersOfDeadLettersThatNeverAckRaiseNoAlarm(t *testing.T) {
	withPolledJobs(t, 30_000, func(t *testing.T, s *takeStage) {
		_, err := s.near.Consume(t.Context(), "q", func(context.Context, *client.Delivery) error {
			return client.Permanent(errBadDeploy)
		}, client.WithPrefetch(100), client.WithErrorFunc(func(error) {}))
		require.NoError(t, err)
		time.Sleep(time.Minute)
		require.Zero(t, s.queue().Ready)
		s.pollFor("q.dlq", 8*time.Second, time.Hour, 0)
		require.Contains(t, s.reasons("q.dlq"), api.ExplainPaced)
		t.Log(s.a.HeldQueues(0))
		require.NoError(t, s.near.DeleteQueue(t.Context(), "q"))
		time.Sleep(time.Minute)
		_, err = s.near.Publish(t.Context(), "neighbour", client.Message{})
		require.NoError(t, err, "no timer of the pacing is left")
	})
}
