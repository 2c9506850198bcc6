package broker

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/transport"
	"github.com/ferrymq/ferrymq/transport/access"
	"github.com/ferrymq/ferrymq/transport/api"
)

// withManyQueues runs a test with the queues jobs0, jobs1 and so on.
func withManyQueues(t *testing.T, queues, jobs int, test func(t *testing.T, s *takeStage, names []string)) {
	synctest.Test(t, func(t *testing.T) {
		s := &takeStage{stage: newStage(t, command.VersionCurrent, func(o *Options) { o.BacklogLimit = 1 << 20 })}
		s.near, s.far = s.dial(s.a), s.dial(s.b)
		var names []string
		for i := range queues {
			names = append(names, fmt.Sprint("jobs", i))
			settings := client.QueueSettings{Retry: client.RetryPolicy{Kind: client.RetryFixed, Base: 5 * time.Minute}}
			require.NoError(t, s.near.CreateQueue(t.Context(), names[i], settings))
			_, err := s.near.PublishBatch(t.Context(), names[i], make([]client.Message, jobs))
			require.NoError(t, err)
		}
		test(t, s, names)
	})
}

// failAll starts workers that fail every job of some queues, and waits until these are paced.
func (s *takeStage) failAll(queues []string) {
	for _, name := range queues {
		_, err := s.far.Consume(s.t.Context(), name, func(_ context.Context, d *client.Delivery) error {
			return fmt.Errorf("%w: job %400v", errBadDeploy, d.ID)
		}, client.WithPrefetch(5), client.WithErrorFunc(func(error) {}))
		require.NoError(s.t, err)
	}
	time.Sleep(10 * time.Second)
}

func TestManyPacedQueuesHaveOneLine(t *testing.T) {
	withManyQueues(t, 20, 500, func(t *testing.T, s *takeStage, names []string) {
		s.failAll(names)
		held := s.a.HeldQueues(0)
		require.Len(t, held, 1)
		const line = " and 19 others are paced, because failed and unacked messages fill the memory"
		require.Equal(t, "it"+line, held[0].Title("it"))
		require.Contains(t, held[0].Detail, "is paced")
		for _, name := range names {
			reasons := s.reasons(name)
			require.Contains(t, reasons[api.ExplainHeld], "the queue"+line+"\n")
			require.Contains(t, reasons[api.ExplainPaced], "is paced, because failed and unacked")
			require.NotRegexp(t, "publishers|too large|purge", fmt.Sprint(reasons, held))
		}
		metrics := gathered(t, s.a.QueueMetrics())
		require.Equal(t, 2.0, metrics["ferry_queue_held jobs19"]+metrics["ferry_queue_paced jobs19"])

		status := transport.ClusterInfo{Groups: []transport.GroupStatus{{Held: held}}}
		user := userWith("publish:other")
		rules, err := access.Compile(1, access.Document{Users: []access.User{user}}.Encode())
		require.NoError(t, err)
		newRights(rules, user.Name).hideHeld(&status)
		require.Equal(t, []api.HeldQueue{{Name: api.HiddenName, Slowed: api.ExplainPaced}}, status.Groups[0].Held)
	})
}

func TestTheLineOfPacedQueuesNamesOneWhosePublishersWait(t *testing.T) {
	withManyQueues(t, 3, 3000, func(t *testing.T, s *takeStage, names []string) {
		s.failAll(names)
		require.False(t, s.a.HeldQueues(0)[0].PublishersWait())
		var err error
		for i := 0; i < 100_000 && err == nil; i++ {
			_, err = s.near.Publish(t.Context(), "jobs1", client.Message{})
		}
		require.ErrorContains(t, err, "queue jobs1 is held")
		held := s.a.HeldQueues(0)
		require.Len(t, held, 1)
		require.Equal(t, "jobs1", held[0].Name)
		require.Regexp(t, "and 2 others are paced, .*, and publishers wait$", held[0].Title("it"))
		require.Contains(t, s.reasons("jobs1")[api.ExplainHeld], "publishers wait")
	})
}

func TestAQueueWithManyLeasesIsToldToAck(t *testing.T) {
	var r heldReport
	r.Name, r.PacedMillis, r.queue.Leased = "q", 100, 5000
	require.Regexp(t, "ack their messages.*ferry consumer list q", fmt.Sprint(r.remedies()))
}

func TestLengthLimitsThatWaitHaveOneLine(t *testing.T) {
	withManyQueues(t, 20, 1000, func(t *testing.T, s *takeStage, names []string) {
		for _, name := range names {
			err := s.near.ChangeQueue(t.Context(), name, client.QueueChange{OptionsChange: client.OptionsChange{SetRules: client.QueueRules{MaxReady: api.LimitOf(10)}}})
			require.NoError(t, err)
		}
		time.Sleep(10 * time.Second)
		held := s.a.HeldQueues(0)
		require.Len(t, held, 1)
		require.Regexp(t, `^the length limit of it and \d+ others waits, because dead letters fill the memory$`, held[0].Title("it"))
		reasons := s.reasons(held[0].Name)
		require.Contains(t, reasons[api.ExplainHeld], held[0].Title("the queue"))
		require.Contains(t, reasons[api.ExplainReadyLimit], "The trim waits")
		require.NotRegexp(t, "publishers|too large|drops the oldest|is paced|redrive|queue purge", fmt.Sprint(reasons, held))
		metrics := gathered(t, s.a.QueueMetrics())
		require.Equal(t, 1.0, metrics["ferry_queue_held "+held[0].Name])
		require.NotContains(t, metrics, "ferry_queue_paced "+held[0].Name)

		for range 5 {
			for _, name := range names {
				_, err := s.near.PurgeQueue(t.Context(), name+api.DeadLetterSuffix)
				require.NoError(t, err)
			}
			time.Sleep(30 * time.Second)
		}
		require.Empty(t, s.a.HeldQueues(0))
		require.Contains(t, s.reasons(held[0].Name)[api.ExplainReadyLimit], "with 10 of 10 ready messages, and drops the oldest")
	})
}

func TestTheAdviceForAWaitingLimitLeadsToTheTargetOfItsLetters(t *testing.T) {
	var r heldReport
	r.Cause = api.CauseMemory
	r.Name, r.queue.Name, r.queue.DeadLetterTarget, r.WaitsToTrim = "q", "q", "failed", true
	require.Equal(t, "ferry queue show q", r.remedies()[0].Command)
}
