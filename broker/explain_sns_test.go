package broker

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
	"github.com/ferrymq/ferrymq/fsm/command"
	"github.com/ferrymq/ferrymq/internal/snstopic"
	"github.com/ferrymq/ferrymq/transport/api"
)

// subscribe creates the SNS topic events, and a subscribed queue unless that exists.
func (s *takeStage) subscribe(queue string, settings client.QueueSettings) {
	ctx := s.t.Context()
	_, err := s.near.CreateExchange(ctx, "events", client.Exchange{Labels: map[string]string{snstopic.Label: "true"}})
	require.NoError(s.t, err)
	require.NoError(s.t, s.near.CreateQueue(ctx, queue, settings))
	require.NoError(s.t, s.near.Bind(ctx, client.Binding{Source: "events", Destination: queue, Key: snstopic.Key("events", queue)}))
}

func TestExplainNamesTheHeldSubscriberOfAnSNSTopic(t *testing.T) {
	withLargeQueue(t, func(t *testing.T, s *takeStage) {
		s.subscribe("large", client.QueueSettings{})
		s.subscribe("sibling", client.QueueSettings{})
		s.growLarge(110)
		require.Contains(t, s.reasons("sibling")[api.ExplainSiblingHeld], "held queue large")
		require.Equal(t, "the queue subscribes to the SNS topic events", s.reasons("sibling")[api.ExplainBound])
	})
}

func TestExplainNamesTheFullSubscriberOfAnSNSTopic(t *testing.T) {
	withLargeQueue(t, func(t *testing.T, s *takeStage) {
		fill := func(queue string, settings client.QueueSettings) string {
			s.subscribe(queue, settings)
			require.NotContains(t, s.reasons(queue)[api.ExplainTopicRefuses], queue)
			_, err := s.near.Publish(t.Context(), queue, client.Message{Body: make([]byte, 900)})
			require.NoError(t, err)
			require.Equal(t, s.reasons(queue)[api.ExplainTopicRefuses], s.reasons("sibling")[api.ExplainTopicRefuses])
			return s.reasons("sibling")[api.ExplainTopicRefuses]
		}
		s.subscribe("sibling", client.QueueSettings{})
		require.Empty(t, fill("dropping", client.QueueSettings{MaxMessages: 1, Overflow: client.OverflowDropOldest}))
		require.Regexp(t, `above \d\d\d? bytes .* subscription bytes, which is nearly full`, fill("bytes", client.QueueSettings{MaxBytes: 1000}))
		text := fill("secret", client.QueueSettings{MaxMessages: 1})
		require.Contains(t, text, "subscription secret, which is full")
		require.NotContains(t, s.reasons("large"), api.ExplainTopicRefuses)

		hidden := s.reasonsFor("nobody", "sibling")
		require.Contains(t, hidden, "subscription (hidden), which is full")
		require.NotRegexp(t, "secret|events", hidden)
	})
}

func TestDeadLettersWaitBeforeAnSNSTopic(t *testing.T) {
	lettersTest(t, command.VersionCurrent, func(t *testing.T, s *takeStage) {
		s.subscribe("subscriber", client.QueueSettings{})
		s.declare("q", shortLived, routeThrough("events"))
		s.put("q", snstopic.Key("events", "subscriber"))
		time.Sleep(5 * time.Second)
		require.Len(t, s.contents("q.dlq"), 1)
		require.Empty(t, s.contents("subscriber"))
		require.Contains(t, s.reasons("q")[api.ExplainTargetMissing], "it is a topic of SNS")
	})
}
