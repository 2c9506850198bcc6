package broker

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/budget"
	"github.com/ferrymq/ferrymq/transport/api"
)

const failingJobs = 5000 // only a part of them fits into the memory with the errors of failJobs

// withFailingJobs runs a test with failingJobs in the queue q, whose dead letters may have a target.
func withFailingJobs(t *testing.T, target string, test func(t *testing.T, s *takeStage), changes ...func(*Options)) {
	synctest.Test(t, func(t *testing.T) {
		s := &takeStage{stage: newStage(t, command.VersionCurrent, func(o *Options) {
			o.BacklogLimit = 1 << 20
			for _, change := range changes {
				change(o)
			}
		})}
		s.near, s.far = s.dial(s.a), s.dial(s.b)
		for name, target := range map[string]string{"q": target, "failed": "", "neighbour": ""} {
			settings := client.QueueSettings{Retry: client.RetryPolicy{Kind: client.RetryFixed, Base: 5 * time.Minute}}
			_, err := s.near.CreateQueueWithOptions(t.Context(), name, settings, client.QueueOptions{DeadLetterTarget: target})
			require.NoError(t, err)
		}
		_, err := s.near.PublishBatch(t.Context(), "q", make([]client.Message, failingJobs))
		require.NoError(t, err)
		test(t, s)
	})
}

// failJobs starts a worker of q that fails a share of its jobs, which the caller can change. Each job has a long
// error of its own, which packing cannot shrink.
func (s *takeStage) failJobs(conn *client.Conn, share int64, failure error) (percent *atomic.Int64) {
	var jobs atomic.Int64
	percent = new(atomic.Int64)
	percent.Store(share)
	_, err := conn.Consume(s.t.Context(), "q", func(context.Context, *client.Delivery) error {
		if job := jobs.Add(1); job%20*5 < percent.Load() {
			return fmt.Errorf("%w: job %0400d", failure, job)
		}
		return nil
	}, client.WithPrefetch(20), client.WithErrorFunc(func(error) {}))
	require.NoError(s.t, err)
	return percent
}

var errBadDeploy = errors.New("bad deploy")

func TestFailingWorkersArePacedUntilTheyAreRepaired(t *testing.T) {
	for name, c := range map[string]struct {
		percent int64
		failure error
		target  string
	}{
		"rejects":           {100, client.Permanent(errBadDeploy), ""},
		"90 % rejects":      {90, client.Permanent(errBadDeploy), ""},
		"retries":           {100, errBadDeploy, ""},
		"forwarded letters": {100, client.Permanent(errBadDeploy), "failed"},
	} {
		t.Run(name, func(t *testing.T) {
			withFailingJobs(t, c.target, func(t *testing.T, s *takeStage) {
				percent := s.failJobs(s.far, c.percent, c.failure)
				time.Sleep(10 * time.Second)
				untried := s.queue().Ready
				old, _ := s.g.Leader()
				info := s.g.elect("a", old.Term+1)
				s.a.LeaderChanged(0, info, true)
				s.b.LeaderChanged(0, info, false)
				time.Sleep(40 * time.Second)

				require.Empty(t, s.a.Alarms(0))
				require.InDelta(t, 50, untried-s.queue().Ready, 49, "a few more were tried")
				_, err := s.near.Publish(t.Context(), "neighbour", client.Message{})
				require.NoError(t, err)
				reasons := s.reasons("q")
				require.Contains(t, reasons[api.ExplainPaced], "one untried message for each ack")
				require.Regexp(t, `(?s)It is paced.*Repair its workers`, reasons[api.ExplainHeld])

				percent.Store(0)
				time.Sleep(40 * time.Second)
				require.Zero(t, s.queue().Ready)
				require.NotContains(t, s.reasons("q")[api.ExplainHeld], "paced")
			})
		})
	}
}

func TestWorkersThatReturnToAHeldQueueGetFullSpeed(t *testing.T) {
	for _, percent := range []int64{0, 5} {
		withFailingJobs(t, "", func(t *testing.T, s *takeStage) {
			broken := s.dial(s.a)
			s.failJobs(broken, 100, client.Permanent(errBadDeploy))
			time.Sleep(5 * time.Second)
			require.NoError(t, broken.Close())
			time.Sleep(15 * time.Second)
			_, err := s.near.Publish(t.Context(), "q", client.Message{})
			require.ErrorContains(t, err, "queue q is held")
			s.failJobs(s.far, percent, client.Permanent(errBadDeploy))
			time.Sleep(2 * time.Second)
			require.Zero(t, s.queue().Ready, "with %d %% rejects", percent)
		})
	}
}

func TestARepairedWorkerFillsItsBatchOfAcks(t *testing.T) {
	withFailingJobs(t, "", func(t *testing.T, s *takeStage) {
		broken := s.dial(s.a)
		s.failJobs(broken, 100, client.Permanent(errBadDeploy))
		time.Sleep(5 * time.Second)
		require.NoError(t, broken.Close())
		require.Contains(t, s.reasons("q"), api.ExplainPaced)
		began := time.Now()
		for batch := 0; batch < 1000; {
			taken, err := s.far.Take(t.Context(), "q", client.TakeOptions{Max: 1000, Wait: 20 * time.Second})
			require.NoError(t, err)
			require.Less(t, time.Since(began), 15*time.Second)
			batch += len(taken)
		}
	})
}

func TestAFullHeapOfAFollowerSlowsOnlyFailingWorkers(t *testing.T) {
	for percent, paced := range map[int64]bool{0: false, 5: false, 100: true} {
		withFailingJobs(t, "", func(t *testing.T, s *takeStage) {
			share := s.a.o.Budget.NewShare(0, false, budget.Sizes{})
			share.Join()
			share.Update(budget.Usage{Messages: 4 << 20, FreeDisk: 1 << 40})
			share.SetOthersHeap(1)
			s.failJobs(s.far, percent, client.Permanent(errBadDeploy))
			time.Sleep(10 * time.Second)
			require.Equal(t, paced, s.queue().Ready > 0, "with %d %% rejects", percent)
			_, err := s.near.Publish(t.Context(), "q", client.Message{})
			require.NoError(t, err)
		}, func(o *Options) { o.BacklogLimit, o.Budget = 32<<20, budget.New(budget.Options{Memory: 64 << 20}) })
	}
}

func TestTheAdviceForAPacedQueueListsItsDeadLettersOnce(t *testing.T) {
	kept := heldReport{mostlyLetters: true}
	kept.letters.Ready = 1
	var forwarded heldReport
	forwarded.queue.DeadLetterTarget = "failed"
	for _, r := range []heldReport{kept, forwarded} {
		r.Name, r.queue.Name, r.PacedMillis = "q", "q", 100
		advice := fmt.Sprint(r.remedies())
		assert.Equal(t, 1, strings.Count(advice, "ferry dlq list q"), advice)
	}
}
