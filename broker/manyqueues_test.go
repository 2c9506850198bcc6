package broker

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/fsm"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport/api"
)

const (
	smallQueues, smallBacklog = 100, 300
	smallQueuesLimit          = 4 << 20 // their jobs fit, and half of their dead letters
)

// withSmallQueues runs a test with a backlog in each of many queues.
func withSmallQueues(t *testing.T, test func(t *testing.T, s *takeStage, queues []string)) {
	if testing.Short() {
		t.Skip("long")
	}
	synctest.Test(t, func(t *testing.T) {
		s := &takeStage{stage: newStage(t, command.VersionCurrent, func(o *Options) { o.BacklogLimit = smallQueuesLimit })}
		s.near, s.far = s.dial(s.a), s.dial(s.b)
		s.declare("neighbour", client.QueueSettings{}, client.QueueOptions{})
		var queues []string
		for i := range smallQueues {
			queues = append(queues, fmt.Sprint("q", i))
			s.declare(queues[i], client.QueueSettings{FailureLimit: 2, Retry: client.RetryPolicy{Kind: client.RetryFixed, Base: 20 * time.Second}}, client.QueueOptions{})
			_, err := s.near.PublishBatch(t.Context(), queues[i], make([]client.Message, smallBacklog))
			require.NoError(t, err)
		}
		test(t, s, queues)
	})
}

// settleEach takes a batch from each queue, settles it, and returns the number of jobs. A nil settle keeps them.
func (s *takeStage) settleEach(queues []string, batch int, settle func(client.Handle) client.Settlement) (jobs int) {
	for _, queue := range queues {
		taken, err := s.near.Take(s.t.Context(), queue, client.TakeOptions{Max: batch, Lease: 20 * time.Second})
		require.NoError(s.t, err)
		jobs += len(taken)
		var items []client.Settlement
		for i := 0; i < len(taken) && settle != nil; i++ {
			items = append(items, settle(taken[i].Handle))
		}
		if items != nil {
			_, err = s.near.Settle(s.t.Context(), items...)
			require.NoError(s.t, err)
		}
		require.Empty(s.t, s.a.Alarms(0))
	}
	return jobs
}

func (s *takeStage) serveNeighbour(jobs int) {
	_, err := s.near.PublishBatch(s.t.Context(), "neighbour", make([]client.Message, jobs))
	require.NoError(s.t, err)
	require.Equal(s.t, jobs, s.settleEach([]string{"neighbour"}, jobs, client.Handle.Ack))
}

func (s *takeStage) readyInAll(queues []string) (sum uint64) {
	for _, queue := range queues {
		sum += s.readyIn(queue)
	}
	return sum
}

func TestABadDeployOnManyQueuesStopsNoNeighbour(t *testing.T) {
	for name, fail := range map[string]func(client.Handle) client.Settlement{
		"nacks":   func(h client.Handle) client.Settlement { return h.Nack() },
		"rejects": func(h client.Handle) client.Settlement { return h.Reject("") },
		"silence": nil,
	} {
		t.Run(name, func(t *testing.T) {
			withSmallQueues(t, func(t *testing.T, s *takeStage, queues []string) {
				for range 12 {
					s.serveNeighbour(100)
					s.settleEach(queues, smallBacklog, fail)
					time.Sleep(5 * time.Second)
				}
				require.NotZero(t, s.readyInAll(queues))
				for end := time.Now().Add(time.Minute); time.Now().Before(end); time.Sleep(2 * time.Second) {
					s.settleEach(queues, smallBacklog, client.Handle.Ack)
				}
				require.Zero(t, s.readyInAll(queues))
			})
		})
	}
}

func TestALoweredLimitWaitsUntilItsDeadLettersLeave(t *testing.T) {
	withSmallQueues(t, func(t *testing.T, s *takeStage, queues []string) {
		s.declare("full", client.QueueSettings{}, client.QueueOptions{MaxReady: new(uint64(10))})
		limit := client.OptionsChange{SetRules: client.QueueRules{MaxReady: api.LimitOf(10)}}
		for _, queue := range queues {
			require.NoError(t, s.near.ChangeQueue(t.Context(), queue, client.QueueChange{OptionsChange: limit}))
		}
		time.Sleep(time.Minute)
		require.Empty(t, s.a.Alarms(0))
		require.Greater(t, s.readyInAll(queues), uint64(10*smallQueues))
		s.serveNeighbour(100)
		_, err := s.near.PublishBatch(t.Context(), "full", make([]client.Message, 30))
		require.NoError(t, err)
		require.EqualValues(t, 10, s.readyIn("full"), "a routine trim does not wait")

		for range 3 {
			for _, queue := range queues {
				_, err := s.near.PurgeQueue(t.Context(), queue+api.DeadLetterSuffix)
				require.NoError(t, err)
			}
			time.Sleep(10 * time.Second)
		}
		require.EqualValues(t, 10*smallQueues, s.readyInAll(queues))
		s.g.View(func(v fsm.View) { require.Empty(t, v.SlowedQueues()) })
	})
}

func TestManyQueuesArePacedInFewEntries(t *testing.T) {
	withSmallQueues(t, func(t *testing.T, s *takeStage, queues []string) {
		index := func() (i uint64) {
			s.g.View(func(v fsm.View) { i = v.Index() })
			return i
		}
		for i := range 5 * smallQueues {
			before := index()
			s.settleEach(queues[i%smallQueues:][:1], smallBacklog/5, func(h client.Handle) client.Settlement { return h.Reject("") })
			require.Less(t, index()-before, uint64(10), "an entry for each queue would stall a slow disk")
		}
		require.Contains(t, s.reasons(queues[0]), api.ExplainPaced)
	})
}

// withBadDeploy runs a test while the retries of one queue keep the memory short.
func withBadDeploy(t *testing.T, test func(t *testing.T, s *takeStage)) {
	withPolledJobs(t, 30_000, func(t *testing.T, s *takeStage) {
		_, err := s.near.Consume(t.Context(), "q", func(context.Context, *client.Delivery) error {
			return client.RetryAfter(time.Hour, errBadDeploy)
		}, client.WithPrefetch(100), client.WithErrorFunc(func(error) {}))
		require.NoError(t, err)
		time.Sleep(5 * time.Second)
		require.Contains(t, s.reasons("q"), api.ExplainPaced)
		test(t, s)
	})
}

func TestANewLoaderFillsItsBatchBesideABadDeploy(t *testing.T) {
	withBadDeploy(t, func(t *testing.T, s *takeStage) {
		_, err := s.near.PublishBatch(t.Context(), "neighbour", make([]client.Message, 6000))
		require.NoError(t, err)
		s.pollFor("neighbour", 10*time.Second, time.Hour, 2000)
		require.Zero(t, s.readyIn("neighbour"))
	})
}

func TestANewLoaderFillsItsBatchBesideManyFailingQueues(t *testing.T) {
	for name, settle := range map[string]func(client.Handle) client.Settlement{
		"nacks":   func(h client.Handle) client.Settlement { return h.Nack() },
		"silence": nil,
	} {
		t.Run(name, func(t *testing.T) {
			withSmallQueues(t, func(t *testing.T, s *takeStage, queues []string) {
				s.settleEach(queues, smallBacklog, settle)
				time.Sleep(10 * time.Second)
				_, err := s.near.PublishBatch(t.Context(), "neighbour", make([]client.Message, 200))
				require.NoError(t, err)
				for range 9 { // the leases last longer
					s.settleEach(queues, smallBacklog, settle)
					s.settleEach([]string{"neighbour"}, 1000, nil)
					time.Sleep(time.Second)
				}
				require.Contains(t, s.reasons(queues[smallQueues-1]), api.ExplainPaced)
				require.Zero(t, s.readyIn("neighbour"))
			})
		})
	}
}

// collect publishes jobs to the neighbour, and takes 500 of them so many times without an ack.
func (s *takeStage) collect(jobs, takes int) (taken []client.Taken) {
	_, err := s.near.PublishBatch(s.t.Context(), "neighbour", make([]client.Message, jobs))
	require.NoError(s.t, err)
	for range takes {
		more, err := s.near.Take(s.t.Context(), "neighbour", client.TakeOptions{Max: 500, Wait: 4 * time.Second, Lease: time.Hour})
		require.NoError(s.t, err)
		taken = append(taken, more...)
	}
	return taken
}

func TestAWindowWidensOnlyToItsShare(t *testing.T) {
	withBadDeploy(t, func(t *testing.T, s *takeStage) {
		require.InDelta(t, 4000, len(s.collect(6000, 15)), 600)
	})
}

func TestTheFirstAckEndsTheWindowOfANewQueue(t *testing.T) {
	withBadDeploy(t, func(t *testing.T, s *takeStage) {
		taken := s.collect(3500, 3)
		require.Contains(t, s.reasons("neighbour"), api.ExplainPaced)
		_, err := s.near.Settle(t.Context(), taken[0].Handle.Ack())
		require.NoError(t, err)
		time.Sleep(2 * time.Second)
		require.NotContains(t, s.reasons("neighbour"), api.ExplainPaced)
		require.Equal(t, 1000, s.settleEach([]string{"neighbour"}, 1000, client.Handle.Ack))
	})
}

func TestARetryLoopGoesOnBesideABadDeploy(t *testing.T) {
	withBadDeploy(t, func(t *testing.T, s *takeStage) {
		s.declare("loop", client.QueueSettings{}, client.QueueOptions{DeadLetterTarget: "neighbour"})
		for range 30 {
			_, err := s.near.PublishBatch(t.Context(), "loop", make([]client.Message, 200))
			require.NoError(t, err)
			require.Equal(t, 100, s.settleEach([]string{"loop"}, 100, client.Handle.Ack))
			require.Equal(t, 100, s.settleEach([]string{"loop"}, 100, func(h client.Handle) client.Settlement { return h.Reject("") }))
			time.Sleep(time.Second)
			s.settleEach([]string{"neighbour"}, 1000, client.Handle.Ack)
		}
	})
}
