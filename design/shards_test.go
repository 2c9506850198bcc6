package design

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/ferrymq/ferrymq/client"
)

func warningsOfKind(t *testing.T, kind string, n Needs) (texts []string) {
	s, err := Plan("web.hits", n)
	require.NoError(t, err)
	for _, w := range s.Forecast().Warnings {
		if w.Kind == kind {
			texts = append(texts, w.Text)
		}
	}
	return texts
}

func TestMemoryQueueIsChosenOnlyOnRequestAndWarnedOf(t *testing.T) {
	n := Defaults()
	n.Rate, n.Handler, n.Loss, n.To = 10, time.Millisecond, LossSome, ToMany
	s, err := Plan("hits", n)
	require.NoError(t, err)
	require.Equal(t, client.DurabilityDisk, s.Settings.Durability)

	n.Durability = client.DurabilityMemory
	s, err = Plan("hits", n)
	require.NoError(t, err)
	for _, command := range s.Commands() {
		require.Contains(t, command, "--durability memory", "a subscription has the durability of its topic")
	}
	require.Regexp(t, `(?s)TopicSettings\{\s+Durability: client.DurabilityMemory.*client.DurabilityMemory`, s.Program())
	require.Empty(t, warningsOfKind(t, WarnDurability, n))
	n.Loss, n.Twice = LossNone, No
	require.Len(t, warningsOfKind(t, WarnDurability, n), 2)
}

func TestShardsAreSuggestedIfOneIsNotEnough(t *testing.T) {
	n := Defaults()
	n.Rate, n.Handler, n.Throughput = 1000, time.Millisecond, 1000
	require.Empty(t, warningsOfKind(t, WarnShards, n))
	n.Rate = 1400
	require.Contains(t, warningsOfKind(t, WarnShards, n)[0], "`ferry shard create web --count 3` over about 9 nodes")
	n.Rate = 40_000
	require.Contains(t, warningsOfKind(t, WarnShards, n)[0], "several clusters")
}

func TestTopicKeepsItsNameAndIsAssignedToTheShardOfTheQueue(t *testing.T) {
	n := Defaults()
	n.Rate, n.Handler, n.To = 10, time.Millisecond, ToMany
	s, err := Plan("web.views", n)
	require.NoError(t, err)
	require.Equal(t, "web.views-events", s.Topic())
	require.Contains(t, s.ShardHint(), "ferry shard assign SHARD web.views-events")
}
