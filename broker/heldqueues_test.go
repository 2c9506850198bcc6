package broker

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/limit"
	"github.com/ferrymq/ferrymq/transport/api"
)

// withLargeQueue runs a test with the queue "large", which is held from about 10,000 messages on.
func withLargeQueue(t *testing.T, test func(t *testing.T, s *takeStage)) {
	synctest.Test(t, func(t *testing.T) {
		s := &takeStage{stage: newStage(t, command.VersionCurrent, func(o *Options) { o.BacklogLimit = 120_000 })}
		s.near, s.far = s.dial(s.a), s.dial(s.b)
		require.NoError(t, s.near.CreateQueue(t.Context(), "large", client.QueueSettings{}))
		test(t, s)
	})
}

// growLarge publishes hundreds of messages, or stops at the first batch that has to wait.
func (s *takeStage) growLarge(hundreds int) {
	conn := s.dial(s.a)
	for range hundreds {
		ctx, cancel := context.WithTimeout(s.t.Context(), time.Second)
		results, err := conn.PublishBatch(ctx, "large", make([]client.Message, 100))
		cancel()
		if err != nil || results[0].Err != nil {
			return
		}
	}
}

func TestAHeldQueueIsAnnouncedAndThenReportedForAMinute(t *testing.T) {
	withLargeQueue(t, func(t *testing.T, s *takeStage) {
		reported := func(want bool) {
			t.Helper()
			require.Equal(t, want, len(s.a.HeldQueues(0)) == 1)
			require.Equal(t, want, s.reasons("large")[api.ExplainHeld] != "")
			require.Equal(t, oneIf(want), gathered(t, s.a.QueueMetrics())["ferry_queue_held large"])
			require.Empty(t, s.b.HeldQueues(0))
			require.Empty(t, append(s.a.Alarms(0), s.a.Warnings(0)...), "these would move leadership")
		}
		s.growLarge(80)
		var uses limit.Uses
		s.a.NoteLimits(t.Context(), &uses)
		require.InDelta(t, 0.8, uses[limit.BacklogMemory].Part(), 0.01)
		require.Equal(t, "large", uses[limit.BacklogMemory].Of)
		reported(false)

		s.growLarge(30)
		time.Sleep(50 * time.Second)
		reported(true)
		require.Regexp(t, `for the memory that is left. It has 10\d00 messages \(.+\), 0 dead letters \(.+\) and 0 consumers`, s.reasons("large")[api.ExplainHeld])
		time.Sleep(20 * time.Second)
		reported(false)

		s.growLarge(1)
		reported(true)
		require.NoError(t, s.near.DeleteQueue(t.Context(), "large"))
		require.NoError(t, s.near.CreateQueue(t.Context(), "large", client.QueueSettings{}))
		reported(false)
	})
}

func TestExplainNamesTheHeldQueueForWhichOthersWait(t *testing.T) {
	withLargeQueue(t, func(t *testing.T, s *takeStage) {
		ctx := t.Context()
		for _, name := range []string{"sibling", "behind", "other"} {
			require.NoError(t, s.near.CreateQueue(ctx, name, client.QueueSettings{}))
		}
		for _, b := range []client.Binding{
			{Source: "amq.fanout", Destination: "large"}, {Source: "amq.fanout", Destination: "sibling", Key: "any"},
			{Source: "amq.fanout", Destination: "amq.topic", ToExchange: true}, {Source: "amq.topic", Destination: "behind", Key: "#"},
			{Source: "amq.topic", Destination: "amq.topic", ToExchange: true},
			{Source: "amq.direct", Destination: "large", Key: "a"}, {Source: "amq.direct", Destination: "other", Key: "b"},
		} {
			require.NoError(t, s.near.Bind(ctx, b))
		}
		s.growLarge(110)
		require.Contains(t, s.reasons("behind"), api.ExplainSiblingHeld)
		require.NotContains(t, s.reasons("other"), api.ExplainSiblingHeld)
		require.NotContains(t, s.reasons("large"), api.ExplainSiblingHeld)

		// Dead letters may use a part of the reserve, so it takes some until they wait.
		_, err := s.near.CreateQueueWithOptions(ctx, "q", client.QueueSettings{TTL: time.Second, ExpiredDead: true}, client.QueueOptions{DeadLetterTarget: "large"})
		require.NoError(t, err)
		for i := 0; i < 500 && s.reasons("q")[api.ExplainTargetHeld] == ""; i++ {
			_, err = s.near.Publish(ctx, "q", client.Message{})
			require.NoError(t, err)
			time.Sleep(2 * time.Second)
		}
		require.Contains(t, s.reasons("sibling")[api.ExplainSiblingHeld], "the held queue large:")
		require.Contains(t, s.reasons("q")[api.ExplainTargetHeld], "the target large: it is held")
		for queue, want := range map[string]string{"sibling": "the held queue (hidden):", "q": "the target (hidden): it is held"} {
			reasons := s.reasonsFor("nobody", queue)
			require.Contains(t, reasons, want)
			require.NotContains(t, reasons, "large")
		}
	})
}

func TestWorkersThatLookLikeProducersAreAdvisedASeparateUser(t *testing.T) {
	var r heldReport
	require.NotContains(t, r.remedies()[0].Text, "separate user")
	r.Colleague = true
	require.NotContains(t, r.remedies()[0].Text, "separate user", "it has no worker")
	r.queue.Leased = 1
	require.Contains(t, r.remedies()[0].Text, "separate user")
}
